//! Tests the checker of histories on made-up ones.

use harness::unique::history::Outcome::{self, Stored, Taken, Unknown};
use harness::unique::history::{Operation, Streams, Verdict, check};

/// An operation: its writes as `id=value`, start, end, outcome, and whether it is in the streams.
type Step = (&'static str, u64, u64, Outcome, bool);

fn verdict_on(steps: &[Step]) -> Verdict {
    let (mut operations, mut streams) = (Vec::new(), Streams::new());
    for &(text, began, ended, outcome, is_in_streams) in steps {
        let (key, mut writes) = (began.to_string(), Vec::new());
        for (id, values) in text.split(' ').filter_map(|it| it.split_once('=')) {
            writes.push((id.to_owned(), values.chars().map(String::from).collect()));
            if is_in_streams {
                streams.entry(id.to_owned()).or_default().push(key.clone());
            }
        }
        operations.push(Operation {
            key,
            writes,
            began,
            ended,
            outcome,
        });
    }
    check(&operations, &streams)
}

#[test]
fn it_accepts_and_counts_concurrent_handovers() {
    let verdict = verdict_on(&[
        ("a=x", 1, 4, Stored, true),
        ("b=x", 2, 3, Taken, false),
        ("a=y", 5, 8, Stored, true),
        ("b=x", 6, 7, Stored, true),
        ("a=x b=y", 9, 10, Stored, true),
        ("c=x", 11, 12, Unknown, false),
    ]);
    assert!(verdict.violations.is_empty(), "{verdict:?}");
    assert_eq!(
        (verdict.takeovers, verdict.moves, verdict.rejections),
        (1, 2, 1)
    );
}

#[test]
fn it_notices_each_kind_of_bad_history() {
    let cases: [(&str, &[Step]); 6] = [
        // The final states are fine.
        (
            "two states share",
            &[("b=x", 3, 4, Stored, true), ("a=", 5, 6, Stored, true)],
        ),
        ("two states share", &[("b=yx", 3, 4, Unknown, true)]),
        (
            "a free value",
            &[("a=", 3, 4, Stored, true), ("b=x", 5, 6, Taken, false)],
        ),
        ("a free value", &[("a= b=x", 3, 4, Taken, false)]),
        ("the streams contradict", &[("b=y", 3, 4, Stored, false)]),
        (
            "the streams contradict",
            &[("b=x", 3, 4, Taken, true), ("b=", 5, 6, Stored, true)],
        ),
    ];
    for (words, later) in cases {
        let mut steps = vec![("a=x", 1, 2, Stored, true)];
        steps.extend_from_slice(later);
        let found = verdict_on(&steps).violations;
        assert!(
            matches!(&found[..], [only] if only.starts_with(words)),
            "{steps:?}: {found:?}"
        );
    }
}
