//! Replays streams under two revisions, and reports which states and views differ.
//!
//! Only events that the earlier revision may have seen are compared, because only those produced states and rows that
//! the later revision inherits.

mod changes;
mod words;

use std::collections::BTreeSet;
use std::sync::Arc;

use phalanx_actors::format::erasure;
use phalanx_actors::format::modules::revision_of;
use phalanx_actors::format::record::Record;
use phalanx_actors::modules::{Replay, Revision};
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::fold::LoadError as FoldError;
use phalanx_actors::replay::ports::Journal as _;
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::unique::UniqueValue;
use phalanx_actors::views::Preview;
use phalanx_answers::modules::plan::StateChanges;
use phalanx_journal::Journal;
use serde_json::Value;

pub(crate) use self::changes::{Changes, MAX_FORMER_FIELDS, shown};
pub(crate) use self::words::Identifiers;
use super::Modules;
use super::deadline::Deadline;
use super::error::{LoadError, not_ready};
use super::loader::Installed;

/// The number of records in the first chunk of a replay. Each further chunk doubles in size, up to `MAX_CHUNK`. So
/// if records are equally slow, the chunk that overruns the time budget at most about doubles the time spent.
const FIRST_CHUNK: usize = 4;
const MAX_CHUNK: usize = 256;
/// A view larger than this is treated as differing, because rebuilding needs less memory than comparing.
const MAX_PREVIEW_BYTES: usize = 32 << 20;

/// What may differ between two revisions.
#[derive(Debug)]
pub(super) struct Comparison {
    /// The two revisions to compare, the earlier one first.
    pub(super) revisions: [Arc<Revision>; 2],
    types: Vec<ChangedType>,
    /// Views that are affected by a code change but keep their version, and therefore their rows.
    pub(super) views: Vec<ChangedView>,
    /// Whether to also report each stream's newest states, and run the aggregate's `unique` functions on them.
    pub(super) tries_newest: bool,
    /// Interrupts the replay under either revision when a deployment runs out of time. `None` for the background
    /// check.
    pub(super) deadline: Option<Arc<Deadline>>,
}

#[derive(Debug)]
struct ChangedType {
    name: String,
    /// Whether states are expected to differ.
    expects_difference: bool,
    /// Whether states are expected to gain fields.
    expects_additions: bool,
    /// The identifiers that occur in the old or new source code.
    words: Identifiers,
}

#[derive(Debug)]
pub(super) struct ChangedView {
    pub(super) name: String,
    pub(super) sources: Vec<String>,
    pub(super) is_scoped: bool,
    is_of_state: bool,
    /// Whether module code computes the view's rows, in event handlers or in a `row` function.
    has_code: bool,
}

/// The result of replaying a stream under both revisions.
#[derive(Debug, Default)]
pub(super) struct Verdict {
    pub(super) changes: Changes,
    /// The first sequence number at which the states were seen to differ.
    pub(super) differs_at: Option<u64>,
    /// The sequence number and error of an event on which only the new revision fails. The error may quote the event.
    pub(super) failure: Option<(u64, String)>,
    /// The new revision's error, if both revisions fail.
    pub(super) shared_failure: Option<String>,
    /// The error of a `unique` function that fails only in the new revision. It may quote the state.
    pub(super) unique_failure: Option<String>,
    /// The unique values that each revision computes for the stream's newest state, the earlier revision's first.
    /// Both are empty if the later revision fails.
    pub(super) unique_values: [Vec<UniqueValue>; 2],
    /// The stream's newest state under each revision, if both have replayed all of it.
    pub(super) newest_states: Option<[Value; 2]>,
}

struct Replays<'a> {
    old: Replay,
    new: Replay,
    words: &'a Identifiers,
}

impl Replays<'_> {
    /// Folds `records`, which end at `sequence`, under both revisions, and notes failures and changes in `verdict`.
    /// Returns whether the two states differ. Blocks.
    fn fold(
        &mut self,
        records: &[Record],
        sequence: u64,
        verdict: &mut Verdict,
    ) -> Result<bool, Failure> {
        self.old.fold(records)?;
        self.new.fold(records)?;
        match (self.old.failure(), self.new.failure()) {
            (None, Some(FoldError::Fold { sequence, reason })) => {
                verdict.failure = Some((*sequence, reason.clone()))
            }
            (Some(_), Some(error)) => verdict.shared_failure = Some(error.to_string()),
            _ => {}
        }
        let (old, new) = (self.old.state(), self.new.state());
        let differs = old != new;
        if let (Some(old), Some(new)) = (&old, &new) {
            verdict.changes.compare(self.words, sequence, old, new);
            verdict.differs_at = verdict.differs_at.or(differs.then_some(sequence));
        }
        Ok(differs)
    }

    /// Notes the current states and their unique values in `verdict`. Blocks.
    fn try_newest(&self, id: &str, verdict: &mut Verdict) -> Result<(), Failure> {
        let Some(state) = self.new.state() else {
            return Ok(());
        };
        verdict.newest_states = self.old.state().map(|old| [old, state]);
        match (self.old.unique_values(id)?, self.new.unique_values(id)?) {
            (old, Ok(new)) => verdict.unique_values = [old.unwrap_or_default(), new],
            (Ok(_), Err(error)) => verdict.unique_failure = Some(error.into()),
            (Err(_), Err(_)) => {}
        }
        Ok(())
    }
}

/// For each view, its name and the in-memory rows that each of the two revisions produces.
#[derive(Debug)]
pub(super) struct Previews(Vec<(String, [Preview; 2])>);

impl Previews {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Applies the records under both revisions. A view whose rows then differ, or exceed `MAX_PREVIEW_BYTES`, is
    /// added to `differing` and no longer previewed. Blocks.
    pub(super) fn apply(
        &mut self,
        records: &[(ShardId, Record)],
        differing: &mut BTreeSet<String>,
    ) -> Result<(), Failure> {
        for (view, [old, new]) in &mut self.0 {
            old.apply(records)?;
            new.apply(records)?;
            if old.digest() != new.digest() || new.bytes() > MAX_PREVIEW_BYTES {
                differing.insert(view.clone());
            }
        }
        self.0.retain(|(view, _)| !differing.contains(view));
        Ok(())
    }
}

impl Modules {
    pub(super) fn compare(
        &self,
        old: &Installed,
        new: &Installed,
    ) -> Result<Comparison, LoadError> {
        let (revisions, is_development) = (self.model.revisions(), self.loader.is_development);
        let has_changed = |before: &str, after: &str| {
            before != after || old.entry(before).active_number() != new.entry(after).active_number()
        };
        let mut types = Vec::new();
        for (module, after) in new.aggregates() {
            if let Some((former, before)) = old
                .aggregate(&after.name)
                .filter(|(it, _)| has_changed(it, module))
            {
                let (entry, since) = (new.entry(module), Some(old.index.revision));
                let is_refolded = entry.declared_refold.or(entry.refolded) > since;
                let expects_difference =
                    is_development || is_refolded || before.state_version != after.state_version;
                types.push(ChangedType {
                    name: after.name.clone(),
                    expects_difference,
                    expects_additions: entry.refolded > since,
                    words: Identifiers::of(&[(old, former), (new, module)]),
                });
            }
        }
        let mut views = Vec::new();
        for (module, view) in new.views() {
            let name = view.reader.name.clone();
            let sources: Vec<_> = view
                .reader
                .sources
                .iter()
                .map(|it| it.name.clone())
                .collect();
            if let Some((before, _)) = old.views().find(|(_, it)| it.reader.name == name)
                && old.index.view_version(&name).version == new.index.view_version(&name).version
                && (has_changed(before, module)
                    || types.iter().any(|it| sources.contains(&it.name)))
            {
                let (is_scoped, is_of_state) = (view.is_scoped, view.is_of_state);
                views.push(ChangedView {
                    name,
                    sources,
                    is_scoped,
                    is_of_state,
                    has_code: !is_of_state || view.has_row,
                });
            }
        }
        let revisions = [old.assemble(revisions)?, new.assemble(revisions)?].map(Arc::new);
        Ok(Comparison {
            revisions,
            types,
            views,
            tries_newest: false,
            deadline: None,
        })
    }
}

impl Comparison {
    /// The aggregate types whose streams must be replayed: the changed types, and the sources of changed views that
    /// run code.
    pub(super) fn kinds(&self) -> BTreeSet<String> {
        let sources = self
            .views
            .iter()
            .filter(|it| it.has_code)
            .flat_map(|it| &it.sources);
        sources
            .chain(self.types.iter().map(|it| &it.name))
            .cloned()
            .collect()
    }

    pub(super) fn has_changed(&self, kind: &str) -> bool {
        self.types.iter().any(|it| it.name == kind)
    }

    /// Whether the deployment allowed these state changes.
    pub(super) fn expects(&self, states: &StateChanges) -> bool {
        let changed = self
            .types
            .iter()
            .find(|it| it.name == states.aggregate_type);
        changed
            .is_some_and(|it| it.expects_difference || (it.expects_additions && states.only_adds()))
    }

    /// Starts a replay under both revisions. Returns `None` if the type's code has not changed.
    fn replays(&self, kind: &str) -> Option<Replays<'_>> {
        let words = &self.types.iter().find(|it| it.name == kind)?.words;
        let [old, new] = self
            .revisions
            .each_ref()
            .map(|it| Replay::new(&it.types, kind));
        Some(Replays {
            old: old?,
            new: new?,
            words,
        })
    }

    /// Replays a stream's first records one by one, and compares the two revisions' states after each. Comparing only
    /// at the end would miss a difference that a later event overwrites. Blocks.
    pub(super) fn compare_first_records(
        &self,
        records: &[Record],
        verdict: &mut Verdict,
    ) -> Result<(), Failure> {
        let Some(mut replays) = records
            .first()
            .and_then(|it| self.replays(it.stream.aggregate_type()))
        else {
            return Ok(());
        };
        for record in records
            .iter()
            .take_while(|it| self.covers(it) && !erasure::is_erased(it))
        {
            let fold = || {
                replays.fold(
                    std::slice::from_ref(record),
                    record.last_sequence(),
                    verdict,
                )
            };
            if Deadline::enforce(self.deadline.as_deref(), fold)?.is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Whether the record is old enough that the earlier of the two revisions may have processed it.
    pub(super) fn covers(&self, record: &Record) -> bool {
        revision_of(record).is_none_or(|it| it <= self.revisions[0].number)
    }

    /// Creates empty in-memory rows, under both revisions, for each changed view that has code and passes `is_wanted`.
    pub(super) fn previews(&self, is_wanted: impl Fn(&ChangedView) -> bool) -> Previews {
        let both = |view: &ChangedView| {
            let [old, new] = self
                .revisions
                .each_ref()
                .map(|it| it.fixed_view(&view.name));
            Some((view.name.clone(), [old?, new?].map(Preview::new)))
        };
        Previews(
            self.views
                .iter()
                .filter(|it| it.has_code && is_wanted(it))
                .filter_map(both)
                .collect(),
        )
    }

    /// Compares a stream while `should_continue` returns `true`, and adds differing views to `differing`. Blocks.
    pub(super) fn stream(
        &self,
        journal: &Journal,
        shard: ShardId,
        (stream, length): &(StreamName, u64),
        differing: &mut BTreeSet<String>,
        should_continue: &mut dyn FnMut() -> bool,
    ) -> Result<Verdict, Failure> {
        let kind = stream.aggregate_type();
        let reads = |view: &ChangedView| view.sources.iter().any(|it| it == kind);
        let mut previews = self.previews(|it| reads(it) && !differing.contains(&it.name));
        let (mut replays, mut sequence, mut verdict) = (self.replays(kind), 0, Verdict::default());
        let (mut chunk, mut is_newest) = (FIRST_CHUNK, true);
        while sequence < *length && (replays.is_some() || !previews.is_empty()) {
            let mut records = journal
                .peek_stream(shard, stream, sequence + 1, chunk)
                .map_err(not_ready)?;
            chunk = MAX_CHUNK.min(2 * chunk);
            let read = records.len();
            records.truncate(
                records
                    .iter()
                    .take_while(|it| self.covers(it) && !erasure::is_erased(it))
                    .count(),
            );
            is_newest &= records.len() == read;
            let Some(last) = records.last() else { break };
            // The first chunk has no deadline, so that the new code always runs on some of the stream's events before
            // it is deployed.
            let deadline = self.deadline.as_deref().filter(|_| sequence > 0);
            sequence = last.last_sequence();
            let fold = || match &mut replays {
                Some(replays) => replays.fold(&records, sequence, &mut verdict),
                None => Ok(false),
            };
            let Some(states_differ) = Deadline::enforce(deadline, fold)? else {
                return Ok(verdict);
            };
            if states_differ {
                // A view derived from states also stores each aggregate's full state. If the states differ, the view
                // differs too, even if its visible columns are equal.
                differing.extend(
                    self.views
                        .iter()
                        .filter(|it| it.is_of_state && reads(it))
                        .map(|it| it.name.clone()),
                );
            }
            let records = Vec::from_iter(records.into_iter().map(|it| (shard, it)));
            let apply = || previews.apply(&records, differing);
            if Deadline::enforce(self.deadline.as_deref(), apply)?.is_none() || !should_continue() {
                is_newest &= sequence >= *length;
                break;
            }
        }
        if let Some(replays) = replays.filter(|_| self.tries_newest && is_newest) {
            replays.try_newest(stream.id(), &mut verdict)?;
        }
        Ok(verdict)
    }
}
