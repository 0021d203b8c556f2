//! The versions of the protocol between nodes, and the data formats that need them.

/// The oldest supported version of the protocol between nodes: the newest one of the last release.
pub const PROTOCOL_MIN: u32 = 11;
/// The newest supported version. Consecutive releases share at least one version, which allows rolling upgrades.
pub const PROTOCOL_MAX: u32 = 11;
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
/// Pairs of a data format and the first protocol version whose nodes read it, in ascending order.
pub const FORMAT_PROTOCOLS: &[(u32, u32)] = &[(6, 11)];

/// The oldest and newest supported protocol versions. Tests simulate other releases with
/// `FAILPOINTS='cluster::protocol=return(12-13)'`.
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
