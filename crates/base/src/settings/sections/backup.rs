//! Section `[backup]`: where committed events are copied to, and how often.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The continuous backup. All members of a cluster need the same values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct BackupSettings {
    /// The store: `file:///directory`, `s3://bucket/prefix` or `https://account.blob.core.windows.net/container/prefix`.
    /// Empty (the default) disables backups.
    pub url: String,
    /// Interval between uploads of a shard's new events, in seconds. Default 10, range 1 to 86400.
    pub interval_s: u64,
    /// The S3 keys, in the format of `~/.aws/credentials`, or an Azure account key, SAS token or connection string.
    /// Read for each request. S3 and Azure need this or `web_identity_token_file`.
    pub credentials_file: PathBuf,
    /// The URL of an S3 server or an Azure blob service. If empty (the default), uses Amazon S3 in `region`, or the
    /// host of an Azure `url`.
    pub endpoint: String,
    /// The bucket's region. Default `us-east-1`.
    pub region: String,
    /// The CAs to trust for `endpoint` and `sts_endpoint`, in PEM. If empty (the default), uses the system's
    /// CAs.
    pub ca_file: PathBuf,
    /// A file with an OpenID Connect token, which is exchanged for temporary credentials. Empty by default.
    pub web_identity_token_file: PathBuf,
    /// The IAM role to assume with the token in `web_identity_token_file`. Required for S3 if that file is set.
    pub role_arn: String,
    /// The URL of the service that exchanges the web identity token for credentials. If empty (the default), S3 uses
    /// `endpoint`, or else Amazon's STS in `region`. For Azure this is the Entra ID authority host, which must be set
    /// outside Azure's public cloud.
    pub sts_endpoint: String,
    /// The Microsoft Entra tenant of the workload identity. Azure requires it with `web_identity_token_file`.
    pub azure_tenant_id: String,
    /// The client id of the workload identity. Azure requires it with `web_identity_token_file`.
    pub azure_client_id: String,
}

impl Default for BackupSettings {
    fn default() -> Self {
        Self {
            url: String::new(),
            interval_s: 10,
            credentials_file: PathBuf::new(),
            endpoint: String::new(),
            region: "us-east-1".to_owned(),
            ca_file: PathBuf::new(),
            web_identity_token_file: PathBuf::new(),
            role_arn: String::new(),
            sts_endpoint: String::new(),
            azure_tenant_id: String::new(),
            azure_client_id: String::new(),
        }
    }
}
