//! The records of a transaction: a header, then one ordinary record for each command that has events.
//!
//! Invariant: these records, called a *group*, are in one log entry. No view commit or restore ends inside a group.
//!
//! The header is a bookkeeping record with a receipt for the first participant. So it is hidden, sharded and indexed
//! like any receipt, except that its idempotency key expires. After the effects section and an empty step id, it stores
//! the number of records that follow, the participants, and the result of each command or condition. A restore changes
//! log positions and the header's stream name, so the header stores no position, and nothing depends on that name.
//!
//! If the transaction's idempotency key [never expires](super::effects::transactions), the key is stored in a separate
//! receipt at the end of the group. That receipt is encoded like a header with a record count of zero, and lists the
//! group's records. If a restore spreads the group over several shards, it drops the header but keeps the receipt.

use serde::{Deserialize, Serialize};

use super::codec::{self, CodecError};
use super::effects::{self, Section, StepId};
use super::lasting::Receipt;
use super::record::{
    Draft, EncodedEvents, FLAG_CREATED, FLAG_EFFECTS, FLAG_LASTING_KEY, Record, RecordHead,
    RecordTrailer, RecordView, hash_key,
};
use crate::api::names::StreamName;
use crate::hidden::BOOKKEEPING_TYPE;

/// The flags of a transaction header. They tell it from other bookkeeping records: a receipt has `FLAG_LASTING_KEY` in
/// addition, and an update to pending effects lacks [`FLAG_CREATED`].
const HEADER_FLAGS: u8 = FLAG_CREATED | FLAG_EFFECTS;

/// A transaction header's content, apart from the request.
#[derive(Debug)]
pub struct Header {
    /// Every aggregate that the transaction named. The first owns the idempotency key.
    pub participants: Vec<StreamName>,
    /// The first participant's sequence number before the transaction.
    pub home_sequence: u64,
    /// The number of records that follow.
    pub members: u32,
    pub items: Vec<Item>,
}

/// The result of one command or condition, without its events. Stored in bincode: never reorder its fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    /// An index into the participants.
    pub participant: usize,
    /// The aggregate's sequence number afterwards.
    pub sequence_number: u64,
    /// The number of the command's events; 0 if the item has no record.
    pub event_count: u32,
}

impl Header {
    /// Encodes the transaction header as a record. `head` must have [`FLAG_CREATED`] and [`FLAG_EFFECTS`].
    pub fn draft(
        &self,
        head: &RecordHead<'_>,
        events: &EncodedEvents,
        trailer: RecordTrailer<'_>,
        canonical_fingerprint: Option<[u8; 16]>,
    ) -> Result<Draft, CodecError> {
        let section = Section {
            receipt: self.participants.first().map(|home| Receipt {
                target: home.clone(),
                sequence_number: self.home_sequence,
                refusal: None,
            }),
            ..Section::default()
        };
        let content = (
            &section,
            None::<StepId>,
            self.members,
            &self.participants,
            &self.items,
        );
        Draft::build_with(head, events, trailer, canonical_fingerprint, |out| {
            codec::append_sized_behind(out, &[], &content)
        })
    }
}

/// A transaction header's record count, and the remaining bytes.
fn content<'a>(view: &RecordView<'a>) -> Result<(u32, &'a [u8]), CodecError> {
    let (_, tail) = view.section()?;
    let ((_, members), rest) = codec::take_borrowed::<(Option<StepId>, u32)>(tail)?;
    Ok((members, rest))
}

pub fn items(header: &RecordView<'_>) -> Result<(Vec<StreamName>, Vec<Item>), CodecError> {
    let (_, rest) = content(header)?;
    // Later releases may append fields.
    Ok(codec::take_borrowed(rest)?.0)
}

/// All participants in a transaction header, including read-only ones; empty for other records.
///
/// # Errors
/// When the header is damaged.
pub fn participants(record: &Record) -> Result<Vec<StreamName>, CodecError> {
    if !is_header(record) {
        return Ok(Vec::new());
    }
    Ok(items(&RecordView::open(&record.bytes)?)?.0)
}

/// Given a transaction's receipt, returns the aggregate and last sequence number of each record that the transaction
/// stored. Returns an empty list for any other receipt.
///
/// # Errors
/// When the receipt is damaged.
#[doc(hidden)]
pub fn records_of(receipt: &Record) -> Result<Vec<(StreamName, u64)>, CodecError> {
    let view = RecordView::open(&receipt.bytes)?;
    if view.section()?.1.is_empty() {
        return Ok(Vec::new());
    }
    let (streams, items) = items(&view)?;
    let record = |item: &Item| Some((streams.get(item.participant)?.clone(), item.sequence_number));
    Ok(items.iter().filter_map(record).collect())
}

fn is_header(record: &Record) -> bool {
    record.flags & (HEADER_FLAGS | FLAG_LASTING_KEY) == HEADER_FLAGS
        && record.stream.aggregate_type() == BOOKKEEPING_TYPE
}

/// How many records follow this transaction header. Returns 0 for any other record, without decoding it.
#[must_use]
pub fn members(record: &Record) -> u32 {
    if !is_header(record) {
        return 0;
    }
    let read = RecordView::open(&record.bytes).and_then(|view| content(&view));
    read.map_or(0, |(members, _)| members)
}

/// The length of the longest prefix of `records` that does not end inside a transaction. `records` must not start
/// inside one.
#[must_use]
pub fn whole(records: &[Record]) -> usize {
    let mut tracker = Tracker::default();
    let mut length = 0;
    for (before, record) in records.iter().enumerate() {
        tracker.push(record);
        if !tracker.is_open() {
            length = before + 1;
        }
    }
    length
}

/// Tracks whether a shard's records so far end inside a transaction.
#[derive(Debug, Clone, Copy, Default)]
pub struct Tracker {
    missing: u32,
}

impl Tracker {
    /// Advances past the next record.
    pub fn push(&mut self, record: &Record) {
        self.missing = match members(record) {
            0 => self.missing.saturating_sub(1),
            members => members,
        };
    }

    /// Whether the last transaction has more records to come.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.missing > 0
    }
}

/// A header for tests, under the key `transaction`. It has no items, and `home` is its only participant. Its
/// stream is named after `home` and the time.
#[doc(hidden)]
#[must_use]
pub fn test_header(home: &StreamName, members: u32, time_us: i64) -> Draft {
    let id = hash_key(&format!("{home} {time_us}"));
    let stream = format!("{BOOKKEEPING_TYPE}\0t.{id:032x}");
    let head = RecordHead {
        stream: &stream,
        first_sequence: 1,
        event_count: 1,
        time_us,
        command: "transaction:",
        key: "transaction",
        fingerprint: [0; 16],
        flags: HEADER_FLAGS,
        traceparent: "",
    };
    let header = Header {
        participants: vec![home.clone()],
        home_sequence: 0,
        members,
        items: Vec::new(),
    };
    effects::bookkeeping_events()
        .and_then(|events| header.draft(&head, &events, RecordTrailer::default(), None))
        .expect("names and numbers can be encoded")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(id: &str) -> StreamName {
        StreamName::new("account", id).unwrap()
    }

    fn sealed(draft: Draft) -> Record {
        Record::from_stored(draft.finish(1)).unwrap()
    }

    fn head(stream: &str, flags: u8) -> RecordHead<'_> {
        RecordHead {
            stream,
            first_sequence: 1,
            event_count: 1,
            time_us: 7,
            command: "Do",
            key: "k",
            fingerprint: [0; 16],
            flags,
            traceparent: "",
        }
    }

    fn ordinary(id: &str) -> Record {
        let stream = account(id);
        sealed(Draft::new(&head(stream.as_str(), FLAG_CREATED), 1, &[0_u8]).unwrap())
    }

    fn header(members: u32) -> Record {
        sealed(test_header(&account("a"), members, 7))
    }

    #[test]
    fn a_prefix_ends_before_an_incomplete_group() {
        let one = ordinary("a");
        let records = [
            one.clone(),
            header(2),
            one.clone(),
            one.clone(),
            header(1),
            one.clone(),
            one,
        ];
        let lengths: Vec<usize> = (0..=7).map(|end| whole(&records[..end])).collect();
        assert_eq!(lengths, [0, 1, 1, 1, 4, 4, 6, 7]);
    }

    #[test]
    fn a_header_belongs_to_its_home_and_sets_nothing_off() {
        let header = header(3);
        assert_eq!(members(&header), 3);
        assert_eq!(effects::home_stream(&header).unwrap(), account("a"));
        assert!(effects::changes(&header).unwrap().is_empty());
        let update = effects::update_record(&header.stream, 1, 7, Vec::new(), Vec::new());
        assert_eq!(members(&sealed(update.unwrap())), 0);
    }

    #[test]
    fn the_content_of_a_header_keeps_its_bytes() {
        let header = Header {
            participants: vec![account("a"), account("b")],
            home_sequence: 4,
            members: 1,
            items: vec![Item {
                participant: 1,
                sequence_number: 9,
                event_count: 2,
            }],
        };
        let head = head("_effects\0t.1", HEADER_FLAGS);
        let events = effects::bookkeeping_events().unwrap();
        let draft = header.draft(&head, &events, RecordTrailer::default(), None);
        let record = sealed(draft.unwrap());
        let section = b"\x00\x00\x01\x09account\0a\x04\x00\x00\x00";
        let content = b"\x00\x01\x02\x09account\0a\x09account\0b\x01\x01\x09\x02";
        assert!(
            record
                .bytes
                .ends_with(&[&section[..], &content[..]].concat())
        );
        let view = RecordView::open(&record.bytes).unwrap();
        assert_eq!(items(&view).unwrap().1, header.items);
        assert_eq!(participants(&record).unwrap(), header.participants);
        assert_eq!(view.step_id().unwrap(), None);
    }
}
