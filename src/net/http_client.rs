//! The HTTP/1.1 client for everything that is not a member: token issuers, webhooks, object
//! stores, and the node that a CLI command talks to.
//!
//! It speaks `http` and `https`, follows no redirect and uses no proxy. Only the TCP connection has
//! a timeout here; callers put a deadline on the whole request, the TLS handshake included.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper::body::Body;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore};

/// How long an unused connection stays in the pool.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// A pooling client that sends bodies of type `B`. Clones share the pool.
pub(crate) type HttpClient<B> = Client<HttpsConnector<HttpConnector>, B>;

/// Why a client cannot be built.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HttpClientError {
    #[error("failed to read the CA file {}: {source}", file.display())]
    UnreadableCa { file: PathBuf, source: io::Error },
    #[error("the CA file {} holds no usable certificate in PEM", file.display())]
    MalformedCa { file: PathBuf },
    #[error("failed to set up TLS: {0}")]
    Tls(#[from] rustls::Error),
}

/// Builds a client that trusts only the CAs in `ca_file`, or without one the system's.
pub(crate) fn build<B>(
    ca_file: Option<&Path>,
    connect_timeout: Duration,
) -> Result<HttpClient<B>, HttpClientError>
where
    B: Body + Send,
    B::Data: Send,
{
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(connect_timeout));
    let connector = HttpsConnectorBuilder::new()
        .with_tls_config(tls_config(ca_file)?)
        .https_or_http()
        .enable_http1()
        .wrap_connector(tcp);
    Ok(Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(POOL_IDLE_TIMEOUT)
        .build(connector))
}

/// The TLS configuration of [`build`], without ALPN, for clients of other protocols.
pub(crate) fn tls_config(ca_file: Option<&Path>) -> Result<ClientConfig, HttpClientError> {
    let roots = match ca_file {
        Some(file) => Arc::new(file_roots(file)?),
        None => system_roots(),
    };
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    Ok(ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth())
}

/// An error with its causes. hyper's own message says only "client error (Connect)".
pub(crate) fn describe(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        let cause = cause.to_string();
        if !text.ends_with(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

fn file_roots(file: &Path) -> Result<RootCertStore, HttpClientError> {
    let bytes = std::fs::read(file).map_err(|source| HttpClientError::UnreadableCa {
        file: file.to_owned(),
        source,
    })?;
    let malformed = || HttpClientError::MalformedCa {
        file: file.to_owned(),
    };
    let pem = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&bytes);
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(pem) {
        let certificate = certificate.map_err(|_| malformed())?;
        roots.add(certificate).map_err(|_| malformed())?;
    }
    if roots.is_empty() {
        return Err(malformed());
    }
    Ok(roots)
}

/// Read once. A system without any still serves `http`; `https` then fails with an unknown issuer.
fn system_roots() -> Arc<RootCertStore> {
    static ROOTS: OnceLock<Arc<RootCertStore>> = OnceLock::new();
    Arc::clone(ROOTS.get_or_init(|| {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        Arc::new(roots)
    }))
}
