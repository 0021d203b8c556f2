//! The stored forms of erasure, and the function that redacts a record.
//!
//! A *tombstone* is the last record of an erased stream. A *stub* replaces a record of such a stream. A *purge
//! record* lists the streams whose bytes every replica is to remove. Each is marked by a reserved schema version.
//!
//! Invariants: redaction is deterministic and idempotent. It keeps a record's position and time, and notes its
//! [original length](original_length), by which the log groups records into rows.

pub mod claims;
mod dead_letters;

use self::claims::{ClaimFilter, ClaimPurge};
use super::calls;
use super::codec::{self, CodecError};
use super::effects::{
    self, Action, BookkeepingEvent, EffectId, Section, StepId, StoredEffect, Update,
};
use super::group;
use super::lasting::Refusal;
use super::record::{
    Draft, EncodedEvents, FLAG_EFFECTS, FLAG_GENERATED_KEY, FLAG_LASTING_KEY, FLAG_METADATA,
    FLAG_REQUEST_ID, FLAG_STATE_HASH, MIXED, Record, RecordHead, RecordTrailer, RecordView,
    flag_if,
};
use crate::api::names::{Position, StreamName};
use crate::hidden::{CALL_TYPE, Erasure};

/// The built-in command that erases an aggregate. Only effects and the node itself can send it.
pub const ERASE_COMMAND: &str = "_erase";
/// The timer that [`Effects::erase_at`](crate::api::effects::Effects::erase_at) sets.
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
/// The most streams that one purge record lists.
pub const MAX_PURGE_STREAMS: usize = 256;
/// The data format that has [shortened](is_shortened) records and [`ClaimPurge`]s. No purge is carried out below it.
pub const FORMAT: u32 = 7;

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
pub struct Purge {
    /// Streams of the record's shard whose earlier records are to be redacted.
    pub streams: Vec<StreamName>,
    /// `None` if a release up to 0.6.0 wrote the record. No claim has forgotten its streams, so they await another purge.
    pub claims: Option<ClaimPurge>,
}

impl From<Vec<StreamName>> for Purge {
    fn from(streams: Vec<StreamName>) -> Self {
        let claims = Some(ClaimPurge::default());
        Self { streams, claims }
    }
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

pub fn is_erased_version(version: u16) -> bool {
    matches!(version, STUB | TOMBSTONE | TOMBSTONE_STUB)
}

/// What a redacted record has in place of its fingerprint: its original checksum or its original length, and 0 for the
/// other. Releases up to 0.6.0 kept the checksum, and padded the record to its length.
fn original(record: &Record) -> Option<(u32, u32)> {
    let is_redacted = matches!(
        version(record),
        STUB | TOMBSTONE_STUB | REDACTED_BOOKKEEPING
    );
    let view = is_redacted.then(|| RecordView::open(&record.bytes));
    let [c0, c1, c2, c3, l0, l1, l2, l3, ..] = view?.ok()?.head.fingerprint;
    let [checksum, length] = [[c0, c1, c2, c3], [l0, l1, l2, l3]].map(u32::from_le_bytes);
    Some((checksum, length))
}

/// Whether a purge has shortened the record. It may have lost its idempotency key.
#[must_use]
pub fn is_shortened(record: &Record) -> bool {
    original(record).is_some_and(|(_, length)| length > 0)
}

/// The record's length before it was shortened.
#[must_use]
pub fn original_length(record: &Record) -> usize {
    match original(record) {
        Some((_, length @ 1..)) => length as usize,
        _ => record.bytes.len(),
    }
}

/// The checksum that the record's envelope had before any redaction, or 0 if it is shortened. A purge drops it, since it
/// would confirm a guess of the content.
#[must_use]
pub fn original_checksum(record: &Record) -> u32 {
    let stated = || codec::stated_checksum(&record.bytes).unwrap_or_default();
    original(record).map_or_else(stated, |(checksum, _)| checksum)
}

/// Whether the record needs [`FORMAT`].
#[must_use]
pub fn needs_format(record: &Record) -> bool {
    is_shortened(record) || purge(record).is_some_and(|it| it.claims.is_some())
}

/// Builds the stub that readers get until the record is purged: a copy without its events, command, principal, trace,
/// effects, fingerprints and state hash.
///
/// The `cause` stays, so that a restore still knows which record this one depends on. Effects are removed entirely,
/// rather than emptied, so that none is delivered without its body.
///
/// # Errors
/// When the record is damaged.
pub fn stub(record: &Record) -> Result<Record, CodecError> {
    match is_stub(record) {
        true => Ok(record.clone()),
        false => build_stub(record, false),
    }
}

/// Builds a [`stub`], or the shorter one that a purge stores.
fn build_stub(record: &Record, is_short: bool) -> Result<Record, CodecError> {
    let view = RecordView::open(&record.bytes)?;
    // Validate the event count, since it sizes an allocation below.
    view.events().try_for_each(|event| event.map(drop))?;
    // Keep a tombstone's step id: the published erasure message's id derives from it.
    let (version, step_id) = match is_tombstone(record) {
        true => (TOMBSTONE_STUB, view.step_id()?),
        false => (STUB, None),
    };
    let (mut section, tail) = view.section()?;
    // An erased aggregate accepts a repeated timer without looking for its key.
    let is_expiry = is_tombstone(record)
        && (section.cause.as_ref()).is_some_and(|cause| cause.timer_due_us.is_some());
    if let Some(cause) = &mut section.cause {
        cause.correlation_id.clear();
        // Only the cause tells whose call an outcome belongs to.
        if is_short && record.stream.aggregate_type() != CALL_TYPE {
            cause.event_id.clear();
        }
    }
    let lost = commands(std::mem::take(&mut section.effects));
    let mut content = codec::to_bytes(&section)?;
    if is_stub(record) {
        content.extend_from_slice(tail);
    } else if step_id.is_some() || !lost.is_empty() {
        codec::append(&mut content, &(step_id, lost))?;
    }
    let events = EncodedEvents::empty(version, record.event_count);
    let (head, request_id) = match is_short {
        true => (
            short_head(record, &view, has_lasting_key(record) && !is_expiry),
            None,
        ),
        false => (plain_head(record, &view), view.request_id()?),
    };
    rewrite(record, &head, request_id, &events, &content)
}

fn has_lasting_key(record: &Record) -> bool {
    record.flags & (FLAG_LASTING_KEY | FLAG_GENERATED_KEY) == FLAG_LASTING_KEY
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
/// An erased aggregate's own records and call outputs are replaced by short [stubs](stub). Its receipts and
/// transaction headers lose the request, and a stored rejection keeps only its code. Of its idempotency keys, only the
/// lasting ones stay. Its parked effects and dead letters lose their failure reason.
///
/// # Errors
/// When the record is damaged.
pub fn redact(
    record: &Record,
    is_erased: &dyn Fn(&StreamName) -> bool,
) -> Result<Option<Record>, CodecError> {
    let erasure = record.stream.hidden_type().map(|it| it.erasure);
    let must_stub = match erasure.unwrap_or(Erasure::Tombstone) {
        Erasure::Bookkeeping => return redact_bookkeeping(record, is_erased),
        Erasure::DeadLetters => return dead_letters::redact(record, is_erased, true),
        _ if is_shortened(record) => false,
        Erasure::WithCaller => {
            belongs_to_erased(&record.stream, &effects::section(record)?, is_erased)
        }
        Erasure::Tombstone | Erasure::Never | Erasure::Claim | Erasure::Findings => {
            is_erased(&record.stream)
        }
    };
    must_stub.then(|| build_stub(record, true)).transpose()
}

/// What a purge leaves of a record, in a log or in the backup. Returns `None` if it leaves all of it.
///
/// # Errors
/// When the record is damaged.
pub fn purged(
    record: &Record,
    is_erased: &dyn Fn(&StreamName) -> bool,
    claims: &ClaimFilter,
) -> Result<Option<Record>, CodecError> {
    match claims.redact(record)? {
        None => redact(record, is_erased),
        redacted => Ok(redacted),
    }
}

/// Copies a subscription's record without the reasons of some aggregates' dead letters. The copy is for another log, and
/// needs no newer format. Returns `None` if the record has no such reason.
///
/// # Errors
/// When the record is damaged.
pub fn without_reasons(
    record: &Record,
    is_picked: &dyn Fn(&StreamName) -> bool,
) -> Result<Option<Record>, CodecError> {
    dead_letters::redact(record, is_picked, false)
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
    let target = section.receipt.as_ref().map(|receipt| &receipt.target);
    let is_own = target.is_some_and(|target| belongs_to_erased(target, &section, is_erased));
    let mut is_concerned = is_own || group::participants(record)?.iter().any(is_erased);
    if is_concerned
        && let Some(receipt) = &mut section.receipt
        && let Some(Refusal::Rejected { code, .. }) = &receipt.refusal
    {
        receipt.refusal = Some(Refusal::rejection(code, ""));
    }
    if is_concerned && let Some(cause) = &mut section.cause {
        cause.correlation_id.clear();
    }
    for update in &mut section.updates {
        if let Update::Park(id, reason) = update
            && is_erased(&id.source)
        {
            reason.clear();
            is_concerned = true;
        }
    }
    if !is_concerned {
        return Ok(None);
    }
    let mut content = codec::to_bytes(&section)?;
    content.extend_from_slice(tail);
    let events = EncodedEvents::unchecked(REDACTED_BOOKKEEPING, &[BookkeepingEvent::Recorded {}])?;
    let is_indexed = record.flags & FLAG_GENERATED_KEY == 0;
    let head = short_head(
        record,
        &view,
        has_lasting_key(record) || (is_indexed && !is_own),
    );
    let redacted = rewrite(record, &head, None, &events, &content)?;
    Ok((redacted != *record).then_some(redacted))
}

/// The record's head without the command's name, metadata and trace.
fn plain_head<'a>(record: &Record, view: &RecordView<'a>) -> RecordHead<'a> {
    RecordHead {
        command: "",
        fingerprint: u128::from(original_checksum(record)).to_le_bytes(),
        flags: view.head.flags & !(FLAG_METADATA | FLAG_STATE_HASH),
        traceparent: "",
        ..view.head.clone()
    }
}

/// The head of a [shortened](is_shortened) record, which has no request id either.
fn short_head<'a>(record: &Record, view: &RecordView<'a>, keeps_key: bool) -> RecordHead<'a> {
    let head = plain_head(record, view);
    let dropped = FLAG_REQUEST_ID | flag_if(!keeps_key, FLAG_LASTING_KEY);
    RecordHead {
        key: if keeps_key { head.key } else { "" },
        fingerprint: noted_length(original_length(record)),
        flags: (head.flags & !dropped) | flag_if(!keeps_key, FLAG_GENERATED_KEY),
        ..head
    }
}

/// The fingerprint field of a shortened record: see [`original`].
fn noted_length(length: usize) -> [u8; 16] {
    ((length as u128) << 32).to_le_bytes()
}

/// Builds the record that takes the place of `record`.
fn rewrite(
    record: &Record,
    head: &RecordHead<'_>,
    request_id: Option<u64>,
    events: &EncodedEvents,
    section: &[u8],
) -> Result<Record, CodecError> {
    let trailer = RecordTrailer {
        request_id,
        ..RecordTrailer::default()
    };
    let draft = Draft::build_with(head, events, trailer, None, |out| {
        if head.flags & FLAG_EFFECTS == 0 {
            return Ok(());
        }
        codec::append_sized(out, |out| {
            out.extend_from_slice(section);
            Ok(())
        })
    })?;
    Record::from_stored(draft.finish(record.first_position))
}

/// The one event of a tombstone.
pub fn tombstone_events() -> EncodedEvents {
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

/// Builds the record that tells every replica to carry out `purge`, as event `sequence` of a bookkeeping stream.
/// A restore that includes this record must also include the positions in `outcomes`. The purge is encoded
/// after the effects section and a `None` step id.
///
/// # Errors
/// When it lists more than [`MAX_PURGE_STREAMS`].
pub fn purge_record(
    stream: &StreamName,
    sequence: u64,
    time_us: i64,
    purge: &Purge,
    outcomes: Vec<Position>,
) -> Result<Draft, CodecError> {
    if purge.streams.len() > MAX_PURGE_STREAMS {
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
        let front = (&section, None::<StepId>, &purge.streams);
        match &purge.claims {
            Some(claims) => codec::append_sized_behind(out, &[], &(front, claims)),
            None => codec::append_sized_behind(out, &[], &front),
        }
    })
}

/// The content of a purge record; `None` for any other record, which is not decoded.
#[must_use]
pub fn purge(record: &Record) -> Option<Purge> {
    if version(record) != PURGE {
        return None;
    }
    let (_, tail) = RecordView::open(&record.bytes).ok()?.section().ok()?;
    let ((_, streams), rest) = codec::take_borrowed::<(Option<StepId>, _)>(tail).ok()?;
    // Later releases may append further fields.
    let claims = codec::take_borrowed(rest).ok().map(|(claims, _)| claims);
    Some(Purge { streams, claims })
}

#[cfg(test)]
mod tests;
