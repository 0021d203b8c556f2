//! Reads a shard's pending effects from the index, and signals when records with effects are committed.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use phalanx_actors::format::codec::{self, CodecError, ValueType};
use phalanx_actors::format::effects::rejections::Rejection;
use phalanx_actors::format::effects::{EffectId, PendingEffect};
use phalanx_actors::format::record::FLAG_EFFECTS;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::JournalError;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::Journal;
use crate::format::disk::{Scan, Table};
use crate::format::effect_rows::{self, EffectCounts, EffectRange};
use crate::format::rows;
use crate::format::types::AppliedRecord;
use crate::write::shard::{EffectSummary, Shard};

const WHAT: &str = "the index of effects";

/// A page of effects ends once the bodies of their commands total this many bytes.
const PAGE_BYTES: usize = 1 << 20;

/// The number of effects per page in `Journal::for_each_effect`.
const PAGE_EFFECTS: usize = 1024;

/// One page of an `EffectRange`, in key order.
#[derive(Debug, Default)]
pub struct EffectPage {
    pub effects: Vec<PendingEffect>,
    /// The key after the last row read; `None` if no row was read.
    pub next: Option<Vec<u8>>,
    /// Whether the range has more rows.
    pub has_more: bool,
}

impl Shard {
    /// Notifies watchers if these committed records concern effects.
    pub(crate) fn announce_effects(&self, records: &[AppliedRecord]) {
        let records = records.iter().map(|applied| &applied.record);
        let mut with_effects = records.filter(|r| r.flags & FLAG_EFFECTS != 0).peekable();
        if with_effects.peek().is_none() {
            return;
        }
        self.effect_summary.send_modify(|summary| {
            for record in with_effects {
                summary.position = record.last_position();
                summary.oldest_time_us = summary.oldest_time_us.min(record.time_us);
            }
        });
    }
}

impl Journal {
    /// Returns a receiver that is notified whenever a record with `FLAG_EFFECTS` is committed in `shard`.
    pub fn watch_effects(&self, shard: ShardId) -> Option<watch::Receiver<EffectSummary>> {
        Some(self.0.shared.shard(shard)?.effect_summary.subscribe())
    }

    /// Summarises the effect records committed since the last call. This resets the summary, so only the
    /// shard's dispatcher may call it.
    pub fn take_effect_summary(&self, shard: ShardId) -> EffectSummary {
        let mut taken = EffectSummary::NONE;
        if let Some(shard) = self.0.shared.shard(shard) {
            shard.effect_summary.send_if_modified(|summary| {
                taken = std::mem::replace(summary, EffectSummary::NONE);
                false
            });
        }
        taken
    }

    pub(crate) fn effect_counts(&self, shard: ShardId) -> Result<EffectCounts, JournalError> {
        let counts = self.effect_row(shard, &effect_rows::counts_key(shard))?;
        let rejected = self.effect_row(shard, &effect_rows::rejected_count_key(shard))?;
        Ok(EffectCounts {
            rejected: rejected.unwrap_or(0),
            ..counts.unwrap_or_default()
        })
    }

    /// [`Journal::effect_counts`] for async code.
    pub async fn fetch_effect_counts(&self, shard: ShardId) -> Result<EffectCounts, JournalError> {
        self.read(move |journal| journal.effect_counts(shard)).await
    }

    /// [`Journal::effect`] for async code.
    pub async fn fetch_effect(
        &self,
        shard: ShardId,
        id: &EffectId,
    ) -> Result<Option<PendingEffect>, JournalError> {
        let id = id.clone();
        self.read(move |journal| journal.effect(shard, &id)).await
    }

    /// [`Journal::effects`] for async code.
    pub async fn fetch_effects(
        &self,
        range: EffectRange,
        limit: usize,
    ) -> Result<EffectPage, JournalError> {
        self.read(move |journal| journal.effects(&range, limit, |_| false))
            .await
    }

    /// The effect's rejection, if it is listed.
    pub async fn fetch_rejection(
        &self,
        shard: ShardId,
        id: &EffectId,
    ) -> Result<Option<Rejection>, JournalError> {
        let key = effect_rows::rejected_key(shard, id);
        let row = self.read(move |it| it.effect_row::<(EffectId, Rejection)>(shard, &key));
        Ok(row.await?.map(|(_, rejection)| rejection))
    }

    /// Up to `limit` effects that are listed as rejected, from the index key `from` on. Each comes with its key.
    pub async fn fetch_rejections(
        &self,
        shard: ShardId,
        from: &[u8],
        limit: usize,
    ) -> Result<Vec<(Vec<u8>, (EffectId, Rejection))>, JournalError> {
        let range = EffectRange::rejected(shard).starting_at(from);
        self.read(move |it| it.effect_rows(&range, limit, effect_rows::open))
            .await
    }

    /// The effect, if it is still pending or parked.
    pub(crate) fn effect(
        &self,
        shard: ShardId,
        id: &EffectId,
    ) -> Result<Option<PendingEffect>, JournalError> {
        let key = effect_rows::effect_key(shard, id);
        self.open_row(shard, &key, effect_rows::open_effect)
    }

    pub(super) fn timer_id(
        &self,
        shard: ShardId,
        source: &StreamName,
        name: &str,
    ) -> Result<Option<EffectId>, JournalError> {
        self.effect_row(shard, &effect_rows::timer_name_key(shard, source, name))
    }

    /// Reads effects from the start of a range, up to `limit` effects or about a megabyte. Effects for whose id
    /// `skip` returns `true` count towards `limit`, but are left out of the page.
    pub fn effects(
        &self,
        range: &EffectRange,
        limit: usize,
        skip: impl Fn(&EffectId) -> bool,
    ) -> Result<EffectPage, JournalError> {
        let id_of = |value: &[u8]| match range.is_of_stream {
            true => effect_rows::open_effect(value).map(|effect| effect.id),
            false => effect_rows::open(value),
        };
        // Collect the ids now and read the effects afterwards, because the disk may hold a lock during a
        // scan.
        let mut rows = self.effect_rows(range, limit.saturating_add(1), id_of)?;
        let mut page = EffectPage {
            has_more: rows.len() > limit,
            ..EffectPage::default()
        };
        rows.truncate(limit);
        let mut bytes = 0;
        for (mut key, id) in rows {
            if bytes >= PAGE_BYTES {
                page.has_more = true;
                break;
            }
            // The effect may have completed since the scan.
            if !skip(&id)
                && let Some(effect) = self.effect(range.shard, &id)?
            {
                bytes += effect.delivery.command.body.len();
                page.effects.push(effect);
            }
            key.push(0);
            page.next = Some(key);
        }
        Ok(page)
    }

    /// The first `limit` keys of a range, each with what `open` makes of its value.
    fn effect_rows<T>(
        &self,
        range: &EffectRange,
        limit: usize,
        open: impl Fn(&[u8]) -> Result<T, CodecError>,
    ) -> Result<Vec<(Vec<u8>, T)>, JournalError> {
        let shared = &self.0.shared;
        let shard = shared.readable(range.shard)?;
        if range.from >= range.to || limit == 0 {
            return Ok(Vec::new());
        }
        let scan = Scan {
            table: Table::Index,
            from: &range.from,
            to: &range.to,
            within_stream: range.is_of_stream,
        };
        let mut rows = Vec::new();
        let scanned = shared.disk.scan(scan, &mut |key, value| {
            rows.push(open(value).map(|row| (key.to_vec(), row)));
            match rows.len() < limit {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        });
        scanned.map_err(|error| shard.read_failed(WHAT, error))?;
        let rows: Result<Vec<_>, CodecError> = rows.into_iter().collect();
        rows.map_err(|error| shard.corrupt(WHAT, error))
    }

    /// Visits all effects of a range, in its order.
    pub fn for_each_effect(
        &self,
        mut range: EffectRange,
        mut visit: impl FnMut(PendingEffect),
    ) -> Result<(), JournalError> {
        loop {
            let page = self.effects(&range, PAGE_EFFECTS, |_| false)?;
            page.effects.into_iter().for_each(&mut visit);
            match page.next {
                Some(next) if page.has_more => range = range.starting_at(&next),
                _ => return Ok(()),
            }
        }
    }

    /// All effects of a shard, parked ones included. For tests: there is no limit.
    ///
    /// # Errors
    /// When the shard is out of service or a row is damaged.
    #[doc(hidden)]
    pub fn all_effects(&self, shard: ShardId) -> Result<Vec<PendingEffect>, JournalError> {
        let mut all = Vec::new();
        for range in [EffectRange::pending(shard), EffectRange::parked(shard)] {
            self.for_each_effect(range, |effect| all.push(effect))?;
        }
        Ok(all)
    }

    /// The keys and values of a shard's effect rows. For tests: it scans the shard's whole index.
    ///
    /// # Errors
    /// When the shard is out of service or a row is damaged.
    #[doc(hidden)]
    pub fn all_effect_rows(
        &self,
        shard: ShardId,
    ) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, JournalError> {
        let shared = &self.0.shared;
        let (from, to) = rows::shard_range(shard);
        let shard = shared.readable(shard)?;
        let scan = Scan {
            table: Table::Index,
            from: &from,
            to: &to,
            within_stream: false,
        };
        let mut all = BTreeMap::new();
        let scanned = shared.disk.scan(scan, &mut |key, value| {
            if effect_rows::is_effect_key(key) {
                all.insert(key.to_vec(), value.to_vec());
            }
            ControlFlow::Continue(())
        });
        scanned.map_err(|error| shard.read_failed(WHAT, error))?;
        for value in all.values() {
            codec::open(ValueType::Entry, value).map_err(|error| shard.corrupt(WHAT, error))?;
        }
        Ok(all)
    }

    fn effect_row<T: DeserializeOwned>(
        &self,
        shard: ShardId,
        key: &[u8],
    ) -> Result<Option<T>, JournalError> {
        self.open_row(shard, key, effect_rows::open)
    }

    fn open_row<T>(
        &self,
        shard: ShardId,
        key: &[u8],
        open: fn(&[u8]) -> Result<T, CodecError>,
    ) -> Result<Option<T>, JournalError> {
        let shared = &self.0.shared;
        let shard = shared.readable(shard)?;
        let value = shared.disk.get(Table::Index, key);
        let value = value.map_err(|error| shard.read_failed(WHAT, error))?;
        let row = value.as_deref().map(open).transpose();
        row.map_err(|error| shard.corrupt(WHAT, error))
    }
}
