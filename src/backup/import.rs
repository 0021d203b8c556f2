//! Fills an empty data directory from CloudEvents, one to a line.
//!
//! Each event becomes a record of its own and is folded as a check. No command is decided, so nothing is
//! rejected and no effect fires. Memory grows with the number of aggregates, not of events.

use std::borrow::Cow;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;

use jiff::{SignedDuration, Timestamp};
use percent_encoding::percent_decode_str;
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::record::{CommandMetadata, Record};
use phalanx_actors::names::{InvalidId, StreamName};
use phalanx_actors::replay::import::{ForeignEvent, StreamImport};
use phalanx_actors::runtime::types::TypeRegistry;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _};

use super::new_directory::{DirectoryError, NewDirectory};
use crate::settings::{MESSAGE_OVERHEAD_BYTES, Settings};

/// An aggregate's times never run backwards, so a later one would taint its future events.
const MAX_TIME_AHEAD: SignedDuration = SignedDuration::from_hours(1);
/// Lines between two reports of progress.
const PROGRESS_LINES: u64 = 4096;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ImportError {
    #[error("line {number}: {source}")]
    Line { number: u64, source: LineError },
    #[error("failed to read the events: {0}")]
    Read(#[from] io::Error),
    #[error("the input holds no events")]
    Empty,
    #[error(transparent)]
    Directory(#[from] DirectoryError),
}

/// What is wrong with a line.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LineError {
    #[error("it is larger than {0} bytes, the most that members can replicate")]
    TooLarge(usize),
    #[error(
        "it is not a JSON object; the input must be UTF-8, with one whole CloudEvent to a line"
    )]
    NotAnObject,
    #[error("it is not a CloudEvent: {}", describe(.0))]
    Json(#[from] serde_json::Error),
    #[error("`specversion` must be \"1.0\"")]
    SpecVersion,
    #[error("`data_base64` cannot be imported; `data` must be a JSON object")]
    Binary,
    #[error("`source` must end in TYPE/ID, as in /v1/aggregates/account/a-1")]
    Source,
    #[error("the id in `source` is not allowed: {0}")]
    Id(#[from] InvalidId),
    #[error("this program has no aggregate type `{0}`")]
    UnknownType(String),
    #[error("`{0}` must be an RFC 3339 time, as in 2026-11-21T08:30:00Z")]
    Time(&'static str),
    #[error("`time` is more than an hour in the future")]
    Future,
    #[error("`{0}` must be a whole number")]
    Number(&'static str),
    #[error(
        "event {found} of {stream} follows its event {last}; each aggregate's must be in order, once"
    )]
    Order {
        stream: StreamName,
        found: u64,
        last: u64,
    },
    #[error(
        "`dataschema` names version {found} of `{event}`, and this program has version {current}"
    )]
    Version {
        event: String,
        found: u16,
        current: u16,
    },
    #[error("{0}")]
    Event(String),
    #[error(transparent)]
    Codec(#[from] CodecError),
}

/// serde_json counts lines within the one line that it sees.
fn describe(error: &serde_json::Error) -> String {
    error
        .to_string()
        .replace(" at line 1 column ", " at column ")
}

/// What was imported.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Imported {
    pub(crate) events: u64,
    pub(crate) aggregates: usize,
    /// Events whose sequence number is not the one that their line gave.
    pub(crate) renumbered: u64,
    /// Events that were older than their predecessor, and got its time.
    pub(crate) retimed: u64,
}

/// The attributes that are read; others are ignored, as CloudEvents requires.
#[derive(Debug, Deserialize)]
struct Line<'a> {
    specversion: String,
    source: String,
    #[serde(rename = "type")]
    event_type: String,
    time: Option<String>,
    dataschema: Option<String>,
    sequence: Option<Value>,
    part: Option<Value>,
    occurredat: Option<String>,
    command: Option<String>,
    causationid: Option<String>,
    traceparent: Option<String>,
    authid: Option<String>,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
    data_base64: Option<serde::de::IgnoredAny>,
}

struct Stream {
    folded: Box<dyn StreamImport>,
    last_time_us: i64,
    /// The sequence number and part that the last line gave.
    last_number: Option<(u64, u64)>,
}

struct Importer<'a> {
    types: &'a TypeRegistry,
    streams: HashMap<StreamName, Stream>,
    now: Timestamp,
    summary: Imported,
}

/// Imports into `node.data_dir`. If it fails or is dropped, the directory is left as it was. `progress`
/// gets the bytes and the events that were read.
pub(crate) async fn import(
    mut input: impl AsyncBufRead + Unpin,
    settings: &Settings,
    types: &TypeRegistry,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Imported, ImportError> {
    let shards = settings.cluster.shards;
    let max_bytes = (settings.transport.max_message_bytes).saturating_sub(MESSAGE_OVERHEAD_BYTES);
    let mut directory = NewDirectory::create(settings, shards)?;
    let mut importer = Importer {
        types,
        streams: HashMap::new(),
        now: Timestamp::now(),
        summary: Imported::default(),
    };
    let (mut line, mut bytes) = (Vec::new(), 0);
    for number in 1_u64.. {
        line.clear();
        let mut limited = (&mut input).take(max_bytes as u64 + 1);
        if limited.read_until(b'\n', &mut line).await? == 0 {
            break;
        }
        bytes += line.len() as u64;
        if number.is_multiple_of(PROGRESS_LINES) {
            progress(bytes, importer.summary.events);
        }
        let bad = |source| ImportError::Line { number, source };
        if line.len() > max_bytes {
            return Err(bad(LineError::TooLarge(max_bytes)));
        }
        // On any line: files that each have one get concatenated.
        let text = line
            .strip_prefix(b"\xef\xbb\xbf")
            .unwrap_or(&line)
            .trim_ascii();
        if text.is_empty() {
            continue;
        }
        let next_position = |stream: &StreamName| directory.last_position(stream.shard(shards)) + 1;
        let record = importer.record(text, next_position).map_err(bad)?;
        if record.bytes.len() > max_bytes {
            return Err(bad(LineError::TooLarge(max_bytes)));
        }
        directory.push(record.stream.shard(shards), record).await?;
    }
    if importer.streams.is_empty() {
        return Err(ImportError::Empty);
    }
    directory.finish(0).await?;
    importer.summary.aggregates = importer.streams.len();
    Ok(importer.summary)
}

impl Importer<'_> {
    fn record(
        &mut self,
        text: &[u8],
        next_position: impl FnOnce(&StreamName) -> u64,
    ) -> Result<Record, LineError> {
        if !text.starts_with(b"{") {
            return Err(LineError::NotAnObject);
        }
        let line: Line<'_> = serde_json::from_slice(text)?;
        let name = line.stream()?;
        line.check_form(self.types, name.aggregate_type())?;
        let stream = match self.streams.entry(name.clone()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let kind = name.aggregate_type();
                let folded = self.types.import(kind);
                new.insert(Stream {
                    folded: folded.ok_or_else(|| LineError::UnknownType(kind.to_owned()))?,
                    last_time_us: i64::MIN,
                    last_number: None,
                })
            }
        };
        let number = line.number()?;
        if let (Some(found), Some(last)) = (number, stream.last_number)
            && found <= last
        {
            return Err(LineError::Order {
                stream: name,
                found: found.0,
                last: last.0,
            });
        }
        stream.last_number = number.or(stream.last_number);
        let given = time("time", line.time.as_deref())?;
        if given.is_some_and(|time| time.duration_since(self.now) > MAX_TIME_AHEAD) {
            return Err(LineError::Future);
        }
        let given_us = given.unwrap_or(self.now).as_microsecond();
        let is_retimed = given_us < stream.last_time_us;
        stream.last_time_us = stream.last_time_us.max(given_us);
        let occurred_at = time("occurredat", line.occurredat.as_deref())?;
        let occurred_at = occurred_at.or(given.filter(|_| is_retimed));
        let event = ForeignEvent {
            stream: &name,
            event_type: &line.event_type,
            data: line.data,
            time_us: stream.last_time_us,
            command: line.command.as_deref().unwrap_or_default(),
            causation_id: line.causationid.as_deref().unwrap_or_default(),
            traceparent: line.traceparent.as_deref().unwrap_or_default(),
            metadata: CommandMetadata {
                principal: line.authid.as_deref().unwrap_or_default(),
                occurred_at_us: occurred_at.map(Timestamp::as_microsecond),
            },
        };
        let draft = stream.folded.append(&event);
        let draft = draft.map_err(|failure| match failure.pointer {
            Some(pointer) => LineError::Event(format!("{pointer}: {}", failure.detail)),
            None => LineError::Event(failure.detail),
        })?;
        let record = Record::from_stored(draft.finish(next_position(&name)))?;
        let is_renumbered = number.is_some_and(|(given, _)| given != record.first_sequence);
        self.summary.events += 1;
        self.summary.renumbered += u64::from(is_renumbered);
        self.summary.retimed += u64::from(is_retimed);
        Ok(record)
    }
}

impl Line<'_> {
    fn stream(&self) -> Result<StreamName, LineError> {
        let mut parts = self.source.trim_end_matches('/').rsplit('/');
        let (Some(id), Some(kind)) = (parts.next(), parts.next().filter(|k| !k.is_empty())) else {
            return Err(LineError::Source);
        };
        let id: Cow<'_, str> = percent_decode_str(id).decode_utf8_lossy();
        Ok(StreamName::new(kind, &id)?)
    }

    fn check_form(&self, types: &TypeRegistry, kind: &str) -> Result<(), LineError> {
        if self.specversion != "1.0" {
            return Err(LineError::SpecVersion);
        }
        if self.data_base64.is_some() {
            return Err(LineError::Binary);
        }
        // Only a schema address of the form that exports have says a version.
        let named = self.dataschema.as_deref().and_then(|url| {
            let (rest, version) = url.rsplit_once('/')?;
            let rest = rest.strip_suffix(self.event_type.as_str())?;
            rest.ends_with("/events/")
                .then(|| version.parse::<u16>().ok())?
        });
        let mut events = types.get(kind).into_iter().flat_map(|kind| &kind.events);
        let known = events.find(|event| event.name == self.event_type);
        match (named, known) {
            (Some(found), Some(known)) if found != known.version => Err(LineError::Version {
                event: self.event_type.clone(),
                found,
                current: known.version,
            }),
            _ => Ok(()),
        }
    }

    /// The sequence number and part, if the line gives one.
    fn number(&self) -> Result<Option<(u64, u64)>, LineError> {
        let read = |name, value: &Value| {
            let number = value.as_u64().or_else(|| value.as_str()?.parse().ok());
            number.ok_or(LineError::Number(name))
        };
        let Some(sequence) = &self.sequence else {
            return Ok(None);
        };
        let part = self
            .part
            .as_ref()
            .map_or(Ok(1), |part| read("part", part))?;
        Ok(Some((read("sequence", sequence)?, part)))
    }
}

fn time(attribute: &'static str, text: Option<&str>) -> Result<Option<Timestamp>, LineError> {
    let parsed = text.map(str::parse::<Timestamp>).transpose();
    parsed.map_err(|_| LineError::Time(attribute))
}
