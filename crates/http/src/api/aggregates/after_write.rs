//! Checks whether a read with `after=` arrives within `http.after_write_window_s` of the aggregate's last
//! write.
//!
//! A state does not carry the time of its last event, so that time is looked up in the aggregate's history.
//! A small cache avoids the lookup for clients that have just written through this node, or that poll.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::request::{Accepted, Failure, StateView};
use phalanx_cluster::routing::Router;
use tokio::sync::Semaphore;

use crate::metrics::late_reads;

/// The threshold for the late-read metric if `http.after_write_window_s` is unset.
const DEFAULT_WINDOW: Duration = Duration::from_secs(60);
const SLOTS: u64 = 8192;
/// The maximum number of concurrent write-time lookups that serve only the late-read metric. At the limit,
/// a read that would need another lookup is not counted in the metric.
const MAX_BACKGROUND_LOOKUPS: usize = 16;

type Slot = Mutex<Option<(Position, Timestamp)>>;

/// Enforces `http.after_write_window_s`, with a cache of write times by position.
#[derive(Debug)]
pub(crate) struct AfterWrite {
    window: Option<Duration>,
    slots: Box<[Slot]>,
    lookups: Arc<Semaphore>,
}

impl AfterWrite {
    pub(crate) fn new(window: Option<Duration>) -> Arc<Self> {
        Arc::new(Self {
            window,
            slots: (0..SLOTS).map(|_| Slot::default()).collect(),
            lookups: Arc::new(Semaphore::new(MAX_BACKGROUND_LOOKUPS)),
        })
    }

    /// `http.after_write_window_s`, if it is set.
    pub(crate) fn window(&self) -> Option<Duration> {
        self.window
    }

    /// Caches the write time of a command that was just accepted. Must not be called for a dry run.
    pub(crate) fn record_write(&self, router: &Router, accepted: &Accepted) {
        if !accepted.replayed && !accepted.events.is_empty() {
            self.remember(accepted.position, router.now());
        }
    }

    /// Whether a state read with `after=` is allowed. It is if the aggregate was written within the last
    /// `http.after_write_window_s` seconds, or if that setting is unset.
    pub(crate) async fn admits(
        self: &Arc<Self>,
        router: &Router,
        view: &StateView,
        within: Duration,
    ) -> Result<bool, Failure> {
        let (stream, sequence, position) = (&view.stream, view.sequence_number, view.position);
        let known = self.slot(position).and_then(|slot| *slot.lock());
        let written = match known.filter(|(known, _)| *known == position) {
            Some((_, time)) => time,
            None if self.window.is_some() => {
                Box::pin(self.look_up(router, stream, sequence, position, within)).await?
            }
            None => {
                if let Ok(permit) = Arc::clone(&self.lookups).try_acquire_owned() {
                    let (this, router, stream) = (Arc::clone(self), router.clone(), stream.clone());
                    tokio::spawn(async move {
                        let found = this.look_up(&router, &stream, sequence, position, within);
                        if let Ok(written) = Box::pin(found).await {
                            this.count_if_late(&router, &stream, written);
                        }
                        drop(permit);
                    });
                }
                return Ok(true);
            }
        };
        Ok(!self.count_if_late(router, stream, written) || self.window.is_none())
    }

    fn count_if_late(&self, router: &Router, stream: &StreamName, written: Timestamp) -> bool {
        let age = Duration::try_from(router.now().duration_since(written));
        let is_late = age.is_ok_and(|age| age > self.window.unwrap_or(DEFAULT_WINDOW));
        if is_late {
            late_reads(stream.aggregate_type().to_owned()).increment(1);
        }
        is_late
    }

    async fn look_up(
        &self,
        router: &Router,
        stream: &StreamName,
        sequence: u64,
        position: Position,
        within: Duration,
    ) -> Result<Timestamp, Failure> {
        let page = router.history(stream, sequence, 1, 1, within).await?;
        // The page is empty if an upcaster drops the event. Such an event was written by older code, so treat it as
        // old.
        let written = page
            .events
            .first()
            .map_or(Timestamp::UNIX_EPOCH, |event| event.time);
        self.remember(position, written);
        Ok(written)
    }

    fn remember(&self, position: Position, written: Timestamp) {
        if let Some(slot) = self.slot(position) {
            *slot.lock() = Some((position, written));
        }
    }

    fn slot(&self, position: Position) -> Option<&Slot> {
        // Consecutive positions of a shard use consecutive cache slots, starting at a hash of the shard number.
        let start = u64::from(position.shard).wrapping_mul(0x9e37_79b9);
        let index = start.wrapping_add(position.number) % SLOTS;
        self.slots.get(usize::try_from(index).ok()?)
    }
}
