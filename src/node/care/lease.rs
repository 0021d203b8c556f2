//! Honours the leases that this node granted before it restarted, even if `raft.election_timeout_max_ms` has been
//! lowered since.
//!
//! After a restart, a Raft group refuses to vote for one lease duration. The file `lease` holds the duration that
//! applied before the restart, in milliseconds. If that was longer, startup also waits for the difference.

use std::time::Duration;

use phalanx_base::settings::Settings;
use phalanx_base::util::files::replace_synced;

const FILE: &str = "lease";

/// If the previous process used a longer lease, waits for the difference. Then records the configured
/// lease.
pub(crate) async fn await_earlier_grants(settings: &Settings) {
    let path = settings.node.data_dir.join(FILE);
    let lease_ms = settings.raft.election_timeout_max_ms;
    let text = std::fs::read_to_string(&path).unwrap_or_default();
    let earlier_ms: u64 = text.trim().parse().unwrap_or(0);
    if earlier_ms == lease_ms {
        return;
    }
    if let Some(wait_ms) = earlier_ms.checked_sub(lease_ms) {
        tracing::info!(
            wait_ms,
            "waiting for the previous, longer lease to end, because raft.election_timeout_max_ms was lowered"
        );
        tokio::time::sleep(Duration::from_millis(wait_ms)).await;
    }
    // Only warn if the write fails, because a node must be able to start on a full disk.
    if let Err(error) = replace_synced(&path, format!("{lease_ms}\n").as_bytes()) {
        tracing::warn!(%error, "failed to record the lease duration; restart the node once more with the current \
            settings before you lower raft.election_timeout_max_ms");
    }
}
