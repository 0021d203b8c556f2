//! Encodes and decodes the responses to forwarded requests.
//!
//! The protocol has codes for only some kinds of failure. The others travel as `Internal` or `NotReady`, with a mark in
//! the pointer or the detail. Only this file knows those marks.

mod transactions;

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use phalanx_actors::format::codec::{self, ValueType};
use phalanx_actors::metadata::{Metadata, MetadataBuf};
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::replay::history::{Compared, HistoryPage, RecordedEvent};
use phalanx_actors::request::{Accepted, Answer, EventView, Failure, FailureKind, StateView};
use phalanx_net::NodeId;
use phalanx_net::leader_cache::LeaderHint;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::{Reply, WireError, open, seal};

#[derive(Debug, Serialize, Deserialize)]
struct Message<'a> {
    node: NodeId,
    #[serde(borrow)]
    what: What<'a>,
}

#[derive(Debug, Serialize, Deserialize)]
enum What<'a> {
    Accepted {
        sequence_number: u64,
        shard: u32,
        position: u64,
        created: bool,
        replayed: bool,
        #[serde(borrow)]
        events: Vec<Event<'a>>,
    },
    #[serde(borrow)]
    Rejected(Rejection<'a>),
    SequenceMismatch(u64),
    State {
        sequence_number: u64,
        shard: u32,
        position: u64,
        term: u64,
        /// JSON.
        state: &'a str,
    },
    NotFound,
    KeyReused,
    #[serde(borrow)]
    Failed(Failed<'a>),
    /// Never sent. It keeps the indexes of the later variants.
    Retired,
    NotHere {
        /// Node and term.
        leader: Option<(NodeId, u64)>,
        reason: &'a str,
    },
    Compared {
        before: State<'a>,
        after: State<'a>,
        #[serde(borrow)]
        events: Vec<Event<'a>>,
    },
    /// A history with each command's name and origin.
    HistoryWith {
        #[serde(borrow)]
        events: Vec<RecordedWith<'a>>,
        next_sequence: Option<u64>,
    },
    #[serde(borrow)]
    Transaction(transactions::Outcome<'a>),
    /// Like `HistoryWith`, with each event's metadata and versions, if any has one. Since protocol 12.
    HistoryWithMetadata {
        #[serde(borrow)]
        events: Vec<RecordedWithMetadata<'a>>,
        next_sequence: Option<u64>,
    },
}

#[derive(Debug, Serialize, Deserialize)]
struct Rejection<'a> {
    code: &'a str,
    detail: &'a str,
    /// A JSON object.
    fields: Cow<'a, str>,
}

impl<'a> Rejection<'a> {
    fn new(code: &'a str, detail: &'a str, fields: &Map<String, Value>) -> Result<Self, WireError> {
        let fields = serde_json::to_string(fields)
            .map_err(|_| WireError::Impossible { what: "rejection" })?;
        Ok(Self {
            code,
            detail,
            fields: fields.into(),
        })
    }

    fn to_answer(&self) -> Result<Answer, WireError> {
        Ok(Answer::Rejected {
            code: self.code.to_owned(),
            detail: self.detail.to_owned(),
            fields: serde_json::from_str(&self.fields)
                .map_err(|_| WireError::Impossible { what: "rejection" })?,
        })
    }
}

/// The kinds that travel as `Internal`, and the pointers that mark them.
const MARKED_BY_POINTER: [(FailureKind, &str); 4] = [
    (FailureKind::Erased { is_key_used: false }, "/erased"),
    (FailureKind::Erased { is_key_used: true }, "/erased/key"),
    (FailureKind::ModuleFailed, "/module"),
    (FailureKind::StateTooLarge, "/state"),
];

/// The kinds that travel as `NotReady`, and the details that mark them.
const MARKED_BY_DETAIL: [(FailureKind, &str); 2] = [
    (
        FailureKind::Sealed,
        "this cluster is sealed for a switch to its standby; nothing was stored",
    ),
    (
        FailureKind::Standby,
        "this cluster is a standby that has not been promoted; nothing was stored",
    ),
];

/// The kind, detail and pointer with which a failure travels. The kind is one that has a code.
pub(super) fn mark(failure: &Failure) -> (FailureKind, &str, Option<&str>) {
    let is_its = |(kind, _): &(FailureKind, &str)| *kind == failure.kind;
    if let Some((_, pointer)) = MARKED_BY_POINTER.into_iter().find(is_its) {
        (FailureKind::Internal, &failure.detail, Some(pointer))
    } else if let Some((_, detail)) = MARKED_BY_DETAIL.into_iter().find(is_its) {
        (FailureKind::NotReady, detail, None)
    } else {
        (failure.kind, &failure.detail, failure.pointer.as_deref())
    }
}

/// The inverse of [`mark`].
pub(super) fn unmark(kind: FailureKind, detail: &str, pointer: Option<&str>) -> Failure {
    let marked = match kind {
        FailureKind::Internal => MARKED_BY_POINTER.iter().find(|it| Some(it.1) == pointer),
        FailureKind::NotReady => MARKED_BY_DETAIL.iter().find(|it| it.1 == detail),
        _ => None,
    };
    if let Some((kind, _)) = marked {
        return Failure::new(*kind, detail);
    }
    let mut failure = Failure::new(kind, detail);
    failure.pointer = pointer.map(str::to_owned);
    failure
}

#[derive(Debug, Serialize, Deserialize)]
struct Failed<'a> {
    kind: u8,
    detail: &'a str,
    retry_after_ms: Option<u64>,
    pointer: Option<&'a str>,
}

impl<'a> Failed<'a> {
    fn new(failure: &'a Failure) -> Self {
        let (kind, detail, pointer) = mark(failure);
        let number = KINDS.iter().find(|(known, _)| *known == kind);
        Self {
            kind: number.map_or(0, |(_, number)| *number),
            detail,
            retry_after_ms: failure
                .retry_after
                .map(|after| u64::try_from(after.as_millis()).unwrap_or(u64::MAX)),
            pointer,
        }
    }

    fn to_failure(&self) -> Result<Failure, WireError> {
        let known = KINDS.iter().find(|(_, number)| *number == self.kind);
        let (kind, _) = known.ok_or(WireError::Impossible { what: "failure" })?;
        let mut failure = unmark(*kind, self.detail, self.pointer);
        failure.retry_after = self.retry_after_ms.map(Duration::from_millis);
        Ok(failure)
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct RecordedWith<'a> {
    #[serde(borrow)]
    event: Recorded<'a>,
    command: &'a str,
    /// Empty when it is not known.
    principal: &'a str,
    occurred_at_us: Option<i64>,
}

#[derive(Debug, Serialize, Deserialize)]
struct RecordedWithMetadata<'a> {
    #[serde(borrow)]
    event: RecordedWith<'a>,
    metadata: &'a str,
    module_version: Option<u64>,
    stored_version: Option<u16>,
}

#[derive(Debug, Serialize, Deserialize)]
struct State<'a> {
    sequence_number: u64,
    shard: u32,
    position: u64,
    term: u64,
    /// JSON.
    state: &'a str,
}

#[derive(Debug, Serialize, Deserialize)]
struct Event<'a> {
    event_type: &'a str,
    sequence_number: u64,
    /// JSON.
    data: Option<&'a str>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Recorded<'a> {
    event_type: &'a str,
    sequence_number: u64,
    shard: u32,
    position: u64,
    time_us: i64,
    schema_version: u16,
    /// JSON.
    data: &'a str,
    causation_id: &'a str,
    correlation_id: &'a str,
    traceparent: &'a str,
}

/// The wire code of each failure kind that needs no mark. These codes are part of the protocol.
const KINDS: [(FailureKind, u8); 12] = [
    (FailureKind::MalformedBody, 1),
    (FailureKind::UnknownAggregateType, 2),
    (FailureKind::UnknownCommand, 3),
    (FailureKind::Overloaded, 4),
    (FailureKind::NoLeader, 5),
    (FailureKind::ShuttingDown, 6),
    (FailureKind::NotReady, 7),
    (FailureKind::OutcomeUnknown, 8),
    (FailureKind::StorageFull, 9),
    (FailureKind::Quarantined, 10),
    (FailureKind::Internal, 11),
    (FailureKind::Hypothesis, 12),
];

/// A response and its approximate encoded size.
type Weighed<'a> = (What<'a>, usize);

pub(crate) fn encode(node: NodeId, reply: &Reply) -> Result<Bytes, WireError> {
    let (what, capacity) = match reply {
        Reply::Answer(answer) => of_answer(answer)?,
        Reply::Transaction(answer) => transactions::encode(answer)?,
        Reply::History(page) => of_history(page),
        Reply::Compared(compared) => of_compared(compared),
        Reply::NotHere { leader, reason } => not_here(*leader, reason),
    };
    let message = Message { node, what };
    seal(ValueType::Said, 128 + capacity, |out| {
        codec::append(out, &message)
    })
}

/// An event's approximate size in a history page, in bytes.
pub(crate) fn weight(event: &RecordedEvent) -> usize {
    event.data.get().len()
        + event.command.len()
        + event.causation_id.len()
        + event.correlation_id.len()
        + event.traceparent.len()
        + event.principal.len()
        + event.metadata.borrowed().stored().len()
        + event.event_type.len()
        + 64
}

fn events_weight(events: &[EventView]) -> usize {
    let data = |event: &EventView| event.data.as_ref().map_or(0, |data| data.get().len());
    events.iter().map(|event| data(event) + 48).sum()
}

fn of_history(page: &HistoryPage) -> Weighed<'_> {
    let (events, next_sequence) = (&page.events, page.next_sequence);
    let is_plain = |it: &RecordedEvent| {
        it.metadata.is_empty() && it.module_version.is_none() && it.stored_version.is_none()
    };
    let what = match events.iter().all(is_plain) {
        true => What::HistoryWith {
            events: events.iter().map(recorded_with).collect(),
            next_sequence,
        },
        false => What::HistoryWithMetadata {
            events: events.iter().map(recorded_with_metadata).collect(),
            next_sequence,
        },
    };
    (what, page.events.iter().map(weight).sum())
}

fn of_compared(compared: &Compared) -> Weighed<'_> {
    let Compared {
        before,
        after,
        events,
    } = compared;
    let bytes = before.state.get().len() + after.state.get().len() + 48 * events.len();
    let what = What::Compared {
        before: state(before),
        after: state(after),
        events: events.iter().map(of_event).collect(),
    };
    (what, 128 + bytes)
}

fn not_here(leader: Option<LeaderHint>, reason: &str) -> Weighed<'_> {
    let leader = leader.map(|led| (led.node, led.term));
    (What::NotHere { leader, reason }, 64)
}

fn of_answer(answer: &Answer) -> Result<Weighed<'_>, WireError> {
    Ok(match answer {
        Answer::Accepted(accepted) => (of_accepted(accepted), events_weight(&accepted.events)),
        Answer::Rejected {
            code,
            detail,
            fields,
        } => {
            let rejection = Rejection::new(code, detail, fields)?;
            let bytes = rejection.fields.len() + detail.len();
            (What::Rejected(rejection), bytes)
        }
        Answer::SequenceMismatch {
            current_sequence_number,
        } => (What::SequenceMismatch(*current_sequence_number), 0),
        Answer::State(view) => {
            let what = What::State {
                sequence_number: view.sequence_number,
                shard: view.position.shard,
                position: view.position.number,
                term: view.term,
                state: view.state.get(),
            };
            (what, view.state.get().len())
        }
        Answer::NotFound => (What::NotFound, 0),
        Answer::KeyReused => (What::KeyReused, 0),
        Answer::Failed(failure) => of_failure(failure),
    })
}

fn of_accepted(accepted: &Accepted) -> What<'_> {
    What::Accepted {
        sequence_number: accepted.sequence_number,
        shard: accepted.position.shard,
        position: accepted.position.number,
        created: accepted.created,
        replayed: accepted.replayed,
        events: accepted.events.iter().map(of_event).collect(),
    }
}

fn state(view: &StateView) -> State<'_> {
    State {
        sequence_number: view.sequence_number,
        shard: view.position.shard,
        position: view.position.number,
        term: view.term,
        state: view.state.get(),
    }
}

fn of_event(event: &EventView) -> Event<'_> {
    Event {
        event_type: &event.event_type,
        sequence_number: event.sequence_number,
        data: event.data.as_ref().map(|data| data.get()),
    }
}

fn of_failure(failure: &Failure) -> Weighed<'_> {
    (What::Failed(Failed::new(failure)), failure.detail.len())
}

fn recorded(event: &RecordedEvent) -> Recorded<'_> {
    Recorded {
        event_type: &event.event_type,
        sequence_number: event.sequence_number,
        shard: event.position.shard,
        position: event.position.number,
        time_us: event.time.as_microsecond(),
        schema_version: event.schema_version,
        data: event.data.get(),
        causation_id: &event.causation_id,
        correlation_id: &event.correlation_id,
        traceparent: &event.traceparent,
    }
}

fn recorded_with(event: &RecordedEvent) -> RecordedWith<'_> {
    RecordedWith {
        event: recorded(event),
        command: &event.command,
        principal: &event.principal,
        occurred_at_us: event.occurred_at.map(Timestamp::as_microsecond),
    }
}

fn recorded_with_metadata(event: &RecordedEvent) -> RecordedWithMetadata<'_> {
    RecordedWithMetadata {
        event: recorded_with(event),
        metadata: event.metadata.borrowed().stored(),
        module_version: event.module_version,
        stored_version: event.stored_version,
    }
}

pub(crate) fn decode(stream: &StreamName, message: &[u8]) -> Result<(NodeId, Reply), WireError> {
    let payload = open(ValueType::Said, message)?;
    let (message, rest): (Message<'_>, _) = codec::take_borrowed(payload)?;
    if !rest.is_empty() {
        return Err(WireError::Impossible { what: "length" });
    }
    Ok((message.node, to_reply(stream, message.what)?))
}

fn to_reply(stream: &StreamName, what: What<'_>) -> Result<Reply, WireError> {
    let position = |shard, number| Position { shard, number };
    Ok(Reply::Answer(match what {
        What::Accepted {
            sequence_number,
            shard,
            position: number,
            created,
            replayed,
            events,
        } => {
            let events: Result<Vec<EventView>, WireError> = events.iter().map(to_event).collect();
            Answer::Accepted(Accepted {
                stream: stream.clone(),
                sequence_number,
                position: position(shard, number),
                created,
                replayed,
                events: events?.into(),
            })
        }
        What::Rejected(rejection) => rejection.to_answer()?,
        What::SequenceMismatch(current_sequence_number) => Answer::SequenceMismatch {
            current_sequence_number,
        },
        What::State {
            sequence_number,
            shard,
            position: number,
            term,
            state,
        } => Answer::State(StateView {
            stream: stream.clone(),
            sequence_number,
            position: position(shard, number),
            state: json(state)?,
            term,
            charge: None,
        }),
        What::NotFound => Answer::NotFound,
        What::KeyReused => Answer::KeyReused,
        What::Failed(failed) => Answer::Failed(failed.to_failure()?),
        What::Transaction(outcome) => {
            return Ok(Reply::Transaction(Box::new(transactions::decode(outcome)?)));
        }
        What::Retired => return Err(WireError::Impossible { what: "form" }),
        What::HistoryWith {
            events,
            next_sequence,
        } => return history(events.iter().map(to_recorded_with), next_sequence),
        What::HistoryWithMetadata {
            events,
            next_sequence,
        } => return history(events.iter().map(to_recorded_with_metadata), next_sequence),
        What::Compared {
            before,
            after,
            events,
        } => {
            let events: Result<Vec<EventView>, WireError> = events.iter().map(to_event).collect();
            return Ok(Reply::Compared(Compared {
                before: to_view(stream, &before)?,
                after: to_view(stream, &after)?,
                events: events?,
            }));
        }
        What::NotHere { leader, reason } => {
            return Ok(Reply::NotHere {
                leader: leader.map(|(node, term)| LeaderHint { node, term }),
                reason: reason.to_owned(),
            });
        }
    }))
}

fn history(
    events: impl Iterator<Item = Result<RecordedEvent, WireError>>,
    next_sequence: Option<u64>,
) -> Result<Reply, WireError> {
    let events: Result<Vec<RecordedEvent>, WireError> = events.collect();
    Ok(Reply::History(HistoryPage {
        events: events?,
        next_sequence,
    }))
}

fn to_view(stream: &StreamName, view: &State<'_>) -> Result<StateView, WireError> {
    Ok(StateView {
        stream: stream.clone(),
        sequence_number: view.sequence_number,
        position: Position {
            shard: view.shard,
            number: view.position,
        },
        state: json(view.state)?,
        term: view.term,
        charge: None,
    })
}

fn to_event(event: &Event<'_>) -> Result<EventView, WireError> {
    Ok(EventView {
        event_type: event.event_type.to_owned().into(),
        sequence_number: event.sequence_number,
        data: event.data.map(json).transpose()?,
    })
}

fn to_recorded(event: &Recorded<'_>) -> Result<RecordedEvent, WireError> {
    Ok(RecordedEvent {
        event_type: event.event_type.to_owned().into(),
        sequence_number: event.sequence_number,
        position: Position {
            shard: event.shard,
            number: event.position,
        },
        time: Timestamp::from_microsecond(event.time_us)
            .map_err(|_| WireError::Impossible { what: "time" })?,
        schema_version: event.schema_version,
        stored_version: None,
        data: json(event.data)?,
        command: String::new(),
        causation_id: event.causation_id.to_owned(),
        correlation_id: event.correlation_id.to_owned(),
        traceparent: event.traceparent.to_owned(),
        principal: String::new(),
        occurred_at: None,
        metadata: MetadataBuf::default(),
        module_version: None,
    })
}

fn to_recorded_with(with: &RecordedWith<'_>) -> Result<RecordedEvent, WireError> {
    let time = with.occurred_at_us.map(Timestamp::from_microsecond);
    Ok(RecordedEvent {
        command: with.command.to_owned(),
        principal: with.principal.to_owned(),
        occurred_at: time
            .transpose()
            .map_err(|_| WireError::Impossible { what: "time" })?,
        ..to_recorded(&with.event)?
    })
}

fn to_recorded_with_metadata(with: &RecordedWithMetadata<'_>) -> Result<RecordedEvent, WireError> {
    let metadata = MetadataBuf::new(Metadata::from_stored(with.metadata).iter());
    Ok(RecordedEvent {
        metadata: metadata.map_err(|_| WireError::Impossible { what: "metadata" })?,
        module_version: with.module_version,
        stored_version: with.stored_version,
        ..to_recorded_with(&with.event)?
    })
}

fn json(text: &str) -> Result<Box<RawValue>, WireError> {
    RawValue::from_string(text.to_owned()).map_err(|_| WireError::Impossible { what: "JSON" })
}

/// A message's variant index, which is encoded in one byte.
#[cfg(test)]
pub(crate) fn form(message: &[u8]) -> u32 {
    let payload = open(ValueType::Said, message).unwrap();
    let message: Message<'_> = codec::take_borrowed(payload).unwrap().0;
    let written = codec::to_bytes(&message.what).unwrap();
    u32::from(written[0])
}

/// The number of variants.
#[cfg(test)]
pub(crate) fn forms() -> u32 {
    super::golden::forms(|place| codec::take_borrowed::<What<'_>>(place).map(drop))
}
