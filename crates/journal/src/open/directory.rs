//! Locks, formats and identifies the data directory, and creates the mark file.
//!
//! Rejects a directory that is in use, that belongs to another cluster, node or layout, or
//! that has data but no format file.
//!
//! Invariant: formatting writes the format file and its backup last, so a directory has either a
//! complete identity or none.
//!
//! ```text
//! data_dir/lock      held while a process uses the directory; holds its process id
//! data_dir/format    identity, incarnation, format version; `format.spare` is the same
//! data_dir/mark      see `mark`
//! data_dir/db/       RocksDB
//! data_dir/damaged/  see `quarantine`
//! ```

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use phalanx_actors::format::codec::{self, CodecError, ValueType};
use phalanx_actors::format::version;
use phalanx_actors::layout::{self, Boundaries, Layout};
use phalanx_base::util::files::{is_ignored_entry, read_or_backup, replace_with_backup, restore};
use phalanx_base::util::privacy;
use rustix::fs::FlockOperation;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::quarantine::Quarantine;
pub(super) use crate::disk::DATABASE;
use crate::format::mark::{self, Marks};
use crate::format::types::{Identity, OpenError};

const SCHEMA: u16 = 1;
const LOCK: &str = "lock";
pub(super) const FORMAT: &str = "format";
const FORMAT_DRAFT: &str = "format.new";

/// The format file's contents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Format {
    version: u32,
    cluster: Cluster,
    node_id: u64,
    shards: u32,
    incarnation: [u8; 16],
}

/// The cluster's name and boundaries. They are stored as one string, with any boundaries as a line of JSON
/// after the name. A separate field would make older releases report corruption instead of a newer format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
struct Cluster {
    name: String,
    boundaries: Boundaries,
}

impl From<Cluster> for String {
    fn from(Cluster { name, boundaries }: Cluster) -> Self {
        match boundaries.is_empty() {
            true => name,
            false => format!("{name}\n{}", serde_json::json!(boundaries)),
        }
    }
}

impl TryFrom<String> for Cluster {
    type Error = serde_json::Error;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let (name, boundaries) = text.split_once('\n').unwrap_or((&text, "{}"));
        Ok(Self {
            name: name.to_owned(),
            boundaries: serde_json::from_str(boundaries)?,
        })
    }
}

impl Format {
    pub(crate) fn new(
        identity: &Identity,
        boundaries: Option<&Boundaries>,
        incarnation: Uuid,
    ) -> Self {
        Self {
            version: version::BASE,
            cluster: Cluster {
                name: identity.cluster_name.clone(),
                boundaries: boundaries.cloned().unwrap_or_default(),
            },
            node_id: identity.node_id,
            shards: identity.shards,
            incarnation: incarnation.into_bytes(),
        }
    }

    pub(crate) fn identity(&self) -> Identity {
        Identity {
            cluster_name: self.cluster.name.clone(),
            node_id: self.node_id,
            shards: self.shards,
        }
    }

    pub(crate) fn layout(&self) -> Layout {
        Layout::with_boundaries(self.shards, self.cluster.boundaries.clone())
    }

    pub(crate) fn incarnation(&self) -> Uuid {
        Uuid::from_bytes(self.incarnation)
    }

    pub(crate) fn version(&self) -> u32 {
        self.version
    }

    #[cfg(test)]
    pub(crate) fn set_version(&mut self, version: u32) {
        self.version = version;
    }

    pub(crate) fn seal(&self) -> Result<Vec<u8>, CodecError> {
        codec::seal(ValueType::Format, SCHEMA, self)
    }

    pub(crate) fn open(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::unseal(ValueType::Format, bytes)
    }

    /// Rejects a newer format, a different identity, or other boundaries than those given.
    pub(crate) fn check(
        &self,
        identity: &Identity,
        boundaries: Option<&Boundaries>,
        data_dir: &Path,
    ) -> Result<(), OpenError> {
        let mismatch = |key, stored: String, configured: String| OpenError::Mismatch {
            key,
            stored,
            configured,
            data_dir: data_dir.to_owned(),
        };
        if self.version > version::NEWEST {
            return Err(OpenError::Newer {
                file: data_dir.join(FORMAT),
                found: self.version,
                supported: version::NEWEST,
            });
        }
        let pairs = [
            (
                "cluster.name",
                format!("{:?}", self.cluster.name),
                format!("{:?}", identity.cluster_name),
            ),
            (
                "node.id",
                self.node_id.to_string(),
                identity.node_id.to_string(),
            ),
            (
                "cluster.shards",
                self.shards.to_string(),
                identity.shards.to_string(),
            ),
            (
                "cluster.boundaries",
                layout::describe(&self.cluster.boundaries),
                layout::describe(boundaries.unwrap_or(&self.cluster.boundaries)),
            ),
        ];
        for (key, stored, configured) in pairs {
            if stored != configured {
                return Err(mismatch(key, stored, configured));
            }
        }
        Ok(())
    }
}

/// A locked data directory. Dropping it releases the lock.
#[derive(Debug)]
pub(crate) struct Directory {
    path: PathBuf,
    _lock: Lock,
    pub(crate) format: Format,
    pub(crate) marks: Marks,
}

impl Directory {
    /// Locks a directory, and formats it if it is new.
    pub(crate) fn open(
        path: &Path,
        identity: &Identity,
        boundaries: Option<&Boundaries>,
    ) -> Result<Self, OpenError> {
        fs::create_dir_all(path).map_err(|error| io(path, error))?;
        let lock = lock(path)?;
        let format = match read_or_backup(&path.join(FORMAT), Format::open) {
            Ok(bytes) => {
                let format = Format::open(&bytes)
                    .map_err(|error| damaged(&path.join(FORMAT), identity, &error))?;
                format.check(identity, boundaries, path)?;
                restore(&path.join(FORMAT), &bytes);
                format
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                format(path, identity, boundaries)?
            }
            Err(error) => return Err(io(&path.join(FORMAT), error)),
        };
        // Only now is it certain that the directory is this node's, and not one that was named by mistake.
        privacy::close_data_dir(path);
        let file = path.join(mark::FILE_NAME);
        let bytes = match fs::read(&file) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(io(&file, error)),
        };
        let marks = mark::load(mark::split(&bytes, identity.shards), identity.shards)
            .map_err(|error| damaged(&file, identity, &error))?;
        Ok(Self {
            path: path.to_owned(),
            _lock: lock,
            format,
            marks,
        })
    }

    /// Opens any node's directory read-only. A shared lock keeps nodes from using it meanwhile.
    pub(crate) fn open_read_only(path: &Path) -> Result<Self, OpenError> {
        let bytes = read_or_backup(&path.join(FORMAT), Format::open);
        let bytes = bytes.map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => OpenError::Missing {
                data_dir: path.to_owned(),
                file: FORMAT,
            },
            _ => io(&path.join(FORMAT), error),
        })?;
        let lock_path = path.join(LOCK);
        let file = File::open(&lock_path).map_err(|error| io(&lock_path, error))?;
        let lock = take(path, lock_path, file, FlockOperation::NonBlockingLockShared)?;
        let unknown = Identity {
            cluster_name: String::new(),
            node_id: 0,
            shards: 0,
        };
        let format = Format::open(&bytes);
        let format = format.map_err(|error| damaged(&path.join(FORMAT), &unknown, &error))?;
        let identity = format.identity();
        format.check(&identity, None, path)?;
        let file = path.join(mark::FILE_NAME);
        let bytes = fs::read(&file).map_err(|error| io(&file, error))?;
        let marks = mark::load(mark::split(&bytes, identity.shards), identity.shards)
            .map_err(|error| damaged(&file, &identity, &error))?;
        Ok(Self {
            path: path.to_owned(),
            _lock: lock,
            format,
            marks,
        })
    }

    /// Rewrites the format file, so that releases which know only older formats refuse the directory.
    pub(crate) fn write_format(&self, version: u32) -> std::io::Result<()> {
        let format = Format {
            version,
            ..self.format.clone()
        };
        let bytes = format.seal().map_err(std::io::Error::other)?;
        replace_with_backup(&self.path.join(FORMAT), &bytes)
    }

    pub(crate) fn mark_file_read_only(&self) -> Result<File, OpenError> {
        let path = self.path.join(mark::FILE_NAME);
        File::open(&path).map_err(|error| io(&path, error))
    }

    /// Opens the mark file for writing.
    pub(crate) fn mark_file(&self) -> Result<File, OpenError> {
        let path = self.path.join(mark::FILE_NAME);
        let file = File::options().write(true).open(&path);
        file.map_err(|error| io(&path, error))
    }

    pub(crate) fn quarantine(&self) -> Quarantine {
        Quarantine::of(&self.path)
    }

    pub(crate) fn database(&self) -> PathBuf {
        self.path.join(DATABASE)
    }
}

#[derive(Debug)]
pub(super) struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing is not enough: a concurrently forked child shares the lock until its `exec`.
        rustix::fs::flock(&self.0, FlockOperation::Unlock).ok();
    }
}

/// Locks the directory exclusively.
pub(super) fn lock(dir: &Path) -> Result<Lock, OpenError> {
    let path = dir.join(LOCK);
    let options = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .clone();
    let file = options.open(&path).map_err(|error| io(&path, error))?;
    let mut lock = take(dir, path, file, FlockOperation::NonBlockingLockExclusive)?;
    // The process id is only for the `OpenError::Locked` message, so ignore write errors such as a full disk.
    let emptied = lock.0.set_len(0);
    drop(emptied.and_then(|()| writeln!(lock.0, "{}", std::process::id())));
    Ok(lock)
}

/// Locks the lock file, or reports its holder.
fn take(dir: &Path, path: PathBuf, mut file: File, how: FlockOperation) -> Result<Lock, OpenError> {
    match rustix::fs::flock(&file, how) {
        Ok(()) => Ok(Lock(file)),
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let mut holder = String::new();
            // The process id only improves the message, so ignore read errors.
            let holder = match file.read_to_string(&mut holder) {
                Ok(1..) if holder.trim().parse::<u32>().is_ok() => {
                    format!(", process {}", holder.trim())
                }
                _ => String::new(),
            };
            Err(OpenError::Locked {
                data_dir: dir.to_owned(),
                lock: path,
                holder,
            })
        }
        Err(error) => Err(io(&path, error.into())),
    }
}

/// Formats an empty directory.
fn format(
    dir: &Path,
    identity: &Identity,
    boundaries: Option<&Boundaries>,
) -> Result<Format, OpenError> {
    refuse_foreign(dir)?;
    let encode = |error: CodecError| OpenError::Io {
        path: dir.to_owned(),
        source: Arc::new(error),
    };
    let format = Format::new(identity, boundaries, Uuid::new_v4());
    let path = std::path::absolute(dir).map_err(|error| io(dir, error))?;
    phalanx_base::info!(path = %path.display(), "creating a new, empty data directory");
    let marks = mark::initial_file(identity.shards).map_err(encode)?;
    write_synced(&dir.join(mark::FILE_NAME), &marks)?;
    let target = dir.join(FORMAT);
    replace_with_backup(&target, &format.seal().map_err(encode)?)
        .map_err(|error| io(&target, error))?;
    if let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        let synced = File::open(parent).and_then(|parent| parent.sync_all());
        synced.map_err(|error| io(parent, error))?;
    }
    Ok(format)
}

/// Fails if `dir` holds anything but the leftovers of an interrupted formatting and entries that
/// `is_ignored_entry` accepts.
fn refuse_foreign(dir: &Path) -> Result<(), OpenError> {
    let ours = [LOCK, mark::FILE_NAME, FORMAT_DRAFT];
    for entry in fs::read_dir(dir).map_err(|error| io(dir, error))? {
        let name = entry.map_err(|error| io(dir, error))?.file_name();
        if !is_ignored_entry(&name) && !ours.iter().any(|ours| name == *ours) {
            return Err(OpenError::Foreign {
                data_dir: dir.to_owned(),
                found: format!("`{}`", name.display()),
            });
        }
    }
    Ok(())
}

fn write_synced(path: &Path, bytes: &[u8]) -> Result<(), OpenError> {
    let write = || {
        let mut file = File::create(path)?;
        file.write_all(bytes)?;
        file.sync_all()
    };
    write().map_err(|error| io(path, error))
}

pub(crate) fn io(path: &Path, error: std::io::Error) -> OpenError {
    OpenError::Io {
        path: path.to_owned(),
        source: Arc::new(error),
    }
}

fn damaged(file: &Path, identity: &Identity, error: &CodecError) -> OpenError {
    OpenError::Damaged {
        file: file.to_owned(),
        shards: format!("0 to {}", identity.shards.saturating_sub(1)),
        reason: error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::lock;

    #[test]
    fn a_forked_child_does_not_keep_the_directory_locked() {
        let directory = tempfile::tempdir().expect("a directory");
        let held = lock(directory.path()).expect("it is unused");
        // A fork duplicates descriptors in the same way.
        let _inherited = held.0.try_clone().expect("a descriptor");
        assert!(lock(directory.path()).is_err());
        drop(held);
        lock(directory.path()).expect("it was unlocked");
    }
}
