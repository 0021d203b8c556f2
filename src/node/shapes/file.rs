//! A node's copy of the catalog of event shapes, in `data_dir/shapes`.

use std::io;
use std::path::Path;

use phalanx_actors::format::catalog::Catalog;
use phalanx_actors::format::codec::{self, ValueType};
use phalanx_base::util::files::{read_or_backup, replace_with_backup};

const FILE: &str = "shapes";
/// The schema number in the file's envelope. It tells this file apart from the data directory's format file, which is
/// also stored as `ValueType::Format`.
const SCHEMA: u16 = 0x100;

/// Reads the cached catalog without writing anything. Empty if the file is missing.
pub(super) fn read(data_dir: &Path) -> io::Result<Catalog> {
    let path = data_dir.join(FILE);
    let named =
        |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
    match read_or_backup(&path, open) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Catalog::default()),
        read => read.and_then(|bytes| open(&bytes)).map_err(named),
    }
}

pub(super) fn write(data_dir: &Path, catalog: &Catalog) -> io::Result<()> {
    let json = serde_json::to_string(catalog)?;
    let bytes = codec::seal(ValueType::Format, SCHEMA, &json).map_err(io::Error::other)?;
    replace_with_backup(&data_dir.join(FILE), &bytes)
}

fn open(bytes: &[u8]) -> io::Result<Catalog> {
    let json: String = codec::unseal(ValueType::Format, bytes).map_err(io::Error::other)?;
    Ok(serde_json::from_str(&json)?)
}
