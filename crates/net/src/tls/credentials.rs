//! Builds the client and server TLS configurations from a certificate, its key and the CA.
//!
//! Only TLS 1.3 is accepted. Invariant: sessions are never resumed, so every connection verifies
//! the certificate against the current CA.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::util::verifier::Verifier;
use phalanx_base::util::verifier::crypto_provider;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{CertificateError, ClientConfig, Error, ServerConfig};

use super::diagnostics;
use super::files::{CA, CERTIFICATE, Contents, KEY, TlsError, TlsFiles};
use super::names::names;

/// The ALPN protocol.
const HTTP2: &[u8] = b"h2";
/// A time before the start of every certificate's validity period.
const BEGINNING: UnixTime = UnixTime::since_unix_epoch(Duration::ZERO);
/// A time after the end of every certificate's validity period.
const END: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(u64::MAX));

/// A certificate, its key and the CA, ready for use as client and as server.
pub(crate) struct Credentials {
    pub(super) client: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
    /// The hash of the contents of the certificate, key and CA files.
    pub(super) content_hash: u64,
    /// The start of validity, in Unix seconds.
    pub(super) not_before: u64,
    /// The expiry, in Unix seconds.
    pub(super) not_after: u64,
    chain: Vec<CertificateDer<'static>>,
    clients: Arc<dyn ClientCertVerifier>,
    servers: Arc<Verifier>,
}

impl Credentials {
    /// Parses the files' contents.
    pub(super) fn new(files: &TlsFiles, contents: &Contents) -> Result<Self, TlsError> {
        let provider = crypto_provider();
        let roots = Arc::new(files.roots(&contents.ca)?);
        let chain = files.chain(&contents.certificate)?;
        let key = files.key(&contents.private_key)?;
        let pair = CertifiedKey::from_der(chain.clone(), key, &provider).map_err(|error| {
            // `from_der` also parses the certificate, so either file may be at fault.
            let of_certificate = matches!(error, Error::InvalidCertificate(_));
            files.unusable(if of_certificate { CERTIFICATE } else { KEY }, error)
        })?;
        let pair = Arc::new(SingleCertAndKey::from(pair));
        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                // Do not reveal the trusted CAs.
                .clear_root_hint_subjects()
                .build()
                .map_err(|error| files.unusable(CA, Error::General(error.to_string())))?;
        let servers = Arc::new(Verifier::member((*roots).clone()));
        let of_certificate = |error| files.unusable(CERTIFICATE, error);
        let (not_before, not_after) = dates(&chain, clients.as_ref()).map_err(of_certificate)?;
        Ok(Self {
            client: client(&provider, &pair, &servers).map_err(of_certificate)?,
            server: server(&provider, &pair, &clients).map_err(of_certificate)?,
            content_hash: contents.content_hash(),
            not_before,
            not_after,
            chain,
            clients,
            servers,
        })
    }

    /// Validates this node's certificate as peers would, against the current time and its own CA file.
    pub(super) fn check(&self, name: &str, files: &TlsFiles) -> Result<(), TlsError> {
        let unfit = |clause| TlsError::Unfit {
            file: files.certificate.clone(),
            clause,
        };
        let Some((own, intermediates)) = self.chain.split_first() else {
            return Err(unfit("is missing".to_owned()));
        };
        let now = UnixTime::now();
        self.clients
            .verify_client_cert(own, intermediates, now)
            .and_then(|_| self.servers.verify_chain(own, intermediates, now))
            .map_err(|error| unfit(diagnostics::certificate(&error)))?;
        let carried = names(own);
        if carried.iter().any(|carried| carried == name) {
            Ok(())
        } else {
            Err(unfit(diagnostics::lacks(name, &carried)))
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("not_after", &self.not_after)
            .finish_non_exhaustive()
    }
}

fn client(
    provider: &Arc<CryptoProvider>,
    pair: &Arc<SingleCertAndKey>,
    servers: &Arc<Verifier>,
) -> Result<Arc<ClientConfig>, Error> {
    let mut config = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::clone(servers) as Arc<dyn ServerCertVerifier>)
        .with_client_cert_resolver(Arc::clone(pair) as _);
    config.resumption = Resumption::disabled();
    config.alpn_protocols = vec![HTTP2.to_vec()];
    Ok(Arc::new(config))
}

fn server(
    provider: &Arc<CryptoProvider>,
    pair: &Arc<SingleCertAndKey>,
    clients: &Arc<dyn ClientCertVerifier>,
) -> Result<Arc<ServerConfig>, Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::clone(clients))
        .with_cert_resolver(Arc::clone(pair) as _);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.alpn_protocols = vec![HTTP2.to_vec()];
    Ok(Arc::new(config))
}

/// Returns the start and end of a certificate's validity period, in Unix seconds. This crate does not parse certificate
/// dates itself. Instead it asks `verifier` to check the certificate at a time before the period, and at one after it.
/// The verifier checks dates first, and its error names the bound that was violated.
fn dates(
    chain: &[CertificateDer<'static>],
    verifier: &dyn ClientCertVerifier,
) -> Result<(u64, u64), Error> {
    let Some((own, intermediates)) = chain.split_first() else {
        return Err(Error::NoCertificatesPresented);
    };
    let at = |moment| verifier.verify_client_cert(own, intermediates, moment);
    let not_before = match at(BEGINNING) {
        Err(Error::InvalidCertificate(CertificateError::NotValidYetContext {
            not_before, ..
        })) => not_before.as_secs(),
        _ => 0,
    };
    match at(END) {
        Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
            Ok((not_before, not_after.as_secs()))
        }
        Err(error) => Err(error),
        Ok(_) => Ok((not_before, u64::MAX)),
    }
}
