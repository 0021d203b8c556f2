//! Sections `[stores.NAME]`: additional databases for views.

use serde::{Deserialize, Serialize};

use super::projections::StoreText;

/// One `[stores.NAME]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct StoreSettings {
    /// `sqlite` for the file `views-NAME.sqlite` in the data directory, or the URL of a PostgreSQL database that no
    /// other store uses. The password is never shown.
    pub url: StoreText,
    /// The `query` nodes that host this store; empty means all of them.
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
