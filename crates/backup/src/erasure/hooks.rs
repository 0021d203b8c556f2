//! Reads the effects that `erase` hooks produced, for tombstones that a restore omits. The effects come from the
//! segments: they may contain personal data, so they must not be in the tombstone index, which is never purged.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use futures_util::{StreamExt as _, stream};
use phalanx_actors::format::effects::{self, StoredEffect};
use phalanx_actors::format::erasure;
use phalanx_actors::names::{Position, ShardId, StreamName};

use crate::error::BackupError;
use crate::objects::{Object, ShardFolder};
use crate::store::Store;

const CONCURRENT_READS: usize = 16;
/// The maximum number of attempts to list a backup folder and read its objects. A listed object can vanish before it is
/// read, because a running cluster merges small objects into larger ones.
const LISTINGS: usize = 2;

type Hooks = HashMap<StreamName, Vec<StoredEffect>>;

/// Reads the effects of the tombstones at `places`, each a timeline and a position. A purged tombstone has no
/// effects, and an unreadable one is missing from the result.
pub(super) async fn read(
    store: &Store,
    places: Vec<(u64, Position)>,
) -> Result<Hooks, BackupError> {
    let mut by_folder: BTreeMap<(u64, ShardId), BTreeSet<u64>> = BTreeMap::new();
    for (timeline, Position { shard, number }) in places {
        by_folder
            .entry((timeline, shard))
            .or_default()
            .insert(number);
    }
    let mut hooks = Hooks::new();
    for ((timeline, shard), mut positions) in by_folder {
        let folder = ShardFolder {
            store: store.clone(),
            timeline,
            shard,
        };
        for _ in 0..LISTINGS {
            if !positions.is_empty() {
                read_folder(&folder, &mut positions, &mut hooks).await?;
            }
        }
    }
    Ok(hooks)
}

/// Adds the effects of the tombstones at `positions` to `hooks`, and removes the positions that it finds.
async fn read_folder(
    folder: &ShardFolder,
    positions: &mut BTreeSet<u64>,
    hooks: &mut Hooks,
) -> Result<(), BackupError> {
    let listed = folder.list(0).await?.objects;
    let holder = |position: &u64| {
        let end = listed.partition_point(|object| object.first <= *position);
        listed.get(end.checked_sub(1)?).copied()
    };
    let mut objects: Vec<Object> = positions.iter().filter_map(holder).collect();
    objects.dedup();
    let reads = stream::iter(objects).map(|object| folder.read(object));
    let mut reads = reads.buffered(CONCURRENT_READS);
    while let Some(read) = reads.next().await {
        let segment = match read {
            Err(error) if error.is_damage() => continue,
            read => read?,
        };
        for record in segment.records {
            if erasure::is_tombstone(&record) && positions.remove(&record.first_position) {
                let effects = effects::section(&record)?.effects;
                hooks.insert(record.stream, effects);
            }
        }
    }
    Ok(())
}
