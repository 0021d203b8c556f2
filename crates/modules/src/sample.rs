//! Tests new module code (the *candidate*) before it is deployed. Each shard's leader runs it against sampled streams
//! and pending commands.
//!
//! A failure of the candidate counts only if the active version succeeds on the same input. Otherwise one broken stream
//! would block every deployment.

mod findings;
mod imports;
mod pending;
mod presentation;
mod unique;
mod views;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_actors::format::erasure::is_erased;
use phalanx_actors::format::record::Record;
use phalanx_actors::modules::manifest::AggregateManifest;
use phalanx_actors::modules::{RuleError, ScriptError};
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::{Feed as _, FeedCursor, Journal as _, JournalError};
use phalanx_actors::replay::verify::StreamCheck;
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_actors::runtime::types::TypeRegistry;
use phalanx_answers::modules::ReasonCode;
use phalanx_base::util::blocking;
use phalanx_journal::Journal;
use rand::seq::SliceRandom as _;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub(crate) use self::findings::{EventCount, Findings, Survey, undeclared_change};
use self::presentation::PresentCheck;
pub(crate) use self::presentation::Reader;
use super::Modules;
use super::comparison::{Comparison, MAX_FORMER_FIELDS, Verdict, shown};
use super::compatibility;
use super::deadline::Deadline;
use super::error::{LoadError, not_ready};
use super::index::Texts;
use super::loader::Installed;
use super::schemas::{self, fields};
use super::service::INSTALL_TIMEOUT;

/// For this many streams per type, the old and new code's states are also compared record by record.
const DETAILED_STREAMS: usize = 16;
/// How many records at the start of a stream are compared one by one, and have their upcast events validated.
const DETAILED_RECORDS: usize = 256;
/// How long a step that has already started may run past the time budget. A step is a chunk of records, a page of
/// effects or the record-by-record comparison of a stream.
const MAX_OVERRUN: Duration = Duration::from_secs(1);
/// A stream counts as recently written, for sampling, if it occurs in this many of the shard's newest events.
const NEWEST_EVENTS: u64 = 256;
const NEWEST_BYTES: usize = 1 << 20;
/// The maximum number of streams per aggregate type from which the random sample is drawn.
const MAX_LISTED: usize = 8192;
/// Replaying one stream may use at most `1 / STREAM_SHARE` of the time budget for its aggregate type.
const STREAM_SHARE: u32 = 2;
/// If a type has at least this many streams, its event count is estimated from sampled log pages.
const MAX_COUNTED: usize = 1024;
const ESTIMATE_PAGES: u64 = 32;
const ESTIMATE_PAGE_BYTES: usize = 8 << 10;

/// A request to test new module code (the candidate) on one shard, with limits on sample size and time.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Trial {
    /// The name of a deployed module. Nothing reads it, but release 0.6.0 refuses a request without it.
    pub(super) module: String,
    /// The revision that the candidate is based on.
    pub(super) base: u64,
    /// The hash of the candidate's module index.
    pub(super) index: String,
    /// The index, sources and manifests that `base` lacks.
    pub(super) texts: Texts,
    /// The sample size per type.
    pub(super) streams: usize,
    pub(super) time: Duration,
    /// Always set, because release 0.6.0 otherwise replies without a `Survey`.
    pub(super) wants_survey: bool,
    /// For whom to try the `present` function of each aggregate type.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) readers: BTreeMap<String, Vec<Reader>>,
}

impl Modules {
    pub(super) async fn try_on_shard(
        &self,
        term: &Leadership,
        trial: Trial,
    ) -> Result<Findings, Failure> {
        let before = self.wait_for_revision(trial.base, INSTALL_TIMEOUT).await?;
        if before.index.revision != trial.base {
            // Another revision has become active, so the deployment will fail its compare-and-set and start again.
            return Ok(Findings::default());
        }
        let began = Instant::now();
        let end = began + trial.time + MAX_OVERRUN;
        let deadline = Arc::new(Deadline::new(end));
        let loader = self.loader.with_deadline(&deadline);
        let next = loader.load_quietly(&trial.index, &trial.texts, &before)?;
        let before = match before.index.revision {
            0 => Installed::default(),
            _ => loader.load_quietly(&before.sha256, &Texts::new(), &before)?,
        };
        let mut comparison = match self.compare(&before, &next) {
            Err(error @ LoadError::Conflicts(_)) => {
                let detail = format!("on node {}, {error}", self.router.node_id());
                let reasons = vec![ReasonCode::NameTaken.because(detail)];
                return Ok(Findings {
                    reasons,
                    ..Findings::default()
                });
            }
            assembled => assembled?,
        };
        comparison.tries_newest = true;
        comparison.deadline = Some(deadline);
        term.barrier().await?;
        let (journal, shard) = (self.journal.clone(), term.shard());
        // `phalanx dev` deploys each edit, and has no data to protect.
        let checks_former_effects = !self.loader.is_development;
        let run = move || {
            let [active, candidate] = comparison.revisions.each_ref().map(|it| &*it.types);
            let mut sampler = Sampler {
                journal: &journal,
                shard,
                before: &before,
                next: &next,
                active,
                candidate,
                comparison: &comparison,
                deadline: end,
                found: Findings::default(),
                survey: Survey::default(),
            };
            // Check pending commands first. This takes no time unless the deployment changes a command's definition.
            let changed = compatibility::changed_commands(&before, &next);
            let narrowed = sampler.narrowed_types();
            sampler.check_pending(&changed, &narrowed, began + trial.time / 2)?;
            for (_, new) in next
                .aggregates()
                .filter(|(_, it)| before.aggregate(&it.name).is_none())
            {
                sampler.check_unused(&new.name).map_err(not_ready)?;
            }
            for kind in sources_of_views(&next) {
                let count = sampler.count_events(kind).map_err(not_ready)?;
                sampler.survey.events.insert(kind.to_owned(), count);
            }
            let kinds = comparison.kinds();
            for (left, kind) in (1..=kinds.len() as u32).rev().zip(&kinds) {
                let [old, new] = [&before, &next].map(|it| Some(it.aggregate(kind)?.1));
                let streams = sampler.choose(kind, trial.streams).map_err(not_ready)?;
                if checks_former_effects && narrowed.contains(kind) {
                    (sampler.check_former_effects(kind, &streams)).map_err(not_ready)?;
                }
                let manifests = old.zip(new).filter(|_| comparison.has_changed(kind));
                let time = trial.time.saturating_sub(began.elapsed()) / left;
                let present = (trial.readers.get(kind))
                    .and_then(|readers| PresentCheck::new([&before, &next], kind, readers, time));
                sampler.replay(&streams, manifests, present, time)?;
            }
            sampler.check_views(began + trial.time)?;
            Ok(Findings {
                survey: Box::new(sampler.survey),
                ..sampler.found
            })
        };
        blocking::run(|| Journal::on_blocking_thread(run)).await
    }
}

/// The aggregate types that a view rebuild may have to read. This includes the sources of unchanged views, because an
/// earlier deployment may still require them to be rebuilt.
fn sources_of_views(next: &Installed) -> BTreeSet<&str> {
    let sources = next.views().flat_map(|(_, it)| &it.reader.sources);
    sources.map(|it| it.name.as_str()).collect()
}

/// Whether a value looks like the fallback for a missing field, such as the result of `event.name ?? ""`.
fn is_blank(value: &Value) -> bool {
    value.is_null() || value == "" || value == 0 || value.as_array().is_some_and(Vec::is_empty)
}

struct Sampler<'a> {
    journal: &'a Journal,
    shard: ShardId,
    before: &'a Installed,
    next: &'a Installed,
    active: &'a TypeRegistry,
    candidate: &'a TypeRegistry,
    comparison: &'a Comparison,
    deadline: Instant,
    found: Findings,
    survey: Survey,
}

impl Sampler<'_> {
    fn check_unused(&mut self, kind: &str) -> Result<(), JournalError> {
        let streams = self.journal.list_streams(self.shard, kind, "", None, 1)?;
        if !streams.is_empty() {
            let detail = format!(
                "the new aggregate type `{kind}` already has stored events that were written by different code"
            );
            self.found
                .reasons
                .push(ReasonCode::NameTaken.because(detail));
        }
        Ok(())
    }

    fn count_events(&self, kind: &str) -> Result<EventCount, JournalError> {
        let listed = self
            .journal
            .list_streams(self.shard, kind, "", None, MAX_COUNTED)?;
        let mut events: u64 = listed.iter().map(|(_, length)| length).sum();
        let is_estimate = listed.len() == MAX_COUNTED;
        if is_estimate {
            let (stride, mut estimate) = (
                self.journal.committed_position(self.shard) / ESTIMATE_PAGES,
                0,
            );
            for page in 0..ESTIMATE_PAGES {
                let mut cursor = FeedCursor::after(self.shard, page * stride);
                let records = self
                    .journal
                    .read_committed(&mut cursor, ESTIMATE_PAGE_BYTES)?;
                let count = |record: &Record| u64::from(record.event_count);
                let own = records
                    .iter()
                    .filter(|it| it.stream.aggregate_type() == kind);
                estimate += stride * own.map(count).sum::<u64>()
                    / records.iter().map(count).sum::<u64>().max(1);
            }
            events = events.max(estimate);
        }
        Ok(EventCount {
            events,
            is_estimate,
        })
    }

    /// Picks up to `count` streams of type `kind`, alternating between recently written and random ones. Each comes
    /// with its length, or with `u64::MAX` if it was picked as recently written.
    fn choose(&self, kind: &str, count: usize) -> Result<Vec<(StreamName, u64)>, JournalError> {
        let (journal, shard) = (self.journal, self.shard);
        let streams_after = |position| {
            let records =
                journal.read_committed(&mut FeedCursor::after(shard, position), NEWEST_BYTES)?;
            let own = records
                .into_iter()
                .rev()
                .filter(|it| it.stream.aggregate_type() == kind && !is_erased(it));
            Ok::<_, JournalError>(own.map(|it| (it.stream, u64::MAX)))
        };
        let end = journal.committed_position(shard);
        // Streams are listed in id order. Start at a random stream and wrap around, so that the sample is
        // not limited to the lowest ids.
        let start = streams_after(rand::random_range(0..=end))?
            .next()
            .map(|(stream, _)| stream);
        let mut listed = journal.list_streams(shard, kind, "", start.as_ref(), MAX_LISTED)?;
        if start.is_some() {
            listed.extend(journal.list_streams(
                shard,
                kind,
                "",
                None,
                MAX_LISTED - listed.len(),
            )?);
        }
        listed.shuffle(&mut rand::rng());
        let (mut newest, mut listed) = (
            streams_after(end.saturating_sub(NEWEST_EVENTS))?,
            listed.into_iter(),
        );
        let (mut chosen, mut seen) = (Vec::new(), BTreeSet::new());
        while chosen.len() < count {
            let mut is_new = |(stream, _): &(StreamName, u64)| seen.insert(stream.clone());
            match [newest.find(&mut is_new), listed.find(&mut is_new)] {
                [None, None] => break,
                pair => chosen.extend(pair.into_iter().flatten()),
            }
        }
        chosen.truncate(count);
        Ok(chosen)
    }

    /// Replays `streams` under the active and the new code for about `time`, and records the differences. `manifests`
    /// holds the aggregate type's active and new manifest, or is `None` if the type's code does not change.
    fn replay(
        &mut self,
        streams: &[(StreamName, u64)],
        manifests: Option<(&AggregateManifest, &AggregateManifest)>,
        mut present: Option<PresentCheck<'_>>,
        time: Duration,
    ) -> Result<(), Failure> {
        let end = Instant::now() + time;
        for (index, listed) in streams.iter().enumerate() {
            let share = if index + 1 == streams.len() {
                1
            } else {
                STREAM_SHARE
            };
            let (stream, until) = (&listed.0, end.min(Instant::now() + time / share));
            let should_continue = &mut || Instant::now() < until;
            let mut verdict = self.comparison.stream(
                self.journal,
                self.shard,
                listed,
                &mut self.found.views,
                should_continue,
            )?;
            if let Some((old, new)) = manifests {
                self.found.sampled += 1;
                let values = &verdict.unique_values;
                self.survey.unique.record((old, new), stream, &values[1]);
                self.survey.vanished.record(new, stream.id(), values);
                if let (Some(check), Some(states)) = (&mut present, &verdict.newest_states) {
                    self.check_present(check, stream, states)?;
                }
                if let Some(states) = verdict.newest_states.as_ref().filter(|[a, b]| a != b) {
                    self.check_state(stream, states)?;
                }
                let is_detailed = index < DETAILED_STREAMS;
                let has_new_upcaster = compatibility::changed_upcasters(old, new).next().is_some();
                if is_detailed || has_new_upcaster {
                    let records = self
                        .journal
                        .read_stream(self.shard, stream, 1, DETAILED_RECORDS)
                        .map_err(not_ready)?;
                    self.check_upcasts(new, &records)?;
                    // The record-by-record comparison is slow. Skip it if the replay above has already found
                    // a changed or removed field.
                    if is_detailed && verdict.changes.counts(&new.name, None).only_adds() {
                        self.comparison
                            .compare_first_records(&records, &mut verdict)?;
                    }
                }
                self.record_verdict(stream, verdict, end.min(Instant::now() + time / share))?;
            }
            if Instant::now() > end || self.survey.refusals.contains_key(stream.aggregate_type()) {
                break;
            }
        }
        Ok(())
    }

    /// Compares a state that the new code changes with its schema. Commands would not notice such a violation.
    fn check_state(&mut self, stream: &StreamName, states: &[Value; 2]) -> Result<(), Failure> {
        let kind = stream.aggregate_type();
        let module = (self.next.aggregate(kind)).and_then(|(owner, _)| self.next.module(owner));
        let violation = match module.map(|it| it.added_violation(kind, states)) {
            Some(Err(error @ ScriptError::Unavailable(_))) => return Err(not_ready(error)),
            Some(Err(error)) => error.to_string(),
            Some(Ok(Some(violation))) => violation,
            Some(Ok(None)) | None => return Ok(()),
        };
        let loss = ReasonCode::ReplayDiverged.because(format!(
            "the new code gives {stream} a state that violates its schema at {violation}; correct `evolve`"
        ));
        self.survey.record_loss(format!("{kind} state"), loss);
        Ok(())
    }

    fn record_verdict(
        &mut self,
        stream: &StreamName,
        verdict: Verdict,
        until: Instant,
    ) -> Result<(), Failure> {
        let kind = stream.aggregate_type();
        if let Some((sequence, reason)) = verdict.failure {
            self.refuse_replay(
                kind,
                format!("{stream} cannot be replayed by the new code: applying event {sequence} failed: {reason}"),
            );
            return Ok(());
        }
        if let Some(reason) = verdict.unique_failure {
            self.refuse_replay(
                kind,
                format!("`unique` fails on the state of {stream}: {reason}"),
            );
        }
        if let Some(failure) = verdict.shared_failure {
            let warning = format!(
                "{stream} cannot be replayed by either the active or the new module version: {failure}"
            );
            self.survey.warnings.insert(kind.to_owned(), warning);
        }
        let states = verdict.changes.counts(kind, Some(stream.id()));
        if let Some(sequence) = verdict.differs_at
            && !self.comparison.expects(&states)
            && !self.survey.undeclared.contains(kind)
            && (states.only_adds() || !self.restores_recorded(stream, sequence, until)?)
        {
            self.survey.undeclared.insert(kind.to_owned());
        }
        states.add_to(&mut self.survey.states);
        let former = self.survey.former.entry(kind.to_owned()).or_default();
        if former.len() < MAX_FORMER_FIELDS {
            former.extend(verdict.changes.former);
        }
        Ok(())
    }

    fn refuse_replay(&mut self, kind: &str, detail: String) {
        let reason = ReasonCode::ReplayDiverged.because(detail);
        self.survey
            .refusals
            .entry(kind.to_owned())
            .or_insert(reason);
    }

    /// Upcasts a record's events, and returns their sequence numbers, names and data. Returns no events if upcasting
    /// fails, because the replay reports that failure.
    fn events(
        &self,
        types: &TypeRegistry,
        record: &Record,
    ) -> Result<Vec<(u64, String, Value)>, Failure> {
        let events = match types.read_events(self.shard, record) {
            Err(RuleError::Unavailable(reason)) => return Err(not_ready(reason)),
            events => events.unwrap_or_default(),
        };
        let parsed = events.iter().filter_map(|it| {
            let data: Value = serde_json::from_str(it.data.get()).ok()?;
            Some((it.sequence_number, it.event_type.to_string(), data))
        });
        Ok(parsed.collect())
    }

    /// Checks upcast events against their schemas, and looks for values that the new upcasters lose or change. A replay
    /// alone would not reveal a mistyped or omitted field in an upcaster.
    fn check_upcasts(
        &mut self,
        aggregate: &AggregateManifest,
        records: &[Record],
    ) -> Result<(), Failure> {
        let kind = &aggregate.name;
        if aggregate.events.iter().all(|it| it.version == 1) {
            return Ok(());
        }
        for record in records {
            let stream = &record.stream;
            let (before, after) = (
                self.events(self.active, record)?,
                self.events(self.candidate, record)?,
            );
            for (at, (sequence, name, data)) in after.iter().enumerate() {
                let Some(declared) = aggregate.event(name).filter(|it| it.version > 1) else {
                    continue;
                };
                if let Some(misfit) = schemas::misfit(&declared.schema, data) {
                    self.refuse_replay(kind, format!(
                        "event {sequence} of {stream} does not match the schema of `{name}` after upcasting: {misfit}"
                    ));
                    return Ok(());
                }
                let Some((.., former)) = before
                    .get(at)
                    .filter(|it| it.0 == *sequence && it.1 == *name && it.2 != *data)
                else {
                    continue;
                };
                let active = self
                    .before
                    .aggregate(kind)
                    .and_then(|(_, it)| it.event(name));
                // A new event version is expected to change the data. A change within the same version
                // may be a typo in the upcaster.
                let is_edit = active.is_some_and(|it| it.version == declared.version);
                for path in fields::all(&declared.schema).into_keys() {
                    let pointer = path.replace('*', "0");
                    let both = former.pointer(&pointer).zip(data.pointer(&pointer));
                    let edited =
                        both.filter(|(old, new)| is_edit && old != new && !new.is_object());
                    let is_lost = (fields::is_set(former, &path) && !fields::is_set(data, &path))
                        || edited.is_some_and(|(old, new)| is_blank(new) && !is_blank(old));
                    if !is_lost {
                        if let Some((old, new)) = edited {
                            let subject = format!(
                                "the new upcaster changes the value of `{path}` in stored `{name}` \
                                events"
                            );
                            let warning = format!(
                                "{subject}, for example in event {sequence} of {stream}: {} -> {}",
                                shown(old),
                                shown(new)
                            );
                            self.survey
                                .warnings
                                .entry(format!("{kind} {subject}"))
                                .or_insert(warning);
                        }
                        continue;
                    }
                    let loss = compatibility::lost_in_upcast(kind, name, &path);
                    self.survey
                        .record_loss(loss.clone(), ReasonCode::SchemaChanged.because(loss));
                    break;
                }
            }
            if Instant::now() > self.deadline {
                break;
            }
        }
        Ok(())
    }

    /// Verifies a stream's recorded state hashes. The time limit is `self.deadline` for the first `DETAILED_RECORDS`
    /// records, and `until` after that.
    fn verify(
        &self,
        types: &TypeRegistry,
        stream: &StreamName,
        until: Instant,
    ) -> Result<StreamCheck, Failure> {
        let check = types.verify_until(self.journal, self.shard, stream, &|records| {
            Instant::now()
                >= if records < DETAILED_RECORDS as u64 {
                    self.deadline
                } else {
                    until
                }
        });
        Ok(check.transpose().map_err(not_ready)?.unwrap_or_default())
    }

    /// Whether the new code fixes a replay bug: it reproduces the stream's recorded state hashes at least up to
    /// `sequence`, while the active version does not reproduce them.
    fn restores_recorded(
        &self,
        stream: &StreamName,
        sequence: u64,
        until: Instant,
    ) -> Result<bool, Failure> {
        let check = self.verify(self.candidate, stream, until)?;
        Ok(check.divergence.is_none()
            && check.events >= sequence
            && self
                .verify(self.active, stream, until)?
                .divergence
                .is_some())
    }
}
