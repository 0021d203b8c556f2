//! A node's cached knowledge of its cluster's mode: serving, standby or sealed.
//!
//! The cache may be stale, so it only affects how requests are answered. Whether a write is accepted depends on
//! the phase records in the shard's log, not on this cache.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::RwLock;
use phalanx_actors::format::phase::Promotion;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::Timeline;

/// How many log positions a standby leaves free before the start of its own timeline, as room for the source cluster's
/// future events.
pub const STANDBY_GAP: u64 = 1 << 40;

/// Whether a cluster serves clients.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    #[default]
    Serving,
    Standby,
    Sealed,
}

/// A cluster's mode, and its relation to the cluster that it copies or has replaced.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterRole {
    pub mode: Mode,
    /// Whether the role was read from the log, possibly before a restart.
    pub is_confirmed: bool,
    /// On a standby, the source's timeline.
    pub source: Option<u64>,
    /// Whether a standby has finished its initial catch-up.
    pub has_caught_up: bool,
    /// On a standby, the time up to which it has everything that its source cluster committed.
    pub current_as_of_us: i64,
    pub promotion: Option<Promotion>,
    /// Whether `promotion` is only for practice.
    #[serde(default)]
    pub is_drill: bool,
}

#[derive(Debug)]
pub(super) struct SharedRole {
    current: RwLock<Arc<ClusterRole>>,
    /// A lock-free copy of `current.mode`, read by every request.
    mode: AtomicU8,
    /// The same for `current.is_drill`. It is set before `mode` changes, and read after it.
    is_drill: AtomicBool,
    changes: watch::Sender<Mode>,
    reads_paused_until: RwLock<Option<Instant>>,
    successor: OnceLock<u64>,
    is_held: watch::Sender<bool>,
}

impl Default for SharedRole {
    fn default() -> Self {
        Self {
            current: RwLock::default(),
            mode: AtomicU8::new(Mode::Serving as u8),
            is_drill: AtomicBool::new(false),
            changes: watch::Sender::new(Mode::Serving),
            reads_paused_until: RwLock::default(),
            successor: OnceLock::new(),
            is_held: watch::Sender::new(false),
        }
    }
}

impl Timeline {
    /// The mode of [`Self::role`], without a lock.
    #[doc(hidden)]
    #[inline]
    pub fn mode(&self) -> Mode {
        match self.0.role.mode.load(Ordering::Acquire) {
            mode if mode == Mode::Serving as u8 => Mode::Serving,
            mode if mode == Mode::Standby as u8 => Mode::Standby,
            _ => Mode::Sealed,
        }
    }

    /// Whether the cluster comes from `standby promote --drill`.
    #[doc(hidden)]
    #[inline]
    pub fn is_standby_drill(&self) -> bool {
        self.0.role.is_drill.load(Ordering::Acquire)
    }

    #[doc(hidden)]
    pub fn role(&self) -> Arc<ClusterRole> {
        Arc::clone(&self.0.role.current.read())
    }

    #[doc(hidden)]
    pub fn set_role(&self, role: ClusterRole) {
        let (shared, mode) = (&self.0.role, role.mode);
        // Hold the lock to the end, so that concurrent calls leave `current`, `mode` and `changes` in agreement.
        let mut current = shared.current.write();
        shared.is_drill.store(role.is_drill, Ordering::Release);
        *current = Arc::new(role);
        if shared.mode.swap(mode as u8, Ordering::AcqRel) != mode as u8 {
            shared.changes.send_replace(mode);
        }
    }

    /// Makes this node's shards act as sealed, because a standby may have taken over. Call it before they start.
    #[doc(hidden)]
    pub fn hold(&self) {
        self.0.role.is_held.send_replace(true);
        self.set_role(ClusterRole {
            mode: Mode::Sealed,
            ..ClusterRole::clone(&self.role())
        });
    }

    /// Ends the hold, unless a successor is known. Returns whether this call ended it.
    #[doc(hidden)]
    pub fn release(&self) -> bool {
        self.successor().is_none() && self.0.role.is_held.send_replace(false)
    }

    #[doc(hidden)]
    pub fn is_held(&self) -> bool {
        *self.0.role.is_held.borrow()
    }

    /// Whether the node is held, and does not know yet if a standby has taken over.
    #[doc(hidden)]
    pub fn is_in_doubt(&self) -> bool {
        self.is_held() && self.successor().is_none()
    }

    #[doc(hidden)]
    pub fn watch_hold(&self) -> watch::Receiver<bool> {
        self.0.role.is_held.subscribe()
    }

    /// Notes the timeline of a standby that has taken over, which makes the hold final.
    #[doc(hidden)]
    pub fn set_successor(&self, successor: u64) {
        self.0.role.successor.get_or_init(|| successor);
        self.hold();
    }

    /// The successor that this node found before it served.
    #[doc(hidden)]
    pub fn successor(&self) -> Option<u64> {
        self.0.role.successor.get().copied()
    }

    /// A receiver that is notified only when the mode changes.
    #[doc(hidden)]
    pub fn watch_mode(&self) -> watch::Receiver<Mode> {
        self.0.role.changes.subscribe()
    }

    /// Makes a standby refuse reads for this long, or until its promotion.
    #[doc(hidden)]
    pub fn pause_standby_reads(&self, length: Duration) {
        *self.0.role.reads_paused_until.write() = Some(Instant::now() + length);
    }

    /// Whether a standby has finished its initial catch-up, and reads are not paused.
    #[doc(hidden)]
    pub fn is_standby_readable(&self) -> bool {
        self.role().has_caught_up && *self.0.role.reads_paused_until.read() <= Some(Instant::now())
    }

    /// How far a standby lags behind its source; zero in any other mode.
    #[doc(hidden)]
    pub fn source_lag(&self, now_us: i64) -> Duration {
        let role = (self.mode() == Mode::Standby).then(|| self.role());
        // Check the mode again, because the standby may have been promoted between the two reads.
        let role = role.filter(|it| it.mode == Mode::Standby);
        let lag_us = role.map_or(0, |it| now_us.saturating_sub(it.current_as_of_us));
        Duration::from_micros(u64::try_from(lag_us).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_mode_notifies_and_only_a_standby_lags() {
        let timeline = Timeline::default();
        for (mode, current_as_of_us, notifies, lag_us) in [
            (Mode::Serving, 0, false, 0),
            (Mode::Standby, 3, true, 7),
            (Mode::Standby, 12, false, 0),
            (Mode::Sealed, 3, true, 0),
        ] {
            let watcher = timeline.watch_mode();
            timeline.set_role(ClusterRole {
                mode,
                current_as_of_us,
                ..ClusterRole::default()
            });
            assert_eq!(timeline.mode(), mode);
            assert_eq!(watcher.has_changed().unwrap(), notifies);
            assert_eq!(timeline.source_lag(10), Duration::from_micros(lag_us));
        }
    }
}
