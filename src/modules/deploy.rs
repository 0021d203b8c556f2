//! Checks a version of a module, stores it and activates it on every shard.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use phalanx_actors::modules::Conflict;
use phalanx_actors::modules::manifest::Manifest;
use phalanx_actors::replay::ports::Journal as _;
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_base::util::blocking;
use phalanx_cluster::routing::calls::{Limit, internal};
use phalanx_outbox::Outbox;
use schemars::JsonSchema;
use serde::Serialize;

use super::Modules;
use super::compatibility::{self, Reason, ReasonCode};
use super::error::{DeployError, LoadError};
use super::index::{Texts, sha256};
use super::loader::{Installed, NewVersion};
use super::log::{self, REQUEST_TIMEOUT};
use super::sample::{Findings, Trial};
use super::service::{Argument, INSTALL_TIMEOUT, Request};

/// The time for the samples of all shards.
const SAMPLE_TIME: Duration = Duration::from_secs(5);
/// Shards that try a candidate at once. They take engines from commands.
const CONCURRENT_TRIALS: u32 = 2;
/// How often a deployment begins again because another one came first.
const MAX_ATTEMPTS: usize = 10;
/// Reasons and warnings in one answer.
const MAX_LISTED: usize = 20;

#[derive(Debug)]
pub enum Candidate {
    Source(Arc<str>),
    /// One that is stored.
    Version(u64),
}

#[derive(Debug)]
pub struct Deployment {
    pub name: String,
    pub candidate: Candidate,
    pub dry_run: bool,
    pub principal: Option<String>,
}

/// A version that has passed its checks.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Deployed {
    name: String,
    /// On a dry run, the one that it would get.
    version: u64,
    /// Of its source.
    sha256: String,
    /// The CPU time that loading it takes, in each engine.
    load_ms: u64,
    /// The memory that it holds once loaded.
    heap_bytes: u64,
    /// Aggregates that the check has replayed.
    sampled: u64,
    warnings: Vec<String>,
    /// Whether this request has stored it.
    #[serde(skip)]
    pub is_new: bool,
}

impl Modules {
    /// Goes on if the future is dropped, so that no activation stops halfway.
    pub async fn deploy(
        self: Arc<Self>,
        deployment: Deployment,
        outbox: Option<Arc<Outbox>>,
    ) -> Result<Deployed, DeployError> {
        if !self.journal.accepts_format_3() {
            let detail = "a module needs data format 3, which is written only after every member of the cluster \
                          reads it; start or upgrade the others";
            return Err(Failure::new(FailureKind::NotReady, detail).into());
        }
        let deploy = async move {
            let _alone = self.deploying.lock().await;
            for _ in 0..MAX_ATTEMPTS {
                if let Some(deployed) =
                    Box::pin(self.attempt(&deployment, outbox.as_deref())).await?
                {
                    return Ok(deployed);
                }
            }
            Err(Failure::new(
                FailureKind::Overloaded,
                "other deployments keep coming first",
            )
            .into())
        };
        let deployed = tokio::spawn(deploy).await;
        deployed.map_err(|error| DeployError::Unfinished(internal(error)))?
    }

    /// `None` if another deployment came first.
    async fn attempt(
        &self,
        deployment: &Deployment,
        outbox: Option<&Outbox>,
    ) -> Result<Option<Deployed>, DeployError> {
        let name = &deployment.name;
        let (sequence, head) = log::read_head(&self.router, REQUEST_TIMEOUT).await?;
        let before = self.reach(head.revision, INSTALL_TIMEOUT).await?;
        if before.index.revision != head.revision {
            return Ok(None);
        }
        let source = self.source_of(deployment, &before).await?;
        let (loader, evaluated) = (self.loader.clone(), (name.clone(), Arc::clone(&source)));
        let loaded = blocking::run(move || loader.evaluate(&evaluated.0, &evaluated.1)).await;
        let loaded = loaded.map_err(LoadError::from)?;
        let (hash, entry) = (sha256(&source), before.index.modules.get(name));
        let known = before.index.find(name, &hash);
        let mut deployed = Deployed {
            name: name.clone(),
            version: known.unwrap_or(entry.map_or(0, |it| it.versions.len() as u64) + 1),
            sha256: hash,
            load_ms: u64::try_from(loaded.cpu.as_millis()).unwrap_or(u64::MAX),
            heap_bytes: loaded.heap_bytes,
            sampled: 0,
            warnings: Vec::new(),
            is_new: known.is_none() && !deployment.dry_run,
        };
        // Only after a recovery can a shard hold a revision that the head has never had.
        let newest = self.model.revisions().newest_known().max(head.revision);
        let mut revision = head.revision;
        if entry.is_none_or(|it| it.active_number() != deployed.version) || newest > revision {
            revision = newest + 1;
            // A known version keeps its manifest, which nodes may have built their types of.
            let manifest = match known.and_then(|number| entry?.version(number)) {
                Some(version) => self.text(&before, &version.manifest).await?,
                None => loaded.manifest.into(),
            };
            let new = NewVersion {
                name,
                source,
                manifest,
                principal: deployment.principal.clone(),
            };
            let (next, texts) =
                self.loader
                    .propose(&before, revision, new, Some(&self.model.current_types()))?;
            let findings = self.check(name, &before, &next, &texts, outbox).await?;
            (deployed.sampled, deployed.warnings) = (findings.sampled, findings.warnings);
            if !deployment.dry_run {
                log::write_texts(&self.router, &texts)
                    .await
                    .map_err(not_activated)?;
                let written = log::write_head(&self.router, sequence, revision, &next.sha256).await;
                self.poke.notify_one();
                if !written.map_err(unfinished_if_unknown)? {
                    return Ok(None);
                }
            }
        }
        if !deployment.dry_run {
            deployed.warnings.extend(
                self.spread(revision)
                    .await
                    .map_err(DeployError::Unfinished)?,
            );
        }
        Ok(Some(deployed))
    }

    async fn source_of(
        &self,
        deployment: &Deployment,
        before: &Installed,
    ) -> Result<Arc<str>, DeployError> {
        let number = match &deployment.candidate {
            Candidate::Source(source) => return Ok(Arc::clone(source)),
            Candidate::Version(number) => *number,
        };
        let name = &deployment.name;
        let version = before
            .index
            .modules
            .get(name)
            .and_then(|it| it.version(number));
        let unknown =
            || DeployError::Unknown(format!("there is no version {number} of a module `{name}`"));
        Ok(self
            .text(before, &version.ok_or_else(unknown)?.sha256)
            .await?)
    }

    async fn check(
        &self,
        name: &str,
        before: &Installed,
        next: &Installed,
        texts: &Texts,
        outbox: Option<&Outbox>,
    ) -> Result<Findings, DeployError> {
        let none = Manifest::default();
        let [old, new] = [before, next].map(|it| it.module(name).map_or(&none, |it| it.manifest()));
        if new.format > 3 && !self.router.accepts_format(new.format).await {
            let detail = "`scope`, `from` and `onDemand` need data format 4, which is written only after every member \
                          of the cluster reads it; start or upgrade the others";
            return Err(Failure::new(FailureKind::NotReady, detail).into());
        }
        let mut reasons = compatibility::of_events(old, new);
        match next.assemble(self.model.revisions()) {
            Ok(revision) => {
                let views = new
                    .views
                    .iter()
                    .filter_map(|it| revision.projections.get(&it.reader.name));
                for view in views {
                    phalanx_projection::check_for_any_store(view)
                        .map_err(|error| DeployError::Invalid(error.to_string()))?;
                }
                reasons.extend(compatibility::of_readers(name, next, &revision.types));
            }
            Err(LoadError::Conflicts(conflicts)) => {
                for conflict in conflicts {
                    let code = match &conflict {
                        Conflict::NoSource { module, .. } | Conflict::NoField { module, .. }
                            if module != name =>
                        {
                            ReasonCode::InUse
                        }
                        Conflict::NoField { .. } => {
                            return Err(DeployError::Invalid(conflict.to_string()));
                        }
                        Conflict::NoSource { .. } if reasons.is_empty() => {
                            return Err(DeployError::Invalid(conflict.to_string()));
                        }
                        Conflict::NoSource { .. } => continue,
                        _ => ReasonCode::NameTaken,
                    };
                    reasons.push(code.because(conflict.to_string()));
                }
            }
            Err(error) => return Err(error.into()),
        }
        reasons.extend(subscribers(outbox, old, new).await?);
        let mut found = Findings {
            reasons,
            ..Findings::default()
        };
        if found.reasons.is_empty() && !new.aggregates.is_empty() {
            found = self.try_on_shards(name, before, next, texts).await?;
        }
        if !found.reasons.is_empty() {
            found.reasons.dedup();
            found.reasons.truncate(MAX_LISTED);
            return Err(DeployError::Incompatible(found.reasons));
        }
        let [built, to_build] = [before, next].map(|it| it.index.view_versions());
        let mut warnings =
            compatibility::warnings(old, new, |view| built.get(view) != to_build.get(view));
        warnings.append(&mut found.warnings);
        // Several shards may find the same.
        let mut seen = BTreeSet::new();
        warnings.retain(|it| seen.insert(it.clone()));
        warnings.truncate(MAX_LISTED);
        found.warnings = warnings;
        Ok(found)
    }

    async fn try_on_shards(
        &self,
        name: &str,
        before: &Installed,
        next: &Installed,
        texts: &Texts,
    ) -> Result<Findings, Failure> {
        let shards = self.router.shards();
        let trial = Trial {
            module: name.to_owned(),
            base: before.index.revision,
            index: next.sha256.clone(),
            texts: texts.clone(),
            streams: self.verify_sample.div_ceil(shards as usize),
            time: SAMPLE_TIME / shards.div_ceil(CONCURRENT_TRIALS),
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
        }
        Ok(all)
    }

    /// Waits for every shard's marker, and for the connected members. Returns a warning for each member that
    /// has not confirmed.
    async fn spread(&self, revision: u64) -> Result<Vec<String>, Failure> {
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
                format!("{failure}; it leads no module's aggregate until it has caught up")
            })
            .collect())
    }
}

/// The subscriptions to publications that `new` no longer has.
async fn subscribers(
    outbox: Option<&Outbox>,
    old: &Manifest,
    new: &Manifest,
) -> Result<Vec<Reason>, Failure> {
    let has = |manifest: &Manifest, name: &str| {
        manifest
            .publications
            .iter()
            .any(|it| it.reader.name == name)
    };
    let removes_any = old.publications.iter().any(|it| !has(new, &it.reader.name));
    let Some(outbox) = outbox.filter(|_| removes_any) else {
        return Ok(Vec::new());
    };
    let all = Box::pin(outbox.operations.list(None)).await;
    let mut all = all.map_err(|error| Failure::new(FailureKind::NotReady, error.to_string()))?;
    all.retain(|it| has(old, &it.publication) && !has(new, &it.publication));
    let reasons = all.into_iter().map(|it| {
        let detail = format!(
            "the subscription `{}` needs the publication `{}`; delete it first",
            it.name, it.publication
        );
        ReasonCode::InUse.because(detail)
    });
    Ok(reasons.collect())
}

/// A text that may or may not be stored activates nothing.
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
        FailureKind::OutcomeUnknown => {
            DeployError::Unfinished(Failure::new(failure.kind, "no leader has confirmed it"))
        }
        _ => failure.into(),
    }
}
