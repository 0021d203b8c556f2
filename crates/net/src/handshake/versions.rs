//! The versions of the protocol between nodes, and the data formats that need them.

/// The oldest supported version of the protocol between nodes: the newest one of the last release.
pub const PROTOCOL_MIN: u32 = 11;
/// The newest supported version. Consecutive releases share at least one version, which allows rolling upgrades.
pub const PROTOCOL_MAX: u32 = 12;
/// Pairs of a data format and the first protocol version whose nodes read it, in ascending order.
pub const FORMAT_PROTOCOLS: &[(u32, u32)] = &[(6, 11), (7, 12)];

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
