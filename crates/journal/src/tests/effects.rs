//! The index rows of effects and of lasting keys, on every disk, and their stored bytes.

use std::fmt::Write as _;

use jiff::Timestamp;
use phalanx_actors::format::codec;
use phalanx_actors::format::effects::{
    self, Action, Delivery, EffectId, Fill, JsonCommand, Reply, Section, StoredEffect, Timer,
    Update,
};
use phalanx_actors::format::group;
use phalanx_actors::format::lasting::{Cause, Receipt, Refusal};
use phalanx_actors::format::record::{
    Draft, FLAG_EFFECTS, FLAG_GENERATED_KEY, FLAG_LASTING_KEY, Record, RecordHead, hash_key,
};
use phalanx_actors::hidden::BOOKKEEPING_TYPE;
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::replay::ports::Journal as _;
use phalanx_actors::request::Precondition;
use serde::Serialize;

use super::kit::{Bench, append, apply, blank, commit, entry, keyed, stream};
use crate::{EffectCounts, EffectRange, Journal, LogEntry, MemoryDisk, Survivors};

const TIME_US: i64 = 1_000_000;

/// A one-event record with this effects section.
pub(super) fn record(
    of: &StreamName,
    sequence: u64,
    position: u64,
    key: &str,
    section: &Section,
) -> Record {
    /// A section is framed like one more event.
    #[derive(Serialize)]
    #[serde(untagged)]
    enum Part<'a> {
        Event(u8),
        Section(&'a Section),
    }
    let head = RecordHead {
        stream: of.as_str(),
        first_sequence: sequence,
        event_count: 1,
        time_us: TIME_US,
        command: "Do",
        key,
        fingerprint: [3; 16],
        flags: FLAG_EFFECTS | FLAG_LASTING_KEY,
        traceparent: "",
    };
    let draft = Draft::new(&head, 1, &[Part::Event(0), Part::Section(section)]).unwrap();
    Record::from_stored(draft.finish(position)).unwrap()
}

fn command(name: &str) -> JsonCommand {
    JsonCommand {
        name: name.to_owned(),
        body: "{}".to_owned(),
    }
}

pub(super) fn send(target: &str) -> Action {
    Action::Deliver(Box::new(Delivery::new(stream(target), command("Do"))))
}

pub(super) fn timer(name: &str, due_us: i64) -> Action {
    let name = name.to_owned();
    Action::Deliver(Box::new(Delivery {
        timer: Some(Timer { name, due_us }),
        ..Delivery::new(stream("a"), command("Ring"))
    }))
}

fn id(sequence: u64, number: u32) -> EffectId {
    EffectId {
        source: stream("a"),
        sequence,
        number,
    }
}

pub(super) fn section(actions: Vec<Action>) -> Section {
    let effects = actions
        .into_iter()
        .map(|action| StoredEffect { event: 0, action });
    Section {
        effects: effects.collect(),
        ..Section::default()
    }
}

/// A log with every kind of effect change, one record per entry. It leaves one effect in each queue,
/// plus a second timer.
fn history() -> Vec<LogEntry> {
    let event = |sequence, position, actions| {
        let key = format!("k-{sequence}");
        record(&stream("a"), sequence, position, &key, &section(actions))
    };
    let bookkeeping = StreamName::new(BOOKKEEPING_TYPE, "0.0").unwrap();
    let update = |sequence, position, updates| {
        let draft = effects::update_record(&bookkeeping, sequence, TIME_US, updates, Vec::new());
        Record::from_stored(draft.unwrap().finish(position)).unwrap()
    };
    let park = |id| Update::Park(id, "why".to_owned());
    let records = [
        event(1, 1, vec![send("b"), send("b"), send("c")]),
        event(
            2,
            2,
            vec![timer("x", 9_000_000), timer("y", 8_000_000), timer("z", 0)],
        ),
        update(
            1,
            3,
            vec![Update::Settle(id(1, 0)), park(id(1, 1)), park(id(1, 2))],
        ),
        event(
            3,
            4,
            vec![timer("x", 7_000_000), Action::Cancel("y".to_owned())],
        ),
        // The first two are gone already.
        update(
            2,
            5,
            vec![
                Update::Settle(id(2, 0)),
                park(id(2, 1)),
                Update::Unpark(id(1, 2)),
            ],
        ),
        update(3, 6, vec![Update::Pause(true)]),
    ];
    let entries = (1..).zip(records).map(|(index, r)| entry(index, vec![r]));
    std::iter::once(blank(0)).chain(entries).collect()
}

#[track_caller]
fn assert_is_after_history(journal: &Journal) {
    let ids = |range| {
        let mut ids = Vec::new();
        (journal.for_each_effect(range, |effect| ids.push(effect.id))).unwrap();
        ids
    };
    let a = stream("a");
    assert_eq!(ids(EffectRange::ready(1)), [id(1, 2)]);
    assert_eq!(
        ids(EffectRange::timers(1, 0, i64::MAX)),
        [id(2, 2), id(3, 0)]
    );
    assert_eq!(ids(EffectRange::timers(1, 0, 7_000_000)), [id(2, 2)]);
    assert_eq!(
        ids(EffectRange::parked_between(1, &a, &stream("b"))),
        [id(1, 1)]
    );
    assert_eq!(ids(EffectRange::parked_between(1, &a, &stream("c"))), []);
    let all = [id(1, 1), id(1, 2), id(2, 2), id(3, 0)];
    assert_eq!(ids(EffectRange::of_stream(1, &a)), all);
    assert_eq!(ids(EffectRange::pending(0)), []);
    assert_eq!(journal.current_timer(1, &a, "x").unwrap(), Some((3, 0)));
    assert_eq!(journal.current_timer(1, &a, "y").unwrap(), None);
    let counts = EffectCounts {
        ready: 1,
        timers: 2,
        parked: 1,
        paused: true,
        rejected: 0,
    };
    assert_eq!(journal.effect_counts(1).unwrap(), counts);
}

/// Applies what the index lacks, as a Raft group does after a start.
fn catch_up(journal: &Journal, entries: &[LogEntry]) {
    let applied = journal.applied(1).unwrap();
    let next = applied.map_or(0, |applied| usize::try_from(applied.index).unwrap() + 1);
    if next < entries.len() {
        apply(journal, 1, &entries[next..]);
    }
}

#[test]
fn effect_rows_come_back_the_same_after_a_crash_and_a_restart() {
    for bench in Bench::all() {
        let (journal, entries) = (bench.open(), history());
        commit(&journal, 1, entries[..3].to_vec());
        // These rows are on disk, and the later entries delete some of them.
        let journal = bench.reopen(journal);
        commit(&journal, 1, entries[3..].to_vec());
        assert_is_after_history(&journal);
        let rows = journal.all_effect_rows(1).unwrap();
        bench.crash(journal);
        let journal = bench.open();
        catch_up(&journal, &entries);
        assert_eq!(journal.all_effect_rows(1).unwrap(), rows);
        assert_is_after_history(&bench.reopen(journal));
    }
}

#[test]
fn effect_rows_are_the_same_however_many_lazy_writes_survive() {
    let entries = history();
    let mut restarts = std::collections::BTreeSet::new();
    for lazy_writes in 0..=entries.len() {
        let disk = MemoryDisk::inline();
        let bench = Bench::memory(disk.clone());
        let journal = bench.open();
        append(&journal, 1, entries.clone());
        entries.chunks(1).for_each(|one| apply(&journal, 1, one));
        let rows = journal.all_effect_rows(1).unwrap();
        disk.crash(Survivors {
            unsynced_writes: 0,
            lazy_writes,
        });
        drop(journal);
        let journal = bench.open();
        restarts.insert(journal.indexed_position(1));
        catch_up(&journal, &entries);
        assert_eq!(journal.all_effect_rows(1).unwrap(), rows, "{lazy_writes}");
        assert_is_after_history(&journal);
    }
    assert_eq!(restarts.len(), entries.len(), "each position was tried");
}

#[test]
fn a_reader_sees_the_effects_that_a_crash_left_unindexed() {
    let (bench, entries) = (Bench::rocks(), history());
    let journal = bench.open();
    commit(&journal, 1, entries[..3].to_vec());
    let journal = bench.reopen(journal);
    commit(&journal, 1, entries[3..].to_vec());
    bench.crash(journal);
    assert_is_after_history(&Journal::open_read_only(&bench.path()).unwrap().0);
}

fn receipt(refusal: Option<Refusal>) -> Section {
    Section {
        receipt: Some(Receipt {
            target: stream("nobody"),
            sequence_number: 0,
            refusal,
        }),
        ..Section::default()
    }
}

#[test]
fn lasting_keys_and_receipts_outlive_the_retention() {
    for bench in Bench::all() {
        let own = StreamName::new(BOOKKEEPING_TYPE, "r").unwrap();
        // All records date from 1970, so ordinary keys have expired.
        let records = vec![
            keyed("a", 1, 1, 1, "ordinary", 0),
            keyed("a", 2, 1, 2, "lasting", FLAG_LASTING_KEY),
            record(
                &own,
                1,
                3,
                "refused",
                &receipt(Some(Refusal::SequenceMismatch)),
            ),
        ];
        let journal = bench.open();
        commit(&journal, 1, vec![blank(0), entry(1, records.clone())]);
        let journal = bench.reopen(journal);
        let find = |id, key| {
            let found = journal.find_key(1, &stream(id), hash_key(key), Timestamp::MAX);
            found.unwrap()
        };
        assert_eq!(find("a", "ordinary"), None);
        assert_eq!(find("a", "lasting").as_ref(), Some(&records[1]));
        assert_eq!(find("nobody", "refused").as_ref(), Some(&records[2]));
        assert_eq!(find("a", "refused"), None);
    }
}

#[test]
fn the_key_of_a_group_belongs_to_its_first_participant_and_expires() {
    for bench in Bench::all() {
        let header = |id, time_us, position| {
            let draft = group::test_header(&stream(id), 1, time_us);
            Record::from_stored(draft.finish(position)).unwrap()
        };
        let now = Timestamp::now();
        let records = vec![
            header("old", TIME_US, 1),
            keyed("a", 1, 1, 2, "transaction", FLAG_GENERATED_KEY),
            header("new", now.as_microsecond(), 3),
            keyed("a", 2, 1, 4, "transaction", FLAG_GENERATED_KEY),
        ];
        let journal = bench.open();
        commit(&journal, 1, vec![blank(0), entry(1, records.clone())]);
        let journal = bench.reopen(journal);
        let find = |id| {
            let found = journal.find_key(1, &stream(id), hash_key("transaction"), now);
            found.unwrap()
        };
        assert_eq!(find("new").as_ref(), Some(&records[2]));
        assert_eq!(find("old"), None);
    }
}

/// Sections with every field and variant.
fn sections() -> Vec<(&'static str, Section)> {
    let position = Position {
        shard: 2,
        number: 300,
    };
    let delivery = |precondition, fill| {
        let reply = |name, fill| {
            let command = command(name);
            Some(Reply { command, fill })
        };
        Action::Deliver(Box::new(Delivery {
            done: reply("Done", Fill::Nothing),
            rejected: reply("Rejected", fill),
            precondition,
            occurred_at_us: Some(-7),
            ..Delivery::new(stream("b"), command("Do"))
        }))
    };
    let mut effects = section(vec![
        timer("x", 9_000_000),
        Action::Cancel("y".to_owned()),
        delivery(Precondition::AtSequence(4), Fill::Code("code".to_owned())),
        delivery(Precondition::Exists, Fill::Outcome("all".to_owned())),
        delivery(Precondition::Absent, Fill::Nothing),
        delivery(Precondition::Never, Fill::Nothing),
    ]);
    effects.cause = Some(Cause {
        event_id: "account/c/5".to_owned(),
        correlation_id: "k".to_owned(),
        depth: 3,
        timer_due_us: Some(6),
        position,
    });
    let updates = Section {
        updates: vec![
            Update::Settle(id(1, 2)),
            Update::Park(id(3, 4), "why".to_owned()),
            Update::Unpark(id(5, 6)),
            Update::Pause(true),
        ],
        outcomes: vec![position],
        ..Section::default()
    };
    let rejected = Refusal::Rejected {
        code: "no".to_owned(),
        detail: "not now".to_owned(),
        fields: r#"{"n":1}"#.to_owned(),
    };
    vec![
        ("effects", effects),
        ("updates", updates),
        ("receipt-accepted", receipt(None)),
        ("receipt-rejected", receipt(Some(rejected))),
        ("receipt-mismatch", receipt(Some(Refusal::SequenceMismatch))),
    ]
}

/// A change here is a change of format: it needs a new version and code that still reads these.
#[test]
fn the_stored_bytes_of_sections_and_rows_are_unchanged() {
    let hex = |bytes: &[u8]| -> String { bytes.iter().map(|b| format!("{b:02x}")).collect() };
    let mut now = String::new();
    for (name, section) in sections() {
        let bytes = codec::to_bytes(&section).unwrap();
        assert_eq!(codec::from_bytes::<Section>(&bytes).unwrap(), section);
        writeln!(now, "section {name} {}", hex(&bytes)).unwrap();
    }
    let bench = Bench::memory(MemoryDisk::inline());
    let journal = bench.open();
    commit(&journal, 1, history());
    for (key, value) in journal.all_effect_rows(1).unwrap() {
        writeln!(now, "row {} {}", hex(&key), hex(&value)).unwrap();
    }
    let file = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/golden/effects.txt"
    );
    let recorded = std::fs::read_to_string(file).unwrap();
    assert!(now == recorded, "{file} differs from:\n{now}");
}

#[test]
fn an_effects_metadata_follows_its_other_fields() {
    use crate::format::effect_rows;

    let section = Section {
        effects: vec![StoredEffect {
            event: 0,
            action: send("b"),
        }],
        ..Section::default()
    };
    let changes = effects::changes(&record(&stream("a"), 1, 1, "k", &section)).unwrap();
    let Some(effects::Change::Add(mut effect)) = changes.into_iter().next() else {
        panic!("no effect");
    };
    let without = effect_rows::seal_effect(&effect).unwrap();
    assert_eq!(without, effect_rows::seal(&effect).unwrap());
    effect.metadata = phalanx_actors::Metadata::from_stored("a=b\n").into();
    let with = effect_rows::seal_effect(&effect).unwrap();
    let expected = [&without[codec::HEADER_LEN..], &b"\x04a=b\n"[..]].concat();
    assert_eq!(with[codec::HEADER_LEN..], expected[..]);
    assert_eq!(effect_rows::open_effect(&with).unwrap(), *effect);
}
