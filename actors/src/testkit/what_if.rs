//! What-if tests for an aggregate: compares a history with and without hypothetical events.

use crate::api::aggregate::Aggregate;
use crate::format::json_patch::{Operation, diff};
use crate::replay::compare::{Branch, Inserted};
use crate::replay::rules::{DynEvent, DynState, Native};
use crate::testkit::given;

/// Folds a history twice: as recorded, and with events inserted. Each insertion pairs an event with the
/// number of recorded events before it (0 for the start). Insertions at the same point keep their order.
///
/// # Panics
/// When the domain code panics, or an insertion is beyond the end of the history.
#[must_use]
#[expect(
    clippy::panic,
    reason = "a test kit reports a broken domain by panicking"
)]
pub fn what_if<A: Aggregate>(
    history: impl IntoIterator<Item = A::Event>,
    insert: impl IntoIterator<Item = (u64, A::Event)>,
) -> WhatIf<A> {
    let history: Vec<A::Event> = history.into_iter().collect();
    let inserted = insert.into_iter().enumerate();
    let inserted = inserted.map(|(place, (after_sequence, event))| Inserted {
        after_sequence,
        event: DynEvent::new(event),
        place,
    });
    let inserted: Vec<_> = inserted.collect();
    let first = inserted.iter().map(|insertion| insertion.after_sequence);
    let first = first.min().unwrap_or(u64::MAX);
    // As in the runtime, the events before the first insertion are applied exactly as recorded.
    let shared = usize::try_from(first)
        .unwrap_or(usize::MAX)
        .min(history.len());
    let before = given::<A>(history[..shared].iter().cloned());
    let fork = u64::try_from(shared).unwrap_or(u64::MAX);
    let (rules, state) = (
        Native::<A>::default(),
        DynState::new(before.state().clone()),
    );
    let mut branch =
        Branch::new(&rules, state, fork, inserted).unwrap_or_else(|broken| panic!("{broken:?}"));
    for (sequence, event) in (fork + 1..).zip(&history[shared..]) {
        Native::<A>::evolve_reconsidered(branch.state.get_mut(), event);
        branch
            .insert(sequence)
            .unwrap_or_else(|broken| panic!("{broken:?}"));
    }
    if let Some(beyond) = branch.first_unapplied() {
        let (count, event) = (history.len(), beyond.event.get::<A::Event>());
        panic!(
            "the history has {count} events, so the inserted {event:?} cannot follow event {}",
            beyond.after_sequence
        );
    }
    WhatIf {
        actual: given::<A>(history).state().clone(),
        hypothetical: branch.state.into_inner(),
    }
}

/// The actual and the hypothetical state of an aggregate.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct WhatIf<A: Aggregate> {
    /// The state after the recorded events.
    pub actual: A::State,
    /// The state after the recorded and the inserted events.
    pub hypothetical: A::State,
}

impl<A: Aggregate> WhatIf<A> {
    /// The JSON Patch from the actual to the hypothetical state, as the HTTP API returns it.
    ///
    /// # Panics
    /// When a state cannot be written as JSON.
    #[must_use]
    #[expect(
        clippy::panic,
        reason = "a test kit reports a broken domain by panicking"
    )]
    pub fn difference(&self) -> Vec<Operation> {
        let json = |state: &A::State| {
            serde_json::to_value(state).unwrap_or_else(|error| panic!("state: {error}"))
        };
        diff(&json(&self.actual), &json(&self.hypothetical))
    }
}
