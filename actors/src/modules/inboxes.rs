//! Runs the mapping of a module's inbox. Idempotency keys and delivery work as for a Rust inbox.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::manifest::InboxManifest;
use super::module::Code;
use super::names::intern;
use super::request::{Request, ScriptError, Sent};
use crate::api::inbox::{Attributes, Commands, Headers};
use crate::api::names::StreamName;
use crate::format::variant::{self, Mismatch, brief};
use crate::runtime::inboxes::{InboxDefinition, Mapping, MappingError};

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

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Mapped {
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
        let mapped: Mapped = request.send(&*self.code.script)?;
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
            commands.list.push((target, sent.command, sent.retryable));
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

fn read_json(bytes: &[u8]) -> Result<Box<RawValue>, MappingError> {
    serde_json::from_slice(&variant::as_utf8(bytes)).map_err(|error| {
        MappingError::Data(Mismatch {
            pointer: String::new(),
            detail: format!("it is not JSON: {error}"),
        })
    })
}
