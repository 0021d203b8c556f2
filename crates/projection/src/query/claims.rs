//! Looks up principals' authorization claims in a view.
//!
//! Invariant: rows and dead letters come from one snapshot, and a row whose aggregate has a dead letter grants
//! nothing, because the dead letter may be holding back the event that removes the row.
//!
//! An outdated view may get no updates until its rebuild ends, so a lookup does not wait for it to catch up. Instead,
//! the lookup finds the aggregates whose latest events the view lacks, and replays them in memory with the view's
//! current code. The resulting rows form an *overlay*, which takes precedence over those aggregates' stored rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::projection::{ColumnKind, Table, Value};
use phalanx_actors::replay::ports::FeedCursor;
use phalanx_actors::views::{ProjectionDefinition, owner_of};
use phalanx_base::claim_source::{ClaimSource, MAX_VALUES};
use tokio::time::{Instant, timeout_at};

use super::row_filter::{ColumnFilter, RowFilter, list_items};
use super::selection::Selection;
use super::views::{Freshness, Views, view_table};
use crate::state::build::Build;
use crate::state::claim_overlay::{Membership, Overlay, ShardOverlay};
use crate::state::coverage::Coverage;
use crate::state::entry::Entry;
use crate::state::error::ViewError;
use crate::store::database::Connection;
use crate::store::dead_letters;

/// The maximum number of rows read per principal, so that one principal cannot delay the others.
pub const MAX_CLAIM_ROWS: u32 = 4096;

/// The maximum number of aggregates per shard that are replayed into an overlay. If more have changed, claim lookups
/// fail until the view advances.
const MAX_OVERLAY_OWNERS: u32 = 10_000;
/// Log bytes per read when searching for changed aggregates.
const SEARCH_BYTES: usize = 256 << 10;

/// Each principal's claim values, or `None` if the principal has too many values or rows.
pub type ClaimValues = BTreeMap<String, Option<BTreeSet<String>>>;

fn away(reason: impl ToString) -> ViewError {
    let reason = reason.to_string();
    ViewError::Away { reason }
}

/// The type of the aggregates that own a scoped view's rows.
fn owner_type(definition: &ProjectionDefinition) -> &'static str {
    definition.aggregate_types().next().unwrap_or_default()
}

/// Whether the served rows (`live`) are outdated, and the events that they lack can be applied in memory using the
/// view's current definition (`present`).
fn takes_overlay(live: &Build, present: &ProjectionDefinition) -> bool {
    live.is_outdated()
        && live.version <= present.version
        && (live.definition.as_deref()).is_none_or(|it| owner_type(it) == owner_type(present))
}

impl Views {
    /// Whether this node can look up claims in a view for another member.
    #[doc(hidden)]
    pub fn serves_claims(&self, view: &str) -> bool {
        let entry = self.0.entries.get(view);
        self.is_current(view) || entry.is_some_and(|it| takes_overlay(&it.live(), &it.definition()))
    }

    /// Returns the claim's values for each principal. `fresh` holds each shard's commit position, and the result
    /// reflects all events up to those positions.
    #[doc(hidden)]
    pub async fn claim_values(
        &self,
        source: &ClaimSource,
        principals: &[String],
        fresh: Freshness,
    ) -> Result<ClaimValues, ViewError> {
        let entry = self.entry(&source.view)?;
        let (mut swaps, until) = (entry.swaps(), Instant::now() + fresh.wait);
        loop {
            let read = Box::pin(self.claim_at(&entry, source, principals, &fresh.after, until));
            tokio::select! {
                found = read => return found,
                // The view has switched to rebuilt tables. Start again, because the old tables may never catch up.
                // `changed` cannot fail, since its sender lives as long as `entry`.
                _swapped = swaps.changed() => {}
            }
        }
    }

    async fn claim_at(
        &self,
        entry: &Arc<Entry>,
        source: &ClaimSource,
        principals: &[String],
        heads: &[Position],
        until: Instant,
    ) -> Result<ClaimValues, ViewError> {
        let fresh = |after: Vec<Position>| Freshness {
            after,
            wait: until.saturating_duration_since(Instant::now()),
        };
        let live = entry.live();
        if !takes_overlay(&live, &entry.definition()) {
            return Box::pin(self.read_claim(
                entry,
                source,
                principals,
                fresh(heads.to_vec()),
                None,
            ))
            .await;
        }
        self.shown(entry)?;
        let mut overlays = live.overlays.lock().await;
        let overlay = overlays.entry(source.clone()).or_default();
        let updated = Box::pin(self.update_overlay(entry, &live, source, heads, overlay));
        let late = |_| away("the view is outdated, and its newer events are still being replayed");
        let offsets = timeout_at(until, updated).await.map_err(late)??;
        Box::pin(self.read_claim(entry, source, principals, fresh(offsets), Some(&*overlay))).await
    }

    /// Updates `overlay` to include all events up to the shard positions in `heads`. Returns the offsets that the
    /// view's stored rows must have reached before they can be combined with the overlay.
    async fn update_overlay(
        &self,
        entry: &Entry,
        live: &Build,
        source: &ClaimSource,
        heads: &[Position],
        overlay: &mut Overlay,
    ) -> Result<Vec<Position>, ViewError> {
        let definition = entry.definition();
        if overlay.code != definition.code() {
            overlay.code = definition.code();
            overlay.shards.clear();
        }
        overlay
            .shards
            .resize_with(live.shards.len(), ShardOverlay::default);
        // Read the offsets before the dead letters. If a dead letter is added afterwards, its event lies beyond these
        // offsets, where `search_owners` finds it.
        let reached = live.positions();
        let set_aside = Box::pin(self.set_aside_owners(entry, live)).await?;
        let mut offsets = Vec::new();
        for head in heads {
            let (shard, number) = (head.shard, reached.get(head.shard));
            let part = overlay
                .shards
                .get_mut(shard as usize)
                .ok_or(ViewError::Unknown)?;
            // Clear this shard's overlay once the stored rows have advanced past it. Keep it if it includes an
            // aggregate with a dead letter, because that aggregate would have to be replayed again.
            if part.searched < number && !set_aside.iter().any(|it| part.owners.contains_key(it)) {
                part.searched = number;
                part.owners.clear();
            }
            for owner in &set_aside {
                if owner.shard_in(&self.0.layout) == shard {
                    part.owners.entry(owner.clone()).or_default();
                }
            }
            Box::pin(self.search_owners(owner_type(&definition), number, *head, part)).await?;
            let end = Position {
                shard,
                number: part.searched,
            };
            for (owner, rows) in &mut part.owners {
                if rows.is_none() {
                    *rows = Some(
                        Box::pin(self.fold_memberships(&definition, source, owner, end)).await?,
                    );
                }
            }
            offsets.push(Position { shard, number });
        }
        Ok(offsets)
    }

    /// Marks for replay the aggregates with events between `reached` and `head`.
    async fn search_owners(
        &self,
        kind: &'static str,
        reached: u64,
        head: Position,
        part: &mut ShardOverlay,
    ) -> Result<(), ViewError> {
        let (feed, types) = (&*self.0.feed, [kind]);
        let mut cursor = FeedCursor::after(head.shard, part.searched);
        while part.searched < head.number {
            if part.owners.len() >= MAX_OVERLAY_OWNERS as usize {
                return Err(away(
                    "the view is outdated, and too many aggregates have changed since it was last updated",
                ));
            }
            let records = feed.fetch_types(&mut cursor, &types, SEARCH_BYTES).await;
            for record in records.map_err(away)? {
                let is_lacking =
                    record.stream.aggregate_type() == kind && record.last_position() > reached;
                if is_lacking || part.owners.contains_key(&record.stream) {
                    part.owners.insert(record.stream.clone(), None);
                }
            }
            if cursor.position() == part.searched {
                // The records are still in transit from another node.
                feed.wait_committed(head.shard, part.searched).await;
            }
            part.searched = cursor.position();
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn fold_memberships(
        &self,
        definition: &ProjectionDefinition,
        source: &ClaimSource,
        owner: &StreamName,
        end: Position,
    ) -> Result<Vec<Membership>, ViewError> {
        let table = definition.tables.first().ok_or(ViewError::Unknown)?;
        let columns = source.columns(table).map_err(away)?;
        let workspace = match self.0.on_demand.fold(definition, owner, end).await {
            // One of the aggregate's events failed and will become a dead letter, so its rows grant nothing.
            Err(ViewError::Store(_)) => return Ok(Vec::new()),
            folded => folded?,
        };
        let changes = workspace.changes().filter(|it| it.table == 0);
        let rows = changes.filter_map(|it| it.values);
        Ok(rows
            .map(|row| membership(table, columns, owner.aggregate_type(), row))
            .collect())
    }

    /// Reads the claim's values for each principal. Without an overlay, fails unless the view has caught up.
    async fn read_claim(
        &self,
        entry: &Arc<Entry>,
        source: &ClaimSource,
        principals: &[String],
        mut fresh: Freshness,
        overlay: Option<&Overlay>,
    ) -> Result<ClaimValues, ViewError> {
        // Add a dummy position, so that `after` never has exactly one. A single position is treated as a
        // read-your-writes request, which fails if the event at that position became a dead letter.
        fresh.after.push(Position {
            shard: 0,
            number: 0,
        });
        let deadlines = self.deadlines(&fresh);
        let mut session =
            Box::pin(self.session(std::slice::from_ref(entry), &fresh, &deadlines)).await?;
        if overlay.is_none() && entry.coverage() != Coverage::Whole {
            return Err(away("the view has not caught up"));
        }
        let (reader, build) = (&mut session.reader, session.builds.get(&source.view)?);
        let present = entry.definition();
        let kind = owner_type(build.definition.as_ref().unwrap_or(&present));
        // A PostgreSQL session is already in a transaction.
        if !self.is_shared() {
            self.run(reader.connection(), "BEGIN").await?;
        }
        let mut found = ClaimValues::new();
        let mut groups = vec![principals];
        while let Some(group) = groups.pop() {
            let mut rows = self
                .memberships(reader.connection(), build, source, kind, group)
                .await?;
            if rows.len() <= MAX_CLAIM_ROWS as usize {
                self.drop_set_aside(reader.connection(), build, &mut rows)
                    .await?;
                found.extend(granted(group, &rows, overlay));
            } else if let [principal] = group {
                found.insert(principal.clone(), None);
            } else {
                groups.extend(group.chunks(group.len().div_ceil(2)));
            }
        }
        if !self.is_shared() {
            self.run(reader.connection(), "ROLLBACK").await?;
        }
        session.reader.finish();
        Ok(found)
    }

    /// Reads the rows of these principals, stopping at `MAX_CLAIM_ROWS + 1`. `kind` is the type of the aggregates that
    /// own the rows.
    async fn memberships(
        &self,
        connection: Connection<'_>,
        build: &Build,
        source: &ClaimSource,
        kind: &str,
        principals: &[String],
    ) -> Result<Vec<Membership>, ViewError> {
        let table = view_table(build)?;
        let columns = source.columns(table).map_err(away)?;
        let filter = RowFilter(vec![ColumnFilter {
            column: source.principal.clone(),
            values: principals.to_vec(),
            prefixes: Vec::new(),
            is_list: table.kind(&source.principal) == ColumnKind::List,
        }]);
        let mut selection = Selection::parse(table, build.version, &[])?;
        selection.visible = Some(filter.predicate(table));
        selection.limit = MAX_CLAIM_ROWS;
        let mut rows = Vec::new();
        let mut take = |row: Vec<Value>| {
            rows.push(membership(table, columns, kind, &row));
            true
        };
        Box::pin(self.select(connection, build, &selection, &mut take)).await?;
        Ok(rows)
    }

    /// The aggregates with dead letters, limited to a tenth of `MAX_OVERLAY_OWNERS`.
    async fn set_aside_owners(
        &self,
        entry: &Entry,
        live: &Build,
    ) -> Result<Vec<StreamName>, ViewError> {
        if live.letters.load(Ordering::Relaxed) == 0 {
            return Ok(Vec::new());
        }
        let (mut reader, ..) = self.snapshot(entry).await?;
        let letters =
            dead_letters::list(reader.connection(), live.id, 0, MAX_OVERLAY_OWNERS / 10).await;
        let letters = letters.map_err(|error| self.failed(error))?;
        Ok(letters.iter().filter_map(|it| it.stream_name()).collect())
    }

    async fn drop_set_aside(
        &self,
        mut connection: Connection<'_>,
        build: &Build,
        rows: &mut Vec<Membership>,
    ) -> Result<(), ViewError> {
        let letters = dead_letters::count(connection.reborrow(), build.id).await;
        if letters.map_err(|error| self.failed(error))? == 0 {
            return Ok(());
        }
        let owners: Vec<&StreamName> = rows.iter().filter_map(|row| row.owner.as_ref()).collect();
        let failed = dead_letters::among(connection, build.id, &owners, self.is_shared()).await;
        let failed = failed.map_err(|error| self.failed(error))?;
        rows.retain(|row| row.owner.as_ref().is_some_and(|it| !failed.contains(it)));
        Ok(())
    }
}

/// Converts a view row into a `Membership`. `principal` and `value` are the indexes of the claim's two columns, and
/// `kind` is the type of the aggregate that owns the row.
fn membership(
    table: &Table,
    (principal, value): (usize, usize),
    kind: &str,
    row: &[Value],
) -> Membership {
    let is_list = |at: usize| table.kind(&table.columns[at].name) == ColumnKind::List;
    let key = texts(row.get(table.key_at()), false).pop();
    Membership {
        owner: key.and_then(|key| StreamName::new(kind, owner_of(&key)).ok()),
        principals: texts(row.get(principal), is_list(principal)),
        values: texts(row.get(value), is_list(value)),
    }
}

fn texts(value: Option<&Value>, is_list: bool) -> Vec<String> {
    match value {
        Some(list) if is_list => list_items(list),
        Some(Value::Text(text)) => vec![text.to_string()],
        Some(Value::Integer(number)) => vec![number.to_string()],
        _ => Vec::new(),
    }
}

fn granted(principals: &[String], stored: &[Membership], overlay: Option<&Overlay>) -> ClaimValues {
    let none = |principal: &String| (principal.clone(), Some(BTreeSet::new()));
    let mut found: ClaimValues = principals.iter().map(none).collect();
    let kept = stored
        .iter()
        .filter(|row| overlay.is_none_or(|it| !it.replaces(row)));
    for row in kept.chain(overlay.into_iter().flat_map(Overlay::rows)) {
        for principal in &row.principals {
            if let Some(Some(values)) = found.get_mut(principal) {
                values.extend(row.values.iter().cloned());
            }
        }
    }
    for values in found.values_mut() {
        values.take_if(|it| it.len() > MAX_VALUES);
    }
    found
}
