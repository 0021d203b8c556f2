//! Turns committed records into messages: public events as CloudEvents 1.0 in JSON.

use std::sync::Arc;

use bytes::Bytes;
use phalanx_actors::CommandModel;
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::effects::StepId;
use phalanx_actors::format::erasure;
use phalanx_actors::format::record::{FLAG_LASTING_KEY, Record, RecordView};
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::fold::LoadError;
use phalanx_actors::replay::ports::{Journal, JournalError};
use phalanx_actors::runtime::publications::{
    PublicEvent, PublicationDefinition, Publisher, UnmappedEvent,
};
use phalanx_base::settings::values::public_url::id_in_url;
use phalanx_base::telemetry::trace::TraceContext;
use serde::Serialize;
use serde_json::value::RawValue;

use super::model::Place;

pub(super) const MEDIA_TYPE: &str = "application/cloudevents+json";
/// The size limit of one message, chosen so that a pulled batch fits the smallest `transport.max_message_bytes`.
const MAX_MESSAGE_BYTES: usize = 2 << 20;
/// The maximum number of aggregate states that one subscription caches, divided among all shards.
const MAX_CACHED_STATES: usize = 131_072;
/// How often a worker checks whether the module revision that it needs has been installed.
const REVISION_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(20);

/// A public event on its way to a sink, or a record that could not be mapped.
#[derive(Debug, Clone)]
pub(super) struct Message {
    pub(super) stream: StreamName,
    pub(super) place: Place,
    /// The first `Place` after this message.
    pub(super) next_place: Place,
    pub(super) position: u64,
    pub(super) time_us: i64,
    /// The CloudEvents `id`.
    pub(super) id: String,
    /// Identifies the subscription's last seek. A broker must not drop the message as a duplicate of one from before it.
    #[cfg_attr(
        not(feature = "nats"),
        expect(dead_code, reason = "only NATS drops duplicates")
    )]
    pub(super) seek: Option<u32>,
    pub(super) event_type: Option<&'static str>,
    pub(super) body: Bytes,
    /// Why the message cannot be sent, if that is so. The aggregate is parked once this message is next in its queue.
    pub(super) defect: Option<String>,
    /// The module revision that was active just before this message was mapped. A newer one may have done
    /// the mapping.
    pub(super) revision: u64,
    /// The `traceparent` that is stored with the event.
    pub(super) trace: Option<TraceContext>,
    /// The `traceparent` header to send with the current delivery attempt. `None` while tracing is off.
    pub(super) outgoing_trace: Option<TraceContext>,
}

/// Consecutive messages of one aggregate.
pub(super) type Run = Vec<Arc<Message>>;

#[derive(Serialize)]
struct CloudEvent<'a> {
    specversion: &'static str,
    id: &'a str,
    source: String,
    r#type: &'static str,
    subject: &'a str,
    time: jiff::Timestamp,
    datacontenttype: &'static str,
    dataschema: String,
    /// Zero-padded to 20 digits, to sort as text.
    sequence: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    previoussequence: Option<String>,
    position: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    part: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    occurredat: Option<jiff::Timestamp>,
    #[serde(skip_serializing_if = "str::is_empty")]
    causationid: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    correlationid: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    traceparent: &'a str,
    data: &'a RawValue,
}

/// The CloudEvents attributes that all events of a record share. For a tombstone only `time` is set, so
/// that its message is the same before and after the purge.
#[derive(Default)]
struct Attributes {
    time: jiff::Timestamp,
    occurred_at: Option<jiff::Timestamp>,
    causation_id: String,
    correlation_id: String,
    traceparent: String,
}

/// Makes the messages of one publication in one shard.
#[derive(Debug)]
pub(super) struct Mapper {
    publication: Arc<PublicationDefinition>,
    publisher: Publisher,
    model: CommandModel,
    shard: ShardId,
    /// The cluster's public URL.
    base_url: String,
    /// See [`Message::seek`].
    seek: Option<u32>,
    /// Events skipped because their aggregate is erased.
    erased: u64,
}

fn publisher(
    publication: &Arc<PublicationDefinition>,
    model: &CommandModel,
    shard: ShardId,
) -> Publisher {
    let max_states = MAX_CACHED_STATES / model.shards().max(1) as usize;
    Publisher::new(Arc::clone(publication), shard, max_states)
}

impl Mapper {
    pub(super) fn new(
        publication: Arc<PublicationDefinition>,
        model: CommandModel,
        shard: ShardId,
        base_url: String,
        seek: Option<u32>,
    ) -> Self {
        Self {
            publisher: publisher(&publication, &model, shard),
            publication,
            model,
            shard,
            base_url,
            seek,
            erased: 0,
        }
    }

    /// Returns how many events of erased aggregates were skipped since the last call.
    pub(super) fn take_erased(&mut self) -> u64 {
        std::mem::take(&mut self.erased)
    }

    pub(super) fn clear_states(&mut self) {
        self.publisher.clear();
    }

    /// Waits until this node has a module revision that can read the record. If the publication was redeployed,
    /// switches to the new version.
    async fn follow_deployments(&mut self, record: &Record) {
        let revisions = self.model.revisions();
        while !revisions.can_read(record) {
            tokio::time::sleep(REVISION_POLL_INTERVAL).await;
        }
        let current = revisions.current();
        if let Some(current) =
            (current.as_ref()).and_then(|it| it.publications.get(self.publication.name))
            && !Arc::ptr_eq(current, &self.publication)
        {
            self.publisher = publisher(current, &self.model, self.shard);
            self.publication = Arc::clone(current);
        }
    }

    /// Maps a record to messages, starting at `from`.
    pub(super) async fn messages(
        &mut self,
        journal: &dyn Journal,
        record: &Record,
        from: Place,
    ) -> Result<Vec<Message>, JournalError> {
        let revision = self.model.revisions().number();
        self.follow_deployments(record).await;
        let mut messages = self.map(journal, record, from).await?;
        messages.iter_mut().for_each(|it| it.revision = revision);
        Ok(messages)
    }

    async fn map(
        &mut self,
        journal: &dyn Journal,
        record: &Record,
        from: Place,
    ) -> Result<Vec<Message>, JournalError> {
        if erasure::is_stub(record) && !erasure::is_tombstone(record) {
            self.count_erased(record, from);
        }
        let unmappable = |reason| Ok(vec![unmappable(record, from.0, reason)]);
        let mut events = match self.publisher.publish(journal, record).await {
            Ok(events) => events,
            // The aggregate was erased between reading this record and replaying its earlier events.
            Err(error) if error.is_erased() => {
                self.count_erased(record, from);
                return Ok(Vec::new());
            }
            Err(LoadError::Journal(error)) => return Err(error),
            Err(LoadError::Fold { reason, .. }) => return unmappable(reason),
        };
        events.retain(|event| match event {
            Ok(event) => (event.sequence_number, event.part) >= from,
            Err(event) => (event.sequence_number, event.part) >= from,
        });
        if events.is_empty() {
            return Ok(Vec::new());
        }
        let metadata = if erasure::is_tombstone(record) {
            Attributes {
                time: jiff::Timestamp::from_microsecond(record.time_us).unwrap_or_default(),
                ..Attributes::default()
            }
        } else {
            let internal = match self.model.current_types().read_events(self.shard, record) {
                Ok(internal) => internal,
                Err(error) => match LoadError::of_code(record.first_sequence, error) {
                    LoadError::Journal(error) => return Err(error),
                    LoadError::Fold { reason, .. } => return unmappable(reason),
                },
            };
            let Some(first) = internal.into_iter().next() else {
                return unmappable("the record has no events".to_owned());
            };
            Attributes {
                time: first.time,
                occurred_at: first.occurred_at,
                causation_id: first.causation_id,
                correlation_id: first.correlation_id,
                traceparent: first.traceparent,
            }
        };
        let step = match step_of(record) {
            Ok(step) => step,
            Err(error) => return unmappable(error.to_string()),
        };
        let message = |event: Result<PublicEvent, UnmappedEvent>| match event {
            Ok(event) => self.message(record, step, &metadata, &event),
            Err(event) => unmapped(record, event),
        };
        Ok(events.into_iter().map(message).collect())
    }

    fn count_erased(&mut self, record: &Record, from: Place) {
        if (self.publication).maps_events_of(record.stream.aggregate_type()) {
            let end = record.next_sequence();
            self.erased += end.saturating_sub(from.0.max(record.first_sequence));
        }
    }

    fn message(
        &self,
        record: &Record,
        step: Option<StepId>,
        metadata: &Attributes,
        event: &PublicEvent,
    ) -> Message {
        let (stream, publication) = (&record.stream, self.publication.name);
        let (sequence, part) = (event.sequence_number, event.part);
        let position = record.first_position + (sequence - record.first_sequence);
        let id = message_id(publication, record, step, (sequence, part));
        let (kind, segment) = (stream.aggregate_type(), id_in_url(stream.id()));
        let cloud_event = CloudEvent {
            specversion: "1.0",
            id: &id,
            source: format!("/v1/aggregates/{kind}/{segment}"),
            r#type: event.event_type,
            subject: stream.id(),
            time: metadata.time,
            datacontenttype: "application/json",
            dataschema: format!(
                "{}/v1/publications/{publication}/events/{}/{}",
                self.base_url, event.event_type, self.publication.version
            ),
            sequence: format!("{sequence:020}"),
            previoussequence: event.previous_sequence.map(|it| format!("{it:020}")),
            position: format!("{}:{position}", self.shard),
            part: (part > 0).then(|| (part + 1).to_string()),
            occurredat: metadata.occurred_at,
            causationid: &metadata.causation_id,
            correlationid: &metadata.correlation_id,
            traceparent: &metadata.traceparent,
            data: &event.data,
        };
        let (body, defect) = match serde_json::to_vec(&cloud_event) {
            Ok(body) if body.len() <= MAX_MESSAGE_BYTES => (body.into(), None),
            Ok(body) => {
                let bytes = body.len();
                let reason =
                    format!("the message is {bytes} bytes, but the limit is {MAX_MESSAGE_BYTES}");
                (Bytes::new(), Some(reason))
            }
            Err(error) => (Bytes::new(), Some(error.to_string())),
        };
        Message {
            stream: stream.clone(),
            place: (sequence, part),
            next_place: (sequence, part + 1),
            position,
            time_us: record.time_us,
            id,
            seek: self.seek,
            event_type: Some(event.event_type),
            body,
            defect,
            trace: TraceContext::parse(&metadata.traceparent),
            outgoing_trace: None,
            revision: 0,
        }
    }
}

/// A placeholder for one unmappable event.
fn unmapped(record: &Record, event: UnmappedEvent) -> Message {
    let (sequence, part) = (event.sequence_number, event.part);
    Message {
        place: (sequence, part),
        next_place: (sequence, part + 1),
        ..unmappable(record, sequence, event.reason)
    }
}

/// A placeholder for the rest of an unmappable record.
fn unmappable(record: &Record, from_sequence: u64, reason: String) -> Message {
    let sequence = record.first_sequence.max(from_sequence);
    Message {
        stream: record.stream.clone(),
        place: (sequence, 0),
        next_place: (record.next_sequence(), 0),
        position: record.first_position + (sequence - record.first_sequence),
        time_us: record.time_us,
        id: String::new(),
        seek: None,
        event_type: None,
        body: Bytes::new(),
        defect: Some(format!(
            "the event cannot be mapped to a public event: {reason}"
        )),
        trace: None,
        outgoing_trace: None,
        revision: 0,
    }
}

fn step_of(record: &Record) -> Result<Option<StepId>, CodecError> {
    if record.flags & FLAG_LASTING_KEY == 0 {
        return Ok(None);
    }
    RecordView::open(&record.bytes)?.step_id()
}

/// Computes a message's id. It is a hash, because Standard Webhooks forbids dots in ids, and aggregate ids may contain
/// them. Receivers store these ids, so the hash input must never change.
///
/// Hashing the time keeps ids distinct when a restored cluster reuses a sequence number. Events caused by an effect
/// hash its step id instead, so that they keep their ids when a restored cluster repeats the effect.
fn message_id(publication: &str, record: &Record, step: Option<StepId>, place: Place) -> String {
    let (stream, (sequence, part)) = (&record.stream, place);
    let input = match step.map(u128::from_le_bytes) {
        Some(step) => {
            let index = sequence - record.first_sequence;
            format!("{publication} {stream} {index} {part} step {step}")
        }
        None => format!(
            "{publication} {stream} {sequence} {part} {}",
            record.time_us
        ),
    };
    format!("{:032x}", xxhash_rust::xxh3::xxh3_128(input.as_bytes()))
}
