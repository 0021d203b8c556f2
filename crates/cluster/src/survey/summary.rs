//! Summarizes which aggregate types share transactions in the log, and derives `cluster.boundaries` from that. The
//! summary's size depends on the number of types, not on the length of the log.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use phalanx_actors::format::record::Record;
use phalanx_actors::hidden;
use phalanx_actors::layout::{Boundaries, Layout};
use phalanx_actors::names::StreamName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const RECENT_HOURS: usize = 24;
const HOUR_US: i64 = 3_600_000_000;

/// One page of `GET /v1/cluster/survey`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct SurveyPage {
    /// What this page has read.
    pub summary: TypeSummary,
    /// The named transactions of the active code, whether or not they have run.
    pub deployed: Vec<String>,
    /// Null on the last page.
    pub next_cursor: Option<String>,
}

/// Summarizes the transactions and events in a part of the log, by aggregate type.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct TypeSummary {
    /// The number of events read.
    pub events: u64,
    /// The number of transactions read, stored or pending.
    pub transactions: u64,
    /// The names of pending transactions whose participants the active code cannot determine.
    pub unresolved: BTreeSet<String>,
    /// Disjoint groups of aggregate types. Whenever two types take part in the same transaction, their groups are
    /// merged.
    connected: Vec<BTreeSet<String>>,
    /// The aggregate types that took part in a transaction whose participants share no partition.
    unpartitioned: BTreeSet<String>,
    /// Events by hour and type, for the newest 24 hours that have any.
    hours: BTreeMap<String, BTreeMap<String, u64>>,
}

impl TypeSummary {
    pub(super) fn add_transaction(&mut self, participants: &[StreamName]) {
        self.transactions += 1;
        let types = participants.iter().map(|it| it.aggregate_type().to_owned());
        // `keeps_together` gives the same result for every shard count above one, so any such count will do.
        let layout = Layout::new(2);
        let mut pairs = participants.windows(2);
        if pairs.any(|pair| !layout.keeps_together(&pair[0], &pair[1])) {
            self.unpartitioned.extend(types.clone());
        }
        self.connect(types.collect());
    }

    pub(super) fn add_events(&mut self, records: &[Record]) {
        let mut counts: BTreeMap<(i64, &str), u64> = BTreeMap::new();
        for record in records {
            let (hour, kind) = (record.time_us / HOUR_US, record.stream.aggregate_type());
            if !hidden::is_hidden(kind) {
                *counts.entry((hour, kind)).or_default() += u64::from(record.event_count);
            }
        }
        for ((hour, kind), count) in counts {
            let hour = Timestamp::from_microsecond(hour * HOUR_US).unwrap_or(Timestamp::UNIX_EPOCH);
            self.events += count;
            self.count(hour.to_string(), kind.to_owned(), count);
        }
    }

    /// Adds the summary of another part of the log. Summaries can be merged in any order.
    pub fn merge(&mut self, other: Self) {
        self.events += other.events;
        self.transactions += other.transactions;
        self.unresolved.extend(other.unresolved);
        self.unpartitioned.extend(other.unpartitioned);
        for types in other.connected {
            self.connect(types);
        }
        for (hour, counts) in other.hours {
            for (kind, count) in counts {
                self.count(hour.clone(), kind, count);
            }
        }
    }

    /// Returns the smallest boundaries that keep every transaction in one shard, each named after its first type. A
    /// type in a boundary is no longer placed by partition. So the boundary must also include every type that
    /// shares a transaction with it, even within one partition.
    pub fn boundaries(&self) -> Boundaries {
        self.connected
            .iter()
            .filter(|types| !types.is_disjoint(&self.unpartitioned))
            .filter_map(|types| Some((types.first()?.clone(), types.clone())))
            .collect()
    }

    /// The fraction of the recent events that belong to these aggregate types, from 0 to 1.
    pub fn share(&self, types: &BTreeSet<String>) -> f64 {
        let (mut own, mut all) = (0_u64, 0_u64);
        for (kind, count) in self.hours.values().flatten() {
            all += count;
            if types.contains(kind) {
                own += count;
            }
        }
        own as f64 / all.max(1) as f64
    }

    fn connect(&mut self, mut types: BTreeSet<String>) {
        if self.connected.iter().any(|known| types.is_subset(known)) {
            return;
        }
        for known in &mut self.connected {
            if !known.is_disjoint(&types) {
                types.append(known);
            }
        }
        self.connected.retain(|known| !known.is_empty());
        self.connected.push(types);
    }

    fn count(&mut self, hour: String, kind: String, count: u64) {
        *self.hours.entry(hour).or_default().entry(kind).or_default() += count;
        if self.hours.len() > RECENT_HOURS {
            self.hours.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::{prop_assert, proptest};

    use super::*;

    fn name(text: &str) -> StreamName {
        let (kind, id) = text.split_once('/').unwrap();
        StreamName::new(kind, id).unwrap()
    }

    fn keeps_all(boundaries: Boundaries, transactions: &[Vec<StreamName>]) -> bool {
        let layout = Layout::with_boundaries(8, boundaries);
        let mut pairs = transactions.iter().flat_map(|it| it.windows(2));
        pairs.all(|pair| layout.keeps_together(&pair[0], &pair[1]))
    }

    proptest! {
        #[test]
        fn the_boundaries_keep_every_transaction_and_need_every_type(
            texts in vec(vec("[a-h]/(p!|p!|p!|q!|r)[12]", 1..4), 0..8),
        ) {
            let transactions: Vec<Vec<StreamName>> =
                texts.iter().map(|all| all.iter().map(|it| name(it)).collect()).collect();
            let mut summary = TypeSummary::default();
            for chunk in transactions.chunks(2) {
                let mut page = TypeSummary::default();
                for participants in chunk {
                    page.add_transaction(participants);
                }
                summary.merge(page);
            }
            let boundaries = summary.boundaries();
            prop_assert!(keeps_all(boundaries.clone(), &transactions));
            for (boundary, types) in &boundaries {
                let mut fewer = boundaries.clone();
                fewer.remove(boundary);
                prop_assert!(!keeps_all(fewer, &transactions));
                for kind in types {
                    let mut smaller = boundaries.clone();
                    smaller.get_mut(boundary).unwrap().remove(kind);
                    prop_assert!(!keeps_all(smaller, &transactions));
                }
            }
        }
    }

    #[test]
    fn shares_count_visible_events_of_the_newest_hours_in_any_order() {
        let record = |stream: &str, hour: i64, event_count: u32| Record {
            stream: name(stream),
            first_sequence: 1,
            event_count,
            first_position: 1,
            time_us: hour * HOUR_US,
            key_hash: 0,
            flags: 0,
            bytes: bytes::Bytes::new(),
        };
        let mut summary = TypeSummary::default();
        let types = BTreeSet::from(["a".to_owned()]);
        assert_eq!(summary.share(&types), 0.0);
        for hour in 100..200 {
            summary.add_events(&[record("a/1", hour, 1), record("b/1", hour, 3)]);
        }
        summary.add_events(&[record("a/1", 5, 1000), record("_timeline/1", 300, 1000)]);
        assert_eq!((summary.events, summary.hours.len()), (1400, RECENT_HOURS));
        assert_eq!(summary.share(&types), 0.25);
    }
}
