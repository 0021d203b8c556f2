//! Decides which servers' certificates are trusted, and says in plain words why a handshake failed.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use jiff::Timestamp;
use phalanx_actors::text::as_utf8;
use phalanx_base::util::verifier::Verifier;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

use super::HttpClientError;

pub(super) fn of_file(file: &Path) -> Result<Verifier, HttpClientError> {
    let bytes = std::fs::read(file).map_err(|source| HttpClientError::UnreadableCa {
        file: file.to_owned(),
        source,
    })?;
    let pem = as_utf8(&bytes);
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let trust = Verifier::web(certificates.unwrap_or_default());
    if trust.lacks_roots() {
        let file = file.to_owned();
        return Err(HttpClientError::MalformedCa { file });
    }
    Ok(trust)
}

/// The system's CAs, read once. If the system has none, `http` still works, and `https` fails with an unknown issuer.
pub(super) fn of_system() -> Arc<Verifier> {
    static SYSTEM: OnceLock<Arc<Verifier>> = OnceLock::new();
    let read = || {
        Arc::new(Verifier::web(
            rustls_native_certs::load_native_certs().certs,
        ))
    };
    Arc::clone(SYSTEM.get_or_init(read))
}

/// Describes a common TLS failure in plain words, with its remedy if there is one. Returns `None` for other errors.
pub(super) fn explain(error: &Error) -> Option<String> {
    let text = match error {
        Error::InvalidCertificate(why) => {
            return Some(format!("the server's certificate {}", defect(why)?));
        }
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the server does not speak TLS on this port"
        }
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "the server requires a client certificate, which is not supported"
        }
        Error::AlertReceived(AlertDescription::ProtocolVersion) => {
            "the server and this client have no TLS version in common"
        }
        _ => return None,
    };
    Some(text.to_owned())
}

fn defect(why: &CertificateError) -> Option<String> {
    let date = |time: &UnixTime| Timestamp::from_second(time.as_secs().try_into().ok()?).ok();
    Some(match why {
        // A bad signature means that the issuer is an untrusted CA with the same name as a trusted one.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not trusted: put its CA into `ca_file`, or the certificate itself if it is self-signed"
                .to_owned()
        }
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("expired at {}", date(not_after)?)
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("is not valid before {}", date(not_before)?)
        }
        CertificateError::NotValidForNameContext { expected, .. } => format!(
            "does not have {} in its subjectAltName; the common name does not count",
            expected.to_str()
        ),
        _ => return None,
    })
}
