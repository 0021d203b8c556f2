//! Temporary S3 keys, which STS issues in exchange for a web identity token.
//!
//! `object_store`'s own provider is not used. It puts the token into the URL, where proxies log it, and it sends the
//! token file's final newline as part of the token.
//!
//! Invariant: the token goes only to [`endpoint`]. No redirect is followed, and no SDK environment variable is
//! read.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use jiff::Timestamp;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use phalanx_base::settings::BackupSettings;
use phalanx_base::util::text_file;
use serde::Deserialize;
use tokio::sync::Mutex;

use super::client::Client;
use super::credentials::CredentialsError;
use super::refusal::Refusal;

#[derive(Debug)]
pub(super) struct WebIdentity {
    client: Client,
    endpoint: String,
    role: String,
    token_file: PathBuf,
    /// The keys, and when to renew them. The lock is held while new keys are fetched, so that concurrent requests cause
    /// only one token exchange.
    current: Mutex<Option<(Arc<AwsCredential>, Timestamp)>>,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "failed to exchange the token in backup.web_identity_token_file for credentials at {endpoint}"
)]
pub(super) struct ExchangeError {
    pub(super) endpoint: String,
    pub(super) source: Box<dyn std::error::Error + Send + Sync>,
}

/// The message omits the STS response, which may contain keys.
#[derive(Debug, thiserror::Error)]
#[error("the token service returned no usable credentials; check backup.sts_endpoint")]
pub(super) struct NoKeys;

#[derive(Deserialize)]
struct Response {
    #[serde(rename = "AssumeRoleWithWebIdentityResult")]
    result: Assumed,
}

#[derive(Deserialize)]
struct Assumed {
    #[serde(rename = "Credentials")]
    keys: Keys,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Keys {
    access_key_id: String,
    secret_access_key: String,
    session_token: String,
    expiration: Timestamp,
}

/// The STS endpoint: `backup.sts_endpoint`, or else `backup.endpoint`. Amazon's STS is used only if neither is set, so
/// that a token meant for another server is never sent to Amazon.
fn endpoint(settings: &BackupSettings) -> String {
    match (settings.sts_endpoint.trim(), settings.endpoint.trim()) {
        ("", "") => format!("https://sts.{}.amazonaws.com", settings.region),
        ("", named) | (named, _) => named.to_owned(),
    }
}

pub(super) fn parse_token(
    file: &Path,
    text: io::Result<String>,
) -> Result<String, CredentialsError> {
    let file = file.to_owned();
    match text {
        Err(source) => Err(CredentialsError::UnreadableToken { file, source }),
        Ok(text) => match text.trim() {
            // A token has no inner whitespace. Such text is probably from the wrong file, and must not be sent.
            token if token.is_empty() || token.contains(char::is_whitespace) => {
                Err(CredentialsError::NoToken { file })
            }
            token => Ok(token.to_owned()),
        },
    }
}

/// Posts `form` with the token appended as the value of its last field, and returns the response's body. Reads
/// `token_file` each time, because the token's issuer rewrites the file before the token expires.
pub(super) async fn post_token(
    client: &Client,
    endpoint: &str,
    form: &str,
    token_file: &Path,
) -> Result<Bytes, Box<dyn std::error::Error + Send + Sync>> {
    let text = text_file::read_async(token_file).await;
    let token = parse_token(token_file, text)?;
    let form = format!("{form}{}", utf8_percent_encode(&token, NON_ALPHANUMERIC));
    let request = http::Request::post(endpoint)
        .header("content-type", "application/x-www-form-urlencoded")
        .header("content-length", form.len())
        .body(form.into())?;
    let response = client.send(request).await?;
    if !response.status().is_success() {
        // Redact the token, which the server may have quoted in its error.
        let response = response.map(|body| {
            let text = String::from_utf8_lossy(&body);
            text.replace(&token, "(the token)").into()
        });
        return Err(Refusal::of(&response).into());
    }
    Ok(response.into_body())
}

impl WebIdentity {
    /// Validates the token file without network access.
    pub(super) fn open(
        settings: &BackupSettings,
        client: Client,
    ) -> Result<Self, CredentialsError> {
        // Even valid settings may lack the role: they may be for another cloud provider while `--from` points to S3.
        if settings.role_arn.trim().is_empty() {
            let needed = "backup.role_arn for S3";
            return Err(CredentialsError::IncompleteIdentity { needed });
        }
        let file = &settings.web_identity_token_file;
        parse_token(file, text_file::read(file))?;
        Ok(Self {
            client,
            endpoint: endpoint(settings),
            role: settings.role_arn.trim().to_owned(),
            token_file: file.clone(),
            current: Mutex::default(),
        })
    }

    async fn keys(&self) -> Result<Arc<AwsCredential>, ExchangeError> {
        let mut current = self.current.lock().await;
        let now = Timestamp::now();
        if let Some((keys, _)) = current.as_ref().filter(|(_, renewal)| now < *renewal) {
            return Ok(Arc::clone(keys));
        }
        let keys = self.exchange().await.map_err(|source| ExchangeError {
            endpoint: self.endpoint.clone(),
            source,
        })?;
        let renewal = now + keys.expiration.duration_since(now) / 2;
        let keys = Arc::new(AwsCredential {
            key_id: keys.access_key_id,
            secret_key: keys.secret_access_key,
            token: Some(keys.session_token),
        });
        *current = Some((Arc::clone(&keys), renewal));
        Ok(keys)
    }

    async fn exchange(&self) -> Result<Keys, Box<dyn std::error::Error + Send + Sync>> {
        let form = format!(
            "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleSessionName=phalanx\
             &RoleArn={}&WebIdentityToken=",
            utf8_percent_encode(&self.role, NON_ALPHANUMERIC),
        );
        let body = post_token(&self.client, &self.endpoint, &form, &self.token_file).await?;
        let response: Response = quick_xml::de::from_reader(&body[..]).map_err(|_| NoKeys)?;
        let keys = response.result.keys;
        // Keys go into headers, so must be printable ASCII.
        let is_printable = |key: &str| key.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_printable(&keys.access_key_id) || !is_printable(&keys.session_token) {
            return Err(NoKeys.into());
        }
        Ok(keys)
    }
}

#[async_trait::async_trait]
impl CredentialProvider for WebIdentity {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let keys = self.keys().await;
        keys.map_err(|error| object_store::Error::Generic {
            store: "S3",
            source: Box::new(error),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares text only; nothing is sent.
    #[test]
    fn the_endpoint_is_amazons_only_if_the_bucket_is() {
        let mut settings = BackupSettings::default();
        settings.region = "eu-west-1".to_owned();
        assert_eq!(endpoint(&settings), "https://sts.eu-west-1.amazonaws.com");
        settings.endpoint = " http://127.0.0.1:1 ".to_owned();
        assert_eq!(endpoint(&settings), "http://127.0.0.1:1");
        settings.sts_endpoint = "http://127.0.0.1:2/sts".to_owned();
        assert_eq!(endpoint(&settings), "http://127.0.0.1:2/sts");
    }
}
