//! What must hold when everything that was erased is purged, read off the logs and the disks.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_actors::Aggregate as _;
use phalanx_actors::evolution::schema_of;
use phalanx_actors::format::effects::{self, Change};
use phalanx_actors::format::erasure::claims::is_void;
use phalanx_actors::format::erasure::{is_stub, is_tombstone, lost_effects, purge};
use phalanx_actors::format::group;
use phalanx_actors::format::record::{
    FLAG_GENERATED_KEY, FLAG_LASTING_KEY, Record, RecordView, hash_key,
};
use phalanx_actors::format::unique::{ClaimChange, change_of};
use phalanx_actors::hidden::UNIQUE_TYPE;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_journal::LogEntry;

use super::person::{Person, Step};
use super::{Register, State, Stored, WITNESS, person_named, schedule_of};
use crate::checks::records;
use crate::originals::Originals;
use crate::seeded_rng::Trace;
use crate::unique;

/// Counts of what a run exercised.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct ErasureTally {
    /// Erased persons, including cascades.
    pub(crate) erased: usize,
    /// Purges that were started while faults went on.
    pub(crate) purges: u32,
    /// Persons reported as `purged` during the faults.
    pub(crate) confirmed: u32,
    /// Unique names that were claimed during the faults, in a shard whose claims a purge had changed before.
    pub(crate) names_after_purges: usize,
}

struct Checker<'a> {
    trace: &'a Trace,
    /// The records of all workloads, shard by shard, in log order.
    records: Vec<&'a Record>,
    /// What each of them was before any purge.
    originals: Vec<Record>,
    /// By the hashes of their original keys.
    by_key: BTreeMap<u128, Vec<&'a Record>>,
    /// The streams that have a tombstone.
    erased: BTreeSet<StreamName>,
}

/// Exactly what was to be erased is gone, and everything else is as it was acknowledged.
pub(crate) fn erasures_fit(
    trace: &Trace,
    logs: &BTreeMap<ShardId, Vec<LogEntry>>,
    originals: &Originals,
    register: &Register,
) -> ErasureTally {
    let originals: Vec<Vec<Record>> = logs
        .iter()
        .map(|(shard, log)| records(log).map(|it| originals.of(*shard, it)).collect())
        .collect();
    let mut checker = Checker {
        trace,
        records: logs.values().flat_map(|log| records(log)).collect(),
        originals: originals.concat(),
        by_key: BTreeMap::new(),
        erased: BTreeSet::new(),
    };
    checker.index();
    checker.only_erased_streams_have_changed();
    checker.claims_have_lost_only_the_erased();
    checker.each_effect_has_one_outcome();
    let persons: Vec<&StreamName> = checker.erased.iter().filter(|it| is_person(it)).collect();
    for person in &persons {
        register.expect_gone(trace, person);
    }
    let state = register.state.lock();
    checker.the_right_streams_are_erased(&state);
    for stored in &state.stored {
        checker.is_in_its_place(stored);
    }
    ErasureTally {
        erased: persons.len(),
        purges: state.purges,
        confirmed: state.confirmed,
        names_after_purges: originals.iter().map(|it| names_after_purge(it)).sum(),
    }
}

impl<'a> Checker<'a> {
    fn expect(&self, holds: bool, what: impl FnOnce() -> String) {
        if !holds {
            self.trace.violated(what());
        }
    }

    /// Also: a tombstone is the last record of its stream.
    fn index(&mut self) {
        for (&record, original) in self.records.iter().zip(&self.originals) {
            let stream = &record.stream;
            self.expect(!self.erased.contains(stream), || {
                format!("{stream} has a record after its tombstone")
            });
            if is_tombstone(record) {
                self.erased.insert(stream.clone());
            }
            self.by_key
                .entry(original.key_hash)
                .or_default()
                .push(record);
        }
    }

    fn under_key(&self, key: &str) -> &[&'a Record] {
        let found = self.by_key.get(&hash_key(key));
        found.map_or(&[][..], Vec::as_slice)
    }

    /// Also: a stub has its key if and only if that is a lasting one.
    fn only_erased_streams_have_changed(&self) {
        for (&record, original) in self.records.iter().zip(&self.originals) {
            let (stream, sequence) = (&original.stream, original.first_sequence);
            self.expect(is_stub(record) == self.erased.contains(stream), || {
                format!("{stream}, event {sequence}: stub {}", is_stub(record))
            });
            let key_flags = original.flags & (FLAG_LASTING_KEY | FLAG_GENERATED_KEY);
            let key_hash = match key_flags == FLAG_LASTING_KEY {
                true => original.key_hash,
                false => hash_key(""),
            };
            self.expect(!is_stub(record) || record.key_hash == key_hash, || {
                format!("{stream}, event {sequence}: its stub has the wrong key")
            });
            let home = effects::home_stream(original).unwrap();
            let participants = group::participants(original).unwrap();
            let mut concerned = participants.iter().chain([&home]);
            let may_change = is_of_name(original) || concerned.any(|it| self.erased.contains(it));
            self.expect(record == original || may_change, || {
                format!("{stream}, event {sequence} has changed, and {home} is not erased")
            });
        }
    }

    /// A record of a unique name is a void if it listed an erased profile. It is whole if it is the newest and
    /// lists only others.
    fn claims_have_lost_only_the_erased(&self) {
        let profiles = self.erased.iter().filter(|it| unique::owns(it));
        let erased: BTreeSet<&str> = profiles.map(StreamName::id).collect();
        let pairs = self.records.iter().zip(&self.originals);
        for (record, original) in pairs.filter(|(_, original)| is_of_name(original)) {
            let listed = holders(original);
            let lists_erased = listed.iter().any(|id| erased.contains(id.as_str()));
            let is_replaced = || {
                let mut same = self
                    .originals
                    .iter()
                    .filter(|it| it.stream == original.stream);
                same.any(|it| it.first_position > original.first_position)
            };
            let fits = match is_void(record) {
                true => lists_erased || listed.is_empty() || is_replaced(),
                false => !lists_erased && holders(record) == listed,
            };
            self.expect(fits, || {
                format!("a claim that listed {listed:?} is purged wrongly: {record:?}")
            });
        }
    }

    /// Only the requested persons, their dependants and their schedules may be erased.
    fn the_right_streams_are_erased(&self, state: &State) {
        let mut expected = &state.requested & &self.erased;
        for stored in &state.stored {
            if let Some(Step::Adopt { dependant }) = &stored.step
                && expected.contains(&stored.reply.stream)
            {
                expected.insert(person_named(dependant));
            }
        }
        let schedules: BTreeSet<StreamName> = expected.iter().map(schedule_of).collect();
        let streams = state.stored.iter().map(|stored| &stored.reply.stream);
        expected.extend(streams.filter(|it| schedules.contains(*it)).cloned());
        // The `unique` workload checks its own erasures.
        expected.extend(self.erased.iter().filter(|it| unique::owns(it)).cloned());
        self.expect(expected == self.erased, || {
            format!("{:?} are erased, not {expected:?}", self.erased)
        });
    }

    /// A stub keeps its sequence number and its position.
    fn is_in_its_place(&self, stored: &Stored) {
        let (reply, found) = (&stored.reply, self.under_key(&stored.key));
        let fits = |record: &Record| {
            let last_sequence = record.first_sequence + u64::from(record.event_count) - 1;
            let place = (&record.stream, last_sequence, record.last_position());
            place == (&reply.stream, reply.sequence_number, reply.position.number)
                && (is_stub(record) || stored.step.as_ref().is_none_or(|it| *it == step_of(record)))
        };
        self.expect(matches!(found, [record] if fits(record)), || {
            format!("acknowledged, and not there as promised: {stored:?}, stored as {found:?}")
        });
    }

    /// Includes the effects of erased persons. `WITNESS` gets the reply `done` if and only if its
    /// command was stored.
    fn each_effect_has_one_outcome(&self) {
        for record in self.records.iter().filter(|it| is_person(&it.stream)) {
            let mut sent = lost_effects(record).unwrap();
            for change in effects::changes(record).unwrap() {
                if let Change::Add(effect) = change
                    && effect.delivery.timer.is_none()
                {
                    sent.push(effect.id.clone());
                }
            }
            for id in sent {
                let key = effects::delivery_key(&id, record.time_us);
                let outcomes = self.under_key(&key);
                let [outcome] = outcomes else {
                    let what = format!("{id} has {} outcomes", outcomes.len());
                    self.trace.violated(what);
                    continue;
                };
                if id.source.id() == WITNESS {
                    let is_done = is_person(&outcome.stream);
                    let replies = self.under_key(&effects::reply_key(&key)).iter();
                    let replies: Vec<Step> = replies.map(|reply| step_of(reply)).collect();
                    self.expect(replies == [Step::Reply { is_done }], || {
                        format!("{id} is done: {is_done}, and has the replies {replies:?}")
                    });
                }
            }
        }
    }
}

fn is_of_name(record: &Record) -> bool {
    record.stream.aggregate_type() == UNIQUE_TYPE
}

fn holders(record: &Record) -> Vec<String> {
    let ClaimChange::Listed { holders, .. } = change_of(record).unwrap();
    holders
}

/// Counts a shard's claims of names after its first purge of claims.
fn names_after_purge(originals: &[Record]) -> usize {
    let purges_claims = |record: &Record| {
        let claims = purge(record).and_then(|it| it.claims);
        claims.is_some_and(|it| !it.is_empty())
    };
    let later = originals.iter().skip_while(|it| !purges_claims(it));
    let claims = later.filter(|it| is_of_name(it) && !holders(it).is_empty());
    claims.count()
}

fn is_person(stream: &StreamName) -> bool {
    stream.aggregate_type() == Person::TYPE
}

/// The one event of a person's record.
fn step_of(record: &Record) -> Step {
    let view = RecordView::open(&record.bytes).unwrap();
    let stored = schema_of::<Person>().decode_all(&view).unwrap();
    stored[0].events()[0].clone()
}
