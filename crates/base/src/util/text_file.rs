//! Reads the files that people write, in any encoding of [`phalanx_actors::text`]. As with [`std::fs`], the
//! caller adds the file's name to an error.

use std::io;
use std::path::Path;

use phalanx_actors::text::decode;

pub fn read(file: &Path) -> io::Result<String> {
    Ok(decode(&std::fs::read(file)?)?)
}

pub async fn read_async(file: &Path) -> io::Result<String> {
    Ok(decode(&tokio::fs::read(file).await?)?)
}
