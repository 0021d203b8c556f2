//! Runs the mapping of a module's inbox. Idempotency keys and delivery work as for a Rust inbox.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::contracts::Part;
use super::manifest::InboxManifest;
use super::module::Code;
use super::names::intern;
use super::request::{Request, ScriptError, Sent};
use crate::api::inbox::{Attributes, Commands, Headers, Record};
use crate::api::metadata::MetadataBuf;
use crate::api::names::StreamName;
use crate::format::variant::{Mismatch, brief};
use crate::runtime::inboxes::{InboxCommand, InboxDefinition, Mapping, MappingError, RecordId};
use crate::runtime::types::TypeRegistry;
use crate::text::as_utf8;

#[derive(Debug)]
pub(crate) struct InboxCode {
    code: Arc<Code>,
    name: &'static str,
}

/// A CloudEvent as it is passed to the inbox's `map` function.
#[derive(Serialize)]
struct ScriptEvent<'a> {
    /// Serialized first: the last duplicate key wins in JavaScript, so an extension cannot override another field.
    #[serde(flatten)]
    extensions: &'a BTreeMap<String, String>,
    source: &'a str,
    id: &'a str,
    r#type: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<Timestamp>,
    data: Box<RawValue>,
}

/// A record for the inbox's `decode` function, with its bytes in base64.
#[derive(Debug, Serialize)]
pub(super) struct ScriptRecord<'a> {
    key: Option<String>,
    value: Option<String>,
    headers: Vec<(&'a str, Option<String>)>,
    topic: &'a str,
    partition: u32,
    offset: u64,
    /// Epoch milliseconds.
    time: Option<i64>,
}

impl<'a> ScriptRecord<'a> {
    fn new(record: &Record<'a>) -> Self {
        let encode = |bytes: Option<&[u8]>| bytes.map(|it| STANDARD.encode(it));
        let headers = record.headers.iter();
        Self {
            key: encode(record.key),
            value: encode(record.value),
            headers: headers.map(|&(name, it)| (name, encode(it))).collect(),
            topic: record.topic,
            partition: record.partition,
            offset: record.offset,
            time: record.time.map(Timestamp::as_millisecond),
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Mapped {
    /// Whether `decode` has returned `undefined`.
    ignored: bool,
    /// The attributes of a CloudEvent that `decode` has returned.
    attributes: Option<BTreeMap<String, String>>,
    refusal: Option<String>,
    id: Option<String>,
    commands: Vec<Sent>,
}

impl InboxCode {
    pub(super) fn definition(code: &Arc<Code>, manifest: &InboxManifest) -> InboxDefinition {
        let (code, name) = (Arc::clone(code), intern(&manifest.name));
        InboxDefinition {
            name,
            description: intern(&manifest.description),
            events: Vec::new(),
            is_plain: manifest.is_plain,
            has_decode: manifest.has_decode,
            mapping: Mapping::Module(Self { code, name }),
        }
    }

    pub(crate) fn map_event(
        &self,
        attributes: &Attributes,
        data: &[u8],
        commands: &mut Commands,
    ) -> Result<(), MappingError> {
        let event = serde_json::to_string(&ScriptEvent {
            extensions: &attributes.extensions,
            source: &attributes.source,
            id: &attributes.id,
            r#type: &attributes.event_type,
            subject: attributes.subject.as_deref(),
            time: attributes.time,
            data: read_json(data)?,
        });
        let event = event.map_err(|error| MappingError::Failed(error.to_string()))?;
        self.map(&event, &Headers::new(), None, commands).map(drop)
    }

    /// Maps a webhook's plain JSON body to `commands`, and returns the webhook's id.
    pub(crate) fn map_plain(
        &self,
        body: &[u8],
        headers: &Headers,
        default_id: Option<&str>,
        commands: &mut Commands,
    ) -> Result<Option<String>, MappingError> {
        self.map(read_json(body)?.get(), headers, default_id, commands)
    }

    /// Maps a record to `commands`. Returns `None` if `decode` ignores it.
    pub(crate) fn map_record(
        &self,
        record: &Record<'_>,
        headers: &Headers,
        default_id: &str,
        commands: &mut Commands,
    ) -> Result<Option<RecordId>, MappingError> {
        let request = Request::Consume {
            inbox: self.name,
            record: &ScriptRecord::new(record),
            headers,
            default_id,
        };
        let mut mapped: Mapped = request.send(&*self.code.script)?;
        if mapped.ignored {
            return Ok(None);
        }
        let attributes = mapped.attributes.take();
        let id = self.collect(mapped, commands)?;
        Ok(Some(match attributes {
            Some(values) => RecordId::Event(read_attributes(values)?),
            None => RecordId::Plain(id),
        }))
    }

    /// Checks that the module may send a command, and that it says which rejections are retryable.
    pub(crate) fn check_made(
        &self,
        types: &TypeRegistry,
        sent: &InboxCommand,
    ) -> Result<(), MappingError> {
        let (kind, name) = (sent.target.aggregate_type(), &sent.command.name);
        let transaction = sent.command.transaction();
        let checked = self.code.check_sent(types.contracts(), kind, &sent.command);
        checked.map_err(|error| self.mistake(&error.to_string()))?;
        // The import counts, so that an owner's first rejection does not fail the inbox.
        let import = Part::sent(kind, &sent.command).and_then(|it| self.code.manifest.import(it));
        let has_rejections = match import {
            Some(import) => !import.rejections.is_empty(),
            None => types.get(kind).is_some_and(|it| !it.rejections.is_empty()),
        };
        if sent.retryable.is_none()
            && self.code.manifest.runtime >= 2
            && (has_rejections || transaction.is_some())
        {
            let name = transaction.unwrap_or(name);
            return Err(self.mistake(&format!(
                "`{name}` can be rejected, so it needs `retryable`: list the rejections that only mean \"too early\", \
                 or give [] if all are final"
            )));
        }
        let checked = self.code.check_made(types, kind, &sent.command);
        checked.map_err(|error| self.mistake(&error.to_string()))
    }

    /// The error for a result of `map` that the node refuses.
    pub(crate) fn mistake(&self, reason: &str) -> MappingError {
        let reason = format!("{reason} (in `map` of the inbox {})", self.name);
        MappingError::Module(self.code.refusal(&reason))
    }

    fn map(
        &self,
        json: &str,
        headers: &Headers,
        default_id: Option<&str>,
        commands: &mut Commands,
    ) -> Result<Option<String>, MappingError> {
        let request = Request::Receive {
            inbox: self.name,
            json,
            headers,
            default_id,
        };
        self.collect(request.send(&*self.code.script)?, commands)
    }

    /// Adds the mapping's result to `commands`, and returns the id that it found.
    fn collect(
        &self,
        mapped: Mapped,
        commands: &mut Commands,
    ) -> Result<Option<String>, MappingError> {
        if let Some(reason) = mapped.refusal {
            return Err(MappingError::Refused(brief(reason)));
        }
        for sent in mapped.commands {
            // NUL separates type and id in a stream name.
            if sent.r#type.contains('\0') {
                return Err(self.mistake(
                    "the `send` field of a command is not the name of an aggregate type",
                ));
            }
            let target = StreamName::new(&sent.r#type, &sent.id);
            let target = target.map_err(|_| MappingError::Id(brief(sent.r#type)))?;
            let metadata = MetadataBuf::new(sent.metadata);
            let metadata = metadata.map_err(|error| MappingError::Refused(error.to_string()))?;
            commands
                .list
                .push((target, sent.command, sent.retryable, metadata));
        }
        Ok(mapped.id)
    }
}

impl From<ScriptError> for MappingError {
    fn from(error: ScriptError) -> Self {
        match error {
            ScriptError::Failed { detail, .. } => Self::Module(detail),
            ScriptError::Unavailable(reason) => Self::Unavailable(reason),
        }
    }
}

fn read_attributes(mut values: BTreeMap<String, String>) -> Result<Attributes, MappingError> {
    let mut take = |name: &str| values.remove(name).unwrap_or_default();
    let mut attributes = Attributes::new(&take("source"), &take("id"), &take("type"));
    let time = values.remove("time").map(|it| it.parse::<Timestamp>());
    attributes.time = time.transpose().map_err(|_| {
        MappingError::Refused("the `time` of a decoded CloudEvent must be RFC 3339 text".to_owned())
    })?;
    attributes.subject = values.remove("subject");
    attributes.extensions = values;
    Ok(attributes)
}

fn read_json(bytes: &[u8]) -> Result<Box<RawValue>, MappingError> {
    serde_json::from_slice(&as_utf8(bytes)).map_err(|error| {
        MappingError::Data(Mismatch {
            pointer: String::new(),
            detail: format!("it is not JSON: {error}"),
        })
    })
}
