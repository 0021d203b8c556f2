//! Pins the transitions between phases, and their stored form.

use super::*;

const ORIGIN: Origin = Origin {
    source: 1,
    source_shards: 2,
    instance: 3,
};

fn promotion() -> Promotion {
    Promotion {
        origin: ORIGIN,
        time_us: 4,
        predecessors: vec![Predecessor {
            timeline: 1,
            seals: vec![5, 6],
        }],
        ends: vec![7],
        left_out: vec!["x".to_owned()],
    }
}

fn serving(seal: u64) -> Phase {
    let promotion = Some(promotion());
    Phase::Serving { seal, promotion }
}

fn sealed(seal: u64) -> Phase {
    let promotion = Some(promotion());
    Phase::Sealed { seal, promotion }
}

#[test]
fn no_change_applies_twice_and_an_unseal_voids_a_late_seal() {
    let found = PhaseChange::Found {
        timeline: 9,
        origin: ORIGIN,
    };
    let steps = [
        (found, Phase::Standby(ORIGIN)),
        (PhaseChange::Promote(promotion()), serving(0)),
        (PhaseChange::Seal(1), sealed(1)),
        (PhaseChange::Unseal(1), serving(1)),
        (PhaseChange::Seal(2), sealed(2)),
        (PhaseChange::Seal(3), sealed(3)),
        (PhaseChange::Unseal(4), serving(4)),
        (PhaseChange::Unseal(5), serving(5)),
    ];
    let mut phase = Phase::Unfounded;
    for (index, (change, expected)) in steps.iter().enumerate() {
        phase = phase.after(change).unwrap();
        assert_eq!(phase, *expected);
        for (late, _) in &steps[..=index] {
            assert_eq!(phase.after(late), None, "{late:?} in {phase:?}");
        }
    }
    assert_eq!(phase.after(&PhaseChange::Seal(5)), None);
    for standby in [Phase::Unfounded, Phase::Standby(ORIGIN)] {
        assert_eq!(standby.after(&PhaseChange::Seal(1)), None);
        assert_eq!(standby.after(&PhaseChange::Unseal(1)), None);
    }
}

#[test]
fn changes_and_marks_keep_their_stored_form() {
    let origin = r#"{"source":1,"source_shards":2,"instance":3}"#;
    let rest =
        r#""time_us":4,"predecessors":[{"timeline":1,"seals":[5,6]}],"ends":[7],"left_out":["x"]"#;
    let plain = r#"{"Serving":{"seal":0,"promotion":null}}"#;
    let promoted = [
        r#"{"Sealed":{"seal":8,"promotion":{"origin":"#,
        origin,
        ",",
        rest,
        "}}}",
    ];
    for (phase, json) in [
        (Phase::default(), plain.to_owned()),
        (
            Phase::Standby(ORIGIN),
            [r#"{"Standby":"#, origin, "}"].concat(),
        ),
        (sealed(8), promoted.concat()),
    ] {
        let change = change_record(0, 1, 1, 0, &phase).unwrap();
        assert_eq!(change.stream.as_str(), "_phase\0phase.0");
        assert_eq!(event_of(&change).unwrap(), PhaseEvent::Changed { json });
        assert_eq!(phase_of(&change).unwrap(), Some(phase));
    }
    let event = PhaseEvent::Marked { content: vec![9] };
    assert_eq!(codec::to_bytes(&event).unwrap(), b"\x01\x01\x09");
    let mark = record(&mark_stream(0, 1).unwrap(), 2, 0, event).unwrap();
    assert_eq!(mark.stream.as_str(), "_phase\0mark.0");
    assert_eq!(phase_of(&mark).unwrap(), None);
    assert_eq!(mark_of(&mark).unwrap().number, 2);
}

#[test]
fn a_drill_is_final() {
    let practise = PhaseChange::Drill(promotion());
    let drill = Phase::Standby(ORIGIN).after(&practise).unwrap();
    assert!(drill.is_serving() && drill.is_drill());
    let promote = PhaseChange::Promote(promotion());
    for change in [promote, PhaseChange::Seal(1), PhaseChange::Unseal(1)] {
        assert_eq!(drill.after(&change), None);
    }
    assert_eq!(serving(0).after(&practise), None);
    let change = change_record(0, 1, 1, 0, &drill).unwrap();
    let PhaseEvent::Changed { json } = event_of(&change).unwrap() else {
        panic!("not a change");
    };
    assert!(json.starts_with(r#"{"Drill":{"origin":"#), "{json}");
}
