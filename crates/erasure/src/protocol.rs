//! The messages about erasures between nodes. They travel in bincode: never reorder variants or fields.

use std::time::Duration;

use phalanx_actors::names::{Position, StreamName};
use phalanx_answers::erasure::Obstacle;
use phalanx_cluster::routing::calls::{Bincode, Reply, ServiceCall};
use serde::{Deserialize, Serialize};

use super::leftovers::pages::{ClaimPage, HeldClaim, LogSummary, OrphanedClaim};

pub(super) const CONCURRENT_SHARDS: usize = 16;

/// A request to a shard's leader.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Call {
    /// Starts a purge. Returns how many aggregates were awaiting one.
    Request(Reply<u64>),
    Locate(StreamName, Reply<Located>),
    /// Lists each [`Obstacle`] that delays the purges up to `position`. `timeout` applies to each member.
    Check {
        position: u64,
        timeout: Duration,
        reply: Reply<Vec<Obstacle>>,
    },
    /// Returns the shard's purge progress. The duration is the timeout for each member.
    Progress(Duration, Reply<ShardProgress>),
    /// Erases and purges the scheduled commands for `targets` that are stored in data format 2. If this
    /// shard may have such commands, returns the position of the purge record that covers them.
    ///
    /// `age` is the time since the caller learned of the purge. If the leader's cached scan for schedules
    /// is older than `age`, it predates the purge, and the leader scans again.
    PurgeSchedules {
        targets: Vec<StreamName>,
        age: Duration,
        reply: Reply<Option<u64>>,
    },
    // This and the next three calls serve `LeftoverSearch`.
    Summarize(LogSummary, Reply<LogSummary>),
    Claims(Option<StreamName>, Reply<ClaimPage>),
    OfErased(Vec<HeldClaim>, Reply<Vec<HeldClaim>>),
    StillHeld(Vec<HeldClaim>, Reply<Vec<HeldClaim>>),
    /// Returns the given claims whose owners are erased.
    Orphaned(Vec<HeldClaim>, Reply<Vec<OrphanedClaim>>),
    /// Removes these aggregates from the shard's claims. Returns the position of the shard's newest purge record.
    /// Requires protocol 12.
    ForgetInClaims(Vec<StreamName>, Reply<Option<u64>>),
}

impl ServiceCall for Call {
    const SERVICE: &str = "erasure";
    type Codec = Bincode;
}

/// An aggregate's purge state, according to the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Located {
    NotErased,
    /// The aggregate is erased, but the log record that orders the purge of its data has not been written yet. Holds
    /// what the purge is waiting for.
    Unlisted(Vec<Obstacle>),
    /// The aggregate is listed in a purge record. Holds the position of that record, and of the purge
    /// records in other shards that cover the commands scheduled for the aggregate.
    Listed(Vec<Position>),
}

/// One shard's part of the [`progress`](super::progress).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardProgress {
    pub(super) erased: u64,
    pub(super) due: u64,
    pub(super) blocked: u64,
    pub(super) waiting_for: Vec<Obstacle>,
}

/// A leader's query for a member's purge state.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MemberStateCall {
    /// The query concerns all purge records up to this position.
    pub(super) position: u64,
    /// The leader's `backup.url`, which is the only backup that its purge reaches.
    pub(super) backup_url: Option<String>,
    pub(super) reply: Reply<MemberState>,
}

impl ServiceCall for MemberStateCall {
    const SERVICE: &str = Call::SERVICE;
    type Codec = Bincode;
}

/// A member's answer to a [`MemberStateCall`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum MemberState {
    /// The member may still hold the erased data.
    Unpurged,
    /// The member's replica and views are purged.
    Purged,
    /// The member has neither the data nor the shard's log.
    NoReplica,
    /// The member's `backup.url` differs from the leader's, so the leader's purge does not reach that backup.
    OtherBackup,
}

/// A query for the views that a member must rebuild.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum RebuildsCall {
    List(Reply<Vec<String>>),
}

impl ServiceCall for RebuildsCall {
    const SERVICE: &str = "erasure-rebuilds";
    type Codec = Bincode;
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use phalanx_cluster::routing::calls::Codec as _;
    use serde::de::DeserializeOwned;

    use super::*;

    #[track_caller]
    fn pinned<T: Serialize + DeserializeOwned + PartialEq + Debug>(message: &T, bytes: &[u8]) {
        assert_eq!(&Bincode::encode(message).unwrap()[..], bytes);
        assert_eq!(&Bincode::decode::<T>(bytes).unwrap(), message);
    }

    #[test]
    fn calls_keep_their_bytes() {
        let stream = StreamName::new("a", "b").unwrap();
        let timeout = Duration::from_secs(2);
        let check = Call::Check {
            position: 7,
            timeout,
            reply: Reply::default(),
        };
        let schedules = Call::PurgeSchedules {
            targets: vec![stream.clone()],
            age: timeout,
            reply: Reply::default(),
        };
        pinned(&Call::Request(Reply::default()), b"\x00");
        pinned(&Call::Locate(stream, Reply::default()), b"\x01\x03a\0b");
        pinned(&check, b"\x02\x07\x02\x00");
        pinned(&Call::Progress(timeout, Reply::default()), b"\x03\x02\x00");
        pinned(&schedules, b"\x04\x01\x03a\0b\x02\x00");
        let summarize = Call::Summarize(LogSummary::default(), Reply::default());
        pinned(&summarize, b"\x05\0\0\0\0\0");
        pinned(&Call::Claims(None, Reply::default()), b"\x06\0");
        pinned(&Call::OfErased(Vec::new(), Reply::default()), b"\x07\0");
        pinned(&Call::StillHeld(Vec::new(), Reply::default()), b"\x08\0");
        pinned(&Call::Orphaned(Vec::new(), Reply::default()), b"\x09\0");
        pinned(
            &Call::ForgetInClaims(Vec::new(), Reply::default()),
            b"\x0a\0",
        );
        pinned(&RebuildsCall::List(Reply::default()), b"\x00");
        let state_call = MemberStateCall {
            position: 7,
            backup_url: Some("u".to_owned()),
            reply: Reply::default(),
        };
        pinned(&state_call, b"\x07\x01\x01u");
    }

    #[test]
    fn answers_keep_their_bytes() {
        let position = Position {
            shard: 3,
            number: 9,
        };
        let progress = ShardProgress {
            erased: 1,
            due: 2,
            blocked: 3,
            waiting_for: vec![Obstacle::Node(4), Obstacle::Backup, Obstacle::Timeline(5)],
        };
        let unlisted = Located::Unlisted(vec![Obstacle::Purge, Obstacle::Effects]);
        pinned(&Located::NotErased, b"\x00");
        pinned(&unlisted, b"\x01\x02\x00\x01");
        pinned(&Located::Listed(vec![position]), b"\x02\x01\x03\x09");
        pinned(&progress, b"\x01\x02\x03\x03\x02\x04\x03\x04\x05");
        pinned(&Obstacle::Standby(6), b"\x05\x06");
        pinned(&MemberState::Unpurged, b"\x00");
        pinned(&MemberState::Purged, b"\x01");
        pinned(&MemberState::NoReplica, b"\x02");
        pinned(&MemberState::OtherBackup, b"\x03");
    }
}
