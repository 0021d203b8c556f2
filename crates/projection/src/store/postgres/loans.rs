//! Lets the writing node delegate shards of a view to other nodes. A node stores an *offer* to help, receives a
//! delegation (a *loan*), and stores a *report* of its commits.
//!
//! A delegate's transaction takes an advisory lock in shared mode, and then checks that its loan still exists. To
//! revoke a loan, the writing node deletes it, and then briefly takes that lock exclusively. Invariant: once a loan is
//! revoked, no transaction that relies on it commits.

use std::collections::BTreeMap;

use phalanx_actors::projection::{ColumnType, Value};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::state::build::BuildId;
use crate::state::error::StoreError;
use crate::state::loan::{Borrowed, Loan, Offer, Report, SessionId};
use crate::state::notes::Note;
use crate::state::purges::Purges;
use crate::state::stored::OffsetMove;
use crate::store::fields::Fields;
use crate::store::purges::read_json;
use crate::store::{Backend, Store};

const COMMIT_LOCK_KEY: i64 = 0x7068_616c_616e_7802;

/// If a helper node (one that offers to project, or holds delegated shards) is silent for this long, its offer expires
/// and PostgreSQL ends its open transaction.
const HOLDER_TIMEOUT_MS: u32 = 5000;
/// How long to wait for a lock. It exceeds `HOLDER_TIMEOUT_MS`, so that if a hung node holds the lock, PostgreSQL ends
/// that node's transaction before this wait times out.
const LOCK_TIMEOUT_MS: u32 = 3 * HOLDER_TIMEOUT_MS;

/// Reports consumed per transaction.
pub(crate) const PAGE_REPORTS: usize = 128;

pub(super) const TABLES: &str = "CREATE TABLE IF NOT EXISTS phalanx_offers (
        session BIGINT PRIMARY KEY, pid INTEGER NOT NULL, made TIMESTAMPTZ NOT NULL, offer TEXT NOT NULL);
    CREATE TABLE IF NOT EXISTS phalanx_reports (
        id BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY, report TEXT NOT NULL)";

/// The `phalanx_store` key that records which shards of a view build are delegated to other nodes.
pub(crate) fn loan_of(build: BuildId) -> String {
    format!("loan {build}")
}

/// SQL that waits until no node with delegated shards has an open transaction. It also keeps those nodes from starting
/// new ones until the caller's transaction ends.
pub(crate) fn exclude_holders() -> String {
    format!(
        "SET LOCAL lock_timeout = {LOCK_TIMEOUT_MS}; SELECT pg_advisory_xact_lock({COMMIT_LOCK_KEY})"
    )
}

fn encode(value: &impl Serialize) -> Result<Value, sqlx::Error> {
    serde_json::to_string(value)
        .map(Value::from)
        .map_err(|error| sqlx::Error::Encode(error.into()))
}

impl Store {
    fn session(&self) -> Option<SessionId> {
        match &self.backend {
            Backend::Server(server) => Some(server.session),
            Backend::File(_) => None,
        }
    }

    /// Runs a query whose rows are an id and JSON.
    async fn decoded<T: DeserializeOwned>(
        &mut self,
        text: &str,
    ) -> Result<BTreeMap<i64, T>, StoreError> {
        let mut found = BTreeMap::new();
        for row in self
            .rows(text, &[], &[ColumnType::Integer, ColumnType::Text])
            .await?
        {
            let mut fields = Fields::of(row);
            let (number, value) = (fields.integer()?, serde_json::from_str(&fields.text()?));
            found.insert(
                number,
                value.map_err(|error| sqlx::Error::Decode(error.into()))?,
            );
        }
        Ok(found)
    }

    /// Stores or renews the list of views that this node offers to project.
    pub(crate) async fn offer(&mut self, offer: &Offer) -> Result<Option<SessionId>, StoreError> {
        let text = "INSERT INTO phalanx_offers VALUES (?, pg_backend_pid(), now(), ?) \
                    ON CONFLICT (session) DO UPDATE SET made = excluded.made, offer = excluded.offer";
        let values = [self.session().into(), encode(offer)?];
        self.run(text, &values).await?;
        Ok(self.session())
    }

    /// Reads which views the other connected nodes have recently offered to project.
    pub(crate) async fn offers(&mut self) -> Result<BTreeMap<SessionId, Offer>, StoreError> {
        let text = format!(
            "WITH void AS (DELETE FROM phalanx_offers WHERE session IN (SELECT session FROM phalanx_offers \
             WHERE made < now() - interval '1 minute' FOR UPDATE SKIP LOCKED)) \
             SELECT session, offer FROM phalanx_offers WHERE made > now() - interval '{HOLDER_TIMEOUT_MS} ms' \
             AND pid <> pg_backend_pid() AND pid IN (SELECT pid FROM pg_stat_activity)"
        );
        self.decoded(&text).await
    }

    pub(crate) async fn lend(&mut self, build: BuildId, loan: &Loan) -> Result<(), StoreError> {
        self.set_json(&loan_of(build), loan).await
    }

    /// Revokes the shard delegations of one view build, or of all builds if `None`. The caller must still collect the
    /// affected nodes' last reports.
    pub(crate) async fn recall(&mut self, build: Option<BuildId>) -> Result<(), StoreError> {
        self.may_write()?;
        let keys = build.map_or_else(|| "loan %".to_owned(), loan_of);
        self.run("DELETE FROM phalanx_store WHERE key LIKE ?", &[keys.into()])
            .await?;
        self.run(&exclude_holders(), &[]).await?;
        Ok(())
    }

    /// Begins a transaction for shards that the writing node has delegated to this node.
    pub(crate) async fn begin_borrowed(&mut self) -> Result<(), StoreError> {
        self.ensure_connected().await?;
        let text = format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = {LOCK_TIMEOUT_MS}; \
             SET LOCAL idle_in_transaction_session_timeout = {HOLDER_TIMEOUT_MS}; \
             SELECT pg_advisory_xact_lock_shared({COMMIT_LOCK_KEY})"
        );
        self.run(&text, &[]).await?;
        Ok(())
    }

    /// Whether the writing node still delegates the build's shards to this node. Call it after `begin_borrowed`.
    pub(crate) async fn is_lent(
        &mut self,
        build: BuildId,
        to: Borrowed,
    ) -> Result<bool, StoreError> {
        let loan: Option<Loan> = read_json(self.connection()?, &loan_of(build)).await?;
        Ok(self.session() == Some(to.session) && loan.is_some_and(|it| it.id == to.loan))
    }

    pub(crate) async fn put_report(&mut self, report: &Report) -> Result<(), StoreError> {
        let values = [encode(report)?];
        self.run("INSERT INTO phalanx_reports (report) VALUES (?)", &values)
            .await?;
        Ok(())
    }

    /// Deletes and returns the oldest commit reports from nodes with delegated shards, and applies their metadata
    /// changes in the same transaction. Because the writing node applies them, the other nodes never lock a shared
    /// metadata row. So a node that hangs blocks only its own shards.
    pub(crate) async fn take_reports(&mut self) -> Result<Vec<Report>, StoreError> {
        self.may_write()?;
        // An asynchronous commit is safe: if a crash loses it, the reports are still there and are read again. Force
        // an index scan, since the table is mostly dead rows.
        self.run(
            "BEGIN; SET LOCAL synchronous_commit = off; SET LOCAL enable_seqscan = off",
            &[],
        )
        .await?;
        let text = format!(
            "DELETE FROM phalanx_reports WHERE id = ANY(ARRAY(SELECT id FROM phalanx_reports ORDER BY id \
             LIMIT {PAGE_REPORTS})) RETURNING id, report"
        );
        let mut reports: Vec<Report> = self.decoded(&text).await?.into_values().collect();
        for report in &mut reports {
            if report.skipped > 0 {
                report.notes.push(Note::Skipped(report.skipped));
            }
            if !report.notes.is_empty() {
                let mut notes = self.build_notes(report.build).await?;
                for note in &report.notes {
                    notes.apply(note.clone());
                }
                self.set_build_notes(report.build, &notes).await?;
            }
            if report.out_of_turn > 0 {
                let attempts = self.attempts(report.build).await? + report.out_of_turn;
                self.note_attempts(report.build, attempts).await?;
            }
            if report.purges != Purges::default() {
                self.note_purges(&report.purges).await?;
            }
        }
        let moves: Vec<OffsetMove> = reports.iter().flat_map(|it| &it.moves).copied().collect();
        if !moves.is_empty() {
            self.note_marks(&moves).await?;
        }
        self.commit().await?;
        Ok(reports)
    }
}
