//! Records damage that a read has found, and decides whether the replica stays in service.
//!
//! Taking the replica out of service (`Shard::refuse`) lets another voter take over the shard, and starts the repair.
//!
//! Invariant: a read never takes a shard's only replica out of service, because one unreadable row would then
//! cause an outage. A read within [`peeking`] never takes any replica out of service.

use std::sync::atomic::Ordering;

use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::JournalError;

use crate::Journal;
use crate::write::shard::Shard;

phalanx_actors::declare_metrics! {
    /// Failed scrub reads, plus replicas first found damaged by other reads.
    fn damage_found() -> Counter = "phalanx_scrub_damage_total";
}

tokio::task_local! {
    static IS_PEEKING: bool;
}

/// Runs `work` so that reads of damaged data fail without taking the shard out of service.
#[doc(hidden)]
pub async fn peeking<T>(work: impl Future<Output = T>) -> T {
    IS_PEEKING.scope(true, work).await
}

fn is_peeking() -> bool {
    IS_PEEKING.try_with(|it| *it).unwrap_or(false)
}

/// Wraps `read` so that the caller's [`peeking`] scope also applies on the thread that runs it.
pub(super) fn in_current_scope<T>(read: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let is_peeking = is_peeking();
    move || IS_PEEKING.sync_scope(is_peeking, read)
}

#[doc(hidden)]
pub fn count_damage(times: u64) {
    damage_found().increment(times);
}

impl Shard {
    /// Reports damage that a read has found. The shard may stay in service, so a caller that cannot continue without
    /// the row must also call `refuse`.
    pub(crate) fn corrupt(&self, what: impl Into<String>, reason: impl ToString) -> JournalError {
        let error = JournalError::Corrupt {
            shard: self.id,
            what: what.into(),
            reason: reason.to_string(),
        };
        let is_new = self.note_damage(&error);
        count_damage(u64::from(is_new));
        if !is_peeking() && !self.is_only_replica.load(Ordering::Relaxed) {
            return self.refuse(error);
        }
        if is_new {
            phalanx_base::error!(shard = self.id, %error, "found damaged data in the journal; the replica stays in service");
        }
        error
    }

    /// Records damage, and returns `true` if it is the first known damage. Ignores out-of-service shards, whose rows
    /// may have been deleted on purpose.
    pub(crate) fn note_damage(&self, error: &JournalError) -> bool {
        if self.is_detached || self.health().is_err() {
            return false;
        }
        self.damage.lock().replace(error.clone()).is_none()
    }
}

impl Journal {
    /// Damage found in the local replica since startup, whether or not the shard was taken out of service.
    #[doc(hidden)]
    pub fn known_damage(&self, shard: ShardId) -> Option<JournalError> {
        let state = self.0.shared.shard(shard)?;
        state.fault().or_else(|| state.damage.lock().clone())
    }

    /// Records whether this node is the shard's only voter.
    #[doc(hidden)]
    pub fn set_only_replica(&self, shard: ShardId, is_only: bool) {
        if let Some(state) = self.0.shared.shard(shard) {
            state.is_only_replica.store(is_only, Ordering::Relaxed);
        }
    }
}
