//! The background check: after a deployment, every aggregate and view is compared under the former and the new code.
//!
//! Each shard's leader compares its streams (`streams`). The leader of the shard that records the newest revision
//! collects their results, and checks the views whose rows are shared between aggregates (`shared_rows`). It triggers
//! a rebuild of the views that differ, and stores the result.
//!
//! Invariant: the module index lists, as a *baseline*, every earlier revision that has not yet been compared with a
//! later one. So a check that is interrupted, even by a deployment, simply begins again.

mod pace;
mod progress;
mod shared_rows;
mod streams;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all, try_join_all};
use parking_lot::Mutex;
use phalanx_actors::format::modules::{check_stream, head_stream};
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{BoxFuture, Feed};
use phalanx_actors::request::{Failure, Precondition};
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_answers::modules::check::{CheckState, CheckStatus, Report};
use phalanx_base::util::Backoff;
use phalanx_cluster::routing::calls::{Limit, internal};

pub(super) use self::progress::Progress;
use super::Modules;
use super::comparison::Comparison;
use super::error::{LoadError, not_ready};
use super::index::{Baseline, Texts, add_text};
use super::loader::Installed;
use super::log::{self, REQUEST_TIMEOUT};
use super::service::{Argument, INSTALL_TIMEOUT, Request};

/// Once this many earlier revisions await comparison, rebuilding views is cheaper than comparing with each of them.
const MAX_BASELINES: usize = 8;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
/// How long a status request waits for a leader.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// This node's state of the background checks.
#[derive(Debug, Default)]
pub(super) struct Checks {
    /// The check's progress by shard. The key `None` holds the total over all shards.
    progress: Mutex<BTreeMap<Option<ShardId>, Progress>>,
    /// Held while checking a shard. Shards thus take turns, so that the throttling limits the whole node's load.
    turn: tokio::sync::Mutex<()>,
}

impl Checks {
    pub(super) fn progress(&self, shard: Option<ShardId>, revision: u64) -> Progress {
        let known = self.progress.lock().get(&shard).cloned();
        known
            .filter(|it| it.revision == revision)
            .unwrap_or_default()
    }

    fn publish(&self, shard: Option<ShardId>, progress: &Progress) {
        self.progress.lock().insert(shard, progress.clone());
    }
}

struct PendingCheck {
    term: Leadership,
    active: Arc<Installed>,
    baselines: Vec<Baseline>,
    /// The reports of earlier checks, by module.
    reports: BTreeMap<String, Report>,
}

impl Modules {
    /// Runs this node's part of every background check, until the future is dropped.
    pub(super) async fn run_checks(self: Arc<Self>, feed: Arc<dyn Feed>) {
        let (this, feed, shards) = (&*self, &*feed, self.router.shards());
        let mut parts = Vec::new();
        for shard in 0..shards {
            parts.push(this.router.while_leading(shard, move |term| {
                this.when_due(term, move |due| Box::pin(this.check_streams(due)))
            }));
        }
        let sum =
            move |term| this.when_due(term, move |due| Box::pin(this.finish_check(due, feed)));
        join(
            join_all(parts),
            this.router.while_leading(head_stream().shard(shards), sum),
        )
        .await;
    }

    /// Runs `work` for each deployment, retrying until it succeeds or the deployment is superseded.
    async fn when_due<'a>(
        &'a self,
        term: Leadership,
        work: impl Fn(PendingCheck) -> BoxFuture<'a, Result<(), Failure>>,
    ) {
        let (mut installed, mut backoff) = (self.installed.subscribe(), BACKOFF);
        loop {
            let active = self.installed();
            let deployed = active.index.deployed();
            let attempt = async {
                if let Some(due) = Box::pin(self.due(&term, active)).await? {
                    work(due).await?;
                }
                std::future::pending::<Result<(), Failure>>().await
            };
            let replaced = async {
                drop(
                    installed
                        .wait_for(|it| it.index.deployed() != deployed)
                        .await,
                )
            };
            tokio::select! {
                () = replaced => backoff.reset(),
                Err(failure) = attempt => {
                    phalanx_base::debug!(%failure, "the background check of a deployment failed; restarting it");
                    tokio::time::sleep(backoff.next()).await;
                }
            }
        }
    }

    async fn due(
        &self,
        term: &Leadership,
        active: Arc<Installed>,
    ) -> Result<Option<PendingCheck>, Failure> {
        if active.index.baselines.is_empty() {
            return Ok(None);
        }
        let (baselines, reports) = self.unchecked(&active, REQUEST_TIMEOUT).await?;
        Ok((!baselines.is_empty()).then(|| PendingCheck {
            term: term.clone(),
            active,
            baselines,
            reports,
        }))
    }

    /// Returns the baselines that still need to be checked, and the stored reports.
    async fn unchecked(
        &self,
        active: &Installed,
        within: Duration,
    ) -> Result<(Vec<Baseline>, BTreeMap<String, Report>), Failure> {
        let (_, checked) = log::read(&self.router, &check_stream(), within).await?;
        let mut baselines = active.index.baselines.clone();
        baselines.retain(|it| it.revision >= checked.revision);
        Ok((
            baselines,
            serde_json::from_str(&checked.text).unwrap_or_default(),
        ))
    }

    /// Returns the earlier revisions with which the background check must compare `next`. If `MAX_BASELINES` are
    /// already pending, drops them, and also returns the views whose code may have changed since the oldest one,
    /// because no check will cover those views.
    pub(super) async fn baselines(
        &self,
        before: &Installed,
        next: &Installed,
        keeps_rows: bool,
    ) -> Result<(Vec<Baseline>, BTreeSet<String>), LoadError> {
        let (mut baselines, _) = self.unchecked(before, REQUEST_TIMEOUT).await?;
        let mut unchecked = BTreeSet::new();
        if baselines.len() >= MAX_BASELINES {
            unchecked = views_since(before, &baselines[0]);
            baselines.clear();
        }
        if !self.loader.is_development && !self.compare(before, next)?.kinds().is_empty() {
            baselines.push(Baseline {
                revision: before.index.revision,
                index: before.sha256.clone(),
                keeps_rows,
            });
        }
        // If this deployment asks to keep the views' rows, apply that to the pending comparisons with earlier
        // revisions too. They would otherwise detect this deployment's changes and trigger a rebuild.
        baselines
            .iter_mut()
            .for_each(|it| it.keeps_rows |= keeps_rows);
        Ok((baselines, unchecked))
    }

    /// Prepares the comparison with an earlier revision. Returns `None` if that revision's code is lost, or
    /// incompatible with this binary.
    async fn compare_with(
        &self,
        baseline: &Baseline,
        active: &Installed,
    ) -> Result<Option<Comparison>, Failure> {
        let comparison = self.fetch(&baseline.index, active).await.and_then(|texts| {
            let old = self.loader.load_quietly(&baseline.index, &texts, active)?;
            self.compare(
                &old,
                &self.loader.load_quietly(&active.sha256, &texts, active)?,
            )
        });
        match comparison {
            Err(LoadError::Request(failure)) => Err(failure),
            comparison => Ok(comparison.ok()),
        }
    }

    /// Collects all shards' results, checks the views whose rows are shared between aggregates, and stores the report.
    /// Runs on the leader of the shard that records the newest module revision.
    async fn finish_check(&self, mut due: PendingCheck, feed: &dyn Feed) -> Result<(), Failure> {
        let (revision, mut backoff) = (due.active.index.deployed(), BACKOFF);
        let (mut sum, ends) = loop {
            tokio::time::sleep(backoff.next()).await;
            let calls = self.router.ask_all(
                |reply| Request::Progress(Argument(revision, reply)),
                Limit::Each(REQUEST_TIMEOUT),
            );
            let shards = try_join_all(calls).await?;
            let sum = Progress::sum(revision, &shards);
            self.checks.publish(None, &sum);
            self.outdate_views(&sum).await?;
            if let Some(ends) = shards.iter().map(|it| it.end).collect::<Option<Vec<_>>>() {
                break (sum, ends);
            }
        };
        for baseline in &due.baselines {
            let active = self.installed();
            let differing = match self.compare_with(baseline, &active).await? {
                Some(comparison) => {
                    shared_rows::compare(&comparison, feed, &ends, &self.model).await?
                }
                None => views_since(&active, baseline),
            };
            sum.add_differing_views(differing, baseline.keeps_rows, &active);
            self.checks.publish(None, &sum);
            self.outdate_views(&sum).await?;
        }
        for (name, entry) in &due.active.index.modules {
            if entry.revision > due.baselines[0].revision {
                due.reports.insert(name.clone(), sum.report(name));
            }
        }
        let result = log::store(
            revision,
            &serde_json::to_string(&due.reports).map_err(internal)?,
        );
        self.router
            .send(&check_stream(), &result, Precondition::Any, REQUEST_TIMEOUT)
            .await?;
        Ok(())
    }

    /// Writes a revision that rebuilds the differing views, or marks their rows as kept.
    async fn outdate_views(&self, progress: &Progress) -> Result<(), Failure> {
        if progress.next_index(&self.installed()).is_none() {
            return Ok(());
        }
        let _guard = self.deploying.lock().await;
        let (sequence, head) = log::read_head(&self.router, REQUEST_TIMEOUT).await?;
        let active = self
            .wait_for_revision(head.revision, INSTALL_TIMEOUT)
            .await?;
        let Some(index) = progress.next_index(&active) else {
            return Ok(());
        };
        let mut texts = Texts::new();
        let hash = add_text(
            &mut texts,
            serde_json::to_string(&index).map_err(internal)?.into(),
        );
        log::write_texts(&self.router, &texts).await?;
        let is_current = active.index.deployed() == progress.revision;
        if !is_current || !log::write_head(&self.router, sequence, index.revision, &hash).await? {
            return Err(not_ready(
                "the background check was superseded by a concurrent deployment",
            ));
        }
        self.propagate(index.revision).await.map(drop)
    }

    /// Writes a revision that rebuilds `views`. Skips any view whose version has changed since `active`.
    pub(super) async fn rebuild_views(
        &self,
        views: BTreeSet<String>,
        active: &Installed,
    ) -> Result<(), Failure> {
        let mut progress = Progress::sum(active.index.deployed(), &[]);
        progress.add_differing_views(views, false, active);
        self.outdate_views(&progress).await
    }

    /// Whether the background check of `active` has finished.
    pub(super) async fn has_checked(&self, active: &Installed) -> Result<bool, Failure> {
        Ok(self.unchecked(active, REQUEST_TIMEOUT).await?.0.is_empty())
    }

    /// Whether the installed modules' background check has finished.
    pub async fn is_checked(&self) -> Result<bool, Failure> {
        let active = self
            .wait_for_revision(self.model.revisions().number(), STATUS_TIMEOUT)
            .await?;
        Ok(self.unchecked(&active, STATUS_TIMEOUT).await?.0.is_empty())
    }

    /// The check's progress for a module's active version.
    pub async fn check_status(&self, active: &Installed, module: &str) -> CheckStatus {
        let Ok((baselines, mut reports)) = self.unchecked(active, STATUS_TIMEOUT).await else {
            return CheckStatus::new(CheckState::Unknown, 0, Report::default());
        };
        if baselines.is_empty() {
            return CheckStatus::new(
                CheckState::Done,
                100,
                reports.remove(module).unwrap_or_default(),
            );
        }
        let call = |reply| Request::Sum(Argument(active.index.deployed(), reply));
        match self
            .router
            .ask(
                head_stream().shard_in(self.router.layout()),
                call,
                STATUS_TIMEOUT,
            )
            .await
        {
            Ok(sum) => {
                CheckStatus::new(CheckState::Running, sum.percent.min(99), sum.report(module))
            }
            Err(_) => CheckStatus::new(CheckState::Unknown, 0, Report::default()),
        }
    }
}

/// The views whose code may have changed since a baseline.
fn views_since(active: &Installed, baseline: &Baseline) -> BTreeSet<String> {
    let views = active.views().map(|(_, it)| it.reader.name.clone());
    views
        .filter(|view| active.view_code_revision(view) > baseline.revision)
        .collect()
}
