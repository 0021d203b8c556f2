//! Tracks which store serves each view.
//!
//! A view's *home* is the store that serves its queries. If the view declares a different store, it is *moving*:
//! both stores are updated until the new one catches up. Homes are saved in a file, because changing a Rust view's
//! store requires a restart, after which the node must still know the old store.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use phalanx_actors::views::{ProjectionDefinition, ProjectionRegistry};
use phalanx_base::util::blocking;
use phalanx_base::util::files::replace_synced;
use phalanx_projection::StoreReport;
use tokio::time::Instant;

use super::config::StoreConfig;

/// Maps each view to the store that serves it. Without this file, views start in their declared stores.
const FILE: &str = "views-homes.json";

/// How long a view's old store is still updated after a move. Queries in progress, and members that have not
/// switched yet, still read from it.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Placement {
    path: PathBuf,
    homes: BTreeMap<String, String>,
    /// Each moved view's previous store, and when it moved.
    left: BTreeMap<&'static str, (String, Instant)>,
}

impl Placement {
    pub(super) fn load(data_dir: &Path) -> Self {
        let path = data_dir.join(FILE);
        let bytes = std::fs::read(&path).unwrap_or_default();
        Self {
            path,
            homes: serde_json::from_slice(&bytes).unwrap_or_default(),
            left: BTreeMap::new(),
        }
    }

    pub(super) fn home(&self, view: &ProjectionDefinition) -> &str {
        self.homes
            .get(view.name)
            .map_or(view.store(), String::as_str)
    }

    pub(super) fn is_moving(&self, view: &ProjectionDefinition) -> bool {
        self.home(view) != view.store()
    }

    /// Returns the store that the view declares, the one that serves it, and the one that it recently moved from.
    /// They may all be the same.
    pub(super) fn stores(&self, view: &ProjectionDefinition) -> [&str; 3] {
        let left = self.left.get(view.name);
        let left = left.filter(|(_, since)| since.elapsed() < GRACE_PERIOD);
        let former = left.map_or(view.store(), |(store, _)| store);
        [view.store(), self.home(view), former]
    }

    /// Updates which store serves each view: adds new views, drops removed ones, and switches a view to its
    /// new store once it has caught up there. `members` holds the state of the peers' views, if it was
    /// fetched.
    pub(super) async fn update(
        &mut self,
        registry: &ProjectionRegistry,
        config: &StoreConfig,
        own: &StoreReport,
        members: Option<&[StoreReport]>,
    ) {
        let can_switch = |view: &ProjectionDefinition| {
            if config.hosts(self.home(view)) {
                // Wait until the other members are ready to switch too, because until then they may forward
                // queries to the old store on this node.
                members
                    .is_some_and(|members| is_ready_in_new_store(view, members.iter().chain([own])))
            } else {
                !config.hosts(view.store()) || is_ready_in_new_store(view, [own])
            }
        };
        // Views moving to the same store switch together, so links and joins keep working.
        let waiting = registry
            .iter()
            .filter(|it| self.is_moving(it) && !can_switch(it));
        let unready: Vec<&str> = waiting.map(|it| it.store()).collect();
        let mut homes = BTreeMap::new();
        for view in registry.iter() {
            let mut home = self.home(view).to_owned();
            if self.is_moving(view) && !unready.contains(&view.store()) {
                let from = std::mem::replace(&mut home, view.store().to_owned());
                tracing::info!(
                    projection = view.name,
                    from,
                    to = home,
                    "the view has moved to another store"
                );
                self.left.insert(view.name, (from, Instant::now()));
            }
            homes.insert(view.name.to_owned(), home);
        }
        if homes != self.homes {
            self.homes = homes;
            self.save().await;
        }
    }

    /// Writes `homes` to its file. Errors are only logged, because a full disk must not block a deployment.
    async fn save(&self) {
        let (path, homes) = (self.path.clone(), self.homes.clone());
        let saved = blocking::run(move || replace_synced(&path, &serde_json::to_vec(&homes)?));
        if let Err(error) = saved.await {
            tracing::warn!(%error, "failed to save the file that records which store serves each view");
        }
    }
}

/// Whether the view can switch to the store that it declares. All reporting members must declare the same store, at
/// least one of them must host it, and the view must have caught up on every member that hosts it.
fn is_ready_in_new_store<'r>(
    view: &ProjectionDefinition,
    reports: impl IntoIterator<Item = &'r StoreReport>,
) -> bool {
    let mut is_kept = false;
    for report in reports.into_iter().filter_map(|it| it.views.get(view.name)) {
        if report.store != view.store() || report.is_whole == Some(false) {
            return false;
        }
        is_kept |= report.is_whole.is_some();
    }
    is_kept
}
