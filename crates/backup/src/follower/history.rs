//! Checks that the source's backup still holds the history that the standby has copied.
//!
//! A record is identified by its position and its time in microseconds, which every mark has and no purge changes. An
//! id of the whole history would not do, because a disk snapshot keeps it.

use futures_util::future::try_join_all;
use phalanx_actors::format::phase::{self, Origin, Phase};
use phalanx_actors::hidden::PHASE_TYPE;
use phalanx_actors::names::{Position, ShardId};
use phalanx_base::timeline::is_gap;

use super::error::CopyError;
use super::mark::{self, State};
use super::plan::Plan;
use crate::error::BackupError;
use crate::objects::ShardFolder;
use crate::reader::{ReadAhead, SEARCHED_SEGMENTS, ShardReader};
use crate::store::Store;

/// The newest record that the standby has copied from a source shard.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LastCopied {
    pub(super) shard: ShardId,
    pub(crate) position: u64,
    pub(crate) time_us: i64,
}

/// Omits the source shards of which nothing is copied.
pub(super) fn last_copied(plan: &Plan, states: &[State]) -> Vec<LastCopied> {
    let parents = plan.origin.source_shards;
    let of_parent = |shard: ShardId| {
        let children = states.iter().skip(shard as usize).step_by(parents as usize);
        let fastest = children.max_by_key(|it| it.position(shard))?;
        Some(LastCopied {
            shard,
            position: fastest.position(shard),
            time_us: fastest.time_us,
        })
    };
    let all = (0..parents).filter_map(of_parent);
    all.filter(|it| it.position > 0).collect()
}

/// Reads the backup of a promoted standby. Returns its source, and where its first batch from that source's shard 0
/// ended. `None` if the timeline did not begin as a standby.
pub(crate) async fn first_copied(
    store: &Store,
    timeline: u64,
) -> Result<Option<(Origin, LastCopied)>, BackupError> {
    let folder = ShardFolder {
        store: store.clone(),
        timeline,
        shard: 0,
    };
    let mut reader = ShardReader::open(folder, ReadAhead::shared_by(u32::MAX)).await?;
    let mut origin = None;
    while let Some(record) = reader.peek(0).await?.cloned() {
        reader.take();
        if let Some(Phase::Standby(found)) = phase::phase_of(&record)? {
            origin = Some(found);
        } else if origin.is_none() && !is_gap(&record) {
            break;
        } else if record.stream.aggregate_type() == PHASE_TYPE
            && let Ok(mark) = phase::mark_of(&record)
            && let Ok((state, _)) = mark::decode(&mark.content)
            && state.position(0) > 0
        {
            let copied = LastCopied {
                shard: 0,
                position: state.position(0),
                time_us: state.time_us,
            };
            return Ok(origin.zip(Some(copied)));
        }
    }
    Ok(None)
}

/// Fails if the backup has another record in the place of one of these, or ends before it.
pub(super) async fn check(plan: &Plan, records: Vec<LastCopied>) -> Result<(), CopyError> {
    let mut checks = Vec::new();
    for record in records {
        checks.push(check_shard(plan.folder(record.shard), record));
    }
    try_join_all(checks).await.map(drop)
}

async fn check_shard(folder: ShardFolder, copied: LastCopied) -> Result<(), CopyError> {
    match Box::pin(holds(&folder, copied)).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(CopyError::Diverged(Position {
            shard: copied.shard,
            number: copied.position,
        })),
        // Damage is no evidence of another history. The reader reports it if it needs the object.
        Err(error) if error.is_damage() => Ok(()),
        Err(error) => Err(error.into()),
    }
}

async fn holds(folder: &ShardFolder, copied: LastCopied) -> Result<bool, BackupError> {
    let (head, position) = (folder.required_head().await?, copied.position);
    // A standby that keeps up finds its record in the newest segments, without listing the whole folder.
    let mut objects = Vec::new();
    if head.segment <= position {
        objects = folder.list(head.segment).await?.objects;
    }
    if objects.first().is_none_or(|it| it.first > position) {
        objects = folder.list(0).await?.objects;
    }
    let earlier = objects.partition_point(|it| it.first <= position);
    for index in (earlier.saturating_sub(SEARCHED_SEGMENTS)..earlier).rev() {
        let records = folder.read(objects[index]).await?.records;
        if let Some(found) = records.iter().find(|it| it.last_position() >= position) {
            return Ok((found.last_position(), found.time_us) == (position, copied.time_us));
        }
    }
    if earlier < objects.len() || head.position.max(head.first_copy_end) >= position {
        return Err(folder.missing(position).await);
    }
    Ok(false)
}
