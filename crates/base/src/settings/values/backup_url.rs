//! Parses the location of a backup: a directory, or a prefix in an S3 bucket.

use std::fmt;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;

/// Where a backup is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupUrl {
    Directory(PathBuf),
    S3 { bucket: String, prefix: String },
}

/// Why a [`BackupUrl`] is invalid. Never quotes the input, which may hold a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BackupUrlError {
    #[error("must be file:///directory or s3://bucket/prefix")]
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
}

impl BackupUrl {
    /// Also accepts a plain path that starts with `/`, `./` or `../`.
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
            _ => Err(BackupUrlError::Scheme),
        }
    }

    fn directory(encoded: &str) -> Result<Self, BackupUrlError> {
        let path = percent_decode_str(encoded).decode_utf8().ok();
        let path = path.filter(|path| path.starts_with('/'));
        let path = PathBuf::from(&*path.ok_or(BackupUrlError::Directory)?);
        Ok(Self::Directory(path.components().collect()))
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
        }
    }
}

/// Whether a name is 1 to 100 of `A-Z a-z 0-9 . _ : -`, with a letter or digit first.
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
        ] {
            assert_eq!(BackupUrl::parse(text), Err(error), "{text}");
        }
    }
}
