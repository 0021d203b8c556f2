//! Builds a deployment plan from the shards' check results, and decides which changes need the deployer's consent.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_actors::modules::manifest::{AggregateManifest, Manifest};
use serde_json::Value;

use crate::comparison::{Changes, Identifiers};
use crate::compatibility::{self, ACCEPT_LOSS, Reason, ReasonCode};
use crate::index::Index;
use crate::loader::Installed;
use crate::plan::{AffectedModule, DeploymentPlan, PlannedRebuild, StateChangeKind};
use crate::sample::{EventCount, Survey, undeclared_change};
use crate::schemas::fields;

/// Decides whether a new module version may be deployed, using the results of the checks on all shards.
#[derive(Debug)]
pub(super) struct Reviewer<'a> {
    pub(super) before: &'a Installed,
    pub(super) next: &'a Installed,
    pub(super) accepts_loss: bool,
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
        survey.judge_vanished_values(self.next);
        let mut review = Review {
            exposures: survey.exposures.warnings(),
            ..Review::default()
        };
        unprotected.extend(survey.revealed.descriptions());
        for detail in unprotected {
            match self.accepts_loss || self.is_development {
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
        let mut losses = Vec::from_iter(survey.losses.into_values());
        for (owner, new) in self.next.aggregates() {
            let kind = &new.name;
            let is_deployed = self.next.entry(owner).revision == self.next.index.revision;
            let Some((former_owner, old)) = self.before.aggregate(kind).filter(|_| is_deployed)
            else {
                continue;
            };
            let words = Identifiers::of(&[(self.before, former_owner), (self.next, owner)]);
            let (mut former, mut changed) = declared_changes(old, new, &words);
            if let Some(states) = survey
                .states
                .iter_mut()
                .find(|it| it.aggregate_type == *kind && it.changed > 0)
            {
                former.extend(survey.former.remove(kind).unwrap_or_default());
                states.reclassify(&former);
                for field in states
                    .fields
                    .iter()
                    .filter(|it| it.change != StateChangeKind::Added)
                {
                    *changed.entry(field.path.clone()).or_default() |= field.change.is_loss();
                }
                if survey.undeclared.contains(kind) {
                    match states.only_adds() {
                        true => refold_for_additions(index, owner),
                        false => review.reasons.push(undeclared_change(states)),
                    }
                }
                review.plan.states.push(states.clone());
            }
            losses.extend(self.find_affected_readers(kind, &changed, &mut review.plan.modules));
        }
        for loss in losses {
            match self.accepts_loss {
                true => review.warnings.push(loss.detail),
                false => review
                    .reasons
                    .push(loss.code.because(format!("{loss}, or {ACCEPT_LOSS}"))),
            }
        }
        for (kind, command) in compatibility::changed_commands(self.before, self.next) {
            let senders = compatibility::senders(self.next, kind, command);
            review
                .plan
                .modules
                .extend(senders.map(|name| AffectedModule {
                    name: name.clone(),
                    detail: compatibility::seems_to_send(kind, command),
                }));
        }
        review.plan.views = self.rebuilds(index, &survey.events);
        review.plan.pending = survey.pending;
        review
    }

    /// Adds the other modules that read changed state fields to `affected`. Returns a reason to refuse the deployment
    /// for each such field that is removed or changes type.
    fn find_affected_readers(
        &self,
        kind: &str,
        changed: &ChangedFields,
        affected: &mut Vec<AffectedModule>,
    ) -> Vec<Reason> {
        let mut losses = Vec::new();
        for (name, manifest) in self.next.manifests() {
            let words = Identifiers::of(&[(self.next, name)]);
            let is_deployed = self.next.entry(name).revision == self.next.index.revision;
            if changed.is_empty() || is_deployed || !gets_state(manifest, kind, &words) {
                continue;
            }
            for (path, is_lost) in changed.iter().filter(|(path, _)| words.has_field(path)) {
                let detail = format!("seems to read `{path}` of the state of `{kind}`");
                if *is_lost {
                    losses.push(ReasonCode::InUse.because(format!(
                        "the module `{name}` {detail}, which this version removes or changes to a different type; adapt \
                         that module and deploy both in one command"
                    )));
                }
                affected.push(AffectedModule {
                    name: name.to_owned(),
                    detail,
                });
            }
        }
        losses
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

/// Maps each changed field's path to whether the field is removed or changes type.
type ChangedFields = BTreeMap<String, bool>;

/// Compares two versions of an aggregate type using only their initial states and state schemas. Returns the old
/// state's field paths, and the fields that are removed or change type.
fn declared_changes(
    old: &AggregateManifest,
    new: &AggregateManifest,
    words: &Identifiers,
) -> (BTreeSet<String>, ChangedFields) {
    let [before, after] =
        [old, new].map(|it| serde_json::from_str::<Value>(&it.initial).unwrap_or_default());
    let mut initial = Changes::default();
    initial.compare(words, 0, &before, &after);
    let lost = (initial.counts(&new.name, None).fields.into_iter())
        .filter(|it| it.change.is_loss())
        .map(|it| it.path)
        .chain(fields::removed(&old.state, &new.state))
        .chain(fields::retyped(&old.state, &new.state));
    initial.former.extend(fields::all(&old.state).into_keys());
    (initial.former, lost.map(|path| (path, true)).collect())
}

/// Whether a module's views, publications or transactions may receive the state of aggregates of type `kind`.
fn gets_state(manifest: &Manifest, kind: &str, words: &Identifiers) -> bool {
    let views = manifest
        .views
        .iter()
        .filter(|it| it.is_of_state)
        .map(|it| &it.reader);
    let publications = manifest
        .publications
        .iter()
        .filter(|it| it.with_state)
        .map(|it| &it.reader);
    views
        .chain(publications)
        .flat_map(|it| &it.sources)
        .any(|it| it.name == kind)
        || (!manifest.transactions.is_empty() && words.has(kind))
}

/// Forces a replay of the module's states from their events, because existing snapshots lack the new fields. The
/// background check after the deployment still reports any other change to the states.
fn refold_for_additions(index: &mut Index, module: &str) {
    if let Some(entry) = index.modules.get_mut(module) {
        entry.declared_refold = entry.declared_refold.or(entry.refolded).or(Some(0));
        entry.refold();
    }
}
