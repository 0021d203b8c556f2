//! State shared by a standby's driver, monitor and operator requests on one node.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use phalanx_actors::format::phase::{Origin, Phase};
use phalanx_actors::request::Failure;
use phalanx_answers::standby::{PromoteRequest, SwitchFinding};
use phalanx_base::settings::StandbySettings;
use phalanx_base::timeline::Timeline;
use phalanx_cluster::routing::Router;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Host;
use super::calls::Summary;
use super::differences;
use super::error::{Refusal, not_ready};
use super::lag::Lag;
use super::objections::Objection;
use crate::follower::Copied;
use crate::standbys::{SourceFolder, Successor};
use crate::store::Store;

/// How often tasks poll shard 0's leadership and each other's progress.
pub(super) const IDLE_INTERVAL: Duration = Duration::from_millis(100);
/// The poll interval during a switch.
pub(super) const FAST_INTERVAL: Duration = Duration::from_millis(25);
/// How long a requested promotion stays pending. The promotion may still happen after the request has timed out, but
/// not so much later that it surprises the operator.
const GOAL_LIFETIME: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Context {
    pub(super) router: Router,
    pub(super) timeline: Timeline,
    pub(super) host: Arc<dyn Host>,
    /// The source's backup.
    pub(super) store: Store,
    pub(super) settings: StandbySettings,
    pub(super) batch_bytes: usize,
    /// Whether the standby has a `backup.url` of its own.
    pub(super) has_backup: bool,
    pub(super) progress: Mutex<Progress>,
    pub(super) requests: Mutex<Requests>,
    /// Wakes the driver.
    pub(super) wake: Notify,
}

/// The standby's progress. Reset in each new term of shard 0.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Set once all shards are initialized.
    pub(super) origin: Option<Origin>,
    pub(super) copied: Copied,
    pub(super) lag: Lag,
    /// See [`crate::standbys::Report::purged`].
    pub(super) purged: Vec<u64>,
    /// Whether the standby registration in the source's backup belongs to this cluster. If not, this cluster copies
    /// nothing, because the source's purges would not wait for it.
    pub(super) is_owner: bool,
    /// Set once the source's backup names this cluster as the source's successor. The value is the number of the
    /// source's seal, which identifies the switch.
    pub(super) won_seal: Option<u64>,
    /// Whether a step of the copy has succeeded, and so found the copied history in the backup.
    pub(super) has_stepped: bool,
    pub(super) retrying_since: Option<Instant>,
    /// Why the driver is failing.
    pub(super) error: Option<String>,
    /// How the backup's history differs from the copied one. An outage of the store does not clear this.
    pub(super) diverged: Option<String>,
    /// Why the monitor's last check failed.
    pub(super) monitor_error: Option<String>,
    /// What the monitor found when it last reached the store.
    pub(super) objections: Vec<Objection>,
    pub(super) differences: Vec<SwitchFinding>,
}

/// The promotion that an operator has asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    Seal(u64),
    SourceLost,
    Drill,
}

#[derive(Debug, Default)]
pub(super) struct Requests {
    goal: Option<(Goal, Instant)>,
    /// The codes of the objections that the request for `goal` waives.
    ignored: Vec<String>,
    refused: Option<(Goal, Refusal)>,
    fast_until: Option<Instant>,
}

impl Context {
    pub(super) fn update(&self, change: impl FnOnce(&mut Progress)) {
        change(&mut self.progress.lock());
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Progress) -> T) -> T {
        read(&self.progress.lock())
    }

    pub(super) fn folder(&self, origin: Origin) -> SourceFolder {
        SourceFolder::new(&self.store, origin.source)
    }

    pub(super) fn as_successor(&self, origin: Origin) -> Successor {
        Successor {
            name: self.settings.name.clone(),
            timeline: self.timeline.start(),
            instance: origin.instance,
        }
    }

    pub(super) fn poll_interval(&self) -> Duration {
        Duration::from_millis(self.settings.poll_interval_ms)
    }

    /// How long the driver pauses when it has nothing to copy. Shorter while a promotion request is waiting.
    pub(super) fn pause(&self) -> Duration {
        let is_awaited = self.requests.lock().fast_until > Some(Instant::now());
        match is_awaited {
            true => self.poll_interval().min(FAST_INTERVAL),
            false => self.poll_interval(),
        }
    }

    /// Summarizes a standby's progress. A new leader of shard 0 has not measured the lag yet, so it takes the lag and
    /// `has_caught_up` from the cached `ClusterRole`.
    pub(super) fn summary(&self, phase: Phase) -> Summary {
        let objections = [self.known_objections(), self.code_objections()].concat();
        let (role, progress) = (self.timeline.role(), self.progress.lock());
        let cached_us = Some(role.current_as_of_us).filter(|it| role.has_caught_up && *it > 0);
        let complete_us = progress.lag.complete_until_us(&progress.copied);
        let error = progress.error.clone();
        Summary {
            phase,
            cause: progress.monitor_error.clone().or(error),
            has_caught_up: progress.copied.has_caught_up || role.has_caught_up,
            current_as_of_us: match progress.has_stepped {
                true => complete_us.or(cached_us),
                false => complete_us.max(cached_us),
            },
            complete_until: complete_us.and_then(|it| Timestamp::from_microsecond(it).ok()),
            positions: progress.copied.positions.clone(),
            findings: (objections.iter().map(Objection::finding))
                .chain(progress.differences.clone())
                .collect(),
        }
    }

    /// The objections that the monitor and the driver have last found in the source's backup.
    pub(super) fn known_objections(&self) -> Vec<Objection> {
        let progress = self.progress.lock();
        let mut objections = progress.objections.clone();
        objections.extend(progress.diverged.clone().map(Objection::Diverged));
        objections
    }

    pub(super) fn code_objections(&self) -> Vec<Objection> {
        let faults = self.host.code_faults().into_iter();
        faults.map(Objection::CodeUnusable).collect()
    }

    pub(super) fn goal(&self) -> Option<Goal> {
        let (goal, asked) = self.requests.lock().goal?;
        (asked.elapsed() < GOAL_LIFETIME).then_some(goal)
    }

    pub(super) fn is_waived(&self, objection: &Objection) -> bool {
        let requests = self.requests.lock();
        requests.ignored.iter().any(|it| it == objection.code())
    }

    pub(super) fn refuse(&self, goal: Goal, refusal: Refusal) {
        let mut requests = self.requests.lock();
        requests.goal.take_if(|it| it.0 == goal);
        requests.refused = Some((goal, refusal));
    }

    /// Passes a promotion request to the driver, and waits for the outcome. Only a dry run returns success from here. A
    /// real promotion ends shard 0's Raft term; the router then retries the call, and the retry reports success.
    pub(super) async fn promote(
        &self,
        origin: Origin,
        request: &PromoteRequest,
        within: Duration,
    ) -> Result<Option<Refusal>, Failure> {
        let deadline = Instant::now() + within;
        let lost = request.source_lost.then_some(Goal::SourceLost);
        let drill = request.drill.then_some(Goal::Drill);
        let goal = request.seal.map(Goal::Seal).or(lost).or(drill);
        let goal = goal.filter(|_| !request.dry_run);
        {
            let mut requests = self.requests.lock();
            requests.fast_until = Some(deadline);
            if let Some(goal) = goal {
                requests.goal = Some((goal, Instant::now()));
                requests.ignored.clone_from(&request.ignore);
                requests.refused = None;
            }
        }
        self.wake.notify_one();
        if request.dry_run && self.read(|it| it.is_owner) {
            // The source has just published its facts. If this fails, the monitor's last comparison stays.
            let refresh = Box::pin(differences::refresh(self, origin));
            let _refreshed = tokio::time::timeout(within / 4, refresh).await;
        }
        loop {
            let refused = self.requests.lock().refused.clone();
            if let Some((_, refusal)) = refused.filter(|it| Some(it.0) == goal) {
                return Ok(Some(refusal));
            }
            let summary = self.summary(Phase::Standby(origin));
            if goal.is_none() && (summary.cause.is_some() || self.read(|it| it.has_stepped)) {
                let refusal = summary.blocker().map(Refusal::NotReady);
                let mut positions = summary.positions.iter().zip(&request.positions);
                if refusal.is_some() || positions.all(|(applied, wanted)| applied >= wanted) {
                    return Ok(refusal);
                }
            }
            if Instant::now() >= deadline {
                let waiting = match goal {
                    Some(Goal::SourceLost) => {
                        "it is watching for signs of life of its source, or copying the rest of the backup"
                    }
                    _ => "it has not applied all of its source's events yet",
                };
                let cause = summary.cause.as_deref().unwrap_or(waiting);
                return Err(not_ready(format!("the standby is not promoted: {cause}")));
            }
            tokio::time::sleep(FAST_INTERVAL).await;
        }
    }
}
