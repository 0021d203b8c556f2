//! Checks whether new module code can be deployed to this cluster, and which views would have to be rebuilt.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use phalanx_actors::layout::Layout;
use phalanx_actors::modules::{Conflict, Revision};
use phalanx_actors::request::Failure;
use phalanx_answers::modules::plan::DeploymentPlan;
use phalanx_answers::modules::{Reason, ReasonCode};
use phalanx_cluster::routing::calls::Limit;
use phalanx_outbox::Outbox;

use super::{Deployment, contracts, views};
use crate::Modules;
use crate::compatibility::{self, ACCEPT_LOSS};
use crate::error::{DeployError, LoadError, not_ready};
use crate::loader::{Installed, NewVersion};
use crate::log::REQUEST_TIMEOUT;
use crate::sample::{Findings, Trial};
use crate::search::{Hit, Search, Wanted};
use crate::service::{Argument, Request};

/// The total time budget for sampling all shards.
const SAMPLE_TIME: Duration = Duration::from_secs(4);
/// How many shards test the new code at once. These tests compete with commands for JavaScript engines.
const CONCURRENT_TRIALS: u32 = 2;
/// The maximum reasons or warnings per response.
pub(super) const MAX_LISTED: usize = 20;

/// The ongoing search for stored events that the code being deployed could not read.
#[derive(Debug)]
pub(super) struct Unreadable {
    pub(super) search: Search,
    /// For each query of `search`, the reason to refuse the deployment if the query finds an event.
    reasons: Vec<Reason>,
    /// Warnings about event fields that the deployment drops on purpose. Stored events are not searched for these.
    pub(super) warnings: Vec<String>,
}

impl Unreadable {
    pub(super) fn reasons(&self, hits: &[Hit]) -> Vec<Reason> {
        let reasons = self
            .reasons
            .iter()
            .enumerate()
            .filter_map(|(query, reason)| {
                let hit = hits.iter().find(|it| it.query == query)?;
                Some(reason.code.because(format!("{reason} ({})", hit.detail)))
            });
        reasons.collect()
    }
}

pub(super) fn refuse(reasons: Vec<Reason>) -> Result<(), DeployError> {
    refuse_with(reasons, None)
}

pub(super) fn refuse_with(
    mut reasons: Vec<Reason>,
    plan: Option<&DeploymentPlan>,
) -> Result<(), DeployError> {
    reasons.dedup();
    reasons.truncate(MAX_LISTED);
    if reasons.is_empty() {
        Ok(())
    } else {
        Err(DeployError::Incompatible(
            reasons,
            plan.cloned().map(Box::new),
        ))
    }
}

/// Refuses to change a view so that the access policy can no longer read a claim from it. That would lock out the
/// callers whose permissions depend on the claim.
fn check_claims(deployment: &Deployment, active: &Revision, next: &Revision) -> Vec<Reason> {
    let reasons = deployment.claims.iter().filter_map(|claim| {
        let (name, view) = (&claim.name, &claim.view);
        let check = |revision: &Revision| {
            let found = revision.projections.iter().find(|it| it.name == view);
            claim.check(found.map(|it| &**it))
        };
        check(active).ok()?;
        let cause = check(next).err()?;
        Some(ReasonCode::InUse.because(format!(
            "the access policy reads the claim `{name}` from the view `{view}`, which this deployment would break: \
             {cause}; change the policy first"
        )))
    });
    reasons.collect()
}

/// Warns that the aggregate ids in a transaction must share a partition if the cluster has several shards. This is easy
/// to miss, because `phalanx dev` does not require it.
pub(super) fn partition_warning(
    next: &Installed,
    versions: &[NewVersion],
    layout: &Layout,
) -> Option<String> {
    let names: Vec<String> = next
        .manifests()
        .filter(|(module, _)| versions.iter().any(|it| it.name == *module))
        .flat_map(|(_, it)| &it.transactions)
        .map(|it| format!("`{}`", it.body.name))
        .collect();
    let shards = layout.shards();
    let exception = match layout.has_boundaries() {
        true => {
            " (if any of their types is listed in `cluster.boundaries`, they must all be in the same boundary instead)"
        }
        false => "",
    };
    (shards > 1 && !names.is_empty()).then(|| {
        format!(
            "this cluster has {shards} shards, so all aggregate ids in a transaction need a common partition prefix, \
             as in `acme!a-1` and `acme!a-2`{exception}. Otherwise the transaction fails with 400 `cross-partition`. \
             This applies to {}",
            names.join(", ")
        )
    })
}

impl Modules {
    /// Runs the deployment checks that need no replay of stored events. Returns the search for unreadable events, which
    /// the caller continues before it activates the revision.
    pub(super) async fn check(
        &self,
        before: &Installed,
        next: &Installed,
        versions: &[NewVersion],
        deployment: &Deployment,
        outbox: Option<&Outbox>,
    ) -> Result<Unreadable, DeployError> {
        let options = deployment.options;
        let types = self.model.current_types();
        refuse(contracts::reserved_names(next, types.contracts()))?;
        let is_rollback = |module: &str| compatibility::is_rollback(before, next, module);
        let (mut reasons, mut if_stored) =
            compatibility::check_events(before, next, options.accept_loss);
        let mut warnings = match options.accept_loss {
            true => compatibility::unread_fields(before, next),
            false => Vec::new(),
        };
        for (query, loss) in Box::pin(self.lost_by_upcasters(before, next)).await? {
            if options.accept_loss {
                warnings.push(loss);
            } else {
                if_stored.push((
                    query,
                    ReasonCode::SchemaChanged.because(format!("{loss}, or {ACCEPT_LOSS}")),
                ));
            }
        }
        let (queries, if_stored): (Vec<_>, _) = if_stored.into_iter().unzip();
        // On a rollback, search only the events stored since the restored version was last activated. That
        // version is known to be able to read all earlier events.
        let since = match versions {
            [only]
                if is_rollback(&only.name)
                    && !queries.iter().any(|it| matches!(it.wanted, Wanted::Any)) =>
            {
                only.known.as_ref().and_then(|it| it.activated)
            }
            _ => None,
        };
        let search = Search::new(
            &self.router,
            queries,
            before.index.revision,
            since.unwrap_or(0),
        );
        let mut unreadable = Unreadable {
            search,
            reasons: if_stored,
            warnings,
        };
        let hits = unreadable.search.run().await?;
        reasons.extend(unreadable.reasons(&hits));
        let is_deployed = |module: &str| versions.iter().any(|it| it.name == module);
        match next.assemble(self.model.revisions()) {
            Ok(revision) => {
                if let Some(active) = self.model.revisions().current() {
                    reasons.extend(check_claims(deployment, &active, &revision));
                }
                check_tables(next, &revision)?;
                let current = self.model.revisions().current();
                reasons.extend(views::check(
                    next,
                    &revision,
                    current.as_deref(),
                    is_deployed,
                )?);
                reasons.extend(compatibility::check_readers(before, next, &revision.types));
                reasons.extend(contracts::check(
                    next,
                    revision.types.contracts(),
                    types.contracts(),
                    |module| (versions.iter()).any(|it| it.name == module && it.known.is_some()),
                ));
            }
            Err(LoadError::Conflicts(conflicts)) => {
                for conflict in conflicts {
                    let code = match &conflict {
                        Conflict::NotExported { module, owner, .. } => {
                            let detail = match is_deployed(module) {
                                true => conflict.to_string(),
                                false => {
                                    format!("{conflict}; {}", contracts::remedy(module, owner))
                                }
                            };
                            reasons.push(ReasonCode::InUse.because(detail));
                            continue;
                        }
                        Conflict::NoSource { module, .. }
                        | Conflict::NoField { module, .. }
                        | Conflict::NotImported { module, .. }
                            if !is_deployed(module) =>
                        {
                            ReasonCode::InUse
                        }
                        Conflict::NoField { .. } => {
                            return Err(DeployError::Invalid(conflict.to_string()));
                        }
                        Conflict::NoSource { .. } | Conflict::NotImported { .. }
                            if reasons.is_empty() =>
                        {
                            return Err(DeployError::Invalid(conflict.to_string()));
                        }
                        Conflict::NoSource { .. } | Conflict::NotImported { .. } => continue,
                        _ => ReasonCode::NameTaken,
                    };
                    reasons.push(code.because(conflict.to_string()));
                }
            }
            Err(error) => return Err(error.into()),
        }

        reasons.extend(subscribers(outbox, before, next).await?);
        refuse(reasons).map(|()| unreadable)
    }

    /// The views whose table definitions differ in `next`, as happens when the shape of an aggregate's state changes.
    pub(super) fn views_with_changed_tables(
        &self,
        before: &Installed,
        next: &Installed,
    ) -> Result<BTreeSet<String>, LoadError> {
        let [old, new] = [before, next].map(|it| it.assemble(self.model.revisions()));
        let (old, new) = (old?.projections, new?.projections);
        let changed = new.iter().filter(|new| {
            old.get(new.name)
                .is_some_and(|old| old.tables != new.tables)
        });
        Ok(changed.map(|it| it.name.to_owned()).collect())
    }

    pub(super) async fn try_on_shards(
        &self,
        deployment: &Deployment,
        name: &str,
        before: &Installed,
        next: &Installed,
    ) -> Result<Findings, Failure> {
        let shards = self.router.shards();
        let trial = Trial {
            module: name.to_owned(),
            base: before.index.revision,
            index: next.sha256.clone(),
            texts: next.texts_not_in(before),
            streams: self.verify_sample.div_ceil(shards as usize),
            time: SAMPLE_TIME / shards.div_ceil(CONCURRENT_TRIALS),
            wants_survey: true,
            readers: deployment.readers(next),
        };
        let call = |reply| Request::Try(Argument(trial, reply));
        let limit = Limit::Each(SAMPLE_TIME + REQUEST_TIMEOUT);
        let calls = self.router.ask_all(call, limit);
        let answers = stream::iter(calls).buffered(CONCURRENT_TRIALS as usize);
        let mut all = Findings::default();
        for found in answers.try_collect::<Vec<_>>().await? {
            all.sampled += found.sampled;
            all.reasons.extend(found.reasons);
            all.warnings.extend(found.warnings);
            all.views.extend(found.views);
            all.survey.add(*found.survey);
        }
        Ok(all)
    }
}

fn check_tables(next: &Installed, revision: &Revision) -> Result<(), DeployError> {
    let views = next.manifests().flat_map(|(_, it)| &it.views);
    for view in views.filter_map(|it| revision.projections.get(&it.reader.name)) {
        phalanx_projection::check_for_any_store(view)
            .map_err(|error| DeployError::Invalid(error.to_string()))?;
    }
    Ok(())
}

/// Returns a reason to refuse the deployment for each subscription whose publication `next` removes.
async fn subscribers(
    outbox: Option<&Outbox>,
    before: &Installed,
    next: &Installed,
) -> Result<Vec<Reason>, Failure> {
    let [old, new] = [before, next].map(|modules| {
        let publications = modules.manifests().flat_map(|(_, it)| &it.publications);
        BTreeSet::from_iter(publications.map(|it| it.reader.name.clone()))
    });
    let removed = &old - &new;
    let Some(outbox) = outbox.filter(|_| !removed.is_empty()) else {
        return Ok(Vec::new());
    };
    let mut all = Box::pin(outbox.operations.list(None))
        .await
        .map_err(not_ready)?;
    all.retain(|it| removed.contains(&it.publication));
    let reasons = all.into_iter().map(|it| {
        let detail = format!(
            "the subscription `{}` needs the publication `{}`; delete the subscription first",
            it.name, it.publication
        );
        ReasonCode::InUse.because(detail)
    });
    Ok(reasons.collect())
}
