//! Builds a decided request's records: events, a receipt or a transaction header.

use jiff::Timestamp;

use super::message::Key;
use super::room::check_room;
use crate::api::names::StreamName;
use crate::api::request::{EventView, Failure, FailureKind, Origin};
use crate::format::codec::CodecError;
use crate::format::effects::transactions::receipt_fingerprint;
use crate::format::effects::{self, Section, StepId};
use crate::format::group::{Header, Item};
use crate::format::idempotency::Fingerprint;
use crate::format::lasting::{Cause, Receipt};
use crate::format::record::{
    CommandMetadata, Draft, EncodedEvents, FLAG_CREATED, FLAG_EFFECTS, FLAG_GENERATED_KEY,
    FLAG_LASTING_KEY, FLAG_METADATA, FLAG_REPRESENTATION, RecordHead, RecordTrailer, flag_if,
    hash_key,
};
use crate::format::state_hash::StateHash;
use crate::hidden::{BOOKKEEPING_TYPE, Space};
use crate::runtime::sequencer::NewRecord;
use crate::runtime::shard_term::ShardTerm;

/// A command's request metadata.
pub(super) struct Request<'a> {
    pub(super) name: &'a str,
    pub(super) key: &'a Key,
    pub(super) fingerprint: Fingerprint,
    pub(super) representation: bool,
    pub(super) dry_run: bool,
    pub(super) traceparent: &'a str,
    pub(super) circumstances: CommandMetadata<'a>,
    /// The transaction's time, if the command is part of one. Free disk space and the record size limit are then
    /// checked once for the whole transaction, not for each command.
    pub(super) group_time_us: Option<i64>,
}

/// An owned [`Request`], for a command that may wait for unique-value claims.
pub(super) struct OwnedRequest {
    pub(super) name: String,
    pub(super) key: Key,
    pub(super) fingerprint: Fingerprint,
    pub(super) representation: bool,
    pub(super) dry_run: bool,
    pub(super) traceparent: Option<Box<str>>,
    pub(super) origin: Option<Box<Origin>>,
}

impl OwnedRequest {
    pub(super) fn borrowed(&self) -> Request<'_> {
        Request {
            name: &self.name,
            key: &self.key,
            fingerprint: self.fingerprint,
            representation: self.representation,
            dry_run: self.dry_run,
            traceparent: self.traceparent.as_deref().unwrap_or_default(),
            circumstances: self
                .origin
                .as_deref()
                .map(circumstances)
                .unwrap_or_default(),
            group_time_us: None,
        }
    }
}

/// The parts of a record that do not come from the `Request`.
pub(super) struct Content<'a> {
    pub(super) stream: &'a StreamName,
    pub(super) first_sequence: u64,
    pub(super) event_count: u32,
    pub(super) time_us: i64,
    pub(super) events: &'a EncodedEvents,
    pub(super) state: Option<StateHash>,
    pub(super) section: Option<&'a Section>,
    pub(super) step_id: Option<StepId>,
    /// Set for a transaction's header or receipt record, and then stored instead of `section`.
    pub(super) header: Option<&'a Header>,
}

impl Request<'_> {
    /// Why the command was sent, if an effect sent it.
    pub(super) fn cause(&self) -> Option<&Cause> {
        self.key.lasting.as_ref()?.cause.as_ref()
    }

    /// The saga step id, if an effect sent the command.
    pub(super) fn step_id(&self, events: &[EventView]) -> Option<StepId> {
        let cause = self.cause()?;
        let types = events.iter().map(|event| &*event.event_type);
        let fingerprint = self.fingerprint.exact;
        Some(effects::step_id(&self.key.text, cause, fingerprint, types))
    }

    pub(super) fn record(&self, content: &Content<'_>) -> Result<NewRecord, CodecError> {
        let trailer = RecordTrailer {
            circumstances: self.circumstances,
            request_id: self.key.request_id,
            state: content.state,
        };
        let Fingerprint { exact, canonical } = self.fingerprint;
        let has_section = content.section.is_some() || content.header.is_some();
        let head = RecordHead {
            stream: content.stream.as_str(),
            first_sequence: content.first_sequence,
            event_count: content.event_count,
            time_us: content.time_us,
            command: self.name,
            key: &self.key.text,
            fingerprint: exact,
            flags: flag_if(content.first_sequence == 1, FLAG_CREATED)
                | flag_if(self.representation, FLAG_REPRESENTATION)
                | flag_if(!self.key.remembered, FLAG_GENERATED_KEY)
                | flag_if(canonical.is_some(), FLAG_METADATA)
                | flag_if(has_section, FLAG_EFFECTS)
                | flag_if(self.key.lasting.is_some(), FLAG_LASTING_KEY)
                | trailer.flags(),
            traceparent: self.traceparent,
        };
        let section = content.section.map(|section| (section, content.step_id));
        let draft = match content.header {
            Some(header) => header.draft(&head, content.events, trailer, canonical)?,
            None => Draft::build(&head, content.events, trailer, canonical, section)?,
        };
        Ok(NewRecord {
            draft,
            stream: content.stream.clone(),
            first_sequence: head.first_sequence,
            time_us: head.time_us,
            key_hash: self.key.hash,
            flags: head.flags,
        })
    }

    /// Builds a receipt or a header. Only events show metadata, so it is left out.
    fn bookkeeping_record(&self, content: &Content<'_>) -> Result<NewRecord, CodecError> {
        let request = Request {
            circumstances: self.circumstances.without_pairs(),
            ..*self
        };
        request.record(content)
    }

    /// Names the stream of a receipt. Each receipt has its own stream, because the name is a hash of the target and the
    /// idempotency key. The journal still indexes the key under the target.
    fn receipt_stream(&self, target: &StreamName) -> Result<StreamName, CodecError> {
        let id = hash_key(&format!("{target} {}", self.key.text));
        StreamName::new(BOOKKEEPING_TYPE, &format!("{id:032x}")).map_err(CodecError::encoding)
    }

    fn receipt(&self, receipt: Receipt, time_us: i64) -> Result<NewRecord, CodecError> {
        let stream = self.receipt_stream(&receipt.target)?;
        let section = Section {
            cause: self.cause().cloned(),
            receipt: Some(receipt),
            ..Section::default()
        };
        self.bookkeeping_record(&Content {
            stream: &stream,
            first_sequence: 1,
            event_count: 1,
            time_us,
            events: &effects::bookkeeping_events()?,
            state: None,
            section: Some(&section),
            step_id: None,
            header: None,
        })
    }

    /// Builds a transaction's header record. The header's stream is named after the transaction's first record. The
    /// idempotency key would not give a unique name, because it can be reused after it expires.
    pub(super) fn header(
        &self,
        header: &Header,
        first: &NewRecord,
    ) -> Result<NewRecord, CodecError> {
        let id = hash_key(&format!("{} {}", first.stream, first.first_sequence));
        let stream = StreamName::new(BOOKKEEPING_TYPE, &format!("t.{id:032x}"));
        let unindexed = self.key.lasting.is_some().then(|| self.key.unindexed());
        let request = Request {
            key: unindexed.as_ref().unwrap_or(self.key),
            ..*self
        };
        request.header_record(
            &stream.map_err(CodecError::encoding)?,
            header,
            first.time_us,
        )
    }

    /// Builds a transaction's receipt: an extra record, appended after `records`, from which a retry can be answered.
    /// It holds the stream, last sequence number and event count of each record.
    pub(super) fn group_receipt(
        &self,
        home: &StreamName,
        records: &[NewRecord],
        time_us: i64,
    ) -> Result<NewRecord, CodecError> {
        let mut content = Header {
            participants: vec![home.clone()],
            home_sequence: 0,
            members: 0,
            items: Vec::new(),
        };
        for record in records {
            let event_count = record.draft.event_count;
            content.items.push(Item {
                participant: content.participants.len(),
                sequence_number: record.first_sequence + u64::from(event_count) - 1,
                event_count,
            });
            content.participants.push(record.stream.clone());
        }
        let request = Request {
            fingerprint: receipt_fingerprint(
                self.name,
                &self.fingerprint,
                self.key.event_checksum(),
            ),
            ..*self
        };
        request.header_record(&self.receipt_stream(home)?, &content, time_us)
    }

    fn header_record(
        &self,
        stream: &StreamName,
        header: &Header,
        time_us: i64,
    ) -> Result<NewRecord, CodecError> {
        self.bookkeeping_record(&Content {
            stream,
            first_sequence: 1,
            event_count: 1,
            time_us,
            events: &effects::bookkeeping_events()?,
            state: None,
            section: None,
            step_id: None,
            header: Some(header),
        })
    }
}

/// Builds the record for a receipt. Fails if it is too large or cannot be stored right now.
pub(super) fn receipt_record(
    term: &ShardTerm,
    request: &Request<'_>,
    receipt: Receipt,
) -> Result<NewRecord, Failure> {
    check_room(term, Space::Ordinary)?;
    let services = term.services();
    let record = request.receipt(receipt, services.clock.now().as_microsecond());
    let fitting = record.ok();
    let fitting = fitting.filter(|r| r.draft.weight() <= services.limits.max_record_bytes);
    fitting.ok_or_else(|| {
        Failure::new(
            FailureKind::Internal,
            "nothing was stored: the rejection is too large to be replicated",
        )
        .at("/events")
    })
}

pub(super) fn circumstances(origin: &Origin) -> CommandMetadata<'_> {
    CommandMetadata {
        principal: origin.principal.as_deref().unwrap_or_default(),
        occurred_at_us: origin.occurred_at.map(Timestamp::as_microsecond),
        pairs: origin.metadata.borrowed(),
    }
}
