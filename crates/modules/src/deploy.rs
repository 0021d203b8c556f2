//! Checks versions of modules, stores them and activates them on every shard, as one revision.

pub(crate) mod access;
mod checks;
pub(crate) mod contracts;
mod endpoints;
pub(crate) mod pins;
mod policy;
mod protections;
mod review;
mod upcasters;
mod views;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use phalanx_actors::modules::contracts::PROGRAM;
use phalanx_actors::modules::manifest::Manifest;
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_answers::modules::plan::DeploymentPlan;
use phalanx_answers::modules::{Deployed, ReasonCode};
use phalanx_auth::Authenticator;
use phalanx_base::claim_source::ClaimSource;
use phalanx_base::util::blocking;
use phalanx_cluster::routing::calls::{Limit, internal};
use phalanx_outbox::Outbox;

use self::checks::{MAX_LISTED, Unreadable, partition_warning, refuse, refuse_with};
use self::review::Reviewer;
use super::Modules;
use super::compatibility;
use super::error::{DeployError, LoadError};
use super::index::{Index, Texts, Version, add_text, sha256};
use super::loader::{Installed, NewVersion, RUNTIME_FORMAT};
use super::log::{self, REQUEST_TIMEOUT};
use super::service::{Argument, INSTALL_TIMEOUT, Request};

/// The maximum number of attempts per deployment. An attempt is repeated if a concurrent deployment is stored first.
const MAX_ATTEMPTS: usize = 10;
/// How long a failed deployment waits to learn whether another superseded it.
const OVERTAKEN_TIMEOUT: Duration = Duration::from_secs(1);

const CHECK_BACKLOG: &str = "too many earlier deployments are still waiting for a background check, so their views will be rebuilt rather than \
 checked";

#[derive(Debug)]
pub enum Candidate {
    Source(Arc<str>),
    /// An already stored version.
    Version(u64),
}

#[derive(Debug, Clone, Copy)]
pub struct DeployOptions {
    pub dry_run: bool,
    /// Allows the loss of fields and values that stored events or pending commands have, and of reads on which `present`
    /// fails. Also allows the removal of a protection, and of an import that the active version has used.
    pub accept_loss: bool,
    /// Keeps a view's rows when its code changes, instead of rebuilding the view.
    pub keep_rows: bool,
    /// Allows events to replay to different states without a new `stateVersion`.
    pub refold: bool,
}

#[derive(Debug)]
pub struct Deployment {
    /// The versions to deploy, by module name.
    pub candidates: BTreeMap<String, Candidate>,
    pub options: DeployOptions,
    pub principal: Option<String>,
    /// The stored modules that the caller may deploy; `None` with `deploy:*`, and without `[auth]`.
    pub permitted: Option<BTreeSet<String>>,
    /// The claims about callers that the access policy reads from views. The deployment must not break those views.
    pub claims: Vec<Arc<ClaimSource>>,
    /// Holds the policy that the new code is checked against; `None` without `[auth]`.
    pub authenticator: Option<Arc<Authenticator>>,
}

/// A revision that has passed its checks.
struct Proposal {
    index: Index,
    /// The module sources and manifests to store. `index` is serialized and added later.
    texts: Texts,
    unreadable: Unreadable,
    sampled: u64,
    rebuilds: Vec<String>,
    warnings: Vec<String>,
    plan: Box<DeploymentPlan>,
}

impl Modules {
    /// Runs a deployment. It continues even if the future is dropped, so that no activation stops halfway.
    pub async fn deploy(
        self: Arc<Self>,
        deployment: Deployment,
        outbox: Option<Arc<Outbox>>,
    ) -> Result<Vec<Deployed>, DeployError> {
        let arrival = self.revision_at_arrival();
        let deploy = async move {
            let _guard = self.deploying.lock().await;
            for _ in 0..MAX_ATTEMPTS {
                match Box::pin(self.attempt(&deployment, arrival, outbox.as_deref())).await {
                    Ok(None) => {}
                    Ok(Some(deployed)) => return Ok(deployed),
                    // Clients retry after these errors. If a concurrent deployment has replaced this version, the
                    // retry would look like a new request and undo that deployment. So report the conflict instead.
                    Err(error @ (DeployError::Failed(_) | DeployError::Unfinished(_))) => {
                        if let Ok(newest) = self.newest(OVERTAKEN_TIMEOUT).await {
                            refuse_if_overtaken(&deployment, arrival, &newest)?;
                        }
                        return Err(error);
                    }
                    Err(error) => return Err(error),
                }
            }
            Err(Failure::new(FailureKind::Overloaded, "too many concurrent deployments").into())
        };
        let deployed = tokio::spawn(deploy).await;
        deployed.map_err(|error| DeployError::Unfinished(internal(error)))?
    }

    /// Makes one attempt to deploy. Returns `None` if a concurrent deployment was stored first.
    async fn attempt(
        &self,
        deployment: &Deployment,
        arrival: u64,
        outbox: Option<&Outbox>,
    ) -> Result<Option<Vec<Deployed>>, DeployError> {
        let options = deployment.options;
        let (sequence, head) = log::read_head(&self.router, REQUEST_TIMEOUT).await?;
        let before = self
            .wait_for_revision(head.revision, INSTALL_TIMEOUT)
            .await?;
        if before.index.revision != head.revision {
            return Ok(None);
        }
        refuse_if_overtaken(deployment, arrival, &before)?;
        // After a recovery, a shard may know a higher revision than the one stored in `head`.
        let newest = self.model.revisions().newest_known().max(head.revision);
        let (mut answers, mut versions) = (Vec::new(), Vec::new());
        for (name, candidate) in &deployment.candidates {
            let (answer, version) =
                Box::pin(self.evaluate(deployment, name, candidate, &before)).await?;
            let is_active = before.index.modules.get(name).is_some_and(|it| {
                it.active_number() == version.number
                    && (!options.refold || it.refolded == Some(it.revision))
            });
            answers.push(answer);
            versions.extend((!is_active || newest > head.revision).then_some(version));
        }
        let mut revision = head.revision;
        if !versions.is_empty() {
            revision = newest + 1;
            let proposal =
                Box::pin(self.propose(&before, revision, &versions, deployment, outbox)).await?;
            for answer in &mut answers {
                (answer.sampled, answer.rebuilds) = (proposal.sampled, proposal.rebuilds.clone());
                answer.warnings.extend_from_slice(&proposal.warnings);
                answer.plan = Some(proposal.plan.clone());
            }
            // Repeat a dry run if another deployment was stored meanwhile. Leaders that already run that
            // deployment's revision sample no aggregates for the dry run, so its plan could be empty.
            if options.dry_run
                && Box::pin(log::read_head(&self.router, REQUEST_TIMEOUT))
                    .await?
                    .0
                    != sequence
            {
                return Ok(None);
            }
            if !options.dry_run && !Box::pin(self.store(sequence, proposal)).await? {
                return Ok(None);
            }
        }
        if !options.dry_run {
            let unconfirmed = self
                .propagate(revision)
                .await
                .map_err(DeployError::Unfinished)?;
            answers
                .iter_mut()
                .for_each(|it| it.warnings.extend_from_slice(&unconfirmed));
        }
        Ok(Some(answers))
    }

    /// Determines a candidate's version number, and runs its top-level code.
    async fn evaluate(
        &self,
        deployment: &Deployment,
        name: &str,
        candidate: &Candidate,
        before: &Installed,
    ) -> Result<(Deployed, NewVersion), DeployError> {
        if name == PROGRAM && before.module(name).is_none() {
            return Err(DeployError::Invalid(format!(
                "the name `{PROGRAM}` is reserved for the node's own program; give the module another name"
            )));
        }
        let known = self.find_version(before, name, candidate).await?;
        let source = match (candidate, &known) {
            (Candidate::Source(source), _) => Arc::clone(source),
            (Candidate::Version(_), Some((_, version))) => {
                self.text(before, &version.sha256).await?
            }
            (Candidate::Version(number), None) => {
                return Err(DeployError::Unknown(format!(
                    "there is no version {number} of a module `{name}`"
                )));
            }
        };
        // An existing version keeps its stored manifest, which names its runtime. Nodes may have built their aggregate
        // types from it.
        let stored = match &known {
            Some((_, version)) => Some(self.text(before, &version.manifest).await?),
            None => None,
        };
        let manifest = stored.as_deref().map(serde_json::from_str::<Manifest>);
        let manifest = manifest.transpose().map_err(LoadError::from)?;
        let (loader, evaluated) = (self.loader.quiet(), (name.to_owned(), Arc::clone(&source)));
        let evaluate = move || {
            let (name, source) = evaluated;
            match manifest {
                Some(manifest) => loader.evaluate_stored(&name, &source, &manifest),
                None => loader.evaluate(&name, &source),
            }
        };
        let loaded = blocking::run(evaluate).await.map_err(LoadError::from)?;
        let (number, known) = known.unzip();
        let mut new = NewVersion {
            name: name.to_owned(),
            number: number.unwrap_or(before.index.next_number(name)),
            known,
            source,
            manifest: stored.unwrap_or_else(|| loaded.manifest.into()),
            principal: deployment.principal.clone(),
        };
        match serde_json::from_str::<Manifest>(&new.manifest) {
            Ok(manifest) => self.check_access(deployment, name, &manifest, before)?,
            Err(error) => return Err(LoadError::Invalid(error.into()).into()),
        }
        let mut warnings = Vec::new();
        if new.known.is_none() {
            self.router
                .require_format(RUNTIME_FORMAT, "a new version of a module")?;
            warnings = self.pin(before, &mut new).await?;
        }
        let answer = Deployed {
            name: name.to_owned(),
            version: new.number,
            sha256: sha256(&new.source),
            load_ms: u64::try_from(loaded.cpu.as_millis()).unwrap_or(u64::MAX),
            heap_bytes: loaded.heap_bytes,
            sampled: 0,
            rebuilds: Vec::new(),
            warnings,
            plan: None,
            is_new: new.known.is_none() && !deployment.options.dry_run,
        };
        Ok((answer, new))
    }

    /// The stored version that matches a candidate, with its number.
    pub(super) async fn find_version(
        &self,
        installed: &Installed,
        name: &str,
        candidate: &Candidate,
    ) -> Result<Option<(u64, Version)>, LoadError> {
        let Some(entry) = installed.index.modules.get(name) else {
            return Ok(None);
        };
        let is_match = candidate.matcher();
        if let Some(active) = entry
            .active()
            .filter(|it| is_match(entry.active_number(), it))
        {
            return Ok(Some((entry.active_number(), active.clone())));
        }
        let mut page = entry.recent.clone();
        loop {
            if let Some((number, version)) =
                page.numbered().find(|(number, it)| is_match(*number, it))
            {
                return Ok(Some((number, version.clone())));
            }
            let Some((_, hash)) = &page.earlier else {
                return Ok(None);
            };
            page = match log::read_text(&self.router, hash).await {
                // The archive page that lists the earlier versions was lost in a recovery.
                Err(LoadError::Missing(_)) => return Ok(None),
                text => serde_json::from_str(&text?)?,
            };
        }
    }

    async fn propose(
        &self,
        before: &Installed,
        revision: u64,
        versions: &[NewVersion],
        deployment: &Deployment,
        outbox: Option<&Outbox>,
    ) -> Result<Proposal, DeployError> {
        let options = deployment.options;
        let (mut index, texts) = self.loader.propose(before, revision, versions)?;
        for entry in index
            .modules
            .values_mut()
            .filter(|it| options.refold && it.revision == revision)
        {
            entry.refold();
            entry.declared_refold = None;
        }
        let next = self.loader.load_index(&index, texts, before)?;
        let mut unreadable =
            Box::pin(self.check(before, &next, versions, deployment, outbox)).await?;
        let is_built = |index: &Index, view: &str| {
            index.view_version(view).version == before.index.view_version(view).version
        };
        let outdate = |index: &mut Index, views: BTreeSet<String>, keeps_rows: bool| {
            for view in &views {
                match (
                    is_built(index, view),
                    keeps_rows && next.can_keep_rows(view),
                ) {
                    (true, true) => index.keep_rows(view, next.view_code_revision(view)),
                    (true, false) => index.rebuild(view),
                    (false, _) => {}
                }
            }
        };
        outdate(
            &mut index,
            self.views_with_changed_tables(before, &next)?,
            false,
        );
        outdate(
            &mut index,
            compatibility::changed_views(before, &next),
            options.keep_rows,
        );
        let tried = self.loader.load_index(&index, Texts::new(), &next)?;
        let found =
            Box::pin(self.try_on_shards(deployment, &versions[0].name, before, &tried)).await?;
        outdate(&mut index, found.views, options.keep_rows);
        let (baselines, unchecked) = self.baselines(before, &tried, options.keep_rows).await?;
        let has_backlog = !options.keep_rows && unchecked.iter().any(|it| is_built(&index, it));
        outdate(&mut index, unchecked, options.keep_rows);
        let reviewer = Reviewer {
            before,
            next: &next,
            deployment,
            is_development: self.loader.is_development,
        };
        let unprotected = Box::pin(self.removed_protections(before, &next)).await?;
        let review = reviewer.review(*found.survey, unprotected, &mut index);
        let reasons = [found.reasons, review.reasons].concat();
        if !reasons.is_empty() {
            // Search again for events that the new code cannot read, since one may have just been stored. Report such
            // an event in preference to `reasons`.
            let hits = unreadable.search.run().await?;
            refuse(unreadable.reasons(&hits))?;
        }
        refuse_with(reasons, Some(&review.plan))?;
        index.baselines = baselines;
        Box::pin(self.record_formers(&mut index, [before, &next], options.keep_rows)).await?;
        index
            .narrowed
            .extend(compatibility::narrowed(before, &next));

        // The checks take seconds, in which the earlier version still decides.
        for entry in index
            .modules
            .values_mut()
            .filter(|it| it.revision == revision)
        {
            entry.activations.date(self.model.now());
        }

        let mut texts = next.texts_not_in(before);
        texts.remove(&next.sha256);
        index.archive(&mut texts).map_err(LoadError::from)?;
        let views = before.views().map(|(_, it)| it.reader.name.clone());
        let rebuilds = views
            .filter(|view| !is_built(&index, view) && !deployment.hides_view(before, view))
            .collect();
        let of_endpoints = self.endpoint_warnings(deployment, &next).await;
        let mut warnings = [
            review.exposures,
            self.policy_warnings(deployment, before, &next)?,
            of_endpoints,
            std::mem::take(&mut unreadable.warnings),
            review.warnings,
            compatibility::warnings(before, &next),
            found.warnings,
            Vec::from_iter(has_backlog.then(|| CHECK_BACKLOG.to_owned())),
            Vec::from_iter(partition_warning(&next, versions, self.router.layout())),
        ]
        .concat();
        // Several shards may report the same warning.
        let mut seen = BTreeSet::new();
        warnings.retain(|it| seen.insert(it.clone()));
        warnings.truncate(MAX_LISTED);
        Ok(Proposal {
            index,
            texts,
            unreadable,
            sampled: found.sampled,
            rebuilds,
            warnings,
            plan: Box::new(review.plan),
        })
    }

    /// Stores and activates the proposed revision, by compare-and-set on `sequence`. Returns `false` if another
    /// deployment came first.
    async fn store(&self, sequence: u64, proposal: Proposal) -> Result<bool, DeployError> {
        let Proposal {
            index,
            mut texts,
            mut unreadable,
            ..
        } = proposal;
        let hash = add_text(
            &mut texts,
            serde_json::to_string(&index)
                .map_err(LoadError::from)?
                .into(),
        );
        log::write_texts(&self.router, &texts)
            .await
            .map_err(not_activated)?;
        let activate = async {
            let hits = unreadable.search.seal(&hash).await?;
            refuse(unreadable.reasons(&hits))?;
            let written = log::write_head(&self.router, sequence, index.revision, &hash).await;
            self.refresh.notify_one();
            written.map_err(unfinished_if_unknown)
        };
        let written = activate.await;
        if !matches!(written, Ok(true) | Err(DeployError::Unfinished(_))) {
            unreadable.search.unseal().await;
        }
        written
    }

    /// Waits until all shards and connected members adopt the revision. Returns a warning for each member that did not
    /// confirm it.
    pub(super) async fn propagate(&self, revision: u64) -> Result<Vec<String>, Failure> {
        let adopt = |reply| Request::Adopt(Argument(revision, reply));
        let within = INSTALL_TIMEOUT + Duration::from_secs(1);
        let markers = self.router.ask_all(adopt, Limit::Each(within));
        let mut members = self.peers.peers();
        members.retain(|peer| self.peers.is_connected(*peer));
        members.push(self.router.node_id());
        let calls = members
            .iter()
            .map(|node| self.router.ask_member(*node, 0, adopt, within));
        let (markers, calls) = join(join_all(markers), join_all(calls)).await;
        markers.into_iter().collect::<Result<(), _>>()?;
        let unconfirmed = calls.into_iter().filter_map(Result::err);
        Ok(unconfirmed
            .map(|failure| {
                format!(
                    "{failure}; that node cannot handle commands for modules until it has caught up"
                )
            })
            .collect())
    }
}

impl Candidate {
    /// A predicate that matches this candidate's stored version.
    fn matcher(&self) -> impl Fn(u64, &Version) -> bool + use<> {
        let (wanted, hash) = match self {
            Self::Source(source) => (0, sha256(source)),
            Self::Version(number) => (*number, String::new()),
        };
        move |number, version| number == wanted || version.sha256 == hash
    }
}

/// Refuses to activate a version that another deployment replaced while this request was in flight. `arrival` is the
/// revision when the request arrived.
fn refuse_if_overtaken(
    deployment: &Deployment,
    arrival: u64,
    newest: &Installed,
) -> Result<(), DeployError> {
    let reasons = deployment
        .candidates
        .iter()
        .filter_map(|(name, candidate)| {
            let entry = newest
                .index
                .modules
                .get(name)
                .filter(|it| (1..it.revision).contains(&arrival))?;
            let (is_match, active) = (candidate.matcher(), entry.active_number());
            let (number, version) = entry
                .recent
                .numbered()
                .find(|(number, it)| is_match(*number, it))?;
            let is_withdrawn =
                number > active || (number < active && version.activated > Some(arrival));
            let detail = format!(
                "version {active} of `{name}` was activated while this request for version \
                 {number} was under way; resend the request only if you still want that version"
            );
            is_withdrawn.then(|| ReasonCode::Superseded.because(detail))
        });
    refuse(reasons.collect())
}

/// Reports an unknown outcome of `write_texts` as "not applied", because storing sources activates nothing.
fn not_activated(failure: Failure) -> Failure {
    match failure.kind {
        FailureKind::OutcomeUnknown => Failure::new(
            FailureKind::NoLeader,
            "the module could not be stored in time",
        ),
        _ => failure,
    }
}

fn unfinished_if_unknown(failure: Failure) -> DeployError {
    match failure.kind {
        FailureKind::OutcomeUnknown => DeployError::Unfinished(Failure::new(
            failure.kind,
            "no leader confirmed the deployment",
        )),
        _ => failure.into(),
    }
}
