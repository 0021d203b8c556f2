//! Folds many aggregates of a module's state view in one round trip to an engine.
//!
//! Invariant: each fold is a separate call in the engine, so rows, dead letters and limits do not depend on the batch.

use std::collections::HashSet;
use std::sync::Arc;

use super::folder::Start;
use super::stored::StoredState;
use super::{Folded, StateEvent, catch_panic};
use crate::api::projection::rows::Rows;
use crate::replay::fold::Replayed;
use crate::views::event::{Batcher, Body as _, DecodedEvent};
use crate::views::workspace::{Slice, Workspace};

/// An engine stops a batch after a short time, so more folds would be prepared in vain.
const MAX_FOLDS: usize = 64;

impl StateEvent {
    /// The leading events that run the same code as this one, each on another aggregate.
    fn companions<'a>(&self, events: &[&'a DecodedEvent]) -> Vec<(&'a DecodedEvent, &'a Self)> {
        let mut seen = HashSet::with_capacity(events.len());
        let companion = |&event: &&'a DecodedEvent| {
            let body = event.body::<Self>().filter(|it| it.batcher().is_some())?;
            let has_same_code = Arc::ptr_eq(&body.handler.rules, &self.handler.rules);
            (has_same_code && seen.insert(event.stream.id())).then_some((event, body))
        };
        events.iter().map_while(companion).collect()
    }

    /// Returns results for the first few events, or for none. A large state is folded alone.
    fn fold_all(
        &self,
        batch: &[(&DecodedEvent, &Self)],
        stored: &mut [StoredState<'_>],
        rows: &mut Rows<'_>,
    ) -> Vec<Folded> {
        let (rules, journal) = (&*self.handler.rules, rows.journal());
        // For each event, its cached result or the lineage of its fold.
        let (mut plans, mut folds) = (Vec::new(), Vec::new());
        let small = stored.iter_mut().take_while(|it| it.head.is_none());
        for ((_, body), stored) in batch.iter().zip(small).take(MAX_FOLDS) {
            let folder = body.folder(journal.as_deref());
            let (folded, lineage, records) = match catch_panic(|| {
                folder.start(stored, rows, &body.records)
            }) {
                Ok((Start::Cached(state), [])) => {
                    plans.push((folder, Ok(state)));
                    continue;
                }
                Ok((Start::Cached(state), rest)) => (Replayed::clone(&state), state.lineage, rest),
                Ok((Start::Loaded(folded, lineage), rest)) => (folded, lineage, rest),
                Err(_) => break,
            };
            plans.push((folder, Err(lineage)));
            folds.push((folded, records));
        }
        let mut results = rules.fold_each(&mut folds).into_iter().zip(folds);
        let results = plans.into_iter().map_while(|(folder, plan)| match plan {
            Ok(state) => Some(Ok(state)),
            Err(lineage) => {
                let (result, (mut folded, records)) = results.next()?;
                let result = folded.fold_with(records, u64::MAX, |_| result);
                Some(result.map(|()| folder.cache.keep(rules, folder.stream, folded, lineage)))
            }
        });
        results.collect()
    }
}

impl Batcher for StateEvent {
    fn apply_many(
        &self,
        events: &[&DecodedEvent],
        workspace: &mut Workspace,
        is_late: &dyn Fn() -> bool,
    ) -> Slice {
        let batch = self.companions(events);
        let mut rows = Rows::new(workspace, None);
        // Ask for every row before stopping at a miss, so that they are loaded together.
        let stored = batch
            .iter()
            .map(|(event, _)| StoredState::read(&mut rows, event.stream.id()).ok());
        let stored = Vec::from_iter(stored);
        if let Some(wants) = workspace.take_misses() {
            return Slice::new(0, Some(wants));
        }
        let mut stored = Vec::from_iter(stored.into_iter().map_while(|it| it));
        let mut folded = Vec::new().into_iter();
        for (at, (event, body)) in batch.iter().enumerate() {
            if folded.len() == 0 {
                if at > 0 && is_late() {
                    return Slice::new(at, None);
                }
                let stored = stored.get_mut(at..).unwrap_or_default();
                let mut rows = Rows::new(workspace, None);
                folded = self.fold_all(&batch[at..], stored, &mut rows).into_iter();
            }
            let written =
                workspace.apply(event, |rows| body.write(folded.next(), &event.meta(), rows));
            if let Err(error) = written {
                workspace.spend(batch.len() - at);
                return Slice::new(at, workspace.take_misses().or_else(|| Some(error.into())));
            }
            // A `row` function takes a call of its own, which may be slow.
            if self.handler.row.is_some() && is_late() {
                return Slice::new(at + 1, None);
            }
        }
        Slice::new(batch.len(), None)
    }
}
