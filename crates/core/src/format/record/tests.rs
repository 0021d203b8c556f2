//! Pins the bytes of records.

use super::*;

fn head(flags: u8) -> RecordHead<'static> {
    RecordHead {
        stream: "account\0a-1",
        first_sequence: 4,
        event_count: 2,
        time_us: 1_700_000_000_000_005,
        command: "Deposit",
        key: "k",
        fingerprint: [7; 16],
        flags,
        traceparent: "",
    }
}

fn sealed(head: &RecordHead<'_>, trailer: RecordTrailer<'_>) -> Bytes {
    let events = EncodedEvents::unchecked(3, &["one", "two"]).unwrap();
    Draft::build(head, &events, trailer, None, None)
        .unwrap()
        .finish(99)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|b| format!("{b:02x}")).collect()
}

const ADA: CommandMetadata<'static> = CommandMetadata {
    principal: "ada",
    occurred_at_us: Some(1_600_000_000_000_007),
    pairs: Metadata::NONE,
};
const STATE: StateHash = StateHash {
    state_version: 2,
    hash: 0x0102_0304_0506_0708,
};

#[test]
fn metadata_changes_no_earlier_byte_but_flag_length_and_checksum() {
    let flags = FLAG_CREATED | FLAG_STATE_HASH;
    let state = Some(STATE);
    let with = RecordTrailer {
        circumstances: ADA,
        request_id: None,
        state,
    };
    let without = RecordTrailer {
        state,
        ..RecordTrailer::default()
    };
    let with = sealed(&head(flags | FLAG_METADATA), with);
    let without = sealed(&head(flags), without);
    assert_eq!(hex(&without), WITHOUT);
    assert_eq!(hex(&with), WITH);
    let view = RecordView::open(&with).unwrap();
    assert_eq!(view.metadata().unwrap(), ADA);
    assert_eq!(view.state_hash(), state);
    assert_eq!(view.events().filter_map(Result::ok).count(), 2);
    let view = RecordView::open(&without).unwrap();
    assert_eq!(view.metadata().unwrap(), CommandMetadata::default());
    assert_eq!(view.state_hash(), state);
}

const WITHOUT: &str = "\
     a70101030055000000c56a7a0663000000000000000b6163636f756e7400612d310402fd\
     0a803c3048140c00074465706f736974016b070707070707070707070707070707070900\
     04000000036f6e65040000000374776f02000807060504030201";
const WITH: &str = "\
     a701010300670000000d31407e63000000000000000b6163636f756e7400612d310402fd\
     0a803c3048140c00074465706f736974016b070707070707070707070707070707071900\
     04000000036f6e65040000000374776f0e0000000361646101fd0e00480f625e0b000200\
     0807060504030201";

#[test]
fn a_senders_metadata_follows_the_canonical_fingerprint_and_needs_format_7() {
    use crate::format::version;

    let circumstances = CommandMetadata {
        pairs: Metadata::from_stored("a=b\n"),
        ..CommandMetadata::default()
    };
    let trailer = RecordTrailer {
        circumstances,
        request_id: None,
        state: Some(STATE),
    };
    let events = EncodedEvents::unchecked(3, &["one", "two"]).unwrap();
    for (canonical, section) in [
        (None, "0800000000000004613d620a"),
        (
            Some([9; 16]),
            "180000000000010909090909090909090909090909090904613d620a",
        ),
    ] {
        let draft = Draft::build(&head(trailer.flags()), &events, trailer, canonical, None);
        let record = Record::from_stored(draft.unwrap().finish(99)).unwrap();
        let end = format!("0374776f{section}02000807060504030201");
        assert!(hex(&record.bytes).ends_with(&end), "{}", hex(&record.bytes));
        let view = RecordView::open(&record.bytes).unwrap();
        assert_eq!(view.metadata().unwrap(), circumstances);
        assert_eq!(view.fingerprint().unwrap().canonical, canonical);
        assert_eq!(version::required(&record), crate::api::metadata::FORMAT);
    }
    let trailer = RecordTrailer {
        circumstances: ADA,
        ..trailer
    };
    let record = Record::from_stored(sealed(&head(trailer.flags()), trailer)).unwrap();
    assert_eq!(version::required(&record), version::BASE);
}

#[test]
fn a_request_id_is_between_metadata_and_state_hash() {
    for circumstances in [ADA, CommandMetadata::default()] {
        for (state, end) in [(None, ""), (Some(STATE), "02000807060504030201")] {
            let request_id = Some(0x1112_1314_1516_1718);
            let trailer = RecordTrailer {
                circumstances,
                request_id,
                state,
            };
            let bytes = sealed(&head(trailer.flags()), trailer);
            assert!(hex(&bytes).ends_with(&format!("1817161514131211{end}")));
            let view = RecordView::open(&bytes).unwrap();
            assert_eq!(view.request_id().unwrap(), request_id);
            assert_eq!(view.metadata().unwrap(), circumstances);
            assert_eq!(view.state_hash(), state);
        }
    }
}

#[test]
fn a_canonical_fingerprint_follows_the_metadata() {
    let events = EncodedEvents::unchecked(3, &["one", "two"]).unwrap();
    let head = head(FLAG_METADATA);
    let draft = Draft::build(
        &head,
        &events,
        RecordTrailer::default(),
        Some([9; 16]),
        None,
    );
    let bytes = draft.unwrap().finish(99);
    assert!(hex(&bytes).ends_with(&format!("13000000000001{}", "09".repeat(16))));
    let view = RecordView::open(&bytes).unwrap();
    assert_eq!(view.metadata().unwrap(), CommandMetadata::default());
    let Fingerprint { exact, canonical } = view.fingerprint().unwrap();
    assert_eq!((exact, canonical), ([7; 16], Some([9; 16])));
}

#[test]
fn a_step_id_follows_the_effects_section() {
    let events = EncodedEvents::unchecked(3, &["one", "two"]).unwrap();
    let (head, section) = (head(FLAG_EFFECTS | FLAG_LASTING_KEY), Section::default());
    let with_step = format!("16000000000000000001{}", "09".repeat(16));
    for (step, end) in [(None, "050000000000000000"), (Some([9; 16]), &*with_step)] {
        let trailer = RecordTrailer::default();
        let draft = Draft::build(&head, &events, trailer, None, Some((&section, step)));
        let bytes = draft.unwrap().finish(99);
        assert!(hex(&bytes).ends_with(end), "{}", hex(&bytes));
        let view = RecordView::open(&bytes).unwrap();
        assert_eq!(view.effects().unwrap(), section);
        assert_eq!(view.step_id().unwrap(), step);
    }
}

#[test]
fn metadata_fields_of_a_later_release_are_skipped() {
    let head = head(FLAG_METADATA | FLAG_STATE_HASH);
    let bytes = codec::draft(ValueType::Record, 3, 64, |out| {
        out.extend_from_slice(&[0; 8]);
        codec::append(out, &head)?;
        codec::append_sized_behind(out, &[], "one")?;
        codec::append_sized_behind(out, &[], "two")?;
        let known = (ADA, None::<[u8; 16]>, "");
        codec::append_sized_behind(out, &[], &(known, "and more", 7_u64))?;
        STATE.append(out);
        Ok(())
    });
    let mut bytes = bytes.unwrap();
    codec::finish(&mut bytes);
    let view = RecordView::open(&bytes).unwrap();
    assert_eq!(view.metadata().unwrap(), ADA);
    assert_eq!(view.state_hash(), Some(STATE));
}

#[test]
fn flagged_but_missing_metadata_is_an_error() {
    let bytes = codec::draft(ValueType::Record, 3, 64, |out| {
        out.extend_from_slice(&[0; 8]);
        codec::append(out, &head(FLAG_METADATA))?;
        codec::append_sized_behind(out, &[], "one")?;
        codec::append_sized_behind(out, &[], "two")
    });
    let mut bytes = bytes.unwrap();
    codec::finish(&mut bytes);
    let view = RecordView::open(&bytes).unwrap();
    assert!(view.metadata().is_err());
}

#[test]
fn a_record_reads_back() {
    let head = RecordHead {
        stream: "account\0a-1",
        first_sequence: 4,
        event_count: 2,
        time_us: -5,
        command: "Deposit",
        key: "k",
        fingerprint: [7; 16],
        flags: FLAG_CREATED,
        traceparent: "",
    };
    let bytes = Draft::new(&head, 3, &["one", "two"]).unwrap().finish(99);
    let view = RecordView::open(&bytes).unwrap();
    assert_eq!((view.event_schema_version, view.first_position), (3, 99));
    assert_eq!(view.head, head);
    let events: Vec<String> = view
        .events()
        .map(|e| codec::from_bytes(e.unwrap().bytes).unwrap())
        .collect();
    assert_eq!(events, ["one", "two"]);
    let record = Record::from_stored(bytes).unwrap();
    assert_eq!((record.first_sequence, record.first_position), (4, 99));
    assert_eq!(record.stream.id(), "a-1");
}
