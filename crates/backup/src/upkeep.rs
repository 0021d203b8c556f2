//! What a shard's leader does for the older part of its backup: it checks that no position is missing, rereads
//! the objects in turn, and merges small segments into packs.
//!
//! Any call may be dropped midway, and several nodes may work on one folder. The store is the only state that counts.

mod compactor;
mod inventory;
#[cfg(test)]
mod tests;

use self::compactor::Compactor;
use self::inventory::Inventory;
use super::error::BackupError;
use super::objects::{self, Encoding, ShardFolder};

/// The upkeep of one shard's folder.
#[derive(Debug)]
pub(super) struct Upkeep {
    inventory: Inventory,
    compactor: Compactor,
    /// The first position of the object that was reread last.
    scrubbed: Option<u64>,
    has_read_note: bool,
}

impl Upkeep {
    pub(super) fn new(folder: ShardFolder) -> Self {
        Self {
            inventory: Inventory::new(folder),
            compactor: Compactor::default(),
            scrubbed: None,
            has_read_note: false,
        }
    }

    /// Whether the objects cover every position up to `stored`, as far as a listing and all earlier reads show.
    /// It rereads what was found damaged, so it succeeds again after a repair.
    pub(super) async fn check(&mut self, stored: u64) -> Result<(), BackupError> {
        if !self.has_read_note {
            let folder = &self.inventory.folder;
            match objects::read(&folder.store, &note_name(folder)).await {
                Ok(Some(first)) => self.inventory.suspect(first),
                Ok(None) | Err(BackupError::Damaged { .. }) => {}
                Err(error) => return Err(error),
            }
            self.has_read_note = true;
        }
        let from = self.inventory.listing_start();
        let found = self.inventory.examine(from, stored).await;
        self.confirm(found, stored).await
    }

    /// Rereads the next object of those that [`Self::check`] has listed.
    pub(super) async fn scrub(&mut self) -> Result<(), BackupError> {
        let objects = self.inventory.objects();
        let index = match self.scrubbed {
            Some(first) => objects.partition_point(|object| object.first <= first),
            // A round can take longer than a term, so terms must not all begin at the same place.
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
            if let Err(error) = folder.store.replace(&note_name(folder), note).await {
                phalanx_base::warn!(%error, "failed to note the damage for the next leader");
            }
        }
        found
    }

    /// Writes a pack or deletes what one has replaced, going by the listing of [`Self::check`]. Returns whether
    /// there was something to do. Only for a cluster whose members all read packs.
    pub(super) async fn compact(&mut self, encoding: Encoding) -> Result<bool, BackupError> {
        match self.compactor.step(&mut self.inventory, encoding).await {
            Err(error) => self.confirm(Err(error), 0).await.map(|()| false),
            done => done,
        }
    }

    /// Believes a loss only after another listing, because another node may have merged the object meanwhile.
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

/// The note of the object at which a scrub last failed. Each leader rereads that one first, so a finding outlasts a term.
fn note_name(folder: &ShardFolder) -> String {
    format!("{}/suspect", folder.name())
}

fn is_loss(error: &BackupError) -> bool {
    matches!(
        error,
        BackupError::Missing { .. } | BackupError::Damaged { .. }
    )
}
