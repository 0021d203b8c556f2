//! Folds records onto the state that a view has stored, with the help of the node's [`FoldCache`].
//!
//! Invariant: a cached state stands in for the stored one only if it is known to equal it, or to descend from it.

use std::sync::Arc;

use super::stored::StoredState;
use crate::api::names::StreamName;
use crate::api::projection::rows::Rows;
use crate::api::projection::{HandlerError, Stop};
use crate::format::record::Record;
use crate::replay::cache::{FoldCache, SharedState};
use crate::replay::fold::{CHUNK, LoadError, Replayed};
use crate::replay::rules::Rules;

/// The state at which a fold begins.
pub(super) enum Start {
    Cached(Arc<SharedState>),
    /// A state from the store, and its lineage.
    Loaded(Replayed, u64),
}

#[derive(Clone, Copy)]
pub(super) struct Folder<'a> {
    pub(super) rules: &'a dyn Rules,
    pub(super) cache: &'a FoldCache,
    pub(super) stream: &'a StreamName,
}

impl Folder<'_> {
    /// The state after `records`.
    pub(super) fn fold(
        self,
        stored: &mut StoredState<'_>,
        rows: &mut Rows<'_>,
        records: &[Record],
    ) -> Result<Arc<SharedState>, HandlerError> {
        let Self {
            rules,
            cache,
            stream,
        } = self;
        match self.start(stored, rows, records)? {
            (Start::Cached(state), []) => Ok(state),
            (Start::Cached(state), rest) => {
                (cache.advance(rules, stream, &state, rest)).map_err(refusal)
            }
            (Start::Loaded(mut folded, lineage), rest) => {
                self.fold_onto(&mut folded, rest)?;
                Ok(cache.keep(rules, stream, folded, lineage))
            }
        }
    }

    /// Finds the newest state on the way to the end of `records`, and the records that remain.
    pub(super) fn start<'r>(
        self,
        stored: &mut StoredState<'_>,
        rows: &mut Rows<'_>,
        records: &'r [Record],
    ) -> Result<(Start, &'r [Record]), HandlerError> {
        let Self {
            rules,
            cache,
            stream,
        } = self;
        let known = match (stored.head, stored.inline()) {
            (Some(head), _) => Some((head.sequence, head.lineage ^ cache.salt(rules))),
            (None, Some(text)) => {
                let equal = cache.find(rules, stream, |it| it.stored_as.get() == Some(text));
                equal.map(|it| (it.sequence, it.lineage))
            }
            (None, None) => None,
        };
        if let Some((sequence, lineage)) = known
            && let records = stored.unfolded(sequence, records)?
            && let Some((state, rest)) =
                cache.nearest(rules, stream, Some(lineage), sequence, records)
        {
            return Ok((Start::Cached(state), rest));
        }
        let (mut folded, lineage, tail) = stored.load(rules, rows)?;
        self.fold_onto(&mut folded, &tail)?;
        let records = stored.unfolded(folded.sequence, records)?;
        // Views store a large state at different times, so only a comparison lets them share a lineage again.
        let wanted = stored.head.is_none().then_some(lineage);
        let Some((state, rest)) = cache.nearest(rules, stream, wanted, folded.sequence, records)
        else {
            return Ok((Start::Loaded(folded, lineage), records));
        };
        if state.lineage != lineage {
            self.fold_onto(&mut folded, &records[..records.len() - rest.len()])?;
            if !rules.has_same_entries(&folded.state, &state.state) {
                return Ok((Start::Loaded(folded, lineage), rest));
            }
        }
        Ok((Start::Cached(state), rest))
    }

    pub(super) fn fold_onto(
        self,
        folded: &mut Replayed,
        records: &[Record],
    ) -> Result<(), HandlerError> {
        let mut chunks = records.chunks(CHUNK);
        (chunks.try_for_each(|it| folded.fold(self.rules, it, u64::MAX))).map_err(refusal)
    }
}

pub(super) fn refusal(error: LoadError) -> HandlerError {
    match error {
        LoadError::Journal(error) => HandlerError::unavailable(error.to_string()),
        // Build the error directly: `HandlerError::refused` would mask the phrase by which callers detect an event
        // that needs a newer binary.
        LoadError::Fold { .. } => Stop::Refused(error.to_string()).into(),
    }
}
