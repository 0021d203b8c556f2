//! Stores the progress of purges, and which purges each view build already reflects (its *horizon*). Also compacts the
//! store to remove the data of deleted rows.
//!
//! Nothing is stored before the first purge.

use std::sync::Weak;

use phalanx_actors::projection::ColumnType;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::database::Connection;
use super::fields::Fields;
use super::postgres::deferred_ddl::with_lock_timeout;
use super::postgres::loans::exclude_holders;
use super::{Store, note};
use crate::state::build::BuildId;
use crate::state::error::StoreError;
use crate::state::purges::{Positions, Purges};
use crate::state::stored::StoredBuild;

/// The `phalanx_store` key of the [`Purges`].
const PURGES: &str = "purges";

/// The store's purge progress, builds and size, from which a purge decides its next step.
#[derive(Debug)]
pub(crate) struct Inventory {
    pub(crate) purges: Purges,
    /// Every view build, oldest first, with the last purge of each shard that was known when the build was created.
    /// Empty unless a purge is pending.
    pub(crate) builds: Vec<(StoredBuild, Positions)>,
    /// The SQLite file's size without free pages. 0 for PostgreSQL, or if no purge is pending.
    pub(crate) used_bytes: u64,
}

/// The `phalanx_store` key of a build's purge horizon.
pub(super) fn horizon_of(build: BuildId) -> String {
    format!("horizon {build}")
}

/// The purges that a store knows of.
pub(crate) async fn read(connection: Connection<'_>) -> Result<Purges, StoreError> {
    read_json(connection, PURGES).await
}

pub(super) async fn read_json<T: DeserializeOwned + Default>(
    connection: Connection<'_>,
    key: &str,
) -> Result<T, StoreError> {
    match note(connection, key).await? {
        Some(text) => serde_json::from_str(&text).map_err(|error| damaged(key, &error)),
        None => Ok(T::default()),
    }
}

fn damaged(key: &str, error: &serde_json::Error) -> StoreError {
    StoreError::Damaged {
        table: "phalanx_store".to_owned(),
        what: format!("the entry `{key}` is invalid: {error}"),
    }
}

impl Store {
    pub(super) async fn set_json(
        &mut self,
        key: &str,
        value: &(impl Serialize + Sync),
    ) -> Result<(), StoreError> {
        let text = serde_json::to_string(value).map_err(|error| damaged(key, &error))?;
        self.set_note(key, &text).await
    }

    /// Records purges as seen or completed.
    pub(crate) async fn note_purges(&mut self, found: &Purges) -> Result<(), StoreError> {
        self.may_write()?;
        let known = read(self.connection()?).await?;
        let mut merged = known.clone();
        merged.merge(found);
        if merged == known {
            return Ok(());
        }
        self.set_json(PURGES, &merged).await
    }

    /// Records the purges known so far as already reflected in a new view build. Call it in the transaction that
    /// creates the build.
    pub(super) async fn set_horizon(&mut self, build: BuildId) -> Result<(), StoreError> {
        let noted = read(self.connection()?).await?.noted;
        if noted.is_empty() {
            return Ok(());
        }
        self.set_json(&horizon_of(build), &noted).await
    }

    pub(crate) async fn horizon(&mut self, build: BuildId) -> Result<Positions, StoreError> {
        let key = horizon_of(build);
        read_json(self.connection()?, &key).await
    }

    pub(crate) async fn inventory(&mut self) -> Result<Inventory, StoreError> {
        self.may_write()?;
        let mut inventory = Inventory {
            purges: read(self.connection()?).await?,
            builds: Vec::new(),
            used_bytes: 0,
        };
        if !inventory.purges.is_pending() {
            return Ok(inventory);
        }
        let builds = self.builds().await?;
        for build in builds {
            let horizon = self.horizon(build.id).await?;
            inventory.builds.push((build, horizon));
        }
        if !self.is_shared() {
            let text = "SELECT (page_count - freelist_count) * page_size \
                        FROM pragma_page_count(), pragma_freelist_count(), pragma_page_size()";
            let rows = self.rows(text, &[], &[ColumnType::Integer]).await?;
            let row = rows.into_iter().next().unwrap_or_default();
            inventory.used_bytes = Fields::of(row).number()?;
        }
        Ok(inventory)
    }

    /// Drops an unused build, and its SQL view if `with_view` is set.
    pub(crate) async fn drop_unused(
        &mut self,
        build: &StoredBuild,
        with_view: bool,
    ) -> Result<(), StoreError> {
        self.may_write()?;
        self.begin().await?;
        if with_view {
            self.hide(&build.name).await?;
        }
        self.drop_build(build.id, &build.tables).await?;
        self.commit().await
    }

    /// Physically removes the data of deleted rows. With SQLite, the compaction is cancelled if the `Arc` behind
    /// `wanted` is dropped.
    pub(crate) async fn compact(&mut self, wanted: Weak<()>) -> Result<(), StoreError> {
        self.may_write()?;
        if !self.is_shared() {
            return self.vacuum(wanted).await;
        }
        // These metadata tables outlive dropped builds, and their deleted rows may contain event data or aggregate
        // ids. So rewrite them with `CLUSTER`, which unlike `VACUUM FULL` can run in a transaction.
        let rewrite = with_lock_timeout(
            "CLUSTER phalanx_dead_letters USING phalanx_dead_letters_pkey; \
             CLUSTER phalanx_reports USING phalanx_reports_pkey; \
             CLUSTER phalanx_store USING phalanx_store_pkey",
        );
        self.run(&format!("{}; {rewrite}", exclude_holders()), &[])
            .await?;
        Ok(())
    }
}
