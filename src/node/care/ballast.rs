//! Reserves disk space in the file `ballast`, so that a node can start after something else has filled the disk.
//!
//! Startup needs space to write a RocksDB manifest and flush the write-ahead log, so the ballast grows with
//! that log, up to `journal.reserve_free_bytes`. The file has allocated blocks but zero length, so it takes no
//! space in a copy of the data directory.
//!
//! Invariant: growing the ballast never takes the free space below `journal.reserve_free_bytes`.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use phalanx_base::util::aligned_interval::AlignedInterval;
use phalanx_base::util::blocking;
use phalanx_base::util::files::free_bytes;
use rustix::fs::FallocateFlags;

const FILE: &str = "ballast";
/// The disk space that startup needs in addition to flushing the write-ahead log. It covers the manifest,
/// options, diagnostics and read model files.
const BASE_BYTES: u64 = 16 << 20;
const GROW_INTERVAL: Duration = Duration::from_secs(2);

fn held_bytes(data_dir: &Path) -> u64 {
    fs::metadata(data_dir.join(FILE)).map_or(0, |file| file.blocks() * 512)
}

/// Deletes the ballast file if it is larger than the remaining free space. Call this before opening the
/// journal.
pub(crate) fn release_if_needed(data_dir: &Path) {
    let held = held_bytes(data_dir);
    let Some(free) = free_bytes(data_dir).ok().filter(|free| *free < held) else {
        return;
    };
    match fs::remove_file(data_dir.join(FILE)) {
        Ok(()) => tracing::warn!(
            free,
            held,
            "the disk is full; deleted the ballast file to free the space reserved for startup"
        ),
        Err(error) => {
            tracing::warn!(%error, "failed to delete the ballast file, which reserves disk space for \
            startup")
        }
    }
}

/// Grows the ballast file, which holds disk space for the next startup, until it reaches `reserve_bytes`.
pub(crate) async fn keep(data_dir: PathBuf, reserve_bytes: u64) {
    let mut rounds = AlignedInterval::every(GROW_INTERVAL);
    while held_bytes(&data_dir) < reserve_bytes {
        let dir = data_dir.clone();
        match blocking::run(move || grow(&dir, reserve_bytes)).await {
            Err(error) if error.kind() != io::ErrorKind::StorageFull => {
                tracing::warn!(%error, "failed to allocate the ballast file; the node may not start on a full disk");
                return;
            }
            Ok(()) | Err(_) => {}
        }
        rounds.next().await;
    }
}

fn grow(data_dir: &Path, reserve_bytes: u64) -> io::Result<()> {
    let files = fs::read_dir(data_dir.join("db"))?.flatten();
    let logs = files.filter(|file| file.path().extension().is_some_and(|end| end == "log"));
    let log_bytes: u64 = logs
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .sum();
    // Allow for twice the write-ahead log's size, because the log keeps growing until the next check.
    let wanted = (BASE_BYTES + 2 * log_bytes).min(reserve_bytes);
    let missing = wanted.saturating_sub(held_bytes(data_dir));
    // Grow only if 1.5 times the reserve stays free. After the disk has filled up, commands resume only once the
    // free space is somewhat above the reserve, and the ballast must not take that space.
    if missing == 0 || free_bytes(data_dir)? < missing + reserve_bytes + reserve_bytes / 2 {
        return Ok(());
    }
    let file = File::options()
        .append(true)
        .create(true)
        .open(data_dir.join(FILE))?;
    Ok(rustix::fs::fallocate(
        &file,
        FallocateFlags::KEEP_SIZE,
        0,
        wanted,
    )?)
}
