//! A client that starts transfers, timers, claims and schedules. At the end of a run, days pass and old effects are
//! delivered again.
//!
//! The client has its own aggregates. Its replies do not matter, because `checks` uses only the logs.

pub(crate) mod alarm;
pub(crate) mod checks;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use phalanx_actors::format::effects::{self, Change, PendingEffect};
use phalanx_actors::format::lasting::{Cause, Refusal};
use phalanx_actors::format::schedule_id;
use phalanx_actors::hidden::SCHEDULE_TYPE;
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_actors::replay::ports::Clock as _;
use phalanx_actors::request::CommandRequest;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::checks::{read_log, records};
use crate::clients::ClientContext;
use crate::node::SimulatedClock;
use crate::seeded_rng::SeededRng;
use crate::world::World;

const DAY_S: i64 = 86_400;
/// Accounts that are opened; the last one is closed again.
const ACCOUNTS: [&str; 4] = ["bank-1", "bank-2", "bank-3", "bank-closed"];
/// Where transfers go.
const PAYEES: [&str; 5] = ["bank-1", "bank-2", "bank-3", "bank-closed", "bank-missing"];
const EMAILS: [&str; 4] = ["ada@x", "ADA@X", "grace@x", "alan@x"];
const STANDING_ORDER: &str = "rent";
/// Effects that are delivered again at the end.
const DUPLICATES: usize = 12;
/// If this variable is set, redelivered effects get new idempotency keys, as if their targets had forgotten the
/// outcomes.
pub(crate) const FORGET_KEYS: &str = "PHALANX_FORGET_KEYS";
/// The time in which a healthy cluster must have delivered everything that is due.
const DRAIN: Duration = Duration::from_secs(60);

/// Whether the stream is one of this workload, or of the bookkeeping that it causes.
pub(crate) fn owns(stream: &StreamName) -> bool {
    match stream.aggregate_type() {
        "account" => stream.id().starts_with("bank-"),
        "transfer" | "standing_order" | "customer" | "alarm" | "_claim" | "_effects" => true,
        SCHEDULE_TYPE => !crate::erasure::owns(stream),
        _ => false,
    }
}

/// Sends the commands that set off effects.
pub(crate) struct Client {
    rng: SeededRng,
    context: Arc<ClientContext>,
    clock: Arc<SimulatedClock>,
}

impl Client {
    pub(crate) fn new(world: &World) -> Self {
        Self {
            rng: world.rng.fork(),
            context: Arc::clone(&world.context),
            clock: Arc::clone(&world.clock),
        }
    }

    /// Sends commands until `context.closing` is set.
    pub(crate) async fn run(self) {
        join_all(ACCOUNTS.map(|id| self.prepare(id))).await;
        let order = json!({"from": "bank-1", "to": "bank-2", "amount_cents": 20, "every_s": DAY_S});
        (self.ask(
            "standing_order",
            STANDING_ORDER,
            "StartStandingOrder",
            order,
        ))
        .await;
        while !self.context.closing.load(Ordering::SeqCst) {
            sleep(self.rng.millis(1, 600)).await;
            self.ask_anything().await;
        }
    }

    async fn prepare(&self, account: &'static str) {
        let open = json!({"owner": "Ada", "currency": "EUR"});
        self.ask("account", account, "OpenAccount", open).await;
        if account == "bank-closed" {
            self.ask("account", account, "CloseAccount", json!({}))
                .await;
        } else {
            self.deposit(account, 100).await;
        }
    }

    async fn ask_anything(&self) {
        let rng = &self.rng;
        let account = *rng.pick(&ACCOUNTS[..3]);
        let customer = format!("c{}", rng.between(1, 4));
        let alarm = *rng.pick(&["x", "y"]);
        let (name, email) = (rng.pick(&["first", "second"]), rng.pick(&EMAILS));
        match rng.between(0, 119) {
            0..=29 => {
                let (id, to) = (format!("{:x}", rng.number()), rng.pick(&PAYEES));
                let body = json!({"from": account, "to": to, "amount_cents": rng.between(1, 120)});
                self.ask("transfer", &id, "StartTransfer", body).await
            }
            30..=34 => self.deposit(account, rng.between(1, 100)).await,
            35..=59 => {
                let delay_us = match rng.between(0, 9) {
                    0 => -1_000_000,
                    1 | 2 => DAY_S * 1_000_000,
                    _ => rng.between(0, 2_000_000).cast_signed(),
                };
                let due_us = self.clock.now().as_microsecond() + delay_us;
                let body = json!({"name": name, "due_us": due_us});
                self.ask("alarm", alarm, "Set", body).await
            }
            60..=69 => {
                self.ask("alarm", alarm, "Cancel", json!({"name": name}))
                    .await
            }
            70..=74 => self.ask("alarm", alarm, "Notify", json!({"to": "z"})).await,
            100.. => self.schedule().await,
            75..=87 => {
                let body = json!({"name": "Ada", "email": email});
                self.ask("customer", &customer, "RegisterCustomer", body)
                    .await
            }
            _ => {
                (self.ask(
                    "customer",
                    &customer,
                    "ChangeEmail",
                    json!({"email": email}),
                ))
                .await
            }
        };
    }

    /// Schedules a command for one alarm, either soon or a day later.
    async fn schedule(&self) -> bool {
        let (rng, target) = (&self.rng, StreamName::new("alarm", "diary").unwrap());
        let id = schedule_id::beside(&target, &format!("{:x}", rng.number()));
        let delay_s = i64::from(rng.happens(0.5)) * DAY_S;
        let delay_us = delay_s * 1_000_000 + rng.between(0, 30_000_000).cast_signed();
        let body = schedule_body(&target, "Book", &json!({"schedule": id}), delay_us);
        self.ask(SCHEDULE_TYPE, &id, "Schedule", body).await
    }

    async fn deposit(&self, account: &str, amount_cents: u64) -> bool {
        let body = json!({"amount_cents": amount_cents});
        self.ask("account", account, "Deposit", body).await
    }

    async fn ask(&self, kind: &str, id: &str, command: &str, body: Value) -> bool {
        let key = format!("{:x}", self.rng.number());
        let stream = StreamName::new(kind, id).unwrap();
        self.send(&stream, &request(command, body.to_string(), key))
            .await
    }

    /// Tries a few times; returns whether the command was decided.
    async fn send(&self, stream: &StreamName, request: &CommandRequest) -> bool {
        for _ in 0..4 {
            let endpoints = self.context.endpoints.all();
            if !endpoints.is_empty() {
                let mut endpoint = self.rng.pick(&endpoints).clone();
                let sent = endpoint
                    .router
                    .submit(stream, request, Duration::from_secs(2));
                let is_decided = tokio::select! {
                    biased;
                    _ = endpoint.gone.wait_for(|gone| *gone) => false,
                    answer = Box::pin(sent) => answer.is_ok(),
                };
                let (command, body) = (&request.command, &request.body);
                self.context.trace.note(&format!(
                    "{command} {body:?} for {stream} through node {} is decided: {is_decided}",
                    endpoint.node
                ));
                if is_decided {
                    return true;
                }
            }
            sleep(self.rng.millis(1, 300)).await;
        }
        false
    }

    /// Resends an effect's command, as a long-deposed leader would, or sends an operator's rejection of the effect.
    async fn duplicate(&self, shard: ShardId, effect: &PendingEffect) {
        let (id, delivery) = (&effect.id, &effect.delivery);
        let timer = delivery.timer.as_ref();
        if timer.is_some_and(|timer| timer.due_us > self.clock.now().as_microsecond()) {
            return;
        }
        let is_forgotten = std::env::var_os(FORGET_KEYS).is_some();
        let key = effects::delivery_key(id, effect.time_us + i64::from(is_forgotten));
        let cause = Cause {
            event_id: format!("{}/{}", id.source, id.sequence),
            correlation_id: effect.correlation_id.clone(),
            depth: effect.depth,
            timer_due_us: timer.map(|timer| timer.due_us),
            position: Position {
                shard,
                number: effect.position,
            },
        };
        let is_given_up = timer.is_none() && !is_forgotten && self.rng.happens(0.3);
        let command = match is_given_up {
            true => Refusal::rejection("given-up", "").command(),
            false => delivery.command.clone(),
        };
        let request = request(&command.name, command.body.clone(), key);
        let timer = timer.map(|timer| (timer.name.clone(), id.clone()));
        let request = request.lasting(Some(cause), timer);
        self.send(&delivery.target, &request).await;
    }
}

/// The body of the command `Schedule`.
pub(crate) fn schedule_body(
    target: &StreamName,
    command: &str,
    body: &Value,
    delay_us: i64,
) -> Value {
    json!({"command": {
        "target": target,
        "command": command,
        "body": body.to_string(),
        "precondition": "Any",
        "occurred_at_us": null,
        "when": {"After": delay_us},
        "principal": null,
    }})
}

pub(crate) fn request(command: &str, body: String, key: String) -> CommandRequest {
    CommandRequest {
        idempotency_key: Some(key),
        ..CommandRequest::new(command, body)
    }
}

/// Lets the clock jump with effects under way, and runs all effects to their end. Returns the days that passed.
///
/// The other clients must have ended, because their keys expire.
pub(crate) async fn let_days_pass(world: &mut World) -> i64 {
    let client = Client::new(world);
    let days = world.rng.between(2, 4).cast_signed();
    // Answered before the jump: a retry after it would find its key expired, and run again.
    join_all((0..4).map(|_| Box::pin(client.ask_anything()))).await;
    sleep(world.rng.micros(0, 30_000)).await;
    if world.rng.happens(0.5) {
        world.nodes.iter_mut().for_each(|node| node.crash());
        world.update_endpoints();
    }
    world.trace.note(&format!("{days} days pass"));
    // An hour more, so that no payment falls due at the very end.
    world.clock.jump((days * DAY_S + 3_600) * 1_000_000);
    Box::pin(world.mend()).await;
    // Only the standing order's next payment is further ahead than a short timer.
    drain(world, world.clock.now().as_microsecond() + 60_000_000).await;
    let earlier = earlier_effects(world);

    // With this money, a rejected withdrawal would pass if it were decided again.
    let deposits = ACCOUNTS.map(|account| client.deposit(account, 500));
    let stop = client.ask(
        "standing_order",
        STANDING_ORDER,
        "StopStandingOrder",
        json!({}),
    );
    let (_, is_stopped) = tokio::join!(join_all(deposits), Box::pin(stop));
    if !is_stopped {
        let what = "a whole cluster does not stop the standing order";
        world.trace.violated(what.to_owned());
    }
    let chosen = (0..DUPLICATES.min(earlier.len())).map(|_| world.rng.pick(&earlier));
    join_all(chosen.map(|(shard, effect)| client.duplicate(*shard, effect))).await;
    drain(world, i64::MAX).await;
    for shard in 0..world.shards {
        for node in world.copies(shard) {
            let rows = node.journal().unwrap().all_effect_rows(shard).unwrap();
            // The row with the counters always remains.
            if rows.len() > 1 {
                let what = format!(
                    "node {}, shard {shard}: {} effect rows",
                    node.id,
                    rows.len()
                );
                world.trace.violated(format!("{what} are left"));
            }
        }
    }
    days
}

/// Every effect in the logs, with its shard.
fn earlier_effects(world: &World) -> Vec<(ShardId, PendingEffect)> {
    let mut all = Vec::new();
    for shard in 0..world.shards {
        let Some(node) = world.copies(shard).next() else {
            continue;
        };
        let log = read_log(node.journal().unwrap(), shard).unwrap();
        for change in records(&log).flat_map(|record| effects::changes(record).unwrap()) {
            if let Change::Add(effect) = change {
                all.push((shard, *effect));
            }
        }
    }
    all
}

/// Waits until the replicas agree and have no effect left but timers that are due after `until_us`.
async fn drain(world: &World, until_us: i64) {
    let deadline = Instant::now() + DRAIN;
    loop {
        if left(world, until_us).is_none() {
            Box::pin(world.settle()).await;
        }
        let Some(left) = left(world, until_us) else {
            return;
        };
        if Instant::now() > deadline {
            return world.trace.violated(format!("effects do not end: {left}"));
        }
        sleep(Duration::from_millis(100)).await;
    }
}

fn left(world: &World, until_us: i64) -> Option<String> {
    (0..world.shards).find_map(|shard| {
        let Some((leader, _)) = world.led(shard) else {
            return Some(format!("shard {shard} has no leader"));
        };
        let journal = world.nodes[world.place(leader)].journal().unwrap();
        let is_due = |effect: &PendingEffect| {
            let timer = effect.delivery.timer.as_ref();
            timer.is_none_or(|timer| timer.due_us <= until_us)
        };
        let first = journal.all_effects(shard).unwrap().into_iter().find(is_due);
        first.map(|effect| format!("{effect:?}"))
    })
}
