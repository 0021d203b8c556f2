//! A container in Azure Blob Storage, reached through the node's own HTTP client.
//!
//! `object_store` reads, writes and lists the current blobs. [`Container`] sends the two requests that it lacks: a
//! single delete, and a listing that includes the copies which Azure retains of overwritten and deleted blobs.

mod credentials;
mod listing;
mod workload_identity;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use object_store::azure::{
    AzureAuthorizer, AzureCredentialProvider, MicrosoftAzure, MicrosoftAzureBuilder,
};
use object_store::client::{HttpErrorKind, HttpRequestBody};
use object_store::path::Path;
use object_store::{Error, Result};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use phalanx_base::settings::BackupSettings;
use phalanx_base::settings::values::backup_url::ContainerUrl;
use phalanx_base::util::Backoff;

use self::credentials::Credentials;
pub(crate) use self::listing::RetainedCopy;
use self::listing::{Entry, Page};
use super::client::{Client, MAX_RETRIES, retry_config};
use super::refusal::{Refusal, cause};
use crate::error::BackupError;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.');
/// Makes a listing include soft-deleted blobs, snapshots and old versions. Permission to list the container is enough
/// for this; no account-level permission is needed.
const INCLUDE_RETAINED: &str = "&include=deleted%2Csnapshots%2Cversions";

#[derive(Debug, thiserror::Error)]
#[error(
    "the storage account has a hierarchical namespace (Data Lake Storage), in which a purge cannot see the contents \
     of deleted directories. Set backup.url to a container in an account without one"
)]
struct HierarchicalNamespace;

#[derive(Debug)]
pub(super) struct Container {
    client: Client,
    credentials: AzureCredentialProvider,
    account: String,
    url: String,
    /// The backup's prefix in the container. It ends with a slash unless it is empty.
    root: String,
}

pub(super) fn open(
    settings: &BackupSettings,
    url: &ContainerUrl,
) -> Result<(MicrosoftAzure, Container), BackupError> {
    let client = Client::new(settings)?;
    let service = match settings.endpoint.trim().trim_end_matches('/') {
        "" => format!("https://{}", url.host),
        endpoint => endpoint.to_owned(),
    };
    // Always pass credentials: without them, the builder would fetch its own from the cloud's metadata service.
    let credentials: AzureCredentialProvider =
        Arc::new(Credentials::open(settings, &service, &client)?);
    let slash = if url.prefix.is_empty() { "" } else { "/" };
    let container = Container {
        client: client.clone(),
        credentials: Arc::clone(&credentials),
        account: url.account.clone(),
        url: format!("{service}/{}", url.container),
        root: format!("{}{slash}", url.prefix),
    };
    let builder = MicrosoftAzureBuilder::new()
        .with_credentials(credentials)
        .with_http_connector(client)
        .with_endpoint(service)
        .with_account(url.account.as_str())
        .with_container_name(url.container.as_str())
        .with_retry(retry_config());
    let objects = builder.build().map_err(|source| BackupError::Store {
        object: container.url.clone(),
        source: Box::new(source),
    })?;
    Ok((objects, container))
}

impl Container {
    /// Deletes one blob. `object_store` is not used, because it deletes only through Blob Batch, which returns status
    /// 202 even if the delete is refused.
    pub(super) async fn delete(&self, path: &Path) -> Result<()> {
        let url = format!("{}/{}", self.url, self.escaped_name(path.as_ref()));
        let is_absent = |refusal: &Refusal| refusal.code() == "BlobNotFound";
        match Box::pin(self.send(Method::DELETE, &url)).await {
            Err(error) if cause::<Refusal>(&error).is_some_and(is_absent) => Ok(()),
            sent => sent.map(drop),
        }
    }

    /// Fails if the account has a hierarchical namespace. `existing` must name an existing blob, because the check
    /// inspects that blob's entry in a listing.
    pub(super) async fn check_flat_namespace(&self, existing: &str) -> Result<()> {
        self.list(existing, "", drop).await
    }

    /// Visits the retained copies of all blobs whose names start with `prefix`.
    pub(super) async fn retained_copies(
        &self,
        prefix: &str,
        mut visit: impl FnMut(RetainedCopy) + Send,
    ) -> Result<()> {
        let visit_entry = |entry: Entry| {
            if let Some(copy) = entry.into_retained_copy(&self.root) {
                visit(copy);
            }
        };
        self.list(prefix, INCLUDE_RETAINED, visit_entry).await
    }

    /// The top-level folders that hold a blob or a retained copy of one.
    pub(super) async fn folders(&self) -> Result<Vec<String>> {
        let mut folders: Vec<String> = Vec::new();
        let parameters = format!("{INCLUDE_RETAINED}&delimiter=%2F");
        let visit = |entry: Entry| folders.extend(entry.into_folder(&self.root));
        self.list("", &parameters, visit).await?;
        folders.dedup();
        Ok(folders)
    }

    async fn list(
        &self,
        prefix: &str,
        parameters: &str,
        mut visit: impl FnMut(Entry) + Send,
    ) -> Result<()> {
        let mut first_url = format!("{}?restype=container&comp=list{parameters}", self.url);
        let prefix = self.escaped_name(prefix);
        if !prefix.is_empty() {
            first_url = format!("{first_url}&prefix={prefix}");
        }
        let mut url = first_url.clone();
        loop {
            let body = Box::pin(self.send(Method::GET, &url)).await?;
            let page: Page = quick_xml::de::from_reader(&body[..]).map_err(store_error)?;
            for entry in page.blobs.entries {
                if entry.is_in_hierarchical_namespace() {
                    return Err(store_error(HierarchicalNamespace));
                }
                visit(entry);
            }
            // Even an empty page may be followed by others.
            if page.next_marker.is_empty() {
                return Ok(());
            }
            let marker = utf8_percent_encode(&page.next_marker, NON_ALPHANUMERIC);
            url = format!("{first_url}&marker={marker}");
        }
    }

    fn escaped_name(&self, name: &str) -> String {
        let name = format!("{}{name}", self.root);
        utf8_percent_encode(&name, ESCAPED).to_string()
    }

    /// Sends a request that is safe to repeat, and returns the body of a successful response.
    async fn send(&self, method: Method, url: &str) -> Result<Bytes> {
        let (mut backoff, mut retries) = (BACKOFF, 0);
        loop {
            let credential = self.credentials.get_credential().await?;
            let mut request = http::Request::builder()
                .method(method.clone())
                .uri(url)
                .header("content-length", "0")
                .body(HttpRequestBody::empty())
                .map_err(store_error)?;
            AzureAuthorizer::new(&credential, &self.account).try_authorize(&mut request)?;
            let (is_transient, error) = match self.client.send(request).await {
                Ok(response) if response.status().is_success() => return Ok(response.into_body()),
                Ok(response) => {
                    let refusal = Refusal::of(&response);
                    (refusal.is_transient(), store_error(refusal))
                }
                Err(error) => (error.kind() != HttpErrorKind::Timeout, store_error(error)),
            };
            if !is_transient || retries == MAX_RETRIES {
                return Err(error);
            }
            retries += 1;
            tokio::time::sleep(backoff.next_jittered()).await;
        }
    }
}

fn store_error(source: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Generic {
        store: "Azure",
        source: Box::new(source),
    }
}
