//! S3's `ListObjectVersions`, which `object_store` lacks. It finds the versions that a bucket keeps of deleted objects.

use std::error::Error;

use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::HttpRequestBody;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use phalanx_base::settings::BackupSettings;
use serde::Deserialize;

use super::client::Client;
use super::refusal::Refusal;

type Failure = Box<dyn Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
#[error("the backup store has too many folders for one page of ListObjectVersions")]
struct Truncated;

#[derive(Debug, Deserialize)]
struct Page {
    #[serde(rename = "$value", default)]
    entries: Vec<Entry>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all_fields = "PascalCase")]
enum Entry {
    Version {
        key: String,
    },
    CommonPrefixes {
        prefix: String,
    },
    IsTruncated(bool),
    /// Any other entry, such as a delete marker.
    #[serde(other)]
    Other,
}

#[derive(Debug)]
pub(super) struct VersionList {
    client: Client,
    credentials: AwsCredentialProvider,
    region: String,
    bucket_url: String,
    /// The backup's key prefix in the bucket. It ends with a slash unless it is empty.
    root: String,
}

impl VersionList {
    pub(super) fn new(
        settings: &BackupSettings,
        bucket: &str,
        prefix: &str,
        client: Client,
        credentials: AwsCredentialProvider,
    ) -> Self {
        let region = settings.region.clone();
        let bucket_url = match settings.endpoint.trim().trim_end_matches('/') {
            "" => format!("https://s3.{region}.amazonaws.com/{bucket}"),
            endpoint => format!("{endpoint}/{bucket}"),
        };
        let slash = if prefix.is_empty() { "" } else { "/" };
        Self {
            client,
            credentials,
            region,
            bucket_url,
            root: format!("{prefix}{slash}"),
        }
    }

    /// Lists the top-level folders that match `is_wanted` and hold any object version. Only the first page of each
    /// folder is read. If that page has only delete markers and more pages follow, the folder is assumed to hold a
    /// version.
    pub(super) async fn folders(
        &self,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<String>, Failure> {
        let mut folders: Vec<String> = Vec::new();
        for entry in self.page("", "delimiter=%2F&").await? {
            let name = match entry {
                Entry::CommonPrefixes { prefix: name } | Entry::Version { key: name } => name,
                Entry::IsTruncated(true) => return Err(Truncated.into()),
                Entry::IsTruncated(false) | Entry::Other => continue,
            };
            let parts = name
                .strip_prefix(&self.root)
                .and_then(|it| it.split_once('/'));
            if let Some((folder, _)) = parts
                && is_wanted(folder)
                && !folders.iter().any(|known| known == folder)
                && self.may_hold_data(folder).await?
            {
                folders.push(folder.to_owned());
            }
        }
        Ok(folders)
    }

    async fn may_hold_data(&self, folder: &str) -> Result<bool, Failure> {
        let entries = self.page(&format!("{folder}/"), "").await?;
        Ok(entries.iter().any(|entry| match entry {
            // Some servers and consoles keep an empty object for each folder.
            Entry::Version { key } => !key.ends_with('/'),
            Entry::IsTruncated(has_more) => *has_more,
            Entry::CommonPrefixes { .. } | Entry::Other => false,
        }))
    }

    async fn page(&self, prefix: &str, parameters: &str) -> Result<Vec<Entry>, Failure> {
        let prefix = format!("{}{prefix}", self.root);
        let prefix = utf8_percent_encode(&prefix, NON_ALPHANUMERIC);
        let url = format!("{}?{parameters}prefix={prefix}&versions=", self.bucket_url);
        let mut request = http::Request::get(url).body(HttpRequestBody::empty())?;
        let keys = self.credentials.get_credential().await?;
        AwsAuthorizer::new(&keys, "s3", &self.region).try_authorize(&mut request, None)?;
        let response = self.client.send(request).await?;
        if !response.status().is_success() {
            return Err(Refusal::of(&response).into());
        }
        let page: Page = quick_xml::de::from_reader(&response.body()[..])?;
        Ok(page.entries)
    }
}
