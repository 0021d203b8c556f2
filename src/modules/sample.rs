//! Tries a candidate on a shard's leader: on a sample of its streams, and on the commands that wait there.
//!
//! Only what the active version still handles counts against a candidate, so that one broken stream cannot
//! block every deployment.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use phalanx_actors::Aggregate as _;
use phalanx_actors::format::effects::{JsonCommand, PendingEffect};
use phalanx_actors::modules::Revision;
use phalanx_actors::modules::manifest::{AggregateManifest, Manifest};
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::history::RecordedEvent;
use phalanx_actors::replay::ports::{Journal as _, JournalError};
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_actors::runtime::types::TypeRegistry;
use phalanx_base::util::blocking;
use phalanx_cluster::effects::schedule::{self, Schedule};
use phalanx_journal::{EffectRange, Journal};
use serde::{Deserialize, Serialize};

use super::Modules;
use super::compatibility::{self, Reason, ReasonCode};
use super::error::LoadError;
use super::index::Texts;
use super::schemas;
use super::service::INSTALL_TIMEOUT;

/// Reasons and warnings that one shard reports.
const MAX_FINDINGS: usize = 3;
const PAGE_EFFECTS: usize = 512;
/// The first records of a stream, whose upcast events are compared with their schemas.
const UPCAST_RECORDS: usize = 256;
/// The streams of a type that pass through both versions of each view, and their first records.
const PREVIEWED_STREAMS: usize = 16;
const PREVIEWED_RECORDS: usize = 16;

/// A candidate, and how far to try it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Trial {
    pub(super) module: String,
    /// The revision that it follows.
    pub(super) base: u64,
    /// The hash of its index.
    pub(super) index: String,
    /// The texts that `base` lacks.
    pub(super) texts: Texts,
    /// Of each type.
    pub(super) streams: usize,
    pub(super) time: Duration,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Findings {
    pub(super) sampled: u64,
    pub(super) reasons: Vec<Reason>,
    pub(super) warnings: Vec<String>,
}

impl Modules {
    pub(super) async fn try_on_shard(
        &self,
        term: &Leadership,
        trial: Trial,
    ) -> Result<Findings, Failure> {
        let before = self.reach(trial.base, INSTALL_TIMEOUT).await?;
        if before.index.revision != trial.base {
            // The deployment will lose its compare-and-set, and try again.
            return Ok(Findings::default());
        }
        let next = self.loader.load(&trial.index, &trial.texts, &before)?;
        let revision = match next.assemble(self.model.revisions()) {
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
        term.barrier().await?;
        let (journal, model, shard) = (self.journal.clone(), self.model.clone(), term.shard());
        let run = move || {
            let none = Manifest::default();
            let [old, new] = [&*before, &next]
                .map(|it| it.module(&trial.module).map_or(&none, |it| it.manifest()));
            let (types, active) = (model.current_types(), model.revisions().current());
            let mut sampler = Sampler {
                journal: &journal,
                shard,
                active: &types,
                candidate: &revision.types,
                revisions: active.as_deref().map(|active| [active, &revision]),
                found: Findings::default(),
            };
            let [built, to_build] = [&*before, &next].map(|it| it.index.view_versions());
            let mut views: Vec<&str> = new.views.iter().map(|it| it.reader.name.as_str()).collect();
            views.retain(|view| built.get(*view) == to_build.get(*view));
            // The commands come first: they take time only if one has changed.
            let began = Instant::now();
            sampler.check_pending(&changed_commands(old, new), began + trial.time / 2)?;
            for (left, aggregate) in (1..=new.aggregates.len() as u32).rev().zip(&new.aggregates) {
                let until = Instant::now() + trial.time.saturating_sub(began.elapsed()) / left;
                let kind = &aggregate.name;
                if old.aggregate(kind).is_none() {
                    sampler.check_unused(kind)?;
                    continue;
                }
                let is_complete = sampler.replay(aggregate, &mut views, trial.streams, until)?;
                if !is_complete && compatibility::may_fold_differently(old, new, kind) {
                    sampler.found.warnings.push(format!(
                        "an `evolve` or upcaster of `{kind}` has changed, and only a sample was replayed; if stored \
                         events now give other states, raise `stateVersion`, or snapshots keep the former ones. \
                         `phalanx verify --module` replays all"
                    ));
                }
            }
            Ok(sampler.found)
        };
        let found: Result<_, JournalError> =
            blocking::run(|| Journal::on_blocking_thread(run)).await;
        found.map_err(|error| Failure::new(FailureKind::NotReady, error.to_string()))
    }
}

/// The commands of `old` that `new` lacks or describes differently, by type and name.
fn changed_commands<'a>(old: &'a Manifest, new: &Manifest) -> BTreeSet<(&'a str, &'a str)> {
    let mut changed = BTreeSet::new();
    for aggregate in &old.aggregates {
        for command in &aggregate.commands {
            let next = new
                .aggregate(&aggregate.name)
                .and_then(|it| it.command(&command.name));
            if next.is_none_or(|next| next.schema != command.schema) {
                changed.insert((aggregate.name.as_str(), command.name.as_str()));
            }
        }
    }
    changed
}

struct Sampler<'a> {
    journal: &'a Journal,
    shard: ShardId,
    active: &'a TypeRegistry,
    candidate: &'a TypeRegistry,
    /// The active one and the candidate.
    revisions: Option<[&'a Revision; 2]>,
    found: Findings,
}

impl Sampler<'_> {
    fn check_unused(&mut self, kind: &str) -> Result<(), JournalError> {
        if let Some((stream, _)) = self
            .journal
            .list_streams(self.shard, kind, "", None, 1)?
            .pop()
        {
            let detail =
                format!("other code has stored events of the type `{kind}`, as in {stream}");
            self.found
                .reasons
                .push(ReasonCode::NameTaken.because(detail));
        }
        Ok(())
    }

    /// Returns whether it has replayed every stream of the type. `views` are those that are not rebuilt.
    fn replay(
        &mut self,
        aggregate: &AggregateManifest,
        views: &mut Vec<&str>,
        count: usize,
        until: Instant,
    ) -> Result<bool, JournalError> {
        let is_late = || Instant::now() > until;
        let streams =
            (self.journal).list_streams(self.shard, &aggregate.name, "", None, count + 1)?;
        for (index, (stream, _)) in streams.iter().take(count).enumerate() {
            self.found.sampled += 1;
            self.check_upcasts(aggregate, stream)?;
            if index < PREVIEWED_STREAMS {
                self.compare_views(views, stream)?;
            }
            if let Some((sequence, detail)) = self.misreading(self.candidate, stream, &is_late)? {
                // It gets as long again, since it has as far to go.
                let until = Instant::now() + until.elapsed().max(Duration::from_secs(1));
                let before = self.misreading(self.active, stream, &|| Instant::now() > until)?;
                match before.is_some_and(|(earlier, _)| earlier == sequence) {
                    true if self.found.warnings.len() >= MAX_FINDINGS => {}
                    true => self
                        .found
                        .warnings
                        .push(format!("as with the active version, {detail}")),
                    false => self
                        .found
                        .reasons
                        .push(ReasonCode::ReplayDiverged.because(detail)),
                }
            }
            if is_late() || self.found.reasons.len() >= MAX_FINDINGS {
                return Ok(false);
            }
        }
        Ok(streams.len() <= count)
    }

    /// The events of a stream's first records, as these types read them. A failure ends them; the replay reports it.
    fn first_events(
        &self,
        types: &TypeRegistry,
        stream: &StreamName,
        records: usize,
    ) -> Result<Vec<RecordedEvent>, JournalError> {
        let records = self.journal.read_stream(self.shard, stream, 1, records)?;
        let events = records
            .iter()
            .map_while(|it| types.events(self.shard, it).ok());
        Ok(events.flatten().collect())
    }

    /// A fold does not validate, so an upcaster's typo would pass unnoticed.
    fn check_upcasts(
        &mut self,
        aggregate: &AggregateManifest,
        stream: &StreamName,
    ) -> Result<(), JournalError> {
        if aggregate.events.iter().all(|it| it.version == 1) {
            return Ok(());
        }
        let events = self.first_events(self.candidate, stream, UPCAST_RECORDS)?;
        let reason = events.iter().find_map(|event| {
            let (name, sequence) = (&event.event_type, event.sequence_number);
            let declared = aggregate.event(name).filter(|it| it.version > 1)?;
            let data = serde_json::from_str(event.data.get()).ok()?;
            let misfit = schemas::misfit(&declared.schema, &data)?;
            Some(ReasonCode::ReplayDiverged.because(format!(
                "event {sequence} of {stream} does not fit the schema of `{name}` after its `upcast`: {misfit}"
            )))
        });
        self.found.reasons.extend(reason);
        Ok(())
    }

    /// Finds changes in what handlers call, which their own text does not show. A view that differs leaves `views`.
    fn compare_views(
        &mut self,
        views: &mut Vec<&str>,
        stream: &StreamName,
    ) -> Result<(), JournalError> {
        let Some([active, candidate]) = self.revisions.filter(|_| !views.is_empty()) else {
            return Ok(());
        };
        let before = self.first_events(&active.types, stream, PREVIEWED_RECORDS)?;
        let after = self.first_events(&candidate.types, stream, PREVIEWED_RECORDS)?;
        let differing = views.extract_if(.., |view| {
            active.preview(view, stream, &before) != candidate.preview(view, stream, &after)
        });
        self.found
            .warnings
            .extend(differing.map(compatibility::stale_rows));
        Ok(())
    }

    /// Where these types fail to replay a stream to its recorded states, and how.
    fn misreading(
        &self,
        types: &TypeRegistry,
        stream: &StreamName,
        is_late: &dyn Fn() -> bool,
    ) -> Result<Option<(u64, String)>, JournalError> {
        let check = types.verify_until(self.journal, self.shard, stream, is_late);
        let check = check.transpose()?.unwrap_or_default();
        if let Some(failure) = check.failure {
            return Ok(Some((
                check.events + 1,
                format!("{stream} does not replay: {failure}"),
            )));
        }
        Ok(check.divergence.map(|it| {
            let detail = format!(
                "{stream} replays to another state than was recorded after event {} ({}); raise `stateVersion` if \
                 that is intended",
                it.sequence_number,
                it.event_types.last().map_or("", String::as_str),
            );
            (it.sequence_number, detail)
        }))
    }

    fn check_pending(
        &mut self,
        changed: &BTreeSet<(&str, &str)>,
        until: Instant,
    ) -> Result<(), JournalError> {
        if changed.is_empty() {
            return Ok(());
        }
        for mut range in [
            EffectRange::pending(self.shard),
            EffectRange::parked(self.shard),
        ] {
            loop {
                let page = self.journal.effects(&range, PAGE_EFFECTS, |_| false)?;
                for effect in &page.effects {
                    self.check_effect(effect, changed)?;
                }
                let Some(next) = page
                    .next
                    .filter(|_| page.has_more && self.found.reasons.is_empty())
                else {
                    break;
                };
                if Instant::now() > until {
                    let shard = self.shard;
                    let warning =
                        format!("shard {shard} has more timers and effects than could be checked");
                    self.found.warnings.push(warning);
                    return Ok(());
                }
                range = range.starting_at(&next);
            }
        }
        Ok(())
    }

    fn check_effect(
        &mut self,
        effect: &PendingEffect,
        changed: &BTreeSet<(&str, &str)>,
    ) -> Result<(), JournalError> {
        let (source, delivery) = (&effect.id.source, &effect.delivery);
        let mut commands = vec![(delivery.target.clone(), delivery.command.clone())];
        commands.extend(
            delivery
                .sample_replies(None)
                .into_iter()
                .map(|reply| (source.clone(), reply)),
        );
        if delivery.timer.is_some() && source.aggregate_type() == Schedule::TYPE {
            commands.extend(schedule::command_of(self.journal, self.shard, source)?);
        }
        for (target, JsonCommand { name, body }) in commands {
            let kind = target.aggregate_type();
            let check =
                |types: &TypeRegistry| types.check_command(kind, &name, body.as_bytes(), true);
            if changed.contains(&(kind, &name))
                && self.found.reasons.len() < MAX_FINDINGS
                && let Err(failure) = check(self.candidate)
                && check(self.active).is_ok()
            {
                let what = if delivery.timer.is_some() {
                    "timer"
                } else {
                    "effect"
                };
                self.found.reasons.push(ReasonCode::PendingCommand.because(format!(
                    "the {what} {} has yet to send `{name}` to {target}, which this version would refuse: {}",
                    effect.id, failure.detail
                )));
            }
        }
        Ok(())
    }
}
