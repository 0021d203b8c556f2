//! Advice on the layout of a healthy cluster. `GET /v1/cluster` returns it along with the members.

use std::collections::BTreeMap;

use phalanx_actors::layout::Boundaries;
use phalanx_base::settings::values::roles::Role;
use phalanx_net::NodeId;
use phalanx_net::status::{ClusterView, MemberRole, MemberState, MemberView};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `GET /v1/cluster`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Cluster")]
pub struct ClusterStatus {
    #[serde(flatten)]
    pub view: ClusterView,
    /// What an operator could improve, such as too few shards for the members. None of it is a fault.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub advice: Vec<String>,
    /// The aggregate types of each boundary, as in `cluster.boundaries`.
    #[serde(default, skip_serializing_if = "Boundaries::is_empty")]
    pub boundaries: Boundaries,
    /// True if the answering node's build is not optimised, as that of `make run`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unoptimised: bool,
}

impl ClusterStatus {
    pub fn new(view: ClusterView, replication_factor: usize) -> Self {
        let advice = Vec::from_iter(too_few_shards(&view, replication_factor));
        Self {
            view,
            advice,
            boundaries: Boundaries::new(),
            unoptimised: !phalanx_base::IS_OPTIMISED,
        }
    }
}

/// Returns advice if there are too few shards for every member to lead one. There is no advice if the member count is
/// at most the replication factor, since each member is then needed to hold replicas.
///
/// Members that are down are not counted, because a joining node may be replacing one.
pub fn too_few_shards(cluster: &ClusterView, replication_factor: usize) -> Option<String> {
    // A joining node is listed with all roles until it announces its own, so its `command` role is only assumed
    // (`is_expected`). Once it holds a replica, that role is certain.
    let is_expected = |m: &MemberView| m.role == MemberRole::Joining && m.leads + m.follows == 0;
    let is_up = |m: &MemberView| matches!(m.state, MemberState::This | MemberState::Connected);
    let can_lead = |m: &&MemberView| {
        m.roles.contains(&Role::Command)
            && m.role != MemberRole::Leaving
            && (is_up(m) || is_expected(m))
    };
    let candidates: Vec<&MemberView> = cluster.members.iter().filter(can_lead).collect();
    let (members, shards) = (candidates.len(), cluster.shards as usize);
    if members <= shards.max(replication_factor) {
        return None;
    }
    let condition = if candidates.into_iter().any(is_expected) {
        " (assuming that the joining nodes have the role `command`)"
    } else {
        ""
    };
    let without_replica = match members.saturating_sub(shards.saturating_mul(replication_factor)) {
        0 => String::new(),
        count => format!(", and {count} of them will hold no replica"),
    };
    Some(format!(
        "too few shards{condition}: {members} members can lead, but cluster.shards is {shards}, so at least {} \
         will not lead any shard{without_replica}. To add shards, run `phalanx cluster plan --shards N` and switch to \
         a standby with that layout. Make N a multiple of {shards} and about four times the planned \
         number of members; see docs/operations/growing.md",
        members - shards
    ))
}

/// Returns a warning for each zone that holds several of a shard's voters, if losing the zone would cost the shard
/// its quorum. `voters` is indexed by shard.
pub(crate) fn zones_with_quorum(
    zones: &BTreeMap<NodeId, String>,
    voters: &[Vec<NodeId>],
) -> Vec<String> {
    let mut stopped: BTreeMap<&str, usize> = BTreeMap::new();
    for voters in voters {
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for zone in voters.iter().filter_map(|voter| zones.get(voter)) {
            *votes.entry(zone).or_default() += 1;
        }
        for (zone, count) in votes {
            if count > 1 && 2 * count >= voters.len() {
                *stopped.entry(zone).or_default() += 1;
            }
        }
    }
    let all = voters.len();
    let advice = |(zone, shards): (&str, usize)| {
        format!(
            "zone `{zone}` holds a quorum: if it fails, {shards} of {all} shards become unavailable"
        )
    };
    stopped.into_iter().map(advice).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(shards: u32, members: u64) -> ClusterView {
        let member = |id| MemberView {
            id,
            address: format!("node-{id}:7080"),
            incarnation: None,
            state: MemberState::Connected,
            reason: None,
            role: MemberRole::Serving,
            roles: Role::ALL.to_vec(),
            leads: 0,
            follows: 1,
            disk_full: false,
            zone: None,
        };
        ClusterView {
            name: "phalanx".to_owned(),
            node: 1,
            shards,
            pending_moves: 0,
            members: (1..=members).map(member).collect(),
        }
    }

    #[test]
    fn members_beyond_the_shards_and_the_replication_factor_get_advice() {
        let advice = |shards, members, factor| too_few_shards(&cluster(shards, members), factor);
        assert_eq!(advice(8, 8, 3), None);
        assert_eq!(advice(1, 3, 3), None);
        let ninth = advice(8, 9, 3).unwrap();
        assert!(
            ninth.contains("at least 1 will not lead any shard. "),
            "{ninth}"
        );
        let idle = advice(1, 5, 3).unwrap();
        let words = "at least 4 will not lead any shard, and 2 of them will hold no replica";
        assert!(idle.contains(words), "{idle}");
    }

    #[test]
    fn a_zone_is_named_if_the_other_voters_are_no_majority() {
        let named = |zones: &str| {
            let zones: BTreeMap<NodeId, String> =
                (1..).zip(zones.chars().map(String::from)).collect();
            zones_with_quorum(&zones, &[zones.keys().copied().collect()]).len()
        };
        assert_eq!(["a", "abc", "aabbc"].map(named), [0; 3]);
        assert_eq!(["aaa", "aab", "aabc", "aabb"].map(named), [1, 1, 1, 2]);
    }

    #[test]
    fn only_members_that_stay_and_can_lead_are_counted() {
        let with_ninth = |change: fn(&mut MemberView)| {
            let mut cluster = cluster(8, 9);
            change(&mut cluster.members[8]);
            too_few_shards(&cluster, 3)
        };
        assert_eq!(with_ninth(|m| m.role = MemberRole::Leaving), None);
        assert_eq!(with_ninth(|m| m.roles = vec![Role::Query]), None);
        assert_eq!(with_ninth(|m| m.state = MemberState::Unreachable), None);
        let drained = with_ninth(|m| m.role = MemberRole::Draining).unwrap();
        assert!(drained.starts_with("too few shards: 9 "), "{drained}");
        let just_added = with_ninth(|m| {
            (m.role, m.state, m.follows) = (MemberRole::Joining, MemberState::Unreachable, 0);
        });
        let just_added = just_added.unwrap();
        assert!(
            just_added.contains("that the joining nodes"),
            "{just_added}"
        );
    }
}
