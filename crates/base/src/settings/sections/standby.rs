//! Section `[standby]`: the backup of another cluster, which this one follows until it is promoted.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::backup::BackupSettings;

/// Makes empty nodes form a standby cluster. All members need the same values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct StandbySettings {
    /// The source cluster's `backup.url`; write access is needed. Empty (the default) disables
    /// standby mode.
    pub from: String,
    /// The name under which the standby registers in the source's backup. Default `standby`.
    pub name: String,
    /// The timeline to follow. The default, -1, selects the backup's only timeline.
    pub timeline: i64,
    /// Whether to copy a transaction even if its aggregates lie in different shards of the standby, which splits it.
    /// Default false.
    pub split_transactions: bool,
    /// Interval between polls of the store, in milliseconds. Default 1000, range 10 to 60000.
    pub poll_interval_ms: u64,
    /// See [`BackupSettings::credentials_file`].
    pub credentials_file: PathBuf,
    /// See [`BackupSettings::endpoint`].
    pub endpoint: String,
    /// See [`BackupSettings::region`].
    pub region: String,
    /// See [`BackupSettings::ca_file`].
    pub ca_file: PathBuf,
    /// See [`BackupSettings::web_identity_token_file`].
    pub web_identity_token_file: PathBuf,
    /// See [`BackupSettings::role_arn`].
    pub role_arn: String,
    /// See [`BackupSettings::sts_endpoint`].
    pub sts_endpoint: String,
    /// See [`BackupSettings::azure_tenant_id`].
    pub azure_tenant_id: String,
    /// See [`BackupSettings::azure_client_id`].
    pub azure_client_id: String,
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

impl Default for StandbySettings {
    fn default() -> Self {
        let store = BackupSettings::default();
        Self {
            from: store.url,
            name: "standby".to_owned(),
            timeline: -1,
            split_transactions: false,
            poll_interval_ms: 1000,
            credentials_file: store.credentials_file,
            endpoint: store.endpoint,
            region: store.region,
            ca_file: store.ca_file,
            web_identity_token_file: store.web_identity_token_file,
            role_arn: store.role_arn,
            sts_endpoint: store.sts_endpoint,
            azure_tenant_id: store.azure_tenant_id,
            azure_client_id: store.azure_client_id,
        }
    }
}
