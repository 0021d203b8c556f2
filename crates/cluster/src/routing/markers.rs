//! Reads a shard's marker, its minimum module revision, from the shard's leader. It may be older than this node's
//! revision.

use std::time::Duration;

use phalanx_actors::format::modules::{Content, marker_stream};
use phalanx_actors::names::ShardId;
use phalanx_actors::request::{Answer, Failure};

use super::Router;
use super::calls::internal;

impl Router {
    /// The oldest module revision that the shard may still use; 0 if no deployment has set one.
    ///
    /// # Errors
    /// When its leader does not answer in time.
    #[doc(hidden)]
    pub async fn marked_revision(&self, shard: ShardId, within: Duration) -> Result<u64, Failure> {
        let stream = marker_stream(shard, self.shards()).map_err(internal)?;
        let (answer, _) = Box::pin(self.read_fresh(&stream, within)).await;
        let Answer::State(view) = answer? else {
            return Ok(0);
        };
        let marker: Content = serde_json::from_str(view.state.get()).map_err(internal)?;
        Ok(marker.revision)
    }
}
