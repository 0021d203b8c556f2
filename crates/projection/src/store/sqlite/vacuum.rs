//! Runs `VACUUM` to rewrite the SQLite file, so that no page keeps bytes of deleted rows.
//!
//! `PRAGMA secure_delete` is no alternative: it does not erase rows that were deleted before it was enabled, and it
//! slows down every commit.

use std::path::Path;
use std::sync::Weak;

use crate::state::error::StoreError;
use crate::store::database::{Connection, INTERRUPT_STEPS};
use crate::store::{Backend, Store};

impl Store {
    /// Compacts the file. This needs free disk space of twice its used size, for a temporary copy and for the
    /// write-ahead log. The old pages stay until that log is truncated. To cancel the vacuum, drop the `Arc` that
    /// `wanted` points to.
    pub(crate) async fn vacuum(&mut self, wanted: Weak<()>) -> Result<(), StoreError> {
        let Backend::File(backend) = &self.backend else {
            return Ok(());
        };
        let directory = backend.path.parent().unwrap_or(Path::new(""));
        let directory = directory.to_string_lossy().replace('\'', "''");
        let vacuumed = self.vacuum_through(&directory, wanted).await;
        if let Connection::Sqlite(connection) = self.connection()? {
            connection.lock_handle().await?.remove_progress_handler();
        }
        self.run("PRAGMA temp_store_directory = ''", &[]).await?;
        self.run("PRAGMA temp_store = MEMORY", &[]).await?;
        vacuumed
    }

    async fn vacuum_through(
        &mut self,
        directory: &str,
        wanted: Weak<()>,
    ) -> Result<(), StoreError> {
        // Put the temporary copy beside the file, since `/tmp` may be in memory. This directory setting is
        // process-wide.
        self.run("PRAGMA temp_store = FILE", &[]).await?;
        let text = format!("PRAGMA temp_store_directory = '{directory}'");
        self.run(&text, &[]).await?;
        if let Connection::Sqlite(connection) = self.connection()? {
            let mut handle = connection.lock_handle().await?;
            handle.set_progress_handler(INTERRUPT_STEPS, move || wanted.strong_count() > 0);
        }
        self.run("VACUUM", &[]).await?;
        Ok(())
    }
}
