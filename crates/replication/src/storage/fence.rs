//! The fencing vote that remains when a corrupt replica is discarded.
//!
//! A node that forgets its vote could vote twice in a term and help elect two leaders. So the new replica starts with
//! a vote for the leader that confirmed the old replica's removal, or with the old vote if that is readable and newer.
//! Either way, it grants no vote in that leader's term or an older one.
//!
//! The new replica also remembers where that leader's log ended at the confirmation, and denies any candidate whose log
//! does not extend past that point. Raft's own check is not enough: the new replica has lost the entries that the old
//! one acknowledged, so a candidate that lacks them too would appear up to date. A log that extends past that point
//! contains those entries and the removal, which was committed by then.

use bytes::Bytes;
use phalanx_actors::format::codec::{self, CodecError};
use phalanx_net::NodeId;
use phalanx_net::status::LogEnd;

use super::types::{self, RaftVote};

/// Returns the Raft vote to keep when a replica is discarded. This is `stored` if it is readable and its term is later
/// than `term`. Otherwise it is a vote for `node`, the leader of `term`.
///
/// # Errors
/// When encoding fails.
pub fn vote_to_keep(stored: Option<&[u8]>, node: NodeId, term: u64) -> Result<Bytes, CodecError> {
    let stored = stored.and_then(|bytes| types::vote_from_bytes(bytes).ok());
    let newer = stored.filter(|vote| vote.leader_id.term > term);
    let vote = newer.unwrap_or_else(|| RaftVote::new_committed(term, node));
    types::vote_to_bytes(&vote)
}

/// Encodes where the leader's log ended when it confirmed this node's removal. This is stored for the replacement
/// replica.
///
/// # Errors
/// When encoding fails.
pub fn note_to_keep(end: LogEnd) -> Result<Bytes, CodecError> {
    Ok(codec::to_bytes(&(end.term, end.index))?.into())
}

/// Decodes the log end that [`note_to_keep`] encoded.
///
/// # Errors
/// When it is malformed.
pub(crate) fn open_note(bytes: &[u8]) -> Result<LogEnd, CodecError> {
    let (term, index) = codec::from_bytes(bytes)?;
    Ok(LogEnd { term, index })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(stored: Option<RaftVote>, node: NodeId, term: u64) -> RaftVote {
        let stored = stored.map(|vote| types::vote_to_bytes(&vote).unwrap());
        let kept = vote_to_keep(stored.as_deref(), node, term).unwrap();
        types::vote_from_bytes(&kept).unwrap()
    }

    #[test]
    fn the_leader_has_the_vote_unless_a_newer_one_is_stored() {
        let leader = RaftVote::new_committed(7, 2);
        assert_eq!(kept(None, 2, 7), leader);
        assert_eq!(kept(Some(RaftVote::new(6, 3)), 2, 7), leader);
        assert_eq!(kept(Some(RaftVote::new(7, 3)), 2, 7), leader);
        let newer = RaftVote::new(8, 3);
        assert_eq!(kept(Some(newer), 2, 7), newer);
    }

    #[test]
    fn a_note_reads_back() {
        let end = LogEnd {
            term: 7,
            index: 300,
        };
        assert_eq!(open_note(&note_to_keep(end).unwrap()).unwrap(), end);
    }

    #[test]
    fn what_cannot_be_read_is_no_vote() {
        let kept = vote_to_keep(Some(b"damaged"), 2, 7).unwrap();
        let leader = RaftVote::new_committed(7, 2);
        assert_eq!(types::vote_from_bytes(&kept).unwrap(), leader);
    }
}
