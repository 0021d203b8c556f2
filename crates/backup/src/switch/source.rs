//! The source cluster's side of a switch to a standby. It seals and unseals its shards, and polls its backup store to
//! learn which standbys exist and whether one has taken over.
//!
//! Invariant: a shard is unsealed only after the store has recorded that its seal is undone.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use jiff::Timestamp;
use parking_lot::Mutex;
use phalanx_actors::format::phase::{Phase, PhaseChange};
use phalanx_actors::names::ShardId;
use phalanx_actors::request::Failure;
use phalanx_answers::standby::{Registered, Seal, SealRequest, StandbyState};
use phalanx_base::util::aligned_interval::AlignedInterval;
use phalanx_base::util::failpoints::crash_point;
use phalanx_base::util::log_throttle::LogThrottle;
use phalanx_cluster::phase::{self, ShardPhase};
use phalanx_cluster::routing::Router;
use tokio::time::{Instant, timeout};

use super::calls::{CHANGE_TIMEOUT, for_shards, left, may_a_peer_serve, push_role};
use super::error::{Refusal, SwitchError};
use super::lag::seconds_since;
use super::retirement::{due_change, is_retired, next_seal, seal_of};
use super::succession::MAX_ANNOUNCE_PAUSE;
use super::{Host, TICK_INTERVAL, gauges};
use crate::catalog::is_point_name;
use crate::error::BackupError;
use crate::service::Backup;
use crate::standbys::{CurrentSeal, Pulse, SourceFolder, Standby};
use crate::store::url_mark::UrlMark;

/// The store is read every `backup.interval_s`, but at least this often. Each read is followed by a pulse, for which a
/// standby waits at most 25 s.
const MAX_POLL_INTERVAL_S: u64 = 10;
/// How long a seal waits to learn whether the backup that names a successor is this cluster's own.
const PROOF_TIMEOUT: Duration = Duration::from_secs(2);
const SHIPPING_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often a held node asks the other members whether it may serve.
const HOLD_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the shards of a released cluster may take to serve. One that is still sealed then has a seal in its log.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a store must answer before its silence about a successor ends a hold. One that took over during the store's
/// outage needs this time to name itself.
const SUCCESSOR_TIMEOUT: Duration = MAX_ANNOUNCE_PAUSE.saturating_add(Duration::from_secs(5));

#[derive(Debug)]
pub(super) struct Source {
    router: Router,
    backup: Arc<Backup>,
    host: Arc<dyn Host>,
    /// The current seal, as last read from the store.
    current: Mutex<Option<CurrentSeal>>,
    standbys: Mutex<Vec<Standby>>,
    /// Since when the store has answered every poll.
    answering_since: Mutex<Option<Instant>>,
    throttle: LogThrottle,
}

impl Source {
    pub(super) fn new(router: Router, backup: Arc<Backup>, host: Arc<dyn Host>) -> Self {
        Self {
            router,
            backup,
            host,
            current: Mutex::default(),
            standbys: Mutex::default(),
            answering_since: Mutex::default(),
            throttle: LogThrottle::default(),
        }
    }

    fn folder(&self) -> Result<SourceFolder, Refusal> {
        self.backup.source_folder().ok_or(Refusal::BackupOff)
    }

    pub(super) async fn seal(
        &self,
        request: SealRequest,
        deadline: Instant,
    ) -> Result<Seal, SwitchError> {
        let folder = self.folder()?;
        let mut shards = self.phases(deadline).await?;
        // Refuse to begin sealing if the backup is failing. If a shard is already sealed, skip this check and seal
        // the rest.
        if highest_seal(&shards).is_none() {
            self.ship(&[], deadline).await?;
        }
        // Skip seal numbers that the shards have already used, even if the store has no record of them.
        let lowest = shards.iter().map(|it| next_seal(&it.phase)).max();
        let lowest = lowest.unwrap_or(1);
        let current = folder.unseal(lowest.saturating_sub(1)).await?;
        match current.successor {
            Some(successor) if successor.timeline == request.standby => {}
            Some(other) => return Err(Refusal::HasSuccessor(other).into()),
            None if self.is_replaced(&shards) => return Err(Refusal::Retired.into()),
            None => {
                let standbys = folder.standbys().await?;
                let is_meant = |it: &Standby| it.registration.timeline == request.standby;
                if !standbys.iter().any(is_meant) {
                    return Err(Refusal::UnknownStandby.into());
                }
            }
        }
        let seal = current.number.max(lowest);
        if request.dry_run {
            let (shipped, ()) = join(self.ship(&shards, deadline), self.publish_facts()).await;
            shipped?;
        } else {
            shards = self.change_all(PhaseChange::Seal(seal), deadline).await?;
            if shards.iter().any(|it| seal_of(&it.phase) != Some(seal)) {
                return Err(Refusal::Unsealed(seal).into());
            }
            phalanx_base::info!(seal, standby = request.standby, "sealed the cluster");
        }
        Ok(Seal {
            timeline: folder.timeline,
            seal,
            positions: shards.iter().map(|it| it.head).collect(),
        })
    }

    pub(super) async fn unseal(
        &self,
        is_standby_lost: bool,
        deadline: Instant,
    ) -> Result<(), SwitchError> {
        let shards = self.phases(deadline).await?;
        let Some(seal) = highest_seal(&shards) else {
            return Ok(());
        };
        if self.is_replaced(&shards) {
            return Err(Refusal::Retired.into());
        }
        if self.backup.timeline().is_held() {
            if !is_standby_lost {
                return Err(Refusal::BackupLost.into());
            }
            self.release("an operator");
            if timeout(RELEASE_TIMEOUT, self.serving(deadline))
                .await
                .is_ok()
            {
                push_role(&self.router).await;
                return Ok(());
            }
        }
        match self.folder() {
            Err(_) if is_standby_lost => {}
            folder => {
                let folder = folder?;
                if !is_standby_lost && !self.backup.is_own().await? {
                    return Err(Refusal::BackupLost.into());
                }
                let successor = match folder.unseal(seal).await {
                    Err(BackupError::Vanished { .. }) if is_standby_lost => None,
                    current => current?.successor,
                };
                if let Some(successor) = successor {
                    return Err(Refusal::HasSuccessor(successor).into());
                }
            }
        }
        crash_point!("switch::unseal_named");
        self.change_all(PhaseChange::Unseal(seal), deadline).await?;
        phalanx_base::info!(seal, "unsealed the cluster");
        Ok(())
    }

    /// Waits until no shard is sealed.
    async fn serving(&self, deadline: Instant) {
        while !(self.phases(deadline).await).is_ok_and(|shards| highest_seal(&shards).is_none()) {
            tokio::time::sleep(HOLD_POLL_INTERVAL).await;
        }
    }

    fn release(&self, witness: &str) {
        if self.backup.timeline().release() {
            phalanx_base::info!("{witness} says that no standby has taken over; serving");
        }
    }

    /// Whether a held member can rely on this one. A node that has never heard of a standby was not held at its start,
    /// whatever the backup says, so it proves nothing.
    pub(super) fn may_serve(&self) -> bool {
        let has_standby = self.backup.followed().is_some_and(UrlMark::is_set);
        has_standby && !self.backup.timeline().is_held() && self.successor().is_none()
    }

    /// Ends this node's hold once another member may serve, so that a restart in a running cluster needs no store.
    pub(super) async fn ask_peers(&self) {
        while self.backup.timeline().is_held() && self.successor().is_none() {
            if may_a_peer_serve(&self.router).await {
                self.release("another member");
            }
            tokio::time::sleep(HOLD_POLL_INTERVAL).await;
        }
    }

    /// Call this when the store has answered. Remembers for the next start whether a standby is registered, and ends
    /// or confirms a hold.
    async fn note_answer(&self, folder: &SourceFolder, since: Instant) {
        let has_standby = !self.standbys.lock().is_empty();
        let Some(mark) = self.backup.followed() else {
            return;
        };
        if !has_standby && mark.is_set() && !matches!(folder.has_manifest().await, Ok(true)) {
            return;
        }
        *self.answering_since.lock() = Some(since);
        let timeline = self.backup.timeline();
        match self.successor() {
            Some(successor) if timeline.is_held() => timeline.set_successor(successor),
            None if !has_standby || since.elapsed() >= SUCCESSOR_TIMEOUT => {
                self.release("the backup");
            }
            _ => {}
        }
        mark.set(has_standby).await;
    }

    pub(super) async fn forget(&self, name: &str) -> Result<(), SwitchError> {
        let folder = self.folder()?;
        if !is_point_name(name) || !folder.forget(name).await? {
            return Err(Refusal::UnknownStandby.into());
        }
        phalanx_base::info!(
            standby = name,
            "removed a standby's registration from the backup"
        );
        Ok(())
    }

    /// Whether a successor is known without asking the store.
    fn is_replaced(&self, shards: &[ShardPhase]) -> bool {
        let is_recorded = shards.iter().any(|it| is_retired(&it.phase));
        is_recorded || self.backup.timeline().successor().is_some()
    }

    async fn phases(&self, deadline: Instant) -> Result<Vec<ShardPhase>, Failure> {
        self.ask_phases(deadline).await.into_iter().collect()
    }

    pub(super) async fn ask_phases(&self, deadline: Instant) -> Vec<Result<ShardPhase, Failure>> {
        let read = |shard| phase::read(&self.router, shard, left(deadline));
        for_shards(0..self.router.shards(), read).await
    }

    async fn change_all(
        &self,
        change: PhaseChange,
        deadline: Instant,
    ) -> Result<Vec<ShardPhase>, Failure> {
        let apply = |shard| self.change(shard, change.clone(), left(deadline));
        let changed = for_shards(0..self.router.shards(), apply).await;
        push_role(&self.router).await;
        changed.into_iter().collect()
    }

    async fn change(
        &self,
        shard: ShardId,
        change: PhaseChange,
        within: Duration,
    ) -> Result<ShardPhase, Failure> {
        let changed = phase::change(&self.router, shard, change, within).await?;
        if seal_of(&changed.phase).is_some() {
            crash_point!("switch::shard_sealed");
        }
        Ok(changed)
    }

    /// Waits until each shard's backup reaches that shard's `head` position in `shards`. Fails if any shard's backup is
    /// failing. With an empty `shards`, only checks for such a failure.
    async fn ship(&self, shards: &[ShardPhase], deadline: Instant) -> Result<(), SwitchError> {
        let ship = |shard: ShardId| {
            let head = shards.get(shard as usize).map_or(0, |it| it.head);
            self.ship_shard(shard, head, deadline)
        };
        let shipped = for_shards(0..self.router.shards(), ship).await;
        shipped.into_iter().collect()
    }

    async fn ship_shard(
        &self,
        shard: ShardId,
        head: u64,
        deadline: Instant,
    ) -> Result<(), SwitchError> {
        loop {
            let status = self.backup.ship(shard, head, left(deadline)).await?;
            if let Some(error) = status.error {
                return Err(Refusal::BackupFailing(error).into());
            }
            if status.stored >= Some(head) {
                return Ok(());
            }
            tokio::time::sleep(SHIPPING_POLL_INTERVAL).await;
        }
    }

    /// Updates [`Self::successor`] and [`Self::standbys`] if the store answers.
    pub(super) async fn read_store(&self) {
        let Ok(folder) = self.folder() else {
            return;
        };
        let (current, standbys) = Box::pin(join(folder.current_seal(), folder.standbys())).await;
        let current = current.map(|it| *self.current.lock() = Some(it));
        let standbys = standbys.map(|it| {
            // A source with a successor writes no heartbeats, so that its other standbys see their lag grow.
            (self.backup).set_has_standbys(!it.is_empty() && self.successor().is_none());
            *self.standbys.lock() = it;
        });
        let since = self.answering_since.lock().take();
        match current.and(standbys) {
            Ok(()) => Box::pin(self.note_answer(&folder, since.unwrap_or_else(Instant::now))).await,
            // Log only damaged objects. The tasks that upload the backup already report store outages.
            Err(error) if error.is_damage() && self.throttle.should_log("damage") => {
                phalanx_base::warn!(%error, "failed to read from the backup which standbys are registered, or whether one has taken over");
            }
            Err(_) => {}
        }
    }

    /// `None` unless a standby is registered and none has taken over.
    fn followed_folder(&self) -> Option<SourceFolder> {
        let is_followed = !self.standbys.lock().is_empty() && self.successor().is_none();
        self.backup.source_folder().filter(|_| is_followed)
    }

    /// Tells the standbys that this cluster serves.
    async fn note_pulse(&self, interval_s: u64) {
        let Some(folder) = self.followed_folder() else {
            return;
        };
        let has_diverged = match self.backup.has_diverged() {
            Some(known) => known,
            None => matches!(Box::pin(folder.pulse()).await, Ok(Some(last)) if last.has_diverged),
        };
        let pulse = Pulse {
            time_us: self.router.now().as_microsecond(),
            interval_s,
            has_diverged,
        };
        if let Err(error) = Box::pin(folder.note_pulse(pulse)).await
            && self.throttle.should_log("pulse")
        {
            phalanx_base::warn!(%error, "failed to tell the standbys that this cluster is alive");
        }
    }

    /// Publishes this node's settings for the standbys.
    async fn publish_facts(&self) {
        let Some(folder) = self.followed_folder() else {
            return;
        };
        if let Err(error) = Box::pin(folder.publish(&self.host.facts())).await
            && self.throttle.should_log("facts")
        {
            phalanx_base::warn!(%error, "failed to publish this cluster's settings for its standbys");
        }
    }

    pub(super) fn successor(&self) -> Option<u64> {
        let named = self.current.lock().clone().and_then(|it| it.successor);
        (named.map(|it| it.timeline)).or(self.backup.timeline().successor())
    }

    pub(super) fn standbys(&self) -> Vec<Registered> {
        let (standbys, now) = (self.standbys.lock(), self.router.now());
        standbys.iter().map(|it| describe(it, now)).collect()
    }

    /// Polls the store, and seals or unseals the shards that this node leads to match it. A node that leads none polls
    /// too, because it may lead after its next start. Runs until cancelled.
    pub(super) async fn watch(&self, interval_s: u64) {
        let (router, mut ticks) = (&self.router, AlignedInterval::every(TICK_INTERVAL));
        let interval_s = interval_s.min(MAX_POLL_INTERVAL_S);
        let (mut next_poll, mut was_leading) = (Instant::now(), false);
        loop {
            ticks.next().await;
            let led = (0..router.shards()).filter_map(|shard| router.local_leadership(shard));
            let led: Vec<Phase> = led.map(|it| it.phase().clone()).collect();
            if !was_leading && !led.is_empty() {
                next_poll = Instant::now();
            }
            was_leading = !led.is_empty();
            // During a switch, look at every tick: the operator may delete the backup soon after it.
            let is_switching = led
                .iter()
                .any(|it| seal_of(it).is_some() && !is_retired(it));
            if is_switching || Instant::now() >= next_poll {
                next_poll = Instant::now() + Duration::from_secs(interval_s) - TICK_INTERVAL / 2;
                self.read_store().await;
                if led.iter().any(Phase::is_serving) {
                    self.note_pulse(interval_s).await;
                }
                if router
                    .local_leadership(0)
                    .is_some_and(|it| it.phase().is_serving())
                {
                    self.publish_facts().await;
                }
            }
            let is_own = self.successor().is_some()
                && !led.iter().all(is_retired)
                && matches!(
                    timeout(PROOF_TIMEOUT, self.backup.is_own()).await,
                    Ok(Ok(true))
                );
            for_shards(0..router.shards(), |shard| {
                self.apply_decision(shard, is_own)
            })
            .await;
        }
    }

    async fn apply_decision(&self, shard: ShardId, is_own: bool) {
        let (leadership, current) = (
            self.router.local_leadership(shard),
            self.current.lock().clone(),
        );
        let known = leadership.zip(current);
        let Some(change) = known.and_then(|(it, current)| due_change(it.phase(), &current, is_own))
        else {
            return;
        };
        if let Some(successor) = self.successor()
            && self.throttle.should_log("successor")
        {
            phalanx_base::error!(successor, "a standby has taken over; sealing this cluster");
        }
        match Box::pin(self.change(shard, change, CHANGE_TIMEOUT)).await {
            Ok(_) if shard == 0 => push_role(&self.router).await,
            Err(failure) if self.throttle.should_log("change") => {
                phalanx_base::warn!(shard, %failure, "failed to seal or unseal a shard; retrying");
            }
            _ => {}
        }
    }

    /// Updates the standby gauges. `shown` holds the previous call's standbys.
    pub(super) fn show(&self, shown: &mut Vec<Registered>) {
        let standbys = match self.router.local_leadership(0) {
            Some(_) => self.standbys(),
            None => Vec::new(),
        };
        gauges::show_registered(shown, &standbys);
        *shown = standbys;
    }
}

fn highest_seal(shards: &[ShardPhase]) -> Option<u64> {
    shards.iter().filter_map(|it| seal_of(&it.phase)).max()
}

pub(super) fn describe(standby: &Standby, now: Timestamp) -> Registered {
    let report = standby.report.as_ref();
    let state = report.map_or(StandbyState::Copying, |it| it.state);
    let heard = match state {
        StandbyState::Promoted => now,
        _ => report.map_or(standby.registration.time, |it| it.time),
    };
    let current_us = report.and_then(|it| it.current_as_of_us);
    Registered {
        name: standby.name.clone(),
        timeline: standby.registration.timeline,
        state,
        cause: report.and_then(|it| it.cause.clone()),
        findings: report.map(|it| it.findings.clone()).unwrap_or_default(),
        lag_seconds: current_us.map(|it| seconds_since(it, now)),
        silent_seconds: seconds_since(heard.as_microsecond(), now),
    }
}
