//! Tracks a source's offsets and problems, and decides what to read and what to park. It does no I/O.
//!
//! Invariant: an offset moves past a message only once it is handled, ignored or parked, unless an operator accepts
//! the loss of messages with `accept_gap`, or seeks.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use metrics::Counter;
use phalanx_answers::sources::{SourcePartition, SourceState, SourceStatus};
use phalanx_base::settings::{SourceSettings, SourceStart};
use tokio::time::Instant;

use super::calls::not_ready;
use super::early::Watches;
use super::inbox::{MessageOutcome, SourceMessage};
use super::parking;
use super::reader::{Fetched, ReadError, Topic};
use super::seek::{SeekError, SeekRefusal};
use super::status::{Blocker, configured, message_counter};
use crate::source_state::{Awaits, Fingerprint, MAX_PARKED, Parking, ShardPositions, StoredSource};

/// How many messages, starting at the partition's current offset, are considered for the next batch.
const WINDOW_MESSAGES: usize = 1000;
/// The broker's description of the topic is trusted for this long.
const MAX_DESCRIPTION_AGE: Duration = Duration::from_secs(5);
/// How often the last message of an idle partition is compared with the broker's. This detects a log that was truncated
/// and has grown back to exactly its former length.
const IDLE_VERIFY_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Partition {
    pub(super) end: u64,
    /// The offset after the last written message. Messages from `end` to here wait for an open Kafka transaction.
    high_watermark: u64,
    /// A fetch has found that the broker dropped the messages before this offset.
    dropped_before: u64,
    pub(super) blocker: Option<Blocker>,
    /// Why the broker could not describe the partition. It is not read, and its end is unknown.
    pub(super) unavailable: Option<String>,
    /// The partition was unavailable when the source started, so its first offset is still unknown.
    awaits_start: bool,
    /// The offset before the first seek of the current pause.
    paused_at: Option<u64>,
    /// The offsets of messages that are already handled, ignored or parked, but lie beyond the partition's
    /// stored offset.
    finished: BTreeSet<u64>,
    /// When each message that awaits a retry got its first retryable rejection, keyed by offset.
    rejected_at: BTreeMap<u64, Instant>,
    watches: Watches,
    /// When the partition's `last_read` message was last checked against the broker's copy.
    verified_at: Option<Instant>,
}

impl Partition {
    /// Returns a blocker if an open transaction keeps the source from reading beyond `offset`.
    fn open_transaction(&self, partition: u32, offset: u64) -> Option<Blocker> {
        (self.end <= offset && offset < self.high_watermark).then(|| {
            let reason = format!(
                "a producer's open transaction holds back partition {partition} from offset {offset}"
            );
            (SourceState::Waiting, reason)
        })
    }
}

#[derive(Debug)]
pub(super) struct Progress {
    name: String,
    settings: SourceSettings,
    pub(super) stored: StoredSource,
    pub(super) partitions: BTreeMap<u32, Partition>,
    /// A problem that keeps all partitions from being read.
    pub(super) problem: Option<Blocker>,
    /// When the broker last described the topic. It is `None` if the last attempt failed.
    pub(super) described_at: Option<Instant>,
    /// How the broker's topic differs from the one that the offsets belong to.
    mismatch: Option<String>,
    /// See [`Topic::degraded`].
    degraded: Option<String>,
    /// See [`SourceStatus::dropped`].
    pub(super) dropped: Vec<String>,
    handled: Counter,
    ignored: Counter,
    parked: Counter,
}

impl Progress {
    pub(super) fn new(name: &str, settings: &SourceSettings, stored: StoredSource) -> Self {
        let known = stored.current.offsets.keys();
        let partitions = known.map(|it| (*it, Partition::default())).collect();
        Self {
            name: name.to_owned(),
            settings: settings.clone(),
            stored,
            partitions,
            problem: None,
            described_at: None,
            mismatch: None,
            degraded: None,
            dropped: Vec::new(),
            handled: message_counter(name.to_owned(), "handled"),
            ignored: message_counter(name.to_owned(), "ignored"),
            parked: message_counter(name.to_owned(), "parked"),
        }
    }

    /// If the topic was replaced or truncated, returns why the stored offsets no longer apply to it.
    pub(super) fn replaced(&self) -> Option<String> {
        let truncated = self.stored.header.truncated.as_ref();
        let reason = self.mismatch.as_ref().or(truncated)?;
        Some(match self.stored.unresolved().count() {
            0 => reason.clone(),
            count => format!(
                "{reason}; accepting the gap drops the parked and blocked messages, {count} in all"
            ),
        })
    }

    /// Returns why the source is stopped, if the broker has lost messages or the topic was replaced. An operator can
    /// resume such a source with `accept_gap`.
    pub(super) fn gap(&self) -> Option<String> {
        self.replaced().or_else(|| {
            let mut partitions = self.partitions.iter();
            let (_, state) =
                partitions.find(|(id, it)| self.stored.offset(**id) < it.dropped_before)?;
            state.blocker.as_ref().map(|it| it.1.clone())
        })
    }

    fn is_described(&self) -> bool {
        self.described_at
            .is_some_and(|it| it.elapsed() < MAX_DESCRIPTION_AGE)
    }

    /// Why no partition may be read now.
    pub(super) fn blocker(&self) -> Option<Blocker> {
        let paused = self.stored.header.paused.clone();
        let paused = paused.map(|reason| match self.gap() {
            Some(gap) => (SourceState::Paused, format!("{reason}; also, {gap}")),
            None => (SourceState::Paused, reason),
        });
        let stopped = self.replaced().map(|reason| (SourceState::Stopped, reason));
        let silent = || {
            (
                SourceState::Failing,
                "the broker has not answered yet".to_owned(),
            )
        };
        let worst = paused.max(stopped).max(self.problem.clone());
        worst.or_else(|| (!self.is_described()).then(silent))
    }

    fn topic_name(&self) -> String {
        format!(
            "{}:{}",
            self.settings.kind_name(),
            self.settings.topic_or_stream()
        )
    }

    /// Applies the broker's description of the topic. The first description decides where the source starts.
    pub(super) fn observe(&mut self, topic: &Topic) {
        self.degraded.clone_from(&topic.degraded);
        if self.stored.header.topic.is_none() {
            // An end that is learnt later would skip the messages that have arrived in between.
            if self.settings.start == SourceStart::Latest
                && let Some(reason) = topic.unavailable.values().next()
            {
                self.degraded = Some(reason.clone());
                return;
            }
            self.start(topic, self.settings.start);
        }
        let name = self.topic_name();
        let header = &mut self.stored.header;
        let identities = header.identity.as_ref().zip(topic.identity.as_ref());
        if header.topic.as_ref() == Some(&name) {
            // `recreated` is cleared only if the broker reports the original topic id again, for example after a wrong
            // broker address was corrected.
            header.recreated = identities.map_or(header.recreated, |(old, new)| old != new)
                || topic.partitions.len() + topic.unavailable.len()
                    < self.stored.current.offsets.len();
        }
        self.mismatch = match &header.topic {
            Some(old) if *old != name => Some(format!(
                "the stored offsets belong to `{old}`, but the settings name `{name}`"
            )),
            _ if header.recreated => Some(format!(
                "`{name}` was deleted and created again, so the stored offsets no longer apply"
            )),
            _ => None,
        };
        if self.mismatch.is_some() {
            return;
        }
        // If the broker reports no topic id, this forgets the stored one. After such a report, the same NATS
        // stream may come back with a different id, and must not be mistaken for a recreated stream.
        self.stored.header.identity.clone_from(&topic.identity);
        for (&partition, reason) in &topic.unavailable {
            let state = self.partitions.entry(partition).or_default();
            state.unavailable = Some(reason.clone());
            // The error of the last fetch is older.
            state.blocker.take_if(|it| it.0 == SourceState::Failing);
        }
        for bounds in &topic.partitions {
            let state = self.partitions.entry(bounds.partition).or_default();
            (state.end, state.high_watermark) = (bounds.end, bounds.high_watermark);
            state.unavailable = None;
            if std::mem::take(&mut state.awaits_start) {
                self.stored.advance(bounds.partition, bounds.first);
            }
            // A paused source does not fetch, so it would otherwise notice dropped messages only after it is resumed.
            let (partition, first) = (bounds.partition, bounds.first);
            if self.stored.header.paused.is_some() && self.stored.offset(partition) < first {
                self.record_read_error(partition, ReadError::Dropped { first });
            }
        }
    }

    fn start(&mut self, topic: &Topic, start: SourceStart) {
        let offsets = topic.partitions.iter().map(|it| match start {
            SourceStart::Latest => (it.partition, it.end),
            _ => (it.partition, it.first),
        });
        self.stored.start_at(offsets.collect());
        self.stored.entries.clear();
        self.stored.waiting.clear();
        self.stored.header.topic = Some(self.topic_name());
        self.stored.header.identity.clone_from(&topic.identity);
        self.stored.header.recreated = false;
        self.stored.header.truncated = None;
        self.stored.header.last_read.clear();
        self.stored.header.skipped.clear();
        self.stored.header.handled.clear();
        self.partitions.clear();
        for &partition in topic.unavailable.keys() {
            self.partitions.entry(partition).or_default().awaits_start = true;
        }
    }

    pub(super) fn check_seekable(&self) -> Result<(), SeekError> {
        if self.stored.header.paused.is_none() {
            Err(SeekRefusal::NotPaused.into())
        } else if let Some(reason) = self.replaced() {
            Err(SeekRefusal::Replaced(reason).into())
        } else if self.stored.header.topic.is_none() {
            Err(not_ready("the source has not found its first offsets yet").into())
        } else {
            Ok(())
        }
    }

    /// Moves a partition to `offset`. No batch may be in flight. Returns the offset at which reading was paused, so
    /// that a seek which corrects another reports the effect of both.
    pub(super) fn seek(&mut self, partition: u32, offset: u64) -> u64 {
        let from = self.stored.offset(partition);
        self.stored.seek(partition, offset);
        let state = self.partitions.entry(partition).or_default();
        (state.blocker, state.dropped_before) = (None, 0);
        state.finished.clear();
        state.rejected_at.clear();
        *state.paused_at.get_or_insert(from)
    }

    pub(super) fn resume(&mut self) {
        self.stored.header.paused = None;
        for state in self.partitions.values_mut() {
            state.paused_at = None;
        }
    }

    /// Starts again at the beginning of a replaced topic. No batch may be in flight.
    pub(super) fn restart(&mut self, topic: &Topic) {
        let ids = self.stored.unresolved().map(|it| it.message.id.clone());
        self.dropped = ids.collect();
        if !self.dropped.is_empty() {
            phalanx_base::warn!(
                source = self.name,
                count = self.dropped.len(),
                messages = self.dropped.join(" "),
                "an operator accepted the loss of parked and blocked messages"
            );
        }
        self.start(topic, SourceStart::Earliest);
        self.observe(topic);
    }

    /// Moves the offsets past the messages that the broker has dropped.
    pub(super) fn skip_dropped(&mut self, topic: &Topic) {
        for bounds in &topic.partitions {
            let (partition, first) = (bounds.partition, bounds.first);
            let offset = self.stored.offset(partition);
            if offset < first {
                phalanx_base::warn!(
                    source = self.name,
                    partition,
                    offset,
                    first,
                    "an operator accepted the loss of dropped messages"
                );
                self.stored.advance(partition, first);
                self.set_blocker(partition, None);
            }
        }
    }

    pub(super) fn set_blocker(&mut self, partition: u32, blocker: Option<Blocker>) {
        self.partitions.entry(partition).or_default().blocker = blocker;
    }

    /// Returns the last message read from the partition, which the caller must check against the broker's copy
    /// before it uses a fetch's result. `None` if nothing was read, or an idle partition was checked recently.
    pub(super) fn message_to_verify(&self, partition: u32, is_idle: bool) -> Option<Fingerprint> {
        let verified_at = self.partitions.get(&partition)?.verified_at;
        if is_idle && verified_at.is_some_and(|it| it.elapsed() < IDLE_VERIFY_INTERVAL) {
            return None;
        }
        self.stored.header.last_read.get(&partition).copied()
    }

    pub(super) fn record_verified(&mut self, partition: u32) {
        self.partitions.entry(partition).or_default().verified_at = Some(Instant::now());
    }

    pub(super) fn record_read_error(&mut self, partition: u32, error: ReadError) {
        let offset = self.stored.offset(partition);
        if let ReadError::Dropped { first } = &error {
            self.partitions.entry(partition).or_default().dropped_before = *first;
        }
        let blocker = match error {
            // Check the offset again, because an operator may have skipped the dropped messages during the fetch.
            ReadError::Dropped { first } => (offset < first).then(|| {
                let last = first - 1;
                let reason = format!(
                    "the broker has dropped offsets {offset} to {last} of partition {partition}"
                );
                (SourceState::Stopped, reason)
            }),
            ReadError::BeyondEnd { end } => {
                self.stored.header.truncated = Some(format!(
                    "partition {partition} ended at offset {end}, before the stored offset {offset}, so the topic was \
                     truncated or created again"
                ));
                None
            }
            ReadError::Diverged { .. } => {
                self.stored.header.truncated = Some(format!("in partition {partition}, {error}"));
                None
            }
            ReadError::Throttled(_) => Some((SourceState::Waiting, error.to_string())),
            ReadError::Unavailable(reason) => Some((SourceState::Failing, reason)),
        };
        self.set_blocker(partition, blocker);
    }

    /// Marks the unfinished messages of a blocked batch as waiting, and returns whether any was not marked before.
    pub(super) fn mark_waiting(&mut self, partition: u32, batch: &[SourceMessage]) -> bool {
        let finished = &self.partitions.entry(partition).or_default().finished;
        let mut has_added = false;
        for message in batch.iter().filter(|it| !finished.contains(&it.offset)) {
            has_added |= self.stored.waiting.insert((partition, message.offset));
        }
        has_added
    }

    /// Parks the messages that the broker deleted while they awaited a retry, and returns whether there were
    /// any. This must succeed before `fetched` is passed to `advance`, which would otherwise skip them.
    pub(super) fn park_deleted(
        &mut self,
        partition: u32,
        fetched: &Fetched,
        now: Timestamp,
    ) -> Result<bool, Blocker> {
        let covered = self.stored.offset(partition)..fetched.next;
        let waiting = self.stored.waiting.iter().filter(|it| it.0 == partition);
        let mut deleted: BTreeSet<u64> = waiting.map(|it| it.1).collect();
        deleted.retain(|at| covered.contains(at));
        for message in &fetched.messages {
            deleted.remove(&message.offset);
        }
        for &offset in &deleted {
            self.park(partition, offset, Parking::deleted(), now)?;
        }
        Ok(!deleted.is_empty())
    }

    /// Moves the offset past the finished messages, and returns the next ones to apply. The result is empty once all
    /// of `fetched` is finished.
    pub(super) fn advance(&mut self, partition: u32, fetched: &Fetched) -> Vec<SourceMessage> {
        let state = self.partitions.entry(partition).or_default();
        state.end = state.end.max(fetched.end);
        if let Some(last) = fetched.last {
            let highest = self
                .stored
                .header
                .last_read
                .entry(partition)
                .or_insert(last);
            if last.offset > highest.offset {
                *highest = last;
            }
        }
        let (offset, stored) = (self.stored.offset(partition), &self.stored);
        let is_finished = |at: u64| {
            at < offset
                || state.finished.contains(&at)
                || stored.entries.contains_key(&(partition, at))
                || stored.skipped_until(partition, at).is_some()
        };
        let topic = self.settings.topic_or_stream();
        let rest = fetched
            .messages
            .iter()
            .skip_while(|it| is_finished(it.offset));
        let batch: Vec<SourceMessage> = rest
            .take(WINDOW_MESSAGES)
            .filter(|it| !is_finished(it.offset))
            .map(|it| {
                SourceMessage::new(
                    topic,
                    partition,
                    it,
                    stored.was_handled(partition, it.offset),
                )
            })
            .collect();
        let next = batch.first().map_or(fetched.next, |it| it.offset);
        state.finished.retain(|at| *at >= next);
        state.rejected_at.retain(|at, _| *at >= next);
        if batch.is_empty() {
            state.blocker = None;
        }
        self.stored.advance(partition, next);
        batch
    }

    /// Records the outcome of a message, and returns whether it was parked. An error means that the message must be
    /// tried again after a pause.
    pub(super) fn record(
        &mut self,
        message: &SourceMessage,
        outcome: MessageOutcome,
        now: Timestamp,
    ) -> Result<bool, Blocker> {
        let (partition, offset) = (message.partition, message.offset);
        let blocker = |state: SourceState, reason: &str| {
            (state, format!("message {partition}-{offset}: {reason}"))
        };
        let state = self.partitions.entry(partition).or_default();
        if outcome != MessageOutcome::Postponed {
            state.watches.end_attempt(offset);
        }
        match &outcome {
            MessageOutcome::Retryable { reason, .. } => {
                let since = state.rejected_at.entry(offset).or_insert_with(Instant::now);
                if since.elapsed() < self.settings.retry_for() {
                    return Err(blocker(SourceState::Waiting, reason));
                }
            }
            MessageOutcome::Postponed => return Ok(false),
            MessageOutcome::Unavailable(reason) => {
                return Err(blocker(SourceState::Failing, reason));
            }
            _ => {}
        }
        let Some(parking) = self.parking_for(message, outcome) else {
            self.watches(partition).forget(offset);
            self.finish(partition, offset);
            return Ok(false);
        };
        self.park(partition, offset, parking, now).map(|()| true)
    }

    /// How to park a message with this outcome. Counts one that is handled or ignored.
    fn parking_for(&mut self, message: &SourceMessage, outcome: MessageOutcome) -> Option<Parking> {
        match outcome {
            MessageOutcome::Ignored => self.ignored.increment(1),
            MessageOutcome::Handled => self.handled.increment(1),
            MessageOutcome::Blocked { behind, lanes } => {
                return Some(Parking::blocked(message.partition, behind, lanes));
            }
            MessageOutcome::Invalid { reason, lanes, .. } => {
                return Some(Parking::invalid(reason, lanes));
            }
            MessageOutcome::Retryable {
                reason, targets, ..
            } => {
                self.watches(message.partition)
                    .watch(message.offset, targets);
                return Some(Parking::early(reason));
            }
            MessageOutcome::Postponed | MessageOutcome::Unavailable(_) => {}
        }
        None
    }

    fn finish(&mut self, partition: u32, offset: u64) {
        self.stored.waiting.remove(&(partition, offset));
        self.partitions
            .entry(partition)
            .or_default()
            .finished
            .insert(offset);
    }

    fn park(
        &mut self,
        partition: u32,
        offset: u64,
        parking: Parking,
        now: Timestamp,
    ) -> Result<(), Blocker> {
        let (reason, awaits) = (parking.reason.clone(), parking.awaits);
        if !self.stored.park(partition, offset, parking, now) {
            let reason = format!(
                "message {partition}-{offset}: {MAX_PARKED} messages are parked already, or wait for those that are; \
                 retry or skip the parked ones"
            );
            return Err((SourceState::Stopped, reason));
        }
        if !matches!(awaits, Awaits::Offset(_)) {
            self.report_parked(partition, offset, &reason);
        }
        self.finish(partition, offset);
        Ok(())
    }

    fn report_parked(&self, partition: u32, offset: u64, reason: &str) {
        phalanx_base::warn!(source = self.name, partition, offset, %reason, "parked a message");
        self.parked.increment(1);
    }

    /// Records the outcome of another attempt at a parked or blocked message. `positions` hold its results.
    pub(super) fn record_retry(
        &mut self,
        message: &SourceMessage,
        outcome: MessageOutcome,
        positions: &ShardPositions,
    ) {
        if matches!(
            outcome,
            MessageOutcome::Postponed | MessageOutcome::Unavailable(_)
        ) {
            return;
        }
        let key = (message.partition, message.offset);
        self.watches(key.0).end_attempt(key.1);
        if let Some(parking) = self.parking_for(message, outcome.clone()) {
            return self.park_again(key.0, key.1, parking);
        }
        self.watches(key.0).forget(key.1);
        if outcome == MessageOutcome::Ignored {
            // An entry without outcomes would count as skipped, and no seek would read the message again.
            self.stored.entries.remove(&key);
        } else if let Some(entry) = self.stored.entries.get_mut(&key) {
            entry.retried = Some(positions.clone());
        }
    }

    /// Changes why a message is parked.
    pub(super) fn park_again(&mut self, partition: u32, offset: u64, parking: Parking) {
        if parking.awaits != Awaits::Event {
            self.watches(partition).forget(offset);
        }
        let Some(entry) = self.stored.entries.get_mut(&(partition, offset)) else {
            return;
        };
        let is_blocked = |awaits: Awaits| matches!(awaits, Awaits::Offset(_));
        let is_news = is_blocked(entry.awaits) && !is_blocked(parking.awaits);
        entry.message.reason.clone_from(&parking.reason);
        (entry.awaits, entry.lanes) = (parking.awaits, parking.lanes);
        if is_news {
            self.report_parked(partition, offset, &parking.reason);
        }
    }

    /// The offsets of the partition's parked and blocked messages that are to be tried again.
    pub(super) fn due(&self, partition: u32) -> BTreeSet<u64> {
        let state = self.partitions.get(&partition);
        state.map_or_else(BTreeSet::new, |it| {
            parking::due(&self.stored, partition, &it.watches)
        })
    }

    /// The offsets of the partition's messages that are parked as too early.
    pub(super) fn early(&self, partition: u32) -> impl Iterator<Item = u64> {
        let entries = self.stored.unresolved();
        let early = entries.filter(move |it| {
            it.awaits == Awaits::Event && it.message.details.partition == partition
        });
        early.map(|it| it.message.details.offset)
    }

    pub(super) fn watches(&mut self, partition: u32) -> &mut Watches {
        &mut self.partitions.entry(partition).or_default().watches
    }

    pub(super) fn all_watches(&mut self) -> impl Iterator<Item = &mut Watches> {
        self.partitions.values_mut().map(|it| &mut it.watches)
    }

    pub(super) fn status(&self) -> SourceStatus {
        let mut status = configured(&self.name, &self.settings);
        let common = self.blocker();
        if let Some((state, reason)) = common.clone() {
            status.report(state, reason);
        }
        if let Some(reason) = self.degraded.clone() {
            status.report(SourceState::Failing, reason);
        }
        let knows_ends =
            self.is_described() && self.replaced().is_none() && self.stored.header.topic.is_some();
        for (&partition, progress) in &self.partitions {
            let offset = self.stored.offset(partition);
            let end = progress.end.max(progress.high_watermark).max(offset);
            let end = (knows_ends && progress.unavailable.is_none()).then_some(end);
            let failure = progress
                .unavailable
                .clone()
                .or_else(|| self.degraded.clone());
            let own = progress
                .blocker
                .clone()
                .max(failure.map(|it| (SourceState::Failing, it)));
            let own = own.or_else(|| progress.open_transaction(partition, offset));
            let (state, reason) = common.clone().max(own).unzip();
            let state = state.unwrap_or(SourceState::Running);
            status.report(state, reason.clone().unwrap_or_default());
            let is_missing = self.replaced().is_some() || offset < progress.dropped_before;
            status.partitions.push(SourcePartition {
                partition,
                offset,
                end,
                lag: end.map(|end| end - offset),
                state,
                reason,
                has_gap: state == SourceState::Stopped && is_missing,
            });
        }
        let lag: Option<u64> = status.partitions.iter().map(|it| it.lag).sum();
        status.lag = lag.filter(|_| knows_ends);
        status.dropped.clone_from(&self.dropped);
        status.parked = self.stored.parked().count() as u64;
        status.blocked = self.stored.unresolved().count() as u64 - status.parked;
        status
    }
}
