//! Runs projection handlers over the cached rows.
//!
//! Handlers are synchronous and see only memory, so a cache miss aborts the handler. Later events are then run
//! speculatively, to discover which rows they miss too. Once all missing rows are loaded, the events are run again.
//! This is sound because handlers are pure, and it turns single lookups into a few large batches.
//!
//! Each applied event adds a fixed amount to the budget for speculative runs (`credit`). So the total cost stays linear
//! in the number of events, even if each row's key depends on the previous row.
//!
//! Invariant: the changes of an aborted or failed event are rolled back before the next event starts.

use super::Workspace;
use crate::api::projection::row::Key;
use crate::api::projection::rows::{MAX_KEYS, Rows};
use crate::api::projection::{Handled, HandlerError, Stop};
use crate::replay::fold::guarded;
use crate::views::event::{Batcher, DecodedEvent};
use crate::views::state_rows::StateEvent;

/// The maximum of `credit`, the number of events that may be run speculatively to find the rows that they read. One
/// lookahead uses at most half of the current credit.
pub(super) const MAX_CREDIT: usize = 2048;
const CREDIT_PER_EVENT: usize = 8;
/// The most events that are passed to one call of a [`Batcher`].
const MAX_BATCH_EVENTS: usize = 256;

/// The progress of a run over events.
#[derive(Debug)]
pub struct Slice {
    /// The number of events applied or skipped.
    pub applied: usize,
    /// Why the next event cannot be applied; `None` if the run finished the events or ran out of time.
    pub halt: Option<Halt>,
}

/// Why an event is not applied.
#[derive(Debug)]
pub enum Halt {
    /// The event was refused, for this reason.
    Refused(String),
    /// The event needs these rows loaded, as well as the scans from [`Workspace::take_scans`].
    Wants(Vec<(usize, Key)>),
    /// The handler is temporarily unavailable, for this reason.
    Unavailable(String),
}

impl Slice {
    pub fn new(applied: usize, halt: Option<Halt>) -> Self {
        Self { applied, halt }
    }
}

impl From<HandlerError> for Halt {
    fn from(HandlerError(stop): HandlerError) -> Self {
        match stop {
            Stop::Unavailable(reason) => Self::Unavailable(reason),
            stop => Self::Refused(stop.to_string()),
        }
    }
}

type Skip<'a> = &'a dyn Fn(&DecodedEvent) -> bool;

impl Workspace {
    /// Applies the events in order, except those for which `skip` is true. Stops once `is_late` returns true.
    pub fn run(
        &mut self,
        events: &[DecodedEvent],
        skip: Skip<'_>,
        is_late: &dyn Fn() -> bool,
    ) -> Slice {
        self.scans.clear();
        let mut at = 0;
        while let Some(rest @ [event, later @ ..]) = events.get(at..) {
            if skip(event) {
                at += 1;
                continue;
            }
            let Slice { applied, halt } = match event.batcher() {
                Some(batcher) => self.run_batch(batcher, rest, skip, is_late),
                None => self.run_one(event, later, skip, is_late),
            };
            at += applied;
            self.credit = MAX_CREDIT.min(self.credit + applied * CREDIT_PER_EVENT);
            if halt.is_some() || is_late() {
                return Slice::new(at, halt);
            }
        }
        Slice::new(at, None)
    }

    fn run_one(
        &mut self,
        event: &DecodedEvent,
        later: &[DecodedEvent],
        skip: Skip<'_>,
        is_late: &dyn Fn() -> bool,
    ) -> Slice {
        match self.apply(event, |rows| event.apply(rows)) {
            Ok(()) => Slice::new(1, None),
            Err(_) if self.misses() > 0 => {
                self.look_ahead(later, skip, is_late);
                Slice::new(0, self.take_misses())
            }
            Err(error) => Slice::new(0, Some(error.into())),
        }
    }

    fn run_batch(
        &mut self,
        batcher: &dyn Batcher,
        events: &[DecodedEvent],
        skip: Skip<'_>,
        is_late: &dyn Fn() -> bool,
    ) -> Slice {
        let size = (self.credit / 2).clamp(1, MAX_BATCH_EVENTS);
        let unskipped = events.iter().enumerate().filter(|(_, event)| !skip(event));
        let (indexes, batch): (Vec<usize>, Vec<&DecodedEvent>) = unskipped.take(size).unzip();
        let Slice { applied, halt } = batcher.apply_many(&batch, self, is_late);
        let end = indexes.last().map_or(0, |last| last + 1);
        Slice::new(indexes.get(applied).copied().unwrap_or(end), halt)
    }

    /// Runs `events` speculatively to find rows to prefetch, and then rolls them back. Each event sees the changes of
    /// the earlier ones, because the keys that it reads may depend on them.
    fn look_ahead(&mut self, events: &[DecodedEvent], skip: Skip<'_>, is_late: &dyn Fn() -> bool) {
        self.is_looking_ahead = true;
        let events = events.iter().take(self.credit / 2);
        for event in events.filter(|event| !skip(event) && event.batcher().is_none()) {
            let before = self.undo.len();
            if self.attempt(event, |rows| event.apply(rows)).is_err() {
                self.undo_to(before);
            }
            self.spend(1);
            // All missing rows are loaded in one batch, and one event may ask for many, so limit their number.
            if is_late() || self.misses() >= MAX_KEYS {
                break;
            }
        }
        self.undo_event();
        self.is_looking_ahead = false;
    }

    /// Deducts speculative runs from the lookahead budget.
    pub fn spend(&mut self, events: usize) {
        self.credit = self.credit.saturating_sub(events);
    }

    /// Takes the pending cache misses, if any.
    pub fn take_misses(&mut self) -> Option<Halt> {
        let has_misses = self.misses() > 0;
        let mut rows = std::mem::take(&mut self.wanted);
        rows.sort_unstable();
        rows.dedup();
        has_misses.then_some(Halt::Wants(rows))
    }

    /// Applies one event's changes atomically.
    pub fn apply(
        &mut self,
        event: &DecodedEvent,
        handler: impl FnOnce(&mut Rows<'_>) -> Handled,
    ) -> Handled {
        let handled = self.attempt(event, handler);
        match &handled {
            Ok(()) => self.undo.clear(),
            Err(HandlerError(Stop::Refused(_))) if event.body::<StateEvent>().is_some() => {
                self.undo.clear()
            }
            Err(_) => self.undo_event(),
        }
        handled
    }

    /// Runs a handler. If it has a cache miss, the result is an error, whatever the handler returned.
    fn attempt(
        &mut self,
        event: &DecodedEvent,
        handler: impl FnOnce(&mut Rows<'_>) -> Handled,
    ) -> Handled {
        let before = self.misses();
        self.event = event.position;
        let owner = self.is_scoped.then(|| event.stream.id());
        let handled = guarded(|| Ok(handler(&mut Rows::new(self, owner))));
        if self.misses() > before {
            return Err(HandlerError::missing());
        }
        handled.map_err(HandlerError::refused)?
    }
}
