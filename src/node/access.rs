//! Loads and reloads the client port's certificate and policy, and warns of missing protection.

use std::path::PathBuf;
use std::sync::Arc;

use phalanx_actors::modules::Revisions;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_auth::{Authenticator, Catalog};
use phalanx_base::settings::Settings;
use phalanx_http::Callers;
use phalanx_net::tls::HttpsCertificate;
use tokio::task::JoinHandle;

use super::NodeError;

/// The certificate and the policy, if configured.
pub(super) struct Access {
    certificate: Option<Arc<HttpsCertificate>>,
    authenticator: Option<Arc<Authenticator>>,
    data_dir: PathBuf,
    is_development: bool,
}

impl Access {
    /// Reads the certificate and policy files. Runs before the node opens its storage or binds a port.
    pub(super) fn load(settings: &Settings, deployer: Option<[u8; 32]>) -> Result<Self, NodeError> {
        let authenticator = Authenticator::load_with_deployer(&settings.auth, deployer)?;
        let certificate = HttpsCertificate::load(&settings.http)?;
        warn_if_insecure(settings);
        Ok(Self {
            certificate: certificate.map(Arc::new),
            authenticator: authenticator.map(Arc::new),
            data_dir: settings.node.data_dir.clone(),
            is_development: deployer.is_some(),
        })
    }

    pub(super) fn certificate(&self) -> Option<Arc<HttpsCertificate>> {
        self.certificate.clone()
    }

    pub(super) fn authenticator(&self) -> Option<Arc<Authenticator>> {
        self.authenticator.clone()
    }

    /// Installs the certificate and the policy, and returns their reload tasks.
    pub(super) fn start(
        self,
        callers: &mut Callers,
        catalog: impl Fn() -> Catalog + Clone + Send + 'static,
        revisions: &Arc<Revisions>,
    ) -> Vec<JoinHandle<()>> {
        let mut tasks = Vec::new();
        if let Some(certificate) = self.certificate {
            callers.certificate = Some(Arc::clone(&certificate));
            tasks.push(Tasks::current().spawn("https-certificate", certificate.watch()));
        }
        if let Some(authenticator) = self.authenticator {
            callers.authenticate_with(Arc::clone(&authenticator));
            if self.is_development {
                let warning = warn_after_deployments(
                    Arc::clone(&authenticator),
                    catalog.clone(),
                    Arc::clone(revisions),
                );
                tasks.push(Tasks::current().spawn("policy-warnings", warning));
            }
            let reloading = authenticator.run(catalog, self.data_dir);
            tasks.push(Tasks::current().spawn("auth", reloading));
        }
        tasks
    }
}

async fn warn_after_deployments(
    authenticator: Arc<Authenticator>,
    catalog: impl Fn() -> Catalog,
    revisions: Arc<Revisions>,
) {
    let mut seen = 0;
    loop {
        revisions.passed(seen).await;
        seen = revisions.number();
        authenticator.warn(&catalog());
    }
}

fn warn_if_insecure(Settings { http, auth, .. }: &Settings) {
    if !auth.is_on() {
        return;
    }
    if !http.listen.ip().to_canonical().is_loopback() && !http.tls.is_on() {
        tracing::warn!("tokens cross the network in plain text; set [http.tls]");
    }
    if !http.principal_header.is_empty() {
        tracing::warn!("http.principal_header is ignored, because tokens identify the caller");
    }
}
