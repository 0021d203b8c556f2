//! Unique values: clients whose profiles race for a few names, swap them, give them up and are erased.
//!
//! The check finds the request of each record by its idempotency key, and takes the names from there.

mod backup;
pub(crate) mod profile;
pub(crate) mod stages;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use harness::unique::history::{self, Operation, Outcome, Streams, Verdict, Write};
use parking_lot::Mutex;
use phalanx_actors::format::erasure::is_shortened;
use phalanx_actors::format::record::{Record, RecordView};
use phalanx_actors::hidden::{PASSES_TYPE, UNIQUE_TYPE};
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::request::{Answer, FailureKind};
use phalanx_actors::runtime::transaction::{TransactionAnswer, TransactionEnvelope};
use phalanx_actors::unique::VALUE_TAKEN;
use phalanx_cluster::routing::Router;
use phalanx_journal::LogEntry;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::checks::records;
use crate::clients::{ClientContext, is_not_applied};
use crate::effects::request;
use crate::originals::Originals;
use crate::seeded_rng::{SeededRng, Trace};
use crate::world::World;

const NAMES: [&str; 4] = ["ada", "alan", "edsger", "grace"];
/// These cover all shards if there are two or three.
const PARTITIONS: [&str; 3] = ["red", "green", "cyan"];
/// Profiles in use at a time. Slots `n` and `n ^ 1` share a partition.
const SLOTS: usize = 2 * PARTITIONS.len();
/// With this variable set, a name is unique only within its profile, which the check must notice.
pub(crate) const PRIVATE_NAMES: &str = "PHALANX_PRIVATE_NAMES";
/// If this variable is set, the deployment changes the unique values without a backfill pass.
pub(crate) const SKIP_PASS: &str = "PHALANX_SKIP_PASS";
/// If this variable is set, the restore keeps records whose dependencies are lost.
pub(crate) const SKIP_CUT: &str = "PHALANX_SKIP_CUT";
/// The time in which a healthy cluster must have freed all names.
const FREED_WITHIN: Duration = Duration::from_secs(60);

/// Whether the stream is one of this workload, or of its claims.
pub(crate) fn owns(stream: &StreamName) -> bool {
    [profile::TYPE, UNIQUE_TYPE, PASSES_TYPE].contains(&stream.aggregate_type())
}

/// Everything that these clients did.
#[derive(Debug, Default)]
pub(crate) struct UniqueHistory {
    moment: u64,
    operations: Vec<Operation>,
    /// How often each slot's profile was replaced for an erasure.
    generations: [u32; SLOTS],
    /// Each profile's names by its last reply. They only guide the choice of requests.
    names: BTreeMap<String, Vec<String>>,
}

impl UniqueHistory {
    fn next_moment(&mut self) -> u64 {
        self.moment += 1;
        self.moment
    }

    fn profile_in(&self, slot: usize) -> Write {
        let id = format!("{}!{slot}-{}", PARTITIONS[slot / 2], self.generations[slot]);
        let names = self.names.get(&id).cloned().unwrap_or_default();
        (id, names)
    }

    /// Compares the answers with the logs.
    pub(crate) fn check(
        &self,
        trace: &Trace,
        logs: &BTreeMap<ShardId, Vec<LogEntry>>,
        originals: &Originals,
    ) -> Verdict {
        let mut streams = Streams::new();
        for (shard, log) in logs {
            add_keys(&mut streams, *shard, records(log), originals);
        }
        let mut verdict = history::check(&self.operations, &streams);
        for violation in verdict.violations.drain(..) {
            trace.violated(violation);
        }
        verdict
    }

    /// Forgets the requests of which a restore has kept no record.
    fn rewind(&mut self, kept: &[Vec<Record>], originals: &Originals) {
        let mut streams = Streams::new();
        for (shard, log) in (0..).zip(kept) {
            add_keys(&mut streams, shard, log.iter(), originals);
        }
        let keys: BTreeSet<String> = streams.into_values().flatten().collect();
        self.operations.retain(|it| keys.contains(&it.key));
        self.names.clear();
        for operation in &self.operations {
            self.names.extend(operation.writes.iter().cloned());
        }
    }
}

/// Adds the keys of a shard's profiles, also those that a purge has removed.
fn add_keys<'a>(
    streams: &mut Streams,
    shard: ShardId,
    log: impl Iterator<Item = &'a Record>,
    originals: &Originals,
) {
    for record in log.filter(|it| it.stream.aggregate_type() == profile::TYPE) {
        let keyed = match is_shortened(record) {
            true => originals.of(shard, record),
            false => record.clone(),
        };
        let key = RecordView::open(&keyed.bytes).unwrap().head.key.to_owned();
        let id = record.stream.id().to_owned();
        streams.entry(id).or_default().push(key);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Command,
    DryRun,
    Transaction,
    Erasure,
}

/// Sends pairs of requests that race each other.
pub(crate) struct Client {
    rng: SeededRng,
    context: Arc<ClientContext>,
    unique_history: Arc<Mutex<UniqueHistory>>,
}

impl Client {
    pub(crate) fn new(world: &World) -> Self {
        Self {
            rng: world.rng.fork(),
            context: Arc::clone(&world.context),
            unique_history: Arc::clone(&world.unique_history),
        }
    }

    /// Works until `context.closing` is set.
    pub(crate) async fn run(self) {
        while !self.context.closing.load(Ordering::SeqCst) {
            sleep(self.rng.millis(1, 400)).await;
            Box::pin(self.race()).await;
        }
    }

    /// Clears every profile's names and checks that all can be claimed again, despite claims left by
    /// faults.
    pub(crate) async fn probe(&self) {
        let deadline = Instant::now() + FREED_WITHIN;
        let operations = self.unique_history.lock().operations.clone();
        let writes = operations.into_iter().flat_map(|it| it.writes);
        let ids: BTreeSet<String> = writes.map(|(id, _)| id).collect();
        let all = [("heir".to_owned(), NAMES.map(String::from).to_vec())];
        while Instant::now() < deadline {
            for id in &ids {
                self.rename(id, &[]).await;
            }
            if Box::pin(self.attempt(Form::DryRun, &all, "probe")).await == Ok(Outcome::Stored) {
                return;
            }
            sleep(Duration::from_millis(100)).await;
        }
        self.context
            .trace
            .violated("names that nobody has stay taken".to_owned());
    }

    /// One profile acts, while a rival asks for its names.
    async fn race(&self) {
        let rng = &self.rng;
        let slot = self.slot();
        let [
            (id, names),
            (sibling, mut sibling_names),
            (rival, rival_names),
        ] = [slot, slot ^ 1, self.slot()].map(|it| self.unique_history.lock().profile_in(it));
        let mut wanted = names.clone();
        if wanted.is_empty() {
            wanted.extend((0..rng.between(1, 2)).map(|_| String::from(*rng.pick(&NAMES))));
            wanted.dedup();
        }
        sibling_names.retain(|it| !names.contains(it));
        let choice = rng.between(0, 9);
        let is_erasure = choice == 9 && !names.is_empty();
        // Replaced at once, because the reply to a second erasure would be that of the first.
        self.unique_history.lock().generations[slot] += u32::from(is_erasure);
        let act = async {
            match choice {
                _ if is_erasure => {
                    self.ask(Form::Erasure, vec![(id.clone(), Vec::new())])
                        .await
                }
                0..=2 => {
                    let swap = vec![(id.clone(), sibling_names), (sibling, names.clone())];
                    self.ask(Form::Transaction, swap).await;
                }
                _ if names.is_empty() => self.rename(&id, &wanted).await,
                3 | 4 => self.rename(&id, &rival_names).await,
                5 | 6 => self.rename(&id, &[]).await,
                _ => {
                    self.rename(&id, &[]).await;
                    self.rename(&id, &wanted).await;
                }
            }
        };
        let contend = async {
            sleep(rng.micros(0, *rng.pick(&[0, 3_000, 30_000]))).await;
            self.rename(&rival, &wanted).await;
        };
        tokio::join!(Box::pin(act), Box::pin(contend));
    }

    fn slot(&self) -> usize {
        usize::try_from(self.rng.between(0, SLOTS as u64 - 1)).unwrap()
    }

    async fn rename(&self, id: &str, names: &[String]) {
        self.ask(Form::Command, vec![(id.to_owned(), names.to_vec())])
            .await;
    }

    /// Sends one request a few times, until it is decided, and records it.
    async fn ask(&self, form: Form, writes: Vec<Write>) {
        let began = self.unique_history.lock().next_moment();
        let key = format!("u-{began}");
        let mut outcome = Outcome::NotStored;
        for _ in 0..4 {
            let result = Box::pin(self.attempt(form, &writes, &key)).await;
            let (Ok(heard) | Err(heard)) = result;
            // An attempt in doubt may still be stored after a refusal.
            if outcome != Outcome::Unknown || heard == Outcome::Stored {
                outcome = heard;
            }
            if result.is_ok() {
                break;
            }
            sleep(self.rng.millis(1, 200)).await;
        }
        let mut unique_history = self.unique_history.lock();
        if outcome == Outcome::Stored {
            unique_history.names.extend(writes.iter().cloned());
        }
        let ended = unique_history.next_moment();
        unique_history.operations.push(Operation {
            key,
            writes,
            began,
            ended,
            outcome,
        });
    }

    /// `Err` if it is worth another attempt.
    async fn attempt(&self, form: Form, writes: &[Write], key: &str) -> Result<Outcome, Outcome> {
        let (endpoints, trace) = (self.context.endpoints.all(), &self.context.trace);
        if endpoints.is_empty() {
            return Err(Outcome::NotStored);
        }
        let endpoint = self.rng.pick(&endpoints);
        let (mut gone, within) = (endpoint.gone.clone(), self.rng.millis(300, 5_000));
        let answer = tokio::select! {
            biased;
            _ = gone.wait_for(|gone| *gone) => None,
            answer = Box::pin(send(&endpoint.router, form, writes, key, within)) => Some(answer),
            () = sleep(within + Duration::from_secs(1)) => None,
        };
        let result = match answer {
            None => Err(Outcome::Unknown),
            Some(Answer::Accepted(_)) => Ok(Outcome::Stored),
            Some(Answer::Rejected { code, .. }) if code == VALUE_TAKEN => Ok(Outcome::Taken),
            // An erasure hides the replies to earlier attempts.
            Some(Answer::Failed(it)) if it.is_erased() => Ok(Outcome::Unknown),
            Some(Answer::Failed(it)) if is_not_applied(it.kind) => Err(Outcome::NotStored),
            Some(Answer::Failed(it)) if it.kind == FailureKind::OutcomeUnknown => {
                Err(Outcome::Unknown)
            }
            Some(other) => {
                trace.violated(format!("{key} is answered {other:?}"));
                Ok(Outcome::Unknown)
            }
        };
        trace.note(&format!(
            "{key}, {form:?} {writes:?} at node {}: {result:?}",
            endpoint.node
        ));
        result
    }
}

async fn send(
    router: &Router,
    form: Form,
    writes: &[Write],
    key: &str,
    within: Duration,
) -> Answer {
    let (id, names) = &writes[0];
    let stream = StreamName::new(profile::TYPE, id).unwrap();
    let mut command = request(
        "Rename",
        json!({"names": names}).to_string(),
        key.to_owned(),
    );
    command.dry_run = form == Form::DryRun;
    match form {
        Form::Command | Form::DryRun => Box::pin(router.submit(&stream, &command, within))
            .await
            .unwrap_or_else(Answer::Failed),
        Form::Erasure => Box::pin(router.submit(&stream, &command.into_erasure(), within))
            .await
            .unwrap_or_else(Answer::Failed),
        Form::Transaction => {
            let items: Vec<Value> = writes.iter().map(item).collect();
            let list = request("", json!({"commands": items}).to_string(), key.to_owned());
            let list = TransactionEnvelope::new(list);
            let answer = Box::pin(router.transact(&list, within)).await;
            match answer.unwrap_or_else(TransactionAnswer::Failed) {
                TransactionAnswer::Accepted { mut results, .. } => {
                    Answer::Accepted(results.remove(0))
                }
                TransactionAnswer::Aborted { answer, .. } => answer,
                TransactionAnswer::Failed(failure) => Answer::Failed(failure),
                other => panic!("{key} is answered {other:?}"),
            }
        }
    }
}

fn item((id, names): &Write) -> Value {
    json!({"aggregate_type": profile::TYPE, "aggregate_id": id, "command": "Rename", "body": {"names": names}})
}
