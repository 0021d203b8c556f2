//! Test doubles for the ports, and a one-shard command model around them.
//!
//! The journal is in memory. Tests can delay its index and the replicator's commits. Neither fails by itself.

#![allow(
    dead_code,
    missing_docs,
    unreachable_pub,
    clippy::unwrap_used,
    clippy::panic,
    reason = "shared with the node's unit tests, which use a part of it"
)]

mod doubles;
pub mod tally;

use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Accepted, Answer, CommandRequest, FailureKind};
use phalanx_actors::runtime::admission::{Admission, AdmissionLimits};
use phalanx_actors::runtime::model::TypeRegistry;
use phalanx_actors::runtime::passivation;
use phalanx_actors::runtime::sequencer::SequencerLimits;
use phalanx_actors::runtime::shard::ShardHandle;
use phalanx_actors::runtime::shard_term::{ResidencyLimits, Services};
use phalanx_actors::{Aggregate, CommandModel};
use tokio::task::JoinHandle;

pub use self::doubles::{ManualClock, MemoryJournal, ScriptedReplicator};
pub use self::tally::Tally;

pub struct Options {
    pub residency: ResidencyLimits,
    pub admission: AdmissionLimits,
    pub sequencer: SequencerLimits,
    pub state_cache_bytes: usize,
    pub max_resident_bytes: usize,
    pub is_standby: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            residency: ResidencyLimits {
                max_resident: 1000,
                idle_ns: u64::MAX,
                snapshot_every_events: 1000,
                max_record_bytes: 16 << 20,
                snapshot_on_passivation_events: 1000,
                max_concurrent_activations: 8,
            },
            admission: AdmissionLimits {
                node_requests: 10_000,
                node_bytes: 1 << 24,
                shard_requests: 10_000,
                aggregate_requests: 10_000,
            },
            sequencer: SequencerLimits {
                batch_commands: 4,
                batch_bytes: 1 << 20,
                proposals_in_flight: 2,
            },
            state_cache_bytes: 0,
            max_resident_bytes: usize::MAX,
            is_standby: false,
        }
    }
}

pub struct World {
    pub journal: Arc<MemoryJournal>,
    pub replicator: Arc<ScriptedReplicator>,
    pub clock: Arc<ManualClock>,
    pub services: Arc<Services>,
    pub shard: ShardHandle,
    pub model: CommandModel,
}

impl World {
    /// A shard that serves in term 1.
    pub async fn new(options: Options) -> Self {
        Self::on(Arc::default(), options).await
    }

    /// Like `new`, on an existing journal.
    pub async fn on(journal: Arc<MemoryJournal>, options: Options) -> Self {
        let world = Self::as_node(1, journal, options).await;
        world.lead(1).await;
        world
    }

    /// A node that is not a leader yet.
    pub async fn as_node(node: u64, journal: Arc<MemoryJournal>, options: Options) -> Self {
        Self::build_of::<Tally>(node, journal, options).await
    }

    /// Like `on`, but with `A` in place of `Tally`.
    pub async fn of<A: Aggregate>(journal: Arc<MemoryJournal>) -> Self {
        let world = Self::build_of::<A>(1, journal, Options::default()).await;
        world.lead(1).await;
        world
    }

    pub async fn build_of<A: Aggregate>(
        node: u64,
        journal: Arc<MemoryJournal>,
        options: Options,
    ) -> Self {
        let clock = Arc::new(ManualClock::default());
        let replicator = Arc::new(ScriptedReplicator::new(Arc::clone(&journal)));
        let services = Services::new(
            Arc::clone(&journal) as _,
            Arc::clone(&clock) as _,
            options.residency,
            Admission::new(options.admission),
        );
        let services = Arc::new(
            services
                .with_standby(Arc::new(options.is_standby.into()))
                .with_state_cache(options.state_cache_bytes)
                .with_max_resident_bytes(options.max_resident_bytes),
        );
        let shard = ShardHandle::start(
            0,
            Arc::clone(&services),
            Arc::clone(&replicator) as _,
            options.sequencer,
        )
        .await
        .unwrap();
        let mut types = TypeRegistry::default();
        types.register::<A>().unwrap();
        let model = CommandModel::new(
            node,
            types,
            vec![shard.clone()],
            Arc::clone(&services),
            node,
        );
        Self {
            journal,
            replicator,
            clock,
            services,
            shard,
            model,
        }
    }

    /// Becomes the leader in `term`, and waits until the shard serves.
    pub async fn lead(&self, term: u64) {
        self.replicator.set_term(term);
        self.shard.lead(term, self.journal.last_position());
        eventually(|| self.shard.serving().is_some_and(|i| i.term() == term)).await;
    }

    /// Resumes serving whenever the shard abandons its term, as a Raft group does.
    pub fn resume_abandoned_terms(&self) {
        let (shard, journal) = (self.shard.clone(), Arc::clone(&self.journal));
        let replicator = Arc::clone(&self.replicator);
        tokio::spawn(async move {
            loop {
                shard.abandoned().await;
                shard.lead_again(replicator.term(), journal.last_position());
            }
        });
    }

    pub async fn step_down(&self) {
        self.shard.step_down();
        eventually(|| self.shard.serving().is_none()).await;
    }

    /// Passivates every idle aggregate. Requires `idle_ns = 1`.
    pub async fn passivate_idle(&self) {
        self.clock.advance_monotonic();
        let task = self.start_passivation();
        eventually(|| self.services.resident() == 0).await;
        task.abort();
    }

    pub fn start_passivation(&self) -> JoinHandle<()> {
        let shards = vec![self.shard.clone()];
        tokio::spawn(passivation::run(Arc::clone(&self.services), shards))
    }

    /// Sends a command in a background task.
    pub fn send(&self, id: &str, request: CommandRequest) -> JoinHandle<Answer> {
        let (model, stream) = (self.model.clone(), stream(id));
        tokio::spawn(async move { model.command(stream, request).await })
    }

    pub fn send_read(&self, id: &str) -> JoinHandle<Answer> {
        let (model, stream) = (self.model.clone(), stream(id));
        tokio::spawn(async move { model.read(stream).await })
    }

    pub async fn ask(&self, id: &str, request: CommandRequest) -> Answer {
        soon(self.send(id, request)).await
    }

    /// The state's total.
    pub async fn total(&self, id: &str) -> i64 {
        match soon(self.send_read(id)).await {
            Answer::State(view) => {
                let json: serde_json::Value = serde_json::from_str(view.state.get()).unwrap();
                json["total"].as_i64().unwrap()
            }
            other => panic!("{other:?}"),
        }
    }
}

pub fn stream(id: &str) -> StreamName {
    StreamName::new("tally", id).unwrap()
}

/// A command with a body and nothing special.
pub fn command(name: &str, body: &str) -> CommandRequest {
    CommandRequest::new(name, body.to_owned())
}

pub fn add(amount: i64) -> CommandRequest {
    command("Add", &format!(r#"{{"amount":{amount}}}"#))
}

pub fn take(amount: i64) -> CommandRequest {
    command("Take", &format!(r#"{{"amount":{amount}}}"#))
}

pub fn with_key(key: &str, request: CommandRequest) -> CommandRequest {
    CommandRequest {
        idempotency_key: Some(key.to_owned()),
        ..request
    }
}

pub fn dry_run(request: CommandRequest) -> CommandRequest {
    CommandRequest {
        dry_run: true,
        ..request
    }
}

#[track_caller]
pub fn accepted(answer: Answer) -> Accepted {
    match answer {
        Answer::Accepted(accepted) => accepted,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
pub fn failed(answer: Answer) -> FailureKind {
    match answer {
        Answer::Failed(failure) => failure.kind,
        other => panic!("{other:?}"),
    }
}

/// Polls until `holds` is true, with a generous timeout.
pub async fn eventually(mut holds: impl FnMut() -> bool) {
    for _ in 0..60_000 {
        if holds() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    panic!("it never happened");
}

pub async fn soon<T>(task: JoinHandle<T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), task)
        .await
        .unwrap()
        .unwrap()
}

/// Lets every other task run until it waits.
pub async fn settle() {
    for _ in 0..200 {
        tokio::task::yield_now().await;
    }
}
