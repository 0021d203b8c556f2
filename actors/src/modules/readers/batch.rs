//! Runs the handlers of a module's view, for many events in one call.
//!
//! The JavaScript engine cannot fetch rows during a call, so the rows that the handlers are likely to read are sent
//! with the events. The engine returns the row changes up to the first event that reads a row that was not sent.
//! It also returns the row keys needed by that event and later ones.
//!
//! Invariant: an event becomes a dead letter only after failing in a call of its own, so it is never blamed for
//! another event's failure.

use std::collections::HashSet;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value as Json;
use serde_json::value::RawValue;

use super::prefetch::{Prefetch, loop_addresses};
use super::rows::Fields;
use super::view::ViewCode;
use crate::api::projection::{EventMeta, Handled, HandlerError, Rows};
use crate::format::erasure::ERASED_EVENT;
use crate::modules::request::{EventRef, Request, ScriptError, ScriptMeta, ViewInput, read_reply};
use crate::views::{Batcher, Body, DecodedEvent, DifferenceReporter, Halt, Slice, Workspace};

/// Limits how often a handler is rerun to load more rows, in case it reads different rows on each run. Each
/// read may cause one rerun, so this is higher than `MAX_READS` in `runtime/rows.js`.
const MAX_RUNS_PER_PART: usize = 300;
/// A batch closes once its events and rows reach this size.
const MAX_INPUT_BYTES: usize = 256 << 10;
/// The maximum number of row keys in a batch. Absent and unloaded rows have no size, so `MAX_INPUT_BYTES` does not
/// limit them.
const MAX_INPUT_ADDRESSES: usize = 4096;
/// Once this many row keys are recorded for an event, further keys from speculative runs of its handler are ignored.
const MAX_SPECULATIVE_KEYS: usize = 1000;
/// Limits the search for a handler that reads one row per item of an array in the event (`loop_addresses`).
/// The search stops once one event has missed this many rows.
const MAX_SEARCHED_MISSES: usize = 12;

/// The answer to [`Request::Project`].
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Projected<'a> {
    /// The row changes of each completed event.
    #[serde(borrow)]
    pub(super) done: Vec<Vec<Change<'a>>>,
    /// The unloaded rows that handlers tried to read, as pairs of event index and row key.
    pub(super) needs: Vec<(usize, Json)>,
    /// Whether the handler threw on the first event after `done`.
    failed: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Change<'a> {
    Put(#[serde(borrow)] Fields<'a>),
    /// Puts a row into the named private table.
    PutIn(String, #[serde(borrow)] Fields<'a>),
    /// Deletes a row. Holds the row's key, or `[table, key]` for a row of a private table.
    Delete(Json),
}

type Part = (&'static str, Box<RawValue>);
type KnownRows = Vec<(Json, Option<Box<RawValue>>)>;

/// The view's previous code, which must produce the same row changes.
#[derive(Debug, Clone)]
pub(super) struct CrossCheck {
    pub(super) view: Arc<ViewCode>,
    pub(super) reporter: DifferenceReporter,
}

type Replied = Result<(String, usize), ScriptError>;

impl CrossCheck {
    /// Counts the leading events for which both versions produce identical changes. Returns `None` if the versions
    /// disagree on the first event.
    fn agreed(
        &self,
        request: &Request<'_>,
        current: &Replied,
    ) -> Result<Option<usize>, ScriptError> {
        let former = request.exchange(&*self.view.code.script, None);
        let (old, new) = (changes(&former)?, changes(current)?);
        let agreed = old.iter().zip(&new).take_while(|(old, new)| old == new);
        let agrees = former.is_ok() == current.is_ok() && old.first() == new.first();
        Ok(agrees.then_some(agreed.count()))
    }
}

/// The row changes of each completed event ([`Projected::done`]), as JSON. Empty if the module's code failed,
/// and an error if it could not be run.
fn changes(replied: &Replied) -> Result<Vec<&str>, ScriptError> {
    #[derive(Deserialize)]
    struct Changes<'a> {
        #[serde(borrow)]
        done: Vec<&'a RawValue>,
    }
    match replied {
        Ok((output, _)) => {
            let Changes { done } = read_reply(output)?;
            Ok(done.into_iter().map(RawValue::get).collect())
        }
        Err(ScriptError::Failed { .. }) => Ok(Vec::new()),
        Err(error) => Err(error.clone()),
    }
}

/// One stored event after upcasting, which may split it into several `parts`. An erasure has no parts.
#[derive(Debug)]
pub(super) struct ViewEvent {
    view: Arc<ViewCode>,
    parts: Vec<Part>,
    /// Why the event cannot be passed to the module.
    refusal: Option<ScriptError>,
    cross_check: Option<CrossCheck>,
    learned: Mutex<Learned>,
}

/// What earlier engine calls revealed about the rows that an event's handler reads, and whether it may fail.
#[derive(Debug, Default)]
struct Learned {
    keys: Vec<Json>,
    /// The row keys that the handler will probably read, if it reads one row per item of an array in the event.
    guessed: Vec<Json>,
    /// How many calls stopped at this event because its handler read a row that was not loaded.
    runs: usize,
    /// Whether the event is suspected of having made a call fail, and so must run in a call of its own.
    runs_alone: bool,
}

impl ViewEvent {
    pub(super) fn new(
        view: Arc<ViewCode>,
        parts: Vec<Part>,
        cross_check: Option<CrossCheck>,
    ) -> Self {
        Self {
            view,
            parts,
            refusal: None,
            cross_check,
            learned: Mutex::default(),
        }
    }

    pub(super) fn refused(view: Arc<ViewCode>, parts: Vec<Part>, error: ScriptError) -> Self {
        Self {
            refusal: Some(error),
            ..Self::new(view, parts, None)
        }
    }

    fn prefetch(&self, kind: &str) -> Option<&Prefetch> {
        let (name, _) = self.parts.first()?;
        let mut all = self.view.prefetch.iter();
        all.find_map(|(key, it)| (*key == (kind, *name)).then_some(it))
    }

    fn input<'a>(&'a self, event: &'a DecodedEvent) -> ViewInput<'a> {
        let parts = self.parts.iter();
        ViewInput {
            r#type: event.stream.aggregate_type(),
            parts: parts
                .map(|(name, data)| EventRef::current(name, data))
                .collect(),
            meta: ScriptMeta::for_reader(&self.view.code, &event.meta()),
        }
    }

    /// Collects the batch that starts with this event, and the cached rows that it may read.
    fn gather<'a>(
        &self,
        events: &[&'a DecodedEvent],
        rows: &mut Rows<'_>,
    ) -> (Vec<(&'a DecodedEvent, &'a Self)>, KnownRows) {
        let (mut batch, mut known) = (Vec::new(), KnownRows::new());
        let (mut seen, mut bytes) = (HashSet::with_capacity(events.len()), 0);
        let mut addresses = 0;
        for event in events {
            let fits = |it: &&Self| Arc::ptr_eq(&it.view, &self.view) && it.refusal.is_none();
            let Some(body) = event.body::<Self>().filter(fits) else {
                break;
            };
            let learned = body.learned.lock();
            if learned.runs_alone && !batch.is_empty() {
                break;
            }
            let predicted = body.prefetch(event.stream.aggregate_type());
            let predicted = predicted.map(|it| it.keys(event.stream.id()));
            let mut keys = predicted.unwrap_or_default();
            keys.extend_from_slice(&learned.keys);
            let (first_guess, max_bytes) = (keys.len(), bytes + MAX_INPUT_BYTES);
            keys.extend_from_slice(&learned.guessed);
            addresses += keys.len();
            for (at, json) in keys.into_iter().enumerate() {
                // Limit the size of the rows that are sent on a guess, so that a wrong guess cannot exhaust the
                // engine's heap.
                if at >= first_guess && bytes >= max_bytes {
                    break;
                }
                // On a cache miss, `rows.get` schedules loading the row.
                if let Ok((layout, key)) = self.view.layouts.locate(&json)
                    && seen.insert((layout.table, key.clone()))
                    && let Ok(row) = rows.get(layout.table, key)
                    && let Ok(row) = row.map(|row| layout.json(&row)).transpose()
                {
                    bytes += row.as_ref().map_or(0, |row| row.get().len());
                    known.push((json, row));
                }
            }
            bytes += body
                .parts
                .iter()
                .map(|(_, data)| data.get().len())
                .sum::<usize>();
            batch.push((*event, body));
            if learned.runs_alone || bytes >= MAX_INPUT_BYTES || addresses >= MAX_INPUT_ADDRESSES {
                break;
            }
        }
        (batch, known)
    }

    /// Records row keys that a handler tried to read before they were loaded. `is_certain` is true for the event at
    /// which the call stopped. Later events ran only speculatively, so their keys are guesses.
    fn learn(&self, event: &DecodedEvent, keys: Vec<Json>, is_certain: bool) -> Handled {
        let mut learned = self.learned.lock();
        if is_certain {
            for key in &keys {
                self.view.layouts.locate(key)?;
            }
            learned.runs += 1;
            if learned.runs > MAX_RUNS_PER_PART * self.parts.len().max(1) {
                return Err(HandlerError::refused(
                    "a handler reads different rows on each run",
                ));
            }
            if let Some(prefetch) = self.prefetch(event.stream.aggregate_type())
                && let Some(key) = keys.first()
            {
                prefetch.learn(event.stream.id(), key);
            }
        } else if learned.keys.len() >= MAX_SPECULATIVE_KEYS {
            return Ok(());
        }
        if let [key] = keys.as_slice()
            && (1..MAX_SEARCHED_MISSES).contains(&learned.keys.len())
            && !learned.guessed.contains(key)
        {
            let mut parts = self.parts.iter();
            let guessed =
                parts.find_map(|(_, data)| loop_addresses(data.get(), key, &learned.keys));
            learned.guessed.extend(guessed.unwrap_or_default());
        }
        learned.keys.extend(keys);
        Ok(())
    }

    fn write(&self, changes: &[Change<'_>], rows: &mut Rows<'_>) -> Handled {
        let layouts = &self.view.layouts;
        changes.iter().try_for_each(|change| match change {
            Change::Put(fields) => rows.put(layouts.view.table, layouts.view.row(fields)?),
            Change::PutIn(table, fields) => {
                let layout = layouts.private(table)?;
                rows.put(layout.table, layout.row(fields)?)
            }
            Change::Delete(address) => {
                let (layout, key) = layouts.locate(address)?;
                rows.delete(layout.table, key)
            }
        })
    }
}

impl Batcher for ViewEvent {
    fn apply_many(
        &self,
        events: &[&DecodedEvent],
        workspace: &mut Workspace,
        _: &dyn Fn() -> bool,
    ) -> Slice {
        let halt = |applied, error: HandlerError| Slice::new(applied, Some(Halt::from(error)));
        let (batch, rows) = self.gather(events, &mut Rows::new(workspace, None));
        if let Some(wants) = workspace.take_misses() {
            return Slice::new(0, Some(wants));
        }
        let inputs: Vec<_> = batch
            .iter()
            .map(|(event, body)| body.input(event))
            .collect();
        let request = Request::Project {
            view: self.view.name(),
            events: &inputs,
            rows: &rows,
        };
        let replied = request.exchange(&*self.view.code.script, None);
        let mut agreed = batch.len();
        if let Some(check) = &self.cross_check {
            match check.agreed(&request, &replied) {
                Ok(Some(count)) => agreed = count,
                Ok(None) if batch.len() > 1 => return run_alone(&batch),
                Ok(None) => return halt(0, check.reporter.report().into()),
                Err(error) => return halt(0, error.into()),
            }
        }
        let replied = replied.as_ref().map_err(ScriptError::clone);
        let Projected {
            done,
            needs,
            failed,
        } = match replied.and_then(|(output, _)| read_reply(output)) {
            Ok(projected) => projected,
            // The failure does not say which event exceeded a limit, so run each event on its own.
            Err(ScriptError::Failed { .. }) if batch.len() > 1 => return run_alone(&batch),
            Err(error) => return halt(0, error.into()),
        };
        for (at, ((event, _), changes)) in batch.iter().zip(&done).take(agreed).enumerate() {
            if let Err(error) = workspace.apply(event, |rows| self.write(changes, rows)) {
                workspace.spend(batch.len() - at);
                return halt(at, error);
            }
        }
        let applied = done.len().min(agreed);
        workspace.spend(batch.len() - applied);
        if let Some((_, body)) = batch.get(done.len()).filter(|_| failed) {
            body.learned.lock().runs_alone = true;
        }
        for missed in needs.chunk_by(|a, b| a.0 == b.0) {
            let at = missed[0].0;
            let keys = missed.iter().map(|(_, key)| key.clone()).collect();
            if let Some((event, body)) = batch.get(at)
                && let Err(error) = body.learn(event, keys, at == applied)
            {
                return halt(applied, error);
            }
        }
        Slice::new(applied, None)
    }
}

/// Gives each event a call of its own.
fn run_alone(batch: &[(&DecodedEvent, &ViewEvent)]) -> Slice {
    for (_, body) in batch {
        body.learned.lock().runs_alone = true;
    }
    Slice::new(0, None)
}

impl Body for ViewEvent {
    /// Returns the error for an event that cannot be passed to the module. All other events go through `batcher`.
    fn apply(&self, _: &EventMeta<'_>, _: &mut Rows<'_>) -> Handled {
        self.refusal
            .clone()
            .map_or(Ok(()), |error| Err(error.into()))
    }

    fn name(&self) -> Option<&'static str> {
        Some(self.parts.first().map_or(ERASED_EVENT, |(name, _)| name))
    }

    fn is_erasure(&self) -> bool {
        self.parts.is_empty() && self.refusal.is_none()
    }

    fn batcher(&self) -> Option<&dyn Batcher> {
        self.refusal.is_none().then_some(self)
    }
}
