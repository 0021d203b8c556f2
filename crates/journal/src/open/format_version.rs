//! Raises a data directory to a newer format, which earlier releases refuse to open.
//!
//! Invariant: the directory's format is raised before any record that needs the new format is written. An earlier
//! release could read such a record, but would index or interpret it wrongly.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use parking_lot::Mutex;
use phalanx_actors::format::version;

use super::directory::Directory;
use crate::Journal;
use crate::format::types::{LogEntry, LogPayload};

/// The format of a journal, and whether it may be raised.
#[derive(Debug)]
pub(crate) struct FormatVersion {
    current: Arc<AtomicU32>,
    /// Set on a node with peers. Such a node refuses commands that need a format above both `current` and
    /// [`version::BASE`], until the cluster has raised the format.
    is_gated: AtomicBool,
    raising: Mutex<()>,
}

impl FormatVersion {
    pub(crate) fn of(directory: Option<&Directory>) -> Self {
        let current = directory.map_or(version::BASE, |it| it.format.version());
        Self {
            current: Arc::new(AtomicU32::new(current)),
            is_gated: AtomicBool::new(false),
            raising: Mutex::default(),
        }
    }

    /// The newest format in which records may be written.
    pub(crate) fn accepted(&self) -> u32 {
        match self.is_gated.load(Ordering::Acquire) {
            true => self.current.load(Ordering::Acquire).max(version::BASE),
            false => version::NEWEST,
        }
    }
}

impl Journal {
    /// The format of the directory.
    pub fn format_version(&self) -> u32 {
        self.0.format.current.load(Ordering::Acquire)
    }

    /// A shared handle that always holds the directory's current format version, for code that has no `Journal`.
    pub fn shared_format_version(&self) -> Arc<AtomicU32> {
        Arc::clone(&self.0.format.current)
    }

    /// From now on, accepts a format above [`version::BASE`] only once the directory has it.
    pub fn gate_formats(&self) {
        self.0.format.is_gated.store(true, Ordering::Release);
    }

    /// Raises the directory's format to at least `version`. Syncs the format file if the version changes.
    pub fn raise_format(&self, version: u32) -> io::Result<()> {
        let format = &self.0.format;
        let _alone = format.raising.lock();
        if self.format_version() >= version {
            return Ok(());
        }
        if let Some(directory) = &self.0.directory {
            directory.write_format(version)?;
            phalanx_base::info!(
                "the data directory is at format {version}; earlier releases can no longer open it"
            );
        }
        format.current.store(version, Ordering::Release);
        Ok(())
    }

    /// Raises the directory's format if these entries require it.
    pub(crate) fn raise_format_for(&self, entries: &[LogEntry]) -> io::Result<()> {
        let current = self.format_version();
        if current >= version::NEWEST {
            return Ok(());
        }
        let required = entries.iter().filter_map(|entry| match &entry.payload {
            LogPayload::Records(records) => records.iter().map(version::required).max(),
            LogPayload::Other(_) => None,
        });
        match required.max() {
            Some(required) if required > current => self.raise_format(required),
            _ => Ok(()),
        }
    }
}
