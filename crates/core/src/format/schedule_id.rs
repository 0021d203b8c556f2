//! The ids of scheduled commands. They are built so that a scheduled command is stored in the same shard as its target
//! aggregate.
//!
//! Since format version 3, an id is `<the hash of the target's name, 16 hex digits>-<rest>`. Sharding uses
//! that hash instead of hashing the schedule's own name, so schedule and target share a shard at any shard
//! count. An id from format version 2 has no hash, and its schedule may be in any shard.
//!
//! For a target with a partition, the id is `<the partition's hash>-<the hash of the target's name>.<rest>`. The
//! first hash selects the shard, and the second separates the partition's aggregates.
//!
//! If the target's type is in a boundary, the target moves to the boundary's shard but its schedules do not.
//! Their ids cannot change, because clients and idempotency keys refer to them. One target's schedules still
//! share a shard, which keeps them in order.

use crate::api::layout::Layout;
use crate::api::names::{ShardId, StreamName, hash_name};
use crate::hidden::SCHEDULE_TYPE;

const HASH_DIGITS: usize = 16;
/// The length of `_schedule NUL <hash>-`, the start of a schedule's stream name.
const GROUP_BYTES: usize = SCHEDULE_TYPE.len() + 1 + HASH_DIGITS + 1;

/// Builds the id of a scheduled command for `target`, so that both hash to the same shard. `rest` is the end of the id,
/// and must not contain a `.`.
#[must_use]
pub fn beside(target: &StreamName, rest: &str) -> String {
    let hash = hash_name(target.as_str().as_bytes());
    match target.partition() {
        Some(_) => format!("{:016x}-{hash:016x}.{rest}", target.shard_hash()),
        None => format!("{hash:016x}-{rest}"),
    }
}

/// The shard that holds the commands scheduled for `target`, if `cluster.boundaries` puts `target` itself in
/// another shard. `None` if the target and its schedules share a shard.
#[must_use]
pub fn separate_shard(target: &StreamName, layout: &Layout) -> Option<ShardId> {
    let own = layout.shard_of_type(target.aggregate_type())?;
    Some(target.shard(layout.shards())).filter(|shard| *shard != own)
}

/// The name prefix shared by all schedules of one target; `None` for other streams and format 2 schedules.
#[must_use]
pub fn group(stream: &StreamName) -> Option<&str> {
    target_hash(stream.as_str().as_bytes())?;
    let name = stream.as_str();
    let with_partition = name.get(..=GROUP_BYTES + HASH_DIGITS);
    let with_partition = with_partition.filter(|start| start.ends_with('.'));
    with_partition.or_else(|| name.get(..GROUP_BYTES))
}

/// The shard hash in a schedule's name.
pub(crate) fn target_hash(name: &[u8]) -> Option<u64> {
    let id = name.strip_prefix(SCHEDULE_TYPE.as_bytes())?;
    let (digits, rest) = id.strip_prefix(b"\0")?.split_at_checked(HASH_DIGITS)?;
    let digits = str::from_utf8(digits).ok()?;
    u64::from_str_radix(digits, 16)
        .ok()
        .filter(|_| rest.starts_with(b"-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(kind: &str, id: &str) -> StreamName {
        StreamName::new(kind, id).unwrap()
    }

    #[test]
    fn a_schedule_is_in_its_targets_shard_at_every_count() {
        for id in ["a", "b", "a-1", "acme!a-1"] {
            let target = name("account", id);
            let [first, second] =
                ["1", "2"].map(|rest| name(SCHEDULE_TYPE, &beside(&target, rest)));
            assert!(group(&first).is_some() && group(&first) == group(&second));
            for shards in 1..100 {
                assert_eq!(first.shard(shards), target.shard(shards));
            }
        }
    }

    #[test]
    fn the_targets_of_a_partition_have_groups_of_their_own() {
        let [first, second] = ["acme!a-1", "acme!a-2"]
            .map(|id| name(SCHEDULE_TYPE, &beside(&name("account", id), "1")));
        assert_ne!(group(&first), group(&second));
    }

    #[test]
    fn other_names_keep_their_shards() {
        let id = beside(&name("account", "a"), "1");
        let released = "a2198470e6011d13fdc93c734932d4b5";
        for stream in [name("account", &id), name(SCHEDULE_TYPE, released)] {
            assert_eq!(group(&stream), None);
            let hash = hash_name(stream.as_str().as_bytes());
            assert_eq!(u64::from(stream.shard(1009)), hash % 1009);
        }
    }
}
