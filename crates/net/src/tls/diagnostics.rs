//! Turns certificate errors into messages that name the remedy.
//!
//! Each message is a clause without a subject; the caller prepends the node or address. Invariant:
//! the same failure always yields the same text, so that it is logged only once.

use std::io;

use jiff::Timestamp;
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};

use super::SecurityError;

/// The message for a peer that uses TLS while this node uses plaintext.
pub(crate) const SPEAKS_TLS: &str =
    "speaks TLS, and this node does not: configure transport.tls on every member or on none";
/// The message for a peer that uses plaintext while this node uses TLS.
pub(crate) const SPEAKS_PLAINTEXT: &str = "does not speak TLS, and this node requires it: \
     configure transport.tls on every member or on none";

/// Classifies a connection error as `Refused` if either side rejected the other during TLS setup, and as `Broken`
/// otherwise.
pub(crate) fn classify(error: io::Error) -> SecurityError {
    match refusal(&error) {
        Some(clause) => SecurityError::Refused(clause),
        None => SecurityError::Broken(error),
    }
}

/// Describes a TLS refusal; `None` for other errors.
pub(crate) fn refusal(error: &io::Error) -> Option<String> {
    match error.get_ref()?.downcast_ref::<Error>()? {
        error @ Error::InvalidCertificate(_) => Some(format!(
            "presents a certificate that {}",
            certificate(error)
        )),
        Error::NoCertificatesPresented => {
            Some("presents no certificate: configure transport.tls on that node".to_owned())
        }
        Error::InvalidMessage(_) => Some(SPEAKS_PLAINTEXT.to_owned()),
        Error::PeerIncompatible(why) => Some(format!(
            "does not support the required TLS 1.3 features: {why:?}"
        )),
        Error::AlertReceived(alert) => {
            let description = alert_of_peer(*alert)?;
            Some(format!(
                "refuses the certificate of this node: {description}"
            ))
        }
        _ => None,
    }
}

/// What is wrong with a certificate.
pub(crate) fn certificate(error: &Error) -> String {
    let Error::InvalidCertificate(why) = error else {
        return format!("cannot be accepted: {error}");
    };
    match why {
        // A bad signature means that the issuer is an untrusted CA with the same name as a trusted one.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not signed by any CA in `transport.tls.ca_file`: sign the certificates of all \
             members with the same CA, or add the other CA to that file"
                .to_owned()
        }
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("expired at {}: renew it", format_time(not_after.as_secs()))
        }
        CertificateError::NotValidYetContext { not_before, .. } => format!(
            "is not valid before {}: check the clock, or reissue it with an earlier start date",
            format_time(not_before.as_secs())
        ),
        CertificateError::InvalidPurposeContext { .. } | CertificateError::InvalidPurpose => {
            "is not valid for both server and client use: its extended key usage must have \
             serverAuth and clientAuth"
                .to_owned()
        }
        why => format!("cannot be accepted: {why}"),
    }
}

/// Describes a certificate that lacks the required name.
pub(crate) fn lacks(name: &str, carried: &[String]) -> String {
    let wildcard = carried.iter().any(|name| name.starts_with('*'));
    let carried = match carried {
        [] => "no DNS name".to_owned(),
        some => some.join(", "),
    };
    let hint = if wildcard {
        ", as a wildcard does not identify a node"
    } else {
        ""
    };
    format!("has {carried} but needs {name}: issue a certificate with exactly this DNS name{hint}")
}

/// Explains a TLS alert with which the peer refused this node's certificate. Returns `None` for alerts that are not
/// about certificates.
fn alert_of_peer(alert: AlertDescription) -> Option<&'static str> {
    Some(match alert {
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "the certificate is not signed by any CA in `transport.tls.ca_file` on that node: sign the \
             certificates of all members with the same CA, or add the other CA to that file"
        }
        AlertDescription::CertificateExpired => {
            "it has expired, or is not valid yet, by that node's clock: renew it"
        }
        AlertDescription::CertificateRequired => "no certificate was presented",
        AlertDescription::UnsupportedCertificate => {
            "its extended key usage must have serverAuth and clientAuth"
        }
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::CertificateRevoked
        | AlertDescription::AccessDenied => "see that node's log for the reason",
        _ => return None,
    })
}

/// Formats Unix seconds as a timestamp.
pub(crate) fn format_time(seconds: u64) -> String {
    let seconds = i64::try_from(seconds).unwrap_or(i64::MAX);
    Timestamp::from_second(seconds)
        .map_or_else(|_| "a date in the far future".to_owned(), |t| t.to_string())
}
