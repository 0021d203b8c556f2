//! Reads a projector's shards, and merges their events in time order.
//!
//! The merge runs in cycles, called *turns* in the code. A cycle covers the events that were committed when it began,
//! plus any older events that other nodes report during the cycle. So the merge never waits for an idle shard. The
//! offsets of all shards are stored in one transaction, so a restart continues in the same order.
//!
//! The merge waits briefly for an unreadable shard, and then skips it. If that shard's events later arrive out of
//! order, the view is marked for a rebuild. Invariant: at most one read per shard is buffered.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::select_all;
use phalanx_actors::format::record::Record;
use phalanx_actors::hidden::RETRIES_TYPE;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::views::ProjectionDefinition;
use phalanx_base::timeline::Mode;
use tokio::time::Instant;

use super::copy_rounds;
use super::merge::{self, Input};
use super::projector::ProjectorContext;
use super::shared_pass::PassReader;
use crate::state::build::Build;
use crate::state::error::StoreError;
use crate::state::notes::Note;
use crate::state::purges::{Positions, Purges};
use crate::state::stored::OffsetMove;

/// If the next event is older than this, the view is assumed to be catching up. This node's replicas may then be
/// lagging too, so the other members are asked where each shard's log ends.
const CATCH_UP_AGE_US: i64 = 2_000_000;
/// How long a view waits for a shard that cannot be read, before it goes on with the others.
const SHARD_TIMEOUT: Duration = Duration::from_secs(5);
/// The retry interval for a shard that fails or blocks the merge.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct Inputs {
    context: ProjectorContext,
    build: Arc<Build>,
    types: Vec<&'static str>,
    passes: Box<PassReader>,
    shards: Range<ShardId>,
    /// One entry per shard, in the order of `shards`. The same applies to `outages`, `stored` and `was_left_out`.
    inputs: Vec<Input>,
    outages: Vec<Outage>,
    stored: Vec<u64>,
    was_left_out: Vec<bool>,
    /// When the current merge cycle began; `None` between cycles. A cycle merges the events that were committed at its
    /// start.
    turn: Option<Instant>,
    ends: Ends,
    awaits_replicas: bool,
    /// The event time that the merge reached while it was skipping a shard. If that shard later delivers older events,
    /// they are out of order.
    passed_us: Option<i64>,
    /// Whether [`Note::MergedOnStandby`] has already been stored, or is queued in `notes`.
    has_merged_on_standby: bool,
    /// Metadata changes to store with the next offsets.
    notes: Vec<Note>,
    /// Purge records to store with the next offsets. Used only when this node projects a shard on behalf of the
    /// store's writer.
    pub(super) purges: Purges,
}

/// How reliably each shard's last position is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ends {
    /// The last positions have not been checked yet. The node may have just started, so its replicas may be lagging.
    Unknown,
    /// The last positions were taken from the local replicas, without asking other members.
    Assumed,
    /// The other members were asked for the last positions during the current merge cycle.
    Confirmed,
}

/// Tracks a shard that returns no records.
#[derive(Debug, Default)]
struct Outage {
    since: Option<Instant>,
    /// When to retry after a failed read.
    retry_at: Option<Instant>,
    /// Set once the merge has started to skip this shard. The value is `true` if the shard may have committed events
    /// that were not read.
    left_out: Option<bool>,
}

impl Inputs {
    /// Creates the inputs for `shards`. `offsets` must have an entry for every shard of the cluster, including shards
    /// outside that range.
    pub(super) fn new(
        context: ProjectorContext,
        build: Arc<Build>,
        definition: &ProjectionDefinition,
        shards: Range<ShardId>,
        offsets: &[u64],
    ) -> Self {
        let (horizon, count) = (build.horizon(), shards.len());
        let stored: Vec<u64> = offsets
            .iter()
            .copied()
            .skip(shards.start as usize)
            .take(count)
            .collect();
        let input =
            |(shard, offset): (ShardId, &u64)| Input::after(shard, *offset, horizon.get(shard));
        let (passed_us, has_merged_on_standby) = build
            .notes
            .lock()
            .as_ref()
            .map_or((None, false), |it| (it.passed_us, it.has_merged_on_standby));
        Self {
            types: definition.aggregate_types().chain([RETRIES_TYPE]).collect(),
            passes: Box::new(PassReader::new(
                Arc::clone(&context.passes),
                Arc::clone(&build),
            )),
            inputs: shards.clone().zip(&stored).map(input).collect(),
            outages: shards.clone().map(|_| Outage::default()).collect(),
            // The store does not record which shards were skipped, so assume that all were.
            was_left_out: vec![passed_us.is_some(); count],
            context,
            build,
            shards,
            stored,
            turn: None,
            ends: Ends::Unknown,
            awaits_replicas: definition.awaits_replicas(),
            passed_us,
            has_merged_on_standby,
            notes: Vec::new(),
            purges: Purges::default(),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.inputs.len()
    }

    pub(super) fn of(&mut self, shard: ShardId) -> Option<&mut Input> {
        self.inputs
            .get_mut(shard.checked_sub(self.shards.start)? as usize)
    }

    /// Discards the buffered records so that they are read again, because their aggregates may have been purged since
    /// they were read.
    pub(super) fn read_again(&mut self) {
        let horizon = self.build.horizon();
        for (shard, input) in self.shards.clone().zip(&mut self.inputs) {
            *input = Input::after(shard, input.taken(), horizon.get(shard));
        }
        self.leave_turn();
    }

    /// Ends the current merge cycle. The logs keep growing, so their end positions no longer count as confirmed.
    fn leave_turn(&mut self) {
        self.turn = None;
        if self.ends == Ends::Confirmed {
            self.ends = Ends::Assumed;
        }
    }

    /// Whether a full disk blocks progress. If so, records that as the failure of each lagging shard.
    pub(super) fn lacks_room(&self) -> bool {
        let Self { context, build, .. } = self;
        let Some(reason) = (!context.is_shared)
            .then(|| context.disk_quota.pause_reason(build))
            .flatten()
        else {
            return false;
        };
        let mut is_behind = false;
        for (shard, progress) in build.by_shard().filter(|(it, _)| self.shards.contains(it)) {
            if context.feed.committed_position(shard) > progress.reached() {
                progress.set_failure(Some(reason.clone()));
                is_behind = true;
            }
        }
        is_behind
    }

    /// Begins a merge cycle over the events committed so far, unless one is already running. Returns its start time.
    pub(super) fn begin_turn(&mut self) -> Instant {
        if self.turn.is_none() {
            for input in &mut self.inputs {
                input.goal = self.context.feed.committed_position(input.reader.shard());
                input.due = input.goal;
            }
        }
        *self.turn.get_or_insert_with(Instant::now)
    }

    /// Ends the current merge cycle if it has processed every record that was committed at its start. Returns whether
    /// the cycle has ended.
    pub(super) fn end_turn(&mut self) -> bool {
        if self.inputs.iter().any(Input::is_due) {
            return false;
        }
        self.leave_turn();
        // Forget the skipped shards that are readable again, unless `ends` is still `Unknown`. It stays `Unknown` from
        // startup until the first event, and a shard may hold late events that this node has not heard of.
        if self.ends == Ends::Assumed {
            let outages = self.outages.iter().zip(&mut self.was_left_out);
            outages.for_each(|(outage, was)| {
                *was = outage.left_out.is_some() || (*was && outage.since.is_some())
            });
            if !self.was_left_out.contains(&true) && self.passed_us.take().is_some() {
                self.notes.push(Note::Passed(None));
            }
        }
        true
    }

    /// Reads from the shards until the merge has the records that it needs to continue, but not beyond the positions
    /// in `limits`. Returns the number of bytes read, or `None` if the merge must wait for a shard.
    pub(super) async fn fill(
        &mut self,
        limits: Option<&Positions>,
    ) -> Result<Option<usize>, StoreError> {
        let mut bytes = 0;
        loop {
            for input in self.inputs.iter_mut().filter(|_| limits.is_some()) {
                input.goal = input
                    .goal
                    .min(limits.map_or(0, |it| it.get(input.reader.shard())));
            }
            bytes += self.read().await?;
            if !self.must_confirm_ends() {
                return Ok((!self.is_held_up()).then_some(bytes));
            }
            if !self.confirm_ends().await {
                return Ok(None);
            }
        }
    }

    /// See [`merge::take_oldest`].
    pub(super) fn take<E>(
        &mut self,
        mut take: impl FnMut(ShardId, &[Record]) -> Result<(), E>,
    ) -> Result<(), E> {
        let (mut newest_us, mut is_late) = (None, false);
        let taken = merge::take_oldest(&mut self.inputs, |shard, records| {
            take(shard, records)?;
            let time_us = records.first().map(|record| record.time_us);
            is_late |=
                time_us < self.passed_us && self.was_left_out[(shard - self.shards.start) as usize];
            newest_us = newest_us.max(time_us);
            Ok(())
        });
        if is_late {
            self.notes.push(Note::NeedsRebuild);
        }
        let left_out = self
            .outages
            .iter()
            .filter_map(|outage| outage.left_out)
            .max();
        if let Some((newest_us, has_events)) = newest_us.zip(left_out) {
            // If the skipped shards have no unread committed events, anything that they deliver later is concurrent
            // with the events just merged. It may be up to `CATCH_UP_AGE_US` older without counting as out of order.
            let passed_us = Some(newest_us - if has_events { 0 } else { CATCH_UP_AGE_US });
            self.passed_us = self.passed_us.max(passed_us);
            self.notes.push(Note::Passed(self.passed_us));
            let outages = self.outages.iter().zip(&mut self.was_left_out);
            outages.for_each(|(outage, was)| *was |= outage.left_out.is_some());
        }
        taken
    }

    /// Reads one batch from each shard whose next records are needed to continue merging the shards' logs. Returns the
    /// number of bytes read.
    async fn read(&mut self) -> Result<usize, StoreError> {
        let Self {
            context,
            build,
            passes,
            types,
            ..
        } = self;
        let mut bytes = 0;
        let progresses = build.shards.iter().skip(self.shards.start as usize);
        for ((input, outage), progress) in self
            .inputs
            .iter_mut()
            .zip(&mut self.outages)
            .zip(progresses)
        {
            if !input.needs_read() || outage.retry_at.is_some_and(|at| at > Instant::now()) {
                continue;
            }
            let shard = input.reader.shard();
            match input
                .reader
                .read(&*context.feed, passes, types, context.batch_bytes)
                .await
            {
                Ok(records) if records.is_empty() => {
                    // Do not wait for positions beyond the end of the log. It can shrink when uncommitted entries are
                    // replaced.
                    input.goal = input.goal.min(context.feed.logged_position(shard));
                    outage.since.get_or_insert_with(Instant::now);
                    outage.retry_at = None;
                }
                Ok(records) => {
                    if build.sharing.borrowed.is_some() {
                        self.purges.merge(&Purges::among(shard, &records));
                    } else {
                        context.writer.note_purges(shard, &records).await?;
                    }
                    *outage = Outage::default();
                    bytes += records
                        .iter()
                        .map(|record| record.bytes.len())
                        .sum::<usize>();
                    if let (None, Some(first)) = (progress.oldest_us(), records.first()) {
                        progress.set_oldest_us(first.time_us);
                    }
                    input.push(records, |record| {
                        types.contains(&record.stream.aggregate_type())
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
        let oldest_us = times.min().filter(|_| self.count() > 1);
        oldest_us.is_some_and(|oldest_us| match self.ends {
            Ends::Unknown => true,
            Ends::Assumed => {
                let now_us = self.context.clock.now().as_microsecond();
                self.awaits_replicas
                    || self.context.timeline.mode() == Mode::Standby
                    || now_us.saturating_sub(oldest_us) > CATCH_UP_AGE_US
                    || self.context.missing_shards.load(Ordering::Relaxed) > 0
            }
            Ends::Confirmed => false,
        })
    }

    /// Asks the other members where each shard's log ends, and makes the merge read up to there. This node's replicas
    /// catch up independently, so one of them may still lack older events. Returns `false` if the merge must wait
    /// because a shard's end is unknown.
    ///
    /// On a standby cluster, first waits for the batches copied from the source cluster to commit, because they may
    /// hold older events. The source may also have older events that it has not uploaded yet. The merge does not wait
    /// for those, so the view is marked for a rebuild after the standby's promotion.
    async fn confirm_ends(&mut self) -> bool {
        let Self { context, build, .. } = self;
        if context.timeline.mode() == Mode::Standby {
            let waiting = copy_rounds::wait_until_complete(&*context.feed, self.shards.clone());
            if !Box::pin(waiting).await {
                return false;
            }
            if !std::mem::replace(&mut self.has_merged_on_standby, true) {
                self.notes.push(Note::MergedOnStandby);
            }
        }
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

    /// Whether the merge must wait for a shard that returns no records. If `Outage::is_awaited` gives up on a shard,
    /// makes the merge skip that shard instead.
    fn is_held_up(&mut self) -> bool {
        let (is_alone, mut is_held_up) = (self.count() == 1, false);
        for (input, outage) in self.inputs.iter_mut().zip(&mut self.outages) {
            if !input.needs_read() || outage.since.is_none() {
                continue;
            }
            let (shard, position) = (input.reader.shard(), input.reader.position());
            let has_events = self.context.feed.committed_position(shard) > position;
            if is_alone || outage.is_awaited(&self.build, shard, has_events) {
                is_held_up = true;
            } else {
                input.goal = position;
            }
        }
        is_held_up
    }

    /// Returns an offset update for each shard that has advanced past its stored offset.
    pub(super) fn moves(&self) -> Vec<OffsetMove> {
        let moved = |(input, stored): (&Input, &u64)| OffsetMove {
            build: self.build.id,
            shard: input.reader.shard(),
            from: *stored,
            to: input.taken(),
            last: input.last,
        };
        let moves = self.inputs.iter().zip(&self.stored).map(moved);
        moves.filter(|moved| moved.to > moved.from).collect()
    }

    /// Returns the metadata changes to commit along with [`Self::moves`], and from then on treats those offsets as
    /// stored.
    pub(super) fn storing(&mut self) -> Vec<Note> {
        self.stored = self.inputs.iter().map(Input::taken).collect();
        std::mem::take(&mut self.notes)
    }

    /// Publishes each shard's progress to the view's readers. The events merged so far must already be stored or
    /// buffered.
    pub(super) fn publish(&self) {
        let progresses = self.build.shards.iter().skip(self.shards.start as usize);
        for ((input, outage), progress) in self.inputs.iter().zip(&self.outages).zip(progresses) {
            if outage.retry_at.is_none() {
                progress.set_failure(None);
            }
            if !progress.is_buffered() {
                progress.advance(input.taken());
            }
            progress.set_oldest_us(input.oldest_us().unwrap_or(0));
        }
    }

    /// Resolves when a shard may have more records. While a merge cycle is running, watches only the shards that block
    /// it.
    pub(super) fn readable(&self) -> impl Future<Output = ()> + Send + use<> {
        let awaited = |(input, outage): (&Input, &Outage)| {
            (self.turn.is_none() || (input.needs_read() && outage.since.is_some()))
                .then(|| (input.reader.shard(), input.awaited(), outage.retry_at))
        };
        let shards: Vec<_> = self
            .inputs
            .iter()
            .zip(&self.outages)
            .filter_map(awaited)
            .collect();
        let feed = Arc::clone(&self.context.feed);
        async move {
            let feed = &*feed;
            let wait = |(shard, after, retry_at)| async move {
                if let Some(at) = retry_at {
                    tokio::time::sleep_until(at).await;
                }
                feed.wait_committed(shard, after).await;
            };
            any(shards.into_iter().map(wait)).await;
        }
    }
}

impl Outage {
    /// Whether the merge should keep waiting for this unreadable shard. Normally it gives up after `SHARD_TIMEOUT`. But
    /// if the shard has unread events (`has_events`), a rebuild waits indefinitely: it cannot finish without those
    /// events anyway, and waiting keeps them in order.
    fn is_awaited(&mut self, build: &Build, shard: ShardId, has_events: bool) -> bool {
        let is_recent = self.since.is_some_and(|at| at.elapsed() < SHARD_TIMEOUT);
        if is_recent || (has_events && build.is_rebuild()) {
            return true;
        }
        if has_events && self.left_out != Some(true) {
            phalanx_base::warn!(
                projection = build.name,
                shard,
                "a view is continuing without an unreadable shard; it will be rebuilt if this puts events out of order"
            );
        }
        self.left_out = self.left_out.max(Some(has_events));
        false
    }
}

/// Completes when any of the futures does. Never completes if there are none.
pub(super) fn any<'a>(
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
