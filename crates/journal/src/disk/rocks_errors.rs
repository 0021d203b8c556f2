//! Classifies RocksDB's errors: damage, a full disk, or a failure of the operating system.

use std::path::Path;
use std::sync::Arc;

use rocksdb::ErrorKind;

use super::wal;
use crate::format::disk::DiskError;
use crate::format::types::OpenError;

pub(super) const BAD_CHECKSUM: &str = "checksum mismatch";

pub(super) fn disk_error(error: rocksdb::Error) -> DiskError {
    match error.kind() {
        ErrorKind::Corruption => DiskError::Corrupt(error.into_string()),
        ErrorKind::IOError if is_background_stall(error.as_ref()) => {
            DiskError::NoSpace(error.into_string())
        }
        _ => DiskError::io(error),
    }
}

// RocksDB exposes no error numbers, so the functions below match its messages.

pub(crate) fn is_bad_sector(text: &str) -> bool {
    text.contains("Input/output error")
}

pub(super) fn is_corruption(text: &str) -> bool {
    text.starts_with("Corruption")
}

/// Whether a write was rejected because a flush or compaction ran out of space. RocksDB rejects such a write
/// before touching the write-ahead log, and resumes once there is space. The error names a table file, whereas
/// a failed write to the write-ahead log names a `.log` file.
fn is_background_stall(text: &str) -> bool {
    let of_log = |name: String| name.ends_with(".log");
    text.contains("No space left on device") && wal::named_file(text).is_some_and(|n| !of_log(n))
}

/// Converts an error from opening the database. For damage, it also tries to identify the damaged file.
pub(super) fn open_error(dir: &Path, shards: u32, error: &rocksdb::Error) -> OpenError {
    let text = error.to_string();
    if !is_damage(error.kind(), &text) {
        return OpenError::Io {
            path: dir.to_owned(),
            source: Arc::new(error.clone()),
        };
    }
    let named = wal::named_file(&text).map(|name| dir.join(name));
    let found = named
        .or_else(|| wal::first_damaged(dir))
        .unwrap_or_else(|| dir.to_owned());
    OpenError::Damaged {
        file: found,
        shards: format!("0 to {}", shards.saturating_sub(1)),
        reason: text,
    }
}

/// Whether opening failed because of the files' contents rather than an operating system error.
fn is_damage(kind: ErrorKind, text: &str) -> bool {
    /// OS messages for a file that is inaccessible, not damaged.
    const SYSTEM: [&str; 5] = [
        "Permission denied",
        "No space left",
        "Too many open",
        "Input/output error",
        "/LOCK",
    ];
    match kind {
        ErrorKind::Corruption | ErrorKind::InvalidArgument | ErrorKind::NotSupported => true,
        ErrorKind::IOError | ErrorKind::NotFound => !SYSTEM.iter().any(|part| text.contains(part)),
        _ => false,
    }
}

/// Whether the reason of an [`OpenError::Damaged`] proves corruption. Other causes, such as a quota or an
/// unsupported format, are temporary and may hit several nodes at once.
pub(crate) fn proves_damage(reason: &str) -> bool {
    let is_corrupt = is_corruption(reason) && !reason.contains("format_version");
    is_corrupt || reason == BAD_CHECKSUM || reason.contains("No such file or directory")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lock_file_makes_an_error_one_of_locking() {
        let locked = "IO error: While lock file: /d/db/LOCK: Resource temporarily unavailable";
        assert!(!is_damage(ErrorKind::IOError, locked));
        let missing = "IO error: /mnt/blockstore/db/000009.sst: No such file or directory";
        assert!(is_damage(ErrorKind::IOError, missing));
    }

    #[test]
    fn what_may_pass_proves_no_damage() {
        for reason in [
            "IO error: While appending to file: /d/db/000009.sst: Disk quota exceeded",
            "Corruption: Corrupt or unsupported format_version: 9",
            "Invalid argument: Column families not opened: new",
        ] {
            assert!(!proves_damage(reason), "{reason}");
        }
    }

    #[test]
    fn what_the_disk_does_not_give_is_not_called_damaged() {
        let error =
            |cause| format!("IO error: While pread offset 0 len 53: /d/db/000009.sst: {cause}");
        assert!(!is_damage(ErrorKind::IOError, &error("Input/output error")));
        assert!(is_damage(
            ErrorKind::IOError,
            &error("No such file or directory")
        ));
        assert!(is_damage(
            ErrorKind::Corruption,
            "Corruption: block checksum mismatch"
        ));
    }

    #[test]
    fn only_an_error_of_another_file_counts_as_a_stall() {
        let error = |file| {
            format!(
                "IO error: No space left on device: While appending to file: /d/db/{file}: No space left on device"
            )
        };
        assert!(is_background_stall(&error("000057.blob")));
        assert!(is_background_stall(&error("MANIFEST-000005")));
        assert!(!is_background_stall(&error("000058.log")));
        assert!(!is_background_stall("IO error: No space left on device"));
        assert!(!is_background_stall(
            "IO error: While fdatasync: /d/db/000057.blob: Input/output error"
        ));
    }
}
