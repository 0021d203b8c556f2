//! What a standby copies, and into which layout.

use phalanx_actors::format::phase::Origin;
use phalanx_actors::layout::Layout;
use phalanx_actors::names::ShardId;

use super::error::CopyError;
use crate::cut::Cut;
use crate::manifest::Manifest;
use crate::objects::ShardFolder;
use crate::store::Store;

/// What a standby copies, and into which layout. The fields mirror [`FollowerDeps`](super::FollowerDeps).
#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) store: Store,
    pub(super) origin: Origin,
    /// The standby's layout.
    pub(super) layout: Layout,
    pub(super) timeline: u64,
    pub(super) split_transactions: bool,
    pub(super) batch_bytes: usize,
}

impl Plan {
    pub(super) fn parent_of(&self, shard: ShardId) -> ShardId {
        shard % self.origin.source_shards
    }

    /// The folder of a source shard.
    pub(super) fn folder(&self, shard: ShardId) -> ShardFolder {
        ShardFolder {
            store: self.store.clone(),
            timeline: self.origin.source,
            shard,
        }
    }

    /// The source's manifest, if this standby can follow its format and layout.
    pub(super) async fn manifest(&self) -> Result<Manifest, CopyError> {
        let manifest = Box::pin(Manifest::read(&self.store, self.origin.source)).await?;
        let source_shards = manifest.shards;
        if source_shards != self.origin.source_shards || !self.layout.refines(&manifest.layout()) {
            return Err(CopyError::Layout { source_shards });
        }
        Ok(manifest)
    }

    /// See [`Cut::resume`].
    pub(super) async fn cut(
        &self,
        from: &[u64],
        revision: u64,
        until: Option<&[u64]>,
    ) -> Result<Cut, CopyError> {
        let manifest = self.manifest().await?;
        Ok(Box::pin(Cut::resume(&self.store, manifest, from, revision, until)).await?)
    }
}
