//! Builds a deployment plan from the shards' check results, and decides which changes need the deployer's consent.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_actors::modules::manifest::AggregateManifest;
use phalanx_answers::modules::plan::{AffectedModule, DeploymentPlan, PlannedRebuild};
use phalanx_answers::modules::{Reason, ReasonCode};
use serde_json::Value;

use super::Deployment;
use crate::comparison::{Changes, Identifiers};
use crate::compatibility::ACCEPT_LOSS;
use crate::index::Index;
use crate::loader::Installed;
use crate::sample::{EventCount, Survey, undeclared_change};
use crate::schemas::fields;

/// Decides whether a new module version may be deployed, using the results of the checks on all shards.
#[derive(Debug)]
pub(super) struct Reviewer<'a> {
    pub(super) before: &'a Installed,
    pub(super) next: &'a Installed,
    pub(super) deployment: &'a Deployment,
    /// `phalanx dev` deploys each edit, and has no data to protect.
    pub(super) is_development: bool,
}

#[derive(Debug, Default)]
pub(super) struct Review {
    pub(super) plan: DeploymentPlan,
    pub(super) reasons: Vec<Reason>,
    pub(super) warnings: Vec<String>,
    /// Warnings of fields that callers newly see, and of removed protections. They are kept apart, so that a shortened
    /// list of warnings has them.
    pub(super) exposures: Vec<String>,
}

impl Reviewer<'_> {
    /// Turns `survey`, the result of checking the new code against each shard's data, into the deployment's plan,
    /// warnings and reasons for refusal. `unprotected` describes the protections that the definitions lose.
    ///
    /// `index` is the proposed module index, including view rebuilds. If a module only adds state fields, this marks it
    /// in `index` so that its states are recomputed from their events.
    pub(super) fn review(
        &self,
        mut survey: Survey,
        mut unprotected: Vec<String>,
        index: &mut Index,
    ) -> Review {
        let accepts_loss = self.deployment.options.accept_loss;
        survey.judge_vanished_values(self.next);
        // The failure of another module's view may quote that module's data.
        let is_hidden = |view: &str| self.deployment.hides_view(self.next, view);
        (survey.warnings)
            .retain(|subject, _| !subject.strip_prefix("view ").is_some_and(is_hidden));
        let mut review = Review {
            exposures: survey.exposures.warnings(),
            ..Review::default()
        };
        unprotected.extend(survey.revealed.descriptions());
        for detail in unprotected {
            match accepts_loss || self.is_development {
                true => review.exposures.push(detail),
                false => review.reasons.push(
                    ReasonCode::ProtectionRemoved
                        .because(format!("{detail}; if that is intended, {ACCEPT_LOSS}")),
                ),
            }
        }
        review.reasons.extend(survey.refusals.into_values());
        review
            .warnings
            .extend(survey.unique.warnings(self.before, self.next));
        review.warnings.extend(survey.warnings.into_values());
        for (owner, new) in self.next.aggregates() {
            let kind = &new.name;
            let is_deployed = self.next.is_deployed(owner);
            let Some((former_owner, old)) = self.before.aggregate(kind).filter(|_| is_deployed)
            else {
                continue;
            };
            if let Some(states) = survey
                .states
                .iter_mut()
                .find(|it| it.aggregate_type == *kind && it.changed > 0)
            {
                let words = Identifiers::of(&[(self.before, former_owner), (self.next, owner)]);
                let mut former = declared_fields(old, new, &words);
                former.extend(survey.former.remove(kind).unwrap_or_default());
                states.reclassify(&former);
                if survey.undeclared.contains(kind) {
                    match states.only_adds() {
                        true => refold_for_additions(index, owner),
                        false => review.reasons.push(undeclared_change(states)),
                    }
                }
                review.plan.states.push(states.clone());
            }
        }
        for loss in survey.losses.into_values() {
            match accepts_loss {
                true => review.warnings.push(loss.detail),
                false => review
                    .reasons
                    .push(loss.code.because(format!("{loss}, or {ACCEPT_LOSS}"))),
            }
        }
        let rebuilds = self.rebuilds(index, &survey.events).into_iter();
        let (shown, hidden): (Vec<_>, Vec<_>) =
            rebuilds.partition(|it| self.deployment.may_deploy(&it.module));
        review.plan.modules = self.affected_modules(&hidden);
        review.plan.views = shown;
        review.plan.pending = survey.pending;
        review
    }

    /// `hidden` has the rebuilds that the plan does not describe.
    fn affected_modules(&self, hidden: &[PlannedRebuild]) -> Vec<AffectedModule> {
        let mut affected = Vec::new();
        for (name, manifest) in self.next.manifests() {
            let mut note = |detail: &str| {
                affected.push(AffectedModule {
                    name: name.to_owned(),
                    detail: detail.to_owned(),
                });
            };
            if manifest.is_unbounded() && !self.next.is_deployed(name) {
                note(
                    "is from an earlier release and has no imports, so only the events that it handles are protected",
                );
            }
            if hidden.iter().any(|it| it.module == name) {
                note("has a view that is rebuilt");
            }
        }
        affected
    }

    fn rebuilds(
        &self,
        index: &Index,
        events: &BTreeMap<String, EventCount>,
    ) -> Vec<PlannedRebuild> {
        let rebuilds = self.next.views().filter_map(|(module, new)| {
            let name = &new.reader.name;
            let (_, old) = self
                .before
                .views()
                .find(|(_, it)| it.reader.name == *name)?;
            let counts = Vec::from_iter(new.reader.sources.iter().map(|it| events.get(&it.name)));
            let is_rebuilt =
                index.view_version(name).version != self.before.index.view_version(name).version;
            is_rebuilt.then(|| PlannedRebuild {
                name: name.clone(),
                module: module.to_owned(),
                events: counts.iter().flatten().map(|it| it.events).sum(),
                estimated: counts
                    .iter()
                    .any(|count| count.is_none_or(|it| it.is_estimate)),
                stops_at: old
                    .reader
                    .sources
                    .iter()
                    .flat_map(|it| self.new_events(&it.name))
                    .collect(),
            })
        });
        rebuilds.collect()
    }

    /// The events of the aggregate type `kind` that the new code may store and the active code cannot read.
    fn new_events(&self, kind: &str) -> Vec<String> {
        let (Some((_, old)), Some((_, new))) =
            (self.before.aggregate(kind), self.next.aggregate(kind))
        else {
            return Vec::new();
        };
        let events = new.events.iter().filter(|event| {
            !event.is_retired
                && old
                    .event(&event.name)
                    .is_none_or(|it| it.version < event.version)
        });
        events.map(|it| format!("{kind}/{}", it.name)).collect()
    }
}

/// The field paths that the old version's initial state and state schema show.
fn declared_fields(
    old: &AggregateManifest,
    new: &AggregateManifest,
    words: &Identifiers,
) -> BTreeSet<String> {
    let [before, after] =
        [old, new].map(|it| serde_json::from_str::<Value>(&it.initial).unwrap_or_default());
    let mut initial = Changes::default();
    initial.compare(words, 0, &before, &after);
    initial.former.extend(fields::all(&old.state).into_keys());
    initial.former
}

/// Forces a replay of the module's states from their events, because existing snapshots lack the new fields. The
/// background check after the deployment still reports any other change to the states.
fn refold_for_additions(index: &mut Index, module: &str) {
    if let Some(entry) = index.modules.get_mut(module) {
        entry.declared_refold = entry.declared_refold.or(entry.refolded).or(Some(0));
        entry.refold();
    }
}
