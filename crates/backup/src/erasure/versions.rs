//! Tracks the old object versions that a purge leaves in a versioned S3 bucket. Only the bucket's owner can remove them,
//! so the purge records each one and waits for it to disappear.
//!
//! Segments that were merged into a larger object, a pack, need no tracking. They were deleted before the purge
//! replaced the pack, so their old versions expire no later than the old version of the pack.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::error::BackupError;
use crate::objects::{self, ShardFolder, TIMELINE_PREFIX, parse_position};
use crate::store::NULL_VERSION;

#[derive(Debug, Serialize, Deserialize)]
struct Replaced {
    object: String,
    version: String,
}

fn notes(folder: &ShardFolder) -> String {
    let (timeline, shard) = (folder.timeline, folder.shard);
    format!("{TIMELINE_PREFIX}{timeline}/replaced/shard-{shard}")
}

/// Records an object's version before it is replaced, if the store will retain it. That version is already purged up to
/// position `clean_through`.
pub(super) async fn record_replaced(
    folder: &ShardFolder,
    object: String,
    clean_through: u64,
    is_versioned: bool,
) -> Result<(), BackupError> {
    let version = match folder.store.version(&object).await? {
        Some(version) => version,
        // The object predates versioning.
        None if is_versioned => NULL_VERSION.to_owned(),
        None => return Ok(()),
    };
    let hash = xxh3_128(format!("{object} {version}").as_bytes());
    let name = format!("{}/{clean_through:020}-{hash:032x}", notes(folder));
    let note = objects::seal(&Replaced { object, version });
    folder.store.replace(&name, note).await
}

/// Finds the least purged of the old object versions that still exist. Returns the position up to which that
/// version is purged, or `None` if no old version remains. `from` is a known lower bound of the result.
pub(super) async fn clean_through(
    folder: &ShardFolder,
    from: u64,
) -> Result<Option<u64>, BackupError> {
    let (store, notes) = (&folder.store, notes(folder));
    let after = format!("{notes}/{from:020}");
    for name in store.names(&notes, Some(&after)).await? {
        let parts = name.rsplit('/').next().and_then(|it| it.split_once('-'));
        let Some(position) = parts.and_then(|(position, _)| parse_position(position)) else {
            continue;
        };
        if let Some(Replaced { object, version }) = objects::read(store, &name).await?
            && store.has_version(&object, &version).await?
        {
            return Ok(Some(position));
        }
    }
    Ok(None)
}
