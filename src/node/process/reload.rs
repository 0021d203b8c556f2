//! Reloads the settings on SIGHUP.
//!
//! Only `log.level` takes effect without a restart. Certificate, policy and key files need no signal, because they
//! are watched for changes.

use std::collections::BTreeSet;
use std::path::PathBuf;

use phalanx_base::settings::{LoadedSettings, Settings};
use phalanx_base::telemetry;

const LOG_LEVEL: &str = "log.level";

/// The settings that a process started with, and where it read them.
#[derive(Debug)]
pub(crate) struct SettingsFile {
    /// `None` if there is no settings file, so that only environment variables apply.
    pub(crate) path: Option<PathBuf>,
    pub(crate) loaded: LoadedSettings,
}

impl SettingsFile {
    /// Rereads the settings, applies `log.level`, and logs the other changed keys, which need a restart. If the
    /// settings are invalid, nothing changes.
    pub(crate) fn reload(&self) {
        let new = match Settings::load(self.path.as_deref()) {
            Ok(new) => new,
            Err(error) => {
                tracing::error!(%error, "failed to reload the settings; the previous ones stay in use");
                return;
            }
        };
        if let Err(error) = telemetry::set_level(&new.settings.log.level) {
            tracing::error!(%error, "failed to change the log level");
        }
        let keys = Vec::from_iter(self.changed_keys(&new)).join(", ");
        if !keys.is_empty() {
            tracing::warn!(keys, "changed settings apply only after a restart");
        }
        tracing::info!(log_level = new.settings.log.level, "reloaded the settings");
    }

    fn changed_keys(&self, new: &LoadedSettings) -> BTreeSet<String> {
        let values = |loaded: &LoadedSettings| -> BTreeSet<(String, String)> {
            let entries = loaded.entries().into_iter();
            entries.map(|it| (it.key.clone(), it.toml())).collect()
        };
        let changed = (&values(&self.loaded) ^ &values(new)).into_iter();
        let mut keys: BTreeSet<String> = changed.map(|(key, _)| key).collect();
        // `entries` redacts passwords, so compare store URLs separately.
        let [before, after] =
            [&self.loaded, new].map(|it| BTreeSet::from_iter(it.settings.store_urls()));
        keys.extend((&before ^ &after).into_iter().map(|(key, _)| key));
        if self.loaded.settings.app != new.settings.app {
            keys.insert("app".to_owned());
        }
        keys.remove(LOG_LEVEL);
        keys
    }
}
