//! Fills an empty data directory from CloudEvents.
//!
//! Each event becomes a record of its own, and is applied to its aggregate's state to check that it can be replayed.
//! No command is decided, so nothing is rejected and no effect fires. The import keeps each aggregate's state in
//! memory, along with a hash of each event's id.

mod cloud_event;
mod input;
mod order;
mod runtimes;
mod seen;

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;

use jiff::{SignedDuration, Timestamp};
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::modules::{self, Content};
use phalanx_actors::format::record::{CommandMetadata, Record};
use phalanx_actors::layout::Layout;
use phalanx_actors::metadata::InvalidMetadata;
use phalanx_actors::names::{InvalidId, StreamName};
use phalanx_actors::replay::import::{ForeignEvent, StreamImport};
use phalanx_actors::runtime::types::TypeRegistry;
use phalanx_base::settings::{MESSAGE_OVERHEAD_BYTES, Settings};
use serde::Serialize;
use tokio::io::AsyncRead;

use self::cloud_event::{CloudEvent, text, time};
use self::input::{Input, Location, Next, SyntaxError};
use self::order::FileOrder;
pub use self::runtimes::types_of_first_runtime;
use self::seen::{Digest, Numbered, Seen};
use super::new_directory::{DirectoryError, NewDirectory};

/// How far in the future an event may be dated. An aggregate's timestamps never decrease, so a future timestamp would
/// affect all of its later events.
const MAX_TIME_AHEAD: SignedDuration = SignedDuration::from_hours(1);
/// An import starts to report progress after this many events.
const PROGRESS_FROM_EVENTS: u64 = 4096;

#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error("a module cannot be stored: {0}")]
    Code(#[from] phalanx_actors::format::codec::CodecError),
    #[error("{location}: {source}")]
    Event {
        location: Location,
        source: EventError,
    },
    #[error("failed to read the events: {0}")]
    Read(#[from] io::Error),
    #[error("the input holds no events")]
    Empty,
    #[error(transparent)]
    Directory(#[from] DirectoryError),
}

impl ImportError {
    /// Whether an event is of an aggregate type that no given code defines.
    #[must_use]
    pub fn is_unknown_type(&self) -> bool {
        matches!(self, Self::Event { source, .. } if matches!(source, EventError::UnknownType(_)))
    }
}

/// What is wrong with an event.
#[derive(Debug, thiserror::Error)]
pub enum EventError {
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    #[error("`specversion` must be \"1.0\"")]
    SpecVersion,
    #[error(
        "it comes from `export --stored`, and importing it would undo what upcasters have corrected; export again \
         without --stored"
    )]
    AsStored,
    #[error("it has both `data` and `data_base64`")]
    TwoData,
    #[error("`data_base64` is not base64: {0}")]
    Base64(#[from] base64::DecodeError),
    #[error("`data_base64` must hold the event's fields as JSON: {0}")]
    Binary(serde_json::Error),
    #[error(
        "`source` must end in TYPE/ID, as in /v1/aggregates/account/a-1, or in TYPE with the id in `subject`"
    )]
    Source,
    #[error("the id in `{0}` is not allowed: {1}")]
    Id(&'static str, InvalidId),
    #[error(
        "its `subject` is `{subject}`, but an earlier event of {stream} has a different one. If `subject` holds \
         the aggregate id, end `source` with the aggregate type; otherwise remove `subject`"
    )]
    Subject { stream: StreamName, subject: String },
    #[error(
        "an earlier event has the same `source` and the `id` `{0}`, but different content; give each event its own id"
    )]
    ReusedId(String),
    #[error("this program has no aggregate type `{0}`")]
    UnknownType(String),
    #[error("`{0}` must be an RFC 3339 time, as in 2026-11-21T08:30:00Z")]
    Time(&'static str),
    #[error("`time` is more than an hour in the future")]
    Future,
    #[error("`{0}` must be a whole number")]
    Number(&'static str),
    #[error(
        "event {found} of {stream} comes after event {last}; an aggregate's sequence numbers must increase"
    )]
    Order {
        stream: StreamName,
        found: u64,
        last: u64,
    },
    #[error(
        "`dataschema` names version {found} of `{event}`, but this program has version {current}"
    )]
    Version {
        event: String,
        found: u16,
        current: u16,
    },
    #[error(transparent)]
    Metadata(#[from] InvalidMetadata),
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Codec(#[from] CodecError),
}

/// An import's summary.
#[derive(Debug, Default, Serialize)]
pub struct Imported {
    pub events: u64,
    pub aggregates: usize,
    /// Events whose sequence number differs from the input's.
    pub renumbered: u64,
    /// Events that were dated before their aggregate's previous event, and were given that event's time instead.
    pub retimed: u64,
    /// Events moved a microsecond later to keep file order among equal timestamps.
    pub nudged: u64,
    /// Events that were stored after a newer event in the same shard. Views that combine several aggregates in one row
    /// receive them out of time order.
    pub unsorted: u64,
    /// Events that had no time, so the import time was used.
    pub undated: u64,
    /// Events that were given the import time, but are followed in the file by an event with an earlier time. Views
    /// that combine several aggregates in one row may receive them out of file order.
    pub overtaken: u64,
    /// Repeats of earlier events, which were skipped.
    pub duplicates: u64,
    /// Events from a Phalanx export that were imported although they violate their current schema.
    pub nonconforming: u64,
    pub timeline: u64,
}

struct Stream {
    folded: StreamImport,
    last_time_us: i64,
    newest_given_us: i64,
    /// The `sequence` and `part` attributes of the aggregate's last input event.
    last_number: Option<(u64, u64)>,
    subject: Option<Digest>,
    numbered: Numbered,
}

impl Stream {
    /// Fails if an earlier event of this aggregate had a different `subject`, because the two events may be meant for
    /// different aggregates.
    fn check_subject(&mut self, name: &StreamName, subject: &str) -> Result<(), EventError> {
        let digest = Digest::of(&[subject.as_bytes()]);
        if *self.subject.get_or_insert(digest) == digest {
            return Ok(());
        }
        Err(EventError::Subject {
            stream: name.clone(),
            subject: subject.to_owned(),
        })
    }

    fn check_order(&mut self, name: &StreamName, number: (u64, u64)) -> Result<(), EventError> {
        match self.last_number.replace(number) {
            Some(last) if number <= last => Err(EventError::Order {
                stream: name.clone(),
                found: number.0,
                last: last.0,
            }),
            _ => Ok(()),
        }
    }
}

struct Importer<'a> {
    types: &'a TypeRegistry,
    streams: HashMap<StreamName, Stream>,
    seen: Seen,
    order: FileOrder,
    layout: &'a Layout,
    now: Timestamp,
    summary: Imported,
}

/// Imports the CloudEvents from `reader` into `node.data_dir`. Failure or cancellation leaves the directory
/// unchanged. `progress` receives the number of bytes read and of events imported. `code` holds the code of the
/// modules that define types in `types`.
pub async fn import(
    reader: impl AsyncRead + Unpin,
    settings: &Settings,
    layout: &Layout,
    types: &TypeRegistry,
    code: Vec<(StreamName, Content)>,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Imported, ImportError> {
    let shards = layout.shards();
    let max_bytes = (settings.transport.max_message_bytes).saturating_sub(MESSAGE_OVERHEAD_BYTES);
    let mut directory = NewDirectory::create(settings, layout)?;
    let mut importer = Importer {
        types,
        streams: HashMap::new(),
        seen: Seen::default(),
        order: FileOrder::new(shards),
        layout,
        now: Timestamp::now(),
        summary: Imported::default(),
    };
    for (stream, content) in code {
        // Give the module's code timestamp 0, so that a restore to any time includes it.
        let (shard, draft) = (
            stream.shard_in(layout),
            modules::first_record(&stream, content, 0),
        );
        let record = Record::from_stored(draft?.finish(directory.last_position(shard) + 1))?;
        directory.push(shard, record).await?;
    }
    let mut input = Input::new(reader, max_bytes);
    loop {
        let (location, next) = input.next::<CloudEvent<'_>>();
        let bad = |source| ImportError::Event { location, source };
        let (event, json) = match next.map_err(|error| bad(error.into()))? {
            Next::Event(event) => event,
            Next::Incomplete => {
                if importer.summary.events >= PROGRESS_FROM_EVENTS {
                    progress(input.bytes_read(), importer.summary.events);
                }
                input.fill().await?;
                continue;
            }
            Next::End => break,
        };
        let next_position =
            |stream: &StreamName| directory.last_position(stream.shard_in(layout)) + 1;
        let Some(record) = importer.record(&event, json, next_position).map_err(bad)? else {
            continue;
        };
        if record.bytes.len() > max_bytes {
            return Err(bad(SyntaxError::TooLarge(max_bytes).into()));
        }
        directory
            .push(record.stream.shard_in(layout), record)
            .await?;
    }
    if importer.streams.is_empty() {
        return Err(ImportError::Empty);
    }
    importer.summary.timeline = super::history::finish_import(directory, shards).await?;
    importer.summary.aggregates = importer.streams.len();
    Ok(importer.summary)
}

impl Importer<'_> {
    /// Converts an event to a record. `json` is its text. Returns `None` if it duplicates an earlier event.
    fn record(
        &mut self,
        event: &CloudEvent<'_>,
        json: &[u8],
        next_position: impl FnOnce(&StreamName) -> u64,
    ) -> Result<Option<Record>, EventError> {
        let name = event.stream(self.types)?;
        if event.is_as_stored() {
            return Err(EventError::AsStored);
        }
        event.check_versions(self.types, name.aggregate_type())?;
        let stream = stream_of(&mut self.streams, self.types, &name)?;
        if let Some(subject) = text(event.subject) {
            stream.check_subject(&name, &subject)?;
        }
        let (data, number) = (event.data()?, event.number()?);
        let given = time("time", event.time.as_deref())?;
        if let Some(id) = text(event.id) {
            let (sequence, part) = number.unwrap_or_default();
            let digest = Digest::of(&[
                name.as_str().as_bytes(),
                event.event_type.as_bytes(),
                data.as_deref().map_or("", |data| data.get()).as_bytes(),
                &given.map_or(0, Timestamp::as_microsecond).to_le_bytes(),
                &sequence.to_le_bytes(),
                &part.to_le_bytes(),
            ]);
            let identity = (&*event.source, &*id);
            match (self.seen).insert(identity, digest, &name, &mut stream.numbered) {
                Some(earlier) if earlier == digest => {
                    self.summary.duplicates += 1;
                    return Ok(None);
                }
                Some(_) => return Err(EventError::ReusedId(id.into_owned())),
                None => {}
            }
        }
        if let Some(number) = number {
            stream.check_order(&name, number)?;
        }
        let is_exported = event.is_exported();
        if !is_exported && given.is_some_and(|time| time.duration_since(self.now) > MAX_TIME_AHEAD)
        {
            return Err(EventError::Future);
        }
        self.summary.undated += u64::from(given.is_none());
        if given.is_some_and(|time| time < self.now) {
            self.summary.overtaken = self.summary.undated;
        }
        let given_us = given.unwrap_or(self.now).as_microsecond();
        let is_retimed = given_us < stream.newest_given_us;
        stream.newest_given_us = stream.newest_given_us.max(given_us);
        let shard = name.shard_in(self.layout);
        let time_us = self.order.place(stream.newest_given_us, shard);
        stream.last_time_us = stream.last_time_us.max(time_us);
        self.summary.nudged += u64::from(time_us > stream.newest_given_us);
        self.summary.unsorted += u64::from(self.order.is_displaced(stream.last_time_us, shard));
        let occurred_at = time("occurredat", event.occurredat.as_deref())?;
        let occurred_at = occurred_at.or(given.filter(|_| is_retimed));
        let metadata = event.metadata(json)?;
        let foreign = ForeignEvent {
            stream: &name,
            event_type: &event.event_type,
            data: data.as_deref(),
            time_us: stream.last_time_us,
            command: event.command.as_deref().unwrap_or_default(),
            causation_id: event.causationid.as_deref().unwrap_or_default(),
            traceparent: event.traceparent.as_deref().unwrap_or_default(),
            metadata: CommandMetadata {
                principal: event.authid.as_deref().unwrap_or_default(),
                occurred_at_us: occurred_at.map(Timestamp::as_microsecond),
                pairs: metadata.borrowed(),
            },
        };
        let correlation_id = text(event.correlationid);
        let draft = if is_exported {
            let appended = (stream.folded).append_exported(&foreign, correlation_id.as_deref());
            appended.map(|(draft, conforms)| {
                self.summary.nonconforming += u64::from(!conforms);
                draft
            })
        } else {
            (stream.folded).append(&foreign, correlation_id.as_deref())
        };
        let draft = draft.map_err(|failure| match failure.pointer {
            Some(pointer) => EventError::Refused(format!("{pointer}: {}", failure.detail)),
            None => EventError::Refused(failure.detail),
        })?;
        let record = Record::from_stored(draft.finish(next_position(&name)))?;
        let is_renumbered = number.is_some_and(|(given, _)| given != record.first_sequence);
        self.summary.events += 1;
        self.summary.renumbered += u64::from(is_renumbered);
        self.summary.retimed += u64::from(is_retimed);
        Ok(Some(record))
    }
}

fn stream_of<'s>(
    streams: &'s mut HashMap<StreamName, Stream>,
    types: &TypeRegistry,
    name: &StreamName,
) -> Result<&'s mut Stream, EventError> {
    let new = match streams.entry(name.clone()) {
        Entry::Occupied(known) => return Ok(known.into_mut()),
        Entry::Vacant(new) => new,
    };
    let kind = name.aggregate_type();
    let folded = types.import(kind);
    Ok(new.insert(Stream {
        folded: folded.ok_or_else(|| EventError::UnknownType(kind.to_owned()))?,
        last_time_us: i64::MIN,
        newest_given_us: i64::MIN,
        last_number: None,
        subject: None,
        numbered: Numbered::default(),
    }))
}
