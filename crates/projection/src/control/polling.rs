//! Polls a shared view database that another node writes. Tells this node's queries which build serves each view, and
//! which offsets that build has reached.
//!
//! Invariant: a query sees only committed offsets, and reads its rows afterwards. So the rows are never older than the
//! offsets that the response relies on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use phalanx_actors::names::ShardId;
use phalanx_actors::projection::{ColumnType, Value};
use phalanx_actors::replay::ports::FeedCursor;
use phalanx_actors::views::ProjectionDefinition;
use sqlx::postgres::PgConnection;
use tokio::time::Instant;

use crate::query::views::Shared;
use crate::state::build::{Build, BuildId};
use crate::state::entry::Entry;
use crate::state::error::StoreError;
use crate::state::lag::Reached;
use crate::state::loan::Loan;
use crate::state::stored::{BuildState, StoredBuild};
use crate::store::database::Connection;
use crate::store::fields::Fields;
use crate::store::postgres::history::{self, Sources};
use crate::store::postgres::loans::loan_of;
use crate::store::postgres::server::{ShardEnd, another_history, first_of, foreign};
use crate::store::{list, notes_of};

/// The result of one poll.
#[derive(Debug)]
pub(crate) struct PolledMetadata {
    /// When the poll began.
    began: Instant,
    builds: Vec<StoredBuild>,
    offsets: BTreeMap<(BuildId, ShardId), u64>,
    letters: Vec<(BuildId, u64)>,
    pub(crate) paused: Vec<String>,
    pub(crate) writer: Option<String>,
    pub(crate) lock_requester: Option<String>,
    owner: Option<String>,
    /// The remaining `phalanx_store` entries, including each shard's history fingerprints.
    notes: BTreeMap<String, String>,
    /// Whether the PostgreSQL server is in recovery mode, as a read-only standby of another server is.
    pub(crate) is_in_recovery: bool,
}

/// Polls the database's metadata.
pub(crate) async fn poll_metadata(
    connection: &mut PgConnection,
) -> Result<PolledMetadata, StoreError> {
    let began = Instant::now();
    // Read builds before offsets. A build created in between appears in the next poll; one dropped
    // in between has no offsets.
    let builds = list(Connection::Postgres(connection)).await?;
    let mut seen = PolledMetadata {
        began,
        builds,
        offsets: BTreeMap::new(),
        letters: Vec::new(),
        paused: Vec::new(),
        writer: None,
        lock_requester: None,
        owner: None,
        notes: BTreeMap::new(),
        is_in_recovery: false,
    };
    let text = "SELECT 'offset', build, position, shard::text FROM phalanx_offsets \
         UNION ALL SELECT 'letters', build, count(*), '' FROM phalanx_dead_letters GROUP BY build \
         UNION ALL SELECT 'paused', 0, 0, projection FROM phalanx_paused \
         UNION ALL SELECT 'recovery', 0, 0, '' WHERE pg_is_in_recovery() \
         UNION ALL SELECT key, 0, 0, value FROM phalanx_store WHERE key NOT LIKE 'sample %'";
    let types = [
        ColumnType::Text,
        ColumnType::Integer,
        ColumnType::Integer,
        ColumnType::Text,
    ];
    let mut connection = Connection::Postgres(connection);
    let rows: Vec<Vec<Value>> = connection.rows(text, &[], &types).await?;
    for row in rows {
        let mut fields = Fields::of(row);
        let what = fields.text()?;
        let (build, number, text) = (fields.integer()?, fields.number()?, fields.text()?);
        match &*what {
            "offset" => {
                let shard = text.parse().unwrap_or(ShardId::MAX);
                seen.offsets.insert((build, shard), number);
            }
            "letters" => seen.letters.push((build, number)),
            "paused" => seen.paused.push(text),
            "recovery" => seen.is_in_recovery = true,
            "writer" => seen.writer = Some(text),
            "wish" => seen.lock_requester = Some(text),
            "owner" => seen.owner = Some(text),
            _ => {
                seen.notes.insert(what, text);
            }
        }
    }
    Ok(seen)
}

impl PolledMetadata {
    /// Fails if the database belongs to another cluster, or was built from logs that differ from this cluster's. The
    /// rows of such a database are not served.
    pub(crate) fn check(&self, owner: &str, ends: &[ShardEnd]) -> Result<(), StoreError> {
        if let Some(found) = self.owner.as_ref().filter(|found| *found != owner) {
            return Err(foreign(found, owner));
        }
        for end in ends {
            let noted = self.notes.get(&first_of(end.shard));
            if noted.is_some_and(|noted| end.contradicts(noted)) {
                return Err(another_history(end.shard));
            }
        }
        Ok(())
    }

    /// Identifies the logs that the stored rows were built from, by each shard's position and log fingerprints.
    pub(crate) fn sources(&self) -> Sources {
        let offsets = self.offsets.iter().map(|((_, shard), at)| (*shard, *at));
        history::sources(offsets, &self.notes)
    }

    pub(crate) fn reached(&self, build: BuildId) -> Reached {
        let has_letters = self.letters.iter().any(|(it, _)| *it == build);
        Reached::at(self.offsets_of(build), has_letters)
    }

    pub(super) fn loan(&self, build: BuildId) -> Option<Loan> {
        serde_json::from_str(self.notes.get(&loan_of(build))?).ok()
    }

    fn find(
        &self,
        definition: &Arc<ProjectionDefinition>,
        state: BuildState,
    ) -> Option<&StoredBuild> {
        self.builds
            .iter()
            .rev()
            .find(|build| build.name == definition.name && build.state == state)
    }

    fn offsets_of(&self, build: BuildId) -> Vec<u64> {
        let of_build = self.offsets.range((build, 0)..=(build, ShardId::MAX));
        of_build.map(|(_, position)| *position).collect()
    }

    fn load(&self, stored: &StoredBuild, definition: &Arc<ProjectionDefinition>) -> Build {
        let copy = StoredBuild {
            id: stored.id,
            name: stored.name.clone(),
            version: stored.version,
            state: stored.state,
            tables: stored.tables.clone(),
        };
        // Pass 0 as the number of dead-letter retries. Only change streams need it, and only the writing node serves
        // those.
        Build::stored(copy, definition, self.offsets_of(stored.id), 0)
    }

    /// Returns the view's rebuild in progress, if it matches `definition` and has an offset for every shard.
    pub(crate) fn building(
        &self,
        definition: &Arc<ProjectionDefinition>,
        shards: u32,
    ) -> Option<Build> {
        let stored = self.find(definition, BuildState::Building)?;
        let build = self.load(stored, definition);
        let whole = build.shards.len() == shards as usize;
        let fits = !build.is_outdated() && build.tables == definition.tables;
        (whole && fits).then_some(build)
    }

    /// Publishes the polled state to queries.
    pub(crate) async fn show(&self, shared: &Shared) {
        for entry in &shared.entries.all() {
            let definition = &entry.definition();
            let paused = self.paused.iter().any(|name| name == definition.name);
            if *entry.paused.borrow() != paused {
                entry.paused.send_replace(paused);
            }
            self.show_live(shared, entry).await;
            // Publish the rebuild after the live build, so that a concurrent reader cannot miss a promoted build.
            if let Some(next) = self.building(definition, shared.shards) {
                Shared::note_rebuild(entry, Arc::new(next));
            } else {
                // The poll found no rebuild, so forget the known one, unless it started after the poll began.
                let mut rebuild = entry.rebuild.lock();
                rebuild.take_if(|rebuild| rebuild.since < self.began);
            }
        }
    }

    async fn show_live(&self, shared: &Shared, entry: &Entry) {
        let Some(stored) = self.find(&entry.definition(), BuildState::Live) else {
            return;
        };
        let offsets = self.offsets_of(stored.id);
        if offsets.len() != shared.shards as usize {
            return;
        }
        let mut live = entry.live();
        let went_back = || {
            let reached = live
                .shards
                .iter()
                .map(crate::state::build::Progress::reached);
            offsets
                .iter()
                .zip(reached)
                .any(|(now, before)| *now < before)
        };
        // Publish the dead-letter count before the offsets, because a query reads the count as soon as the offsets
        // reach the position that it is waiting for.
        let letters = self.letters.iter().find(|(build, _)| *build == stored.id);
        let letters = letters.map_or(0, |(_, letters)| *letters);
        if live.id != stored.id || went_back() {
            live = Arc::new(self.load(stored, &entry.definition()));
            live.letters.store(letters, Ordering::Relaxed);
            entry.show(Arc::clone(&live));
        } else {
            live.letters.store(letters, Ordering::Relaxed);
        }
        live.sharing.set_loan(self.loan(stored.id));
        let notes = self.notes.get(&notes_of(stored.id));
        *live.notes.lock() = notes.and_then(|text| serde_json::from_str(text).ok());
        let shards: Vec<_> = live.by_shard().zip(&offsets).collect();
        for ((shard, progress), position) in shards {
            progress.set_failure(None);
            let committed = shared.feed.committed_position(shard);
            if committed > *position {
                // Record the timestamp of the oldest unprojected event, from which the view's lag is computed.
                let mut cursor = FeedCursor::after(shard, *position);
                let next = shared.feed.fetch_committed(&mut cursor, 1).await;
                let next = next.ok().and_then(|next| Some(next.first()?.time_us));
                progress.set_oldest_us(next.unwrap_or(0));
            } else {
                progress.set_oldest_us(0);
            }
            progress.advance(*position);
        }
    }
}
