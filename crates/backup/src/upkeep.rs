//! A shard leader's backup maintenance: checking for missing positions, scrubbing objects, and merging small segments
//! into packs.
//!
//! All calls are cancel-safe, and several nodes may work on one folder. Only the store is authoritative.

mod compactor;
mod inventory;
#[cfg(test)]
mod tests;

use self::compactor::Compactor;
use self::inventory::Inventory;
use super::error::BackupError;
use super::objects::{self, ShardFolder};

#[derive(Debug)]
pub(super) struct Upkeep {
    inventory: Inventory,
    compactor: Compactor,
    /// The first position of the last scrubbed object.
    scrubbed: Option<u64>,
    has_loaded_suspect: bool,
}

impl Upkeep {
    pub(super) fn new(folder: ShardFolder) -> Self {
        Self {
            inventory: Inventory::new(folder),
            compactor: Compactor::default(),
            scrubbed: None,
            has_loaded_suspect: false,
        }
    }

    /// Checks that the backup objects cover every position up to `stored`, using a listing and cached reads. Objects
    /// that were found damaged are read again, so that the check passes once they are repaired.
    pub(super) async fn check(&mut self, stored: u64) -> Result<(), BackupError> {
        if !self.has_loaded_suspect {
            let folder = &self.inventory.folder;
            match objects::read(&folder.store, &suspect_object_name(folder)).await {
                Ok(Some(first)) => self.inventory.suspect(first),
                Ok(None) | Err(BackupError::Damaged { .. }) => {}
                Err(error) => return Err(error),
            }
            self.has_loaded_suspect = true;
        }
        let from = self.inventory.listing_start();
        let found = self.inventory.examine(from, stored).await;
        self.confirm(found, stored).await
    }

    /// Rereads one object to detect damage. Successive calls cycle through the objects that [`Self::check`] has listed.
    pub(super) async fn scrub(&mut self) -> Result<(), BackupError> {
        let objects = self.inventory.objects();
        let index = match self.scrubbed {
            Some(first) => objects.partition_point(|object| object.first <= first),
            // Start at a random object. A full scrub can take longer than a leader's term, so leaders that all started
            // at the first object might never reach the last.
            None => rand::random_range(0..=objects.len()),
        };
        let Some(&object) = objects.get(index).or(objects.first()) else {
            return Ok(());
        };
        self.scrubbed = Some(object.first);
        let found = match self.inventory.read(vec![object]).await {
            Ok(_) => self.inventory.check_chain(0).await,
            Err(error) => Err(error),
        };
        let found = self.confirm(found, 0).await;
        if found.as_ref().is_err_and(is_loss) {
            let folder = &self.inventory.folder;
            let note = objects::seal(&object.first);
            if let Err(error) = folder
                .store
                .replace(&suspect_object_name(folder), note)
                .await
            {
                phalanx_base::warn!(%error, "failed to record which backup object is damaged");
            }
        }
        found
    }

    /// Writes a pack or deletes merged segments, using the listing from [`Self::check`]. Returns whether there was
    /// work.
    pub(super) async fn compact(&mut self) -> Result<bool, BackupError> {
        match self.compactor.step(&mut self.inventory).await {
            Err(error) => self.confirm(Err(error), 0).await.map(|()| false),
            done => done,
        }
    }

    /// If `found` reports a missing or damaged object, lists the folder and checks again, because another node may have
    /// merged that object into a pack meanwhile.
    async fn confirm(
        &mut self,
        found: Result<(), BackupError>,
        stored: u64,
    ) -> Result<(), BackupError> {
        if found.as_ref().is_err_and(is_loss) {
            return self.inventory.examine(0, stored).await;
        }
        found
    }
}

/// The name of the marker that records which backup object last failed a scrub. A new leader rechecks the recorded
/// object first, so known damage is not forgotten after a failover.
fn suspect_object_name(folder: &ShardFolder) -> String {
    format!("{}/suspect", folder.name())
}

fn is_loss(error: &BackupError) -> bool {
    matches!(
        error,
        BackupError::Missing { .. } | BackupError::Damaged { .. }
    )
}
