//! Follows a command's effects from record to record, and summarizes their outcomes.
//!
//! The node that serves the client visits the saga's records, which are called its *steps*. For each, it asks the
//! leader of the record's shard, which waits until the commands sent by the record's effects have outcomes, and
//! returns where those are stored. The summary is derived from the records and is not stored itself, so an
//! idempotent retry gets the same one.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use phalanx_actors::format::effects::{self, Change, PendingEffect};
use phalanx_actors::format::record::{Record, hash_key};
use phalanx_actors::format::{erasure, group};
use phalanx_actors::layout::Layout;
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_actors::replay::ports::{Feed as _, Journal as _, JournalError};
use phalanx_actors::request::{Accepted, Failure};
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_base::timeline::record_at;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::client::{Call, EffectsClient, unreadable};
use super::service::Effects;
use crate::routing::calls::internal;

/// How many steps of a saga one request waits on concurrently.
const CONCURRENT_STEPS: usize = 16;
/// Added to the timeout of a call to a leader, so that the reply can arrive even if the client's wait is zero.
const ANSWER_TIME: Duration = Duration::from_millis(100);
/// The rejection code reported for an effect that an operator has discarded, and that therefore has no outcome.
const DISCARDED: &str = "discarded";

/// Identifies a record of an aggregate. Sent as bincode, like the types below.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Step {
    /// The record that holds the event with this sequence number.
    Event(StreamName, u64),
    /// The record that is stored under this idempotency key.
    Key(StreamName, String),
    /// Like `Event`, but the record belongs to a transaction that an effect sent.
    Member(StreamName, u64),
}

impl Step {
    pub(super) fn stream(&self) -> &StreamName {
        let (Self::Event(stream, _) | Self::Key(stream, _) | Self::Member(stream, _)) = self;
        stream
    }

    fn is_of_effect(&self) -> bool {
        !matches!(self, Self::Event(..))
    }
}

/// The records that a transaction's receipt lists; empty for other receipts.
pub(super) fn members_of(receipt: &Record) -> Result<Vec<Step>, Failure> {
    let records = group::records_of(receipt).map_err(internal)?.into_iter();
    Ok(records
        .map(|(stream, sequence)| Step::Member(stream, sequence))
        .collect())
}

/// The records to look up for a command that an effect sent. `command` stores the command's outcome. `done` and
/// `rejected` store the reply to the effect's source on success and on rejection, if the effect has such a reply.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Sent {
    command: Step,
    done: Option<Step>,
    rejected: Option<Step>,
}

/// The state of a step.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    /// A command sent by the record's effects is parked, or the wait timed out.
    Unsettled,
    /// There is no such record.
    Missing,
    /// An outcome without events, with the rejection code if any.
    Receipt(Option<String>),
    /// The record holds events, and every command sent by their effects has an outcome.
    Events {
        last_position: u64,
        last_sequence: u64,
        /// The event types; `None` if not requested, or the leader cannot read them.
        names: Option<Vec<String>>,
        sent: Vec<Sent>,
    },
    /// The step was a transaction, which stored these records.
    Transaction(Vec<Step>),
}

/// The reply to `Call::Follow`: a less detailed [`Report`], which a member of 0.6.0 asks for if `Call::Inspect` fails.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Course {
    /// Every command sent by this record's effects has an outcome. Lists the records that store those outcomes.
    Settled(Vec<Step>),
    Unsettled,
}

impl From<Report> for Course {
    fn from(report: Report) -> Self {
        let steps = |sent: Sent| {
            sent.done
                .or(sent.rejected)
                .into_iter()
                .chain([sent.command])
        };
        match report {
            Report::Unsettled => Self::Unsettled,
            Report::Transaction(members) => Self::Settled(members),
            Report::Missing | Report::Receipt(_) => Self::Settled(Vec::new()),
            Report::Events { sent, .. } => {
                Self::Settled(sent.into_iter().flat_map(steps).collect())
            }
        }
    }
}

impl Sent {
    fn of(effect: PendingEffect) -> Self {
        let key = effects::delivery_key(&effect.id, effect.time_us);
        let reply = || Step::Key(effect.id.source.clone(), effects::reply_key(&key));
        Self {
            done: effect.delivery.done.as_ref().map(|_| reply()),
            rejected: effect.delivery.reply(false).map(|_| reply()),
            command: Step::Key(effect.delivery.target, key),
        }
    }

    fn without_reply(command: Step) -> Self {
        Self {
            command,
            done: None,
            rejected: None,
        }
    }
}

/// The progress of a command's effects.
#[derive(Debug)]
pub enum Settlement {
    /// An effect is parked, or the wait timed out.
    Unsettled,
    /// Every effect has an outcome. The summary is `None` if a leader's report lacked details that it needs.
    Settled(Option<SagaOutcome>),
}

/// The result of a command's direct and indirect effects.
#[derive(Debug)]
pub struct SagaOutcome {
    /// The sequence number that the original command's aggregate has reached after the last of `events`.
    pub sequence_number: u64,
    /// The types of the events that the effects stored in the original command's aggregate. Keyed by the last
    /// sequence number of each record.
    pub events: BTreeMap<u64, Vec<String>>,
    /// The distinct rejection codes, in step order.
    pub rejections: Vec<String>,
    /// For each shard, the position of the last event that the saga stored there.
    pub positions: BTreeMap<ShardId, u64>,
}

/// A walk through the steps of one saga.
struct Walk<'a> {
    addressed: &'a StreamName,
    layout: &'a Layout,
    outcome: SagaOutcome,
    is_complete: bool,
    next: Vec<Sent>,
}

impl<'a> Walk<'a> {
    /// Starts at the client's command. `addressed` is the aggregate that it was sent to, and `sequence_number` and
    /// `position` come from the command's reply.
    fn new(
        addressed: &'a StreamName,
        sequence_number: u64,
        position: Position,
        layout: &'a Layout,
    ) -> Self {
        Self {
            addressed,
            layout,
            outcome: SagaOutcome {
                sequence_number,
                events: BTreeMap::new(),
                rejections: Vec::new(),
                positions: BTreeMap::from([(position.shard, position.number)]),
            },
            is_complete: true,
            next: Vec::new(),
        }
    }

    /// Adds a leader's report to the outcome. Returns false if the step is unfinished.
    fn add_report(&mut self, step: Sent, report: Report) -> bool {
        let reply = match report {
            Report::Unsettled => return false,
            Report::Missing => {
                self.add_rejection(DISCARDED.to_owned());
                None
            }
            Report::Receipt(Some(code)) => {
                self.add_rejection(code);
                step.rejected
            }
            Report::Receipt(None) => step.done,
            Report::Transaction(members) => {
                self.next
                    .extend(members.into_iter().map(Sent::without_reply));
                step.done
            }
            Report::Events {
                last_position,
                last_sequence,
                names,
                sent,
            } => {
                self.next.extend(sent);
                if step.command.is_of_effect() {
                    self.add_events(step.command.stream(), last_position, last_sequence, names);
                }
                step.done
            }
        };
        self.next.extend(reply.map(Sent::without_reply));
        true
    }

    fn add_rejection(&mut self, code: String) {
        if !self.outcome.rejections.contains(&code) {
            self.outcome.rejections.push(code);
        }
    }

    fn add_events(
        &mut self,
        stream: &StreamName,
        position: u64,
        sequence: u64,
        names: Option<Vec<String>>,
    ) {
        let outcome = &mut self.outcome;
        // Skip hidden aggregates, since they appear in no view.
        if !stream.is_hidden() {
            let last = outcome.positions.entry(stream.shard_in(self.layout));
            let last = last.or_default();
            *last = position.max(*last);
        }
        if stream == self.addressed {
            self.is_complete &= names.is_some();
            outcome.events.insert(sequence, names.unwrap_or_default());
            outcome.sequence_number = outcome.sequence_number.max(sequence);
        }
    }
}

/// Waits until every command that `accepted` caused, directly or indirectly, has an outcome. Ignores timers.
pub async fn settlement(client: EffectsClient<'_>, accepted: &Accepted) -> Settlement {
    let (addressed, deadline) = (&accepted.stream, Instant::now() + client.within);
    let layout = client.router.layout();
    let mut walk = Walk::new(
        addressed,
        accepted.sequence_number,
        accepted.position,
        layout,
    );
    if !accepted.events.is_empty() {
        let first = Step::Event(addressed.clone(), accepted.sequence_number);
        walk.next.push(Sent::without_reply(first));
    }
    while !walk.next.is_empty() {
        let ask = |step: Sent| async move {
            let answer = ask(client, &step.command, addressed, deadline).await;
            (step, answer)
        };
        let level = stream::iter(std::mem::take(&mut walk.next));
        let mut answers = level.map(ask).buffered(CONCURRENT_STEPS);
        while let Some((step, answer)) = answers.next().await {
            if !answer.is_ok_and(|answer| walk.add_report(step, answer)) {
                return Settlement::Unsettled;
            }
        }
    }
    Settlement::Settled(walk.is_complete.then_some(walk.outcome))
}

/// Asks the shard's leader for the state of `step`.
async fn ask(
    client: EffectsClient<'_>,
    step: &Step,
    addressed: &StreamName,
    deadline: Instant,
) -> Result<Report, Failure> {
    let stream = step.stream();
    let shard = stream.shard_in(client.router.layout());
    let names_events = step.is_of_effect() && stream == addressed;
    let left = deadline.saturating_duration_since(Instant::now());
    let inspect = |reply| Call::Inspect(step.clone(), left, names_events, reply);
    client.router.ask(shard, inspect, left + ANSWER_TIME).await
}

/// Runs on the leader of `step`'s shard. Waits up to `wait` until every command sent by the step's record has
/// finished, and reports the step's state.
///
/// A stale index cannot wrongly show a record as present or an effect as finished, so most reports need no read
/// barrier. Only `Missing` and `Unsettled` are rechecked after one, since under load a barrier costs a commit and an
/// index write.
pub(super) async fn inspect(
    service: &Effects,
    leadership: &Leadership,
    step: &Step,
    wait: Duration,
    names_events: bool,
) -> Result<Report, Failure> {
    let (shard, deadline) = (leadership.shard(), Instant::now() + wait);
    if matches!(step, Step::Event(..)) {
        // The client's command was only just committed, so wait for the index to catch up.
        let journal = &service.journal;
        let indexed = journal.wait_indexed(shard, journal.committed_position(shard));
        indexed.await.map_err(unreadable)?;
    }
    match report(service, shard, step, deadline, names_events).await? {
        Report::Missing | Report::Unsettled => leadership.barrier().await?,
        proven => return Ok(proven),
    }
    report(service, shard, step, deadline, names_events).await
}

/// Reads the state of `step` from the index, waiting until `deadline` for the commands that it sent to finish. A
/// record is indexed atomically with its effects, so none of them can be missed.
async fn report(
    service: &Effects,
    shard: ShardId,
    step: &Step,
    deadline: Instant,
    names_events: bool,
) -> Result<Report, Failure> {
    let journal = &service.journal;
    let updates = service.watch_updates(shard);
    let mut updates = updates.ok_or_else(|| internal("there is no such shard"))?;
    let Some(record) = record_of(service, shard, step).await.map_err(unreadable)? else {
        return Ok(Report::Missing);
    };
    if let Some(receipt) = effects::section(&record).map_err(internal)?.receipt {
        let members = members_of(&record)?;
        if !members.is_empty() {
            return Ok(Report::Transaction(members));
        }
        let code = receipt.refusal.map(|refusal| refusal.code().to_owned());
        return Ok(Report::Receipt(code));
    }
    let mut sent = Vec::new();
    for change in changes_of(service, shard, &record).await? {
        let Change::Add(effect) = change else {
            continue;
        };
        if effect.delivery.timer.is_some() {
            continue;
        }
        while let Some(pending) =
            (journal.fetch_effect(shard, &effect.id).await).map_err(unreadable)?
        {
            let changed = tokio::time::timeout_at(deadline, updates.changed());
            if pending.parked.is_some() || !matches!(changed.await, Ok(Ok(()))) {
                return Ok(Report::Unsettled);
            }
        }
        sent.push(Sent::of(*effect));
    }
    let types = service.deliverer.router.current_types();
    let is_named = names_events
        && !erasure::is_erased(&record)
        && types.get(record.stream.aggregate_type()).is_some();
    let events = is_named
        .then(|| types.events(shard, &record).ok())
        .flatten();
    Ok(Report::Events {
        last_position: record.last_position(),
        last_sequence: record.last_sequence(),
        names: events.map(|all| all.iter().map(|it| it.event_type.to_string()).collect()),
        sent,
    })
}

/// The changes that `record` makes to pending effects. If its aggregate is erased, reads them from the original
/// record rather than the redacted one, because an erased aggregate's effects are still delivered.
pub(super) async fn changes_of(
    service: &Effects,
    shard: ShardId,
    record: &Record,
) -> Result<Vec<Change>, Failure> {
    let mut unhidden = None;
    if erasure::is_erased(record) {
        let feed = service.journal.unhidden_feed();
        let read = Box::pin(record_at(&*feed, shard, record.first_position)).await;
        unhidden = read.map_err(unreadable)?;
    }
    effects::changes(unhidden.as_ref().unwrap_or(record)).map_err(internal)
}

pub(super) async fn record_of(
    service: &Effects,
    shard: ShardId,
    step: &Step,
) -> Result<Option<Record>, JournalError> {
    let journal = &service.journal;
    match step {
        Step::Event(stream, sequence) | Step::Member(stream, sequence) => {
            let records = journal.fetch_stream(shard, stream, *sequence, 1).await?;
            Ok(records.into_iter().next())
        }
        Step::Key(stream, key) => {
            let now = service.deliverer.clock.now();
            journal.fetch_key(shard, stream, hash_key(key), now).await
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn walk(addressed: &StreamName) -> Walk<'_> {
        static LAYOUT: Layout = Layout::new(4);
        Walk::new(
            addressed,
            1,
            Position {
                shard: 0,
                number: 1,
            },
            &LAYOUT,
        )
    }

    fn events(names: Option<Vec<String>>) -> Report {
        Report::Events {
            last_position: 9,
            last_sequence: 2,
            names,
            sent: Vec::new(),
        }
    }

    #[test]
    fn a_leader_that_cannot_tell_its_part_leaves_a_saga_settled_but_without_a_sum() {
        let addressed = StreamName::new("transfer", "t").unwrap();
        let key = || Step::Key(addressed.clone(), "k".to_owned());
        for (answer, is_complete) in [
            (events(Some(vec!["Done".to_owned()])), true),
            (events(None), false),
        ] {
            let mut walk = walk(&addressed);
            let step = Sent {
                done: Some(key()),
                ..Sent::without_reply(key())
            };
            assert!(walk.add_report(step, answer));
            assert_eq!(walk.is_complete, is_complete);
            assert_eq!(walk.next.len(), 1, "the reply is followed");
        }
    }
}
