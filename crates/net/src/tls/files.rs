//! Reads and validates a node's certificate, key and CA files.
//!
//! Password-protected keys are not supported. Invariant: errors name the setting and the file but
//! never quote its content, because a malformed key is still a secret.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::path::{Path, PathBuf};

use phalanx_actors::text::as_utf8;
use phalanx_base::settings::TlsSettings;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{Error, RootCertStore};

use super::credentials::Credentials;

/// Setting names, for error messages.
pub(crate) const CERTIFICATE: &str = "transport.tls.certificate_file";
pub(crate) const KEY: &str = "transport.tls.private_key_file";
pub(crate) const CA: &str = "transport.tls.ca_file";

/// Where the files are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate of this node and its intermediates.
    pub certificate: PathBuf,
    /// Its private key.
    pub private_key: PathBuf,
    /// The CA that signs the certificates of all members.
    pub ca: PathBuf,
}

/// Why the files cannot be used. No variant holds anything that was read from them.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("`{key}`: failed to read {}: {source}", file.display())]
    Unreadable {
        /// The setting's name.
        key: &'static str,
        /// The file.
        file: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// A file is malformed.
    #[error("`{key}`: {} {what}", file.display())]
    Malformed {
        /// The setting's name.
        key: &'static str,
        /// The file.
        file: PathBuf,
        /// What is wrong with it.
        what: &'static str,
    },
    /// rustls rejects a file's contents.
    #[error("`{key}`: {} cannot be used: {source}", file.display())]
    Unusable {
        /// The setting's name.
        key: &'static str,
        /// The file.
        file: PathBuf,
        /// The rustls error.
        source: Box<Error>,
    },
    /// Peers would refuse the certificate.
    #[error("`{CERTIFICATE}`: the certificate in {} {clause}", file.display())]
    Unfit {
        /// The file.
        file: PathBuf,
        /// Why peers would refuse it, and how to fix that, worded to complete the error message.
        clause: String,
    },
}

impl TlsError {
    /// The setting that names the faulty file.
    #[must_use]
    pub fn key(&self) -> &'static str {
        match self {
            Self::Unreadable { key, .. }
            | Self::Malformed { key, .. }
            | Self::Unusable { key, .. } => key,
            Self::Unfit { .. } => CERTIFICATE,
        }
    }
}

impl TlsFiles {
    /// The files that the settings name; `None` without TLS.
    #[must_use]
    pub fn of(settings: &TlsSettings) -> Option<Self> {
        settings.is_on().then(|| Self {
            certificate: settings.certificate_file.clone(),
            private_key: settings.private_key_file.clone(),
            ca: settings.ca_file.clone(),
        })
    }

    /// Validates each file alone, then all three together if those checks pass.
    #[must_use]
    pub fn problems(&self) -> Vec<TlsError> {
        let of_certificate = read(CERTIFICATE, &self.certificate)
            .and_then(|bytes| self.chain(&bytes))
            .err();
        let of_key = read(KEY, &self.private_key)
            .and_then(|bytes| self.key(&bytes))
            .err();
        let of_ca = read(CA, &self.ca)
            .and_then(|bytes| self.roots(&bytes))
            .err();
        let found: Vec<_> = [of_certificate, of_key, of_ca]
            .into_iter()
            .flatten()
            .collect();
        if !found.is_empty() {
            return found;
        }
        let together = self
            .read()
            .and_then(|contents| Credentials::new(self, &contents));
        together.err().into_iter().collect()
    }

    /// Reads all three files. Blocking is fine: they are small and local.
    pub(super) fn read(&self) -> Result<Contents, TlsError> {
        Ok(Contents {
            certificate: read(CERTIFICATE, &self.certificate)?,
            private_key: read(KEY, &self.private_key)?,
            ca: read(CA, &self.ca)?,
        })
    }

    /// This node's certificate first, then its intermediates.
    pub(super) fn chain(&self, bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        certificates(CERTIFICATE, &self.certificate, bytes)
    }

    /// The trusted CAs.
    pub(super) fn roots(&self, bytes: &[u8]) -> Result<RootCertStore, TlsError> {
        let mut roots = RootCertStore::empty();
        for root in certificates(CA, &self.ca, bytes)? {
            let added = roots.add(root);
            added.map_err(|error| self.unusable(CA, error))?;
        }
        Ok(roots)
    }

    pub(super) fn key(&self, bytes: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
        PrivateKeyDer::from_pem_slice(bytes)
            .map_err(|error| malformed(KEY, &self.private_key, &error))
    }

    /// Attributes a rustls error to a file.
    pub(super) fn unusable(&self, key: &'static str, error: Error) -> TlsError {
        let file = match key {
            KEY => &self.private_key,
            CA => &self.ca,
            _ => &self.certificate,
        };
        TlsError::Unusable {
            key,
            file: file.clone(),
            source: Box::new(error),
        }
    }
}

#[derive(Hash)]
pub(crate) struct Contents {
    pub(super) certificate: Vec<u8>,
    pub(super) private_key: Vec<u8>,
    pub(super) ca: Vec<u8>,
}

impl Contents {
    /// A hash, to detect changes without keeping the contents.
    pub(super) fn content_hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }
}

pub(super) fn read(key: &'static str, file: &Path) -> Result<Vec<u8>, TlsError> {
    let bytes = std::fs::read(file).map_err(|source| TlsError::Unreadable {
        key,
        file: file.to_owned(),
        source,
    })?;
    Ok(as_utf8(&bytes).into_owned())
}

pub(super) fn certificates(
    key: &'static str,
    file: &Path,
    bytes: &[u8],
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(bytes).collect();
    match found {
        Ok(found) if found.is_empty() => Err(malformed(key, file, &pem::Error::NoItemsFound)),
        Ok(found) => Ok(found),
        Err(error) => Err(malformed(key, file, &error)),
    }
}

/// Replaces the PEM parser's message, which would quote the offending line.
pub(super) fn malformed(key: &'static str, file: &Path, error: &pem::Error) -> TlsError {
    let what = match error {
        pem::Error::NoItemsFound if key.ends_with("private_key_file") => {
            "holds no private key that can be used; the key must be in PEM format and have no password"
        }
        pem::Error::NoItemsFound => "holds no certificate in PEM format",
        pem::Error::MissingSectionEnd { .. } => "is cut short: a section has no END line",
        pem::Error::IllegalSectionStart { .. } => "has a malformed BEGIN line",
        _ => "is not PEM",
    };
    TlsError::Malformed {
        key,
        file: file.to_owned(),
        what,
    }
}
