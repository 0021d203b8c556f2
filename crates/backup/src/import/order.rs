//! Adjusts the timestamps of imported events so that views see them in file order. Views merge the shards' events by
//! timestamp, and break ties by shard number.

use phalanx_actors::names::ShardId;

#[derive(Debug)]
pub(super) struct FileOrder {
    /// The newest input time so far, and the sort key (assigned time, shard) of the last event that had this input
    /// time.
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

    /// Returns the timestamp to store: `given_us`, increased just enough for the event to sort after the preceding
    /// events. If the input is already out of time order here, returns `given_us` unchanged.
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

    /// Records an event's assigned time. Returns whether a newer event precedes it in its shard. If so, views see it in
    /// neither file order nor time order.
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
