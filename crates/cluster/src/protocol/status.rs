//! The wire formats of node status and ping responses.
//!
//! Invariant: a released format does not change.

use bytes::Bytes;
use jiff::Timestamp;
use phalanx_actors::names::ShardId;
use phalanx_net::status::NodeView;

use super::{WireError, housekeeping, read_housekeeping};
use crate::membership::cache::MembershipSnapshot;

/// The status request of a node with damaged replicas. The ordinary request is empty.
pub const WITH_DAMAGE: Bytes = Bytes::from_static(b"damaged");
/// A status request for the node only, without its shards.
pub const WITHOUT_SHARDS: Bytes = Bytes::from_static(b"brief");
/// The prefix of a status request for specific shards. The shard ids follow, each as a little-endian `u32`.
const ABOUT_SHARDS: &[u8] = b"shards";

/// Writes a status request about these shards only.
pub(crate) fn about_shards(shards: &[ShardId]) -> Bytes {
    let numbers = shards.iter().flat_map(|shard| shard.to_le_bytes());
    ABOUT_SHARDS.iter().copied().chain(numbers).collect()
}

/// Decodes the shards that a status request asks about. `None` if it is not a request for specific shards.
pub(crate) fn read_about_shards(request: &[u8]) -> Option<Vec<ShardId>> {
    let numbers = request.strip_prefix(ABOUT_SHARDS)?.chunks(4);
    numbers
        .map(|number| number.try_into().ok().map(ShardId::from_le_bytes))
        .collect()
}

/// Encodes a node's status.
///
/// # Errors
/// When it cannot be represented.
pub fn node_view(view: &NodeView) -> Result<Bytes, WireError> {
    housekeeping(view)
}

/// Decodes a peer's status.
///
/// # Errors
/// See [`WireError`].
pub fn read_node_view(message: &[u8]) -> Result<NodeView, WireError> {
    read_housekeeping(message)
}

/// Encodes a ping's reply: any newer membership, and the wall-clock time.
pub(crate) fn pong(news: Option<&MembershipSnapshot>, time: Timestamp) -> Result<Bytes, WireError> {
    housekeeping(&(news, time.as_microsecond()))
}

/// Reads what [`pong`] wrote.
pub(crate) fn read_pong(
    bytes: &[u8],
) -> Result<(Option<MembershipSnapshot>, Option<Timestamp>), WireError> {
    let (news, time_us) = read_housekeeping(bytes)?;
    Ok((news, Timestamp::from_microsecond(time_us).ok()))
}
