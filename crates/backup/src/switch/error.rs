//! The errors of a switch.

use phalanx_actors::request::{Failure, FailureKind};
use serde::{Deserialize, Serialize};

use crate::error::BackupError;
use crate::standbys::Successor;

#[derive(Debug)]
pub enum SwitchError {
    Refused {
        rejection: &'static str,
        detail: String,
    },
    /// The request may have been carried out in part, and should be repeated.
    Failed(Failure),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "this node writes no backup: it has no backup.url, or its cluster is a standby or a drill"
    )]
    BackupOff,
    #[error("the backup is failing: {0}")]
    BackupFailing(String),
    #[error(
        "no such standby is registered in this cluster's backup; `phalanx standby status` lists them"
    )]
    UnknownStandby,
    #[error("the standby `{}` with timeline {} was already chosen to replace the source", .0.name, .0.timeline)]
    HasSuccessor(Successor),
    #[error("a standby has taken over from this cluster, which therefore stays sealed")]
    Retired,
    #[error(
        "the backup in which a successor would be named does not answer at backup.url, so a standby may have taken over. \
         Bring that backup back. If you are sure that no standby serves in this cluster's place, pass --standby-lost"
    )]
    BackupLost,
    #[error("this cluster is not a standby")]
    NotAStandby,
    #[error("the standby is not ready: {0}")]
    NotReady(String),
    #[error(
        "the source was unsealed, which cancelled the switch (seal number {0}); start the switch again"
    )]
    Unsealed(u64),
    #[error(
        "this cluster is a drill, so it cannot take over. Empty its data directories and start it again as a standby, \
         or restore the source's backup"
    )]
    Drill,
    #[error("this cluster has taken over from its source, so it cannot become a drill")]
    Promoted,
}

impl From<Refusal> for SwitchError {
    fn from(refusal: Refusal) -> Self {
        let detail = refusal.to_string();
        let rejection = match refusal {
            Refusal::BackupOff => "backup-off",
            Refusal::BackupFailing(_) => "backup-failing",
            Refusal::UnknownStandby => "unknown-standby",
            Refusal::HasSuccessor(_) | Refusal::Retired => "has-successor",
            Refusal::BackupLost => "backup-lost",
            Refusal::NotAStandby | Refusal::Drill | Refusal::Promoted => "not-a-standby",
            Refusal::NotReady(_) => "standby-not-ready",
            Refusal::Unsealed(_) => "unsealed",
        };
        Self::Refused { rejection, detail }
    }
}

impl From<Failure> for SwitchError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<BackupError> for SwitchError {
    fn from(error: BackupError) -> Self {
        Self::Failed(not_ready(error))
    }
}

pub(super) fn not_ready(detail: impl ToString) -> Failure {
    Failure::new(FailureKind::NotReady, detail.to_string())
}
