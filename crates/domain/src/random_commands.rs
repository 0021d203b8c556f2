//! Runs generated commands against an aggregate, for the property tests of the samples.
//!
//! Stands in for the runtime: sequence numbers, folding and the journal. Each property supplies its own check.

use std::fmt::Debug;

use jiff::Timestamp;
use phalanx_actors::format::codec;
use phalanx_actors::{Aggregate, Context};
use proptest::prelude::ProptestConfig;

/// Shared proptest settings: failures are printed, not saved.
pub(crate) fn config() -> ProptestConfig {
    ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

/// Decides `commands` in order, and passes each result to `check` with the states before and after. Finally, replaying
/// the stored events must give the live state.
///
/// A rejection does not end the run.
pub(crate) fn run<A>(
    commands: impl IntoIterator<Item = A::Command>,
    mut check: impl FnMut(&A::State, &A::Command, &Result<Vec<A::Event>, A::Rejection>, &A::State),
) where
    A: Aggregate,
    A::Command: Clone,
    A::State: PartialEq,
{
    let mut live = A::State::default();
    let mut journal: Vec<Vec<u8>> = Vec::new();
    for command in commands {
        let answer = decide::<A>(&live, &command, journal.len());
        let again = decide::<A>(&live, &command, journal.len());
        assert_eq!(answer, again, "`decide` is deterministic");
        let before = live.clone();
        for event in answer.iter().flatten() {
            A::evolve(&mut live, event);
            journal.push(codec::to_bytes(event).unwrap());
        }
        check(&before, &command, &answer, &live);
    }
    assert_eq!(
        replay::<A>(&journal),
        live,
        "replaying gives the live state"
    );
}

fn decide<A>(
    state: &A::State,
    command: &A::Command,
    events_so_far: usize,
) -> Result<Vec<A::Event>, A::Rejection>
where
    A: Aggregate,
    A::Command: Clone + Debug,
{
    let sequence_number = u64::try_from(events_so_far).unwrap();
    let context = Context::new("random-1", sequence_number, Timestamp::UNIX_EPOCH);
    A::decide(state, command.clone(), &context)
}

fn replay<A: Aggregate>(journal: &[Vec<u8>]) -> A::State {
    let mut state = A::State::default();
    for bytes in journal {
        A::evolve(&mut state, &codec::from_bytes(bytes).unwrap());
        let snapshot = codec::to_bytes(&state).unwrap();
        state = codec::from_bytes(&snapshot).unwrap();
    }
    state
}
