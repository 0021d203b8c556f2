//! Checks that the source's backup still holds the history that the standby has copied.
//!
//! A record is identified by its position and its time in microseconds, which every mark has and no purge changes. An
//! id of the whole history would not do, because a disk snapshot keeps it.

use futures_util::future::try_join_all;
use phalanx_actors::names::{Position, ShardId};

use super::error::CopyError;
use super::mark::State;
use super::plan::Plan;
use crate::error::BackupError;
use crate::objects::ShardFolder;
use crate::reader::SEARCHED_SEGMENTS;

/// The newest record that the standby has copied from a source shard.
#[derive(Debug, Clone, Copy)]
pub(super) struct LastCopied {
    pub(super) shard: ShardId,
    pub(super) position: u64,
    time_us: i64,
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
