//! Section `[backup]`: where committed events are copied to, and how often.

use std::path::PathBuf;

use crate::settings::declaration::section;

section! {
    /// The continuous backup. All members of a cluster need the same values.
    #[non_exhaustive]
    pub struct BackupSettings {
        /// Backup location: `file:///directory`, `s3://bucket/prefix` or
        /// `https://account.blob.core.windows.net/container/prefix`, the same on all members. In a cluster, a directory
        /// must be on a file system that all members share. If empty, there is no backup.
        pub url: String,
        /// Interval between uploads of a shard's new events, in seconds; about this much is lost if all disks fail.
        /// Larger makes fewer objects and requests; smaller loses less.
        #[key(range = 1..=86_400)]
        pub interval_s: u64 = 10,
        /// The S3 keys, in the format of `~/.aws/credentials`, or an Azure account key, SAS token or connection string.
        /// Changes apply at once. S3 and Azure need this or `web_identity_token_file`; no other source of keys is used.
        pub credentials_file: PathBuf,
        /// A file with an OpenID Connect token, such as a Kubernetes service account's, to exchange for temporary
        /// credentials.
        pub web_identity_token_file: PathBuf,
        /// The role that the token assumes, such as "arn:aws:iam::123456789012:role/phalanx-backup". S3 requires it
        /// with `web_identity_token_file`.
        pub role_arn: String,
        /// The Microsoft Entra tenant of the workload identity. Azure requires it with `web_identity_token_file`.
        pub azure_tenant_id: String,
        /// The client id of the workload identity. Azure requires it with `web_identity_token_file`.
        pub azure_client_id: String,
        /// The URL at which the token is exchanged. For Azure it is the authority host, which is needed outside the
        /// public cloud. If empty, S3 uses `endpoint`, or without one Amazon's STS in the region.
        pub sts_endpoint: String,
        /// The URL of an S3 server other than Amazon's, such as `https://s3.example.com:9000`, or of an Azure emulator.
        /// If empty, it is Amazon's in the region, or the host of an Azure url.
        pub endpoint: String,
        /// The bucket's region.
        pub region: String = "us-east-1".to_owned(),
        /// The certificate authorities to trust for both endpoints, in PEM. If empty, the system's are trusted.
        pub ca_file: PathBuf,
    }
}
