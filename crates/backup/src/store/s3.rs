//! An S3 bucket, reached through the node's own HTTP client.

use std::sync::Arc;

use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredentialProvider, Checksum};
use phalanx_base::settings::BackupSettings;

use super::client::{Client, retry_config};
use super::credentials::CredentialsFile;
use super::version_list::VersionList;
use super::web_identity::WebIdentity;
use crate::error::BackupError;

pub(super) fn open(
    settings: &BackupSettings,
    bucket: &str,
    prefix: &str,
) -> Result<(AmazonS3, VersionList), BackupError> {
    let client = Client::new(settings)?;
    // Always pass credentials: without them, the builder would fetch its own from the cloud's metadata service.
    let credentials: AwsCredentialProvider =
        if settings.web_identity_token_file.as_os_str().is_empty() {
            Arc::new(CredentialsFile::open(&settings.credentials_file)?)
        } else {
            Arc::new(WebIdentity::open(settings, client.clone())?)
        };
    let keys = Arc::clone(&credentials);
    let versions = VersionList::new(settings, bucket, prefix, client.clone(), keys);
    let mut builder = AmazonS3Builder::new()
        .with_credentials(credentials)
        .with_http_connector(client)
        .with_bucket_name(bucket)
        .with_region(settings.region.as_str())
        // S3 Object Lock requires a checksum on uploads. SHA-256 is free, because request signing computes it anyway.
        .with_checksum_algorithm(Checksum::SHA256)
        // Not every server supports `DeleteObjects`, and that request returns status 200 even if a delete is refused.
        .with_disable_bulk_delete(true)
        .with_retry(retry_config());
    let endpoint = settings.endpoint.trim();
    if !endpoint.is_empty() {
        builder = builder.with_endpoint(endpoint);
    }
    let objects = builder.build().map_err(|source| BackupError::Store {
        object: format!("s3://{bucket}"),
        source: Box::new(source),
    })?;
    Ok((objects, versions))
}
