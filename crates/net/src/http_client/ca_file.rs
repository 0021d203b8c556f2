//! Verifies servers against a CA file that is read at each handshake, so that a CA can be rotated without a restart.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use phalanx_base::util::verifier::Verifier;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{DigitallySignedStruct, Error, SignatureScheme};

use super::{HttpClientError, trust};

#[derive(Debug)]
pub(super) struct CaFile {
    path: PathBuf,
    last_usable: Mutex<Arc<Verifier>>,
}

impl CaFile {
    pub(super) fn open(path: &Path) -> Result<Self, HttpClientError> {
        Ok(Self {
            path: path.to_owned(),
            last_usable: Mutex::new(Arc::new(trust::of_file(path)?)),
        })
    }

    fn verifier(&self) -> Arc<Verifier> {
        Arc::clone(&self.last_usable.lock())
    }
}

impl ServerCertVerifier for CaFile {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match trust::of_file(&self.path) {
            Ok(verifier) => *self.last_usable.lock() = Arc::new(verifier),
            Err(error) => {
                phalanx_base::warn!(%error, "failed to reload the CA file; keeping the previous CAs");
            }
        }
        self.verifier()
            .verify_server_cert(end_entity, intermediates, name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier()
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier()
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier().supported_verify_schemes()
    }
}
