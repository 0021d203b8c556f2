//! Types for reading a stream's events and past states.
//!
//! Such reads see only committed events, and do not involve the aggregate's actor.

use std::borrow::Cow;

use bytes::Bytes;
use jiff::Timestamp;
use serde_json::value::RawValue;

pub use super::compare::MAX_EVENTS_BETWEEN;
use crate::api::metadata::MetadataBuf;
use crate::api::names::{Position, StreamName};
use crate::api::projection::EventMeta;
use crate::api::request::{EventView, StateView};

/// A point in a stream's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum At {
    /// After this many events.
    Sequence(u64),
    /// After every event that was decided at this time or before.
    Time(Timestamp),
}

/// How stored events are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventForm {
    /// In their current versions.
    Upcast,
    /// As they were written. No upcaster runs.
    Stored,
}

/// A stored event in one [`EventForm`]. The parts of a split event are consecutive, and share its sequence number and
/// position.
#[derive(Debug, Clone)]
pub struct RecordedEvent {
    /// The name of the event's type.
    pub event_type: Cow<'static, str>,
    /// Its sequence number in the stream.
    pub sequence_number: u64,
    /// Its position in the shard.
    pub position: Position,
    /// When it was decided.
    pub time: Timestamp,
    /// The schema version of `data`.
    pub schema_version: u16,
    /// If an upcaster made this event, the version of the stored one.
    pub stored_version: Option<u16>,
    /// Its fields as JSON.
    pub data: Box<RawValue>,
    /// The name of the command that caused the event.
    pub command: String,
    /// The idempotency key of that command.
    pub causation_id: String,
    /// The id of the event's trace, or the causation id if there was no trace.
    pub correlation_id: String,
    /// W3C `traceparent` of the command; empty when there was none.
    pub traceparent: String,
    /// Who sent the command; empty when that is not known.
    pub principal: String,
    /// The client-supplied business time.
    pub occurred_at: Option<Timestamp>,
    /// The command's metadata.
    pub metadata: MetadataBuf,
    /// The version of the module that decided it. `None` for a Rust type, an imported event, or if it is not known.
    pub module_version: Option<u64>,
}

impl RecordedEvent {
    /// What a handler is told about this event of `stream`.
    #[must_use]
    pub fn meta<'a>(&'a self, stream: &'a StreamName) -> EventMeta<'a> {
        EventMeta {
            aggregate_type: stream.aggregate_type(),
            aggregate_id: stream.id(),
            sequence_number: self.sequence_number,
            position: self.position,
            time: self.time,
            principal: Some(self.principal.as_str()).filter(|name| !name.is_empty()),
            occurred_at: self.occurred_at,
            metadata: self.metadata.borrowed(),
        }
    }
}

/// A part of a stream.
#[derive(Debug, Clone, Default)]
pub struct HistoryPage {
    /// The page's events, in order.
    pub events: Vec<RecordedEvent>,
    /// Where the next page begins; `None` at the end of the stream.
    pub next_sequence: Option<u64>,
}

/// Pairs each event with its part index. If an upcaster split a stored event, the parts are numbered from 0. Other
/// events get 0. `events` must contain all parts of a split event, as a `HistoryPage` does.
pub fn parts(events: &[RecordedEvent]) -> impl Iterator<Item = (usize, &RecordedEvent)> {
    let mut before = None;
    let mut part = 0;
    events.iter().map(move |event| {
        let of_same = before == Some(event.sequence_number);
        part = if of_same { part + 1 } else { 0 };
        before = Some(event.sequence_number);
        (part, event)
    })
}

/// Which two states to compare.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Comparison {
    /// The states at two sequence numbers.
    Between {
        /// The earlier sequence number.
        from: u64,
        /// The later sequence number.
        to: u64,
    },
    /// Compares the actual state with a hypothetical one. Holds the JSON body of the what-if request.
    WhatIf(Bytes),
}

/// Two states of one aggregate.
#[derive(Debug, Clone)]
pub struct Compared {
    /// The earlier or actual state.
    pub before: StateView,
    /// The later or hypothetical state.
    pub after: StateView,
    /// The events between the states, without data, up to [`MAX_EVENTS_BETWEEN`].
    pub events: Vec<EventView>,
}
