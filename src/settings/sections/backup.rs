//! Section `[backup]`: where committed events are copied to, and how often.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The continuous backup. All members of a cluster need the same values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct BackupSettings {
    /// The store: `file:///directory` or `s3://bucket/prefix`. Empty by default, for no backup.
    pub url: String,
    /// Interval between uploads of a shard's new events, in seconds. Default 10, range 1 to 86400.
    pub interval_s: u64,
    /// The S3 keys, in the format of `~/.aws/credentials`. Required for S3, and read for each request.
    pub credentials_file: PathBuf,
    /// The URL of an S3 server. Empty by default, for Amazon's in `region`.
    pub endpoint: String,
    /// The bucket's region. Default `us-east-1`.
    pub region: String,
    /// The CAs to trust for `endpoint`, in PEM. Empty by default, for the system's.
    pub ca_file: PathBuf,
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
        }
    }
}
