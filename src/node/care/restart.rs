//! Restarts the process to rebuild a damaged index.
//!
//! All shards share the index, and actors, readers and Raft groups refer to it, so it can be dropped safely
//! only at startup. The restart uses `exec`, which keeps the process id, so a supervisor notices nothing.
//!
//! Invariant: a process restarts only under [`crate::node::NodeBuilder::run`], and at most once per
//! [`MIN_UPTIME`].

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use std::{env, io};

use phalanx_base::util::aligned_interval::AlignedInterval;
use phalanx_journal::FatalHook;

/// Environment variable that marks a re-executed process.
const RESTARTED: &str = "PHALANX_RESTARTED";
/// Minimum time between restarts. Damage that recurs sooner suggests bad hardware, which restarts cannot fix.
const MIN_UPTIME: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

static ALLOWED_FROM: OnceLock<Instant> = OnceLock::new();

/// Allows this process to restart itself with `exec`: at once, or after `MIN_UPTIME` if it has just done so.
pub(crate) fn allow() {
    let wait = env::var_os(RESTARTED).map_or(Duration::ZERO, |_| MIN_UPTIME);
    ALLOWED_FROM.get_or_init(|| Instant::now() + wait);
}

fn is_allowed() -> bool {
    ALLOWED_FROM
        .get()
        .is_some_and(|from| *from <= Instant::now())
}

/// Returns when the index is damaged and the process may restart. Safe to cancel.
pub(crate) async fn needed(data_dir: &Path) {
    let mut rounds = AlignedInterval::every(POLL_INTERVAL);
    while !(is_allowed() && phalanx_journal::wants_index_rebuild(data_dir)) {
        rounds.next().await;
    }
}

/// Returns the journal's hook for fatal errors. If RocksDB refuses writes because a compaction found damage in a table
/// that can be rebuilt from the log, the hook restarts the process. Otherwise it exits.
pub(crate) fn fatal_hook(data_dir: PathBuf) -> FatalHook {
    let exit = FatalHook::default();
    FatalHook::new(move |failure| {
        if failure.is_corruption()
            && is_allowed()
            && phalanx_journal::has_damaged_derived_table(&data_dir)
        {
            let error = replace_process();
            tracing::error!(%error, "failed to restart");
        }
        exit.call(failure);
    })
}

/// Runs this program again with the same arguments. Returns only if that fails.
pub(crate) fn replace_process() -> io::Error {
    tracing::warn!("restarting to rebuild a damaged table from the log");
    // If an upgrade has replaced the executable since startup, `current_exe` names a deleted file. In that case,
    // run the old executable through `/proc/self/exe`.
    let program = env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(program.unwrap_or_else(|| "/proc/self/exe".into()));
    let mut arguments = env::args_os();
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    command.args(arguments).env(RESTARTED, "1").exec()
}
