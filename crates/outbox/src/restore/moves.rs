//! A temporary file that maps each record's old shard and position to its new ones, when a restore reshards.
//!
//! The mapping is used to translate checkpoints, whose final values are known only once the whole log has been read. A
//! seek can move a checkpoint to any position, so the whole mapping must be kept, and it is too large for memory.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::path::Path;

use phalanx_actors::names::ShardId;
use serde::{Deserialize, Serialize};

const MOVE_BYTES: usize = 36;
const BUFFER_BYTES: usize = 256 << 10;

/// A record that went from one shard to another.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Move {
    pub(super) old_shard: ShardId,
    pub(super) old_position: u64,
    pub(super) new_shard: ShardId,
    pub(super) new_position: u64,
    pub(super) events: u32,
    /// The hash that places its aggregate in a shard.
    pub(super) hash: u64,
}

#[derive(Debug)]
pub(super) struct Moves {
    file: BufWriter<File>,
    count: u64,
}

impl Moves {
    /// Creates an unnamed file, which disappears even if the process crashes.
    pub(super) fn create(directory: &Path) -> io::Result<Self> {
        let file = BufWriter::with_capacity(BUFFER_BYTES, tempfile::tempfile_in(directory)?);
        Ok(Self { file, count: 0 })
    }

    pub(super) fn push(&mut self, moved: Move) -> io::Result<()> {
        let mut bytes = [0; MOVE_BYTES];
        bincode::serde::encode_into_slice(moved, &mut bytes, bincode::config::legacy())
            .map_err(io::Error::other)?;
        self.count += 1;
        self.file.write_all(&bytes)
    }

    /// Reads the file back, and calls `visit` for each `Move` in the order in which they were written.
    pub(super) fn read(self, mut visit: impl FnMut(Move)) -> io::Result<()> {
        let mut file = self.file.into_inner()?;
        file.rewind()?;
        let mut file = BufReader::with_capacity(BUFFER_BYTES, file);
        let mut bytes = [0; MOVE_BYTES];
        for _ in 0..self.count {
            file.read_exact(&mut bytes)?;
            let moved = bincode::serde::decode_from_slice(&bytes, bincode::config::legacy());
            visit(moved.map_err(io::Error::other)?.0);
        }
        Ok(())
    }
}
