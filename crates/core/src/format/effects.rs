//! The effects section of a record, and the changes to a shard's pending effects that follow from it.
//!
//! Invariant: an effect exists if and only if its record is committed. The journal derives all effect state from
//! records through [`changes`], so replicas agree.
//!
//! These types are stored in bincode: never reorder their fields or variants.

#[doc(hidden)]
pub mod cron;
#[doc(hidden)]
pub mod rejections;
#[doc(hidden)]
pub mod transactions;

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use self::rejections::Rejection;
use super::codec::CodecError;
use super::lasting::{Cause, Receipt};
use super::record::{
    Draft, EncodedEvents, FLAG_EFFECTS, FLAG_GENERATED_KEY, Record, RecordHead, RecordTrailer,
    RecordView,
};
use crate::api::metadata::MetadataBuf;
use crate::api::names::{Position, StreamName};
use crate::api::request::Precondition;
use crate::hidden::BOOKKEEPING_TYPE;

/// A record's effects section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Section {
    /// Why the command was sent, if an effect sent it.
    pub cause: Option<Cause>,
    /// The effects of the record's events, in order.
    pub effects: Vec<StoredEffect>,
    /// Bookkeeping records only: the outcome of a command that stored no events.
    pub receipt: Option<Receipt>,
    /// Bookkeeping records only: updates to this shard's pending effects.
    pub updates: Vec<Update>,
    /// The positions of the records that this one depends on, such as the outcome of an effect, or the record that
    /// freed a unique value. A restore that includes this record must include them too.
    pub outcomes: Vec<Position>,
}

/// One effect of one event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredEffect {
    /// The event's index in its record.
    pub event: u32,
    /// What is to be done.
    pub action: Action,
}

/// What an effect does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Delivers a command.
    Deliver(Box<Delivery>),
    /// Cancels the timer of this name, if the event's aggregate has one.
    Cancel(String),
}

/// A command to deliver, at once or as a timer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// The receiving aggregate.
    pub target: StreamName,
    /// The command.
    pub command: JsonCommand,
    /// `None` for a command that is delivered at once.
    pub timer: Option<Timer>,
    /// The reply to send if the target accepts. Timers have no replies, so a cron timer stores its [schedule](cron)
    /// here.
    pub done: Option<Reply>,
    /// The reply if the target rejects, or the mark `Reply::none` of a rejection that is normal.
    pub rejected: Option<Reply>,
    /// The condition of a scheduled command.
    pub precondition: Precondition,
    /// A scheduled command's `occurred_at` (its real-world time), in microseconds since the Unix epoch.
    pub occurred_at_us: Option<i64>,
}

impl Delivery {
    /// A command that is delivered at once, without replies.
    #[must_use]
    pub fn new(target: StreamName, command: JsonCommand) -> Self {
        Self {
            target,
            command,
            timer: None,
            done: None,
            rejected: None,
            precondition: Precondition::Any,
            occurred_at_us: None,
        }
    }
}

/// A command as a client would send it. Unlike bincode, JSON can still be parsed after the command enum is reordered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JsonCommand {
    /// The command's name.
    pub name: String,
    /// Its fields: a JSON object.
    pub body: String,
}

/// The name and time of a timer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timer {
    /// Unique among its aggregate's timers.
    pub name: String,
    /// Microseconds since the Unix epoch.
    pub due_us: i64,
}

/// The command that reports an effect's outcome to the aggregate that sent the effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// The command, before anything is filled in.
    pub command: JsonCommand,
    /// The field that receives the outcome.
    pub fill: Fill,
}

/// Which field of a reply is set on delivery, and to what.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fill {
    /// No field.
    Nothing,
    /// This field gets the rejection's code.
    Code(String),
    /// This field gets the whole [`Outcome`](super::lasting::Outcome) as JSON text, or the output of a
    /// [call](super::calls).
    Outcome(String),
}

impl Reply {
    /// The command with `value` in the field that is to be filled.
    #[must_use]
    pub fn filled(&self, value: &str) -> JsonCommand {
        self.filled_with(value)
    }

    /// Like [`Self::filled`], with any JSON value.
    #[must_use]
    pub fn filled_with<T: Serialize + ?Sized>(&self, value: &T) -> JsonCommand {
        let (Fill::Code(field) | Fill::Outcome(field)) = &self.fill else {
            return self.command.clone();
        };
        // Raw values keep the other fields as they were written, large numbers included.
        type Fields = std::collections::BTreeMap<String, Box<serde_json::value::RawValue>>;
        let body = serde_json::from_str(&self.command.body).and_then(|mut fields: Fields| {
            fields.insert(field.clone(), serde_json::value::to_raw_value(value)?);
            serde_json::to_string(&fields)
        });
        JsonCommand {
            name: self.command.name.clone(),
            body: body.unwrap_or_else(|_| self.command.body.clone()),
        }
    }
}

/// Names an effect, as `type:id:sequence:number`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EffectId {
    /// The aggregate whose event triggered the effect.
    pub source: StreamName,
    /// The triggering event's sequence number.
    pub sequence: u64,
    /// The effect's index among the effects of its record.
    pub number: u32,
}

impl fmt::Display for EffectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, id) = (self.source.aggregate_type(), self.source.id());
        write!(f, "{kind}:{id}:{}:{}", self.sequence, self.number)
    }
}

/// The text does not name an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an effect id has the form type:id:sequence:number, as in transfer:t-1:2:0")]
pub struct InvalidEffectId;

impl FromStr for EffectId {
    type Err = InvalidEffectId;

    fn from_str(text: &str) -> Result<Self, InvalidEffectId> {
        let parse = || {
            let (kind, rest) = text.split_once(':').filter(|_| !text.contains('\0'))?;
            let (rest, number) = rest.rsplit_once(':')?;
            let (id, sequence) = rest.rsplit_once(':')?;
            Some(Self {
                source: StreamName::new(kind, id).ok()?,
                sequence: sequence.parse().ok()?,
                number: number.parse().ok()?,
            })
        };
        parse().ok_or(InvalidEffectId)
    }
}

/// An update to pending effects. Updating a missing effect does nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Update {
    /// The effect has its outcome, or was discarded.
    Settle(EffectId),
    /// Suspends the effect, with a reason, until an operator acts on it. A reserved reason instead moves a cron timer
    /// to its next due time; see [repeat](cron::repeat).
    Park(EffectId, String),
    /// Retries the effect, resetting its chain depth.
    Unpark(EffectId),
    /// Pauses or resumes all of the shard's effects.
    Pause(bool),
    /// Lists a settled effect as [rejected](rejections), or takes it off that list.
    Rejected(EffectId, Option<Rejection>),
}

impl Update {
    /// The effect that this concerns. `None` for a pause, which concerns all.
    #[must_use]
    pub fn effect(&self) -> Option<&EffectId> {
        match self {
            Self::Settle(id) | Self::Park(id, _) | Self::Unpark(id) | Self::Rejected(id, _) => {
                Some(id)
            }
            Self::Pause(_) => None,
        }
    }
}

/// An effect that has no outcome yet, with all that its delivery needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingEffect {
    /// The effect's id.
    pub id: EffectId,
    /// The position number of the triggering event.
    pub position: u64,
    /// The triggering event's time, in microseconds since the Unix epoch.
    pub time_us: i64,
    /// What to deliver.
    pub delivery: Delivery,
    /// The correlation id of the command that started this chain of effects.
    pub correlation_id: String,
    /// The originating command's principal, or empty.
    pub principal: String,
    /// The originating command's `traceparent`, or empty.
    pub traceparent: String,
    /// The effect's depth in its chain of effects, starting at 1.
    pub depth: u32,
    /// If parked, why the effect awaits an operator.
    pub parked: Option<String>,
    /// Which resend of a [rejected](rejections) effect this is, or 0. It is part of the keys.
    #[serde(skip)]
    pub resend: u32,
    /// The metadata of the triggering event. The index keeps it after the other fields, and it is sent to no other node.
    #[serde(skip)]
    pub metadata: MetadataBuf,
}

/// The idempotency key of an effect's command. It contains spaces, which clients' keys cannot. It includes the event's
/// time, so that it stays unique even if a recovery reuses the sequence number.
#[must_use]
pub fn delivery_key(id: &EffectId, time_us: i64) -> String {
    format!("{}/{} {} {time_us}", id.source, id.sequence, id.number)
}

/// The idempotency key of the reply to the command with this key.
#[must_use]
pub fn reply_key(delivery_key: &str) -> String {
    format!("{delivery_key} reply")
}

/// Identifies the outcome of a saga step. It stays the same if a restored cluster repeats the step at another time, or
/// at another sequence number of the target.
pub type StepId = [u8; 16];

/// The [`StepId`] of the command with this [`delivery_key`] or [`reply_key`].
///
/// The key's timestamp is left out, because it differs when a restored cluster repeats the step. The rest of the key is
/// unique unless that cluster reuses the source's sequence number for another step, or decides the command differently.
/// The other inputs tell such steps apart.
pub fn step_id<'a>(
    key: &str,
    cause: &Cause,
    fingerprint: [u8; 16],
    event_types: impl Iterator<Item = &'a str>,
) -> StepId {
    let mut input = fingerprint.to_vec();
    let mut put = |text: &str| {
        input.extend_from_slice(text.as_bytes());
        input.push(0);
    };
    let words = key.split(' ').enumerate();
    let without_time = words.filter(|(index, _)| *index != 2);
    without_time.for_each(|(_, word)| put(word));
    put(&cause.correlation_id);
    event_types.for_each(put);
    xxhash_rust::xxh3::xxh3_128(&input).to_le_bytes()
}

/// One change to a shard's pending effects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// A new effect. A timer replaces the pending one of the same name, unless it renews the same cron schedule.
    Add(Box<PendingEffect>),
    /// An aggregate's timer of this name is cancelled.
    Cancel(StreamName, String),
    /// See [`Update`].
    Update(Update),
}

/// The changes that a committed record makes to its shard's pending effects, in order.
///
/// # Errors
/// When the record is damaged.
pub fn changes(record: &Record) -> Result<Vec<Change>, CodecError> {
    if record.flags & FLAG_EFFECTS == 0 {
        return Ok(Vec::new());
    }
    let view = RecordView::open(&record.bytes)?;
    let section = view.effects()?;
    let mut changes: Vec<Change> = section.updates.into_iter().map(Change::Update).collect();
    if section.effects.is_empty() {
        return Ok(changes);
    }
    let circumstances = view.metadata()?;
    let correlation_id = correlation_id(&view.head, section.cause.as_ref());
    let depth = section.cause.as_ref().map_or(0, |cause| cause.depth);
    let fired_due_us = section.cause.as_ref().and_then(|cause| cause.timer_due_us);
    for (number, StoredEffect { event, action }) in (0..).zip(section.effects) {
        changes.push(match action {
            Action::Cancel(name) => Change::Cancel(record.stream.clone(), name),
            Action::Deliver(delivery) => {
                let restarts = (delivery.timer.as_ref())
                    .is_some_and(|timer| starts_chain(timer.due_us, record.time_us, fired_due_us));
                Change::Add(Box::new(PendingEffect {
                    id: EffectId {
                        source: record.stream.clone(),
                        sequence: record.first_sequence + u64::from(event),
                        number,
                    },
                    position: record.first_position + u64::from(event),
                    time_us: record.time_us,
                    delivery: *delivery,
                    correlation_id: correlation_id.to_owned(),
                    principal: circumstances.principal.to_owned(),
                    traceparent: view.head.traceparent.to_owned(),
                    depth: if restarts { 1 } else { depth.saturating_add(1) },
                    parked: None,
                    resend: 0,
                    metadata: circumstances.pairs.into(),
                }))
            }
        });
    }
    Ok(changes)
}

/// Whether a timer set at `now_us` resets the depth of its effect chain. Without the reset, periodic timers would
/// reach the depth limit. True if the timer is due in the future. Also true for a periodic timer that is catching up
/// after an outage: it is overdue, but due later than the timer that has just fired (`fired_due_us`).
pub fn starts_chain(due_us: i64, now_us: i64, fired_due_us: Option<i64>) -> bool {
    due_us > now_us || fired_due_us.is_some_and(|fired_us| fired_us < due_us && due_us < now_us)
}

/// A record's correlation id: its cause's, else its trace id, else its idempotency key.
pub fn correlation_id<'a>(head: &RecordHead<'a>, cause: Option<&'a Cause>) -> &'a str {
    match cause {
        Some(cause) => &cause.correlation_id,
        None => head.traceparent.split('-').nth(1).unwrap_or(head.key),
    }
}

/// The effects section of a record; empty if it has none.
///
/// # Errors
/// When the record is damaged.
pub fn section(record: &Record) -> Result<Section, CodecError> {
    if record.flags & FLAG_EFFECTS == 0 {
        return Ok(Section::default());
    }
    RecordView::open(&record.bytes)?.effects()
}

/// The positions that a restore must include if it includes this record.
///
/// # Errors
/// When the record is damaged.
pub fn dependencies(record: &Record) -> Result<Vec<Position>, CodecError> {
    let section = section(record)?;
    let cause = section.cause.map(|cause| cause.position);
    let losses = super::unique::dependencies(record)?;
    Ok(cause
        .into_iter()
        .chain(section.outcomes)
        .chain(losses)
        .collect())
}

/// The stream that determines a record's shard and scopes its idempotency key: a receipt's target, a transaction
/// header's first participant, or else the record's own stream.
///
/// # Errors
/// When the record is damaged.
pub fn home_stream(record: &Record) -> Result<StreamName, CodecError> {
    if record.flags & FLAG_EFFECTS == 0 || record.stream.aggregate_type() != BOOKKEEPING_TYPE {
        return Ok(record.stream.clone());
    }
    let receipt = section(record)?.receipt;
    Ok(receipt.map_or_else(|| record.stream.clone(), |receipt| receipt.target))
}

/// The one event of every bookkeeping record; its content is in the effects section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub enum BookkeepingEvent {
    /// A placeholder event without data.
    Recorded {},
}

/// A record that updates pending effects, as event `sequence` of a stream of [`BOOKKEEPING_TYPE`].
///
/// # Errors
/// When it is larger than a record can be.
pub fn update_record(
    stream: &StreamName,
    sequence: u64,
    time_us: i64,
    updates: Vec<Update>,
    outcomes: Vec<Position>,
) -> Result<Draft, CodecError> {
    let head = update_head(stream, sequence, time_us);
    let section = Section {
        updates,
        outcomes,
        ..Section::default()
    };
    let trailer = RecordTrailer::default();
    Draft::build(
        &head,
        &bookkeeping_events()?,
        trailer,
        None,
        Some((&section, None)),
    )
}

/// The head of a record that has an effects section and no request.
pub(super) fn update_head(stream: &StreamName, sequence: u64, time_us: i64) -> RecordHead<'_> {
    RecordHead {
        stream: stream.as_str(),
        first_sequence: sequence,
        event_count: 1,
        time_us,
        command: "Record",
        key: "",
        fingerprint: [0; 16],
        flags: UPDATE_FLAGS,
        traceparent: "",
    }
}

/// The flags of an [`update_record`].
pub const UPDATE_FLAGS: u8 = FLAG_EFFECTS | FLAG_GENERATED_KEY;

pub fn bookkeeping_events() -> Result<EncodedEvents, CodecError> {
    EncodedEvents::unchecked(1, &[BookkeepingEvent::Recorded {}])
}
