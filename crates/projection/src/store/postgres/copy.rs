//! Copies a view's live rows into new tables, so that the bytes of deleted rows are dropped with the old tables.
//! `VACUUM` would leave many of those bytes on disk.

use std::sync::Arc;

use phalanx_actors::projection::{ColumnType, Table, Value};
use phalanx_actors::views::{ProjectionDefinition, index_name, quoted};

use super::server::qualified;
use crate::state::build::Build;
use crate::state::error::StoreError;
use crate::state::stored::{BuildState, StoredBuild};
use crate::store::Store;
use crate::store::fields::Fields;
use crate::store::purges::horizon_of;

/// Rows copied per statement, to avoid timeouts.
const PAGE_ROWS: u32 = 10_000;

const COPY_OFFSETS: &str = "UPDATE phalanx_offsets AS copy SET position = original.position \
     FROM phalanx_offsets AS original WHERE copy.build = ? AND original.build = ? AND copy.shard = original.shard";
const LETTER_COLUMNS: &str =
    "shard, stream, sequence_number, position, event_type, time_us, reason, attempts, parked_us";

impl Store {
    /// Copies a scoped view's rows, dead letters and offsets into a new build (a new set of tables). On error, the
    /// caller must roll back the transaction.
    pub(crate) async fn copy(
        &mut self,
        old: &Build,
        definition: &Arc<ProjectionDefinition>,
    ) -> Result<Build, StoreError> {
        self.may_write()?;
        self.begin().await?;
        let new = Box::pin(self.make(definition, BuildState::Building)).await?;
        for table in &new.tables {
            let [from, to] = [old, &new].map(|build| build.stored_as(&table.name));
            self.copy_table(table, &from, &to).await?;
        }
        let ids = [new.id, old.id].map(Value::from);
        self.run(COPY_OFFSETS, &ids).await?;
        let text = format!(
            "INSERT INTO phalanx_dead_letters (build, {LETTER_COLUMNS}) \
             SELECT ?, {LETTER_COLUMNS} FROM phalanx_dead_letters WHERE build = ? ORDER BY id"
        );
        self.run(&text, &ids).await?;
        let notes = self.build_notes(old.id).await?;
        self.set_build_notes(new.id, &notes).await?;
        self.set_json(&horizon_of(new.id), &old.horizon()).await?;
        self.commit().await?;
        let stored = StoredBuild {
            id: new.id,
            name: new.name,
            version: new.version,
            state: BuildState::Building,
            tables: new.tables,
        };
        self.load(stored, definition).await
    }

    /// Copies a table in batches, in key order. Starting after the key `""` skips no row, because a scoped view's keys
    /// are nonempty text.
    async fn copy_table(&mut self, table: &Table, from: &str, to: &str) -> Result<(), StoreError> {
        for (number, _) in (1..).zip(table.sql_indexes()) {
            // An index is dropped when a row is too large for it. If the original table lacks this index, drop it from
            // the copy too.
            let name = qualified(&index_name(from, number));
            if self
                .query_bool("SELECT to_regclass(?) IS NULL", &[name.into()])
                .await?
            {
                self.run(
                    &format!("DROP INDEX {}", quoted(&index_name(to, number))),
                    &[],
                )
                .await?;
            }
        }
        let [from, to, key] = [from, to, &table.key].map(quoted);
        let text = format!(
            "WITH copied AS (INSERT INTO {to} SELECT * FROM {from} WHERE {key} > ? ORDER BY {key} \
             LIMIT {PAGE_ROWS} RETURNING {key}) SELECT max({key}) FROM copied"
        );
        let mut last = Some(String::new());
        while let Some(after) = last {
            let rows = self
                .rows(&text, &[after.into()], &[ColumnType::Text])
                .await?;
            last = rows
                .into_iter()
                .next()
                .and_then(|row| Fields::of(row).text_if_any());
        }
        Ok(())
    }
}
