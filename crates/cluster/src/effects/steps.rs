//! Lists a saga's steps so far, including rejected and pending ones.
//!
//! It walks the records like [`outcome`](super::outcome), but does not wait for the effects to finish.

use futures_util::future::try_join_all;
use phalanx_actors::format::effects::{self, Change, PendingEffect};
use phalanx_actors::format::lasting::Refusal;
use phalanx_actors::format::record::Record;
use phalanx_actors::hidden;
use phalanx_actors::names::StreamName;
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_answers::sagas::{SagaStatus, StepState};
use serde::{Deserialize, Serialize};

use super::client::{Call, EffectsClient, unreadable};
use super::outcome::{Step, members_of, record_of};
use super::service::Effects;
use crate::routing::calls::internal;

/// The maximum number of steps followed in one saga.
const MAX_STEPS: usize = 200;
/// Steps looked up concurrently.
const CONCURRENT_STEPS: usize = 8;

/// A leader's summary of one record. Sent as bincode, like the types below.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Stored {
    Missing,
    Receipt {
        time_us: i64,
        refusal: Option<Refusal>,
    },
    Events(Events),
    /// The step was a transaction, which stored the records in `members`.
    Transaction {
        time_us: i64,
        members: Vec<Step>,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Events {
    time_us: i64,
    first_sequence: u64,
    last_sequence: u64,
    /// The type of the record's last event; `None` if the leader cannot read the events.
    last_event: Option<String>,
    sent: Vec<Sent>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Sent {
    effect: PendingEffect,
    /// Whether the effect is still pending or parked.
    is_open: bool,
}

/// One command of a saga.
#[derive(Debug)]
pub struct SagaStep {
    pub effect: PendingEffect,
    pub state: StepState,
    /// When the target decided the command.
    pub time_us: Option<i64>,
    pub refusal: Option<Refusal>,
    /// The sequence number of the first event that the command stored in the target.
    pub target_sequence: Option<u64>,
    /// The sequence number of the first event that the reply stored in the sending aggregate.
    pub reply_sequence: Option<u64>,
    /// Why the sending aggregate rejected the reply.
    pub reply_refusal: Option<Refusal>,
}

/// Everything that one command caused. A timer is a step until it fires, and then begins a saga of its own.
#[derive(Debug, Default)]
pub struct Saga {
    /// In causal order.
    pub steps: Vec<SagaStep>,
    /// The type of the saga's last event in the aggregate where it began.
    pub last_event: Option<String>,
    /// Whether `steps` was truncated at `MAX_STEPS`.
    pub is_cut: bool,
}

impl Saga {
    pub fn status(&self) -> SagaStatus {
        let has = |state| self.steps.iter().any(|step| step.state == state);
        if has(StepState::Parked) {
            SagaStatus::Parked
        } else if has(StepState::Pending) {
            SagaStatus::Running
        } else if !self.rejections().is_empty() {
            SagaStatus::Rejected
        } else if self.is_cut {
            SagaStatus::Unknown
        } else {
            SagaStatus::Done
        }
    }

    /// The distinct rejection codes in step order, as in a command's `outcome`.
    pub fn rejections(&self) -> Vec<&str> {
        let mut codes = Vec::new();
        for step in &self.steps {
            let refusals = step.refusal.iter().chain(&step.reply_refusal);
            let discarded = (step.state == StepState::Discarded).then_some("discarded");
            for code in refusals.map(Refusal::code).chain(discarded) {
                if !codes.contains(&code) {
                    codes.push(code);
                }
            }
        }
        codes
    }
}

/// Whether a record begins a saga: one of its effects sends a command, and it either is the first record of its
/// stream or is not a step of an earlier saga.
pub fn begins_saga(record: &Record) -> bool {
    if record.stream.is_hidden() {
        return false;
    }
    let Ok(section) = effects::section(record) else {
        // Treat an unreadable record as a saga, so that `follow` reports the error.
        return true;
    };
    let sends = section.effects.iter().any(
        |it| matches!(&it.action, effects::Action::Deliver(delivery) if delivery.timer.is_none()),
    );
    // A command sent by a timer or a schedule is not a step of an earlier saga. Like a client's command, it can
    // begin a new one.
    let is_step = (section.cause)
        .is_some_and(|cause| cause.timer_due_us.is_none() && !hidden::is_hidden(&cause.event_id));
    sends && (!is_step || record.first_sequence == 1)
}

/// The saga started by the command that stored event `sequence` of `stream`; `None` if there is no such event.
pub async fn follow(
    client: EffectsClient<'_>,
    stream: &StreamName,
    sequence: u64,
) -> Result<Option<Saga>, Failure> {
    let Stored::Events(first) = ask(client, Step::Event(stream.clone(), sequence)).await? else {
        return Ok(None);
    };
    let (mut last_sequence, mut waiting) = (first.last_sequence, first.sent);
    let mut saga = Saga {
        last_event: first.last_event,
        ..Saga::default()
    };
    while !waiting.is_empty() && saga.steps.len() < MAX_STEPS {
        let count = CONCURRENT_STEPS.min(MAX_STEPS - saga.steps.len());
        let mut asked = Vec::new();
        for sent in waiting.drain(..count.min(waiting.len())) {
            asked.push(look_up(client, sent));
        }
        for (step, records) in try_join_all(asked).await? {
            for (aggregate, events) in records {
                if aggregate == *stream && events.last_sequence > last_sequence {
                    (last_sequence, saga.last_event) = (events.last_sequence, events.last_event);
                }
                waiting.extend(events.sent);
            }
            saga.steps.push(step);
        }
    }
    saga.is_cut = !waiting.is_empty();
    Ok(Some(saga))
}

/// A step, and the events that its command and its reply have stored.
async fn look_up(
    client: EffectsClient<'_>,
    Sent { effect, is_open }: Sent,
) -> Result<(SagaStep, Vec<(StreamName, Events)>), Failure> {
    let (source, target) = (effect.id.source.clone(), effect.delivery.target.clone());
    let key = effects::delivery_key(&effect.id, effect.time_us);
    let mut step = SagaStep {
        effect,
        state: StepState::Done,
        time_us: None,
        refusal: None,
        target_sequence: None,
        reply_sequence: None,
        reply_refusal: None,
    };
    let mut records = Vec::new();
    match ask(client, Step::Key(target.clone(), key.clone())).await? {
        Stored::Missing => {}
        Stored::Receipt { time_us, refusal } => {
            (step.time_us, step.refusal) = (Some(time_us), refusal);
        }
        Stored::Events(events) => {
            step.time_us = Some(events.time_us);
            step.target_sequence = Some(events.first_sequence);
            records.push((target, events));
        }
        Stored::Transaction { time_us, members } => {
            step.time_us = Some(time_us);
            for member in members {
                let stream = member.stream().clone();
                if let Stored::Events(events) = ask(client, member).await? {
                    if stream == target {
                        step.target_sequence.get_or_insert(events.first_sequence);
                    }
                    records.push((stream, events));
                }
            }
        }
    }
    let has_reply = step.effect.delivery.reply(step.refusal.is_none()).is_some();
    if step.time_us.is_some() && has_reply {
        match ask(client, Step::Key(source.clone(), effects::reply_key(&key))).await? {
            Stored::Missing | Stored::Transaction { .. } => {}
            Stored::Receipt { refusal, .. } => step.reply_refusal = refusal,
            Stored::Events(events) => {
                step.reply_sequence = Some(events.first_sequence);
                records.push((source, events));
            }
        }
    }
    // `is_open` was read before the outcome. So if the effect was no longer pending or parked, yet has no outcome,
    // it was discarded.
    step.state = match (is_open, step.time_us, &step.refusal) {
        (true, ..) if step.effect.parked.is_some() => StepState::Parked,
        (true, ..) => StepState::Pending,
        (false, None, _) => StepState::Discarded,
        (false, Some(_), Some(_)) => StepState::Rejected,
        (false, Some(_), None) => StepState::Done,
    };
    Ok((step, records))
}

async fn ask(client: EffectsClient<'_>, step: Step) -> Result<Stored, Failure> {
    let shard = step.stream().shard_in(client.router.layout());
    let call = |reply| Call::Steps(step, reply);
    client.router.ask(shard, call, client.within).await
}

/// Reads and summarizes the record of `step`, in a shard that this node leads.
pub(super) async fn read(
    service: &Effects,
    leadership: &Leadership,
    step: &Step,
) -> Result<Stored, Failure> {
    let shard = leadership.shard();
    leadership.barrier().await?;
    let Some(record) = record_of(service, shard, step).await.map_err(unreadable)? else {
        return Ok(Stored::Missing);
    };
    let time_us = record.time_us;
    if let Some(receipt) = effects::section(&record).map_err(internal)?.receipt {
        let members = members_of(&record)?;
        if !members.is_empty() {
            return Ok(Stored::Transaction { time_us, members });
        }
        let (target, mut refusal) = (receipt.target, receipt.refusal);
        // Hide an erased aggregate's rejection text, which stays stored until the purge.
        let erasure = service.journal.read(move |it| it.erasure(shard, &target));
        if erasure.await.map_err(unreadable)?.is_some()
            && let Some(Refusal::Rejected { code, .. }) = &refusal
        {
            refusal = Some(Refusal::rejection(code, ""));
        }
        return Ok(Stored::Receipt { time_us, refusal });
    }
    let mut sent = Vec::new();
    for change in effects::changes(&record).map_err(internal)? {
        let Change::Add(effect) = change else {
            continue;
        };
        let is_timer = effect.delivery.timer.is_some();
        // A cron timer keeps its schedule in `done`. It never ends, so it is no step.
        if is_timer && effect.delivery.done.is_some() {
            continue;
        }
        let open = service.journal.fetch_effect(shard, &effect.id).await;
        let open = open.map_err(unreadable)?;
        if open.is_some() || !is_timer {
            sent.push(Sent {
                is_open: open.is_some(),
                effect: PendingEffect {
                    parked: open.and_then(|it| it.parked),
                    ..*effect
                },
            });
        }
    }
    let events = service
        .deliverer
        .router
        .current_types()
        .events(shard, &record);
    let last_event = events.ok().and_then(|mut all| all.pop());
    Ok(Stored::Events(Events {
        time_us,
        first_sequence: record.first_sequence,
        last_sequence: record.last_sequence(),
        last_event: last_event.map(|it| it.event_type.into_owned()),
        sent,
    }))
}
