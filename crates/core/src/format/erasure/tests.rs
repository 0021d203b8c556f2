use super::*;
use crate::api::layout::Layout;
use crate::format::codec::HEADER_LEN;
use crate::format::effects::{Delivery, JsonCommand, Timer};
use crate::format::group::{Header, Item};
use crate::format::lasting::{Cause, Receipt};
use crate::format::record::{CommandMetadata, FLAG_CREATED, FLAG_LASTING_KEY};
use crate::format::state_hash::StateHash;
use crate::hidden::BOOKKEEPING_TYPE;

const SECRET: &str = "Ada Lovelace";
const FINGERPRINT: [u8; 16] = *b"fingerprint 0001";

fn patient(id: &str) -> StreamName {
    StreamName::new("patient", id).unwrap()
}

fn bookkeeping() -> StreamName {
    StreamName::new(BOOKKEEPING_TYPE, "1").unwrap()
}

fn sealed(draft: Result<Draft, CodecError>) -> Record {
    Record::from_stored(draft.unwrap().finish(40)).unwrap()
}

fn holds(record: &Record, bytes: &[u8]) -> bool {
    record.bytes.windows(bytes.len()).any(|it| it == bytes)
}

fn trailer() -> RecordTrailer<'static> {
    RecordTrailer {
        circumstances: CommandMetadata {
            principal: SECRET,
            occurred_at_us: Some(3),
            pairs: crate::api::metadata::Metadata::from_stored("by=Ada Lovelace\n"),
        },
        request_id: Some(77),
        state: Some(StateHash {
            state_version: 1,
            hash: u64::MAX,
        }),
    }
}

fn head(stream: &StreamName, event_count: u32, flags: u8) -> RecordHead<'_> {
    RecordHead {
        stream: stream.as_str(),
        first_sequence: 5,
        event_count,
        time_us: 9,
        command: SECRET,
        key: "k",
        fingerprint: FINGERPRINT,
        flags: flags | FLAG_EFFECTS | trailer().flags(),
        traceparent: SECRET,
    }
}

fn cause(source: &str) -> Option<Cause> {
    Some(Cause {
        event_id: format!("patient/{source}/2"),
        correlation_id: "trace".to_owned(),
        depth: 1,
        timer_due_us: None,
        position: Position {
            shard: 3,
            number: 8,
        },
    })
}

fn sends(event: u32, timer: Option<Timer>) -> StoredEffect {
    let (name, body) = (SECRET.to_owned(), SECRET.to_owned());
    let delivery = Delivery {
        timer,
        ..Delivery::new(patient("other"), JsonCommand { name, body })
    };
    let action = Action::Deliver(Box::new(delivery));
    StoredEffect { event, action }
}

/// A record with every optional part.
fn build(stream: &StreamName, events: &EncodedEvents, count: u32, section: &Section) -> Record {
    let head = head(stream, count, FLAG_LASTING_KEY);
    let section = Some((section, Some([7; 16])));
    sealed(Draft::build(
        &head,
        events,
        trailer(),
        Some(FINGERPRINT),
        section,
    ))
}

/// Two events with a timer and a command, which `source` has caused.
fn events_of(stream: &StreamName, source: &str) -> Record {
    let timer = Timer {
        name: SECRET.to_owned(),
        due_us: 10,
    };
    let section = Section {
        cause: cause(source),
        effects: vec![sends(0, Some(timer)), sends(1, None)],
        ..Section::default()
    };
    let events = EncodedEvents::unchecked(1, &[SECRET, SECRET]).unwrap();
    build(stream, &events, 2, &section)
}

fn receipt(target: &StreamName, source: &str) -> Record {
    let refusal = Refusal::Rejected {
        code: "too-young".to_owned(),
        detail: SECRET.to_owned(),
        fields: SECRET.to_owned(),
    };
    let section = Section {
        cause: cause(source),
        receipt: Some(Receipt {
            target: target.clone(),
            sequence_number: 4,
            refusal: Some(refusal),
        }),
        ..Section::default()
    };
    build(
        &bookkeeping(),
        &effects::bookkeeping_events().unwrap(),
        1,
        &section,
    )
}

fn without(record: &Record, id: &str) -> Option<Record> {
    redact(record, &|stream| *stream == patient(id)).unwrap()
}

/// Redacts, and checks what every redaction must keep.
#[track_caller]
fn redacted(record: &Record, id: &str) -> Record {
    let after = without(record, id).unwrap();
    assert_eq!(without(&after, id), None);
    assert_eq!(Record::from_stored(after.bytes.clone()).unwrap(), after);
    assert_eq!(original_length(&after), original_length(record));
    assert!(after.bytes.len() <= record.bytes.len() && needs_format(&after));
    assert_eq!(original_checksum(&after), 0);
    let kept = |of: &Record| Record {
        flags: of.flags & (FLAG_CREATED | FLAG_EFFECTS),
        key_hash: if has_lasting_key(record) {
            of.key_hash
        } else {
            0
        },
        bytes: bytes::Bytes::new(),
        ..of.clone()
    };
    assert_eq!(kept(&after), kept(record));
    let home = |of: &Record| effects::home_stream(of).unwrap();
    assert_eq!(home(&after), home(record));
    let dependencies = |of: &Record| effects::dependencies(of).unwrap();
    assert_eq!(dependencies(&after), dependencies(record));
    after
}

#[track_caller]
fn assert_forgotten(record: &Record) {
    assert!(!holds(record, SECRET.as_bytes()) && !holds(record, &FINGERPRINT));
    assert_eq!(RecordView::open(&record.bytes).unwrap().state_hash(), None);
}

#[test]
fn a_stub_keeps_the_place_of_its_record_and_nothing_of_its_content() {
    let record = events_of(&patient("a"), "b");
    assert!(holds(&record, SECRET.as_bytes()) && !is_erased(&record));
    assert_eq!(
        record.bytes[9..HEADER_LEN],
        original_checksum(&record).to_le_bytes()
    );
    assert_eq!(without(&record, "b"), None);
    let after = redacted(&record, "a");
    assert_forgotten(&after);
    assert!(is_stub(&after) && !is_tombstone(&after) && !holds(&after, b"trace"));
    assert_eq!(stub(&after).unwrap(), after);
    assert_eq!(effects::changes(&after).unwrap(), []);
    let sent: EffectId = "patient:a:6:1".parse().unwrap();
    assert_eq!(lost_effects(&after).unwrap(), [sent]);
    assert_eq!(lost_effects(&record).unwrap(), []);
    let view = RecordView::open(&after.bytes).unwrap();
    assert_eq!(view.request_id().unwrap(), None);
    assert_eq!(view.step_id().unwrap(), None);
}

#[test]
fn a_hidden_record_keeps_its_key_and_checksum_until_it_is_purged() {
    let record = events_of(&patient("a"), "b");
    let hidden = stub(&record).unwrap();
    assert_forgotten(&hidden);
    assert_eq!(original_checksum(&hidden), original_checksum(&record));
    assert!(hidden.key_hash == record.key_hash && !needs_format(&hidden));
    let view = RecordView::open(&hidden.bytes).unwrap();
    assert_eq!(view.request_id().unwrap(), Some(77));
}

#[test]
fn a_padded_stub_of_an_earlier_release_becomes_the_short_one() {
    let record = events_of(&patient("a"), "b");
    let hidden = stub(&record).unwrap();
    let (version, payload) = codec::open(codec::ValueType::Record, &hidden.bytes).unwrap();
    let mut padded = codec::draft(codec::ValueType::Record, version, 0, |out| {
        out.extend_from_slice(payload);
        out.resize(record.bytes.len(), 0);
        Ok(())
    })
    .unwrap();
    codec::finish(&mut padded);
    let padded = Record::from_stored(padded.into()).unwrap();
    assert_eq!(redacted(&padded, "a"), redacted(&record, "a"));
}

#[test]
fn a_stub_loses_an_ordinary_key() {
    let stream = patient("a");
    let head = RecordHead {
        command: "",
        flags: 0,
        traceparent: "",
        ..head(&stream, 1, 0)
    };
    let after = redacted(&sealed(Draft::new(&head, 1, &[()])), "a");
    assert_eq!(lost_effects(&after).unwrap(), []);
    assert_eq!(RecordView::open(&after.bytes).unwrap().head.key, "");
    assert_eq!(after.flags, FLAG_GENERATED_KEY);
}

#[test]
fn a_redacted_tombstone_stays_one_and_keeps_its_step_id() {
    let section = Section {
        effects: vec![sends(0, None)],
        ..Section::default()
    };
    let record = build(&patient("a"), &tombstone_events(), 1, &section);
    assert!(is_tombstone(&record) && !is_stub(&record));
    assert_eq!(effects::changes(&record).unwrap().len(), 1);
    let after = redacted(&record, "a");
    assert_forgotten(&after);
    assert!(is_tombstone(&after) && is_stub(&after));
    let view = RecordView::open(&after.bytes).unwrap();
    assert_eq!(view.step_id().unwrap(), Some([7; 16]));
}

#[test]
fn a_receipt_keeps_only_the_code_of_its_rejection() {
    let record = receipt(&patient("a"), "b");
    assert_eq!(without(&record, "b"), None);
    let after = redacted(&record, "a");
    assert_forgotten(&after);
    assert!(!is_erased(&after));
    let refusal = effects::section(&after).unwrap().receipt.unwrap().refusal;
    assert_eq!(refusal, Some(Refusal::rejection("too-young", "")));
}

#[test]
fn the_outcomes_of_calls_go_with_their_source() {
    let target = calls::target("charge", &patient("a")).unwrap();
    for record in [events_of(&target, "a"), receipt(&target, "a")] {
        assert_eq!(without(&record, "b"), None);
        assert_forgotten(&redacted(&record, "a"));
    }
}

#[test]
fn the_outcomes_of_calls_follow_their_source_into_a_boundary_and_back() {
    let boundaries = [("b".to_owned(), ["patient".to_owned()].into())].into();
    let (plain, bounded) = (Layout::new(1009), Layout::with_boundaries(1009, boundaries));
    let target = calls::target("charge", &patient("a")).unwrap();
    for original in [events_of(&target, "a"), receipt(&target, "a")] {
        for record in [redacted(&original, "a"), original] {
            assert_eq!(calls::relocated(&record, &plain).unwrap(), None);
            let moved = calls::relocated(&record, &bounded).unwrap().unwrap();
            assert_eq!(bounded.shard_of(&effects::home_stream(&moved).unwrap()), 0);
            assert_eq!(calls::relocated(&moved, &plain).unwrap(), Some(record));
        }
    }
}

#[test]
fn a_header_loses_its_request_for_any_participant_and_stays_a_header() {
    let header = Header {
        participants: vec![patient("a"), patient("b")],
        home_sequence: 4,
        members: 1,
        items: vec![Item {
            participant: 0,
            sequence_number: 5,
            event_count: 1,
        }],
    };
    let (stream, events) = (bookkeeping(), effects::bookkeeping_events().unwrap());
    let head = head(&stream, 1, FLAG_CREATED);
    let record = sealed(header.draft(&head, &events, trailer(), Some(FINGERPRINT)));
    assert_eq!(without(&record, "c"), None);
    let after = redacted(&record, "b");
    assert_forgotten(&after);
    // The key belongs to the first participant.
    let key = |of: &Record| RecordView::open(&of.bytes).unwrap().head.key.to_owned();
    assert_eq!([key(&after), key(&redacted(&after, "a"))], ["k", ""]);
    assert_eq!(redacted(&after, "a"), redacted(&record, "a"));
    assert_eq!(group::members(&after), 1);
    let items = group::items(&RecordView::open(&after.bytes).unwrap()).unwrap();
    assert_eq!(items, (header.participants, header.items));
}

#[test]
fn reasons_are_cut_by_source_in_any_order() {
    let park = |id: &str, reason: &str| {
        let id = format!("patient:{id}:1:0").parse().unwrap();
        Update::Park(id, reason.to_owned())
    };
    let updates = vec![park("a", SECRET), park("b", "kept"), Update::Pause(true)];
    let record = sealed(effects::update_record(
        &bookkeeping(),
        1,
        9,
        updates,
        Vec::new(),
    ));
    let after = redacted(&record, "a");
    assert_forgotten(&after);
    let expected = [park("a", ""), park("b", "kept"), Update::Pause(true)];
    assert_eq!(effects::section(&after).unwrap().updates, expected);
    assert_eq!(
        redacted(&after, "b"),
        redacted(&redacted(&record, "b"), "a")
    );
}

#[test]
fn a_purge_record_lists_a_bounded_number_of_streams() {
    let (stream, listed) = (bookkeeping(), Purge::from(vec![patient("a"), patient("b")]));
    let outcomes = vec![cause("a").unwrap().position];
    let record = sealed(purge_record(&stream, 1, 9, &listed, outcomes.clone()));
    assert_eq!(purge(&record).unwrap(), listed);
    assert_eq!(effects::dependencies(&record).unwrap(), outcomes);
    assert_eq!(group::members(&record), 0);
    assert_eq!(without(&record, "a"), None);
    assert_eq!(purge(&receipt(&patient("a"), "b")), None);
    let many = vec![patient("a"); MAX_PURGE_STREAMS + 1];
    assert!(purge_record(&stream, 1, 9, &many[1..].to_vec().into(), Vec::new()).is_ok());
    assert!(purge_record(&stream, 1, 9, &many.into(), Vec::new()).is_err());
}

#[test]
fn a_damaged_record_is_not_sealed_again() {
    let mut record = events_of(&patient("a"), "b");
    let mut bytes = record.bytes.to_vec();
    bytes[50] ^= 1;
    record.bytes = bytes.into();
    assert!(matches!(stub(&record), Err(CodecError::Checksum { .. })));
}

/// A change here is a change of format.
#[test]
fn the_stored_bytes_are_unchanged() {
    let parts = |record: &Record| {
        (
            record.bytes[3..5].to_vec(),
            record.bytes[HEADER_LEN + 8..].to_vec(),
        )
    };
    let (name, no_section) = (
        &b"\x09patient\0a\x05\x01\x12"[..],
        &b"\x05\0\0\0\0\0\0\0\0"[..],
    );
    let (flags_and_trace, no_event) = (&b"\x44\0"[..], &[0; 4][..]);

    let record = sealed(tombstone(&patient("a"), 5, 9, Vec::new()));
    let request = [&b"\x06_erase\0"[..], &[0; 16][..]].concat();
    let payload = [name, &request, flags_and_trace, no_event, no_section].concat();
    assert_eq!(parts(&record), (vec![0xfd, 0xff], payload));

    let request = [&[0; 2][..], &record.bytes[9..HEADER_LEN], &[0; 12][..]].concat();
    let payload = [name, &request, flags_and_trace, no_event, no_section].concat();
    assert_eq!(parts(&stub(&record).unwrap()), (vec![0xfc, 0xff], payload));

    let short = redacted(&record, "a");
    let request = [&[0; 6][..], &[73, 0, 0, 0], &[0; 8][..]].concat();
    let payload = [name, &request, flags_and_trace, no_event, no_section].concat();
    assert_eq!(parts(&short), (vec![0xfc, 0xff], payload));

    let mut listed = Purge {
        streams: vec![patient("a")],
        claims: None,
    };
    let record = sealed(purge_record(&bookkeeping(), 1, 9, &listed, Vec::new()));
    assert!((record.bytes).ends_with(b"\x11\0\0\0\0\0\0\0\0\0\x01\x09patient\0a"));
    assert!(purge(&record).unwrap() == listed && !needs_format(&record));
    listed.claims = Some(ClaimPurge {
        holders: vec![patient("b")],
        records: vec![(9, 7)],
        losses: vec![cause("a").unwrap().position],
    });
    let record = sealed(purge_record(&bookkeeping(), 1, 9, &listed, Vec::new()));
    assert!((record.bytes).ends_with(b"\x09patient\0a\x01\x09patient\0b\x01\x12\x07\x01\x03\x08"));
    assert!(purge(&record).unwrap() == listed && needs_format(&record));
    let stub = redacted(&events_of(&patient("a"), "b"), "a");
    let cut = redacted(&receipt(&patient("a"), "b"), "a");
    let versions = [stub, cut, record].map(|record| version(&record));
    assert_eq!(versions, [0xfffe, 0xfffb, 0xfffa]);
}
