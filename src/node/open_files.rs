//! Determines the process's open-file limit and the share available to client connections.
//!
//! Invariant: connections never take the file descriptors that the journal needs. If the journal could not open a new
//! RocksDB table file, it would fail and stop the node.

use phalanx_base::settings::Settings;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Each other member needs three incoming and three outgoing sockets.
const FILES_PER_MEMBER: u64 = 6;
const FILES_FOR_UNAUTHENTICATED: u64 = 384;
/// File descriptors are reserved for at least this many members, since more may join.
const MIN_MEMBERS: usize = 8;
/// The file descriptors reserved for log files, read models, listeners, pipes and timers.
const OTHER_FILES: u64 = 128;
/// Clients always get at least this many file descriptors, or the node would be useless.
const MIN_CLIENT_FILES: usize = 16;

/// Raises the soft limit of open files, and returns how many client connections to allow: `http.max_connections`, or
/// fewer if there are not enough file descriptors.
pub(crate) fn connections(settings: &Settings) -> usize {
    let wanted = settings.http.max_connections;
    let Some(limit) = raise_limit() else {
        return wanted;
    };
    let Some(room) = client_file_budget(settings, limit).filter(|room| *room < wanted) else {
        return wanted;
    };
    tracing::warn!(
        open_files = limit,
        connections = room,
        wanted,
        "the limit of open files allows fewer connections than http.max_connections; raise it \
         (ulimit -n, or LimitNOFILE= in a systemd unit)"
    );
    room
}

/// Raises the soft limit of open files to the hard limit. Returns the limit that then applies, or `None` if unlimited.
fn raise_limit() -> Option<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current == maximum {
        return current;
    }
    let new = Rlimit {
        current: maximum,
        maximum,
    };
    match setrlimit(Resource::Nofile, new) {
        Ok(()) => maximum,
        Err(error) => {
            tracing::debug!(%error, "failed to raise the limit of open files");
            current
        }
    }
}

/// The descriptors left for clients; `None` if the journal's open files are unlimited.
fn client_file_budget(settings: &Settings, limit: u64) -> Option<usize> {
    let tables = u64::try_from(settings.journal.max_open_files).ok()?.max(64);
    let members = settings.cluster.peers.len();
    let for_members = if members > 0 {
        let members = u64::try_from(members.max(MIN_MEMBERS)).unwrap_or(u64::MAX);
        FILES_PER_MEMBER.saturating_mul(members) + FILES_FOR_UNAUTHENTICATED
    } else {
        0
    };
    let taken = tables + for_members + OTHER_FILES;
    let left = usize::try_from(limit.saturating_sub(taken)).unwrap_or(usize::MAX);
    Some(left.max(MIN_CLIENT_FILES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_what_the_journal_and_the_members_leave() {
        let mut settings = Settings::default();
        settings.journal.max_open_files = 512;
        assert_eq!(client_file_budget(&settings, 1024), Some(1024 - 512 - 128));
        assert_eq!(client_file_budget(&settings, 300), Some(MIN_CLIENT_FILES));
        assert_eq!(
            client_file_budget(&settings, u64::MAX),
            Some(usize::MAX - 640)
        );
        settings.journal.max_open_files = -1;
        assert_eq!(client_file_budget(&settings, 1024), None);
    }
}
