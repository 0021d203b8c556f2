//! The certificate of the client port, reloaded when its files change.

use std::sync::Arc;

use parking_lot::RwLock;
use phalanx_base::settings::{HttpSettings, HttpTlsSettings};
use phalanx_base::util::file_watch::FileWatch;
use phalanx_base::util::verifier::crypto_provider;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use tokio_rustls::rustls::{Error, ServerConfig};

use super::files::{TlsError, certificates, malformed, read};

const CERTIFICATE: &str = "http.tls.certificate_file";
const KEY: &str = "http.tls.private_key_file";

phalanx_actors::declare_metrics! {
    /// Changed HTTPS certificate files: `loaded` or `refused`.
    fn certificate_loads(outcome) -> Counter = "phalanx_http_certificate_loads_total";
    /// Expiry of the HTTPS certificate, in Unix time.
    fn certificate_expiry() -> Gauge = "phalanx_http_certificate_expiry_timestamp_seconds";
}

/// The TLS configuration for new connections of clients.
#[derive(Debug)]
pub struct HttpsCertificate {
    files: HttpTlsSettings,
    allow_http2: bool,
    watch: FileWatch,
    current: RwLock<Loaded>,
}

#[derive(Debug)]
struct Loaded {
    config: Arc<ServerConfig>,
    /// The expiry, in Unix seconds.
    not_after: Option<u64>,
}

impl HttpsCertificate {
    /// Loads the files; `None` when the settings ask for plain HTTP.
    pub fn load(settings: &HttpSettings) -> Result<Option<Self>, TlsError> {
        let files = settings.tls.clone();
        if !files.is_on() {
            return Ok(None);
        }
        let paths = [&files.certificate_file, &files.private_key_file];
        let watch = FileWatch::new(paths.map(Clone::clone).into());
        Ok(Some(Self {
            current: RwLock::new(load(&files, settings.allow_http2)?),
            allow_http2: settings.allow_http2,
            files,
            watch,
        }))
    }

    /// An acceptor using the current certificate.
    pub fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(Arc::clone(&self.current.read().config))
    }

    /// When the certificate in use expires, in Unix seconds; `None` if that could not be read.
    pub fn not_after(&self) -> Option<u64> {
        self.current.read().not_after
    }

    /// Reloads changed files, until the future is dropped.
    pub async fn watch(self: Arc<Self>) {
        let [loaded, refused] = ["loaded", "refused"].map(certificate_loads);
        let mut watch = self.watch.clone();
        loop {
            if let Some(not_after) = self.not_after() {
                certificate_expiry().set(not_after as f64);
                if not_after < UnixTime::now().as_secs() {
                    phalanx_base::error!("the certificate in `{CERTIFICATE}` has expired");
                }
            }
            watch.changed().await;
            match load(&self.files, self.allow_http2) {
                Ok(new) => {
                    *self.current.write() = new;
                    loaded.increment(1);
                    phalanx_base::info!("new client connections use the new certificate");
                }
                Err(error) => {
                    refused.increment(1);
                    phalanx_base::error!(%error, "failed to reload the HTTPS certificate; the previous one stays in use");
                }
            }
        }
    }
}

fn load(files: &HttpTlsSettings, allow_http2: bool) -> Result<Loaded, TlsError> {
    let (certificate_file, key_file) = (&files.certificate_file, &files.private_key_file);
    let pem = read(CERTIFICATE, certificate_file)?;
    let chain = certificates(CERTIFICATE, certificate_file, &pem)?;
    let key = PrivateKeyDer::from_pem_slice(&read(KEY, key_file)?)
        .map_err(|error| malformed(KEY, key_file, &error))?;
    let not_after = chain.first().and_then(not_after);
    let mut config = ServerConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
        .map_err(|error| match error {
            Error::InconsistentKeys(_) => TlsError::Malformed {
                key: KEY,
                file: key_file.clone(),
                what: "is not the key of the first certificate in `http.tls.certificate_file`",
            },
            Error::InvalidCertificate(_) => TlsError::Unusable {
                key: CERTIFICATE,
                file: certificate_file.clone(),
                source: Box::new(error),
            },
            _ => TlsError::Unusable {
                key: KEY,
                file: key_file.clone(),
                source: Box::new(error),
            },
        })?;
    if allow_http2 {
        config.alpn_protocols.push(b"h2".to_vec());
    }
    let http1 = [b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    config.alpn_protocols.extend(http1);
    Ok(Loaded {
        config: Arc::new(config),
        not_after,
    })
}

/// The certificate's expiry. webpki exposes it only in errors, so this verifies at a far-future
/// time.
fn not_after(certificate: &CertificateDer<'_>) -> Option<u64> {
    let end_of_time = UnixTime::since_unix_epoch(std::time::Duration::from_secs(u64::MAX));
    let usage = webpki::KeyUsage::server_auth();
    let parsed = webpki::EndEntityCert::try_from(certificate).ok()?;
    let verified = parsed.verify_for_usage(&[], &[], &[], end_of_time, usage, None, None);
    match verified.err()? {
        webpki::Error::CertExpired { not_after, .. } => Some(not_after.as_secs()),
        _ => None,
    }
}
