//! The interface to a module's code, and the requests that `crates/engine/runtime/main.js` answers.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Not;

use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::calls::HttpReply;
use super::inboxes::ScriptRecord;
use super::manifest::Pins;
use super::module::Code;
use super::transactions::{Target, TransactionContext};
use crate::api::aggregate::Context;
use crate::api::inbox::Headers;
use crate::api::metadata::Metadata;
use crate::api::presentation::Identity;
use crate::api::projection::{EventMeta, HandlerError};
use crate::api::request::{Failure, FailureKind};
use crate::format::codec::CodecError;
use crate::format::effects::JsonCommand;
use crate::format::record::RecordView;
use crate::replay::fold::LoadError;
use crate::replay::rules::RuleError;

/// One version of a module's code.
pub trait Script: Debug + Send + Sync {
    /// Runs a request, and may block the thread. Returns the reply's JSON and the index of the engine that ran it.
    ///
    /// # Errors
    /// See [`ScriptError`].
    fn call(&self, call: ScriptCall<'_>) -> Result<(String, usize), ScriptError>;

    /// Runs several commands in one round trip, and may block the thread. It may stop early, and then returns results
    /// for only the first few commands, or for none.
    fn call_batch(
        &self,
        _inputs: &[String],
        _engine: Option<usize>,
    ) -> Vec<Result<(String, usize), ScriptError>> {
        Vec::new()
    }

    /// Like [`Self::call_batch`], for folds.
    fn fold_batch(&self, _inputs: &[String]) -> Vec<Result<(String, usize), ScriptError>> {
        Vec::new()
    }

    /// Logs that the node has refused a value that the module's code returned.
    fn log_refusal(&self, _detail: &str) {}
}

/// A request to a [`Script`].
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct ScriptCall<'a> {
    /// The request as JSON.
    pub input: &'a str,
    /// The engine that caches the aggregate's state.
    pub engine: Option<usize>,
    /// Whether the call's work grows with an aggregate's history, so that it is given a higher time limit.
    pub is_long: bool,
    /// Whether a client is waiting. Such calls may be refused under overload.
    pub is_command: bool,
}

/// Why a call has no reply.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ScriptError {
    /// The code has thrown, exceeded a limit or broken its contract.
    #[error("{detail}")]
    Failed {
        /// What happened, and where.
        detail: String,
        /// In a fold, the failed event's index.
        step: usize,
    },
    /// The code was not run. A later attempt may succeed.
    #[error("the module cannot run now: {0}")]
    Unavailable(String),
}

impl ScriptError {
    pub(super) fn failed(detail: impl ToString) -> Self {
        let detail = detail.to_string();
        Self::Failed { detail, step: 0 }
    }

    /// Converts an error from folding events. `sequence_of` maps the failed event's index to its sequence number.
    pub(super) fn into_load_error(self, sequence_of: impl FnOnce(usize) -> u64) -> LoadError {
        let sequence = match self {
            Self::Failed { step, .. } => sequence_of(step),
            Self::Unavailable(_) => 0,
        };
        LoadError::of_code(sequence, self.into())
    }
}

impl From<ScriptError> for RuleError {
    fn from(error: ScriptError) -> Self {
        match error {
            ScriptError::Failed { detail, .. } => Self::new(detail),
            ScriptError::Unavailable(_) => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<ScriptError> for HandlerError {
    fn from(error: ScriptError) -> Self {
        match error {
            ScriptError::Failed { detail, .. } => Self::refused(detail),
            ScriptError::Unavailable(reason) => Self::unavailable(reason),
        }
    }
}

impl From<ScriptError> for Failure {
    fn from(error: ScriptError) -> Self {
        match error {
            ScriptError::Failed { detail, .. } => Self::module_failed(detail),
            ScriptError::Unavailable(reason) => Self::new(FailureKind::Overloaded, reason),
        }
    }
}

#[derive(Debug, Serialize)]
#[serde(tag = "op", rename_all = "lowercase")]
pub(super) enum Request<'a> {
    /// Decides a command. The state is identified by a cache `token`, or sent as `state` with the later events in
    /// `since`. The engine caches the resulting state under the token `keep`.
    Decide {
        r#type: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")]
        state: Option<&'a RawValue>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        since: Vec<EventRef<'a>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        token: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        keep: Option<u64>,
        command: &'a str,
        body: &'a RawValue,
        context: &'a ScriptContext<'a>,
        /// Whether the body's undeclared fields are dropped, and not refused.
        #[serde(skip_serializing_if = "Not::not")]
        trims: bool,
    },
    Cached {
        token: u64,
    },
    Fold {
        r#type: &'a str,
        state: &'a RawValue,
        events: &'a [EventRef<'a>],
        reconsiders: bool,
    },
    /// Folds onto a state that is given as for `Decide`, and caches the result under `keep` instead of returning it.
    Keep {
        r#type: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")]
        state: Option<&'a RawValue>,
        #[serde(skip_serializing_if = "Option::is_none")]
        token: Option<u64>,
        keep: u64,
        events: &'a [EventRef<'a>],
    },
    /// Asks for some fields of a cached state.
    Fields {
        token: u64,
        names: Vec<&'a str>,
    },
    Erase {
        r#type: &'a str,
        state: &'a RawValue,
        context: &'a ScriptContext<'a>,
    },
    Unique {
        r#type: &'a str,
        state: &'a RawValue,
        id: &'a str,
    },
    Present {
        r#type: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")]
        state: Option<&'a RawValue>,
        #[serde(skip_serializing_if = "Option::is_none")]
        token: Option<u64>,
        id: &'a str,
        identity: &'a Identity,
    },
    /// Asks for a transaction's participants. `invalid` means that the body failed the node's JSON Schema check.
    Participants {
        transaction: &'a str,
        body: &'a RawValue,
        now: i64,
        invalid: bool,
    },
    /// Decides a transaction. With `targets`, the owners of the `states`, it goes on to decide the commands that it
    /// sends to the module's own types.
    Transact {
        transaction: &'a str,
        states: &'a [Option<Box<RawValue>>],
        /// For each state that is not sent, its token in the engine's cache.
        #[serde(skip_serializing_if = "Option::is_none")]
        tokens: Option<&'a [Option<u64>]>,
        body: &'a RawValue,
        context: &'a TransactionContext<'a>,
        #[serde(skip_serializing_if = "Option::is_none")]
        targets: Option<Vec<&'a Target>>,
        trims: bool,
    },
    /// Runs an inbox's mapping. `json` is sent as a string, so that no number in it is rounded.
    Receive {
        inbox: &'a str,
        json: &'a str,
        headers: &'a Headers,
        #[serde(rename = "defaultId", skip_serializing_if = "Option::is_none")]
        default_id: Option<&'a str>,
    },
    /// Runs an inbox's `decode` on a source's record, and then its mapping.
    Consume {
        inbox: &'a str,
        record: &'a ScriptRecord<'a>,
        headers: &'a Headers,
        #[serde(rename = "defaultId")]
        default_id: &'a str,
    },
    Upcast {
        r#type: &'a str,
        event: EventRef<'a>,
    },
    /// Runs a retired event's `replace`, without upcasting the result.
    Replace {
        r#type: &'a str,
        event: EventRef<'a>,
    },
    Check {
        r#type: &'a str,
        /// `commands` or `events`.
        kind: &'a str,
        name: &'a str,
        data: &'a RawValue,
        /// The time that the clock shows while the schema validates `data`, in epoch milliseconds. `None` unless
        /// `data` is a command that is due to run now.
        now: Option<i64>,
        trims: bool,
    },
    /// Looks for a violation of the `state` schema that an aggregate's `earlier` state, from other code, does not have.
    Replayed {
        r#type: &'a str,
        state: &'a serde_json::Value,
        earlier: &'a serde_json::Value,
    },
    /// Passes the body of a command, or without `type` of a transaction, through its schema, and returns some fields.
    Convert {
        r#type: Option<&'a str>,
        name: &'a str,
        body: &'a RawValue,
        fields: &'a [&'a str],
        now: i64,
    },
    /// Validates the input of an outgoing call.
    Input {
        call: &'a str,
        body: &'a RawValue,
    },
    /// Runs the `request` function of an outgoing call. `time` is when the effect was declared; the clock shows
    /// that time while `body` is validated.
    Prepare {
        call: &'a str,
        body: &'a RawValue,
        key: &'a str,
        time: i64,
    },
    /// Runs the `response` function of an outgoing call on the HTTP reply.
    Interpret {
        call: &'a str,
        body: &'a RawValue,
        reply: &'a HttpReply,
        time: i64,
    },
    /// Runs a view's handlers on `events`. `rows` pairs each loaded key with its row, or with null if there is none.
    Project {
        view: &'a str,
        events: &'a [ViewInput<'a>],
        rows: &'a [(serde_json::Value, Option<Box<RawValue>>)],
    },
    Row {
        view: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")]
        state: Option<&'a RawValue>,
        #[serde(skip_serializing_if = "Option::is_none")]
        token: Option<u64>,
        meta: &'a ScriptMeta<'a>,
    },
    /// Runs a publication's mapping on an event, or on an erasure if `event` is `None`.
    Publish {
        publication: &'a str,
        r#type: &'a str,
        event: Option<EventRef<'a>>,
        meta: &'a ScriptMeta<'a>,
        #[serde(skip_serializing_if = "Option::is_none")]
        state: Option<&'a RawValue>,
        #[serde(skip_serializing_if = "Option::is_none")]
        token: Option<u64>,
    },
}

impl Request<'_> {
    pub(super) fn text(&self) -> Result<String, ScriptError> {
        let mut text = Vec::with_capacity(512);
        serde_json::to_writer(&mut text, self).map_err(ScriptError::failed)?;
        String::from_utf8(text).map_err(ScriptError::failed)
    }

    pub(super) fn send<T: DeserializeOwned>(&self, script: &dyn Script) -> Result<T, ScriptError> {
        Ok(self.send_to(script, None)?.0)
    }

    /// Sends the request. Returns the parsed reply and the index of the engine that answered.
    pub(super) fn send_to<T: DeserializeOwned>(
        &self,
        script: &dyn Script,
        engine: Option<usize>,
    ) -> Result<(T, usize), ScriptError> {
        let (output, engine) = self.exchange(script, engine)?;
        Ok((read_reply(&output)?, engine))
    }

    /// Sends the request. Returns the reply's unparsed JSON and the index of the engine that answered.
    pub(super) fn exchange(
        &self,
        script: &dyn Script,
        engine: Option<usize>,
    ) -> Result<(String, usize), ScriptError> {
        script.call(ScriptCall {
            input: &self.text()?,
            engine,
            is_long: matches!(
                self,
                Self::Fold { .. }
                    | Self::Keep { .. }
                    | Self::Cached { .. }
                    | Self::Fields { .. }
                    | Self::Erase { .. }
            ),
            is_command: matches!(
                self,
                Self::Decide { .. }
                    | Self::Present { .. }
                    | Self::Convert { .. }
                    | Self::Participants { .. }
                    | Self::Transact { .. }
                    | Self::Receive { .. }
            ),
        })
    }
}

pub(super) fn read_reply<'a, T: Deserialize<'a>>(output: &'a str) -> Result<T, ScriptError> {
    serde_json::from_str(output).map_err(|error| {
        ScriptError::failed(format!("the module's result cannot be read: {error}"))
    })
}

/// An event passed to a module.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct EventRef<'a> {
    pub(super) r#type: &'a str,
    pub(super) data: &'a RawValue,
    /// The event's version, if it needs upcasting. `None` if it is in the current version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) version: Option<u16>,
    /// Passed to the event's upcasters and `replace`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) meta: Option<ScriptMeta<'a>>,
    /// Set only for a retired event. A `replace` function may return events in an outdated version. This lists those
    /// versions, so that the results can be upcast.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) pins: Option<&'a Pins>,
}

impl<'a> EventRef<'a> {
    pub(super) fn current(name: &'a str, data: &'a RawValue) -> Self {
        Self {
            r#type: name,
            data,
            version: None,
            meta: None,
            pins: None,
        }
    }
}

/// One stored event passed to a view.
#[derive(Debug, Serialize)]
pub(super) struct ViewInput<'a> {
    pub(super) r#type: &'a str,
    /// The upcast events; empty for an erasure.
    pub(super) parts: Vec<EventRef<'a>>,
    pub(super) meta: ScriptMeta<'a>,
}

/// An event that a module has made.
#[derive(Debug, Deserialize)]
pub(super) struct NewEvent {
    pub(super) r#type: String,
    pub(super) data: Box<RawValue>,
}

/// A command that an inbox or a transaction sends.
#[derive(Debug, Deserialize)]
pub(super) struct Sent {
    pub(super) r#type: String,
    pub(super) id: String,
    pub(super) command: JsonCommand,
    pub(super) retryable: Option<Vec<String>>,
    /// Only an inbox gives its commands their own.
    #[serde(default)]
    pub(super) metadata: BTreeMap<String, String>,
}

/// How data violates a Standard Schema.
#[derive(Debug, Deserialize)]
pub(super) struct Invalid {
    pub(super) pointer: String,
    pub(super) detail: String,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ScriptContext<'a> {
    id: &'a str,
    sequence: u64,
    now: i64,
    principal: Option<&'a str>,
    occurred_at: Option<i64>,
    #[serde(skip_serializing_if = "Metadata::is_empty")]
    metadata: Metadata<'a>,
}

impl<'a> From<&Context<'a>> for ScriptContext<'a> {
    fn from(context: &Context<'a>) -> Self {
        Self {
            id: context.aggregate_id,
            sequence: context.sequence_number,
            now: context.now.as_millisecond(),
            principal: context.principal,
            occurred_at: context.occurred_at.map(Timestamp::as_millisecond),
            metadata: context.metadata,
        }
    }
}

#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ScriptMeta<'a> {
    id: &'a str,
    sequence: u64,
    time: i64,
    principal: Option<&'a str>,
    occurred_at: Option<i64>,
    #[serde(skip_serializing_if = "Metadata::is_empty")]
    metadata: Metadata<'a>,
}

impl<'a> ScriptMeta<'a> {
    /// Placeholder metadata for a synthetic event.
    pub(super) fn example() -> Self {
        Self {
            id: "example",
            sequence: 1,
            time: 0,
            principal: None,
            occurred_at: None,
            metadata: Metadata::NONE,
        }
    }

    pub(super) fn of_stored(record: &RecordView<'a>, sequence: u64) -> Result<Self, CodecError> {
        let metadata = record.metadata()?;
        Ok(Self {
            id: record.head.stream.split_once('\0').map_or("", |(_, id)| id),
            sequence,
            time: record.head.time_us / 1000,
            principal: Some(metadata.principal).filter(|it| !it.is_empty()),
            occurred_at: metadata.occurred_at().map(Timestamp::as_millisecond),
            metadata: metadata.pairs,
        })
    }

    /// What a view or a publication of `reader` gets. Metadata stays within the module that received it.
    pub(super) fn for_reader(reader: &Code, meta: &EventMeta<'a>) -> Self {
        let is_shown =
            !meta.metadata.is_empty() && reader.manifest.aggregate(meta.aggregate_type).is_some();
        Self {
            id: meta.aggregate_id,
            sequence: meta.sequence_number,
            time: meta.time.as_millisecond(),
            principal: meta.principal,
            occurred_at: meta.occurred_at.map(Timestamp::as_millisecond),
            metadata: match is_shown {
                true => meta.metadata,
                false => Metadata::NONE,
            },
        }
    }
}
