//! Caches an issuer's last fetched key set in the data directory, so that a node can start while the issuer is down.
//! The file is the unmodified document, and may be deleted.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use parking_lot::Mutex;
use phalanx_base::settings::IssuerSettings;
use phalanx_base::util::blocking;
use phalanx_base::util::files::{remove_if_present, replace_synced};

use super::key_set::KeySet;
use super::{KeysError, read_file};
use crate::policy::{digest, hex};

const DIRECTORY: &str = "issuer-keys";

/// Serializes writes: settings blocks for the same issuer share a file.
static WRITING: Mutex<()> = Mutex::new(());

/// One issuer's cache file.
pub(super) struct KeyCache {
    pub(super) file: PathBuf,
}

impl KeyCache {
    /// The file name is a hash of the issuer and its `jwks_url`, so the cached keys are ignored if either changes.
    pub(super) fn new(data_dir: &Path, settings: &IssuerSettings) -> Self {
        let source = format!("{}\n{}", settings.name(), settings.jwks_url.trim());
        let name = format!("{}.json", hex(&digest(source.as_bytes())));
        let file = data_dir.join(DIRECTORY).join(name);
        Self { file }
    }

    /// `None` if nothing is stored.
    pub(super) async fn load(&self) -> Option<Result<KeySet, KeysError>> {
        let file = self.file.clone();
        blocking::run(move || file.exists().then(|| read_file(&file))).await
    }

    pub(super) async fn store(&self, document: Bytes) -> io::Result<()> {
        let file = self.file.clone();
        blocking::run(move || -> io::Result<()> {
            let _writing = WRITING.lock();
            if fs::read(&file).is_ok_and(|stored| document == stored) {
                return Ok(());
            }
            // Remove the old file first. If the write then fails, as on a full disk, no withdrawn key stays cached.
            remove_if_present(&file)?;
            fs::create_dir_all(file.with_file_name(""))?;
            replace_synced(&file, &document)
        })
        .await
    }
}
