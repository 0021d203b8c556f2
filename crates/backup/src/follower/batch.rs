//! Rewrites source records for one standby shard, and batches them into its next log entry.

use std::mem;

use bytes::Bytes;
use jiff::Timestamp;
use phalanx_actors::format::effects::{self, Update};
use phalanx_actors::format::erasure::{self, Purge};
use phalanx_actors::format::modules;
use phalanx_actors::format::phase::{self, Phase};
use phalanx_actors::format::record::{Draft, Record};
use phalanx_actors::hidden::{
    BOOKKEEPING_TYPE, GAP_TYPE, MODULES_TYPE, OUTBOX_TYPE, PHASE_TYPE, PURGE_REQUEST_TYPE,
};
use phalanx_actors::layout::Layout;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_base::timeline;
use phalanx_outbox::restore::Mirror;

use super::error::CopyError;
use super::mark::{Move, Seal, State};
use super::plan::Plan;
use crate::cut::visible_events;
use crate::rewrite::{self, Placement};
use crate::standbys::RETIRED;

#[derive(Debug)]
pub(super) struct Batch {
    pub(super) shard: ShardId,
    source_shards: u32,
    layout: Layout,
    /// The stream into which all bookkeeping records are copied: receipts, transaction headers, effect updates and
    /// purge records.
    bookkeeping: StreamName,
    /// The shard's copy progress once this batch is appended.
    pub(super) state: State,
    pub(super) contents: Contents,
}

#[derive(Debug, Default)]
pub(super) struct Contents {
    /// Encoded records. The leader sets their positions.
    pub(super) records: Vec<Bytes>,
    pub(super) bytes: usize,
    /// Where each record came from in the source log. The batch that ends a promotion leaves this empty, because
    /// its records have no source positions.
    pub(super) moves: Vec<Move>,
    last_old_position: u64,
    pub(super) visible_events: u64,
}

impl Batch {
    pub(super) fn all(plan: &Plan, states: &[State]) -> Result<Vec<Self>, CopyError> {
        let bookkeeping = StreamName::new(BOOKKEEPING_TYPE, &format!("standby-{}", plan.timeline))?;
        let batches = (0..).zip(states).map(|(shard, state)| Self {
            shard,
            source_shards: plan.origin.source_shards,
            layout: plan.layout.clone(),
            bookkeeping: bookkeeping.clone(),
            state: state.clone(),
            contents: Contents::default(),
        });
        Ok(batches.collect())
    }

    fn parent(&self) -> ShardId {
        self.shard % self.source_shards
    }

    /// Returns the current batch and starts an empty one. `positions` and `times_us` say how far each source shard has
    /// been read.
    pub(super) fn take(&mut self, positions: &[u64], times_us: &[i64]) -> Self {
        let parent = self.parent();
        if positions[parent as usize] > self.state.position(parent) {
            self.state.time_us = times_us[parent as usize];
        }
        for (cut, position) in self.state.cut.iter_mut().zip(positions) {
            *cut = u64::max(*cut, *position);
        }
        Self {
            shard: self.shard,
            source_shards: self.source_shards,
            layout: self.layout.clone(),
            bookkeeping: self.bookkeeping.clone(),
            state: self.state.clone(),
            contents: mem::take(&mut self.contents),
        }
    }

    /// Adds this shard's part of a source record, unless it is already copied.
    pub(super) fn copy(&mut self, record: &Record, placement: &Placement) -> Result<(), CopyError> {
        if record.first_position <= self.state.position(self.parent()) {
            return Ok(());
        }
        let count = self.contents.records.len();
        match placement {
            Placement::Shard(_) => self.push(record)?,
            Placement::Local => self.inherit(record)?,
            Placement::SplitHeader => {}
            Placement::Updates(updates) => match erasure::purge(record) {
                Some(purge) => self.push_purge(record.time_us, purge)?,
                None => self.push_updates(record.time_us, updates)?,
            },
        }
        let contents = &mut self.contents;
        if contents.records.len() > count {
            let previous = mem::replace(&mut contents.last_old_position, record.first_position);
            // A gap record skips a range of positions in the source log, but its copy takes only one position.
            let events = if timeline::is_gap(record) {
                1
            } else {
                record.event_count
            };
            contents
                .moves
                .push((record.first_position - previous, events));
        }
        Ok(())
    }

    /// Adds a record that belongs to this shard.
    pub(super) fn push(&mut self, record: &Record) -> Result<(), CopyError> {
        if record.stream.aggregate_type() == BOOKKEEPING_TYPE {
            let sequence = self.next_sequence();
            let renamed = rewrite::renamed(record, self.bookkeeping.id(), sequence)?;
            self.push_bytes(renamed.bytes);
            return Ok(());
        }
        if let Some(code) = modules::content_of(record) {
            self.state.revision = self.state.revision.max(code.revision);
        }
        self.state.has_tombstone |= erasure::is_tombstone(record);
        self.contents.visible_events += visible_events(record);
        self.push_bytes(record.bytes.clone());
        Ok(())
    }

    /// Adds a record with the effect updates that belong to this shard, if there are any.
    pub(super) fn push_updates(
        &mut self,
        time_us: i64,
        updates: &[Update],
    ) -> Result<(), CopyError> {
        let is_own = |update: &&Update| {
            rewrite::shard_of_update(update, &self.layout).is_none_or(|shard| shard == self.shard)
        };
        let own: Vec<Update> = updates.iter().filter(is_own).cloned().collect();
        if !own.is_empty() {
            let sequence = self.next_sequence();
            let draft = effects::update_record(&self.bookkeeping, sequence, time_us, own, vec![])?;
            self.push_draft(draft);
        }
        Ok(())
    }

    /// Every new shard gets the part for the claims, since that does not name them.
    fn push_purge(&mut self, time_us: i64, mut purge: Purge) -> Result<(), CopyError> {
        (purge.streams).retain(|stream| self.layout.shard_of(stream) == self.shard);
        if !purge.streams.is_empty() || purge.claims.as_ref().is_some_and(|it| !it.is_empty()) {
            let sequence = self.next_sequence();
            let draft =
                erasure::purge_record(&self.bookkeeping, sequence, time_us, &purge, vec![])?;
            self.push_draft(draft);
        }
        Ok(())
    }

    /// Handles a record that concerns the whole source shard rather than one aggregate. Depending on its type, the
    /// record is copied, folded into `state`, or dropped.
    fn inherit(&mut self, record: &Record) -> Result<(), CopyError> {
        match record.stream.aggregate_type() {
            PHASE_TYPE => self.note_phase(record)?,
            PURGE_REQUEST_TYPE => self.state.purge.get_or_insert_default().fold(record)?,
            OUTBOX_TYPE => self.mirror_subscriptions(record)?,
            MODULES_TYPE => self.mirror_marker(record)?,
            GAP_TYPE => self.keep_undo_marker(record)?,
            // Membership records are dropped.
            _ => {}
        }
        Ok(())
    }

    /// Copies the note that `restore --undo-erasures` leaves in a gap record, if there is one. Without the note, a
    /// later restore of this cluster would erase the same aggregates again.
    fn keep_undo_marker(&mut self, gap: &Record) -> Result<(), CopyError> {
        let Some(until_us) = timeline::undone_until_us(gap) else {
            return Ok(());
        };
        let time = Timestamp::from_microsecond(gap.time_us).unwrap_or_default();
        let position = gap.first_position;
        for marker in timeline::undo_gap_records(position - 1, position + 1, time, until_us)? {
            self.push_bytes(marker.bytes);
        }
        Ok(())
    }

    fn note_phase(&mut self, record: &Record) -> Result<(), CopyError> {
        let Some(phase) = phase::phase_of(record)? else {
            return Ok(());
        };
        let position = record.last_position();
        self.state.seal = match phase {
            Phase::Sealed { seal, .. } => {
                // A source that retires repeats its seal.
                let number = seal % RETIRED;
                let earlier = self.state.seal.filter(|it| it.number == number);
                earlier.or(Some(Seal { number, position }))
            }
            _ => None,
        };
        if let Some(promotion) = phase.promotion() {
            self.state.predecessors.clone_from(&promotion.predecessors);
        }
        Ok(())
    }

    fn mirror_subscriptions(&mut self, record: &Record) -> Result<(), CopyError> {
        let mirrored = Mirror::stream(&record.stream, self.shard, self.layout.shards());
        let Some((generation, stream)) = mirrored else {
            return Ok(());
        };
        self.state.generation = self.state.generation.max(generation);
        let renamed = rewrite::renamed(record, stream.id(), record.first_sequence)?;
        // Redact the dead letters of aggregates that belong to other shards. If such an aggregate were erased, its
        // data would never be purged from this shard.
        let is_elsewhere = |stream: &StreamName| self.layout.shard_of(stream) != self.shard;
        let redacted = erasure::without_reasons(&renamed, &is_elsewhere)?;
        self.push_bytes(redacted.unwrap_or(renamed).bytes);
        Ok(())
    }

    /// Copies the record that holds the source shard's minimum module revision, renamed for this shard. Such
    /// records from an earlier shard layout are dropped, because their stream names could collide with the new name.
    fn mirror_marker(&mut self, record: &Record) -> Result<(), CopyError> {
        if record.stream == modules::marker_stream(self.parent(), self.source_shards)? {
            let stream = modules::marker_stream(self.shard, self.layout.shards())?;
            self.push_bytes(rewrite::renamed(record, stream.id(), record.first_sequence)?.bytes);
        }
        Ok(())
    }

    pub(super) fn push_draft(&mut self, draft: Draft) {
        self.push_bytes(draft.finish(1));
    }

    fn push_bytes(&mut self, record: Bytes) {
        self.contents.bytes += record.len();
        self.contents.records.push(record);
    }

    fn next_sequence(&mut self) -> u64 {
        self.state.bookkeeping += 1;
        self.state.bookkeeping
    }
}
