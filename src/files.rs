//! Small files that must be whole after a crash.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

/// Gives a file new contents, all or nothing, and puts that on disk.
pub(crate) fn replace_synced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let draft = path.with_extension("new");
    let mut file = File::create(&draft)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&draft, path)?;
    File::open(path.with_file_name("."))?.sync_all()
}
