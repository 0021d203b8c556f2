//! Encodes and decodes forwarded requests.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use phalanx_actors::format::codec::{self, HEADER_LEN, ValueType};
use phalanx_actors::format::effects::EffectId;
use phalanx_actors::format::lasting::Cause;
use phalanx_actors::metadata::{Metadata, MetadataBuf};
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::history::{At, Comparison, EventForm};
use phalanx_actors::request::{CommandRequest, Origin, Precondition};
use phalanx_actors::runtime::transaction::TransactionEnvelope;
use serde::{Deserialize, Serialize};

use super::{Operation, OperationRef, RequestHeader, WireError, open, seal};

/// The first character of a [`PackedKey`]. Every transport rejects it in clients' keys.
const PACKED_KEY_MARKER: char = '\0';

/// The body of a request for a history as it was stored. Since protocol 12.
const STORED_FORM: &[u8] = &[1];

#[derive(Debug, Serialize, Deserialize)]
struct Head<'a> {
    stream: &'a str,
    term: u64,
    hops: u8,
    time_left_ms: u32,
    what: What<'a>,
}

/// The operation in a request's header. A command's body is sent separately, after the header.
///
/// A node sends every command as `Trusted`. Release 0.6.0 also sends the three shorter forms, which mean the same as
/// `Trusted` with the missing fields unset.
#[derive(Debug, Serialize, Deserialize)]
enum What<'a> {
    #[serde(borrow)]
    Command(Command<'a>),
    Read,
    /// Has no body, or [`STORED_FORM`].
    History {
        from_sequence: u64,
        limit: u32,
    },
    AtSequence(u64),
    AtTime {
        second: i64,
        nanosecond: i32,
    },
    Between {
        from: u64,
        to: u64,
    },
    /// A comparison with the state that hypothetical events would produce. The events follow in the body.
    Hypothetical,
    /// A command with its origin (principal and occurrence time). The command's body follows the header.
    CommandWith {
        #[serde(borrow)]
        command: Command<'a>,
        principal: Option<&'a str>,
        occurred_at_us: Option<i64>,
    },
    /// Like `CommandWith`, plus `request_id`, which is the same in every retry of a request.
    Attempt {
        #[serde(borrow)]
        command: Command<'a>,
        principal: Option<&'a str>,
        occurred_at_us: Option<i64>,
        request_id: u64,
    },
    /// A command with all its fields.
    Trusted {
        #[serde(borrow)]
        command: Command<'a>,
        principal: Option<&'a str>,
        occurred_at_us: Option<i64>,
        request_id: Option<u64>,
        is_internal: bool,
        request_digest: Option<[u8; 16]>,
    },
    /// A transaction. `command.command` holds its name, and its body follows the header.
    Transaction {
        #[serde(borrow)]
        command: Command<'a>,
        principal: Option<&'a str>,
        occurred_at_us: Option<i64>,
        request_id: Option<u64>,
        request_digest: Option<[u8; 16]>,
    },
    /// Reads the state at this sequence number, or the current state if `None`. The `Audience`, which says who is
    /// reading, follows the header as JSON.
    ClientRead(Option<u64>),
    /// The metadata of a command or a transaction, whose own `What` follows the header. Since protocol 12.
    Metadata(&'a str),
}

#[derive(Debug, Serialize, Deserialize)]
struct Command<'a> {
    command: &'a str,
    key: Option<&'a str>,
    precondition: Condition,
    representation: bool,
    dry_run: bool,
    traceparent: Option<&'a str>,
}

impl<'a> Command<'a> {
    fn of(request: &'a CommandRequest, key: Option<&'a str>) -> Self {
        Self {
            command: &request.command,
            key,
            precondition: request.precondition.into(),
            representation: request.representation,
            dry_run: request.dry_run,
            traceparent: request.traceparent.as_deref(),
        }
    }

    fn request(self, body: Bytes) -> CommandRequest {
        CommandRequest {
            idempotency_key: self.key.map(str::to_owned),
            // The idempotency key must be looked up, because an earlier attempt may be in flight on another route.
            key_is_new: false,
            precondition: self.precondition.into(),
            representation: self.representation,
            dry_run: self.dry_run,
            traceparent: self.traceparent.map(Box::from),
            ..CommandRequest::new(self.command, body)
        }
    }
}

/// A lasting idempotency key with the fields of its `Lasting`. It travels as JSON in [`Command::key`], after
/// [`PACKED_KEY_MARKER`].
#[derive(Serialize, Deserialize)]
struct PackedKey {
    key: String,
    cause: Option<Cause>,
    timer: Option<(String, EffectId)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    retryable: Vec<String>,
    /// A leader of protocol 11 ignores it, and compares only the commands.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    event_checksum: Option<u16>,
}

fn pack_key(request: &CommandRequest) -> Result<Option<Cow<'_, str>>, WireError> {
    let key = request.idempotency_key.as_deref();
    let (Some(key), Some(lasting)) = (key, &request.lasting) else {
        return Ok(key.map(Cow::Borrowed));
    };
    let packed = PackedKey {
        key: key.to_owned(),
        cause: lasting.cause.clone(),
        timer: lasting.timer.clone(),
        retryable: lasting.retryable.clone(),
        event_checksum: lasting.event_checksum,
    };
    let json = serde_json::to_string(&packed).map_err(impossible_key)?;
    Ok(Some(format!("{PACKED_KEY_MARKER}{json}").into()))
}

fn unpack_key(mut request: CommandRequest) -> Result<CommandRequest, WireError> {
    let key = request.idempotency_key.as_deref();
    let Some(json) = key.and_then(|key| key.strip_prefix(PACKED_KEY_MARKER)) else {
        return Ok(request);
    };
    let packed: PackedKey = serde_json::from_str(json).map_err(impossible_key)?;
    request.idempotency_key = Some(packed.key);
    let request = request.lasting(packed.cause, packed.timer);
    Ok(request.mapped(packed.retryable, packed.event_checksum))
}

fn impossible_key(_: serde_json::Error) -> WireError {
    WireError::Impossible { what: "key" }
}

#[derive(Debug, Serialize, Deserialize)]
enum Condition {
    Any,
    AtSequence(u64),
    Exists,
    Absent,
    Never,
}

impl From<Precondition> for Condition {
    fn from(precondition: Precondition) -> Self {
        match precondition {
            Precondition::Any => Self::Any,
            Precondition::AtSequence(sequence) => Self::AtSequence(sequence),
            Precondition::Exists => Self::Exists,
            Precondition::Absent => Self::Absent,
            Precondition::Never => Self::Never,
        }
    }
}

impl From<Condition> for Precondition {
    fn from(condition: Condition) -> Self {
        match condition {
            Condition::Any => Self::Any,
            Condition::AtSequence(sequence) => Self::AtSequence(sequence),
            Condition::Exists => Self::Exists,
            Condition::Absent => Self::Absent,
            Condition::Never => Self::Never,
        }
    }
}

pub(crate) fn encode(
    header: &RequestHeader,
    operation: OperationRef<'_>,
) -> Result<Bytes, WireError> {
    let key;
    let json;
    let (what, body) = match operation {
        OperationRef::Command(request) => {
            key = pack_key(request)?;
            (command(request, key.as_deref()), &*request.body)
        }
        OperationRef::Transaction(envelope) => (transaction(envelope), &*envelope.request.body),
        OperationRef::ClientRead(audience, sequence) => {
            json = serde_json::to_vec(audience).map_err(impossible_audience)?;
            (What::ClientRead(sequence), &json[..])
        }
        OperationRef::Read => (What::Read, &[][..]),
        OperationRef::History {
            from_sequence,
            limit,
            form,
        } => {
            let limit = u32::try_from(limit).unwrap_or(u32::MAX);
            let what = What::History {
                from_sequence,
                limit,
            };
            match form {
                EventForm::Upcast => (what, &[][..]),
                EventForm::Stored => (what, STORED_FORM),
            }
        }
        OperationRef::Past(At::Sequence(sequence)) => (What::AtSequence(sequence), &[][..]),
        OperationRef::Past(At::Time(time)) => {
            let what = What::AtTime {
                second: time.as_second(),
                nanosecond: time.subsec_nanosecond(),
            };
            (what, &[][..])
        }
        OperationRef::Compare(Comparison::Between { from, to }) => {
            let (from, to) = (*from, *to);
            (What::Between { from, to }, &[][..])
        }
        OperationRef::Compare(Comparison::WhatIf(body)) => (What::Hypothetical, &body[..]),
    };
    let metadata = match operation {
        OperationRef::Command(request) => request.metadata(),
        OperationRef::Transaction(envelope) => envelope.request.metadata(),
        _ => Metadata::NONE,
    };
    let (what, following) = match metadata.is_empty() {
        true => (what, None),
        false => (What::Metadata(metadata.stored()), Some(what)),
    };
    let head = Head {
        stream: header.stream.as_str(),
        term: header.term,
        hops: header.hops,
        time_left_ms: u32::try_from(header.time_left.as_millis()).unwrap_or(u32::MAX),
        what,
    };
    seal(ValueType::Question, 512 + body.len(), |out| {
        codec::append(out, &head)?;
        if let Some(what) = &following {
            codec::append(out, what)?;
        }
        out.extend_from_slice(body);
        Ok(())
    })
}

fn impossible_metadata() -> WireError {
    WireError::Impossible { what: "metadata" }
}

fn impossible_audience(_: serde_json::Error) -> WireError {
    WireError::Impossible { what: "audience" }
}

fn command<'a>(request: &'a CommandRequest, key: Option<&'a str>) -> What<'a> {
    let command = Command::of(request, key);
    let (principal, occurred_at_us) = of_origin(request);
    What::Trusted {
        command,
        principal,
        occurred_at_us,
        request_id: request.request_id,
        is_internal: request.is_internal,
        request_digest: request.request_digest,
    }
}

fn transaction(envelope: &TransactionEnvelope) -> What<'_> {
    let request = &envelope.request;
    let (principal, occurred_at_us) = of_origin(request);
    What::Transaction {
        command: Command::of(request, request.idempotency_key.as_deref()),
        principal,
        occurred_at_us,
        request_id: request.request_id,
        request_digest: request.request_digest,
    }
}

/// The request's principal, and its `occurred_at` time in microseconds since the Unix epoch.
fn of_origin(request: &CommandRequest) -> (Option<&str>, Option<i64>) {
    let origin = request.origin.as_deref();
    let principal = origin.and_then(|origin| origin.principal.as_deref());
    let occurred_at = origin.and_then(|origin| origin.occurred_at);
    (principal, occurred_at.map(Timestamp::as_microsecond))
}

fn origin(
    principal: Option<&str>,
    occurred_at_us: Option<i64>,
) -> Result<Option<Box<Origin>>, WireError> {
    let time = occurred_at_us.map(Timestamp::from_microsecond).transpose();
    let time = time.map_err(|_| WireError::Impossible { what: "time" })?;
    Ok(Origin::said(principal.map(str::to_owned), time))
}

pub(crate) fn decode(message: &Bytes) -> Result<(RequestHeader, Operation), WireError> {
    let payload = open(ValueType::Question, message)?;
    let (mut head, mut rest): (Head<'_>, _) = codec::take_borrowed(payload)?;
    let mut metadata = MetadataBuf::default();
    if let What::Metadata(stored) = head.what {
        metadata = MetadataBuf::new(Metadata::from_stored(stored).iter())
            .map_err(|_| impossible_metadata())?;
        (head.what, rest) = codec::take_borrowed(rest)?;
    }
    let header = RequestHeader {
        stream: StreamName::from_stored(head.stream)
            .ok_or(WireError::Impossible { what: "stream" })?,
        term: head.term,
        hops: head.hops,
        time_left: Duration::from_millis(u64::from(head.time_left_ms)),
    };
    let has_body = matches!(
        head.what,
        What::Command(_)
            | What::CommandWith { .. }
            | What::Attempt { .. }
            | What::Trusted { .. }
            | What::Transaction { .. }
            | What::Hypothetical
            | What::ClientRead(_)
    );
    let is_stored = matches!(head.what, What::History { .. }) && rest == STORED_FORM;
    if !rest.is_empty() && !has_body && !is_stored {
        return Err(WireError::Impossible { what: "length" });
    }
    let body = || message.slice(HEADER_LEN + payload.len() - rest.len()..);
    let received = |request| unpack_key(request).map(Operation::Command);
    let mut decoded = match head.what {
        What::Command(command) => received(command.request(body()))?,
        What::CommandWith {
            command,
            principal,
            occurred_at_us,
        } => received(CommandRequest {
            origin: origin(principal, occurred_at_us)?,
            ..command.request(body())
        })?,
        What::Attempt {
            command,
            principal,
            occurred_at_us,
            request_id,
        } => received(CommandRequest {
            origin: origin(principal, occurred_at_us)?,
            request_id: Some(request_id),
            ..command.request(body())
        })?,
        What::Trusted {
            command,
            principal,
            occurred_at_us,
            request_id,
            is_internal,
            request_digest,
        } => received(CommandRequest {
            origin: origin(principal, occurred_at_us)?,
            request_id,
            is_internal,
            request_digest,
            ..command.request(body())
        })?,
        What::Transaction {
            command,
            principal,
            occurred_at_us,
            request_id,
            request_digest,
        } => Operation::Transaction(TransactionEnvelope::new(CommandRequest {
            origin: origin(principal, occurred_at_us)?,
            request_id,
            request_digest,
            ..command.request(body())
        })),
        What::ClientRead(sequence) => {
            let audience = serde_json::from_slice(rest).map_err(impossible_audience)?;
            Operation::ClientRead(audience, sequence)
        }
        What::Read => Operation::Read,
        What::History {
            from_sequence,
            limit,
        } => Operation::History {
            from_sequence,
            limit: usize::try_from(limit).unwrap_or(usize::MAX),
            form: match is_stored {
                true => EventForm::Stored,
                false => EventForm::Upcast,
            },
        },
        What::AtSequence(sequence) => Operation::Past(At::Sequence(sequence)),
        What::AtTime { second, nanosecond } => Operation::Past(At::Time(
            Timestamp::new(second, nanosecond)
                .map_err(|_| WireError::Impossible { what: "time" })?,
        )),
        What::Between { from, to } => Operation::Compare(Comparison::Between { from, to }),
        What::Hypothetical => Operation::Compare(Comparison::WhatIf(body())),
        What::Metadata(_) => return Err(impossible_metadata()),
    };
    match &mut decoded {
        Operation::Command(request) => Origin::add_metadata(&mut request.origin, metadata),
        Operation::Transaction(it) => Origin::add_metadata(&mut it.request.origin, metadata),
        _ if metadata.is_empty() => {}
        _ => return Err(impossible_metadata()),
    }
    Ok((header, decoded))
}

/// A message's variant index, which is encoded in one byte.
#[cfg(test)]
pub(crate) fn form(message: &[u8]) -> u32 {
    let payload = open(ValueType::Question, message).unwrap();
    let head: Head<'_> = codec::take_borrowed(payload).unwrap().0;
    let written = codec::to_bytes(&head.what).unwrap();
    u32::from(written[0])
}

/// The number of variants.
#[cfg(test)]
pub(crate) fn forms() -> u32 {
    super::golden::forms(|place| codec::take_borrowed::<What<'_>>(place).map(drop))
}
