//! Moves a database that is corrupt as a whole to `data_dir/damaged`, so that the node can start
//! and rebuild its replicas from peers.
//!
//! A quarantined database is deleted only when the caller asks, and is never replaced by a second
//! one.
//!
//! Invariant: every shard is marked as given up before its rows are moved away. After a crash at
//! any step it therefore counts as corrupt, never as blank, and the replica does not vote until it
//! has been removed from its group.
//!
//! ```text
//! mark copied to damaged/mark -> mark: all given up -> db moved to damaged/db
//! ```

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use phalanx_base::util::failpoints::crash_point;
use phalanx_base::util::files::replace_synced;

use super::directory::DATABASE;
use crate::format::mark::{self, Marks, ShardMark};

const PLACE: &str = "damaged";
/// In the directory of a database that has refused writes for its damage: what it said. It may well open again,
/// and refuse them again with its next merge of tables.
const VERDICT: &str = "DAMAGED";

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
        self.data_dir.join(PLACE)
    }

    pub(crate) fn is_occupied(&self) -> bool {
        self.path().join(DATABASE).exists()
    }

    /// Gives up every shard and takes the database away.
    pub(crate) fn admit(&self, marks: &mut Marks) -> io::Result<()> {
        let (place, mark) = (self.path(), self.data_dir.join(mark::FILE_NAME));
        let kept = place.join(mark::FILE_NAME);
        fs::create_dir_all(&place)?;
        // Otherwise an attempt before this one has got further.
        if !(kept.exists() && marks.shards.iter().all(ShardMark::is_given_up)) {
            replace_synced(&kept, &fs::read(&mark)?)?;
        }
        marks.shards.iter_mut().for_each(ShardMark::give_up);
        replace_synced(&mark, &marks.whole_file().map_err(io::Error::other)?)?;
        crash_point!("journal::quarantine_marked");
        fs::rename(self.data_dir.join(DATABASE), place.join(DATABASE))?;
        File::open(&place)?.sync_all()?;
        acquit(&place.join(DATABASE));
        crash_point!("journal::quarantine_moved");
        File::open(&self.data_dir)?.sync_all()
    }

    pub(crate) fn clear(&self) -> io::Result<()> {
        fs::remove_dir_all(self.path())
    }
}

/// Notes for the next start that a database is damaged.
pub(crate) fn condemn(database: &Path, reason: &str) {
    if let Err(error) = replace_synced(&database.join(VERDICT), reason.as_bytes()) {
        phalanx_base::warn!(%error, "failed to record the damage for the next start");
    }
}

/// Why a database was condemned, if it was.
pub(crate) fn verdict(database: &Path) -> Option<String> {
    fs::read_to_string(database.join(VERDICT)).ok()
}

/// Forgets the verdict of a database that stays in use, or may be put back. If it is still damaged, it says so again.
pub(crate) fn acquit(database: &Path) {
    // Mostly there is none.
    drop(fs::remove_file(database.join(VERDICT)));
}
