//! Moves a database that is too corrupt to use to `data_dir/damaged`, so that the node can start and rebuild its
//! replicas from peers.
//!
//! A quarantined database is deleted only when the caller asks, and is never replaced by a second
//! one.
//!
//! Invariant: every shard is marked as abandoned before its rows are moved away. After a crash at
//! any step each replica therefore counts as corrupt, never as new and empty. It does not vote until it has been
//! removed from its group.
//!
//! ```text
//! mark copied to damaged/mark -> mark: all abandoned -> db moved to damaged/db
//! ```

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use phalanx_base::util::failpoints::crash_point;
use phalanx_base::util::files::replace_synced;

use super::directory::DATABASE;
use crate::format::mark::{self, Marks, ShardMark};

const DIRECTORY: &str = "damaged";
/// The name of the marker file that holds the corruption error which stopped writes. Without the marker, the next
/// start might open the damaged database successfully, only to fail again at the next compaction.
const DAMAGE_MARKER: &str = "DAMAGED";

/// The `damaged` directory, which holds a quarantined database.
#[derive(Debug)]
pub(crate) struct Quarantine {
    data_dir: PathBuf,
}

impl Quarantine {
    pub(crate) fn of(data_dir: &Path) -> Self {
        let data_dir = data_dir.to_owned();
        Self { data_dir }
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.data_dir.join(DIRECTORY)
    }

    pub(crate) fn is_occupied(&self) -> bool {
        self.path().join(DATABASE).exists()
    }

    /// Records in the high-water mark file that every shard is being discarded. Then moves the database into the
    /// quarantine directory.
    pub(crate) fn admit(&self, marks: &mut Marks) -> io::Result<()> {
        let (place, mark) = (self.path(), self.data_dir.join(mark::FILE_NAME));
        let kept = place.join(mark::FILE_NAME);
        fs::create_dir_all(&place)?;
        // If an interrupted attempt has already saved the mark file and abandoned all shards, keep its copy: that
        // is the only one with the original marks.
        if !(kept.exists() && marks.shards.iter().all(ShardMark::is_abandoned)) {
            replace_synced(&kept, &fs::read(&mark)?)?;
        }
        marks.shards.iter_mut().for_each(ShardMark::abandon);
        replace_synced(&mark, &marks.whole_file().map_err(io::Error::other)?)?;
        crash_point!("journal::quarantine_marked");
        fs::rename(self.data_dir.join(DATABASE), place.join(DATABASE))?;
        File::open(&place)?.sync_all()?;
        clear_damage_marker(&place.join(DATABASE));
        crash_point!("journal::quarantine_moved");
        File::open(&self.data_dir)?.sync_all()
    }

    pub(crate) fn clear(&self) -> io::Result<()> {
        fs::remove_dir_all(self.path())
    }
}

/// Writes a marker file that tells the next startup that the database is damaged.
pub(crate) fn mark_damaged(database: &Path, reason: &str) {
    if let Err(error) = replace_synced(&database.join(DAMAGE_MARKER), reason.as_bytes()) {
        phalanx_base::warn!(%error, "failed to write the marker file that reports the damage at the next startup");
    }
}

/// The error that `mark_damaged` recorded, if any.
pub(crate) fn recorded_damage(database: &Path) -> Option<String> {
    fs::read_to_string(database.join(DAMAGE_MARKER)).ok()
}

/// Removes the marker so that the database can be reused. Remaining damage will be detected again.
pub(crate) fn clear_damage_marker(database: &Path) {
    // Ignore errors, since the marker usually does not exist.
    drop(fs::remove_file(database.join(DAMAGE_MARKER)));
}
