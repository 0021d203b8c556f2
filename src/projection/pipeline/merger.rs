//! The merger: an actor that feeds all shards into one build, in the order of their events' times. It takes the
//! place of the projectors where a projection's rows may depend on that order.
//!
//! It works in turns. A turn takes in what was committed when it began, so a shard without new events holds
//! nothing up. The offsets of all shards move in one transaction, so a restart continues the same order.
//!
//! It does not pass an event that needs a newer build, nor take a part of that event's group. The event would come
//! out of order later.
//!
//! Invariant: it holds one read of each shard, and the events of one transaction.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use phalanx_actors::evolution::needs_newer_build;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::{Position, ShardId};
use phalanx_actors::projection::{DecodedEvent, ProjectionDefinition};
use phalanx_actors::replay::ports::BoxFuture;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::merge::{self, Input};
use super::projector::{ProjectorContext, ProjectorMessage, QUOTA_POLL_INTERVAL};
use crate::state::build::Build;
use crate::state::error::StoreError;
use crate::state::stored::OffsetMove;

/// A transaction ends once this many times `batch_bytes` are read.
const BATCHES_PER_COMMIT: usize = 4;
/// A turn with an event of this age is catching up, and this node's replicas may be behind too.
const CATCH_UP_AGE_US: i64 = 2_000_000;
/// How long a view waits for a shard that cannot be read, before it goes on with the others.
const SHARD_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a shard is tried that fails, or that holds up the others.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// What a merger starts with.
#[derive(Debug)]
pub(crate) struct MergerStart {
    pub(crate) context: ProjectorContext,
    pub(crate) build: Arc<Build>,
    pub(crate) definition: Arc<ProjectionDefinition>,
    /// The stored offsets, by shard.
    pub(crate) offsets: Vec<u64>,
    pub(crate) paused: watch::Receiver<bool>,
}

#[derive(Debug)]
pub(crate) struct Merger;

#[derive(Debug)]
pub(crate) struct MergerState {
    start: MergerStart,
    /// By shard, as are `outages`.
    inputs: Vec<Input>,
    outages: Vec<Outage>,
    /// When the current turn began; `None` between turns.
    turn: Option<Instant>,
    ends: Ends,
    waker: Option<JoinHandle<()>>,
}

/// How well the ends of the shards are known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ends {
    /// The node may have just started, with replicas that are behind.
    Unknown,
    /// As this node's replicas show them.
    Assumed,
    /// The other members were asked in this turn.
    Confirmed,
}

/// Why a shard gives no records.
#[derive(Debug, Default)]
struct Outage {
    since: Option<Instant>,
    /// After a failed read, when to try the next.
    retry_at: Option<Instant>,
    /// The view has gone on without the shard.
    is_skipped: bool,
}

/// What the actor does next.
enum Next {
    Continue,
    /// Waits for the shards that hold up the turn.
    AwaitShards,
    /// Waits for more events; the last turn began at this time.
    AwaitEvents(Instant),
    AwaitRoom,
    /// Nothing: this process will never read the next event.
    Stop,
}

/// An event that needs a newer build.
struct Unreadable {
    position: Position,
    reason: String,
}

impl Actor for Merger {
    type Msg = ProjectorMessage;
    type State = MergerState;
    type Arguments = MergerStart;

    async fn pre_start(
        &self,
        myself: ActorRef<ProjectorMessage>,
        start: MergerStart,
    ) -> Result<MergerState, ActorProcessingErr> {
        myself.send_message(ProjectorMessage::Wake)?;
        let input = |(shard, offset): (ShardId, &u64)| {
            Input::after(shard, *offset, start.build.horizon(shard))
        };
        Ok(MergerState {
            inputs: (0..).zip(&start.offsets).map(input).collect(),
            outages: start.offsets.iter().map(|_| Outage::default()).collect(),
            turn: None,
            ends: Ends::Unknown,
            waker: None,
            start,
        })
    }

    async fn handle(
        &self,
        myself: ActorRef<ProjectorMessage>,
        _wake: ProjectorMessage,
        state: &mut MergerState,
    ) -> Result<(), ActorProcessingErr> {
        let next = Box::pin(state.advance()).await?;
        state.wake_for(next, myself);
        Ok(())
    }

    async fn post_stop(
        &self,
        _myself: ActorRef<ProjectorMessage>,
        state: &mut MergerState,
    ) -> Result<(), ActorProcessingErr> {
        if let Some(waker) = state.waker.take() {
            waker.abort();
        }
        Ok(())
    }
}

impl MergerState {
    /// Takes in the events of one transaction.
    async fn advance(&mut self) -> Result<Next, Arc<StoreError>> {
        let is_paused = *self.start.paused.borrow();
        let build = &self.start.build;
        let limits = is_paused.then(|| build.paused_limits().unwrap_or_default());
        if limits.as_ref().is_some_and(|it| !build.is_below(it, None)) {
            return Ok(Next::Continue);
        }
        if self.lacks_room() {
            return Ok(Next::AwaitRoom);
        }
        if self.turn.is_none() {
            for input in &mut self.inputs {
                let feed = &self.start.context.feed;
                input.goal = feed.committed_position(input.reader.shard());
            }
        }
        let began = *self.turn.get_or_insert_with(Instant::now);
        let (mut events, mut bytes) = (Vec::new(), 0);
        let next = loop {
            if let Some(limits) = &limits {
                for input in &mut self.inputs {
                    input.goal = input.goal.min(limits.get(input.reader.shard()));
                }
            }
            bytes += self.read().await?;
            if self.must_confirm_ends() {
                if !self.confirm_ends().await {
                    break Next::AwaitShards;
                }
                continue;
            }
            if self.is_held_up() {
                break Next::AwaitShards;
            }
            let taken = merge::take_oldest(&mut self.inputs, |shard, records| {
                decode(&self.start.definition, shard, records, &mut events)
            });
            if let Err(unreadable) = taken {
                self.store(events).await?;
                self.stop_before(unreadable);
                return Ok(Next::Stop);
            }
            if !self.inputs.iter().any(Input::needs_read) {
                self.turn = None;
                if self.ends == Ends::Confirmed {
                    self.ends = Ends::Assumed;
                }
                break Next::AwaitEvents(began);
            }
            if bytes >= self.start.context.batch_bytes * BATCHES_PER_COMMIT {
                break Next::Continue;
            }
            tokio::task::yield_now().await;
        };
        self.store(events).await?;
        Ok(next)
    }

    fn stop_before(&self, Unreadable { position, reason }: Unreadable) {
        let build = &self.start.build;
        phalanx_base::warn!(projection = build.name, %position, reason, "a view waits for a newer build");
        *build.too_new.stop.lock() = Some(position);
        if let Some(progress) = build.progress(position.shard) {
            progress.set_failure(Some(reason));
        }
    }

    fn lacks_room(&self) -> bool {
        let MergerStart { context, build, .. } = &self.start;
        let lack = (!context.is_shared).then(|| context.room.lack(build));
        let Some(reason) = lack.flatten() else {
            return false;
        };
        for (shard, progress) in build.by_shard() {
            if context.feed.committed_position(shard) > progress.reached() {
                progress.set_failure(Some(reason.clone()));
            }
        }
        true
    }

    /// Reads once from each shard that the merge waits for, and returns the bytes read.
    async fn read(&mut self) -> Result<usize, StoreError> {
        let MergerStart {
            context,
            build,
            definition,
            ..
        } = &self.start;
        let mut bytes = 0;
        let shards = self.inputs.iter_mut().zip(&mut self.outages);
        for ((input, outage), progress) in shards.zip(&build.shards) {
            let is_resting = outage.retry_at.is_some_and(|at| at > Instant::now());
            if !input.needs_read() || is_resting {
                continue;
            }
            let shard = input.reader.shard();
            let read = input.reader.read(&*context.feed, context.batch_bytes).await;
            match read {
                Ok(records) if records.is_empty() => {
                    // The uncommitted end of a log may have been replaced.
                    input.goal = input.goal.min(context.feed.logged_position(shard));
                    outage.since.get_or_insert_with(Instant::now);
                    outage.retry_at = None;
                }
                Ok(records) => {
                    context.writer.note_purges(shard, &records).await?;
                    *outage = Outage::default();
                    for record in &records {
                        bytes += record.bytes.len();
                        if progress.oldest_us().is_none() {
                            progress.set_oldest_us(record.time_us);
                        }
                    }
                    input.push(records, |record| {
                        let kind = record.stream.aggregate_type();
                        definition.aggregate_types().any(|wanted| wanted == kind)
                    });
                }
                Err(error) => {
                    progress.set_failure(Some(error.to_string()));
                    outage.since.get_or_insert_with(Instant::now);
                    outage.retry_at = Some(Instant::now() + RETRY_INTERVAL);
                }
            }
        }
        Ok(bytes)
    }

    fn must_confirm_ends(&self) -> bool {
        let times = self.inputs.iter().filter_map(Input::next_time_us);
        times.min().is_some_and(|oldest_us| match self.ends {
            Ends::Unknown => true,
            Ends::Assumed => {
                let now_us = self.start.context.clock.now().as_microsecond();
                now_us.saturating_sub(oldest_us) > CATCH_UP_AGE_US
            }
            Ends::Confirmed => false,
        })
    }

    /// Extends the turn to what the replicas here have yet to receive or to apply: after a downtime each of
    /// them catches up at its own pace. `false` while the end of a shard is unknown and worth waiting for.
    async fn confirm_ends(&mut self) -> bool {
        let MergerStart { context, build, .. } = &self.start;
        context.feed.look_around().await;
        let unreadable = context.feed.unreadable_shards();
        let mut is_known = true;
        for (input, outage) in self.inputs.iter_mut().zip(&mut self.outages) {
            let shard = input.reader.shard();
            input.goal = context.feed.logged_position(shard);
            if unreadable.contains(&shard) {
                outage.since.get_or_insert_with(Instant::now);
                is_known &= !outage.is_awaited(build, shard, true);
            } else if !input.needs_read() {
                *outage = Outage::default();
            }
        }
        if is_known {
            self.ends = Ends::Confirmed;
        }
        is_known
    }

    /// Whether the turn waits for a shard that gives no records. Those that are not waited for leave the turn.
    fn is_held_up(&mut self) -> bool {
        let MergerStart { context, build, .. } = &self.start;
        let mut is_held_up = false;
        for (input, outage) in self.inputs.iter_mut().zip(&mut self.outages) {
            if !input.needs_read() || outage.since.is_none() {
                continue;
            }
            let (shard, position) = (input.reader.shard(), input.reader.position());
            let is_needed = context.feed.committed_position(shard) > position;
            if outage.is_awaited(build, shard, is_needed) {
                is_held_up = true;
            } else {
                input.goal = position;
            }
        }
        is_held_up
    }

    /// Stores the events, and moves each shard's offset past what is taken.
    async fn store(&mut self, events: Vec<DecodedEvent>) -> Result<(), Arc<StoreError>> {
        let MergerStart {
            context,
            build,
            offsets,
            ..
        } = &mut self.start;
        let moved = |(input, stored): (&Input, &u64)| OffsetMove {
            build: build.id,
            shard: input.reader.shard(),
            from: *stored,
            to: input.taken(),
            last: input.last,
        };
        let moves = self.inputs.iter().zip(offsets.iter()).map(moved);
        let moves: Vec<OffsetMove> = moves.filter(|moved| moved.to > moved.from).collect();
        let is_due = |moved: &OffsetMove| context.must_store(moved.to - moved.from);
        if !events.is_empty() || moves.iter().any(is_due) {
            context.writer.store(build, moves, events).await?;
            *offsets = self.inputs.iter().map(Input::taken).collect();
        }
        let shards = self.inputs.iter().zip(&self.outages);
        for ((input, outage), progress) in shards.zip(&build.shards) {
            if outage.retry_at.is_none() {
                progress.set_failure(None);
            }
            progress.advance(input.taken());
            progress.set_oldest_us(input.oldest_us().unwrap_or(0));
        }
        Ok(())
    }

    /// Has the actor woken when it can go on.
    fn wake_for(&mut self, next: Next, myself: ActorRef<ProjectorMessage>) {
        let (context, build) = (self.start.context.clone(), Arc::clone(&self.start.build));
        let mut paused = self.start.paused.clone();
        let in_turn = matches!(next, Next::AwaitShards);
        let awaited = |(input, outage): (&Input, &Outage)| {
            (!in_turn || (input.needs_read() && outage.since.is_some()))
                .then(|| (input.reader.shard(), input.awaited(), outage.retry_at))
        };
        let shards = self.inputs.iter().zip(&self.outages);
        let shards: Vec<_> = shards.filter_map(awaited).collect();
        let waker = self.start.context.tasks.spawn("merger-waker", async move {
            let context = &context;
            let readable = any(shards
                .into_iter()
                .map(|(shard, after, retry_at)| async move {
                    if let Some(at) = retry_at {
                        tokio::time::sleep_until(at).await;
                    }
                    context.feed.wait_committed(shard, after).await;
                }));
            match next {
                Next::Continue => {}
                Next::Stop => return,
                Next::AwaitRoom => tokio::time::sleep(QUOTA_POLL_INTERVAL).await,
                Next::AwaitShards => {
                    let _either = tokio::time::timeout(RETRY_INTERVAL, readable).await;
                }
                Next::AwaitEvents(began) => {
                    readable.await;
                    let shards = build.shards.iter();
                    any(shards.map(|progress| context.gather(progress, began))).await;
                }
            }
            build.resumed(&mut paused, None).await;
            // An actor that has stopped needs no waking.
            let _stopped = myself.send_message(ProjectorMessage::Wake);
        });
        if let Some(before) = self.waker.replace(waker) {
            before.abort();
        }
    }
}

impl Outage {
    /// Whether the other shards wait for this one. A rebuild cannot end without the events that it needs, so it
    /// waits as long as that takes, and keeps the order.
    fn is_awaited(&mut self, build: &Build, shard: ShardId, is_needed: bool) -> bool {
        let is_recent = self.since.is_some_and(|at| at.elapsed() < SHARD_TIMEOUT);
        if is_recent || (is_needed && build.is_rebuild()) {
            return true;
        }
        if is_needed && !std::mem::replace(&mut self.is_skipped, true) {
            phalanx_base::warn!(
                projection = build.name,
                shard,
                "a view goes on without a shard that cannot be read, whose events will be out of time order; \
                 if its rows depend on that order, rebuild it when the shard is back"
            );
        }
        false
    }
}

/// Appends the wanted events of these records, or none if one of them needs a newer build.
fn decode(
    definition: &ProjectionDefinition,
    shard: ShardId,
    records: &[Record],
    events: &mut Vec<DecodedEvent>,
) -> Result<(), Unreadable> {
    let before = events.len();
    for record in records {
        let first = events.len();
        definition.decode(shard, record, 1, events);
        let error = events.get(first).and_then(DecodedEvent::decode_error);
        let Some(error) = error.filter(|error| needs_newer_build(error)) else {
            continue;
        };
        let (stream, sequence) = (&record.stream, record.first_sequence);
        let reason =
            format!("it waits for a build that reads event {sequence} of {stream}: {error}");
        events.truncate(before);
        let number = record.first_position;
        return Err(Unreadable {
            position: Position { shard, number },
            reason,
        });
    }
    Ok(())
}

/// Ends when one of the futures does; never if there is none.
fn any<'a>(
    futures: impl Iterator<Item = impl Future<Output = ()> + Send + 'a>,
) -> BoxFuture<'a, ()> {
    let futures: Vec<_> = futures.map(Box::pin).collect();
    Box::pin(async move {
        if futures.is_empty() {
            std::future::pending::<()>().await;
        }
        select_all(futures).await;
    })
}
