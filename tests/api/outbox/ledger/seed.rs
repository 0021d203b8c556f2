//! One seed: its topic and source, the actions that it draws, and its checks at the end of each round.

use std::time::Duration;

use harness::http::{Client, Request};
use harness::{client, inbox, wait};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::Upheaval;
use super::book::{self, Entry, Partition};
use super::records::{ACCOUNTS, Content, Fate, Fault, Inbox, Record, SHAPES, Shape, account_id};
use super::reference::{Kind, Reference};
use crate::outbox::sources::metric;
use crate::outbox::support::SOON;

/// More than a source takes in one batch.
const BURST_RECORDS: usize = 1100;
const MAX_MESSAGES: u32 = 60;
/// Kafka compacts in the background, and may find nothing to remove.
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(1);
/// A codec, or how the batch's transaction ends.
const KAFKA_MODES: &[&str] = &[
    "none", "gzip", "snappy", "lz4", "zstd", "commit", "commit", "abort", "abort",
];

/// What the broker removes by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cleanup {
    Nothing,
    /// The oldest messages of a full stream. In Kafka, only [`Action::Expire`] does that.
    Retention,
    /// In NATS, a limit for each subject.
    Compaction,
    Both,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Produce,
    /// Makes a running source lag.
    Burst,
    Pause,
    Resume,
    /// Deletes the start of a partition, as retention does.
    Expire,
    AwaitCompaction,
    PurgeOtherSubject,
    PurgeOwnSubject,
    DeleteMessage,
    /// Deletes the source's consumer, and leaves no room for another until the round ends.
    OccupyConsumers,
}

const KAFKA_OPERATIONS: &[Action] = &[Action::Expire, Action::AwaitCompaction];
const NATS_OPERATIONS: &[Action] = &[
    Action::Expire,
    Action::PurgeOtherSubject,
    Action::PurgeOtherSubject,
    Action::PurgeOwnSubject,
    Action::DeleteMessage,
    Action::OccupyConsumers,
];

/// What a seed decides before the node starts.
#[derive(Debug)]
pub(super) struct Plan {
    seed: u64,
    kind: Kind,
    /// Also the name of the source.
    topic: String,
    inbox: Inbox,
    cleanup: Cleanup,
    partitions: usize,
}

impl Plan {
    /// Creates the seed's topic. Any twelve seeds in a row have each inbox with each cleanup.
    pub(super) fn create(seed: u64, reference: &Reference) -> Self {
        let inboxes = [Inbox::Decoded, Inbox::Events, Inbox::Plain];
        let cleanups = [
            Cleanup::Both,
            Cleanup::Nothing,
            Cleanup::Compaction,
            Cleanup::Retention,
        ];
        let plan = Self {
            seed,
            kind: reference.kind,
            topic: format!("seed-{seed}"),
            inbox: inboxes[(seed % 3) as usize],
            cleanup: cleanups[(seed % 4) as usize],
            partitions: match reference.kind {
                Kind::Kafka => StdRng::seed_from_u64(seed).random_range(1..=3),
                Kind::Nats => 1,
            },
        };
        let topic = json!({"partitions": plan.partitions, "config": plan.config()});
        reference.request("create", &plan.topic, topic);
        plan
    }

    fn compacts(&self) -> bool {
        matches!(self.cleanup, Cleanup::Compaction | Cleanup::Both)
    }

    fn config(&self) -> Value {
        let compacted = |policy: &str| json!({"cleanup.policy": policy, "segment.ms": 1, "min.cleanable.dirty.ratio": 0});
        match (self.kind, self.cleanup) {
            (Kind::Kafka, Cleanup::Nothing | Cleanup::Retention) => json!({}),
            (Kind::Kafka, Cleanup::Compaction) => compacted("compact"),
            (Kind::Kafka, Cleanup::Both) => compacted("compact,delete"),
            (Kind::Nats, cleanup) => {
                let mut config = json!({"max_consumers": 4});
                if self.compacts() {
                    config["max_msgs_per_subject"] =
                        json!(if cleanup == Cleanup::Both { 6 } else { 1 });
                }
                if matches!(cleanup, Cleanup::Retention | Cleanup::Both) {
                    config["max_msgs"] = MAX_MESSAGES.into();
                }
                config
            }
        }
    }

    /// The source's section.
    pub(super) fn source(&self, connection_keys: &str) -> String {
        let (topic, inbox) = (&self.topic, format!("{:?}", self.inbox).to_lowercase());
        let place = match self.kind {
            Kind::Kafka => format!("topic = {topic:?}"),
            Kind::Nats => format!("stream = {topic:?}\nsubjects = [\"{topic}.in.*\"]"),
        };
        format!("[sources.{topic}]\n{connection_keys}{place}\ninbox = {inbox:?}\n")
    }
}

/// Whether no message is parked, or waits for a parked one.
fn is_clear(status: &Value) -> bool {
    status["parked"] == 0 && status["blocked"].as_u64().unwrap_or(0) == 0
}

pub(super) struct Seed {
    plan: Plan,
    random: StdRng,
    reference: Reference,
    http: Client,
    partitions: Vec<Partition>,
    last_amount: i64,
    /// How many rounds have ended.
    round: usize,
    is_paused: bool,
    /// The counters `handled` and `ignored` at the round's start. After a kill, records are counted again.
    counted: Option<[usize; 2]>,
    steps: Vec<String>,
}

impl Seed {
    pub(super) fn new(plan: Plan, reference: Reference, http: Client) -> Self {
        Self {
            random: StdRng::seed_from_u64(plan.seed),
            partitions: (0..plan.partitions).map(|_| Partition::default()).collect(),
            plan,
            reference,
            http,
            last_amount: 0,
            round: 0,
            is_paused: false,
            counted: None,
            steps: Vec::new(),
        }
    }

    pub(super) fn inbox(&self) -> Inbox {
        self.plan.inbox
    }

    pub(super) fn accounts(&self) -> Vec<String> {
        Vec::from_iter((0..ACCOUNTS).map(|it| account_id(&self.plan.topic, it)))
    }

    /// A word for each record, which shows what the run has covered.
    pub(super) fn outcomes(&self) -> Vec<String> {
        let mut words = Vec::new();
        for partition in &self.partitions {
            words.extend(
                partition
                    .entries
                    .iter()
                    .map(|(offset, entry)| match entry.removal {
                        Some(_) if partition.is_in_gap(*offset) => "InGap".to_owned(),
                        Some(_) => "Removed".to_owned(),
                        None => format!("{:?}", entry.fate),
                    }),
            );
        }
        words
    }

    pub(super) fn describe_failure(&self, cause: &str) -> String {
        let (plan, steps) = (&self.plan, self.steps.join(", "));
        format!(
            "FAILED: PHALANX_SEED={} PHALANX_LEDGER_SEEDS=1: {cause}\n  {plan:?}\n  after {steps}",
            plan.seed
        )
    }

    /// Opens the accounts, and waits until the source has chosen where it starts.
    pub(super) fn begin(&mut self) {
        for account in self.accounts() {
            client::expect_success(&mut self.http, &client::open(&account));
        }
        self.catch_up();
        self.check_counters();
    }

    pub(super) fn note(&mut self, upheaval: Upheaval) {
        self.steps.push(format!("{upheaval:?}"));
        if matches!(upheaval, Upheaval::KillNode) {
            self.counted = None;
        }
        // A crash can move a stream's start back, and the next writes would hide that.
        if self.plan.kind == Kind::Nats {
            self.read_back();
        }
    }

    /// Writes and operates the topic. It ends with a write, so that an upheaval finds the source at work.
    pub(super) fn act(&mut self) {
        let operations = match self.plan.kind {
            Kind::Kafka => KAFKA_OPERATIONS,
            Kind::Nats => NATS_OPERATIONS,
        };
        if self.random.random_ratio(1, 2) {
            self.perform(if self.is_paused {
                Action::Resume
            } else {
                Action::Pause
            });
        }
        let is_burst = self.random.random_ratio(1, 24);
        self.perform(if is_burst {
            Action::Burst
        } else {
            Action::Produce
        });
        for _ in 0..self.random.random_range(0..=2_u8) {
            let operation = *operations.choose(&mut self.random).unwrap();
            self.perform(operation);
        }
        self.perform(Action::Produce);
    }

    fn perform(&mut self, action: Action) {
        let is_possible = match action {
            // Kafka refuses it, and in NATS nothing tells it from the limit for each subject.
            Action::Expire => self.plan.cleanup != Cleanup::Compaction,
            Action::AwaitCompaction => self.plan.compacts(),
            _ => true,
        };
        if !is_possible {
            return;
        }
        self.steps.push(format!("{action:?}"));
        let topic = self.plan.topic.clone();
        match action {
            Action::Produce => self.produce(false),
            Action::Burst => self.produce(true),
            Action::Pause => return self.set_paused(true),
            Action::Resume => return self.set_paused(false),
            Action::Expire => {
                let partition = self.random.random_range(0..self.partitions.len());
                if let Some(offset) = self.draw_offset(partition) {
                    self.request(
                        "truncate",
                        json!({"partition": partition, "before": offset + 1}),
                    );
                }
            }
            Action::AwaitCompaction => self.await_compaction(),
            Action::PurgeOtherSubject => {
                self.request("purge", json!({"subject": format!("{topic}.other")}));
            }
            Action::PurgeOwnSubject => {
                self.request("purge", json!({"subject": format!("{topic}.in.0")}));
            }
            Action::DeleteMessage => {
                if let Some(offset) = self.draw_offset(0) {
                    self.request("remove", json!({"offset": offset}));
                }
            }
            Action::OccupyConsumers => drop(self.request("occupy", json!({}))),
        }
        self.read_back();
    }

    fn request(&self, action: &str, arguments: Value) -> Value {
        self.reference.request(action, &self.plan.topic, arguments)
    }

    fn post(&mut self, action: &str) {
        let target = format!("/v1/sources/{}/{action}", self.plan.topic);
        client::expect_success(&mut self.http, &Request::new("POST", &target));
    }

    fn get(&mut self, suffix: &str) -> Value {
        let target = format!("/v1/sources/{}{suffix}", self.plan.topic);
        client::get(&mut self.http, &target)
    }

    /// An attempt that has timed out may have resumed the source. If that has stopped at a gap since, it refuses
    /// the next attempt.
    fn resume(&mut self) {
        let request = Request::new("POST", &format!("/v1/sources/{}/resume", self.plan.topic));
        let mut may_have_resumed = false;
        wait::until("the source is resumed", SOON, || {
            let answer = self.http.send_once(&request);
            if answer.status == 200 || (answer.status == 409 && may_have_resumed) {
                return Some(());
            }
            assert!(client::may_come_again(&answer), "{}", answer.text());
            may_have_resumed = true;
            None
        });
    }

    fn set_paused(&mut self, is_paused: bool) {
        match is_paused {
            true => self.post("pause"),
            false => self.resume(),
        }
        self.is_paused = is_paused;
        for entry in self
            .partitions
            .iter_mut()
            .flat_map(|it| it.entries.values_mut())
        {
            entry.is_unread = false;
        }
    }

    /// One of this round's records that the broker still has. It takes one draw, whatever the broker has removed.
    fn draw_offset(&mut self, partition: usize) -> Option<u64> {
        let (percent, partition) = (
            self.random.random_range(0..100),
            &self.partitions[partition],
        );
        let entries = partition
            .entries
            .range(partition.settled.max(partition.first)..);
        let offsets = Vec::from_iter(entries.filter(|it| it.1.removal.is_none()).map(|it| *it.0));
        offsets.get(offsets.len() * percent / 100).copied()
    }

    fn draw_record(&mut self, is_burst: bool) -> Record {
        let (plan, random) = (&self.plan, &mut self.random);
        // Most of a burst is cheap to handle, and it must not fill the list of parked messages.
        let is_filler = is_burst && random.random_ratio(9, 10);
        let shape = match is_filler || random.random_ratio(1, 4) {
            true => Shape::BinaryEvent,
            false => *SHAPES.choose(random).unwrap(),
        };
        let content = match random.random_range(0..8_u8) {
            0 if plan.kind == Kind::Nats => Content::OtherSubject,
            _ if is_filler => Content::Unknown,
            1 => Content::Unknown,
            2 => Content::Misdirected,
            _ => Content::Payment,
        };
        self.last_amount += 1;
        let place = (plan.kind, plan.topic.as_str(), plan.compacts());
        let mut record = Record::draw(random, place, (shape, content, self.last_amount));
        if content == Content::Payment
            && shape != Shape::EventWithoutData
            && random.random_ratio(1, 6)
        {
            let fault = *[Fault::Mapping, Fault::Command].choose(random).unwrap();
            record.fault = Some((fault, self.round));
        }
        record
    }

    fn produce(&mut self, is_burst: bool) {
        let (kind, partitions) = (self.plan.kind, self.partitions.len());
        let (mut batches, mut entries) = (Vec::new(), Vec::new());
        let count = if is_burst {
            1
        } else {
            self.random.random_range(1..=4_u8)
        };
        for _ in 0..count {
            let mode = match kind {
                Kind::Kafka => *KAFKA_MODES.choose(&mut self.random).unwrap(),
                Kind::Nats => "none",
            };
            let size = if is_burst {
                BURST_RECORDS
            } else {
                self.random.random_range(1..=10)
            };
            let mut records = Vec::new();
            for _ in 0..size {
                let record = self.draw_record(is_burst);
                let fate = match mode {
                    "abort" => Fate::Aborted,
                    _ => record.fate(kind, self.plan.inbox),
                };
                // A producer that has missed an acknowledgement sends the record again.
                let is_repeated = record.has_id && self.random.random_ratio(1, 8);
                for _ in 0..=u8::from(is_repeated) {
                    records.push(record.encode(
                        kind,
                        &self.plan.topic,
                        record.account % partitions,
                    ));
                    entries.push(Entry {
                        record: record.clone(),
                        fate,
                        removal: None,
                        is_unread: self.is_paused,
                        skipped: None,
                    });
                }
            }
            batches.push(json!({"mode": mode, "records": records}));
        }
        let offsets = self.request("send", json!({"batches": batches}));
        let offsets: Vec<u64> = serde_json::from_value(offsets).unwrap();
        assert_eq!(offsets.len(), entries.len());
        for (offset, entry) in offsets.into_iter().zip(entries) {
            let partition = &mut self.partitions[entry.record.account % partitions];
            let earlier = partition.entries.insert(offset, entry);
            assert!(earlier.is_none(), "the broker has reused offset {offset}");
        }
    }

    fn await_compaction(&mut self) {
        wait::poll(COMPACTION_TIMEOUT, || {
            self.read_back();
            let partitions = self.partitions.iter();
            let mut entries = partitions.flat_map(|it| it.entries.range(it.settled..));
            entries.any(|it| it.1.removal.is_some()).then_some(())
        });
    }

    /// Asks the reference which of this round's records the broker still has.
    fn read_back(&mut self) {
        let cleanup = self.plan.cleanup;
        for (number, partition) in self.partitions.iter_mut().enumerate() {
            let reading = self
                .reference
                .read(&self.plan.topic, number, partition.settled);
            partition.compare(&reading, |entry| match cleanup {
                Cleanup::Nothing | Cleanup::Retention => true,
                Cleanup::Compaction => false,
                // A running source may have passed a compacted record before retention reached its offset.
                Cleanup::Both => entry.is_unread,
            });
        }
    }

    /// Lets the source read to the end.
    pub(super) fn catch_up(&mut self) {
        self.steps.push("CatchUp".to_owned());
        if self.plan.kind == Kind::Nats {
            self.request("vacate", json!({}));
        }
        if self.is_paused {
            self.set_paused(false);
        }
        let (mut status, mut audited) = (Value::Null, Vec::new());
        let settled = wait::poll(SOON, || {
            status = self.get("");
            let partitions = status["partitions"].as_array().unwrap();
            let offsets =
                Vec::from_iter(partitions.iter().map(|it| it["offset"].as_u64().unwrap()));
            if partitions.iter().any(|it| it["has_gap"] == true) {
                self.accept_gap(&offsets, &status);
            }
            if status["state"] != "running" || status["lag"] != 0 {
                return None;
            }
            // The lag may not include the newest records yet, but the offsets must be true at any time.
            if offsets != audited {
                match is_clear(&status) {
                    true => self.audit(&offsets),
                    // Kafka may have written a transaction's marker since the last reading.
                    false => self.read_back(),
                }
                audited.clone_from(&offsets);
            }
            let ends = self.partitions.iter().map(|it| it.end);
            ends.eq(offsets).then_some(())
        });
        let ends = Vec::from_iter(self.partitions.iter().map(|it| it.end));
        assert!(
            settled.is_some(),
            "the broker ends at {ends:?}, but the status stays {status}"
        );
    }

    /// Resolves the parked records, now that the round's faults are mended, and checks the ledger.
    pub(super) fn settle(&mut self) {
        self.steps.push("Settle".to_owned());
        let mut status = Value::Null;
        let cleared = wait::poll(SOON, || {
            for parked in self.get("/parked")["parked"].as_array().unwrap() {
                self.resolve(parked);
            }
            status = self.get("");
            is_clear(&status).then_some(())
        });
        assert!(cleared.is_some(), "the status stays {status}");
        let ends = Vec::from_iter(self.partitions.iter().map(|it| it.end));
        self.audit(&ends);
        self.check_counters();
        self.round += 1;
        for partition in &mut self.partitions {
            partition.settled = partition.end;
        }
    }

    /// Retries a faulty payment, and skips any other record. The audit judges each skip.
    fn resolve(&mut self, parked: &Value) {
        let (id, reason) = (
            parked["id"].as_str().unwrap(),
            parked["reason"].as_str().unwrap(),
        );
        let number = |field: &str| parked[field].as_u64().unwrap();
        let (partition, offset) = (number("partition") as usize, number("offset"));
        let entry = &self.partitions[partition].entries[&offset];
        if entry.fate == Fate::Applied && entry.record.fault.is_some() {
            let target = format!("/v1/sources/{}/parked/{id}/retry", self.plan.topic);
            let answer = self.http.send(&Request::new("POST", &target));
            // An attempt that has timed out may have handled it.
            if matches!(answer.status, 200 | 404) || answer.text().contains("it must follow") {
                return;
            }
            assert!(
                answer.text().contains("can only be skipped"),
                "{}",
                answer.text()
            );
        }
        self.post(&format!("parked/{id}/skip"));
        let entry = self.partitions[partition].entries.get_mut(&offset).unwrap();
        entry.skipped = Some(reason.to_owned());
    }

    fn accept_gap(&mut self, offsets: &[u64], status: &Value) {
        self.steps.push("AcceptGap".to_owned());
        let mut is_justified = false;
        for (partition, &offset) in self.partitions.iter_mut().zip(offsets) {
            is_justified |= offset < partition.first;
            partition.gaps.push(offset..partition.first);
        }
        assert!(
            is_justified && self.plan.cleanup != Cleanup::Compaction,
            "retention has taken nothing unread, but the source has stopped: {status}"
        );
        self.post("resume?accept_gap=true");
    }

    fn audit(&mut self, offsets: &[u64]) {
        let accounts = self.accounts();
        let deposits = Vec::from_iter(accounts.iter().map(|it| inbox::amounts(&mut self.http, it)));
        // This comes last, because Kafka may have compacted a record just before the source got there.
        self.read_back();
        book::audit(&self.partitions, offsets, &deposits);
    }

    /// Only the counters tell rejected, ignored and filtered records from lost ones, and from each other.
    fn check_counters(&mut self) {
        let outcomes: [(&str, &[Fate]); 2] = [
            ("handled", &[Fate::Applied, Fate::Rejected]),
            ("ignored", &[Fate::Ignored]),
        ];
        let counted = outcomes.map(|(outcome, _)| {
            let labels = format!("source=\"{}\",outcome=\"{outcome}\"", self.plan.topic);
            let series = format!("phalanx_source_messages_total{{{labels}}}");
            metric(&mut self.http, &series).expect("a counter") as usize
        });
        let Some(before) = self.counted.replace(counted) else {
            return;
        };
        for (index, (outcome, fates)) in outcomes.into_iter().enumerate() {
            let counts = self.partitions.iter().map(|it| it.count(fates));
            let (least, most) = counts.fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
            let found = counted[index] - before[index];
            assert!(
                (least..=most).contains(&found),
                "the source has {outcome} {found} records in this round, instead of {least} to {most}"
            );
        }
    }
}
