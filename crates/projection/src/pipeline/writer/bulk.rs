//! Starts and ends the writer's bulk loads, and interleaves their flushes with other work.
//!
//! Invariant: during a bulk load, nothing else changes the rows, offsets or dead letters of that view build. The
//! build does not replace the live one, and none of its shards are delegated to other nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use phalanx_actors::projection::Key;
use phalanx_actors::views::Scan;
use phalanx_base::util::failpoints::crash_point;
use tokio::time::Instant;

use super::bulk_load::{BulkLoad, Phase};
use super::{Writer, budget};
use crate::pipeline::pacing::unqueued;
use crate::pipeline::work::{Batch, Control, Found, Read, Work, far_behind_events};
use crate::state::build::Build;
use crate::state::error::StoreError;
use crate::state::notes::Note;
use crate::store::sqlite::commit_digest;

/// A flush commits its transaction after this time, or earlier if other work is waiting for the writer.
const TRANSACTION_TIME: Duration = Duration::from_millis(250);
/// Replaces `TRANSACTION_TIME` while views have no readers. Fewer, longer transactions are cheaper: if rows arrive in
/// no particular index order, each commit rewrites most pages of that index.
const UNREAD_TRANSACTION_TIME: Duration = Duration::from_secs(4);
/// The maximum pause between two transactions of a flush. Pausing lets the projectors of live views read and commit.
const MAX_PAUSE: Duration = Duration::from_millis(10);
/// How often an idle writer checks for bulk loads to flush.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// After a request forces a flush, delay the next bulk load this long: more such requests are likely.
const COOLDOWN: Duration = Duration::from_secs(5);
/// The time limit for saving the buffered rows of bulk loads at shutdown.
const STAGING_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether a request can use the bulk load's buffer, or must flush it first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    Buffer,
    Flush,
}

/// Returns the build that `work` concerns, and whether a bulk load of that build must be flushed before `work` can run.
/// Returns `None` if `work` is independent of bulk loads.
fn need(work: &Work) -> Option<(&Arc<Build>, Need)> {
    let (build, is_plain) = match work {
        Work::Batch(batch) => {
            let update = &batch.update;
            let is_sample = matches!(update.notes.as_slice(), [Note::Sample { .. }]);
            if is_sample && update.moves.is_empty() && batch.rows() == 0 {
                return None;
            }
            let is_plain = !update.moves.is_empty()
                && !update.is_out_of_turn
                && update.letters.is_empty()
                && update.notes.iter().all(|it| matches!(it, Note::Forget(_)));
            (&batch.build, is_plain)
        }
        Work::Read(build, Read::Rows { scans, .. }) => {
            (build, scans.iter().all(|it| it.column == Scan::OWNER))
        }
        Work::Control(Control::Swap { new, .. }) => (new, false),
        _ => return None,
    };
    Some((build, if is_plain { Need::Buffer } else { Need::Flush }))
}

impl Writer {
    pub(super) fn load_of(&mut self, build: &Build) -> Option<&mut BulkLoad> {
        self.loads.iter_mut().find(|it| it.build.id == build.id)
    }

    /// Offers `work` to its view's bulk load, which may buffer it or defer it until after the flush. Otherwise returns
    /// `work` for the caller to run.
    pub(super) async fn divert(&mut self, work: Work) -> Option<Work> {
        if self.store.may_write().is_err() {
            self.loads.clear();
            return Some(work);
        }
        let Some((build, need)) = need(&work).map(|(it, need)| (Arc::clone(it), need)) else {
            return Some(work);
        };
        if need == Need::Buffer && matches!(work, Work::Batch(_)) && build.may_buffer() {
            Box::pin(self.begin_load(&build)).await;
        }
        let Some(load) = self.load_of(&build) else {
            return Some(work);
        };
        if need == Need::Flush {
            load.is_cut_short = true;
            load.begin_flush();
        }
        if load.is_flushing() {
            load.held.push(work);
            return None;
        }
        let Work::Batch(Batch {
            mut update, reply, ..
        }) = work
        else {
            return Some(work);
        };
        let absorbed = load.absorb(&mut update).map_err(Arc::new);
        if absorbed.is_ok() {
            build.handled.fetch_add(update.events, Ordering::Relaxed);
            self.metrics.handled(&build.name, update.events);
        }
        let _gone = reply.send(absorbed.map(|()| update.workspace));
        budget::evict(&mut self.loads, self.options.buffer_bytes);
        None
    }

    /// Begins a bulk load if the build has none and is far behind.
    async fn begin_load(&mut self, build: &Arc<Build>) {
        let cooldown = self
            .ledgers
            .get(&build.id)
            .and_then(|it| it.unbuffered_until);
        if self.load_of(build).is_some() || cooldown > Some(Instant::now()) {
            return;
        }
        let (mut ends, mut behind) = (Vec::new(), 0);
        for (shard, progress) in build.by_shard() {
            let end = self.options.feed.committed_position(shard);
            behind += end.saturating_sub(progress.reached());
            ends.push(end);
        }
        if behind <= far_behind_events(self.options.buffer_bytes) {
            return;
        }
        while self.pending.iter().any(|it| it.build.id == build.id) {
            Box::pin(self.commit_next()).await;
        }
        // If the view's stored offsets and metadata cannot be loaded, the batch takes the normal write path, which
        // reports the error.
        if let Ok((ledger, store)) = self.ledger(build).await {
            let load = BulkLoad::begin(build, store.dialect(), &ledger.offsets, ends);
            self.loads.push(load);
        }
    }

    /// Reads rows for a projector. If the build has a bulk load, its buffered rows take precedence over stored ones.
    pub(super) async fn read_rows(
        &mut self,
        build: &Build,
        keys: Vec<(usize, Key)>,
        scans: Vec<Scan>,
    ) -> Result<Found, StoreError> {
        self.ledger(build).await?;
        let (ledger, store) = (&self.ledgers[&build.id], &mut self.store);
        let load = self.loads.iter().find(|it| it.build.id == build.id);
        let buffer = load.map(|it| &it.rows);
        match buffer {
            Some(buffer) => Box::pin(buffer.read(ledger, store, keys, scans)).await,
            None => Ok((
                ledger.read(store, &keys).await?,
                ledger.scan(store, &scans).await?,
            )),
        }
    }

    /// The latest time at which [`Self::advance_loads`] must next be called.
    pub(super) fn loads_due(&self) -> Option<Instant> {
        if budget::next_flush(&self.loads, self.options.buffer_bytes).is_some() {
            return Some(self.flush_at);
        }
        (!self.loads.is_empty()).then(|| Instant::now() + POLL_INTERVAL)
    }

    /// Runs the next transaction of a bulk load's flush, if one is due. Once the flush is complete, returns the
    /// requests that were waiting for it.
    pub(super) async fn advance_loads(&mut self) -> Vec<Work> {
        if self.store.may_write().is_err() {
            // This node has lost the writer lock, so drop the buffered rows. All projectors stop, and the next writer
            // resumes from what is stored.
            self.loads.clear();
        }
        for load in &mut self.loads {
            if load.is_due() {
                load.begin_flush();
            }
            if load.build.is_stopping.load(Ordering::Relaxed) {
                // Drop the requests that wait for the flush, which makes them fail. Otherwise they would block the
                // projectors that the supervisor is trying to stop.
                load.held.retain(|work| matches!(work, Work::Control(_)));
            }
        }
        let next = budget::next_flush(&self.loads, self.options.buffer_bytes);
        let Some(at) = next.filter(|_| self.flush_at <= Instant::now()) else {
            return Vec::new();
        };
        let (mut load, began) = (self.loads.remove(at), Instant::now());
        if !self.flush(&mut load).await {
            self.flush_at = Instant::now() + RETRY_INTERVAL;
        } else if self.has_other_work() {
            self.flush_at = Instant::now() + (began.elapsed() / 4).min(MAX_PAUSE);
        }
        if load.phase != Phase::Done {
            self.loads.push(load);
            return Vec::new();
        }
        Box::pin(load.table.remove(&mut self.store)).await;
        if let Some(ledger) = self.ledgers.get_mut(&load.build.id) {
            ledger.unbuffered_until = load.is_cut_short.then(|| Instant::now() + COOLDOWN);
        }
        load.held
    }

    /// Ends all bulk loads at shutdown. If time allows, writes their buffered rows to the staging table, from which the
    /// next writer applies them.
    pub(super) async fn stage_loads(&mut self) {
        let deadline = Instant::now() + STAGING_TIMEOUT;
        while let Some(mut load) = self.loads.pop() {
            load.begin_flush();
            while matches!(load.phase, Phase::Staging(_))
                && Instant::now() < deadline
                && self.flush(&mut load).await
            {}
        }
    }

    fn transaction_time(&self, phase: Phase) -> Duration {
        match phase {
            Phase::Applying if self.options.reader_activity.is_idle() => UNREAD_TRANSACTION_TIME,
            _ => TRANSACTION_TIME,
        }
    }

    fn has_other_work(&self) -> bool {
        !self.receiver.is_empty() || !self.pending.is_empty()
    }

    /// Runs one transaction of `load`'s flush, and returns whether it committed. If it did not, the reason is shown in
    /// the rebuild's status.
    async fn flush(&mut self, load: &mut BulkLoad) -> bool {
        let mut failure = match self.store.is_shared() {
            true => None,
            false => self.options.disk_quota.pause_reason(&load.build),
        };
        if failure.is_none() {
            // Give unused buffer memory to SQLite's page cache, so that each page is written once. Staging only
            // appends, and the allocator keeps most of the buffer's memory until all of its rows are staged.
            let used = load.bytes() + budget::used(&self.loads);
            let free = match load.phase {
                Phase::Applying => self.options.buffer_bytes.saturating_sub(used),
                _ => 0,
            };
            Box::pin(self.store.set_extra_cache(free)).await;
            let is_long = !self.store.is_shared();
            let flushed = unqueued(Box::pin(self.try_flush(load)), is_long).await;
            Box::pin(self.store.set_extra_cache(0)).await;
            if let Err(error) = flushed {
                Box::pin(self.give_up(&[load.build.id], &error)).await;
                failure = Some(error.to_string());
            }
        }
        let has_committed = failure.is_none();
        *load.build.flush_failure.lock() = failure;
        has_committed
    }

    async fn try_flush(&mut self, load: &mut BulkLoad) -> Result<(), StoreError> {
        let (build, began, mut phase) = (Arc::clone(&load.build), Instant::now(), load.phase);
        self.store.may_write()?;
        self.store.begin().await?;
        loop {
            let (ledger, store) = self.ledger(&build).await?;
            phase = Box::pin(load.step(phase, ledger, store)).await?;
            if std::mem::discriminant(&phase) != std::mem::discriminant(&load.phase)
                || self.has_other_work()
                || began.elapsed() >= self.transaction_time(phase)
            {
                break;
            }
        }
        let (ledger, store) = self.ledger(&build).await?;
        if !store.is_shared() {
            let sealed = [(build.id, ledger.sealed())];
            commit_digest::close(&mut store.connection()?, &sealed).await?;
        }
        store.commit().await?;
        crash_point!("projection::after_flush_commit");
        *build.notes.lock() = Some(ledger.notes.clone());
        load.committed(phase);
        Ok(())
    }
}
