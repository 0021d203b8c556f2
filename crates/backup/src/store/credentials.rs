//! S3 keys from `backup.credentials_file`.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use phalanx_base::util::text_file;

/// Why the store's credentials cannot be loaded. The messages never include the file's contents.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    #[error(
        "{store} needs backup.credentials_file or backup.web_identity_token_file; no other source of keys is used"
    )]
    NotConfigured { store: &'static str },
    #[error("backup.web_identity_token_file needs {needed}")]
    IncompleteIdentity { needed: &'static str },
    #[error(
        "backup.credentials_file {} must hold one Azure account key, SAS token, SAS URL or connection string, and \
         nothing else",
        file.display()
    )]
    NoAzureSecret { file: PathBuf },
    #[error("failed to read backup.credentials_file {}: {source}", file.display())]
    Unreadable { file: PathBuf, source: io::Error },
    #[error(
        "backup.credentials_file {} needs a line `{key} = ...` in printable ASCII, under [default] or \
         before any section",
        file.display()
    )]
    Key { file: PathBuf, key: &'static str },
    #[error("failed to read backup.web_identity_token_file {}: {source}", file.display())]
    UnreadableToken { file: PathBuf, source: io::Error },
    #[error("backup.web_identity_token_file {} must hold one token and nothing else", file.display())]
    NoToken { file: PathBuf },
}

/// Reads the file for each request, so that keys can be rotated without a restart.
#[derive(Debug)]
pub(super) struct CredentialsFile(PathBuf);

impl CredentialsFile {
    pub(super) fn open(file: &Path) -> Result<Self, CredentialsError> {
        if file.as_os_str().is_empty() {
            return Err(CredentialsError::NotConfigured { store: "S3" });
        }
        parse(file, text_file::read(file))?;
        Ok(Self(file.to_owned()))
    }
}

#[async_trait::async_trait]
impl CredentialProvider for CredentialsFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        match parse(&self.0, text_file::read_async(&self.0).await) {
            Ok(credential) => Ok(Arc::new(credential)),
            Err(error) => Err(object_store::Error::Generic {
                store: "S3",
                source: Box::new(error),
            }),
        }
    }
}

/// Reads the default profile of an AWS credentials file, or the same keys as shell variables.
fn parse(file: &Path, text: io::Result<String>) -> Result<AwsCredential, CredentialsError> {
    let text = text.map_err(|source| CredentialsError::Unreadable {
        file: file.to_owned(),
        source,
    })?;
    let mut is_default = true;
    let mut pairs = Vec::new();
    for line in text.lines().map(str::trim) {
        if line.starts_with('[') {
            is_default = line.eq_ignore_ascii_case("[default]");
        } else if is_default && let Some((key, value)) = line.split_once('=') {
            let key = key.strip_prefix("export ").unwrap_or(key);
            pairs.push((key.trim(), value.trim().trim_matches(['"', '\''])));
        }
    }
    let unusable = |key| CredentialsError::Key {
        file: file.to_owned(),
        key,
    };
    // Keys go into headers, so must be printable ASCII.
    let optional = |key: &'static str| match pairs.iter().find(|(k, _)| k.eq_ignore_ascii_case(key))
    {
        None | Some((_, "")) => Ok(None),
        Some((_, value)) if value.bytes().all(|b| b.is_ascii_graphic()) => {
            Ok(Some((*value).to_owned()))
        }
        Some(_) => Err(unusable(key)),
    };
    let required = |key| optional(key)?.ok_or_else(|| unusable(key));
    Ok(AwsCredential {
        key_id: required("aws_access_key_id")?,
        secret_key: required("aws_secret_access_key")?,
        token: optional("aws_session_token")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<AwsCredential, CredentialsError> {
        parse(Path::new("keys"), Ok(text.to_owned()))
    }

    #[test]
    fn the_default_profile_and_shell_variables_are_read() {
        for text in [
            "[default]\r\naws_access_key_id = id\r\naws_secret_access_key = a/b=\r\n",
            "[other]\naws_access_key_id=x\n[default]\naws_access_key_id=id\naws_secret_access_key=a/b=",
            "# keys\nexport AWS_ACCESS_KEY_ID=\"id\"\nAWS_SECRET_ACCESS_KEY='a/b='\n",
        ] {
            let keys = read(text).unwrap();
            assert_eq!((&*keys.key_id, &*keys.secret_key), ("id", "a/b="));
            assert_eq!(keys.token, None);
        }
    }

    #[test]
    fn a_missing_key_is_named_and_no_secret_is_shown() {
        let error = read("aws_secret_access_key = hunter2").unwrap_err();
        let text = error.to_string();
        assert!(text.contains("aws_access_key_id") && !text.contains("hunter2"));
    }
}
