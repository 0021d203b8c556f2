//! Why a backup cannot be written or read.

use std::io;
use std::path::PathBuf;

use jiff::Timestamp;
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::replay::ports::JournalError;
use phalanx_base::settings::values::backup_url::BackupUrlError;
use phalanx_net::http_client::{HttpClientError, describe};

use super::store::CredentialsError;

/// Why a backup operation failed. Objects are named by their full URL.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("the backup URL {0}")]
    Url(#[from] BackupUrlError),
    #[error("{} cannot be the backup's directory: {source}", path.display())]
    Directory { path: PathBuf, source: io::Error },
    #[error("{} is not mounted, but /etc/fstab lists it, and the backup's directory is on it; mount it, or remove it \
        from /etc/fstab", point.display())]
    Unmounted { point: PathBuf },
    #[error(
        "the backup at {url} has vanished; mount it or put it back. If it is lost for good, `phalanx backup begin` at \
         its cluster starts a new one, without the old points"
    )]
    Vanished { url: String },
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error(transparent)]
    Client(#[from] HttpClientError),
    #[error("failed to access {object} in the backup store: {}", describe(&**source))]
    Store {
        object: String,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("{object} is missing")]
    Missing { object: String },
    #[error("{object} is damaged: {reason}")]
    Damaged { object: String, reason: String },
    #[error("{damage}; {remedy}")]
    Unrestorable { damage: Box<Self>, remedy: String },
    #[error("{object} has format {found}; a newer release wrote it, so upgrade to read it")]
    Newer { object: String, found: u32 },
    #[error("{object} was written concurrently by another node")]
    Conflict { object: String },
    #[error(
        "{object} belongs to another cluster or does not match this cluster's log, so this node will not write to \
         that backup; give this cluster its own backup.url"
    )]
    Foreign { object: String },
    #[error(
        "the data directory is older than its backup at {url}, as after going back to a copy or a volume snapshot. To get \
         the later events, move the directory aside and run `phalanx restore`; to give them up, set another backup.url"
    )]
    Ahead { url: String },
    #[error(
        "{url} is not shared by all members: node {reader} does not see what node {writer} has written there. Mount \
         the same file system there on all members, or give them the same bucket and endpoint. Before you mount over \
         a local directory, delete the backup files in it: purges cannot remove erased data from files that a mount \
         hides"
    )]
    Unshared {
        url: String,
        writer: u64,
        reader: u64,
    },
    #[error("failed to query the leader of shard {shard}: {reason}")]
    Leader { shard: u32, reason: String },
    #[error("there is no backup in {url}")]
    Empty { url: String },
    #[error("{url} does not have this cluster's backup, and a sealed cluster begins no new one")]
    Sealed { url: String },
    #[error("the backup has no timeline {timeline}; it has {}", list(known))]
    UnknownTimeline { timeline: u64, known: Vec<String> },
    #[error("the backup has no restore point `{name}`; it has {}", list(known))]
    UnknownPoint { name: String, known: Vec<String> },
    #[error(
        "more than one timeline matches; choose one:\n  {}",
        timelines.join("\n  ")
    )]
    Ambiguous { timelines: Vec<String> },
    #[error("the chosen backup does not go back as far as {time}")]
    TooEarly { time: Timestamp },
    #[error(
        "the initial backup of this shard was never completed ({head}); restore an earlier time or timeline, or \
         accept the partial backup with `restore --allow-loss`"
    )]
    Incomplete { head: String },
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error("a background task failed: {0}")]
    Task(#[from] tokio::task::JoinError),
}

impl BackupError {
    /// Whether backup data is missing or corrupt, as opposed to unreachable.
    pub(super) fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Missing { .. } | Self::Damaged { .. } | Self::Incomplete { .. }
        )
    }

    pub(super) fn with_remedy(self, remedy: String) -> Self {
        let damage = Box::new(self);
        Self::Unrestorable { damage, remedy }
    }
}

fn list(items: &[String]) -> String {
    if items.is_empty() {
        return "none".to_owned();
    }
    items.join(", ")
}
