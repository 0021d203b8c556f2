//! Read models in a PostgreSQL database shared by the nodes of a cluster: the schema and the writer lock.
//!
//! One node at a time holds the writer lock. This advisory lock belongs to the session through which the node writes,
//! so a node that loses the session can neither commit nor keep the lock. For views that are scoped by aggregate, the
//! lock holder may delegate shards to other nodes (`loans.rs`). As a second safeguard, offsets move by compare-and-set
//! in the transaction that writes the rows, so even two nodes that both believe they hold the lock cannot apply an
//! event twice.
//!
//! A database whose read models come from another cluster or event log is rejected. It is never emptied, since it may
//! be in use. Invariant: a password never appears in an error or a log.

use std::fmt;

use phalanx_actors::names::ShardId;
use phalanx_actors::projection::{ColumnType, Value};
use phalanx_actors::replay::ports::Feed;
use phalanx_actors::views::{ProjectionDefinition, quoted};
use phalanx_base::settings::values::store_address::SCHEMA;
use phalanx_base::timeline::Timeline;

use super::deferred_ddl::DeferredDdl;
use super::history::unconfirmed;
use super::session::Connector;
use crate::state::build::stored_as;
use crate::state::error::StoreError;
use crate::state::loan::SessionId;
use crate::state::store_status::StoreStatusCell;
use crate::state::stored::{BuildState, StoredBuild};
use crate::store::database::Database;
use crate::store::{Backend, FORMAT, Store};

/// The key of the PostgreSQL advisory lock that serves as the writer lock.
const WRITER_LOCK_KEY: i64 = 0x7068_616c_616e_7801;

/// Advice for an operator whose database holds the rows of another cluster or history.
const REMEDY: &str = "Use another database or, if no other cluster uses this one, run \
                      `DROP SCHEMA phalanx CASCADE` in it to rebuild the views";

/// A shared database and this node's role in it.
#[derive(Debug)]
pub(crate) struct Server {
    connector: Connector,
    /// The cluster that the database must belong to.
    owner: Owner,
    /// This node's name in the database.
    node: String,
    pub(crate) standing: StoreStatusCell,
    holds_lock: bool,
    /// Identifies the current connection.
    pub(super) session: SessionId,
    /// DDL that the lock holder runs outside its transactions.
    pub(crate) deferred: Vec<DeferredDdl>,
}

/// Identifies this node's log of one shard by the fingerprint of its first record.
#[derive(Debug, Clone)]
pub(crate) struct ShardEnd {
    pub(crate) shard: ShardId,
    /// The first record's fingerprint; `None` while there is none.
    pub(crate) first: Option<String>,
}

impl ShardEnd {
    /// Whether the fingerprint in the database (`noted`) comes from a different log. A fingerprint consists of the
    /// first record's time and checksum. Only the time is compared, because an erasure changes the checksum.
    pub(crate) fn contradicts(&self, noted: &str) -> bool {
        let first = self.first.as_ref();
        first.is_some_and(|first| first.split(' ').next() != noted.split(' ').next())
    }
}

/// The outcome of trying to take the writer lock.
#[derive(Debug)]
pub(crate) enum WriterLock {
    /// This node writes.
    Held,
    /// Another node writes.
    Elsewhere,
    /// The lock is free, but this node may not write yet.
    NotYet(String),
}

impl Server {
    pub(crate) fn new(
        connector: Connector,
        owner: Owner,
        node: String,
        standing: StoreStatusCell,
    ) -> Self {
        Self {
            connector,
            owner,
            node,
            standing,
            holds_lock: false,
            session: 0,
            deferred: Vec::new(),
        }
    }
}

/// Identifies the cluster that owns the read models. `timeline` may change, because a node may learn its cluster's
/// timeline only after it has started.
#[derive(Debug, Clone)]
pub(crate) struct Owner {
    cluster: String,
    shards: u32,
    timeline: Timeline,
}

impl Owner {
    pub(crate) fn new(cluster: &str, shards: u32, timeline: Timeline) -> Self {
        Self {
            cluster: cluster.to_owned(),
            shards,
            timeline,
        }
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cluster = self.timeline.qualify(&self.cluster);
        write!(f, "{FORMAT} {cluster} {}", self.shards)
    }
}

/// A schema-qualified name, in the form that `to_regclass` expects.
pub(crate) fn qualified(name: &str) -> String {
    format!("{SCHEMA}.{}", quoted(name))
}

/// The `phalanx_store` key that holds the fingerprint of a shard's first record.
pub(crate) fn first_of(shard: ShardId) -> String {
    format!("first {shard}")
}

pub(crate) fn foreign(found: &str, owner: &str) -> StoreError {
    StoreError::Foreign(format!(
        "the format, cluster and shard count stored in the database are `{found}`, but this node expects `{owner}`. \
         {REMEDY}"
    ))
}

pub(crate) fn another_history(shard: ShardId) -> StoreError {
    StoreError::Foreign(format!(
        "shard {shard} has a different history in the database than on this node. {REMEDY}"
    ))
}

pub(crate) fn ahead(shard: ShardId, own: u64, stored: u64) -> StoreError {
    StoreError::Foreign(format!(
        "the read models hold shard {shard} up to position {stored}, but that shard's log ends at {own} on this \
         node, possibly because a data directory was emptied or copied back from an earlier state. {REMEDY}"
    ))
}

/// Whether an error means that the tables have not been created yet.
pub(crate) fn is_schema_missing(error: &StoreError) -> bool {
    match error {
        // These SQLSTATE codes mean that a table or schema does not exist.
        StoreError::Sql(sqlx::Error::Database(error)) => {
            matches!(error.code().as_deref(), Some("42P01" | "3F000"))
        }
        _ => false,
    }
}

impl Store {
    /// A store on a server, not connected yet.
    pub(crate) fn on_server(server: Server, shards: u32) -> Self {
        Self {
            database: None,
            backend: Backend::Server(Box::new(server)),
            shards,
            newest: 0,
        }
    }

    /// Connects to PostgreSQL if disconnected.
    pub(crate) async fn ensure_connected(&mut self) -> Result<(), StoreError> {
        if let (None, Backend::Server(server)) = (&self.database, &mut self.backend) {
            server.session = rand::random();
            let connection = Box::pin(server.connector.connect()).await?;
            self.database = Some(Database::Postgres(connection));
        }
        Ok(())
    }

    /// Drops the connection, and with it the writer lock.
    pub(crate) fn disconnect(&mut self) {
        if let Backend::Server(server) = &mut self.backend {
            // Dropping the connection ends the session.
            self.database = None;
            server.holds_lock = false;
            server.standing.lost(None);
        }
    }

    /// Fails unless this node may change rows.
    pub(crate) fn may_write(&self) -> Result<(), StoreError> {
        match &self.backend {
            Backend::Server(server) if !server.holds_lock => Err(StoreError::Away(
                "this node does not hold the writer lock".to_owned(),
            )),
            _ => Ok(()),
        }
    }

    /// Checks the connection, then runs deferred DDL.
    pub(crate) async fn ping(&mut self) -> Result<(), StoreError> {
        self.run("SELECT 1", &[]).await?;
        self.run_deferred_ddl().await;
        Ok(())
    }

    /// Tries to take the writer lock. After an error the connection must be dropped.
    ///
    /// If this node's projections are older than the stored ones, it gets the lock only if `allow_older_version` is
    /// set. The caller sets it after waiting long enough for a node with newer projections to take the lock.
    pub(crate) async fn try_acquire_writer_lock<'d>(
        &mut self,
        feed: &dyn Feed,
        ends: &[ShardEnd],
        definitions: impl IntoIterator<Item = &'d ProjectionDefinition>,
        allow_older_version: bool,
    ) -> Result<WriterLock, StoreError> {
        self.ensure_connected().await?;
        // A PostgreSQL standby has separate advisory locks, which would exclude no writer.
        if self.query_bool("SELECT pg_is_in_recovery()", &[]).await? {
            return Err(StoreError::Away(
                "the server is a read-only standby; the store's URL must point to the primary"
                    .to_owned(),
            ));
        }
        let taken = "SELECT pg_try_advisory_lock(?)";
        if !self.query_bool(taken, &[WRITER_LOCK_KEY.into()]).await? {
            return Ok(WriterLock::Elsewhere);
        }
        if let Some(reason) = self
            .prepare_to_write(feed, ends, definitions, allow_older_version)
            .await?
        {
            self.run("SELECT pg_advisory_unlock(?)", &[WRITER_LOCK_KEY.into()])
                .await?;
            return Ok(WriterLock::NotYet(reason));
        }
        if let Backend::Server(server) = &mut self.backend {
            server.holds_lock = true;
            // Forget the queued DDL. The new writer inspects the stored views and queues whatever is still needed,
            // including DDL that another node left unfinished.
            server.deferred.clear();
            let node = server.node.clone();
            self.set_note("writer", &node).await?;
            self.clear_note("wish").await?;
        }
        // These timeouts end this session if the node hangs, which frees the lock. The second needs PostgreSQL 14,
        // so its failure is ignored.
        self.run("SET idle_in_transaction_session_timeout = 15000", &[])
            .await?;
        let _unknown = self.run("SET idle_session_timeout = 15000", &[]).await;
        Ok(WriterLock::Held)
    }

    /// Releases the writer lock.
    pub(crate) async fn release_writer_lock(&mut self) {
        let unlocked = self
            .run("SELECT pg_advisory_unlock(?)", &[WRITER_LOCK_KEY.into()])
            .await;
        if let Backend::Server(server) = &mut self.backend {
            server.holds_lock = false;
        }
        if unlocked.is_err() {
            self.disconnect();
        }
    }

    /// Creates any missing schema objects. If this node must not write yet, returns the reason.
    async fn prepare_to_write<'d>(
        &mut self,
        feed: &dyn Feed,
        ends: &[ShardEnd],
        definitions: impl IntoIterator<Item = &'d ProjectionDefinition>,
        allow_older_version: bool,
    ) -> Result<Option<String>, StoreError> {
        let there = "SELECT EXISTS (SELECT 1 FROM pg_namespace WHERE nspname = ?)";
        if !self.query_bool(there, &[SCHEMA.into()]).await? {
            self.run(&format!("CREATE SCHEMA {}", quoted(SCHEMA)), &[])
                .await?;
        }
        let Backend::Server(server) = &self.backend else {
            return Ok(None);
        };
        let owner = server.owner.to_string();
        let found = self.claim_for(&owner).await?;
        if found != owner {
            return Err(foreign(&found, &owner));
        }
        if let Some(reason) = self.compare(feed, ends).await? {
            return Ok(Some(reason));
        }
        self.run(super::loans::TABLES, &[]).await?;
        let stored = self.builds().await?;
        for definition in definitions {
            let newer = stored.iter().find(|build| {
                build.name == definition.name
                    && build.state == BuildState::Live
                    && build.version > definition.version
            });
            if let (Some(newer), false) = (newer, allow_older_version) {
                return Ok(Some(format!(
                    "the database has version {} of `{}`, but this node has only version {}",
                    newer.version, newer.name, definition.version
                )));
            }
        }
        Ok(None)
    }

    /// Compares this node's log with the history that the stored rows came from. If this node must wait before writing,
    /// returns the reason.
    async fn compare(
        &mut self,
        feed: &dyn Feed,
        ends: &[ShardEnd],
    ) -> Result<Option<String>, StoreError> {
        let sources = self.sources().await?;
        // If this node's log is behind the stored rows, give up the lock at once: another node may be able to write.
        for (shard, source) in &sources {
            let (committed, stored) = (feed.committed_position(*shard), source.end);
            if committed < stored {
                return Ok(Some(format!(
                    "this node has shard {shard} only up to position {committed}, but the read models are at {stored}"
                )));
            }
        }
        if let Some(shard) = unconfirmed(feed, sources).await?.keys().next() {
            return Ok(Some(format!(
                "shard {shard} cannot be read on this node yet"
            )));
        }
        for end in ends {
            let noted = self.note(&first_of(end.shard)).await?;
            if noted.is_some_and(|noted| end.contradicts(&noted)) {
                return Err(another_history(end.shard));
            }
        }
        // Store this node's log fingerprints only after the checks have passed. If the database belonged to another
        // cluster, they would make that cluster reject its own database.
        self.store_first_fingerprints(ends).await?;
        Ok(None)
    }

    /// Stores any missing fingerprints of the shards' first records.
    pub(crate) async fn store_first_fingerprints(
        &mut self,
        ends: &[ShardEnd],
    ) -> Result<(), StoreError> {
        for end in ends {
            if let Some(first) = &end.first {
                let text = "INSERT INTO phalanx_store VALUES (?, ?) ON CONFLICT (key) DO NOTHING";
                let key = first_of(end.shard);
                self.run(text, &[key.into(), first.into()]).await?;
            }
        }
        Ok(())
    }

    /// Asks the writer lock's holder to release it for this node.
    pub(crate) async fn request_writer_lock(&mut self) -> Result<(), StoreError> {
        self.ensure_connected().await?;
        let Backend::Server(server) = &self.backend else {
            return Ok(());
        };
        let node = server.node.clone();
        self.set_note("wish", &node).await
    }

    /// Whether all tables of a build are there. Somebody may have removed them by hand.
    pub(crate) async fn has_all_tables(&mut self, build: &StoredBuild) -> Result<bool, StoreError> {
        if !self.is_shared() {
            return Ok(true);
        }
        for table in &build.tables {
            let name = qualified(&stored_as(build.id, &table.name));
            let text = "SELECT to_regclass(?) IS NOT NULL";
            if !self.query_bool(text, &[name.into()]).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(crate) async fn query_bool(
        &mut self,
        text: &str,
        values: &[Value],
    ) -> Result<bool, StoreError> {
        let rows = self.rows(text, values, &[ColumnType::Boolean]).await?;
        let row = rows.first().and_then(|row| row.first());
        Ok(row == Some(&Value::Boolean(true)))
    }
}
