//! Section `[standby]`: the backup of another cluster, which this one follows until it is promoted.

use std::path::PathBuf;

use super::backup::BackupSettings;
use crate::settings::declaration::section;

section! {
    /// Makes empty nodes form a standby cluster. All members need the same values.
    #[non_exhaustive]
    pub struct StandbySettings {
        /// The source's `backup.url`. The standby also writes there, to register and to take over. If empty, this is no
        /// standby.
        pub from: String,
        /// The standby's name in the source's backup: up to 100 characters of `A-Z a-z 0-9 . _ : -`. Each standby needs
        /// its own.
        pub name: String = "standby".to_owned(),
        /// The timeline to follow, which is needed if the backup has several; -1 means the only one. It is read only
        /// when the standby is founded.
        #[key(range = -1..=i64::MAX)]
        pub timeline: i64 = -1,
        /// Whether to copy a transaction whose aggregates fall into different shards here. With false, the standby
        /// fails at such a transaction.
        pub split_transactions: bool = false,
        /// Interval between polls of the store, in milliseconds. Larger makes fewer requests; smaller shortens the lag.
        #[key(range = 10..=60_000)]
        pub poll_interval_ms: u64 = 1000,
        /// Like `backup.credentials_file`, for the source's store.
        pub credentials_file: PathBuf,
        /// Like `backup.web_identity_token_file`, for the source's store.
        pub web_identity_token_file: PathBuf,
        /// Like `backup.role_arn`, for the source's store.
        pub role_arn: String,
        /// Like `backup.azure_tenant_id`, for the source's store.
        pub azure_tenant_id: String,
        /// Like `backup.azure_client_id`, for the source's store.
        pub azure_client_id: String,
        /// Like `backup.sts_endpoint`, for the source's store.
        pub sts_endpoint: String,
        /// Like `backup.endpoint`, for the source's store.
        pub endpoint: String,
        /// Like `backup.region`, for the source's store.
        pub region: String = BackupSettings::default().region,
        /// Like `backup.ca_file`, for the source's store.
        pub ca_file: PathBuf,
    }
}

impl StandbySettings {
    /// Whether `from` is set.
    #[must_use]
    pub fn is_on(&self) -> bool {
        !self.from.trim().is_empty()
    }

    /// Rewrites `backup.*` keys as `standby.*` in a message about [`Self::store`].
    #[doc(hidden)]
    #[must_use]
    pub fn rename_keys(message: &impl ToString) -> String {
        let keys = "credentials_file endpoint region ca_file web_identity_token_file role_arn sts_endpoint \
                    azure_tenant_id azure_client_id";
        let text = message.to_string().replace("backup.url", "standby.from");
        keys.split(' ').fold(text, |text, key| {
            text.replace(&format!("backup.{key}"), &format!("standby.{key}"))
        })
    }

    /// Settings for accessing the source cluster's backup.
    #[doc(hidden)]
    #[must_use]
    pub fn store(&self) -> BackupSettings {
        BackupSettings {
            url: self.from.clone(),
            credentials_file: self.credentials_file.clone(),
            endpoint: self.endpoint.clone(),
            region: self.region.clone(),
            ca_file: self.ca_file.clone(),
            web_identity_token_file: self.web_identity_token_file.clone(),
            role_arn: self.role_arn.clone(),
            sts_endpoint: self.sts_endpoint.clone(),
            azure_tenant_id: self.azure_tenant_id.clone(),
            azure_client_id: self.azure_client_id.clone(),
            ..BackupSettings::default()
        }
    }
}
