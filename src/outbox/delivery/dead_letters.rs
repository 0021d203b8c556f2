//! The parked aggregates of one subscription in one shard, and their retries.
//!
//! A retry reads the aggregate's stream up to where the worker has read the feed, and then hands the
//! aggregate back to the feed. The dead letter stays until all that it covers is acknowledged.

use std::collections::BTreeMap;

use jiff::Timestamp;
use phalanx_actors::evolution::needs_newer_build;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::{self, Journal, JournalError};

use super::window::Window;
use crate::outbox::error::Refusal;
use crate::outbox::message::{Mapper, Message};
use crate::outbox::model::{Parked, Place};

/// Parked aggregates per subscription and shard. One more pauses the subscription.
pub(super) const MAX_PARKED: usize = 100;
const MAX_REASON_CHARS: usize = 300;
/// Records that a retry reads at once.
const REPLAY_RECORDS: usize = 32;

#[derive(Debug)]
struct Letter {
    parked: Parked,
    /// Where the retry goes on once the messages in the window are acknowledged.
    read_to: Option<Place>,
    /// Whether later events come from the feed again.
    has_caught_up: bool,
}

impl Letter {
    fn new(parked: Parked) -> Self {
        Self {
            parked,
            read_to: None,
            has_caught_up: false,
        }
    }
}

#[derive(Debug)]
pub(super) struct DeadLetters {
    shard: ShardId,
    letters: BTreeMap<StreamName, Letter>,
}

impl DeadLetters {
    pub(super) fn new(shard: ShardId, stored: Vec<Parked>) -> Self {
        let letter = |mut parked: Parked| {
            // This leader may have the build that an earlier one lacked.
            parked.is_retrying |= parked.event_type.is_none() && needs_newer_build(&parked.reason);
            let stream = StreamName::new(&parked.aggregate_type, &parked.aggregate_id).ok()?;
            Some((stream, Letter::new(parked)))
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

    /// Whether the feed's records of this aggregate are passed over.
    pub(super) fn holds_back(&self, stream: &StreamName) -> bool {
        self.letters.get(stream).is_some_and(|it| !it.has_caught_up)
    }

    /// Parks an aggregate at this message; `false` if there is no room.
    pub(super) fn park(&mut self, message: &Message, attempts: u32, reason: &str) -> bool {
        let stream = &message.stream;
        if self.letters.len() >= MAX_PARKED && !self.letters.contains_key(stream) {
            return false;
        }
        let parked = Parked {
            id: format!("{}-{}-{}", self.shard, message.position, message.place.1),
            aggregate_type: stream.aggregate_type().to_owned(),
            aggregate_id: stream.id().to_owned(),
            sequence_number: message.place.0,
            event_type: message.event_type.map(str::to_owned),
            attempts,
            reason: reason.chars().take(MAX_REASON_CHARS).collect(),
            parked_at: Timestamp::now(),
            is_retrying: false,
            position: message.position,
            resume_at: message.place,
            skip_to: message.next_place,
        };
        self.letters.insert(stream.clone(), Letter::new(parked));
        true
    }

    /// Starts a retry, with or without the message that failed. Safe to repeat.
    pub(super) fn retry(&mut self, id: &str, skips: bool) -> Result<Parked, Refusal> {
        let mut letters = self.letters.values_mut().map(|letter| &mut letter.parked);
        let parked = letters.find(|parked| parked.id == id);
        let parked = parked.ok_or(Refusal::UnknownLetter)?;
        if skips && parked.resume_at < parked.skip_to {
            if parked.is_retrying {
                return Err(Refusal::Retrying);
            }
            parked.resume_at = parked.skip_to;
        }
        parked.is_retrying = true;
        Ok(parked.clone())
    }

    /// Takes each retry one step further. `read` is how far the feed has been read. Returns whether
    /// anything was done.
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
            // After a failover the feed may not have passed the failed message again yet.
            let is_due = letter.parked.is_retrying && letter.parked.position <= read;
            if !is_due || window.is_replaying(stream) {
                continue;
            }
            has_worked = true;
            if letter.has_caught_up {
                finished.push(stream.clone());
                continue;
            }
            let from = letter.read_to.unwrap_or(letter.parked.resume_at);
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
                    window.push(message, true);
                }
                letter.read_to = Some((record.first_sequence + u64::from(record.event_count), 0));
            }
        }
        for stream in finished {
            self.letters.remove(&stream);
        }
        Ok(has_worked)
    }
}
