//! Keeps the order of a file for the views that merge shards, which go by time and then by shard.

use phalanx_actors::names::ShardId;

#[derive(Debug)]
pub(super) struct FileOrder {
    /// The newest time in the file so far, and where its last event stands in the merge.
    newest: Option<(i64, (i64, ShardId))>,
    /// The newest time in each shard.
    shards: Vec<i64>,
}

impl FileOrder {
    pub(super) fn new(shards: u32) -> Self {
        Self {
            newest: None,
            shards: (0..shards).map(|_| i64::MIN).collect(),
        }
    }

    /// The time for the next event: its own, or the least that keeps it behind the one before, if its own is not
    /// older than that one's.
    pub(super) fn place(&mut self, given_us: i64, shard: ShardId) -> i64 {
        let time_us = match self.newest {
            Some((newest_us, _)) if given_us < newest_us => return given_us,
            Some((_, (last_us, last_shard))) => {
                given_us.max(last_us + i64::from(shard < last_shard))
            }
            None => given_us,
        };
        self.newest = Some((given_us, (time_us, shard)));
        time_us
    }

    /// Notes the time that an event has got. Returns whether its shard has a newer one before it, so that it is
    /// merged neither in the file's order nor in that of the times.
    pub(super) fn is_displaced(&mut self, time_us: i64, shard: ShardId) -> bool {
        let newest_us = &mut self.shards[shard as usize];
        *newest_us = time_us.max(*newest_us);
        time_us < *newest_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sorted_file_is_merged_as_it_stands_with_the_least_change() {
        let mut order = FileOrder::new(3);
        let file = [
            (10, 1),
            (10, 2),
            (10, 0),
            (10, 0),
            (11, 1),
            (11, 0),
            (20, 0),
            (15, 2),
        ];
        let times = file.map(|(time_us, shard)| order.place(time_us, shard));
        assert_eq!(times, [10, 10, 11, 11, 11, 12, 20, 15]);
    }
}
