//! Raises a data directory from format 1 to format 2, which earlier releases refuse to open.
//!
//! Invariant: the directory is at format 2 before its log holds a record with effects or a lasting
//! key. An earlier release could read such a record, but would index it wrongly.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use phalanx_actors::format::record::{FLAG_EFFECTS, FLAG_LASTING_KEY};

use super::directory::Directory;
use crate::journal::Journal;
use crate::journal::format::types::{LogEntry, LogPayload};

/// Whether a journal is at format 2, and whether it may be.
#[derive(Debug)]
pub(crate) struct FormatVersion {
    is_raised: Arc<AtomicBool>,
    /// Set on a node with peers: it stores format 2 only after the cluster has moved to it.
    is_gated: AtomicBool,
    raising: Mutex<()>,
}

impl FormatVersion {
    pub(crate) fn of(directory: Option<&Directory>) -> Self {
        let is_raised = directory.is_some_and(|directory| directory.format.is_format_2());
        Self {
            is_raised: Arc::new(AtomicBool::new(is_raised)),
            is_gated: AtomicBool::new(false),
            raising: Mutex::default(),
        }
    }

    pub(crate) fn accepts_format_2(&self) -> bool {
        self.is_raised.load(Ordering::Acquire) || !self.is_gated.load(Ordering::Acquire)
    }
}

impl Journal {
    /// Set once the directory is at format 2.
    pub(crate) fn format_2_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.0.format.is_raised)
    }

    /// Refuses commands that need format 2 until the directory has been raised to it.
    pub(crate) fn gate_format_2(&self) {
        self.0.format.is_gated.store(true, Ordering::Release);
    }

    /// Raises the directory to format 2. It syncs a file, once.
    pub(crate) fn raise_format(&self) -> io::Result<()> {
        let format = &self.0.format;
        let _alone = format.raising.lock();
        if format.is_raised.load(Ordering::Acquire) {
            return Ok(());
        }
        if let Some(directory) = &self.0.directory {
            directory.write_format_2()?;
            tracing::info!("the data directory is at format 2; earlier releases no longer open it");
        }
        format.is_raised.store(true, Ordering::Release);
        Ok(())
    }

    /// Raises the directory if these entries need it.
    pub(crate) fn raise_format_for(&self, entries: &[LogEntry]) -> io::Result<()> {
        let is_new = |entry: &LogEntry| match &entry.payload {
            LogPayload::Records(records) => records
                .iter()
                .any(|record| record.flags & (FLAG_EFFECTS | FLAG_LASTING_KEY) != 0),
            LogPayload::Other(_) => false,
        };
        if self.0.format.is_raised.load(Ordering::Acquire) || !entries.iter().any(is_new) {
            return Ok(());
        }
        self.raise_format()
    }
}
