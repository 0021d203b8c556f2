//! Gives PostgreSQL's planner the statistics of a rebuilt view before its first query. Autovacuum may take a minute.

use phalanx_actors::views::quoted;

use super::server::qualified;
use crate::state::build::Build;
use crate::state::error::StoreError;
use crate::store::Store;

/// A small table is left out. It is quick with any plan, and statistics that call it small would mislead once it grows.
const IS_LARGE: &str = "SELECT pg_relation_size(to_regclass(?)) >= 1048576";

impl Store {
    /// Samples the tables of `build` that have indexes to choose from, except any that autovacuum is working on.
    pub(crate) async fn analyze(&mut self, build: &Build) -> Result<(), StoreError> {
        let tables = build.tables.iter();
        for table in tables.filter(|it| it.sql_indexes().next().is_some()) {
            let name = build.stored_as(&table.name);
            if self
                .query_bool(IS_LARGE, &[qualified(&name).into()])
                .await?
            {
                let text = format!("ANALYZE (SKIP_LOCKED) {}", quoted(&name));
                self.run(&text, &[]).await?;
            }
        }
        Ok(())
    }
}
