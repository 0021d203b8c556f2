//! Looks up erased streams, and loads a shard's erasure state at startup.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::JournalError;
use tokio::sync::watch;

use super::log::ReadError;
use crate::Journal;
use crate::format::disk::{Batch, Disk, Durability, Scan, Table};
use crate::format::entries::Damage;
use crate::format::erasure_rows::{self, ErasedStream, Erasure, LastPurge, ProgressRow, PurgeRow};
use crate::format::{effect_rows, rows};
use crate::write::erasure_index;
use crate::write::erasures::{ErasureState, PurgeProgress};
use crate::write::shared::Shared;

const WHAT: &str = "the index of erasures";

impl Journal {
    /// Whether a stream is erased. Unlike [`Journal::erasure`], this also sees erasures that are applied but not
    /// yet indexed.
    pub fn is_erased(&self, shard: ShardId, stream: &StreamName) -> Result<bool, JournalError> {
        let shared = &self.0.shared;
        let shard = shared.readable(shard)?;
        let is_erased = erasure_index::is_erased(&*shared.disk, shard, stream);
        is_erased.map_err(|error| shard.read_failed(WHAT, error))
    }

    /// Whether a stream is erased and not yet purged here. Reads only memory.
    pub fn is_hidden(&self, shard: ShardId, stream: &StreamName) -> bool {
        let shard = self.0.shared.shard(shard);
        shard.is_some_and(|shard| shard.erasures.is_hidden(stream))
    }

    /// Watches the position of the newest applied tombstone, stub or purge record. The value changes only once
    /// `is_hidden` is true for the streams that the record erases.
    pub fn watch_erasures(&self, shard: ShardId) -> Option<watch::Receiver<u64>> {
        Some(self.0.shared.shard(shard)?.erasures.newest.subscribe())
    }

    /// The newest purge record that this replica has applied.
    pub fn last_purge(&self, shard: ShardId) -> Option<LastPurge> {
        self.0.shared.shard(shard)?.erasures.last_purge()
    }

    pub fn purge_progress(&self, shard: ShardId) -> PurgeProgress {
        let shard = self.0.shared.shard(shard);
        shard.map_or_else(PurgeProgress::default, |shard| shard.erasures.summary())
    }

    /// A stream's indexed erasure; `None` if it is not erased.
    pub fn erasure(
        &self,
        shard: ShardId,
        stream: &StreamName,
    ) -> Result<Option<Erasure>, JournalError> {
        let shared = &self.0.shared;
        let shard = shared.readable(shard)?;
        if !shard.erasures.has_any() {
            return Ok(None);
        }
        let key = erasure_rows::erasure_key(shard.id, stream);
        let value = shared.disk.get(Table::Index, &key);
        let value = value.map_err(|error| shard.read_failed(WHAT, error))?;
        let row = value.as_deref().map(effect_rows::open).transpose();
        row.map_err(|error| shard.corrupt(WHAT, error))
    }

    /// Returns up to `limit` erased streams that are not in any purge record yet, ordered by name and
    /// starting after `after`.
    pub fn awaiting_purge(
        &self,
        shard: ShardId,
        after: Option<&StreamName>,
        limit: usize,
    ) -> Result<Vec<ErasedStream>, JournalError> {
        let shared = &self.0.shared;
        let state = shared.readable(shard)?;
        let mut found = Vec::new();
        if limit == 0 || !state.erasures.has_any() {
            return Ok(found);
        }
        let visited = visit_awaiting(&*shared.disk, shard, after, |erased| {
            found.push(erased);
            found.len() < limit
        });
        visited.map_err(|error| error.report(state))?;
        Ok(found)
    }

    /// Each erased stream of a shard, with the position of its tombstone. Only for tests, because it reads
    /// all erasure rows.
    ///
    /// # Errors
    /// When the shard is refused or a row is damaged.
    #[doc(hidden)]
    pub fn all_erasures(
        &self,
        shard: ShardId,
    ) -> Result<BTreeMap<StreamName, Option<u64>>, JournalError> {
        let shared = &self.0.shared;
        let state = shared.readable(shard)?;
        let awaiting = self.awaiting_purge(shard, None, usize::MAX)?;
        let mut streams: Vec<StreamName> = awaiting.into_iter().map(|it| it.stream).collect();
        let visited = visit_purges(&*shared.disk, shard, 0, u64::MAX, |row| {
            streams.extend(row.purge.streams);
            true
        });
        visited.map_err(|error| error.report(state))?;
        let mut all = BTreeMap::new();
        for stream in streams {
            let erasure = self.erasure(shard, &stream)?;
            all.insert(stream, erasure.and_then(|erasure| erasure.tombstone));
        }
        Ok(all)
    }
}

impl Shared {
    /// Runs `read`, and replaces the records of erased but not yet purged streams with stubs.
    pub(super) fn hiding(
        &self,
        shard: ShardId,
        mut read: impl FnMut() -> Result<Vec<Record>, JournalError>,
    ) -> Result<Vec<Record>, JournalError> {
        match self.shard(shard) {
            Some(shard) => shard.erasures.hiding(read),
            None => read(),
        }
    }
}

/// Loads a shard's in-memory erasure state.
pub(crate) fn load(disk: &dyn Disk, shard: ShardId) -> Result<ErasureState, ReadError> {
    let progress = read_progress(disk, shard)?;
    let (from, to) = erasure_rows::purge_range(shard, 0, u64::MAX);
    let last = disk.last(index_scan(&from, &to)).map_err(ReadError::Disk)?;
    let last = last.map(|(_, value)| PurgeRow::open(&value));
    let last = last.transpose().map_err(damaged)?;
    if last.as_ref().is_some_and(|it| it.purge.claims.is_none()) {
        unlist_old_purges(disk, shard)?;
    }
    let mut state = ErasureState::new(progress, last.as_ref().map(|row| row.record));
    if let Some(row) = last {
        state.add_purge(&row.purge, row.record.position);
    }
    visit_purges(disk, shard, progress.purged, u64::MAX, |row| {
        state.add_purge(&row.purge, row.record.position);
        true
    })?;
    visit_awaiting(disk, shard, None, |erased| {
        state.erase(&erased.stream);
        true
    })?;
    Ok(state)
}

/// Migrates an index of a release up to 0.6.0: the streams that it purged await another purge, because their claims
/// still name them. This release derives the same rows from those purge records. Safe to repeat.
fn unlist_old_purges(disk: &dyn Disk, shard: ShardId) -> Result<(), ReadError> {
    let mut after = 0;
    loop {
        let mut next = None;
        visit_purges(disk, shard, after, u64::MAX, |row| {
            next = Some(row);
            false
        })?;
        let Some(row) = next else {
            return Ok(());
        };
        after = row.record.position;
        let mut batch = Batch::default();
        for stream in row
            .purge
            .streams
            .iter()
            .filter(|_| row.purge.claims.is_none())
        {
            let key = erasure_rows::erasure_key(shard, stream);
            let value = disk.get(Table::Index, &key).map_err(ReadError::Disk)?;
            let erasure = value.as_deref().map(effect_rows::open::<Erasure>);
            let erasure = erasure.transpose().map_err(damaged)?;
            let Some(mut erasure) = erasure.filter(|it| it.purge == Some(after)) else {
                continue;
            };
            erasure.purge = None;
            let awaiting = (erasure.tombstone.unwrap_or(after), erasure_rows::OVERDUE_US);
            let awaiting = effect_rows::seal(&awaiting).map_err(damaged)?;
            let erasure = effect_rows::seal(&erasure).map_err(damaged)?;
            batch.put(Table::Index, &key, [&erasure[..]]);
            let key = erasure_rows::awaiting_key(shard, stream);
            batch.put(Table::Index, &key, [&awaiting[..]]);
        }
        (disk.write(&batch, Durability::Lazy)).map_err(ReadError::Disk)?;
    }
}

/// Reads the purge progress. A corrupt row is treated as no progress, which is safe because every purge step
/// can be repeated.
fn read_progress(disk: &dyn Disk, shard: ShardId) -> Result<ProgressRow, ReadError> {
    let get = |key: &[u8]| disk.get(Table::Meta, key).map_err(ReadError::Disk);
    let stored = get(&erasure_rows::progress_key(shard))?;
    if let Some(progress) = stored.and_then(|row| effect_rows::open(&row).ok()) {
        return Ok(progress);
    }
    Ok(ProgressRow {
        has_leftovers: get(&rows::note_key(shard))?.is_some(),
        ..ProgressRow::default()
    })
}

/// Visits the purge records at `after < position <= through`, for as long as `visit` returns `true`.
pub(crate) fn visit_purges(
    disk: &dyn Disk,
    shard: ShardId,
    after: u64,
    through: u64,
    mut visit: impl FnMut(PurgeRow) -> bool,
) -> Result<(), ReadError> {
    let (from, to) = erasure_rows::purge_range(shard, after, through);
    visit_rows(disk, &from, &to, |_, value| {
        Ok(visit(PurgeRow::open(value).map_err(damaged)?))
    })
}

fn visit_awaiting(
    disk: &dyn Disk,
    shard: ShardId,
    after: Option<&StreamName>,
    mut visit: impl FnMut(ErasedStream) -> bool,
) -> Result<(), ReadError> {
    let (from, to) = erasure_rows::awaiting_range(shard, after);
    visit_rows(disk, &from, &to, |key, value| {
        let (position, time_us) = effect_rows::open(value).map_err(damaged)?;
        let stream = erasure_rows::parse_awaiting_key(key);
        let unnamed = || ReadError::Damage(Damage::new(WHAT, "a key has no valid stream name"));
        Ok(visit(ErasedStream {
            stream: stream.ok_or_else(unnamed)?,
            position,
            time_us,
        }))
    })
}

fn visit_rows(
    disk: &dyn Disk,
    from: &[u8],
    to: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, ReadError>,
) -> Result<(), ReadError> {
    if from >= to {
        return Ok(());
    }
    let mut outcome = Ok(true);
    let scanned = disk.scan(index_scan(from, to), &mut |key, value| {
        outcome = visit(key, value);
        match outcome {
            Ok(true) => ControlFlow::Continue(()),
            Ok(false) | Err(_) => ControlFlow::Break(()),
        }
    });
    scanned.map_err(ReadError::Disk)?;
    outcome.map(drop)
}

fn index_scan<'a>(from: &'a [u8], to: &'a [u8]) -> Scan<'a> {
    Scan {
        table: Table::Index,
        from,
        to,
        within_stream: false,
    }
}

fn damaged(error: CodecError) -> ReadError {
    ReadError::Damage(Damage::new(WHAT, error))
}
