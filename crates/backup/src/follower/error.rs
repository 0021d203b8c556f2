//! Errors in copying a backup into a standby.

use phalanx_actors::format::codec::CodecError;
use phalanx_actors::names::{InvalidId, Position, ShardId};
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_base::settings::StandbySettings;
use phalanx_outbox::restore::CarryoverError;

use crate::error::BackupError;

/// A copy error, classified by how to handle it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FollowError {
    /// Transient: an election, overload or a competing follower.
    #[error("{0}")]
    Retry(String),
    /// An operator may have to act.
    #[error("{0}")]
    Failing(String),
    /// The backup holds another history than the standby.
    #[error("{0}")]
    Diverged(String),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum CopyError {
    #[error("{}", StandbySettings::rename_keys(.0))]
    Backup(#[from] BackupError),
    #[error("the source's backup store did not answer in time")]
    Timeout,
    #[error(
        "the source's backup no longer has the record that this standby copied at {0}, so the two have different \
         histories. The source may have been put back from a snapshot, or founded again. Run `phalanx standby forget \
         NAME` at the source, and start the standby again with empty data directories"
    )]
    Diverged(Position),
    #[error("shard {shard} of the standby: {failure}")]
    Leader { shard: ShardId, failure: Failure },
    #[error("another node has taken over copying the source's backup into shard {0}")]
    Overtaken(ShardId),
    #[error("a newer release has written to this standby; upgrade this node")]
    NewerMark,
    #[error(
        "the standby's layout does not fit the source's: cluster.shards must be a multiple of {source_shards}, and \
         cluster.boundaries must match the source's unless the source has only one shard. Run \
         `phalanx standby forget NAME` at the source, and start the standby again with empty data directories"
    )]
    Layout { source_shards: u32 },
    #[error(
        "the standby's layout would split the source's transaction at {position}, which involves the types {types}. \
         Run `phalanx standby forget NAME` at the source, and start the standby again with empty data directories and \
         the boundaries that `phalanx cluster plan` prints. Alternatively, set standby.split_transactions = true"
    )]
    Split { position: Position, types: String },
    #[error("the source's record at {position} has the unknown type `{kind}`; upgrade the standby")]
    UnknownType { position: Position, kind: String },
    #[error(
        "the source's record at {0} is not in its aggregate's shard, so a standby cannot copy it; use `phalanx \
         restore --shards` instead"
    )]
    Misplaced(Position),
    #[error(
        "the source's log has reached {0}, which is among the positions that the standby has reserved for its own \
         events. Run `phalanx standby forget NAME` at the source, and start the standby again with empty data \
         directories"
    )]
    PositionsExhausted(Position),
    #[error(
        "the standby has not yet copied all records that the source wrote before it was sealed"
    )]
    NotSealed,
    #[error("failed to copy the source's subscriptions to the standby: {0}")]
    Subscriptions(#[from] CarryoverError),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error(transparent)]
    Name(#[from] InvalidId),
}

impl CopyError {
    /// Whether the backup store is unreachable, has lost data or holds another history. Errors that upgrading this node
    /// could fix do not count.
    pub(super) fn is_store_failure(&self) -> bool {
        match self {
            Self::Backup(BackupError::Newer { .. } | BackupError::Codec(_)) => false,
            Self::Backup(_) | Self::Timeout | Self::Diverged(_) | Self::Layout { .. } => true,
            _ => false,
        }
    }
}

pub(super) fn is_transient(failure: &Failure) -> bool {
    failure.kind.is_unavailable() || failure.kind == FailureKind::OutcomeUnknown
}

impl From<BackupError> for FollowError {
    fn from(error: BackupError) -> Self {
        CopyError::Backup(error).into()
    }
}

impl From<CopyError> for FollowError {
    fn from(error: CopyError) -> Self {
        let text = error.to_string();
        match error {
            CopyError::Leader { failure, .. } if is_transient(&failure) => Self::Retry(text),
            CopyError::Overtaken(_)
            | CopyError::NotSealed
            | CopyError::Backup(BackupError::Conflict { .. }) => Self::Retry(text),
            CopyError::Diverged(_) => Self::Diverged(text),
            CopyError::Backup(BackupError::Newer { .. }) => {
                Self::Failing(format!("{text}; upgrade the standby"))
            }
            CopyError::Backup(error) if error.is_damage() => Self::Failing(format!(
                "{text}; replace that object with an intact copy, or run `phalanx backup verify` for other remedies"
            )),
            _ => Self::Failing(text),
        }
    }
}
