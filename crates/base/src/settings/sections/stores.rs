//! Sections `[stores.NAME]`: where the views that name a store are kept.

use serde::{Deserialize, Serialize};

use super::projections::StoreText;

/// The settings of the store with the section's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StoreSettings {
    /// `sqlite` for the file `views-NAME.sqlite` in the data directory, or the URL of a PostgreSQL database that no
    /// other store uses. The password is never shown.
    pub url: StoreText,
    /// The nodes that keep the store, among those with the role `query`; empty for all of them.
    pub nodes: Vec<u64>,
}

impl Default for StoreSettings {
    fn default() -> Self {
        Self {
            url: StoreText("sqlite".to_owned()),
            nodes: Vec::new(),
        }
    }
}
