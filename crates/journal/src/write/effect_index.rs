//! Keeps the index rows of pending effects in step with committed records.
//!
//! Unlike other index rows, these are updated by read-modify-write, which is not idempotent. Recovery is still safe:
//! after a crash, the index reflects exactly the entries up to its stored applied index, and only later ones are
//! applied again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::effects::cron;
use phalanx_actors::format::effects::rejections::Rejection;
use phalanx_actors::format::effects::{self, Change, EffectId, PendingEffect, Update};
use phalanx_actors::format::record::Record;
use phalanx_actors::names::{ShardId, StreamName};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::format::disk::{Batch, Disk, DiskError, Scan, Table};
use crate::format::effect_rows::{self, EffectCounts, EffectRange};

/// Why a shard's effect rows cannot be derived.
#[derive(Debug, thiserror::Error)]
pub(super) enum EffectIndexError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Codec(#[from] CodecError),
}

type Result<T> = std::result::Result<T, EffectIndexError>;

/// One batch's changes to a shard's effect and erasure rows.
pub(super) struct EffectIndex<'a> {
    disk: &'a dyn Disk,
    shard: ShardId,
    counts: EffectCounts,
    /// The new value of each changed row, by key. `None` deletes the row.
    changed: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

impl<'a> EffectIndex<'a> {
    pub(super) fn new(disk: &'a dyn Disk, shard: ShardId) -> Result<Self> {
        let mut index = Self {
            disk,
            shard,
            counts: EffectCounts::default(),
            changed: BTreeMap::new(),
        };
        let counts = index.get(&effect_rows::counts_key(shard))?;
        index.counts = counts.unwrap_or_default();
        Ok(index)
    }

    pub(super) fn apply(&mut self, record: &Record) -> Result<()> {
        for change in effects::changes(record)? {
            match change {
                Change::Add(effect) => self.set(*effect)?,
                Change::Cancel(source, name) => drop(self.cancel(&source, &name)?),
                Change::Update(Update::Settle(id)) => drop(self.remove(&id)?),
                Change::Update(Update::Park(id, reason)) => match cron::repeats_at(&reason) {
                    Some(due_us) => self.repeat(&id, due_us)?,
                    None => self.park(&id, Some(reason))?,
                },
                Change::Update(Update::Unpark(id)) => self.park(&id, None)?,
                Change::Update(Update::Pause(paused)) => self.counts.paused = paused,
                Change::Update(Update::Rejected(id, rejection)) => self.list(id, rejection)?,
            }
        }
        Ok(())
    }

    pub(super) fn write(self, batch: &mut Batch) -> std::result::Result<(), CodecError> {
        for (key, value) in &self.changed {
            match value {
                Some(value) => batch.put(Table::Index, key, [&value[..]]),
                None => batch.delete(Table::Index, key),
            }
        }
        let counts = effect_rows::seal(&self.counts)?;
        let key = effect_rows::counts_key(self.shard);
        batch.put(Table::Index, &key, [&counts[..]]);
        Ok(())
    }

    /// Adds an effect, replacing any timer with the same name. If `effect` is a cron timer that `continues` the
    /// existing one, only the command, principal and metadata are replaced. The timer keeps its id and due time, and
    /// therefore its idempotency key, so an occurrence that is due, in flight or just delivered runs exactly once.
    fn set(&mut self, effect: PendingEffect) -> Result<()> {
        if let Some(timer) = &effect.delivery.timer
            && let Some(mut pending) = self.cancel(&effect.id.source, &timer.name)?
            && effect.delivery.continues(&pending.delivery)
        {
            pending.delivery.command = effect.delivery.command;
            pending.principal = effect.principal;
            pending.metadata = effect.metadata;
            return self.add(&pending);
        }
        self.add(&effect)
    }

    fn add(&mut self, effect: &PendingEffect) -> Result<()> {
        for key in self.pointers(effect) {
            self.put(key, &effect.id)?;
        }
        *self.counts.of(effect) += 1;
        let key = effect_rows::effect_key(self.shard, &effect.id);
        self.changed
            .insert(key, Some(effect_rows::seal_effect(effect)?));
        Ok(())
    }

    fn remove(&mut self, id: &EffectId) -> Result<Option<PendingEffect>> {
        let key = effect_rows::effect_key(self.shard, id);
        let Some(effect) = self.get_with(&key, effect_rows::open_effect)? else {
            return Ok(None);
        };
        for key in self.pointers(&effect).into_iter().chain([key]) {
            self.changed.insert(key, None);
        }
        let count = self.counts.of(&effect);
        *count = count.saturating_sub(1);
        Ok(Some(effect))
    }

    /// Removes a stream's effects that match `picks`.
    pub(super) fn remove_all(
        &mut self,
        source: &StreamName,
        picks: fn(&PendingEffect) -> bool,
    ) -> Result<()> {
        let EffectRange { from, to, .. } = EffectRange::of_stream(self.shard, source);
        let unwritten = self.changed.range(from.clone()..to.clone());
        let mut keys: BTreeSet<Vec<u8>> = unwritten.map(|(key, _)| key.clone()).collect();
        let scan = Scan {
            table: Table::Index,
            from: &from,
            to: &to,
            within_stream: true,
        };
        self.disk.scan(scan, &mut |key, _| {
            keys.insert(key.to_vec());
            ControlFlow::Continue(())
        })?;
        for key in keys {
            if let Some(effect) = self.get_with(&key, effect_rows::open_effect)?.filter(picks) {
                self.remove(&effect.id)?;
            }
        }
        Ok(())
    }

    fn cancel(&mut self, source: &StreamName, name: &str) -> Result<Option<PendingEffect>> {
        match self.get(&effect_rows::timer_name_key(self.shard, source, name))? {
            Some(id) => self.remove(&id),
            None => Ok(None),
        }
    }

    fn park(&mut self, id: &EffectId, reason: Option<String>) -> Result<()> {
        let Some(mut effect) = self.remove(id)? else {
            return Ok(());
        };
        if reason.is_none() {
            effect.depth = 1;
        }
        effect.parked = reason;
        self.add(&effect)
    }

    fn repeat(&mut self, id: &EffectId, due_us: i64) -> Result<()> {
        let Some(mut effect) = self.remove(id)? else {
            return Ok(());
        };
        // Only ever move the due time forward, because the log may hold this update twice.
        if let Some(timer) = &mut effect.delivery.timer
            && timer.due_us < due_us
        {
            timer.due_us = due_us;
            effect.parked = None;
        }
        self.add(&effect)
    }

    /// Sets or removes the entry of a rejected effect.
    fn list(&mut self, id: EffectId, rejection: Option<Rejection>) -> Result<()> {
        let key = effect_rows::rejected_key(self.shard, &id);
        let count_key = effect_rows::rejected_count_key(self.shard);
        let was_listed = self.get::<(EffectId, Rejection)>(&key)?.is_some();
        let count = self.get::<u64>(&count_key)?.unwrap_or(0) + u64::from(rejection.is_some());
        match count.saturating_sub(was_listed.into()) {
            0 => self.delete(count_key),
            count => self.put(count_key, &count)?,
        }
        match rejection {
            Some(rejection) => self.put(key, &(id, rejection))?,
            None => self.delete(key),
        }
        Ok(())
    }

    /// The keys of the rows that hold an effect's id.
    fn pointers(&self, effect: &PendingEffect) -> Vec<Vec<u8>> {
        let timer = effect.delivery.timer.as_ref();
        let name =
            timer.map(|t| effect_rows::timer_name_key(self.shard, &effect.id.source, &t.name));
        let queue = effect_rows::queue_key(self.shard, effect);
        [queue].into_iter().chain(name).collect()
    }

    pub(super) fn delete(&mut self, key: Vec<u8>) {
        self.changed.insert(key, None);
    }

    pub(super) fn put<T: Serialize>(&mut self, key: Vec<u8>, value: &T) -> Result<()> {
        self.put_sealed(key, effect_rows::seal(value)?);
        Ok(())
    }

    pub(super) fn put_sealed(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.changed.insert(key, Some(value));
    }

    pub(super) fn get<T: DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>> {
        self.get_with(key, effect_rows::open)
    }

    fn get_with<T>(
        &self,
        key: &[u8],
        open: fn(&[u8]) -> std::result::Result<T, CodecError>,
    ) -> Result<Option<T>> {
        let value = match self.changed.get(key) {
            Some(changed) => changed.as_deref().map(open),
            None => {
                let stored = self.disk.get(Table::Index, key)?;
                stored.as_deref().map(open)
            }
        };
        Ok(value.transpose()?)
    }
}
