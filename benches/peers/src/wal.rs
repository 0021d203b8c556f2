//! The append-only baseline: one log file, one fdatasync per batch.
//!
//! The file is zero-filled in advance. Otherwise syncing new blocks also writes the file system's
//! journal, which would slow this baseline.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::group_commit::{Disk, GroupCommit};

/// The preallocation size: more than a measurement writes, so the file does not grow during one.
const STEP_BYTES: u64 = 256 * 1024 * 1024;
static ZEROS: [u8; 1 << 16] = [0; 1 << 16];

#[derive(Debug)]
struct Wal {
    file: File,
    end: u64,
    allocated: u64,
    buffer: Vec<u8>,
}

/// Opens a log in an empty directory.
pub(crate) fn open(data_dir: &Path) -> Result<GroupCommit, Box<dyn std::error::Error>> {
    std::fs::create_dir_all(data_dir)?;
    let path = data_dir.join("events.wal");
    let file = OpenOptions::new().write(true).create_new(true).open(path)?;
    let mut wal = Wal {
        file,
        end: 0,
        allocated: 0,
        buffer: Vec::new(),
    };
    wal.grow()?;
    Ok(GroupCommit::start(wal)?)
}

impl Wal {
    /// Extends the file by `STEP_BYTES` of zeros.
    fn grow(&mut self) -> io::Result<()> {
        let target = self.allocated + STEP_BYTES;
        while self.allocated < target {
            self.file.write_all_at(&ZEROS, self.allocated)?;
            self.allocated += ZEROS.len() as u64;
        }
        self.file.sync_all()
    }
}

impl Disk for Wal {
    fn commit(&mut self, records: &[Vec<u8>]) -> io::Result<()> {
        self.buffer.clear();
        for record in records {
            let length = u32::try_from(record.len()).map_err(io::Error::other)?;
            self.buffer.extend_from_slice(&length.to_le_bytes());
            self.buffer.extend_from_slice(record);
        }
        let end = self.end + self.buffer.len() as u64;
        while end > self.allocated {
            self.grow()?;
        }
        self.file.write_all_at(&self.buffer, self.end)?;
        self.end = end;
        self.file.sync_data()
    }
}
