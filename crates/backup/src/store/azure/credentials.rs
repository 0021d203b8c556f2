//! Azure credentials: an account key or a SAS token from `backup.credentials_file`, or a workload identity.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use object_store::CredentialProvider;
use object_store::azure::{AzureAccessKey, AzureCredential, split_sas};
use phalanx_base::settings::BackupSettings;
use phalanx_base::util::text_file;

use super::store_error;
use super::workload_identity::WorkloadIdentity;
use crate::store::client::Client;
use crate::store::credentials::CredentialsError;

/// The size limit of the secret. A SAS token becomes part of each URL, and `object_store` panics if a URL is too long.
const MAX_SECRET_BYTES: usize = 8192;

#[derive(Debug)]
pub(super) enum Credentials {
    /// The file is read for each request, so that it can be rotated without a restart.
    File(PathBuf),
    Identity(Box<WorkloadIdentity>),
}

impl Credentials {
    /// Validates the files without network access. `service` is the URL of the blob service.
    pub(super) fn open(
        settings: &BackupSettings,
        service: &str,
        client: &Client,
    ) -> Result<Self, CredentialsError> {
        if !settings.web_identity_token_file.as_os_str().is_empty() {
            let identity = WorkloadIdentity::open(settings, service, client.clone())?;
            return Ok(Self::Identity(Box::new(identity)));
        }
        let file = &settings.credentials_file;
        if file.as_os_str().is_empty() {
            return Err(CredentialsError::NotConfigured { store: "Azure" });
        }
        parse_file(file, text_file::read(file))?;
        Ok(Self::File(file.clone()))
    }
}

#[async_trait::async_trait]
impl CredentialProvider for Credentials {
    type Credential = AzureCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AzureCredential>> {
        match self {
            Self::File(file) => {
                let text = text_file::read_async(file).await;
                parse_file(file, text).map(Arc::new).map_err(store_error)
            }
            Self::Identity(identity) => identity.access_token().await.map_err(store_error),
        }
    }
}

fn parse_file(file: &Path, text: io::Result<String>) -> Result<AzureCredential, CredentialsError> {
    let file = file.to_owned();
    match text {
        Ok(text) => parse(&text).ok_or(CredentialsError::NoAzureSecret { file }),
        Err(source) => Err(CredentialsError::Unreadable { file, source }),
    }
}

/// Parses an account key, a SAS token, a SAS URL or a connection string. Any address in `text` is ignored, because
/// only the settings decide where requests go.
fn parse(text: &str) -> Option<AzureCredential> {
    // The Azure CLI prints a token in quotes by default.
    let text = text.trim().trim_matches(['"', '\'']);
    let in_connection_string = text.split(';').find_map(|field| {
        let (name, value) = field.trim().split_once('=')?;
        let is_secret = name.eq_ignore_ascii_case("AccountKey")
            || name.eq_ignore_ascii_case("SharedAccessSignature");
        is_secret.then_some(value)
    });
    let secret = in_connection_string.unwrap_or(text);
    if secret.is_empty() || secret.len() > MAX_SECRET_BYTES || secret.contains(char::is_whitespace)
    {
        return None;
    }
    if let Ok(key) = AzureAccessKey::try_new(secret) {
        return Some(AzureCredential::AccessKey(key));
    }
    let query = secret.split_once('?').map_or(secret, |(_, query)| query);
    let pairs = split_sas(query).ok()?;
    let is_name = |name: &str| name.bytes().all(|byte| byte.is_ascii_lowercase());
    let is_token =
        pairs.iter().all(|(name, _)| is_name(name)) && pairs.iter().any(|(name, _)| name == "sig");
    is_token.then_some(AzureCredential::SASToken(pairs))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_read_alone_or_from_a_connection_string() {
        for text in [
            "a+b/cw==\r\n",
            "\"a+b/cw==\"\n",
            "DefaultEndpointsProtocol=https;AccountName=a;AccountKey=a+b/cw==;EndpointSuffix=invalid\n",
            "AccountName=a;\r\naccountkey=a+b/cw==",
        ] {
            let key = AzureAccessKey::try_new("a+b/cw==").unwrap();
            assert_eq!(parse(text), Some(AzureCredential::AccessKey(key)), "{text}");
        }
    }

    #[test]
    fn a_sas_token_is_read_alone_or_from_a_url_or_a_connection_string() {
        for text in [
            "sp=rwdl&sig=a+b=",
            "?sp=rwdl&sig=a%2Bb%3D\r\n",
            "\"sp=rwdl&sig=a%2Bb%3D\"\n",
            "https://a.blob.invalid/c?sp=rwdl&sig=a%2Bb%3D",
            "BlobEndpoint=https://a.blob.invalid/;SharedAccessSignature=sp=rwdl&sig=a%2Bb%3D",
        ] {
            let pairs = vec![("sp".into(), "rwdl".into()), ("sig".into(), "a+b=".into())];
            assert_eq!(
                parse(text),
                Some(AzureCredential::SASToken(pairs)),
                "{text}"
            );
        }
    }

    #[test]
    fn any_other_file_is_refused() {
        let long = format!("sp=r&sig={}", "a".repeat(70_000));
        for text in [
            "\n",
            "sp=rwdl",
            "sp=r&sig=old\nsp=r&sig=new",
            "TOKEN=sp=r&sig=a",
            "AccountName=a;AccountKey=",
            "aws_access_key_id = id",
            long.as_str(),
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
