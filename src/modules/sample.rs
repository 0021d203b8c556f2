//! Tries a candidate on a shard's leader: on a sample of its streams, and on the commands that wait there.
//!
//! Only what the active version still handles counts against a candidate, so that one broken stream cannot
//! block every deployment.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use phalanx_actors::Aggregate as _;
use phalanx_actors::format::effects::{JsonCommand, PendingEffect};
use phalanx_actors::modules::manifest::Manifest;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::JournalError;
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_actors::runtime::types::TypeRegistry;
use serde::{Deserialize, Serialize};

use super::Modules;
use super::compatibility::{Reason, ReasonCode};
use super::error::LoadError;
use super::index::Texts;
use super::service::INSTALL_TIMEOUT;
use crate::cluster::effects::schedule::{self, Schedule};
use crate::journal::{EffectRange, Journal};
use crate::util::blocking;

/// Reasons and warnings that one shard reports.
const MAX_FINDINGS: usize = 3;
const PAGE_EFFECTS: usize = 512;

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
            let mut sampler = Sampler {
                journal: &journal,
                shard,
                active: model.types(),
                candidate: &revision.types,
                found: Findings::default(),
            };
            // The commands come first: they take time only if one has changed.
            let began = Instant::now();
            sampler.check_pending(&changed_commands(old, new), began + trial.time / 2)?;
            for (left, aggregate) in (1..=new.aggregates.len() as u32).rev().zip(&new.aggregates) {
                let until = Instant::now() + trial.time.saturating_sub(began.elapsed()) / left;
                match old.aggregate(&aggregate.name) {
                    Some(_) => sampler.replay(&aggregate.name, trial.streams, until)?,
                    None => sampler.check_unused(&aggregate.name)?,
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

    fn replay(&mut self, kind: &str, count: usize, until: Instant) -> Result<(), JournalError> {
        let is_late = || Instant::now() > until;
        for (stream, _) in self
            .journal
            .list_streams(self.shard, kind, "", None, count)?
        {
            self.found.sampled += 1;
            if let Some((sequence, detail)) = self.misreading(self.candidate, &stream, &is_late)? {
                // It gets as long again, since it has as far to go.
                let until = Instant::now() + until.elapsed().max(Duration::from_secs(1));
                let before = self.misreading(self.active, &stream, &|| Instant::now() > until)?;
                match before.is_some_and(|(earlier, _)| earlier == sequence) {
                    true => self
                        .found
                        .warnings
                        .push(format!("as with the active version, {detail}")),
                    false => self
                        .found
                        .reasons
                        .push(ReasonCode::ReplayDiverged.because(detail)),
                }
                self.found.warnings.truncate(MAX_FINDINGS);
            }
            if is_late() || self.found.reasons.len() >= MAX_FINDINGS {
                break;
            }
        }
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
