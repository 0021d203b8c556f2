//! Works through one shard's pending effects on its leader.
//!
//! It holds a bounded window of effects, delivers the first of each *lane* (one source, one target), and
//! stores what became of them in batches. Dropping it abandons deliveries midway, which is harmless: the
//! next dispatcher repeats them under the same keys.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use phalanx_actors::format::effects::{EffectId, PendingEffect, Update};
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_actors::replay::ports::{Journal as _, JournalError};
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_actors::runtime::tasks::Tasks;
use tokio::task::JoinSet;

use super::delivery::Undeliverable;
use super::metrics::ShardGauges;
use super::service::Effects;
use crate::journal::{EffectCounts, EffectRange, queued_at_us};

/// How far ahead timers are looked for. It also bounds how late a change of the clock is noticed.
const TIMER_HORIZON: Duration = Duration::from_secs(1);
/// Bytes of commands after which the window takes no more.
const WINDOW_BYTES: usize = 8 << 20;
/// The most updates in one record.
pub(super) const MAX_UPDATES: usize = 256;
/// The longest reason that is stored with a parked effect, in characters.
const MAX_REASON_CHARS: usize = 500;
const SETTLE_RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Source, target, and whether its effects are timers.
type Lane = (StreamName, StreamName, bool);

fn lane_of(effect: &PendingEffect) -> Lane {
    let delivery = &effect.delivery;
    let is_timer = delivery.timer.is_some();
    (effect.id.source.clone(), delivery.target.clone(), is_timer)
}

/// An effect that needs no more delivering.
struct Finished {
    effect: PendingEffect,
    result: Result<Position, Undeliverable>,
}

/// Why a dispatcher has stopped. Another one is started after a pause.
#[derive(Debug, thiserror::Error)]
pub(super) enum DispatchError {
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error("{0}")]
    Leadership(Failure),
    #[error("a delivery ended without a result: {0}")]
    Task(#[from] tokio::task::JoinError),
}

pub(super) struct Dispatcher<'a> {
    effects: &'a Arc<Effects>,
    leadership: &'a Leadership,
    gauges: &'a ShardGauges,
    shard: ShardId,
    counts: EffectCounts,
    /// Every effect from when it is read until the index shows what became of it. Shared with a read of timers.
    window: Arc<HashSet<EffectId>>,
    timers_in_window: usize,
    window_bytes: usize,
    /// The lanes that are busy, each with the effects that wait for their turn.
    lanes: HashMap<Lane, VecDeque<PendingEffect>>,
    deliveries: JoinSet<Finished>,
    unsettled: Vec<Finished>,
    /// Where unread effects begin. Reading from here passes over few deleted rows.
    ready_from: Vec<u8>,
    timers_from_us: i64,
}

impl<'a> Dispatcher<'a> {
    pub(super) fn new(
        effects: &'a Arc<Effects>,
        leadership: &'a Leadership,
        gauges: &'a ShardGauges,
    ) -> Self {
        Self {
            effects,
            leadership,
            gauges,
            shard: leadership.shard(),
            counts: EffectCounts::default(),
            window: Arc::default(),
            timers_in_window: 0,
            window_bytes: 0,
            lanes: HashMap::new(),
            deliveries: JoinSet::new(),
            unsettled: Vec::new(),
            ready_from: Vec::new(),
            timers_from_us: 0,
        }
    }

    /// Returns only on an error. Costs nothing while the shard has no effects.
    pub(super) async fn run(mut self) -> Result<(), DispatchError> {
        let journal = &self.effects.journal;
        let Some(mut news) = journal.watch_effects(self.shard) else {
            return Ok(());
        };
        // An effect that is unparked later would enter its queue behind the read position.
        let indexed = self.leadership.updates_indexed().await;
        indexed.map_err(DispatchError::Leadership)?;
        let mut settling: Option<BoxFuture<'static, Vec<Finished>>> = None;
        let mut next_timer = self.refill().await?;
        loop {
            if settling.is_none() && !self.unsettled.is_empty() {
                let count = self.unsettled.len().min(MAX_UPDATES);
                let batch = self.unsettled.drain(..count).collect();
                settling = Some(Box::pin(settle(self.leadership.clone(), batch)));
            }
            tokio::select! {
                biased;
                Some(settled) = OptionFuture::from(settling.as_mut()) => {
                    settling = None;
                    self.release(settled).await?;
                }
                Some(()) = OptionFuture::from(next_timer.map(tokio::time::sleep_until)) => {}
                Ok(()) = news.changed() => {}
                Some(finished) = self.deliveries.join_next() => {
                    self.finish(finished?).await?;
                    self.collect_finished().await?;
                    continue;
                }
                else => return Ok(()),
            }
            news.mark_unchanged();
            next_timer = self.refill().await?;
            self.collect_finished().await?;
        }
    }

    /// Reads more effects into the window. Returns when to look for timers again.
    async fn refill(&mut self) -> Result<Option<tokio::time::Instant>, JournalError> {
        let journal = &self.effects.journal;
        let news = journal.take_effect_news(self.shard);
        journal.wait_indexed(self.shard, news.position).await?;
        self.timers_from_us = self.timers_from_us.min(news.oldest_time_us);
        self.counts = journal.fetch_effect_counts(self.shard).await?;
        self.gauges.set(self.counts);
        if self.counts.paused {
            return Ok(None);
        }
        self.read_ready().await?;
        let pause = self.read_timers().await?;
        Ok(pause.map(|pause| tokio::time::Instant::now() + pause))
    }

    fn room(&self, taken: usize) -> usize {
        if self.window_bytes >= WINDOW_BYTES {
            return 0;
        }
        self.effects.max_in_flight.saturating_sub(taken)
    }

    async fn read_ready(&mut self) -> Result<(), JournalError> {
        loop {
            let taken = self.window.len() - self.timers_in_window;
            let room = self.room(taken);
            if room == 0 || self.counts.ready == 0 {
                return Ok(());
            }
            let range = EffectRange::ready(self.shard).starting_at(&self.ready_from);
            let page = self.effects.journal.fetch_effects(range, room).await?;
            if let Some(next) = page.next {
                self.ready_from = next;
            }
            for effect in page.effects {
                self.admit(effect).await?;
            }
            if !page.has_more {
                return Ok(());
            }
        }
    }

    /// Returns the time until the next timer; `None` if there is none, or no room before a settlement.
    async fn read_timers(&mut self) -> Result<Option<Duration>, JournalError> {
        let room = self.room(self.timers_in_window);
        if room == 0 || self.counts.timers == 0 {
            return Ok(None);
        }
        let journal = &self.effects.journal;
        let now_us = self.effects.timer_time().as_microsecond();
        let range = EffectRange::timers(self.shard, self.timers_from_us, now_us + 1);
        let window = Arc::clone(&self.window);
        let due = journal.read(move |j| j.effects(&range, room, |id| window.contains(id)));
        let due = due.await?;
        self.timers_from_us = match due.has_more {
            true => (due.effects.last().and_then(queued_at_us)).unwrap_or(self.timers_from_us),
            false => now_us + 1,
        };
        for effect in due.effects {
            self.admit(effect).await?;
        }
        if due.has_more {
            return Ok(Some(Duration::from_millis(1)));
        }
        let horizon_us = i64::try_from(TIMER_HORIZON.as_micros()).unwrap_or(0);
        let range = EffectRange::timers(self.shard, now_us + 1, now_us + horizon_us);
        let next = journal.fetch_effects(range, 1).await?;
        let next_us = next.effects.first().and_then(queued_at_us);
        Ok(Some(next_us.map_or(TIMER_HORIZON, |next_us| {
            Duration::from_micros(next_us.abs_diff(now_us))
        })))
    }

    async fn admit(&mut self, effect: PendingEffect) -> Result<(), JournalError> {
        Arc::make_mut(&mut self.window).insert(effect.id.clone());
        self.timers_in_window += usize::from(effect.delivery.timer.is_some());
        self.window_bytes += effect.delivery.command.body.len();
        let lane = lane_of(&effect);
        if let Some(waiting) = self.lanes.get_mut(&lane) {
            waiting.push_back(effect);
            return Ok(());
        }
        self.lanes.insert(lane, VecDeque::new());
        self.start(effect).await
    }

    async fn start(&mut self, effect: PendingEffect) -> Result<(), JournalError> {
        if self.is_behind_parked(&effect).await? {
            let result = Err(Undeliverable::Behind);
            self.unsettled.push(Finished { effect, result });
            return Ok(());
        }
        let (effects, shard) = (Arc::clone(self.effects), self.shard);
        let delivery = async move {
            let result = effects.deliverer.deliver(shard, &effect).await;
            Finished { effect, result }
        };
        self.deliveries
            .spawn(Tasks::current().supervise("effect-delivery", delivery));
        Ok(())
    }

    async fn is_behind_parked(&self, effect: &PendingEffect) -> Result<bool, JournalError> {
        let (id, delivery) = (&effect.id, &effect.delivery);
        if self.counts.parked == 0 || delivery.timer.is_some() {
            return Ok(false);
        }
        let range = EffectRange::parked_between(self.shard, &id.source, &delivery.target);
        let page = self.effects.journal.fetch_effects(range, 1).await;
        let first = page?.effects.pop();
        Ok(first
            .is_some_and(|first| (first.id.sequence, first.id.number) < (id.sequence, id.number)))
    }

    async fn collect_finished(&mut self) -> Result<(), DispatchError> {
        while let Some(finished) = self.deliveries.try_join_next() {
            self.finish(finished?).await?;
        }
        Ok(())
    }

    async fn finish(&mut self, finished: Finished) -> Result<(), JournalError> {
        // Behind a parked effect, the lane goes on only once the index shows that.
        if finished.result.is_ok() {
            self.advance(&finished.effect).await?;
        }
        self.unsettled.push(finished);
        Ok(())
    }

    /// Starts the effect behind this one in its lane.
    async fn advance(&mut self, effect: &PendingEffect) -> Result<(), JournalError> {
        let lane = lane_of(effect);
        match self.lanes.get_mut(&lane).and_then(VecDeque::pop_front) {
            Some(next) => self.start(next).await,
            None => {
                self.lanes.remove(&lane);
                Ok(())
            }
        }
    }

    /// Takes effects out of the window once the index shows what became of them.
    async fn release(&mut self, settled: Vec<Finished>) -> Result<(), JournalError> {
        self.counts = self.effects.journal.fetch_effect_counts(self.shard).await?;
        for Finished { effect, result } in settled {
            Arc::make_mut(&mut self.window).remove(&effect.id);
            self.timers_in_window -= usize::from(effect.delivery.timer.is_some());
            self.window_bytes -= effect.delivery.command.body.len();
            if let Err(reason) = result {
                if !matches!(reason, Undeliverable::Behind) {
                    tracing::warn!(effect = %effect.id, %reason, "an effect is parked");
                }
                self.advance(&effect).await?;
            }
        }
        Ok(())
    }
}

/// Stores what became of these effects, and gives them back. It tries until the term ends.
async fn settle(leadership: Leadership, batch: Vec<Finished>) -> Vec<Finished> {
    let mut outcomes: Vec<Position> = Vec::new();
    let mut updates = Vec::with_capacity(batch.len());
    for Finished { effect, result } in &batch {
        let id = effect.id.clone();
        updates.push(match result {
            Ok(position) => {
                match outcomes.iter_mut().find(|at| at.shard == position.shard) {
                    Some(at) => at.number = at.number.max(position.number),
                    None => outcomes.push(*position),
                }
                Update::Settle(id)
            }
            Err(reason) => {
                let reason = reason.to_string();
                Update::Park(id, reason.chars().take(MAX_REASON_CHARS).collect())
            }
        });
    }
    while let Err(failure) = (leadership.update_effects(updates.clone(), outcomes.clone())).await {
        tracing::debug!(%failure, "failed to settle effects; trying again");
        tokio::time::sleep(SETTLE_RETRY_PAUSE).await;
    }
    batch
}
