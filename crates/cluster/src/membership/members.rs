//! The cluster membership, as the single instance of a hidden aggregate type.
//!
//! Ids and addresses are unique, a removed id is never reused, and at least one member always remains. The aggregate
//! does not know where replicas are, so the caller checks that a node's replicas have moved before it sends
//! `ConfirmRemoved` or `ConfirmJoined`. Invariant: the aggregate's events are the only durable source of truth about
//! members; everything else that a node knows about members is derived from them.
//!
//! ```text
//! AddNode -> joining --ConfirmJoined--> member --RemoveNode--> leaving --ConfirmRemoved--> removed
//!               +-----------------RemoveNode-------------------^
//! ```

use std::collections::{BTreeMap, BTreeSet};

use phalanx_actors::hidden::MEMBERS_TYPE;
use phalanx_actors::names::StreamName;
use phalanx_actors::{Aggregate, Context};
use phalanx_base::settings::values::roles::{self, Role};
use phalanx_net::NodeId;
use phalanx_net::status::MembershipStatus;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The members of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Members;

impl Members {
    /// The id of the only aggregate of this type.
    const ID: &'static str = "cluster";

    /// The membership's stream.
    #[must_use]
    pub fn stream() -> Option<StreamName> {
        StreamName::new(Self::TYPE, Self::ID).ok()
    }
}

/// The cluster's membership.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MembersState {
    /// The current members, by id.
    pub nodes: BTreeMap<NodeId, MemberState>,
    /// The removed members.
    pub removed: BTreeSet<NodeId>,
    /// The roles of members that lack some role.
    #[serde(default)]
    pub roles: BTreeMap<NodeId, BTreeSet<Role>>,
}

/// One member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberState {
    /// Its cluster address, `host:port`.
    pub address: String,
    /// Its failure zone; empty until announced.
    pub zone: String,
    /// Generated when its data directory was formatted; empty until announced.
    pub incarnation: String,
    /// Its membership status.
    pub standing: MembershipStatus,
}

/// A member configured at bootstrap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[serde(rename = "Founder")]
pub struct InitialMember {
    /// Its id.
    pub id: NodeId,
    /// Its cluster address.
    pub address: String,
}

/// A membership command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub enum MembersCommand {
    /// Record the members configured at bootstrap.
    Found {
        /// The initial members.
        nodes: Vec<InitialMember>,
    },
    /// Let a node join.
    AddNode {
        /// Its id, never used before.
        id: NodeId,
        /// Its cluster address.
        address: String,
    },
    /// Record a member's address, zone, incarnation and roles.
    Announce {
        /// The member.
        id: NodeId,
        /// Its cluster address.
        address: String,
        /// Its failure zone.
        zone: String,
        /// Generated when its data directory was formatted.
        incarnation: String,
        /// Its roles; empty means all.
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        roles: BTreeSet<Role>,
    },
    /// A new member has its share of replicas.
    ConfirmJoined {
        /// The member.
        id: NodeId,
    },
    /// Let a member leave.
    RemoveNode {
        /// The member.
        id: NodeId,
    },
    /// A leaving member holds no more replicas.
    ConfirmRemoved {
        /// The member.
        id: NodeId,
    },
}

/// A membership event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum MembersEvent {
    /// The members configured at bootstrap were recorded.
    ClusterFounded {
        /// The initial members.
        nodes: Vec<InitialMember>,
    },
    /// A node may join.
    NodeAdded {
        /// Its id.
        id: NodeId,
        /// Its cluster address.
        address: String,
    },
    /// A member announced its address, zone and incarnation.
    NodeAnnounced {
        /// The member.
        id: NodeId,
        /// Its cluster address.
        address: String,
        /// Its failure zone.
        zone: String,
        /// Generated when its data directory was formatted.
        incarnation: String,
    },
    /// A new member has its share of replicas.
    NodeJoined {
        /// The member.
        id: NodeId,
    },
    /// A member began to leave.
    NodeLeaving {
        /// The member.
        id: NodeId,
    },
    /// A member has left.
    NodeRemoved {
        /// The member.
        id: NodeId,
    },
    /// A member's roles changed. Releases that predate roles cannot read this event, so it is
    /// written only for a member that lacks or lacked some role.
    NodeRolesChanged {
        /// The member.
        id: NodeId,
        /// Its new roles.
        roles: BTreeSet<Role>,
    },
}

/// Why a membership command is rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum MembersRejection {
    /// The initial members are not recorded yet.
    #[error("the cluster has just bootstrapped and has not recorded its members yet")]
    NotFounded {},
    /// Another member has the id.
    #[error("node {id} is a member already, at {address}")]
    IdTaken {
        /// The id.
        id: NodeId,
        /// That member's address.
        address: String,
    },
    /// The id belonged to a node that has left, or is about to.
    #[error(
        "node {id} has left the cluster or is leaving, and its id cannot be reused: the old node's acknowledgements \
         could be mistaken for the new node's"
    )]
    IdUsed {
        /// The id.
        id: NodeId,
    },
    /// Another member has the address.
    #[error("{address} is already used by node {id}")]
    AddressTaken {
        /// That member.
        id: NodeId,
        /// The address.
        address: String,
    },
    /// A member came back with another disk.
    #[error("node {id} is already a member with a different data directory (incarnation {known})")]
    IncarnationDiffers {
        /// The member.
        id: NodeId,
        /// Its recorded incarnation.
        known: String,
    },
    /// There is no such member.
    #[error("there is no member {id}")]
    NotMember {
        /// The id.
        id: NodeId,
    },
    /// The member is not leaving.
    #[error("node {id} is not leaving")]
    NotLeaving {
        /// The id.
        id: NodeId,
    },
    /// No member would be left to hold replicas.
    #[error("node {id} is the last remaining member that can hold replicas")]
    LastMember {
        /// The id.
        id: NodeId,
    },
}

impl Aggregate for Members {
    const TYPE: &'static str = MEMBERS_TYPE;
    const DESCRIPTION: &'static str = "The members of the cluster.";
    const STATE_SCHEMA_VERSION: u16 = 2;

    type State = MembersState;
    type Command = MembersCommand;
    type Event = MembersEvent;
    type Rejection = MembersRejection;

    fn decide(
        state: &MembersState,
        command: MembersCommand,
        context: &Context<'_>,
    ) -> Result<Vec<MembersEvent>, MembersRejection> {
        if let MembersCommand::Found { nodes } = command {
            let first = context.sequence_number == 0;
            return Ok(if first {
                vec![MembersEvent::ClusterFounded { nodes }]
            } else {
                Vec::new()
            });
        }
        if context.sequence_number == 0 {
            return Err(MembersRejection::NotFounded {});
        }
        let event = match command {
            MembersCommand::Found { .. } => None,
            MembersCommand::AddNode { id, address } => state.add(id, address)?,
            MembersCommand::Announce {
                id,
                address,
                zone,
                incarnation,
                roles,
            } => {
                let news = state.announce(id, address, zone, incarnation)?;
                let changed = state.change_roles(id, roles);
                return Ok(news.into_iter().chain(changed).collect());
            }
            MembersCommand::ConfirmJoined { id } => {
                let joining = state.member(id)?.standing == MembershipStatus::Joining;
                joining.then_some(MembersEvent::NodeJoined { id })
            }
            MembersCommand::RemoveNode { id } => state.remove(id)?,
            MembersCommand::ConfirmRemoved { id } => state.confirm_removed(id)?,
        };
        Ok(event.into_iter().collect())
    }

    fn evolve(state: &mut MembersState, event: &MembersEvent) {
        match event {
            MembersEvent::ClusterFounded { nodes } => {
                for InitialMember { id, address } in nodes {
                    state.insert(*id, address, MembershipStatus::Member);
                }
            }
            MembersEvent::NodeAdded { id, address } => {
                state.insert(*id, address, MembershipStatus::Joining);
            }
            MembersEvent::NodeAnnounced {
                id,
                address,
                zone,
                incarnation,
            } => {
                if let Some(member) = state.nodes.get_mut(id) {
                    member.address.clone_from(address);
                    member.zone.clone_from(zone);
                    member.incarnation.clone_from(incarnation);
                }
            }
            MembersEvent::NodeJoined { id } => state.set(*id, MembershipStatus::Member),
            MembersEvent::NodeLeaving { id } => state.set(*id, MembershipStatus::Leaving),
            MembersEvent::NodeRemoved { id } => {
                state.nodes.remove(id);
                state.roles.remove(id);
                state.removed.insert(*id);
            }
            MembersEvent::NodeRolesChanged { id, roles } => {
                if *roles == roles::all() {
                    state.roles.remove(id);
                } else {
                    state.roles.insert(*id, roles.clone());
                }
            }
        }
    }
}

impl MembersState {
    /// A node's membership status; `None` if it never was a member.
    #[must_use]
    pub fn standing(&self, id: NodeId) -> Option<MembershipStatus> {
        match self.nodes.get(&id) {
            Some(member) => Some(member.standing),
            None => self
                .removed
                .contains(&id)
                .then_some(MembershipStatus::Removed),
        }
    }

    /// A member's roles.
    #[must_use]
    pub fn roles_of(&self, id: NodeId) -> BTreeSet<Role> {
        self.roles.get(&id).cloned().unwrap_or_else(roles::all)
    }

    /// Whether a member may hold replicas. A joining node must first announce its roles.
    #[must_use]
    pub fn holds_replicas(&self, id: NodeId) -> bool {
        self.roles_of(id).contains(&Role::Command) && !self.is_silent(id)
    }

    /// Whether a node was added and has not announced itself yet.
    #[must_use]
    pub fn is_silent(&self, id: NodeId) -> bool {
        let member = self.nodes.get(&id);
        member.is_some_and(|m| m.standing == MembershipStatus::Joining && m.incarnation.is_empty())
    }

    fn change_roles(&self, id: NodeId, roles: BTreeSet<Role>) -> Option<MembersEvent> {
        let roles = if roles.is_empty() {
            roles::all()
        } else {
            roles
        };
        (roles != self.roles_of(id)).then_some(MembersEvent::NodeRolesChanged { id, roles })
    }

    fn insert(&mut self, id: NodeId, address: &str, standing: MembershipStatus) {
        let member = MemberState {
            address: address.to_owned(),
            zone: String::new(),
            incarnation: String::new(),
            standing,
        };
        self.nodes.insert(id, member);
    }

    fn set(&mut self, id: NodeId, standing: MembershipStatus) {
        if let Some(member) = self.nodes.get_mut(&id) {
            member.standing = standing;
        }
    }

    fn member(&self, id: NodeId) -> Result<&MemberState, MembersRejection> {
        let member = self.nodes.get(&id);
        member.ok_or(MembersRejection::NotMember { id })
    }

    /// Checks that no other member uses `address`.
    fn check_address_unused(&self, id: NodeId, address: &str) -> Result<(), MembersRejection> {
        let mut others = self.nodes.iter().filter(|(other, _)| **other != id);
        match others.find(|(_, member)| member.address == address) {
            Some((other, member)) => Err(MembersRejection::AddressTaken {
                id: *other,
                address: member.address.clone(),
            }),
            None => Ok(()),
        }
    }

    fn add(&self, id: NodeId, address: String) -> Result<Option<MembersEvent>, MembersRejection> {
        if let Some(member) = self.nodes.get(&id) {
            return match member.standing {
                MembershipStatus::Leaving | MembershipStatus::Removed => {
                    Err(MembersRejection::IdUsed { id })
                }
                MembershipStatus::Joining | MembershipStatus::Member
                    if member.address == address =>
                {
                    Ok(None)
                }
                // The node has not announced itself and holds nothing, so adding it again corrects
                // its address.
                MembershipStatus::Joining if self.is_silent(id) => {
                    self.check_address_unused(id, &address)?;
                    Ok(Some(MembersEvent::NodeAdded { id, address }))
                }
                MembershipStatus::Joining | MembershipStatus::Member => {
                    Err(MembersRejection::IdTaken {
                        id,
                        address: member.address.clone(),
                    })
                }
            };
        }
        if self.removed.contains(&id) {
            return Err(MembersRejection::IdUsed { id });
        }
        self.check_address_unused(id, &address)?;
        Ok(Some(MembersEvent::NodeAdded { id, address }))
    }

    fn announce(
        &self,
        id: NodeId,
        address: String,
        zone: String,
        incarnation: String,
    ) -> Result<Option<MembersEvent>, MembersRejection> {
        let member = self.member(id)?;
        if !member.incarnation.is_empty() && member.incarnation != incarnation {
            let known = member.incarnation.clone();
            return Err(MembersRejection::IncarnationDiffers { id, known });
        }
        self.check_address_unused(id, &address)?;
        let same =
            member.address == address && member.zone == zone && member.incarnation == incarnation;
        Ok((!same).then_some(MembersEvent::NodeAnnounced {
            id,
            address,
            zone,
            incarnation,
        }))
    }

    fn remove(&self, id: NodeId) -> Result<Option<MembersEvent>, MembersRejection> {
        if self.removed.contains(&id) || self.member(id)?.standing == MembershipStatus::Leaving {
            return Ok(None);
        }
        let mut others = self.nodes.iter().filter(|(other, _)| **other != id);
        let holds = |id: NodeId| self.roles_of(id).contains(&Role::Command);
        if others.any(|(id, member)| member.standing != MembershipStatus::Leaving && holds(*id)) {
            Ok(Some(MembersEvent::NodeLeaving { id }))
        } else {
            Err(MembersRejection::LastMember { id })
        }
    }

    fn confirm_removed(&self, id: NodeId) -> Result<Option<MembersEvent>, MembersRejection> {
        if self.removed.contains(&id) {
            return Ok(None);
        }
        if self.member(id)?.standing == MembershipStatus::Leaving {
            Ok(Some(MembersEvent::NodeRemoved { id }))
        } else {
            Err(MembersRejection::NotLeaving { id })
        }
    }
}

#[cfg(test)]
mod tests;
