//! The stored forms of erasure, and the function that redacts a record.
//!
//! A *tombstone* is the last record of an erased stream. A *stub* replaces a record of such a stream. A *purge
//! record* lists the streams whose bytes every replica is to remove. Each is marked by a reserved schema version.
//!
//! Invariants: redaction is deterministic and idempotent, and keeps a record's length, position and key. So
//! replicas that redact at different times derive the same index.

mod dead_letters;

use self::dead_letters::OUTBOX_TYPE;
use super::calls::{self, CALL_TYPE};
use super::codec::{self, CodecError};
use super::effects::{
    self, Action, BOOKKEEPING_TYPE, BookkeepingEvent, EffectId, Section, StepId, StoredEffect,
    Update,
};
use super::group;
use super::lasting::Refusal;
use super::record::{
    Draft, EncodedEvents, FLAG_EFFECTS, FLAG_METADATA, FLAG_STATE_HASH, MIXED, Record, RecordHead,
    RecordTrailer, RecordView,
};
use crate::api::names::{Position, StreamName};

/// The built-in command that erases an aggregate. Only effects and the node itself can send it.
pub const ERASE_COMMAND: &str = "_erase";
/// The timer that [`Effects::erase_at`](crate::effects::Effects::erase_at) sets.
pub const ERASE_TIMER: &str = "_erase";
/// The name of a tombstone's event in the reply to its command.
pub const ERASED_EVENT: &str = "Erased";
/// The rejection of an effect whose target is erased.
pub const ERASED_CODE: &str = "aggregate-erased";
/// The rejection of an erasure that the aggregate refuses.
pub const REFUSED_CODE: &str = "erasure-refused";
/// The refusal reason for types without an `erase` function.
pub const NOT_ERASABLE: &str = "aggregates of this type cannot be erased";
/// The rejection of an effect that would erase an aggregate without events.
pub const NOT_FOUND_CODE: &str = "aggregate-not-found";
/// The hidden aggregate type whose state is the purge that is running in a shard.
pub const PURGE_REQUEST_TYPE: &str = "_purge";
/// The most streams that one purge record lists.
pub const MAX_PURGE_STREAMS: usize = 256;

/// Schema versions from here up are never used by events.
pub(super) const FIRST_RESERVED_VERSION: u16 = MIXED - 15;
const STUB: u16 = MIXED - 1;
const TOMBSTONE: u16 = MIXED - 2;
const TOMBSTONE_STUB: u16 = MIXED - 3;
pub(super) const REDACTED_BOOKKEEPING: u16 = MIXED - 4;
pub(super) const PURGE: u16 = MIXED - 5;

/// An effect that redaction has removed from a record: the index of its event, and its `EffectId::number`.
type LostEffect = (u32, u32);

/// The content of a purge record.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Purge {
    /// Streams of the record's shard whose earlier records are to be redacted.
    pub streams: Vec<StreamName>,
}

fn version(record: &Record) -> u16 {
    codec::stated_version(&record.bytes).unwrap_or_default()
}

/// Whether the record is a stub. Tombstones can be stubs; bookkeeping records cannot.
#[must_use]
pub fn is_stub(record: &Record) -> bool {
    matches!(version(record), STUB | TOMBSTONE_STUB)
}

/// Whether the record erases its stream. A tombstone occupies one position and one sequence number.
#[must_use]
pub fn is_tombstone(record: &Record) -> bool {
    matches!(version(record), TOMBSTONE | TOMBSTONE_STUB)
}

/// Whether the record is a stub or a tombstone: it holds no events, and its stream is erased.
#[must_use]
pub fn is_erased(record: &Record) -> bool {
    is_erased_version(version(record))
}

pub(crate) fn is_erased_version(version: u16) -> bool {
    matches!(version, STUB | TOMBSTONE | TOMBSTONE_STUB)
}

/// The checksum that the record's envelope had before any redaction.
#[must_use]
pub fn original_checksum(record: &Record) -> u32 {
    if matches!(
        version(record),
        STUB | TOMBSTONE_STUB | REDACTED_BOOKKEEPING
    ) && let Ok(view) = RecordView::open(&record.bytes)
    {
        let [c0, c1, c2, c3, ..] = view.head.fingerprint;
        return u32::from_le_bytes([c0, c1, c2, c3]);
    }
    codec::stated_checksum(&record.bytes).unwrap_or_default()
}

/// Builds the record's stub: a copy without its events, command, principal, trace, effects, fingerprints and state
/// hash.
///
/// The `cause` stays, so that a restore still knows which record this one depends on. Effects are removed entirely,
/// rather than emptied, so that none is delivered without its body.
///
/// # Errors
/// When the record is damaged.
pub fn stub(record: &Record) -> Result<Record, CodecError> {
    if is_stub(record) {
        return Ok(record.clone());
    }
    let view = RecordView::open(&record.bytes)?;
    // Validate the event count, since it sizes an allocation below.
    view.events().try_for_each(|event| event.map(drop))?;
    // Keep a tombstone's step id: the published erasure message's id derives from it.
    let (version, step_id) = match is_tombstone(record) {
        true => (TOMBSTONE_STUB, view.step_id()?),
        false => (STUB, None),
    };
    let mut section = view.effects()?;
    if let Some(cause) = &mut section.cause {
        cause.correlation_id.clear();
    }
    let lost = commands(std::mem::take(&mut section.effects));
    let mut content = codec::to_bytes(&section)?;
    if step_id.is_some() || !lost.is_empty() {
        codec::append(&mut content, &(step_id, lost))?;
    }
    let events = EncodedEvents::empty(version, record.event_count);
    rewrite(record, &view, &events, &content)
}

/// Lists commands and calls, omitting timers and cancellations.
fn commands(effects: Vec<StoredEffect>) -> Vec<LostEffect> {
    let is_command = |effect: &StoredEffect| match &effect.action {
        Action::Deliver(delivery) => delivery.timer.is_none(),
        Action::Cancel(_) => false,
    };
    (0_u32..)
        .zip(effects)
        .filter(|(_, effect)| is_command(effect))
        .map(|(number, effect)| (effect.event, number))
        .collect()
}

/// For a record that a purge has emptied (a stub), returns the ids of the commands and calls that it originally
/// triggered. Returns an empty list for other records.
///
/// # Errors
/// When the record is damaged.
pub fn lost_effects(record: &Record) -> Result<Vec<EffectId>, CodecError> {
    if !is_stub(record) {
        return Ok(Vec::new());
    }
    let (_, tail) = RecordView::open(&record.bytes)?.section()?;
    if tail.is_empty() {
        return Ok(Vec::new());
    }
    let ((_, lost), _) = codec::take_borrowed::<(Option<StepId>, Vec<LostEffect>)>(tail)?;
    let id = |(event, number): LostEffect| EffectId {
        source: record.stream.clone(),
        sequence: record.first_sequence + u64::from(event),
        number,
    };
    Ok(lost.into_iter().map(id).collect())
}

/// Removes the data of erased aggregates from a record. Returns `None` if the record has no such data.
///
/// An erased aggregate's own records and call outputs are replaced by empty [stubs](stub). Its receipts and
/// transaction headers lose the request, and a stored rejection keeps only its code. Its parked effects and dead
/// letters lose their failure reason.
///
/// # Errors
/// When the record is damaged.
pub fn redact(
    record: &Record,
    is_erased: &dyn Fn(&StreamName) -> bool,
) -> Result<Option<Record>, CodecError> {
    if is_stub(record) {
        return Ok(None);
    }
    let must_stub = match record.stream.aggregate_type() {
        BOOKKEEPING_TYPE => return redact_bookkeeping(record, is_erased),
        OUTBOX_TYPE => return dead_letters::redact(record, is_erased),
        CALL_TYPE => belongs_to_erased(&record.stream, &effects::section(record)?, is_erased),
        _ => is_erased(&record.stream),
    };
    must_stub.then(|| stub(record)).transpose()
}

/// Whether the stream is erased, or stores an erased aggregate's call outcomes.
fn belongs_to_erased(
    stream: &StreamName,
    section: &Section,
    is_erased: &dyn Fn(&StreamName) -> bool,
) -> bool {
    let cause = section.cause.as_ref();
    let caller = cause.and_then(|cause| calls::source(stream, cause));
    is_erased(stream) || caller.is_some_and(|caller| is_erased(&caller))
}

fn redact_bookkeeping(
    record: &Record,
    is_erased: &dyn Fn(&StreamName) -> bool,
) -> Result<Option<Record>, CodecError> {
    if record.flags & FLAG_EFFECTS == 0 {
        return Ok(None);
    }
    let view = RecordView::open(&record.bytes)?;
    let (mut section, tail) = view.section()?;
    // An empty command name means the request is already redacted.
    let has_request = !view.head.command.is_empty();
    let target = section.receipt.as_ref().map(|receipt| &receipt.target);
    let mut is_changed = has_request
        && (target.is_some_and(|target| belongs_to_erased(target, &section, is_erased))
            || group::participants(record)?.iter().any(is_erased));
    if is_changed
        && let Some(receipt) = &mut section.receipt
        && let Some(Refusal::Rejected { code, .. }) = &receipt.refusal
    {
        receipt.refusal = Some(Refusal::rejection(code, ""));
    }
    for update in &mut section.updates {
        if let Update::Park(id, reason) = update
            && !reason.is_empty()
            && is_erased(&id.source)
        {
            reason.clear();
            is_changed = true;
        }
    }
    if !is_changed {
        return Ok(None);
    }
    let mut content = codec::to_bytes(&section)?;
    content.extend_from_slice(tail);
    let events = EncodedEvents::unchecked(REDACTED_BOOKKEEPING, &[BookkeepingEvent::Recorded {}])?;
    rewrite(record, &view, &events, &content).map(Some)
}

/// Rebuilds the record with the given events and effects section, and pads it to its original length. The command's
/// name, metadata and trace are dropped. The fingerprint field is reused to store the original record's checksum.
fn rewrite(
    record: &Record,
    view: &RecordView<'_>,
    events: &EncodedEvents,
    section: &[u8],
) -> Result<Record, CodecError> {
    let head = RecordHead {
        command: "",
        fingerprint: u128::from(original_checksum(record)).to_le_bytes(),
        flags: view.head.flags & !(FLAG_METADATA | FLAG_STATE_HASH),
        traceparent: "",
        ..view.head.clone()
    };
    let trailer = RecordTrailer {
        request_id: view.request_id()?,
        ..RecordTrailer::default()
    };
    let draft = Draft::build_with(&head, events, trailer, None, |out| {
        if head.flags & FLAG_EFFECTS == 0 {
            return Ok(());
        }
        codec::append_sized(out, |out| {
            out.extend_from_slice(section);
            Ok(())
        })
    })?;
    let draft = draft.padded_to(record.bytes.len())?;
    Ok(Record {
        flags: head.flags,
        bytes: draft.finish(view.first_position),
        ..record.clone()
    })
}

/// The one event of a tombstone.
pub(crate) fn tombstone_events() -> EncodedEvents {
    EncodedEvents::empty(TOMBSTONE, 1)
}

/// A tombstone without a request or key, as event `sequence` of its stream.
///
/// # Errors
/// When it is larger than a record can be.
pub fn tombstone(
    stream: &StreamName,
    sequence: u64,
    time_us: i64,
    effects: Vec<StoredEffect>,
) -> Result<Draft, CodecError> {
    let head = RecordHead {
        command: ERASE_COMMAND,
        ..effects::update_head(stream, sequence, time_us)
    };
    let section = Section {
        effects,
        ..Section::default()
    };
    let (events, trailer) = (tombstone_events(), RecordTrailer::default());
    Draft::build(&head, &events, trailer, None, Some((&section, None)))
}

/// Builds the record that tells every replica to purge `streams`, as event `sequence` of a [`BOOKKEEPING_TYPE`] stream.
/// A restore that includes this record must also include the positions in `outcomes`. The list of streams is encoded
/// after the effects section and a `None` step id.
///
/// # Errors
/// When it lists more than [`MAX_PURGE_STREAMS`].
pub fn purge_record(
    stream: &StreamName,
    sequence: u64,
    time_us: i64,
    streams: &[StreamName],
    outcomes: Vec<Position>,
) -> Result<Draft, CodecError> {
    if streams.len() > MAX_PURGE_STREAMS {
        let reason = format!("a purge record lists at most {MAX_PURGE_STREAMS} streams");
        return Err(CodecError::encoding(reason));
    }
    let head = effects::update_head(stream, sequence, time_us);
    let events = EncodedEvents::unchecked(PURGE, &[BookkeepingEvent::Recorded {}])?;
    let section = Section {
        outcomes,
        ..Section::default()
    };
    Draft::build_with(&head, &events, RecordTrailer::default(), None, |out| {
        codec::append_sized_behind(out, &[], &(&section, None::<StepId>, streams))
    })
}

/// The content of a purge record; `None` for any other record, which is not decoded.
#[must_use]
pub fn purge(record: &Record) -> Option<Purge> {
    if version(record) != PURGE {
        return None;
    }
    let (_, tail) = RecordView::open(&record.bytes).ok()?.section().ok()?;
    // Later releases may append fields after the list.
    let ((_, streams), _) = codec::take_borrowed::<(Option<StepId>, Vec<StreamName>)>(tail).ok()?;
    Some(Purge { streams })
}

#[cfg(test)]
mod tests;
