//! Access tokens for Azure Storage, which Microsoft Entra ID issues in exchange for a federated token.
//!
//! `object_store`'s own provider is not used. It sends the token file's final newline as part of the token, and its
//! errors could not be reported safely, because Entra's response may quote the token.
//!
//! Invariant: the federated token goes only to [`authority`]. No redirect is followed, and no SDK environment variable
//! is read.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use object_store::azure::AzureCredential;
use object_store::azure::authority_hosts::AZURE_PUBLIC_CLOUD;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use phalanx_base::settings::BackupSettings;
use phalanx_base::util::text_file;
use serde::Deserialize;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::store::client::Client;
use crate::store::credentials::CredentialsError;
use crate::store::web_identity::{ExchangeError, NoKeys, parse_token, post_token};

pub(super) struct WorkloadIdentity {
    client: Client,
    endpoint: String,
    client_id: String,
    token_file: PathBuf,
    /// The access token, and when to renew it. The lock is held while a new token is fetched, so that concurrent
    /// requests cause only one token exchange.
    current: Mutex<Option<(Arc<AzureCredential>, Instant)>>,
}

/// Leaves out the access token, which `AzureCredential` would print.
impl fmt::Debug for WorkloadIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkloadIdentity").finish_non_exhaustive()
    }
}

#[derive(Deserialize)]
struct Grant {
    access_token: String,
    /// The lifetime in seconds.
    expires_in: u32,
}

/// The URL of the Entra ID service: `backup.sts_endpoint`, if set. The default applies only if `service` is in Azure's
/// public cloud, so that a token for another cloud is never sent to the public one.
fn authority<'a>(settings: &'a BackupSettings, service: &str) -> Option<&'a str> {
    let is_public =
        service.ends_with(".core.windows.net") || service.ends_with(".storage.azure.net");
    match settings.sts_endpoint.trim().trim_end_matches('/') {
        "" => is_public.then_some(AZURE_PUBLIC_CLOUD),
        named => Some(named),
    }
}

impl WorkloadIdentity {
    pub(super) fn open(
        settings: &BackupSettings,
        service: &str,
        client: Client,
    ) -> Result<Self, CredentialsError> {
        let tenant = settings.azure_tenant_id.trim();
        if tenant.is_empty() {
            let needed = "backup.azure_tenant_id and backup.azure_client_id for Azure";
            return Err(CredentialsError::IncompleteIdentity { needed });
        }
        let Some(authority) = authority(settings, service) else {
            let needed = "backup.sts_endpoint outside Azure's public cloud";
            return Err(CredentialsError::IncompleteIdentity { needed });
        };
        let file = &settings.web_identity_token_file;
        parse_token(file, text_file::read(file))?;
        Ok(Self {
            client,
            endpoint: format!("{authority}/{tenant}/oauth2/v2.0/token"),
            client_id: settings.azure_client_id.trim().to_owned(),
            token_file: file.clone(),
            current: Mutex::default(),
        })
    }

    pub(super) async fn access_token(&self) -> Result<Arc<AzureCredential>, ExchangeError> {
        let mut current = self.current.lock().await;
        let now = Instant::now();
        if let Some((token, _)) = current.as_ref().filter(|(_, renewal)| now < *renewal) {
            return Ok(Arc::clone(token));
        }
        let grant = self.exchange().await.map_err(|source| ExchangeError {
            endpoint: self.endpoint.clone(),
            source,
        })?;
        let renewal = now + Duration::from_secs(u64::from(grant.expires_in)) / 2;
        let token = Arc::new(AzureCredential::BearerToken(grant.access_token));
        *current = Some((Arc::clone(&token), renewal));
        Ok(token)
    }

    async fn exchange(&self) -> Result<Grant, Box<dyn std::error::Error + Send + Sync>> {
        let form = format!(
            "grant_type=client_credentials&scope=https%3A%2F%2Fstorage.azure.com%2F.default&client_id={}\
             &client_assertion_type=urn%3Aietf%3Aparams%3Aoauth%3Aclient-assertion-type%3Ajwt-bearer\
             &client_assertion=",
            utf8_percent_encode(&self.client_id, NON_ALPHANUMERIC),
        );
        let body = post_token(&self.client, &self.endpoint, &form, &self.token_file).await?;
        let grant: Grant = serde_json::from_slice(&body).map_err(|_| NoKeys)?;
        // The token goes into a header, so it must be printable ASCII.
        if !grant
            .access_token
            .bytes()
            .all(|byte| byte.is_ascii_graphic())
        {
            return Err(NoKeys.into());
        }
        Ok(grant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares text only; nothing is sent.
    #[test]
    fn only_the_public_cloud_has_a_default_authority() {
        let mut settings = BackupSettings::default();
        let public = "https://a.blob.core.windows.net";
        assert_eq!(authority(&settings, public), Some(AZURE_PUBLIC_CLOUD));
        assert_eq!(
            authority(&settings, "https://a.blob.core.chinacloudapi.cn"),
            None
        );
        assert_eq!(authority(&settings, "http://127.0.0.1:1/a"), None);
        settings.sts_endpoint = " http://127.0.0.1:2/ ".to_owned();
        assert_eq!(authority(&settings, public), Some("http://127.0.0.1:2"));
    }
}
