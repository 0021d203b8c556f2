//! The commit digest: a checksum that ties the rows of a view build (one set of its tables) to its log offsets. The
//! SQL schema calls it a "seal".
//!
//! A row checksum shows that the row was once written, but not that it is the latest version or
//! that no row is missing: some pages may be older than others, for instance after a corrupt WAL
//! was half checkpointed. So each transaction stores a new digest over the build's rows, dead
//! letters, offsets and identity.
//!
//! A build whose digest does not match the stored data is rejected. Invariant: the digest changes
//! in the same transaction as the data it covers.

use phalanx_actors::projection::{ColumnType, Value};

use super::checksums::{TableDigest, stored, sum};
use crate::state::build::BuildId;
use crate::state::error::StoreError;
use crate::store::database::Connection;
use crate::store::fields::Fields;

/// The table of commit digests; SQLite only.
pub(crate) const TABLE: &str = "CREATE TABLE IF NOT EXISTS phalanx_seals (
    build INTEGER NOT NULL PRIMARY KEY, rows INTEGER NOT NULL, sum INTEGER NOT NULL,
    letters INTEGER NOT NULL, seal INTEGER NOT NULL) STRICT";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CommitDigest {
    /// The digest of the rows in all of the view's tables.
    pub(crate) rows: TableDigest,
    /// The sum of the checksums of the view's dead letters.
    pub(crate) letters: u64,
    /// The build's offset in each shard.
    pub(crate) offsets: Vec<u64>,
    /// The checksum of the build's projection name, version and table definitions.
    pub(crate) metadata_checksum: u64,
}

impl CommitDigest {
    /// The digest of a view that has not applied any events yet.
    pub(crate) fn empty(shards: u32, metadata_checksum: u64) -> Self {
        Self {
            rows: TableDigest::default(),
            letters: 0,
            offsets: (0..shards).map(|_| 0).collect(),
            metadata_checksum,
        }
    }

    fn seal(&self, build: BuildId) -> u64 {
        let mut values: Vec<Value> = vec![
            build.into(),
            stored(self.rows.rows),
            stored(self.rows.sum),
            stored(self.letters),
            stored(self.metadata_checksum),
        ];
        values.extend(self.offsets.iter().map(|offset| stored(*offset)));
        sum(0, &values)
    }
}

fn damaged(build: BuildId, reason: &str) -> StoreError {
    StoreError::Build {
        build,
        reason: reason.to_owned(),
    }
}

/// The checksum of a build's identity: projection name, version and tables.
pub(crate) fn metadata_checksum(name: &str, version: u32, tables: &str) -> u64 {
    sum(1, &[name.into(), version.into(), tables.into()])
}

async fn read_metadata_checksum(
    connection: &mut Connection<'_>,
    build: BuildId,
) -> Result<u64, StoreError> {
    let text = "SELECT projection, version, tables FROM phalanx_builds WHERE id = ?";
    let types = [ColumnType::Text, ColumnType::Integer, ColumnType::Text];
    let rows = connection.rows(text, &[build.into()], &types).await?;
    let row = rows.into_iter().next();
    let mut fields = Fields::of(row.ok_or_else(|| damaged(build, "there is no such build"))?);
    let (name, version, tables) = (fields.text()?, fields.number_u32()?, fields.text()?);
    Ok(metadata_checksum(&name, version, &tables))
}

/// Reads and verifies a build's commit digest.
pub(crate) async fn open(
    connection: &mut Connection<'_>,
    build: BuildId,
) -> Result<CommitDigest, StoreError> {
    let text = "SELECT position FROM phalanx_offsets WHERE build = ? ORDER BY shard";
    let types = [ColumnType::Integer];
    let offsets = connection.rows(text, &[build.into()], &types).await?;
    let offsets = offsets.into_iter().map(|row| Fields::of(row).number());
    let offsets: Result<Vec<u64>, _> = offsets.collect();
    let text = "SELECT rows, sum, letters, seal FROM phalanx_seals WHERE build = ?";
    let types = [ColumnType::Integer; 4];
    let found = connection.rows(text, &[build.into()], &types).await?;
    let found = found.into_iter().next();
    let mut fields = Fields::of(found.ok_or_else(|| damaged(build, "it has no commit digest"))?);
    let mut next = || fields.integer().map(i64::cast_unsigned);
    let (rows, sum, letters, seal) = (next()?, next()?, next()?, next()?);
    let sealed = CommitDigest {
        rows: TableDigest { rows, sum },
        letters,
        offsets: offsets?,
        metadata_checksum: read_metadata_checksum(connection, build).await?,
    };
    if sealed.seal(build) == seal {
        Ok(sealed)
    } else {
        Err(damaged(
            build,
            "its commit digest does not match the stored data",
        ))
    }
}

/// Stores these builds' digests in the open transaction.
pub(crate) async fn close(
    connection: &mut Connection<'_>,
    builds: &[(BuildId, CommitDigest)],
) -> Result<(), StoreError> {
    if builds.is_empty() {
        return Ok(());
    }
    let rows = vec!["(?, ?, ?, ?, ?)"; builds.len()].join(", ");
    let text = format!(
        "INSERT INTO phalanx_seals VALUES {rows} ON CONFLICT (build) DO UPDATE SET \
         rows = excluded.rows, sum = excluded.sum, letters = excluded.letters, \
         seal = excluded.seal"
    );
    let values: Vec<Value> = builds
        .iter()
        .flat_map(|(build, sealed)| {
            [
                (*build).into(),
                stored(sealed.rows.rows),
                stored(sealed.rows.sum),
                stored(sealed.letters),
                stored(sealed.seal(*build)),
            ]
        })
        .collect();
    connection.execute(text, &values).await?;
    Ok(())
}
