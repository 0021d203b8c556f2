//! Drops the erased data that a node holds only in memory, as soon as it has completed a purge.
//!
//! A leader's request for this node's state does so too, but it may come much later, such as with the first doctor after
//! a restore. It would then drop what has been logged since.

use std::time::Duration;

use phalanx_actors::names::ShardId;

use super::completion::confirm_purged;
use super::service::Service;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn follow_purges(service: &Service, shard: ShardId) {
    let Some(mut erasures) = service.journal.watch_erasures(shard) else {
        return;
    };
    let mut confirmed = None;
    loop {
        erasures.mark_unchanged();
        let last = service.journal.last_purge(shard).map(|it| it.position);
        if let Some(position) = last.filter(|_| last != confirmed) {
            if !confirm_purged(service, shard, position).await {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            phalanx_base::debug!(shard, position, "dropped erased data from memory");
            confirmed = last;
        }
        if erasures.changed().await.is_err() {
            return;
        }
    }
}
