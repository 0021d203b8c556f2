//! The `Phalanx-Route` header, which tells a client which node answered and which node leads the shard. From
//! that, the client learns which of its URLs reaches the leader.
//!
//! The header is only a hint, since any node forwards requests. It names nodes, and holds no addresses. A
//! node's name includes the timeline, because a restored cluster may have the same node ids as its source.
//! A node without peers does not send the header.

use bytes::{BufMut, BytesMut};
use http::{HeaderName, HeaderValue};
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_base::settings::values::roles::Role;

use crate::api::app::App;
use crate::response::Reply;
use crate::response::render::put_number;

const ROUTE: HeaderName = HeaderName::from_static("phalanx-route");

/// Adds the header with this node and, if known, the leader of `shard`. Only gateways send it.
pub(crate) fn add(app: &App, shard: Option<ShardId>, reply: &mut Reply) {
    write(app, shard, false, reply);
}

/// Like [`add`], but the header also says whether a boundary assigns the stream's whole type to one shard.
pub(crate) fn add_for(app: &App, stream: &StreamName, shard: ShardId, reply: &mut Reply) {
    let layout = app.router.layout();
    let is_by_type =
        layout.has_boundaries() && layout.shard_of_type(stream.aggregate_type()).is_some();
    write(app, Some(shard), is_by_type, reply);
}

fn write(app: &App, shard: Option<ShardId>, is_by_type: bool, reply: &mut Reply) {
    if !app.router.has_peers() || !app.roles.contains(&Role::Gateway) {
        return;
    }
    let timeline = app.timeline.start();
    let mut out = BytesMut::with_capacity(80);
    out.put_slice(b"node=");
    put_name(&mut out, app.node_id, timeline);
    if let Some(shard) = shard
        && let Some(leader) = app.router.known_leader(shard)
    {
        out.put_slice(b", leader=");
        put_name(&mut out, leader, timeline);
        out.put_slice(b", shard=");
        put_number(&mut out, u64::from(shard));
        out.put_slice(b", shards=");
        put_number(&mut out, u64::from(app.router.shards()));
        if is_by_type {
            out.put_slice(b", by=type");
        }
    }
    if let Ok(value) = HeaderValue::from_maybe_shared(out.freeze()) {
        reply.headers_mut().insert(ROUTE, value);
    }
}

/// Writes a node's name, starting with a letter as structured-field tokens must.
fn put_name(out: &mut BytesMut, node: u64, timeline: u64) {
    out.put_u8(b'n');
    put_number(out, node);
    out.put_u8(b't');
    put_number(out, timeline);
}
