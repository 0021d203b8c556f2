//! Which version of a module each revision has activated, and when. An event names only its revision.
//!
//! Nothing is ever dropped. Every deployment stores the whole index, so older activations move to pages of their own.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::error::LoadError;

/// How many activations a page holds.
const PAGE_LENGTH: usize = 64;

/// A revision, the version that it activated, and the time in Unix milliseconds. Release 0.6.0 recorded no time.
pub(crate) type Row = (u64, u64, Option<i64>);

/// A module's activations, oldest first.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Activations {
    /// The hashes of the pages. They are loaded with the active sources.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) pages: Vec<String>,
    /// Those after the pages. Empty only in an index of release 0.6.0 or earlier.
    pub(crate) recent: Vec<Row>,
    /// The revision with which a type came from another module.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) adopted: BTreeMap<String, u64>,
}

impl Activations {
    pub(crate) fn is_empty(&self) -> bool {
        self.recent.is_empty()
    }

    /// Sets the time of the newest activation.
    pub(crate) fn date(&mut self, time: Timestamp) {
        if let Some((_, _, time_ms)) = self.recent.last_mut() {
            *time_ms = Some(time.as_millisecond());
        }
    }

    /// Moves a full page out of `recent`, if there is one. `store` keeps a text, and returns its hash.
    pub(crate) fn archive(
        &mut self,
        store: impl FnOnce(String) -> String,
    ) -> serde_json::Result<()> {
        if self.recent.len() > PAGE_LENGTH {
            let page: Vec<Row> = self.recent.drain(..PAGE_LENGTH).collect();
            self.pages.push(store(serde_json::to_string(&page)?));
        }
        Ok(())
    }

    /// The activations in the pages. `text` looks up a hash.
    pub(crate) fn archived(
        &self,
        mut text: impl FnMut(&str) -> Result<Arc<str>, LoadError>,
    ) -> Result<Vec<Row>, LoadError> {
        let mut rows = Vec::new();
        for hash in &self.pages {
            rows.extend(serde_json::from_str::<Vec<Row>>(&text(hash)?)?);
        }
        Ok(rows)
    }
}
