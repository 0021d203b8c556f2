//! Caches the cluster membership and the initial members in `data_dir/members`.
//!
//! The initial members are written before bootstrap. Once a log or a membership is stored, edits of the config file
//! no longer change them. Updates older than the cached membership are ignored. A node that has been allowed to join
//! never bootstraps, whatever its configuration said at its first start.
//!
//! Invariant: the cache is never ahead of the membership aggregate, `_members/cluster`. It may lag, and a node that
//! was down starts from the membership that it cached last.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use phalanx_actors::format::codec::{self, CodecError, ValueType};
use phalanx_base::util::files::{open_and_restore, read_or_backup, replace_with_backup};
use phalanx_net::NodeId;
use phalanx_net::handshake::peer_addresses::{PeerAddress, PeerAddresses};
use phalanx_net::status::MembershipStatus;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use uuid::Uuid;

use super::members::{InitialMember, MemberState, MembersState};

const FILE: &str = "members";
/// The members that `phalanx recover` declared lost. They count as removed even before `_members/cluster` says so.
const LOST_FILE: &str = "lost";
/// The schema version without members' roles. It is written while every member has all roles, so that an older
/// release can read the file after a downgrade.
const SCHEMA_WITHOUT_ROLES: u16 = 1;
const SCHEMA: u16 = 2;

/// The membership at one sequence number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipSnapshot {
    /// The aggregate's sequence number.
    pub sequence: u64,
    /// The state of the membership aggregate.
    pub members: MembersState,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Stored {
    founders: BTreeSet<NodeId>,
    heard: Option<MembershipSnapshot>,
}

/// The file's layout before roles existed.
type StoredWithoutRoles = (
    BTreeSet<NodeId>,
    Option<(u64, (BTreeMap<NodeId, MemberState>, BTreeSet<NodeId>))>,
);

impl Stored {
    fn read(bytes: &[u8]) -> Result<Self, CodecError> {
        let (schema, payload) = codec::open(ValueType::Members, bytes)?;
        if schema != SCHEMA_WITHOUT_ROLES {
            return codec::from_bytes(payload);
        }
        let (founders, heard): StoredWithoutRoles = codec::from_bytes(payload)?;
        let heard = heard.map(|(sequence, (nodes, removed))| MembershipSnapshot {
            sequence,
            members: MembersState {
                nodes,
                removed,
                roles: BTreeMap::new(),
            },
        });
        Ok(Self { founders, heard })
    }

    fn write(self) -> Result<Vec<u8>, CodecError> {
        let roles = |heard: &MembershipSnapshot| !heard.members.roles.is_empty();
        if self.heard.as_ref().is_some_and(roles) {
            return codec::seal(ValueType::Members, SCHEMA, &self);
        }
        let heard = self.heard.map(|heard| {
            let MembersState { nodes, removed, .. } = heard.members;
            (heard.sequence, (nodes, removed))
        });
        let before: StoredWithoutRoles = (self.founders, heard);
        codec::seal(ValueType::Members, SCHEMA_WITHOUT_ROLES, &before)
    }
}

/// The initial members and the last known membership, persisted in `data_dir/members`.
#[derive(Debug)]
pub struct MembershipCache {
    me: NodeId,
    /// The configured addresses, including this node's.
    configured: BTreeMap<NodeId, String>,
    founders: Mutex<BTreeSet<NodeId>>,
    heard: watch::Sender<Option<Arc<MembershipSnapshot>>>,
    lost: BTreeSet<NodeId>,
    /// This node was the only initial member until this start, but had stored no log or membership. Its initial
    /// members were therefore taken from the settings again.
    has_started_over: bool,
    dir: Option<PathBuf>,
    /// Serializes updates: held while one is compared, persisted and published.
    update_lock: Mutex<()>,
}

impl MembershipCache {
    /// Opens the cache in a data directory. If `founds` is set, a new cache records `configured` as the initial
    /// members; otherwise it records none. An existing cache is treated as new if it holds no membership and the
    /// journal is empty (`is_blank`).
    ///
    /// # Errors
    /// When the file is damaged or cannot be written.
    pub fn open(
        dir: &Path,
        me: NodeId,
        configured: BTreeMap<NodeId, String>,
        founds: bool,
        is_blank: bool,
    ) -> io::Result<Self> {
        let stored = open_and_restore(&dir.join(FILE), Stored::read)?;
        let was_alone = (stored.as_ref()).is_some_and(|stored| stored.founders == [me].into());
        // Until a log or a membership is stored, the settings may still correct the list of founders.
        let stored = stored.filter(|stored| stored.heard.is_some() || !is_blank);
        let found = stored.is_some();
        let mut cache = Self::in_memory(me, configured, founds);
        if let Some(stored) = stored {
            cache.founders = Mutex::new(stored.founders);
            cache.heard.send_replace(stored.heard.map(Arc::new));
        }
        cache.has_started_over = was_alone && !found;
        cache.lost = read_lost(dir)?;
        cache.dir = Some(dir.to_owned());
        if !found {
            cache.save(None)?;
        }
        Ok(cache)
    }

    /// The membership that a data directory has cached. Changes nothing.
    #[doc(hidden)]
    pub fn cached_in(dir: &Path) -> Option<MembersState> {
        let bytes = read_or_backup(&dir.join(FILE), Stored::read).ok()?;
        Some(Stored::read(&bytes).ok()?.heard?.members)
    }

    /// Whether this node bootstrapped the data directory alone, and has cached no membership.
    #[doc(hidden)]
    pub fn has_only_run_alone(dir: &Path, me: NodeId) -> bool {
        let bytes = read_or_backup(&dir.join(FILE), Stored::read).unwrap_or_default();
        let is_alone = |stored: Stored| stored.heard.is_none() && stored.founders == [me].into();
        Stored::read(&bytes).is_ok_and(is_alone) && !dir.join(LOST_FILE).exists()
    }

    /// Turns a data directory into a cluster of one, which never again admits the `lost` members. The cached
    /// membership is dropped, because it may be newer than the surviving log.
    #[doc(hidden)]
    pub fn isolate(dir: &Path, me: NodeId, lost: &BTreeSet<NodeId>) -> io::Result<()> {
        let lost = &read_lost(dir)? | lost;
        let bytes = codec::seal(ValueType::Members, SCHEMA, &lost).map_err(io::Error::other)?;
        replace_with_backup(&dir.join(LOST_FILE), &bytes)?;
        let stored = Stored {
            founders: BTreeSet::from([me]),
            heard: None,
        };
        replace_with_backup(&dir.join(FILE), &stored.write().map_err(io::Error::other)?)
    }

    /// Whether a data directory was [isolated](Self::isolate) and has cached no membership since.
    #[doc(hidden)]
    pub fn is_isolated(dir: &Path) -> bool {
        dir.join(LOST_FILE).exists() && Self::cached_in(dir).is_none()
    }

    /// Whether this start took the initial members from the settings again, after this node had been the only
    /// initial member without storing a log or a membership.
    pub(crate) fn has_started_over(&self) -> bool {
        self.has_started_over
    }

    /// The members that `phalanx recover` declared lost.
    #[doc(hidden)]
    pub fn lost(&self) -> &BTreeSet<NodeId> {
        &self.lost
    }

    /// How many members hold replicas, according to a data directory's cache; 0 if unknown.
    #[must_use]
    pub fn holders_known_in(dir: &Path) -> usize {
        Self::cached_in(dir).map_or(0, |members| {
            let joined = members
                .nodes
                .iter()
                .filter(|(_, member)| member.standing != MembershipStatus::Joining);
            joined
                .filter(|(id, _)| members.holds_replicas(**id))
                .count()
        })
    }

    /// A cache that is not persisted.
    #[must_use]
    pub fn in_memory(me: NodeId, configured: BTreeMap<NodeId, String>, founds: bool) -> Self {
        let founders = if founds {
            configured.keys().copied().collect()
        } else {
            BTreeSet::new()
        };
        Self {
            me,
            configured,
            founders: Mutex::new(founders),
            heard: watch::Sender::new(None),
            lost: BTreeSet::new(),
            has_started_over: false,
            dir: None,
            update_lock: Mutex::default(),
        }
    }

    /// This node.
    #[must_use]
    pub fn me(&self) -> NodeId {
        self.me
    }

    /// The initial members; empty if this node joined later.
    #[must_use]
    pub fn founders(&self) -> BTreeSet<NodeId> {
        self.founders.lock().clone()
    }

    /// The initial members whose addresses are configured here.
    #[must_use]
    pub fn founding(&self) -> Vec<InitialMember> {
        let founder = |id: &NodeId| {
            let address = self.configured.get(id)?.clone();
            Some(InitialMember { id: *id, address })
        };
        self.founders().iter().filter_map(founder).collect()
    }

    /// The address that this node advertises.
    #[must_use]
    pub fn own_address(&self) -> String {
        self.configured.get(&self.me).cloned().unwrap_or_default()
    }

    /// The last known membership.
    #[must_use]
    pub fn heard(&self) -> Option<Arc<MembershipSnapshot>> {
        self.heard.borrow().clone()
    }

    /// Subscribes to membership updates.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Option<Arc<MembershipSnapshot>>> {
        self.heard.subscribe()
    }

    /// Stores `heard` if it is newer than the cached membership, and returns whether it was.
    ///
    /// # Errors
    /// When it cannot be persisted. The cached membership is then unchanged.
    pub fn hear(&self, heard: MembershipSnapshot) -> io::Result<bool> {
        let _one = self.update_lock.lock();
        let old = self.heard();
        if old.is_some_and(|old| old.sequence >= heard.sequence) {
            return Ok(false);
        }
        if heard.members.standing(self.me) == Some(MembershipStatus::Joining) {
            self.founders.lock().clear();
        }
        self.save(Some(&heard))?;
        self.heard.send_replace(Some(Arc::new(heard)));
        Ok(true)
    }

    /// A node's membership status; `None` if unknown.
    #[must_use]
    pub fn standing(&self, node: NodeId) -> Option<MembershipStatus> {
        match self.heard() {
            Some(heard) => heard.members.standing(node),
            // No membership is cached yet.
            None => self
                .founders()
                .contains(&node)
                .then_some(MembershipStatus::Member),
        }
    }

    /// The nodes that are configured here as initial members, but are not in the cluster because another initial
    /// member's configuration omitted them.
    #[must_use]
    pub fn left_out(&self) -> Vec<NodeId> {
        let founders = self.founders().into_iter();
        founders.filter(|id| self.standing(*id).is_none()).collect()
    }

    /// The id and address of every member, including this node, sorted by id. Until a membership is cached, returns
    /// the configured nodes instead.
    #[must_use]
    pub fn members(&self) -> Vec<(NodeId, String)> {
        let Some(heard) = self.heard() else {
            let (all, founders) = (self.configured.iter(), self.founders());
            let known = all.filter(|(id, _)| founders.is_empty() || founders.contains(id));
            return known.map(|(id, address)| (*id, address.clone())).collect();
        };
        let address = |id: &NodeId, announced: &str| {
            let own = self.configured.get(id);
            own.map_or_else(|| announced.to_owned(), Clone::clone)
        };
        let members = heard.members.nodes.iter();
        members
            .filter(|(id, _)| !self.lost.contains(id))
            .map(|(id, member)| (*id, address(id, &member.address)))
            .collect()
    }

    /// The peers for the transport.
    #[must_use]
    pub fn contacts(&self) -> PeerAddresses {
        let heard = self.heard();
        let incarnation = |id: &NodeId| {
            let members = &heard.as_ref()?.members;
            // Leave out the peers' incarnations (the ids of their data directories) until this node is a member.
            // Recording them would also bind this node to its current timeline, but if it joins a restored cluster,
            // it must still be able to adopt that cluster's timeline.
            members.standing(self.me)?;
            let member = members.nodes.get(id)?;
            Uuid::parse_str(&member.incarnation).ok()
        };
        // A removed node has no peers.
        let gone = self.standing(self.me) == Some(MembershipStatus::Removed);
        let others = self.members().into_iter();
        let others = others.filter(|(id, _)| *id != self.me && !gone);
        let peers = others
            .map(|(id, address)| {
                let incarnation = incarnation(&id);
                let contact = PeerAddress {
                    address,
                    incarnation,
                };
                (id, contact)
            })
            .collect();
        let removed = heard.as_ref().map(|heard| heard.members.removed.clone());
        // With several initial members, only a cached membership shows that they agreed to bootstrap. A single
        // initial member needs no agreement.
        let founders = self.founders().len();
        let is_founded = heard.is_some() || founders == 1;
        PeerAddresses {
            peers,
            removed: &removed.unwrap_or_default() | &self.lost,
            founders: if is_founded { founders } else { 0 },
        }
    }

    fn save(&self, heard: Option<&MembershipSnapshot>) -> io::Result<()> {
        let Some(dir) = &self.dir else {
            return Ok(());
        };
        let stored = Stored {
            founders: self.founders(),
            heard: heard.cloned(),
        };
        let bytes = stored.write().map_err(io::Error::other)?;
        replace_with_backup(&dir.join(FILE), &bytes)
    }
}

fn read_lost(dir: &Path) -> io::Result<BTreeSet<NodeId>> {
    let unseal = |bytes: &[u8]| codec::unseal::<BTreeSet<NodeId>>(ValueType::Members, bytes);
    Ok(open_and_restore(&dir.join(LOST_FILE), unseal)?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use phalanx_base::settings::values::roles::Role;

    use super::*;

    fn configured(ids: &[NodeId]) -> BTreeMap<NodeId, String> {
        ids.iter().map(|id| (*id, format!("host-{id}:1"))).collect()
    }

    fn heard(sequence: u64, ids: &[NodeId], removed: &[NodeId]) -> MembershipSnapshot {
        let member = |id: &NodeId| MemberState {
            address: format!("new-{id}:1"),
            zone: String::new(),
            incarnation: String::new(),
            standing: MembershipStatus::Member,
        };
        MembershipSnapshot {
            sequence,
            members: MembersState {
                nodes: ids.iter().map(|id| (*id, member(id))).collect(),
                removed: removed.iter().copied().collect(),
                roles: BTreeMap::new(),
            },
        }
    }

    #[test]
    fn roles_are_kept_and_without_any_the_file_is_as_it_was() {
        #[derive(Serialize)]
        struct Members {
            nodes: BTreeMap<NodeId, MemberState>,
            removed: BTreeSet<NodeId>,
        }
        #[derive(Serialize)]
        struct Known {
            sequence: u64,
            members: Members,
        }
        #[derive(Serialize)]
        struct File {
            founders: BTreeSet<NodeId>,
            heard: Option<Known>,
        }
        let news = heard(7, &[1, 2], &[3]);
        let stored = Stored {
            founders: BTreeSet::from([1]),
            heard: Some(news.clone()),
        };
        let file = File {
            founders: BTreeSet::from([1]),
            heard: Some(Known {
                sequence: 7,
                members: Members {
                    nodes: news.members.nodes.clone(),
                    removed: news.members.removed.clone(),
                },
            }),
        };
        let before = codec::seal(ValueType::Members, 1, &file).unwrap();
        assert_eq!(stored.clone().write().unwrap(), before);
        assert_eq!(Stored::read(&before).unwrap().heard, Some(news.clone()));
        let mut other = stored;
        let mut news = news;
        news.members.roles.insert(2, BTreeSet::from([Role::Query]));
        other.heard = Some(news.clone());
        let bytes = other.write().unwrap();
        assert_eq!(Stored::read(&bytes).unwrap().heard, Some(news));
    }

    #[test]
    fn founders_are_those_of_the_first_start_whatever_the_file_says_later() {
        let dir = tempfile::tempdir().unwrap();
        let first =
            MembershipCache::open(dir.path(), 1, configured(&[1, 2, 3]), true, false).unwrap();
        assert_eq!(first.founders(), BTreeSet::from([1, 2, 3]));
        let again =
            MembershipCache::open(dir.path(), 1, configured(&[1, 2, 3, 4]), true, false).unwrap();
        assert_eq!(again.founders(), BTreeSet::from([1, 2, 3]));
        let ids: Vec<NodeId> = again.members().iter().map(|(id, _)| *id).collect();
        assert_eq!(ids, [1, 2, 3]);
        let other = tempfile::tempdir().unwrap();
        let joins =
            MembershipCache::open(other.path(), 4, configured(&[1, 4]), false, false).unwrap();
        assert!(joins.founders().is_empty() && joins.founding().is_empty());
        let joined =
            MembershipCache::open(other.path(), 4, configured(&[1, 4]), true, false).unwrap();
        assert!(joined.founders().is_empty(), "it never founds");
        // A configuration corrected before bootstrap takes effect.
        let corrected =
            MembershipCache::open(dir.path(), 1, configured(&[1, 2]), true, true).unwrap();
        assert_eq!(corrected.founders(), BTreeSet::from([1, 2]));
        assert!(corrected.hear(heard(1, &[1, 2], &[])).unwrap());
        let later =
            MembershipCache::open(dir.path(), 1, configured(&[1, 2, 3]), true, true).unwrap();
        assert_eq!(later.founders(), BTreeSet::from([1, 2]));
    }

    #[test]
    fn whoever_is_let_in_later_founds_nothing_whatever_its_file_said() {
        let dir = tempfile::tempdir().unwrap();
        let cache =
            MembershipCache::open(dir.path(), 4, configured(&[1, 2, 3, 4]), true, false).unwrap();
        let mut news = heard(3, &[1, 2, 3, 4], &[]);
        assert!(cache.hear(news.clone()).unwrap());
        assert_eq!(cache.founders().len(), 4, "it is a member from the first");
        news.sequence = 4;
        news.members.nodes.get_mut(&4).unwrap().standing = MembershipStatus::Joining;
        assert!(cache.hear(news).unwrap());
        assert!(cache.founders().is_empty());
        drop(cache);
        let again =
            MembershipCache::open(dir.path(), 4, configured(&[1, 2, 3, 4]), true, false).unwrap();
        assert!(again.founders().is_empty() && again.left_out().is_empty());
    }

    #[test]
    fn news_are_kept_across_a_restart_and_older_ones_are_none() {
        let dir = tempfile::tempdir().unwrap();
        let cache = MembershipCache::open(dir.path(), 1, configured(&[1, 2]), true, false).unwrap();
        assert_eq!(cache.standing(2), Some(MembershipStatus::Member));
        assert!(cache.hear(heard(5, &[1, 2, 4], &[3])).unwrap());
        assert!(!cache.hear(heard(5, &[1], &[])).unwrap());
        assert!(!cache.hear(heard(4, &[1], &[])).unwrap());
        drop(cache);
        let cache = MembershipCache::open(dir.path(), 1, configured(&[1, 2]), true, false).unwrap();
        assert_eq!(cache.standing(3), Some(MembershipStatus::Removed));
        assert_eq!(cache.standing(5), None);
        // Configured addresses override announced ones.
        let contacts = cache.contacts();
        let addresses: Vec<&str> = contacts
            .peers
            .values()
            .map(|c| c.address.as_str())
            .collect();
        assert_eq!(addresses, ["host-2:1", "new-4:1"]);
        assert_eq!(contacts.removed, BTreeSet::from([3]));
    }

    #[test]
    fn founders_whom_the_cluster_does_not_know_are_left_out_and_those_that_left_are_not() {
        let cache = MembershipCache::in_memory(1, configured(&[1, 2, 3, 4]), true);
        assert!(cache.left_out().is_empty(), "nothing was heard yet");
        assert!(cache.hear(heard(1, &[1, 3], &[4])).unwrap());
        assert_eq!(cache.left_out(), [2]);
        let joined = MembershipCache::in_memory(5, configured(&[1, 2, 5]), false);
        assert!(joined.hear(heard(1, &[1, 5], &[])).unwrap());
        assert!(joined.left_out().is_empty());
    }

    #[test]
    fn a_node_takes_no_incarnations_until_it_is_added() {
        let cache = MembershipCache::in_memory(3, configured(&[1, 2, 3]), false);
        let first = Uuid::from_u128(7);
        for (mut news, expected) in [
            (heard(1, &[1, 2], &[]), None),
            (heard(2, &[1, 2, 3], &[]), Some(first)),
        ] {
            news.members.nodes.get_mut(&1).unwrap().incarnation = first.to_string();
            assert!(cache.hear(news).unwrap());
            assert_eq!(cache.contacts().peers[&1].incarnation, expected);
        }
    }

    #[test]
    fn only_a_cluster_of_one_counts_its_founders_before_it_has_a_membership() {
        let cache = |ids| MembershipCache::in_memory(1, configured(ids), true);
        assert_eq!(cache(&[1]).contacts().founders, 1);
        let three = cache(&[1, 2, 3]);
        assert_eq!(three.contacts().founders, 0);
        assert!(three.hear(heard(1, &[1, 2, 3], &[])).unwrap());
        assert_eq!(three.contacts().founders, 3);
    }

    #[test]
    fn of_news_that_come_at_once_the_newest_stay() {
        for round in 0..20_u64 {
            let dir = tempfile::tempdir().unwrap();
            let cache =
                MembershipCache::open(dir.path(), 1, configured(&[1]), true, false).unwrap();
            let start = std::sync::Barrier::new(4);
            std::thread::scope(|scope| {
                for sequence in 1..=4 {
                    let (cache, start) = (&cache, &start);
                    scope.spawn(move || {
                        start.wait();
                        cache.hear(heard(sequence, &[1, sequence], &[])).unwrap();
                    });
                }
            });
            assert_eq!(cache.heard().unwrap().sequence, 4, "round {round}");
            drop(cache);
            let kept = MembershipCache::open(dir.path(), 1, configured(&[1]), true, false).unwrap();
            assert_eq!(kept.heard().unwrap().sequence, 4, "round {round}");
        }
    }

    #[test]
    fn a_damaged_file_is_reported_and_not_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        drop(MembershipCache::open(dir.path(), 1, configured(&[1]), true, false).unwrap());
        let file = dir.path().join(FILE);
        let mut bytes = fs::read(&file).unwrap();
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        replace_with_backup(&file, &bytes).unwrap();
        let refused =
            MembershipCache::open(dir.path(), 1, configured(&[1]), true, false).unwrap_err();
        assert!(refused.to_string().contains("damaged"));
    }
}
