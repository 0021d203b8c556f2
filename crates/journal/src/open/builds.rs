//! Identifies the running binary, and records which binaries have opened a data directory.
//!
//! The file `builds` has one id per line, oldest first. If it is missing, the only effect is that snapshots
//! written by other binaries are ignored. So a failure to read or write it does not prevent startup.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::LazyLock;

use phalanx_actors::replay::builds::Builds;
use phalanx_base::util::files::replace_synced;
use xxhash_rust::xxh3::Xxh3;

const FILE: &str = "builds";
/// The type and owner fields of the ELF build-id note, the linker's hash of the binary.
const BUILD_ID_NOTE: &[u8] = b"\x03\0\0\0GNU\0";
/// Enough to include the build-id note, which follows the ELF program headers.
const HEAD_BYTES: u64 = 4096;
const PIECE_BYTES: u64 = 1 << 20;

static RUNNING: LazyLock<u64> = LazyLock::new(|| {
    // Prefer `/proc`: the executable may have been replaced on disk since startup.
    let program = File::open("/proc/self/exe").or_else(|_| File::open(std::env::current_exe()?));
    program.and_then(identify).unwrap_or_else(|error| {
        phalanx_base::warn!(%error, "failed to read the running binary; every restart will be treated as a change of binary");
        rand::random()
    })
});

/// Hashes a binary, or only its first bytes if they include a build id.
fn identify(mut program: impl io::Read) -> io::Result<u64> {
    let (mut hash, mut piece) = (Xxh3::new(), Vec::new());
    program.by_ref().take(HEAD_BYTES).read_to_end(&mut piece)?;
    hash.update(&piece);
    let mut places = piece.windows(BUILD_ID_NOTE.len());
    let has_build_id = places.any(|bytes| bytes == BUILD_ID_NOTE);
    while !has_build_id && !piece.is_empty() {
        piece.clear();
        program.by_ref().take(PIECE_BYTES).read_to_end(&mut piece)?;
        hash.update(&piece);
    }
    Ok(hash.digest())
}

fn history(data_dir: &Path) -> Vec<u64> {
    let text = fs::read_to_string(data_dir.join(FILE)).unwrap_or_default();
    let ids = text.lines().map(|line| u64::from_str_radix(line, 16));
    ids.filter_map(Result::ok).collect()
}

/// The binaries that have opened the directory, including this one. Writes nothing.
pub(super) fn read(data_dir: &Path) -> Builds {
    Builds::after(&history(data_dir), *RUNNING)
}

/// Records this binary in the directory's history.
pub(super) fn record(data_dir: &Path) -> Builds {
    let before = history(data_dir);
    let builds = Builds::after(&before, *RUNNING);
    let now = builds.history();
    if now.len() < before.len() {
        phalanx_base::info!(
            "detected a rollback to an earlier binary; snapshots written by later binaries are ignored"
        );
    }
    if now != before {
        let lines: Vec<String> = now.iter().map(|id| format!("{id:016x}\n")).collect();
        if let Err(error) = replace_synced(&data_dir.join(FILE), lines.concat().as_bytes()) {
            phalanx_base::warn!(%error, "failed to record this binary's id in the data directory");
        }
    }
    builds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_without_a_build_id_is_told_by_its_last_byte_too() {
        let id = |head: &[u8], last: u8| {
            let program = [head, &vec![0; 3 << 20], &[last]].concat();
            identify(&program[..]).unwrap()
        };
        assert_ne!(id(b"", 1), id(b"", 2));
        let noted = |hash: &[u8]| [BUILD_ID_NOTE, hash].concat();
        assert_eq!(id(&noted(b"a"), 1), id(&noted(b"a"), 2));
        assert_ne!(id(&noted(b"a"), 1), id(&noted(b"b"), 1));
    }
}
