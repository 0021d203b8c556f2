//! Settings that cannot be added to `Settings` without breaking its public API. One section of the file can hold keys
//! of both `Settings` and `ExtraSettings`.
//!
//! Invariant: each key belongs to either [`Settings`] or [`ExtraSettings`], never to both.

use std::collections::BTreeMap;

use figment::value::{Dict, Value};
use serde::{Deserialize, Serialize};

use super::{
    AppSettings, CallSettings, EndpointSettings, ErasureSettings, ExtraClusterSettings,
    ExtraHttpSettings, ExtraProjectionSettings, InboxSettings, ModuleSettings, Settings,
    SourceSettings, StandbySettings, StoreSettings,
};

/// The settings that [`Settings`] has no field for.
///
/// Applications may construct `Settings` and most of its sections as struct literals, so adding fields to
/// them would be a breaking change. Newer keys are fields of this type instead, named as in the file. Get an
/// `ExtraSettings` from [`LoadedSettings::load`](super::LoadedSettings::load), or modify `ExtraSettings::default()`,
/// and pass it to `NodeBuilder::extra_settings`.
// No `deny_unknown_fields`, here or in a section: the input also contains the keys of `Settings`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ExtraSettings {
    /// `[app]`: the application's own settings. They are not serialized, since any may be a secret.
    #[serde(skip)]
    pub app: AppSettings,
    /// Further keys of `[cluster]`.
    pub cluster: ExtraClusterSettings,
    /// Further keys of `[http]`.
    pub http: ExtraHttpSettings,
    /// Further keys of `[projections]`.
    pub projections: ExtraProjectionSettings,
    /// `[stores.NAME]`: the stores of views, by name.
    pub stores: BTreeMap<String, StoreSettings>,
    /// `[inboxes.NAME]`: the secrets of inboxes, by name.
    pub inboxes: BTreeMap<String, InboxSettings>,
    /// `[sources.NAME]`: the topics and streams that feed inboxes, by name.
    pub sources: BTreeMap<String, SourceSettings>,
    /// `[calls.NAME]`: the limits of calls, by name.
    pub calls: BTreeMap<String, CallSettings>,
    /// `[endpoints.NAME]`: the services that modules may call, by name.
    pub endpoints: BTreeMap<String, EndpointSettings>,
    /// `[erasure]`: the purge of erased aggregates.
    pub erasure: ErasureSettings,
    /// `[modules]`: JavaScript modules.
    pub modules: ModuleSettings,
    /// `[standby]`: the cluster that this one follows.
    pub standby: StandbySettings,
    #[cfg(test)]
    pub actors: tests::Section,
    #[cfg(test)]
    pub(crate) test_section: tests::Section,
}

impl ExtraSettings {
    /// Each store's setting key and URL, which may hold a password.
    #[doc(hidden)]
    pub fn store_urls<'a>(&'a self, settings: &'a Settings) -> Vec<(String, &'a str)> {
        let default = (
            "projections.store".to_owned(),
            &*settings.projections.store.0,
        );
        let named = self
            .stores
            .iter()
            .map(|(name, it)| (format!("stores.{name}.url"), &*it.url.0));
        std::iter::once(default).chain(named).collect()
    }
}

/// Merges `settings` and `extra` into one dictionary, nested as in the file.
pub(super) fn to_values(
    settings: &Settings,
    extra: &ExtraSettings,
) -> Result<Dict, Box<figment::Error>> {
    let mut values = to_dict(settings)?;
    super::check::merge(&mut values, to_dict(extra)?);
    Ok(values)
}

/// The reverse of [`to_values`]; a key that is left out has its default.
pub(super) fn from_values(
    mut values: Dict,
) -> Result<(Settings, ExtraSettings), Box<figment::Error>> {
    let extra = Value::from(values.clone()).deserialize()?;
    remove_keys(&mut values, &to_dict(&ExtraSettings::default())?);
    Ok((Value::from(values).deserialize()?, extra))
}

pub(super) fn to_dict(part: &impl Serialize) -> Result<Dict, Box<figment::Error>> {
    Ok(Value::serialize(part)?.into_dict().unwrap_or_default())
}

/// Removes from `values` every key that `unwanted` has, and any section that becomes empty as a result.
fn remove_keys(values: &mut Dict, unwanted: &Dict) {
    for (name, unwanted) in unwanted {
        if let (Some(Value::Dict(_, section)), Value::Dict(_, keys)) =
            (values.get_mut(name), unwanted)
            && !keys.is_empty()
        {
            remove_keys(section, keys);
            if !section.is_empty() {
                continue;
            }
        }
        values.remove(name);
    }
}

#[cfg(test)]
mod tests;
