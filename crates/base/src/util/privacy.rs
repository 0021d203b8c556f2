//! Keeps the other users of a machine from reading what Phalanx stores.
//!
//! A directory's mode protects all files below it, whichever library or release wrote them, and needs no umask, which
//! belongs to the program that embeds a node.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use rustix::fs::Mode;

use super::files::is_ignored_entry;

const OTHERS: u32 = 0o007;
const GROUP: u32 = 0o070;
const GROUP_WRITE: u32 = 0o020;

/// The permissions that keep others out, or `None` if these do. The group keeps its access if that looks deliberate:
/// others had none, or the group may write.
fn closed(permissions: &Permissions) -> Option<Permissions> {
    let mode = permissions.mode();
    let group = if mode & GROUP_WRITE == 0 { GROUP } else { 0 };
    (mode & OTHERS != 0).then(|| Permissions::from_mode(mode & !(OTHERS | group)))
}

/// Closes a file or directory to other users.
pub fn close(path: &Path) -> io::Result<()> {
    let closed = closed(&fs::metadata(path)?.permissions());
    closed.map_or(Ok(()), |closed| fs::set_permissions(path, closed))
}

/// Closes a data directory to other users. If it belongs to another user, as the root of a volume may, this closes its
/// entries instead. Errors are ignored, because some file systems have no modes.
pub fn close_data_dir(data_dir: &Path) {
    if close(data_dir).is_ok() {
        return;
    }
    for entry in fs::read_dir(data_dir).into_iter().flatten().flatten() {
        if !is_ignored_entry(&entry.file_name()) {
            close(&entry.path()).ok();
        }
    }
}

/// Closes the file that a shell has made for standard output. A pipe, a terminal or another user's file stays as it is.
pub fn close_redirected_output() {
    let close = || {
        let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let metadata = file.metadata()?;
        let closed = closed(&metadata.permissions()).filter(|_| metadata.is_file());
        closed.map_or(Ok(()), |closed| file.set_permissions(closed))
    };
    close().ok();
}

/// Makes this process create files that others cannot read, for a directory that it cannot close.
pub fn tighten_umask() {
    let former = rustix::process::umask(Mode::RWXG | Mode::RWXO);
    rustix::process::umask(former | Mode::RWXO);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_keeps_only_the_access_that_was_given_to_it_on_purpose() {
        for (before, after) in [
            (0o755, Some(0o700)),
            (0o644, Some(0o600)),
            (0o2775, Some(0o2770)),
            (0o750, None),
        ] {
            let closed = closed(&Permissions::from_mode(before));
            assert_eq!(closed.map(|it| it.mode()), after, "{before:o}");
        }
    }
}
