//! The parked aggregates of one subscription in one shard, and their retries.
//!
//! A retry replays the aggregate's stream up to the worker's feed position; later events come from the feed again. The
//! dead letter stays until all replayed messages are acknowledged.
//!
//! Two kinds of dead letters are also retried automatically: those with a retry time (*provisional* ones), and mapping
//! failures after a new deployment. Such a retry is a *probe*, and the aggregate stays parked until one succeeds.

use std::collections::BTreeMap;

use jiff::Timestamp;
use phalanx_actors::evolution::needs_newer_build;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::{self, Journal, JournalError};
use tokio::time::Instant;

use super::policy::Attempts;
use super::window::Window;
use crate::error::Refusal;
use crate::message::{Mapper, Message};
use crate::model::{Parked, Place};

/// The limit of parked aggregates per subscription and shard. Exceeding it pauses the subscription.
pub(super) const MAX_PARKED: usize = 100;
const MAX_REASON_CHARS: usize = 300;
/// How many records a retry reads at a time.
const REPLAY_RECORDS: usize = 32;

#[derive(Debug)]
struct Letter {
    parked: Parked,
    /// How far the retry has read the stream. It reads on from here once the messages that it has queued
    /// are acknowledged.
    read_to: Option<Place>,
    /// Whether the retry has caught up with the shard's feed, which then supplies the aggregate's later events.
    has_caught_up: bool,
    probe_at: Option<Instant>,
    is_probing: bool,
    /// For a mapping failure, the module revision that failed, or 0 if the dead letter was loaded from the
    /// store. A later revision triggers a retry.
    unmapped_by: Option<u64>,
    /// The `Attempts` with which the next retry's first message starts.
    attempts: Option<Attempts>,
}

impl Letter {
    fn new(parked: Parked) -> Self {
        Self {
            unmapped_by: parked.event_type.is_none().then_some(0),
            parked,
            read_to: None,
            has_caught_up: false,
            probe_at: None,
            is_probing: false,
            attempts: None,
        }
    }
}

#[derive(Debug)]
pub(super) struct DeadLetters {
    shard: ShardId,
    letters: BTreeMap<StreamName, Letter>,
}

impl DeadLetters {
    /// Restores the `stored` dead letters, and schedules the provisional ones for a retry at `probe_at`.
    pub(super) fn new(shard: ShardId, stored: Vec<Parked>, probe_at: Instant) -> Self {
        let letter = |mut parked: Parked| {
            // Retry an event that the previous leader was too old to read: this node may run a newer build.
            parked.is_retrying |= parked.event_type.is_none() && needs_newer_build(&parked.reason);
            let stream = parked.stream()?;
            let mut letter = Letter::new(parked);
            if letter.parked.is_provisional {
                letter.probe_at = Some(probe_at);
                letter.attempts = Some(Attempts::default().parked());
            }
            Some((stream, letter))
        };
        let letters = stored.into_iter().filter_map(letter).collect();
        Self { shard, letters }
    }

    pub(super) fn count(&self) -> usize {
        self.letters.len()
    }

    pub(super) fn list(&self) -> Vec<Parked> {
        self.letters.values().map(|it| it.parked.clone()).collect()
    }

    pub(super) fn streams(&self) -> impl Iterator<Item = &StreamName> {
        self.letters.keys()
    }

    /// Drops the aggregate's dead letter if it precedes `position`. Returns whether it did.
    pub(super) fn erase(&mut self, stream: &StreamName, position: u64) -> bool {
        let letter = self.letters.get(stream);
        letter.is_some_and(|it| it.parked.position < position)
            && self.letters.remove(stream).is_some()
    }

    /// Whether to skip this aggregate's records in the feed, because it is parked or its retry has not
    /// caught up yet.
    pub(super) fn holds_back(&self, stream: &StreamName) -> bool {
        self.letters.get(stream).is_some_and(|it| !it.has_caught_up)
    }

    /// Parks an aggregate at this message. If `probe_at` is set, the message is retried automatically at that time.
    /// Returns `false` if `MAX_PARKED` other aggregates are already parked.
    pub(super) fn park(
        &mut self,
        message: &Message,
        attempts: Attempts,
        reason: &str,
        probe_at: Option<Instant>,
    ) -> bool {
        let stream = &message.stream;
        if self.letters.len() >= MAX_PARKED && !self.letters.contains_key(stream) {
            return false;
        }
        let mut parked = Parked {
            id: format!("{}-{}-{}", self.shard, message.position, message.place.1),
            aggregate_type: stream.aggregate_type().to_owned(),
            aggregate_id: stream.id().to_owned(),
            sequence_number: message.place.0,
            event_type: message.event_type.map(str::to_owned),
            attempts: attempts.count,
            reason: reason.chars().take(MAX_REASON_CHARS).collect(),
            parked_at: Timestamp::now(),
            is_retrying: false,
            is_provisional: probe_at.is_some(),
            position: message.position,
            resume_at: message.place,
            skip_to: message.next_place,
        };
        if let Some(probed) = self.letters.get(stream).filter(|it| it.is_probing) {
            parked.parked_at = probed.parked.parked_at;
            parked.attempts = parked.attempts.max(probed.parked.attempts + 1);
        }
        let letter = Letter {
            probe_at,
            attempts: probe_at.map(|_| attempts.parked()),
            unmapped_by: message.defect.as_ref().map(|_| message.revision),
            ..Letter::new(parked)
        };
        self.letters.insert(stream.clone(), letter);
        true
    }

    /// Starts to retry a dead letter. With `skips`, drops the failed message and delivers the aggregate's later ones.
    /// Safe to repeat.
    pub(super) fn retry(
        &mut self,
        id: &str,
        skips: bool,
        window: &mut Window,
    ) -> Result<(StreamName, Parked), Refusal> {
        let found = self.letters.iter_mut().find(|(_, it)| it.parked.id == id);
        let (stream, letter) = found.ok_or(Refusal::UnknownLetter)?;
        let parked = &mut letter.parked;
        if skips && parked.resume_at < parked.skip_to {
            if parked.is_retrying {
                return Err(Refusal::Retrying);
            }
            parked.resume_at = parked.skip_to;
        }
        if !parked.is_retrying {
            (parked.is_retrying, parked.is_provisional) = (true, false);
            if std::mem::take(&mut letter.is_probing) && window.withdraw(stream) {
                (letter.read_to, letter.has_caught_up) = (None, false);
            }
            letter.probe_at = None;
            letter.attempts = (!skips).then(Attempts::suspect);
        }
        Ok((stream.clone(), letter.parked.clone()))
    }

    /// If an operator skipped this message while its automatic retry was in flight, drops the aggregate's queue and
    /// returns `true`. Delivery resumes after the message.
    pub(super) fn drop_if_skipped(&mut self, message: &Message, window: &mut Window) -> bool {
        let letter = self.letters.get_mut(&message.stream);
        let Some(letter) = letter.filter(|it| message.next_place <= it.parked.resume_at) else {
            return false;
        };
        window.discard(&message.stream);
        (letter.read_to, letter.has_caught_up) = (None, false);
        true
    }

    /// Has each retry read its waiting messages again, if an earlier module revision has mapped them.
    pub(super) fn restart_outdated(&mut self, window: &mut Window) {
        for (stream, letter) in &mut self.letters {
            if window.replays_outdated(stream) && window.withdraw(stream) {
                (letter.read_to, letter.has_caught_up) = (None, false);
            }
        }
    }

    /// If the aggregate has a dead letter, moves its resume point past `message`, which the consumer accepted.
    pub(super) fn acknowledge(&mut self, message: &Message) {
        if let Some(letter) = self.letters.get_mut(&message.stream) {
            let parked = &mut letter.parked;
            parked.resume_at = parked.resume_at.max(message.next_place);
            (parked.is_retrying, parked.is_provisional) = (true, false);
            (letter.is_probing, letter.attempts) = (false, None);
        }
    }

    pub(super) fn next_probe(&self) -> Option<Instant> {
        self.letters.values().filter_map(|it| it.probe_at).min()
    }

    pub(super) fn start_due_probes(&mut self, now: Instant) {
        for letter in self.letters.values_mut() {
            letter.is_probing |= letter.probe_at.take_if(|at| *at <= now).is_some();
        }
    }

    /// Retries dead letters that an earlier module revision failed to map. Returns whether there were any.
    pub(super) fn probe_unmapped(&mut self, revision: u64) -> bool {
        let mut has_started = false;
        for letter in self.letters.values_mut() {
            if !letter.parked.is_retrying
                && letter.unmapped_by.take_if(|it| *it < revision).is_some()
            {
                (letter.is_probing, has_started) = (true, true);
            }
        }
        has_started
    }

    /// Advances each retry by one step. `read` is the position up to which the worker has read the feed.
    /// Returns whether any retry advanced.
    pub(super) async fn replay(
        &mut self,
        journal: &dyn Journal,
        mapper: &mut Mapper,
        window: &mut Window,
        read: u64,
    ) -> Result<bool, JournalError> {
        let mut has_worked = false;
        let mut finished = Vec::new();
        for (stream, letter) in &mut self.letters {
            // After a failover, wait until the feed reaches the failed message again.
            let is_wanted = letter.parked.is_retrying || letter.is_probing;
            let is_due = is_wanted && letter.parked.position <= read;
            let has_room = letter.has_caught_up || window.has_reserve();
            if !is_due || !has_room || window.is_replaying(stream) {
                continue;
            }
            has_worked = true;
            if letter.has_caught_up {
                finished.push(stream.clone());
                continue;
            }
            let from = (letter.parked.resume_at).max(letter.read_to.unwrap_or_default());
            letter.parked.resume_at = from;
            journal.wait_indexed(self.shard, read).await?;
            let records = journal
                .fetch_stream(self.shard, stream, from.0, REPLAY_RECORDS)
                .await?;
            letter.has_caught_up = ports::reached_end(&records, REPLAY_RECORDS);
            for record in &records {
                if record.first_position > read {
                    letter.has_caught_up = true;
                    break;
                }
                for message in mapper.messages(journal, record, from).await? {
                    if let Some(attempts) = letter.attempts.take() {
                        window.open_stream(stream, attempts);
                    }
                    window.push(message, true);
                }
                letter.read_to = Some((record.next_sequence(), 0));
            }
        }
        for stream in finished {
            self.letters.remove(&stream);
        }
        Ok(has_worked)
    }
}
