//! Opens and discards a node's own SQLite file of read models.
//!
//! A file that is unreadable, belongs to another journal or was written by an older release is
//! discarded, since read models can be rebuilt.

use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::str::FromStr as _;
use std::time::Duration;

use phalanx_actors::projection::ColumnType;
use sqlx::ConnectOptions as _;
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqliteSynchronous};
use tokio::time::Instant;

use super::alarm::CorruptionAlarm;
use crate::state::error::StoreError;
use crate::store::database::Database;
use crate::store::fields::Fields;
use crate::store::{Backend, Store};

/// The file's format version. Version 2 has row checksums and commit digests.
const FORMAT: &str = "2";

/// The suffix of the write-ahead log.
const LOG: &str = "-wal";
/// The suffix of the WAL index.
const LOG_INDEX: &str = "-shm";
/// The suffix of the rollback journal, used until a new file has a WAL.
const ROLLBACK: &str = "-journal";
/// How long to wait for connections to close before deleting the file.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection waits for a lock.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a checkpoint waits for WAL readers.
const READER_DRAIN_TIMEOUT: Duration = Duration::from_millis(250);
/// The suffix of the marker file. If the marker exists, the next `Store::open` discards the SQLite file.
const DAMAGE_MARKER: &str = ".damaged";

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// The write-ahead log of a file.
pub(crate) fn log_of(path: &Path) -> PathBuf {
    with_suffix(path, LOG)
}

/// The WAL's size in bytes.
pub(crate) fn log_length(log: &Path) -> u64 {
    // A missing WAL counts as empty.
    std::fs::metadata(log).map_or(0, |log| log.len())
}

/// The SQLite file, and the alarm that is raised if it is corrupt.
#[derive(Debug, Clone)]
pub(crate) struct FileBackend {
    pub(crate) path: PathBuf,
    /// The format version, journal id and shard count, as one string. A file that stores a different one is discarded.
    owner: String,
    pub(crate) alarm: CorruptionAlarm,
}

/// The value of `PRAGMA cache_size` for the usual page cache and `extra_bytes` more.
fn cache_size(extra_bytes: usize) -> String {
    let bytes = phalanx_base::util::cgroup::scaled(16 << 20) + extra_bytes;
    format!("-{}", bytes >> 10)
}

/// How every connection is opened.
pub(crate) fn connect_options(path: &Path) -> SqliteConnectOptions {
    SqliteConnectOptions::new()
        .filename(path)
        .journal_mode(SqliteJournalMode::Wal)
        // Losing recent commits in a power cut is harmless: rows and offsets revert together.
        .synchronous(SqliteSynchronous::Normal)
        .busy_timeout(BUSY_TIMEOUT)
        .statement_cache_capacity(512)
        .pragma("cache_size", cache_size(0))
        .pragma("temp_store", "MEMORY")
        // With `mmap`, an unreadable sector would kill the process instead of returning an error.
        .pragma("mmap_size", "0")
        // Checkpoint every 16 MiB instead of the default 1,000 pages, so that hot pages are copied less often.
        .pragma("wal_autocheckpoint", "4000")
        .disable_statement_logging()
}

impl Store {
    /// Opens or creates the SQLite file for the read models of the journal whose id is `journal`.
    pub(crate) async fn open(path: &Path, journal: &str, shards: u32) -> Result<Self, StoreError> {
        let backend = FileBackend {
            path: path.to_owned(),
            owner: format!("{FORMAT} {journal} {shards}"),
            alarm: CorruptionAlarm::new(path),
        };
        if with_suffix(path, DAMAGE_MARKER).exists() {
            phalanx_base::error!(
                path = %path.display(),
                "the read models were found damaged; building them again"
            );
            backend.alarm.found_at_start();
            discard(path).await?;
        }
        match Self::try_open(&backend, shards).await {
            Ok(Some(store)) => return Ok(store),
            Ok(None) => phalanx_base::warn!(
                path = %path.display(),
                "the read models were built from another journal or by another release; building them again"
            ),
            Err(error) if is_damage(&error) => {
                phalanx_base::error!(
                    path = %path.display(), %error,
                    "the read models cannot be read; building them again"
                );
                backend.alarm.found_at_start();
            }
            Err(error) => return Err(error),
        }
        Self::renew(&backend, shards).await
    }

    /// Discards the file and creates a new one.
    async fn renew(backend: &FileBackend, shards: u32) -> Result<Self, StoreError> {
        discard(&backend.path).await?;
        let store = Self::try_open(backend, shards).await?;
        store.ok_or(StoreError::Build {
            build: 0,
            reason: "the newly created file belongs to another journal".to_owned(),
        })
    }

    /// Replaces the SQLite file with an empty one. The id counter for view builds carries over, so no id is reused.
    pub(crate) async fn start_over(&mut self) -> Result<(), StoreError> {
        let Backend::File(backend) = &self.backend else {
            return Err(StoreError::Away("the store is not a file".to_owned()));
        };
        let backend = backend.clone();
        if let Some(database) = self.database.take()
            && let Err(error) = database.close().await
        {
            phalanx_base::debug!(%error, "failed to close the damaged read models");
        }
        let newest = self.newest;
        *self = Self::renew(&backend, self.shards).await?;
        self.newest = newest;
        let text = "INSERT INTO sqlite_sequence (name, seq) VALUES ('phalanx_builds', ?)";
        self.run(text, &[newest.into()]).await?;
        Ok(())
    }

    /// Checkpoints the WAL. With `truncate`, also truncates it, and returns `false` if a reader prevents that.
    pub(crate) async fn checkpoint(&mut self, truncate: bool) -> Result<bool, StoreError> {
        let mode = if truncate { "TRUNCATE" } else { "PASSIVE" };
        self.wait_for_others(READER_DRAIN_TIMEOUT).await?;
        let text = format!("PRAGMA wal_checkpoint({mode})");
        let done = self.rows(&text, &[], &[ColumnType::Integer; 3]).await;
        self.wait_for_others(BUSY_TIMEOUT).await?;
        let was_busy = done?
            .into_iter()
            .next()
            .map(|row| Fields::of(row).integer());
        Ok(was_busy.transpose()? == Some(0))
    }

    /// Sets SQLite's page cache to its usual size plus `bytes`.
    pub(crate) async fn set_extra_cache(&mut self, bytes: usize) {
        let text = format!("PRAGMA cache_size = {}", cache_size(bytes));
        if !self.is_shared()
            && let Err(error) = self.run(&text, &[]).await
        {
            phalanx_base::debug!(%error, "failed to resize the page cache");
        }
    }

    async fn wait_for_others(&mut self, at_most: Duration) -> Result<(), StoreError> {
        let text = format!("PRAGMA busy_timeout = {}", at_most.as_millis());
        self.run(&text, &[]).await?;
        Ok(())
    }

    /// Opens the file, or returns `None` if it belongs to another journal. Closes the connection unless it returns a
    /// store.
    async fn try_open(backend: &FileBackend, shards: u32) -> Result<Option<Self>, StoreError> {
        check_header(&backend.path)?;
        let options = connect_options(&backend.path).create_if_missing(true);
        let mut store = Self {
            database: Some(Database::Sqlite(options.connect().await?)),
            backend: Backend::File(backend.clone()),
            shards,
            newest: 0,
        };
        match store.claim_for(&backend.owner).await {
            Ok(found) if found == backend.owner => Ok(Some(store)),
            Ok(_another) => {
                store.close().await;
                Ok(None)
            }
            Err(error) => {
                store.close().await;
                Err(error)
            }
        }
    }
}

/// Opens a replacement for a broken connection.
pub(crate) async fn reopen(path: &Path) -> Result<Database, StoreError> {
    Ok(Database::Sqlite(connect_options(path).connect().await?))
}

/// Fails on an unexpected file header. SQLite would treat such a file as read-only, or ignore its WAL.
///
/// Call this only before connecting. It opens and closes the file, and closing any descriptor of a file drops all of
/// the process's POSIX locks on that file. An external SQLite tool would then assume that it is the file's only user,
/// and delete the WAL on exit.
fn check_header(path: &Path) -> Result<(), StoreError> {
    let mut header = [0_u8; 20];
    let Ok(mut file) = std::fs::File::open(path) else {
        // A missing file is fine. SQLite reports any other error when the caller connects.
        return Ok(());
    };
    if file.read_exact(&mut header).is_err()
        || header.starts_with(b"SQLite format 3\0\x10\0\x02\x02")
    {
        return Ok(());
    }
    Err(StoreError::Damaged {
        table: "(the file)".to_owned(),
        what: "its header is corrupt".to_owned(),
    })
}

/// Marks the file as corrupt, so that the next start rebuilds it.
pub(crate) fn mark_corrupt(path: &Path) {
    if let Err(error) = std::fs::write(with_suffix(path, DAMAGE_MARKER), []) {
        phalanx_base::error!(%error, "failed to record that the read models are damaged");
    }
}

/// Whether a SQLite code means that part of the file is unreadable, as with a lost sector: a failed or short read,
/// wrong data, or a device error. A failed write says nothing about the stored data.
fn is_unreadable(code: i32) -> bool {
    const READING: [i32; 4] = [266, 522, 8202, 8458];
    READING.contains(&code)
}

/// Whether an error means that the file is corrupt, rather than temporarily unavailable.
pub(crate) fn is_damage(error: &StoreError) -> bool {
    /// The SQLite result codes that do not imply corruption: permission denied, busy, locked, out of memory, read-only,
    /// interrupted, I/O error, disk full, cannot open, and lock protocol error.
    const NOT_CORRUPTION: [i32; 10] = [3, 5, 6, 7, 8, 9, 10, 13, 14, 15];
    match error {
        StoreError::Sql(sqlx::Error::Database(error)) => {
            let code = error.code().and_then(|code| i32::from_str(&code).ok());
            // The low byte is the primary result code.
            code.is_some_and(|code| is_unreadable(code) || !NOT_CORRUPTION.contains(&(code & 0xff)))
        }
        StoreError::Sql(
            sqlx::Error::ColumnDecode { .. } | sqlx::Error::Decode(_) | sqlx::Error::RowNotFound,
        )
        | StoreError::Build { .. }
        | StoreError::Damaged { .. } => true,
        _ => false,
    }
}

/// Whether a query's error means that the file is corrupt. An invalid statement does not.
pub(crate) fn shows_damage(error: &sqlx::Error) -> bool {
    /// `SQLITE_CORRUPT` and `SQLITE_NOTADB`.
    const DAMAGE: [i32; 2] = [11, 26];
    match error {
        sqlx::Error::Database(error) => {
            let code = error.code().and_then(|code| i32::from_str(&code).ok());
            code.is_some_and(|code| is_unreadable(code) || DAMAGE.contains(&(code & 0xff)))
        }
        sqlx::Error::ColumnDecode { .. } | sqlx::Error::Decode(_) => true,
        _ => false,
    }
}

/// The device and inode of the database file, its WAL and the WAL index, where present.
pub(crate) type Files = [Option<(u64, u64)>; 3];

/// Returns the [`Files`] (device and inode numbers) of the SQLite file at `path` and its side files.
///
/// # Errors
/// If a file's metadata is unreadable.
pub(crate) fn files_at(path: &Path) -> std::io::Result<Files> {
    let mut files = Files::default();
    for (file, suffix) in files.iter_mut().zip(["", LOG, LOG_INDEX]) {
        *file = match std::fs::metadata(with_suffix(path, suffix)) {
            Ok(found) => Some((found.dev(), found.ino())),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
    }
    Ok(files)
}

pub(super) async fn discard(path: &Path) -> Result<(), StoreError> {
    wait_until_closed(path).await;
    remove(path).map_err(|error| StoreError::Sql(sqlx::Error::Io(error)))
}

/// Waits until this process has closed the file, so that it can be replaced safely. A connection that was still being
/// opened may close late. When the last connection closes, SQLite checks that the file exists, and then deletes the
/// WAL by name. If we replaced the file between those two steps, the new file would lose its WAL and become
/// unreadable.
async fn wait_until_closed(path: &Path) {
    let Ok(file) = std::fs::metadata(path) else {
        return;
    };
    let deadline = Instant::now() + CLOSE_TIMEOUT;
    while is_open(&file) {
        if Instant::now() > deadline {
            phalanx_base::warn!(path = %path.display(), "the damaged read models still have open connections");
            return;
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Whether this process has `file` open. Returns `false` if `/proc/self/fd` cannot be read.
fn is_open(file: &std::fs::Metadata) -> bool {
    let Ok(descriptors) = std::fs::read_dir("/proc/self/fd") else {
        return false;
    };
    let mut open = descriptors.flatten().filter_map(|descriptor| {
        // Skip descriptors closed meanwhile.
        std::fs::metadata(descriptor.path()).ok()
    });
    open.any(|open| (open.dev(), open.ino()) == (file.dev(), file.ino()))
}

/// Removes the SQLite file and its side files.
pub fn remove(path: &Path) -> std::io::Result<()> {
    // Remove the journal and WAL files first, or SQLite would apply them to the next database at this path. Remove the
    // damage marker last, so that the next start repeats an interrupted removal.
    for suffix in [ROLLBACK, LOG, LOG_INDEX, "", DAMAGE_MARKER] {
        match std::fs::remove_file(with_suffix(path, suffix)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}
