//! The wire formats of node status and ping responses.
//!
//! Invariant: a released format does not change.

use bytes::Bytes;
use jiff::Timestamp;
use phalanx_actors::names::ShardId;
use phalanx_net::status::NodeView;

use super::{WireError, housekeeping, read_housekeeping};
use crate::membership::cache::MembershipSnapshot;

/// What a node with damaged copies says when it asks others how they are; the others ask without a word.
pub const WITH_DAMAGE: Bytes = Bytes::from_static(b"damaged");
/// What a node says that asks about another one itself, and not about its shards.
pub const WITHOUT_SHARDS: Bytes = Bytes::from_static(b"brief");
/// Begins a status request that names shards, each as a little-endian `u32`. Earlier releases answer it with all shards.
const ABOUT_SHARDS: &[u8] = b"shards";

/// Writes a status request about these shards only.
pub(crate) fn about_shards(shards: &[ShardId]) -> Bytes {
    let numbers = shards.iter().flat_map(|shard| shard.to_le_bytes());
    ABOUT_SHARDS.iter().copied().chain(numbers).collect()
}

/// The shards that a status request names; `None` if it is about all.
pub(crate) fn read_about_shards(request: &[u8]) -> Option<Vec<ShardId>> {
    let numbers = request.strip_prefix(ABOUT_SHARDS)?.chunks(4);
    numbers
        .map(|number| number.try_into().ok().map(ShardId::from_le_bytes))
        .collect()
}

/// Writes how a node is, for a peer that speaks this version.
///
/// # Errors
/// When it cannot be represented.
pub fn node_view(view: &NodeView, _protocol: u32) -> Result<Bytes, WireError> {
    housekeeping(view)
}

/// Reads how a peer is that speaks this version.
///
/// # Errors
/// See [`WireError`].
pub fn read_node_view(message: &[u8], _protocol: u32) -> Result<NodeView, WireError> {
    read_housekeeping(message)
}

/// The answer to a ping: news of the members, if there are any, and the time of day.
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
