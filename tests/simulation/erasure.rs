//! A client that stores marker texts in `Person` aggregates, erases most of them, starts purges and polls their status.
//!
//! It uses aggregates of its own. Whenever a status says `purged`, it searches the disks at once, also those of nodes
//! that are down. `checks` compares the logs with what it was told.

pub(crate) mod checks;
pub(crate) mod person;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_actors::Aggregate as _;
use phalanx_actors::format::erasure::ERASE_COMMAND;
use phalanx_actors::format::schedule_id;
use phalanx_actors::hidden::{PURGE_REQUEST_TYPE, SCHEDULE_TYPE};
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::ports::Clock as _;
use phalanx_actors::request::{Accepted, Answer, CommandRequest, FailureKind};
use phalanx_answers::erasure::PurgeProgress;
use phalanx_cluster::routing::Router;
use phalanx_erasure::{progress, purge_now, status};
use phalanx_journal::MemoryDisk;
use phalanx_net::NodeId;
use serde_json::json;
use tokio::time::{Instant, sleep};

use self::person::{Person, Step};
use crate::clients::{ClientContext, is_not_applied};
use crate::effects::{request, schedule_body};
use crate::node::{Node, SimulatedClock};
use crate::seeded_rng::{SeededRng, Trace};
use crate::world::World;

/// The person who talks to all others, and is never erased.
const WITNESS: &str = "witness";
/// Ends the id of a person's schedule.
const SCHEDULE_SUFFIX: &str = "person";
/// With this variable set, the witness keeps a copy of each text, which the search must find.
pub(crate) const COPY_TEXTS: &str = "PHALANX_COPY_TEXTS";
const TIMEOUT: Duration = Duration::from_secs(2);
/// The time in which a healthy cluster must have purged everything.
const PURGED_WITHIN: Duration = Duration::from_secs(90);
const DAY_US: u64 = 86_400_000_000;

/// Whether the stream is one of this workload, or of the purge.
pub(crate) fn owns(stream: &StreamName) -> bool {
    match stream.aggregate_type() {
        SCHEDULE_TYPE => stream.id().ends_with(SCHEDULE_SUFFIX),
        kind => kind == Person::TYPE || kind == PURGE_REQUEST_TYPE,
    }
}

fn person_named(id: &str) -> StreamName {
    StreamName::new(Person::TYPE, id).unwrap()
}

fn schedule_of(person: &StreamName) -> StreamName {
    let id = schedule_id::beside(person, SCHEDULE_SUFFIX);
    StreamName::new(SCHEDULE_TYPE, &id).unwrap()
}

/// No marker is part of another.
fn marker(person: &StreamName) -> String {
    format!("<secret of {}>", person.id())
}

/// A command that was acknowledged.
#[derive(Debug)]
struct Stored {
    key: String,
    /// `None` for a schedule or an erasure.
    step: Option<Step>,
    reply: Accepted,
}

/// Everything that this client did, and the disks that it searches.
#[derive(Debug)]
pub(crate) struct Register {
    disks: Vec<(NodeId, MemoryDisk)>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    stored: Vec<Stored>,
    /// Persons whose erasure was sent, whatever the answer.
    requested: BTreeSet<StreamName>,
    /// Erased persons not yet reported as `purged`, oldest first.
    unconfirmed: VecDeque<StreamName>,
    /// No purge reaches the disk of a removed member.
    leaving: Option<NodeId>,
    /// Purges started during the faults. `confirmed` counts the persons reported as purged in that time.
    purges: u32,
    confirmed: u32,
}

impl Register {
    pub(crate) fn new(nodes: &[Node]) -> Arc<Self> {
        Arc::new(Self {
            disks: nodes.iter().map(|node| (node.id, node.disk())).collect(),
            state: Mutex::default(),
        })
    }

    /// Notes that a node may stop being a member.
    pub(crate) fn note_leaving(&self, node: NodeId) {
        self.state.lock().leaving = Some(node);
    }

    /// The first member whose disk holds the person's text.
    fn holder(&self, person: &StreamName) -> Option<NodeId> {
        let (leaving, marker) = (self.state.lock().leaving, marker(person));
        let mut members = self.disks.iter().filter(|(node, _)| Some(*node) != leaving);
        let found = members.find(|(_, disk)| disk.contains(marker.as_bytes()));
        found.map(|(node, _)| *node)
    }

    fn expect_gone(&self, trace: &Trace, person: &StreamName) {
        if let Some(node) = self.holder(person) {
            trace.violated(format!("a purged text is left: {person} on node {node}"));
        }
    }
}

/// Sends the commands, erasures and purges.
pub(crate) struct Client {
    rng: SeededRng,
    context: Arc<ClientContext>,
    clock: Arc<SimulatedClock>,
    register: Arc<Register>,
}

impl Client {
    pub(crate) fn new(world: &World) -> Self {
        Self {
            rng: world.rng.fork(),
            context: Arc::clone(&world.context),
            clock: Arc::clone(&world.clock),
            register: Arc::clone(&world.register),
        }
    }

    /// Works until `context.closing` is set.
    pub(crate) async fn run(self) {
        tokio::join!(Box::pin(self.fill_and_erase()), Box::pin(self.purge()));
    }

    async fn fill_and_erase(&self) -> Option<()> {
        for number in 1_u32.. {
            let person = person_named(&format!("p{number}"));
            Box::pin(self.fill(&person)).await?;
            if self.rng.happens(0.8) {
                Box::pin(self.erase(&person)).await?;
            }
            sleep(self.rng.millis(1, 800)).await;
        }
        None
    }

    /// Each command is decided before the next is sent, so that no schedule races with the erasure.
    async fn fill(&self, person: &StreamName) -> Option<()> {
        let (rng, text) = (&self.rng, marker(person));
        let write = |person: &StreamName| Step::Write {
            text: marker(person),
        };
        for _ in 0..rng.between(1, 5) {
            self.take(person, write(person)).await?;
        }
        if self.register.holder(person).is_none() {
            let what = format!("the search does not find the text of {person}");
            self.context.trace.violated(what);
        }
        if std::env::var_os(COPY_TEXTS).is_some() {
            self.take(&person_named(WITNESS), write(person)).await?;
        }
        if rng.happens(0.3) {
            let dependant = format!("{}-dependant", person.id());
            let stream = person_named(&dependant);
            self.take(&stream, write(&stream)).await?;
            self.take(person, Step::Adopt { dependant }).await?;
        }
        if rng.happens(0.4) {
            let due_us = self.clock.now().as_microsecond() + self.delay_us();
            let text = text.clone();
            self.take(person, Step::Remind { text, due_us }).await?;
        }
        if rng.happens(0.4) {
            let body = schedule_body(person, "Write", &json!({"text": text}), self.delay_us());
            let schedule = self.request("Schedule", body.to_string());
            self.store(&schedule_of(person), &schedule, None).await?;
        }
        if rng.happens(0.5) {
            let to = WITNESS.to_owned();
            self.take(person, Step::Tell { to, text }).await?;
        }
        Some(())
    }

    /// A delay that ends around the erasure, or a day later.
    fn delay_us(&self) -> i64 {
        let soon_us = self.rng.between(0, 1_000_000);
        (soon_us + u64::from(self.rng.happens(0.5)) * DAY_US).cast_signed()
    }

    async fn erase(&self, person: &StreamName) -> Option<()> {
        // Sometimes leaves an effect in flight during the erasure.
        self.call_on(person).await?;
        (self.register.state.lock().requested).insert(person.clone());
        let erasure = self.request(ERASE_COMMAND, String::new());
        self.store(person, &erasure, None).await?;
        (self.register.state.lock().unconfirmed).push_back(person.clone());

        let read = |router: Router| async move {
            let (answer, _) = router.read_fresh(person, TIMEOUT).await;
            answer.unwrap_or_else(Answer::Failed)
        };
        let read = self.through_any(read).await;
        let write = self.request("Write", json!({"text": marker(person)}).to_string());
        let written = self.send(person, &write).await;
        for answer in [read, written].into_iter().flatten() {
            if !matches!(answer, Answer::Failed(_)) {
                let what = format!("{person} is erased, and answers {answer:?}");
                self.context.trace.violated(what);
            }
        }
        self.call_on(person).await
    }

    /// Sometimes has the witness send the person a command.
    async fn call_on(&self, person: &StreamName) -> Option<()> {
        if self.rng.happens(0.6) {
            return Some(());
        }
        let tell = Step::Tell {
            to: person.id().to_owned(),
            text: String::new(),
        };
        self.take(&person_named(WITNESS), tell).await
    }

    /// Starts purges, and searches the disks for what is said to be purged.
    async fn purge(&self) {
        let (register, trace) = (&self.register, &self.context.trace);
        while !self.is_closing() {
            sleep(self.rng.millis(100, 1_000)).await;
            if self.rng.happens(0.5) {
                let start = |router: Router| async move { purge_now(&router, TIMEOUT).await.ok() };
                let waiting = self.through_any(start).await.flatten();
                trace.note(&format!("a purge starts for {waiting:?} aggregates"));
                register.state.lock().purges += u32::from(waiting > Some(0));
            }
            let oldest = register.state.lock().unconfirmed.front().cloned();
            let Some(person) = &oldest else {
                continue;
            };
            let ask = |router: Router| async move { status(&router, person, TIMEOUT).await.ok() };
            let answer = self.through_any(ask).await.flatten();
            trace.note(&format!("the erasure of {person}: {answer:?}"));
            match answer {
                Some(None) => trace.violated(format!("{person} is erased, and has no status")),
                Some(Some(status)) if status.waiting_for.is_empty() => {
                    register.expect_gone(trace, person);
                    let mut state = register.state.lock();
                    state.unconfirmed.pop_front();
                    state.confirmed += 1;
                }
                Some(Some(_)) | None => {}
            }
        }
    }

    async fn take(&self, person: &StreamName, step: Step) -> Option<()> {
        let tagged = json!(step);
        let (name, body) = tagged.as_object().unwrap().iter().next().unwrap();
        let request = self.request(name, body.to_string());
        Box::pin(self.store(person, &request, Some(step))).await
    }

    /// Sends a command that must be accepted; `None` if the clients are stopped first.
    async fn store(
        &self,
        stream: &StreamName,
        request: &CommandRequest,
        step: Option<Step>,
    ) -> Option<()> {
        let answer = self.send(stream, request).await?;
        let Answer::Accepted(reply) = answer else {
            let what = format!("{} for {stream} is answered {answer:?}", request.command);
            self.context.trace.violated(what);
            return None;
        };
        let key = request.idempotency_key.clone().unwrap();
        (self.register.state.lock().stored).push(Stored { key, step, reply });
        Some(())
    }

    /// Retries until the command is decided or its aggregate is erased; `None` if the clients are stopped first.
    async fn send(&self, stream: &StreamName, request: &CommandRequest) -> Option<Answer> {
        let (name, trace) = (&request.command, &self.context.trace);
        while !self.is_closing() {
            sleep(self.rng.millis(1, 100)).await;
            let attempt = |router: Router| async move {
                let request = match name == ERASE_COMMAND {
                    true => request.clone().into_erasure(),
                    false => request.clone(),
                };
                let answer = router.submit(stream, &request, TIMEOUT).await;
                answer.unwrap_or_else(Answer::Failed)
            };
            match self.through_any(attempt).await {
                Some(Answer::Failed(failure)) if !failure.is_erased() => {
                    let kind = failure.kind;
                    trace.note(&format!("{name} for {stream} fails: {kind:?}"));
                    if !is_not_applied(kind) && kind != FailureKind::OutcomeUnknown {
                        trace.violated(format!("{name} for {stream} fails: {failure:?}"));
                    }
                }
                Some(answer) => {
                    trace.note(&format!("{name} for {stream} is decided"));
                    return Some(answer);
                }
                None => {}
            }
        }
        None
    }

    /// Asks one node; `None` if there is none, or it crashes.
    async fn through_any<F: Future>(&self, ask: impl FnOnce(Router) -> F) -> Option<F::Output> {
        let endpoints = self.context.endpoints.all();
        if endpoints.is_empty() {
            return None;
        }
        let endpoint = self.rng.pick(&endpoints);
        let (mut gone, asked) = (
            endpoint.gone.clone(),
            Box::pin(ask(endpoint.router.clone())),
        );
        tokio::select! {
            biased;
            _ = gone.wait_for(|gone| *gone) => None,
            answer = asked => Some(answer),
        }
    }

    fn request(&self, command: &str, body: String) -> CommandRequest {
        request(command, body, format!("{:x}", self.rng.number()))
    }

    fn is_closing(&self) -> bool {
        self.context.closing.load(Ordering::SeqCst)
    }
}

/// Has a healthy cluster purge everything that is erased, cascades included.
pub(crate) async fn purge_all(world: &World) {
    let deadline = Instant::now() + PURGED_WITHIN;
    loop {
        let progress = Box::pin(purge_once(world)).await;
        let is_done = |it: &PurgeProgress| it.erased == 0 && it.waiting_for.is_empty();
        if progress.as_ref().is_some_and(is_done) {
            return;
        }
        if Instant::now() > deadline {
            let what = format!("the purge does not end: {progress:?}");
            return world.trace.violated(what);
        }
        sleep(Duration::from_millis(500)).await;
    }
}

async fn purge_once(world: &World) -> Option<PurgeProgress> {
    let (leader, _) = world.led(0)?;
    let router = &world.nodes[world.place(leader)].core()?.router;
    Box::pin(purge_now(router, TIMEOUT)).await.ok()?;
    Box::pin(progress(router, TIMEOUT)).await.ok()
}
