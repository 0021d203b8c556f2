//! The versions of the protocol between nodes, and what each one added.

/// The oldest supported version of the protocol between nodes, which release 0.1.0 uses. Every peer supports the
/// features introduced up to this version, so the code uses them without checking the peer's version.
pub const PROTOCOL_MIN: u32 = 5;
/// The newest supported version. Consecutive releases share at least one version, which allows rolling upgrades.
pub const PROTOCOL_MAX: u32 = 11;
/// The first version in which nodes report a full disk.
pub const PROTOCOL_WITH_SPACE: u32 = 2;
/// The first version in which nodes ask one another for committed events
/// ([`CallKind::Copies`](crate::rpc::transport::CallKind::Copies) and
/// [`CallKind::Records`](crate::rpc::transport::CallKind::Records)).
pub const PROTOCOL_WITH_FEEDS: u32 = 2;
/// The first version in which a drain can be cancelled
/// ([`CallKind::Undrain`](crate::rpc::transport::CallKind::Undrain)).
pub const PROTOCOL_WITH_UNDRAIN: u32 = 2;
/// The first version in which nodes ping one another ([`CallKind::Ping`](crate::rpc::transport::CallKind::Ping)).
pub const PROTOCOL_WITH_PINGS: u32 = 3;
/// The first protocol version in which nodes report which peers they can reach.
pub const PROTOCOL_WITH_REACH: u32 = 4;
/// The first version that tells a caller which calls were not processed ([`Tag::GoAway`](super::frame::Tag::GoAway)).
pub const PROTOCOL_WITH_GO_AWAY: u32 = 4;
/// The first version in which a new connection is tested with a large packet ([`Tag::Echo`](super::frame::Tag::Echo)).
pub const PROTOCOL_WITH_ECHO: u32 = 5;
/// The first version in which ping responses carry the wall-clock time.
pub const PROTOCOL_WITH_TIME: u32 = 5;
/// The first version in which a node can relay a request for another node
/// ([`CallKind::Relay`](crate::rpc::transport::CallKind::Relay)).
pub const PROTOCOL_WITH_RELAY: u32 = 5;
/// The first version whose nodes accept `+`, `|` and `=` in the id of an aggregate.
pub const PROTOCOL_WITH_WIDE_IDS: u32 = 6;
/// The first version whose nodes read data format 2: effects, non-expiring idempotency keys and their hidden aggregate
/// types.
pub const PROTOCOL_WITH_FORMAT_2: u32 = 7;
/// The first version whose nodes read data format 3; see `phalanx_actors::format::version`.
pub const PROTOCOL_WITH_FORMAT_3: u32 = 8;
/// The first version whose nodes read data format 4.
pub const PROTOCOL_WITH_FORMAT_4: u32 = 9;
/// The first version whose nodes read data format 5.
pub const PROTOCOL_WITH_FORMAT_5: u32 = 10;
/// The first version whose nodes withhold the text of a failure from their clients.
pub const PROTOCOL_WITH_PRIVATE_FAILURES: u32 = 11;
/// The first version whose nodes read data format 6.
pub const PROTOCOL_WITH_FORMAT_6: u32 = 11;
/// Pairs of (data format, first protocol version that supports it), from format 2 on.
pub const FORMAT_PROTOCOLS: [(u32, u32); 5] = [
    (2, PROTOCOL_WITH_FORMAT_2),
    (3, PROTOCOL_WITH_FORMAT_3),
    (4, PROTOCOL_WITH_FORMAT_4),
    (5, PROTOCOL_WITH_FORMAT_5),
    (6, PROTOCOL_WITH_FORMAT_6),
];

/// The oldest and newest supported protocol versions. Tests simulate other releases with
/// `FAILPOINTS='cluster::protocol=return(5-5)'`.
pub(crate) fn protocol_range() -> (u32, u32) {
    phalanx_base::util::failpoints::fail_point!("cluster::protocol", |range| {
        let range = range.unwrap_or_default();
        let (least, most) = range.split_once('-').unwrap_or((&range, &range));
        (
            least.parse().unwrap_or(PROTOCOL_MIN),
            most.parse().unwrap_or(PROTOCOL_MAX),
        )
    });
    (PROTOCOL_MIN, PROTOCOL_MAX)
}
