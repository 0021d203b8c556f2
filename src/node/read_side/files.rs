//! The files that view stores keep in the data directory.
//!
//! | file | holds |
//! |---|---|
//! | `views.sqlite`, `views-STORE.sqlite` | the rows of an SQLite store |
//! | `views-STORE.DATABASE.postgres` | a marker: the URL, without password, of a database that may hold rows |

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use phalanx_actors::views::{DEFAULT_STORE, is_store_name};

const PREFIX: &str = "views-";
const MARKER_SUFFIX: &str = ".postgres";

pub(super) fn sqlite_path(data_dir: &Path, store: &str) -> PathBuf {
    data_dir.join(match store {
        DEFAULT_STORE => "views.sqlite".to_owned(),
        store => format!("{PREFIX}{store}.sqlite"),
    })
}

/// The view stores that have any SQLite file in the data directory, even if only an auxiliary one such as `-wal`.
pub(super) fn sqlite_stores(data_dir: &Path) -> io::Result<BTreeSet<String>> {
    let store_of = |name: &String| {
        let store = match name.split_once(".sqlite")?.0 {
            "views" => DEFAULT_STORE,
            stem => stem.strip_prefix(PREFIX)?,
        };
        is_store_name(store).then(|| store.to_owned())
    };
    Ok(names(data_dir)?.iter().filter_map(store_of).collect())
}

/// Deletes the SQLite files of stores not in `kept`.
pub(super) fn remove_sqlite(data_dir: &Path, kept: &BTreeSet<String>) -> io::Result<()> {
    for store in sqlite_stores(data_dir)?.difference(kept) {
        phalanx_projection::remove_sqlite_file(&sqlite_path(data_dir, store))?;
    }
    Ok(())
}

/// The name of a database's marker file. It omits the host, which can change after a failover or when a connection
/// pooler is added.
pub(super) fn marker(store: &str, database: &str) -> String {
    let database = database.replace('/', "%2F");
    format!("{PREFIX}{store}.{database}{MARKER_SUFFIX}")
}

pub(super) fn markers(data_dir: &Path) -> io::Result<Vec<String>> {
    let mut names = names(data_dir)?;
    names.retain(|name| name.starts_with(PREFIX) && name.ends_with(MARKER_SUFFIX));
    Ok(names)
}

fn names(data_dir: &Path) -> io::Result<Vec<String>> {
    let entries = std::fs::read_dir(data_dir)?;
    entries
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect()
}
