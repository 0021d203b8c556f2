//! Works through one shard's pending effects on its leader.
//!
//! The dispatcher reads effects into two [`Backlog`]s, which decide what to deliver next. It stores the results in
//! batches. Dropping the dispatcher abandons running deliveries. That is harmless, because the next dispatcher
//! repeats them with the same idempotency keys.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use phalanx_actors::format::effects::cron;
use phalanx_actors::format::effects::rejections::Rejection;
use phalanx_actors::format::effects::{EffectId, PendingEffect, Update};
use phalanx_actors::names::{Position, ShardId};
use phalanx_actors::replay::ports::{Journal as _, JournalError};
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_base::telemetry::activity::is_observed;
use phalanx_journal::{EffectCounts, EffectRange, Journal, queued_at_us};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::activity;
use super::backlog::{Backlog, Entry};
use super::loops::Loops;
use super::metrics::ShardGauges;
use super::outcome::{Step, record_of};
use super::service::Effects;
use super::undeliverable::Undeliverable;
use super::{parked, rejected};

/// How far ahead to scan for timers. Also bounds the delay in noticing a clock change.
const TIMER_HORIZON: Duration = Duration::from_secs(1);
/// The time after which deliveries count as long-running.
const AGING_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of effects to read before checking on the running deliveries again.
const PAGE_EFFECTS: usize = 256;
/// The maximum number of effects that one record updates.
pub(super) const MAX_UPDATES: usize = 256;
/// The longest reason that is stored with a parked effect, in characters.
const MAX_REASON_CHARS: usize = 500;
const SETTLE_RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A failed delivery yields the reason to park the effect.
type Delivered = Result<Ended, Undeliverable>;

/// What is stored about an effect that has its outcome.
struct Ended {
    outcome: Position,
    /// A cron timer's next due time.
    next_due_us: Option<i64>,
    /// The entry for the list of rejected effects.
    rejection: Option<Rejection>,
}

/// An effect whose delivery has ended.
struct Finished {
    entry: Entry,
    result: Delivered,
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

/// Reads one queue of pending effects from the journal's index into a backlog.
struct Reader {
    backlog: Backlog,
    /// The index key where unread effects begin. Starting here avoids most of the deleted keys that delivered
    /// effects leave in the index.
    head: Vec<u8>,
    /// Whether the last page left unread effects.
    is_behind: bool,
}

impl Reader {
    /// Reads one page of new effects, and one page of effects skipped while the backlog was full.
    async fn read(
        &mut self,
        journal: &Journal,
        queue: &EffectRange,
        loops: &mut Loops,
    ) -> Result<(), JournalError> {
        let mut seen = |entry: &Entry, is_taken| match is_taken {
            true => loops.enter(entry.kind, entry.depth),
            false => loops.record_depth(entry.kind, entry.depth),
        };
        let unread = queue.clone().starting_at(&self.head);
        let page = journal.fetch_effects(unread, PAGE_EFFECTS).await?;
        self.backlog.offer(&page.effects, &mut seen);
        self.is_behind = page.has_more;
        if let Some(next) = page.next {
            self.head = next;
        }
        if let Some(from) = self.backlog.skipped_from() {
            let skipped = queue.clone().starting_at(from).ending_at(&self.head);
            let page = journal.fetch_effects(skipped, PAGE_EFFECTS).await?;
            let next = page.next.as_deref().filter(|_| page.has_more);
            self.backlog.offer_again(&page.effects, next, seen);
        }
        Ok(())
    }

    fn has_more(&self) -> bool {
        self.is_behind || self.backlog.skipped_from().is_some()
    }
}

pub(super) struct Dispatcher<'a> {
    effects: &'a Arc<Effects>,
    leadership: &'a Leadership,
    gauges: &'a ShardGauges,
    shard: ShardId,
    counts: EffectCounts,
    commands: Reader,
    timers: Reader,
    loops: Loops,
    /// The running deliveries. A task returns `None` if its effect no longer exists, as when a timer was cancelled
    /// while it waited in the backlog.
    deliveries: JoinSet<(Entry, Result<Option<Delivered>, JournalError>)>,
    unsettled: Vec<Finished>,
}

impl<'a> Dispatcher<'a> {
    pub(super) fn new(
        effects: &'a Arc<Effects>,
        leadership: &'a Leadership,
        gauges: &'a ShardGauges,
    ) -> Self {
        let (shard, layout) = (
            leadership.shard(),
            effects.deliverer.router.layout().clone(),
        );
        let reader = || Reader {
            backlog: Backlog::new(shard, layout.clone(), effects.max_in_flight),
            head: Vec::new(),
            is_behind: false,
        };
        Self {
            effects,
            leadership,
            gauges,
            shard,
            counts: EffectCounts::default(),
            commands: reader(),
            timers: reader(),
            loops: Loops::new(effects.max_loop_width),
            deliveries: JoinSet::new(),
            unsettled: Vec::new(),
        }
    }

    /// Returns only on an error. Costs nothing while the shard has no effects.
    pub(super) async fn run(mut self) -> Result<(), DispatchError> {
        let journal = &self.effects.journal;
        let Some(mut news) = journal.watch_effects(self.shard) else {
            return Ok(());
        };
        // Wait until earlier updates to effects are indexed. Otherwise, an unparked effect could appear at an index
        // key that the scan has already passed, and be missed.
        let indexed = self.leadership.updates_indexed().await;
        indexed.map_err(DispatchError::Leadership)?;
        // Wake the requests that wait for effects, because an earlier leader, dispatcher or operator may have
        // finished or parked some.
        self.effects.announce_updates(self.shard);
        let mut settling: Option<BoxFuture<'static, Vec<Finished>>> = None;
        let mut next_timer = self.refill().await?;
        let mut next_aging = Instant::now() + AGING_INTERVAL;
        loop {
            while let Some(ended) = self.deliveries.try_join_next() {
                self.finish(ended?)?;
            }
            if settling.is_none() && !self.unsettled.is_empty() {
                let count = self.unsettled.len().min(MAX_UPDATES);
                let batch = self.unsettled.drain(..count).collect();
                settling = Some(Box::pin(settle(self.leadership.clone(), batch)));
            }
            let now = Instant::now();
            if now >= next_aging {
                self.commands.backlog.age();
                self.timers.backlog.age();
                next_aging = now + AGING_INTERVAL;
            }
            self.start_deliveries();
            let has_more = self.commands.has_more() || self.timers.has_more();
            let wake_ups = [
                (has_more && !self.counts.paused).then_some(now),
                (!self.deliveries.is_empty()).then_some(next_aging),
                next_timer,
            ];
            let wake_up = wake_ups.into_iter().flatten().min();
            tokio::select! {
                biased;
                Some(settled) = OptionFuture::from(settling.as_mut()) => {
                    settling = None;
                    self.release(settled).await?;
                }
                Some(()) = OptionFuture::from(wake_up.map(tokio::time::sleep_until)) => {}
                Ok(()) = news.changed() => {}
                Some(ended) = self.deliveries.join_next(), if !has_more => {
                    self.finish(ended?)?;
                    continue;
                }
                else => return Ok(()),
            }
            news.mark_unchanged();
            next_timer = self.refill().await?;
        }
    }

    /// Reads more effects into the backlogs. Returns the time at which to look for due timers again, or `None` if
    /// there are no timers or delivery is paused.
    async fn refill(&mut self) -> Result<Option<Instant>, JournalError> {
        let journal = &self.effects.journal;
        let news = journal.take_effect_summary(self.shard);
        journal.wait_indexed(self.shard, news.position).await?;
        self.rewind_timers(news.oldest_time_us);
        self.counts = journal.fetch_effect_counts(self.shard).await?;
        self.gauges.set(self.counts);
        if self.counts.paused {
            return Ok(None);
        }
        if self.counts.ready > 0 || self.commands.has_more() {
            let ready = EffectRange::ready(self.shard);
            self.commands.read(journal, &ready, &mut self.loops).await?;
        }
        if self.counts.timers == 0 && !self.timers.has_more() {
            return Ok(None);
        }
        let pause = self.read_timers().await?;
        Ok(Some(Instant::now() + pause))
    }

    /// Makes the next read of timers begin no later than this time.
    fn rewind_timers(&mut self, time_us: i64) {
        let from = EffectRange::timers(self.shard, time_us, i64::MAX).from;
        if from < self.timers.head {
            self.timers.head = from;
        }
    }

    /// Reads due timers into their backlog. Returns the time until the next timer is due, at most `TIMER_HORIZON`.
    async fn read_timers(&mut self) -> Result<Duration, JournalError> {
        let journal = &self.effects.journal;
        let now_us = self.effects.timer_time().as_microsecond();
        let due = EffectRange::timers(self.shard, 0, now_us + 1);
        self.timers.read(journal, &due, &mut self.loops).await?;
        if !self.timers.is_behind {
            self.timers.head = due.to;
        }
        let horizon_us = i64::try_from(TIMER_HORIZON.as_micros()).unwrap_or(0);
        let range = EffectRange::timers(self.shard, now_us + 1, now_us + horizon_us);
        let next = journal.fetch_effects(range, 1).await?;
        let next_us = next.effects.first().and_then(queued_at_us);
        Ok(next_us.map_or(TIMER_HORIZON, |next_us| {
            Duration::from_micros(next_us.abs_diff(now_us))
        }))
    }

    fn start_deliveries(&mut self) {
        if self.unsettled.len() >= MAX_UPDATES.max(self.effects.max_in_flight) {
            return;
        }
        while let Some(entry) = self.commands.backlog.start() {
            self.deliver(entry);
        }
        // Start no timer until all due timers are read, or the backlog is full: an unread one may be due earlier.
        let are_read = !self.timers.is_behind || self.timers.backlog.is_full();
        while are_read && let Some(entry) = self.timers.backlog.start() {
            self.deliver(entry);
        }
    }

    fn deliver(&mut self, entry: Entry) {
        let (effects, shard) = (Arc::clone(self.effects), self.shard);
        let has_parked = self.counts.parked > 0;
        let is_loop = self.loops.leave(entry.kind, entry.depth);
        let delivery = async move {
            let result = deliver(&effects, shard, &entry.id, has_parked, is_loop).await;
            (entry, result)
        };
        self.deliveries
            .spawn(Tasks::current().supervise("effect-delivery", delivery));
    }

    fn backlog_of(&mut self, entry: &Entry) -> &mut Backlog {
        match entry.is_timer {
            true => &mut self.timers.backlog,
            false => &mut self.commands.backlog,
        }
    }

    fn finish(
        &mut self,
        (entry, result): (Entry, Result<Option<Delivered>, JournalError>),
    ) -> Result<(), JournalError> {
        let (backlog, result) = (self.backlog_of(&entry), result?);
        backlog.finish(&entry);
        // After a failure, the effects ordered after this one must wait until the index shows it as parked.
        if !matches!(result, Some(Err(_))) {
            backlog.advance(&entry);
        }
        match result {
            Some(result) => self.unsettled.push(Finished { entry, result }),
            None => backlog.release(&entry),
        }
        Ok(())
    }

    /// Removes effects from their backlogs once their results are indexed.
    async fn release(&mut self, settled: Vec<Finished>) -> Result<(), JournalError> {
        self.effects.announce_updates(self.shard);
        self.counts = self.effects.journal.fetch_effect_counts(self.shard).await?;
        for Finished { entry, result } in settled {
            if let Some(due_us) = result.as_ref().ok().and_then(|it| it.next_due_us) {
                // Rescan from the cron timer's next due time. The scan may have skipped that occurrence while the
                // previous one was still in the backlog.
                self.rewind_timers(due_us);
            }
            let backlog = self.backlog_of(&entry);
            if let Err(reason) = result {
                if !matches!(reason, Undeliverable::Behind) && !is_observed() {
                    let reason = reason.summary();
                    phalanx_base::warn!(effect = %entry.id, %reason, "an effect is parked");
                }
                backlog.advance(&entry);
            }
            backlog.release(&entry);
        }
        Ok(())
    }
}

/// Loads an effect and delivers it. Returns `None` if the effect no longer exists.
async fn deliver(
    effects: &Effects,
    shard: ShardId,
    id: &EffectId,
    has_parked: bool,
    is_loop: bool,
) -> Result<Option<Delivered>, JournalError> {
    let journal = &effects.journal;
    let Some(effect) = journal.fetch_effect(shard, id).await? else {
        return Ok(None);
    };
    let delivered = if has_parked && parked::is_behind(journal, shard, &effect).await? {
        Err(Undeliverable::Behind)
    } else if is_loop {
        Err(Undeliverable::TooWide)
    } else {
        match effects.deliverer.deliver(shard, &effect).await {
            Ok(outcome) if effect.delivery.cron().is_some() => {
                Box::pin(repeat(effects, &effect, outcome.position)).await?
            }
            Ok(outcome) => Ok(Ended {
                outcome: outcome.position,
                next_due_us: None,
                rejection: rejected::entry(effects, &effect, &outcome).await,
            }),
            Err(failure) => Err(failure),
        }
    };
    if let Err(failure) = &delivered {
        activity::parked(&effect, failure);
    }
    Ok(Some(delivered))
}

/// Computes a cron timer's next due time. It counts from when the timer's command was decided, not from now, so that
/// an occurrence still fires if it fell into an outage between those two times.
async fn repeat(
    effects: &Effects,
    timer: &PendingEffect,
    outcome: Position,
) -> Result<Delivered, JournalError> {
    effects
        .journal
        .wait_indexed(outcome.shard, outcome.number)
        .await?;
    let step = Step::Key(timer.id.source.clone(), timer.key());
    let record = record_of(effects, outcome.shard, &step).await?;
    let now_us = effects.timer_time().as_microsecond();
    let fired_us = record.map_or(now_us, |it| it.time_us.min(now_us));
    Ok(match timer.delivery.next_due_us(fired_us) {
        None => Err(Undeliverable::UnknownZone),
        next_due_us => Ok(Ended {
            outcome,
            next_due_us,
            rejection: None,
        }),
    })
}

/// Stores the batch's delivery results and returns the batch. Retries until it succeeds, or is dropped at the end of
/// the leader's term.
async fn settle(leadership: Leadership, batch: Vec<Finished>) -> Vec<Finished> {
    let mut outcomes: Vec<Position> = Vec::new();
    let mut updates = Vec::with_capacity(batch.len());
    for Finished { entry, result } in &batch {
        let id = entry.id.clone();
        let ended = match result {
            Ok(ended) => ended,
            Err(reason) => {
                let reason = reason.reason().chars().take(MAX_REASON_CHARS).collect();
                updates.push(Update::Park(id, reason));
                continue;
            }
        };
        let position = ended.outcome;
        match outcomes.iter_mut().find(|at| at.shard == position.shard) {
            Some(at) => at.number = at.number.max(position.number),
            None => outcomes.push(position),
        }
        updates.push(match ended.next_due_us {
            Some(due_us) => cron::repeat(id, due_us),
            None => Update::Settle(id),
        });
        if ended.rejection.is_some() {
            updates.push(Update::Rejected(entry.id.clone(), ended.rejection.clone()));
        }
    }
    while let Err(failure) = (leadership.update_effects(updates.clone(), outcomes.clone())).await {
        phalanx_base::debug!(%failure, "failed to store effect results; trying again");
        tokio::time::sleep(SETTLE_RETRY_PAUSE).await;
    }
    batch
}
