//! The settings of each view store.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use phalanx_actors::views::DEFAULT_STORE;
use phalanx_base::settings::values::roles::Role;
use phalanx_base::settings::{Settings, StoreSettings};
use phalanx_base::util::blocking;
use phalanx_base::util::files::replace_synced;
use phalanx_journal::Journal;
use phalanx_projection::{ProjectionOptions, StartError, StoreAddress};

use super::files;

const SQLITE: &str = "sqlite";

#[derive(Debug)]
pub(crate) struct StoreConfig {
    pub(crate) settings: Settings,
}

impl StoreConfig {
    /// Returns a store's URL, which may contain a password.
    pub(super) fn url(&self, store: &str) -> &str {
        match store {
            DEFAULT_STORE => &self.settings.projections.store.0,
            store => self
                .settings
                .stores
                .get(store)
                .map_or(SQLITE, |it| &it.url.0),
        }
    }

    pub(super) fn is_file(&self, store: &str) -> bool {
        self.url(store) == SQLITE
    }

    /// Whether this node hosts the view store.
    pub(super) fn hosts(&self, store: &str) -> bool {
        let Settings {
            node, projections, ..
        } = &self.settings;
        let is_listed = |it: &StoreSettings| it.nodes.is_empty() || it.nodes.contains(&node.id);
        projections.enabled
            && node.has(Role::Query)
            && self.settings.stores.get(store).is_none_or(is_listed)
    }

    /// The names of the stores that use PostgreSQL.
    pub(super) fn databases(&self) -> impl Iterator<Item = &str> {
        let all = self
            .settings
            .stores
            .keys()
            .map(String::as_str)
            .chain([DEFAULT_STORE]);
        all.filter(|store| !self.is_file(store))
    }

    /// Returns the name of a PostgreSQL store's marker file, or `None` for other stores. The file records that the
    /// store's database may hold rows to purge.
    pub(super) fn marker(&self, store: &str) -> Option<String> {
        let address = StoreAddress::parse(self.url(store)).ok()?;
        Some(files::marker(store, address.database()?))
    }

    /// Writes a PostgreSQL store's marker file, so that purges still know of its database after the store is removed
    /// from the settings. Returns `false` on failure.
    pub(super) async fn mark(&self, store: &str) -> bool {
        let Some(marker) = self.marker(store) else {
            return true;
        };
        let path = self.settings.node.data_dir.join(marker);
        let url = StoreAddress::shown(self.url(store)) + "\n";
        let written = blocking::run(move || replace_synced(&path, url.as_bytes())).await;
        written.is_ok()
    }

    pub(super) fn options(
        &self,
        store: &str,
        journal: &Journal,
        missing_shards: Arc<AtomicUsize>,
    ) -> Result<ProjectionOptions, StartError> {
        let Settings {
            node,
            cluster,
            projections,
            ..
        } = &self.settings;
        let address = StoreAddress::parse(self.url(store));
        Ok(ProjectionOptions {
            // The URL can be invalid only in settings that were built in code, because loading settings
            // validates it.
            address: address.map_err(|reason| StartError::Address { reason })?,
            // The database records this name as its owner. Including the store's name keeps two stores from
            // sharing one database, even through different URLs.
            cluster: match store {
                DEFAULT_STORE => cluster.name.clone(),
                store => format!("{}/stores.{store}", cluster.name),
            },
            node: node.id.to_string(),
            follow_interval: Duration::from_millis(projections.follow_interval_ms),
            path: files::sqlite_path(&node.data_dir, store),
            journal: journal.incarnation().to_string(),
            shards: cluster.shards,
            missing_shards,
            batch_bytes: projections.batch_bytes,
            commit_interval: Duration::from_millis(projections.commit_interval_ms),
            unread_interval: Duration::from_millis(projections.unread_interval_ms),
            cache_rows: projections.cache_rows,
            read_connections: projections.read_connections,
            check_at_start: projections.check_at_start,
            check_interval: Duration::from_secs(projections.check_interval_s),
        })
    }
}
