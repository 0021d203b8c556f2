//! Parses the location of a backup: a directory, or a prefix in an S3 bucket or an Azure container.

use std::fmt;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;

/// Where a backup is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupUrl {
    Directory(PathBuf),
    S3 { bucket: String, prefix: String },
    Azure(ContainerUrl),
}

/// A prefix in a container of Azure Blob Storage.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ContainerUrl {
    pub host: String,
    pub account: String,
    pub container: String,
    pub prefix: String,
}

/// Why a [`BackupUrl`] is invalid. Never quotes the input, which may hold a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BackupUrlError {
    #[error(
        "must be file:///directory, s3://bucket/prefix or https://account.blob.core.windows.net/container/prefix"
    )]
    Scheme,
    #[error(
        "must be an absolute directory path in UTF-8, with three slashes, as in file:///var/backups"
    )]
    Directory,
    #[error(
        "must start with a bucket name consisting of a-z 0-9 . _ -; put S3 keys in \
         backup.credentials_file"
    )]
    Bucket,
    #[error("must not have a query; use backup.endpoint and backup.region")]
    Query,
    #[error("must name a container after the host, consisting of 3 to 63 characters of a-z 0-9 -")]
    Container,
    #[error("must not have a query or fragment; put a SAS token in backup.credentials_file")]
    SasToken,
}

impl BackupUrl {
    /// Parses a `file:`, `s3://` or Azure `https://` URL, or a plain path that starts with `/`, `./` or `../`.
    pub fn parse(text: &str) -> Result<Self, BackupUrlError> {
        let text = text.trim();
        if ["/", "./", "../"].iter().any(|s| text.starts_with(s)) {
            return Ok(Self::Directory(PathBuf::from(text).components().collect()));
        }
        let (scheme, rest) = text.split_once(':').ok_or(BackupUrlError::Scheme)?;
        match (
            scheme.to_ascii_lowercase().as_str(),
            rest.strip_prefix("//"),
        ) {
            ("file", None) => Self::directory(rest),
            ("file", Some(rest)) => Self::directory(rest.strip_prefix("localhost").unwrap_or(rest)),
            ("s3", Some(rest)) => Self::bucket(rest),
            ("https", Some(rest)) => Self::container(rest),
            _ => Err(BackupUrlError::Scheme),
        }
    }

    fn directory(encoded: &str) -> Result<Self, BackupUrlError> {
        let path = percent_decode_str(encoded).decode_utf8().ok();
        let path = path.filter(|path| path.starts_with('/'));
        let path = PathBuf::from(&*path.ok_or(BackupUrlError::Directory)?);
        Ok(Self::Directory(path.components().collect()))
    }

    /// Parses an Azure container URL, given without its scheme. The host is `ACCOUNT.blob.DOMAIN` or
    /// `ACCOUNT.ZONE.blob.DOMAIN`. Any domain is accepted, because each Azure cloud has its own.
    fn container(text: &str) -> Result<Self, BackupUrlError> {
        let (host, path) = text.split_at(text.find(['/', '?', '#']).unwrap_or(text.len()));
        let host = host.to_ascii_lowercase();
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        let is_label = |label: &str| !label.is_empty() && label.chars().all(is_allowed);
        if !host.contains(".blob.") || !host.split('.').all(is_label) {
            return Err(BackupUrlError::Scheme);
        }
        if path.contains(['?', '#']) {
            return Err(BackupUrlError::SasToken);
        }
        let path = percent_decode_str(path).decode_utf8_lossy();
        let mut parts = path.split('/').filter(|part| !part.is_empty());
        let container = parts.next().unwrap_or_default().to_owned();
        if !(3..=63).contains(&container.len()) || !is_label(&container) {
            return Err(BackupUrlError::Container);
        }
        let prefix = parts.collect::<Vec<_>>().join("/");
        // Requests to the read-only replica `ACCOUNT-secondary` are signed with the name of the account.
        let account = host.split(['.', '-']).next().unwrap_or_default().to_owned();
        Ok(Self::Azure(ContainerUrl {
            host,
            account,
            container,
            prefix,
        }))
    }

    fn bucket(text: &str) -> Result<Self, BackupUrlError> {
        let (bucket, prefix) = text.split_once('/').unwrap_or((text, ""));
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        if bucket.is_empty() || !bucket.chars().all(is_allowed) {
            return Err(BackupUrlError::Bucket);
        }
        if prefix.contains('?') {
            return Err(BackupUrlError::Query);
        }
        let parts: Vec<&str> = prefix.split('/').filter(|part| !part.is_empty()).collect();
        Ok(Self::S3 {
            bucket: bucket.to_owned(),
            prefix: parts.join("/"),
        })
    }
}

impl fmt::Display for BackupUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) if path.is_absolute() => write!(f, "file://{}", path.display()),
            Self::Directory(path) => write!(f, "{}", path.display()),
            Self::S3 { bucket, prefix } if prefix.is_empty() => write!(f, "s3://{bucket}"),
            Self::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
            Self::Azure(url) if url.prefix.is_empty() => {
                write!(f, "https://{}/{}", url.host, url.container)
            }
            Self::Azure(url) => write!(f, "https://{}/{}/{}", url.host, url.container, url.prefix),
        }
    }
}

/// Whether `name` is valid for a restore point: 1 to 100 characters of `A-Z a-z 0-9 . _ : -`, starting
/// with a letter or digit.
#[doc(hidden)]
pub fn is_point_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._:-".contains(c);
    name.len() <= 100
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_one_place_are_equal() {
        for (text, clean) in [
            (" file:///var/my%20backups/\n", "file:///var/my backups"),
            ("FILE://localhost/var//b", "file:///var/b"),
            ("file:/var/b", "file:///var/b"),
            ("/var/b/", "file:///var/b"),
            ("S3://bucket/a//b/", "s3://bucket/a/b"),
            ("s3://bucket/", "s3://bucket"),
            (
                "HTTPS://Acme.blob.core.windows.net/backups/",
                "https://acme.blob.core.windows.net/backups",
            ),
            (
                "https://acme.z7.blob.storage.azure.net/backups//my%20bank/",
                "https://acme.z7.blob.storage.azure.net/backups/my bank",
            ),
        ] {
            assert_eq!(BackupUrl::parse(text).unwrap().to_string(), clean);
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (text, error) in [
            ("bucket/prefix", BackupUrlError::Scheme),
            ("https://s3.example/bucket", BackupUrlError::Scheme),
            ("file://var/b", BackupUrlError::Directory),
            ("s3://key:secret@bucket", BackupUrlError::Bucket),
            ("s3://bucket/a?region=x", BackupUrlError::Query),
            ("az://backups", BackupUrlError::Scheme),
            ("https://a.dfs.invalid/backups", BackupUrlError::Scheme),
            ("https://a:key@a.blob.invalid/abc", BackupUrlError::Scheme),
            ("https://a.blob.invalid/", BackupUrlError::Container),
            ("https://a.blob.invalid/Backups", BackupUrlError::Container),
            ("https://a.blob.invalid/abc?sig=x", BackupUrlError::SasToken),
        ] {
            assert_eq!(BackupUrl::parse(text), Err(error), "{text}");
        }
    }
}
