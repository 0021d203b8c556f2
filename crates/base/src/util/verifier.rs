//! Verifies the certificates of servers.
//!
//! Invariant: a certificate is accepted only within its validity, and only if a trusted CA signed it or it is
//! itself one of the trusted certificates.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

/// The cryptography of every TLS connection.
#[must_use]
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but the other provider is a large C library"
)]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// The kind of server, which decides what is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Server {
    Web,
    Postgres { checks_name: bool },
    Member,
}

#[derive(Debug)]
pub struct Verifier {
    server: Server,
    roots: RootCertStore,
    /// Trusted roots, which a self-signed server may present as its own certificate.
    certificates: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// For HTTPS servers and message brokers. The certificate must match the server's name.
    pub fn web(certificates: Vec<CertificateDer<'static>>) -> Self {
        Self::new(Server::Web, certificates)
    }

    /// Verifies like libpq's `verify-full` if `checks_name` is set, and like `verify-ca` otherwise.
    pub fn postgres(certificates: Vec<CertificateDer<'static>>, checks_name: bool) -> Self {
        Self::new(Server::Postgres { checks_name }, certificates)
    }

    /// For other cluster members. Accepts only CA-signed certificates, and does not check their name. Phalanx's own
    /// handshake checks the name after TLS is established, because it can report why it refuses a peer.
    pub fn member(roots: RootCertStore) -> Self {
        Self {
            roots,
            ..Self::new(Server::Member, Vec::new())
        }
    }

    fn new(server: Server, certificates: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        Self {
            server,
            roots,
            certificates,
            algorithms: crypto_provider().signature_verification_algorithms,
        }
    }

    /// Whether there are no roots, or any root failed to parse.
    pub fn lacks_roots(&self) -> bool {
        self.roots.is_empty() || self.roots.len() < self.certificates.len()
    }

    /// Checks the issuer, key usage and validity period, but not the name.
    pub fn verify_chain(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let (roots, all) = (&self.roots, self.algorithms.all);
        let verified =
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, all);
        // `openssl req -x509` marks a self-signed certificate as a CA, which webpki rejects for a server. webpki
        // checks the validity period first, so a certificate that gets this error is within that period.
        if let Err(Error::InvalidCertificate(CertificateError::Other(why))) = &verified
            && why.0.downcast_ref() == Some(&webpki::Error::CaUsedAsEndEntity)
        {
            if self.certificates.iter().any(|root| root == certificate) {
                return Ok(());
            }
            if self.server == Server::Web {
                return Err(CertificateError::UnknownIssuer.into());
            }
        }
        verified
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_chain(end_entity, intermediates, now)?;
        match self.server {
            Server::Web | Server::Postgres { checks_name: true } => {
                verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
            }
            Server::Member | Server::Postgres { checks_name: false } => {}
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
