//! Deduplicates one aggregate's commands by idempotency key.
//!
//! The newest keys are kept in memory until the journal has indexed them; older keys are looked up
//! in the journal, unless a filter rules them out.
//!
//! Invariant: results depend only on records, never on the state, so a retry is answered even when
//! the state is unreliable.

mod filter;
mod transaction;

use std::collections::VecDeque;
use std::sync::Arc;

use self::filter::KeyFilter;
pub(super) use self::transaction::Earlier;
use super::erased::tombstone_event;
use super::message::{CommandMessage, Key};
use crate::api::names::{Position, StreamName};
use crate::api::request::{Accepted, Answer, EventView, Failure, FailureKind, Origin};
use crate::format::idempotency::Fingerprint;
use crate::format::record::{FLAG_CREATED, FLAG_REPRESENTATION, Record, RecordView, hash_key};
use crate::format::{erasure, lasting};
use crate::replay::fold;
use crate::replay::rules::Rules;
use crate::runtime::metrics::CommandMetrics;
use crate::runtime::shard_term::ShardTerm;
use crate::runtime::types::decider::Decider;

/// The idempotency keys of one aggregate's answered commands.
#[derive(Default)]
pub(crate) struct Keys {
    /// Recent keys that the journal may not have indexed yet, oldest first.
    pending: VecDeque<PendingKey>,
    filter: KeyFilter,
}

/// A command whose record was handed to the sequencer.
pub(crate) struct PendingKey {
    pub(crate) hash: u128,
    /// Whether the journal indexes the key.
    pub(crate) remembered: bool,
    pub(crate) fingerprint: Fingerprint,
    /// The hash of the sender's name, from [`principal_hash`].
    pub(crate) principal: u128,
    pub(crate) request_id: Option<u64>,
    pub(crate) ticket: u64,
    pub(crate) accepted: Accepted,
    /// A transaction's results; `None` for a single command. For a transaction, `accepted` only supplies the position.
    pub(crate) results: Option<Arc<[Accepted]>>,
}

impl Keys {
    /// Remembers a key until the journal has indexed it. Call this for every record that has an idempotency key.
    /// Otherwise the Bloom filter misses the key, and a retry is treated as a new command.
    pub(crate) fn push(&mut self, key: PendingKey) {
        if key.remembered {
            self.filter.insert(key.hash);
        }
        self.pending.push_back(key);
    }

    /// Counts a request, and returns whether [`Keys::extend_filter`] should run now.
    pub(super) fn is_filter_due(&mut self, key: &Key) -> bool {
        !key.is_new && self.filter.is_page_due()
    }

    /// Adds the next page of keys from the journal's index to the Bloom filter.
    pub(super) async fn extend_filter(&mut self, term: &ShardTerm, stream: &StreamName) {
        let remembered = self.pending.iter().filter(|key| key.remembered);
        let pending: Vec<u128> = remembered.map(|key| key.hash).collect();
        self.filter.read_page(term, stream, &pending).await;
    }

    pub(super) fn filter_bytes(&self) -> usize {
        self.filter.bytes()
    }

    /// The position of the newest record that the journal may not have indexed yet; 0 if there is none.
    pub(crate) fn newest_position(&self) -> u64 {
        let newest = self.pending.back();
        newest.map_or(0, |key| key.accepted.position.number)
    }

    /// The idempotency key hashes to look up in the journal. Call before each [`Keys::answer_duplicate`].
    pub(crate) fn hashes_to_look_up(
        &mut self,
        shard_term: &ShardTerm,
        key: &Key,
    ) -> [Option<u128>; 2] {
        self.forget_indexed(shard_term);
        // Even an aggregate without events needs the lookup: it may have receipts.
        if key.is_new || self.pending.iter().any(|pending| pending.hash == key.hash) {
            return [None; 2];
        }
        let spellings = [Some(key.hash), key.other_spelling().map(|(_, hash)| hash)];
        let hashes = spellings.map(|hash| hash.filter(|hash| !self.filter.rules_out(*hash)));
        let metrics = &shard_term.services().cache.metrics;
        match hashes {
            [None, None] => metrics.key_lookups_saved.increment(1),
            _ => metrics.key_lookups.increment(1),
        }
        hashes
    }

    /// Whether the idempotency key was used. `stored` holds the journal's records under it.
    pub(super) fn contains(&self, key: &Key, stored: &[Record]) -> bool {
        let is_pending = |hash| self.pending.iter().any(|pending| pending.hash == hash);
        !stored.is_empty()
            || is_pending(key.hash)
            || key
                .other_spelling()
                .is_some_and(|(_, hash)| is_pending(hash))
    }

    /// If the command's idempotency key was used before, answers the command and returns `None`. Otherwise
    /// returns the command for the caller to handle. `stored` holds the journal's records under the key.
    pub(crate) fn answer_duplicate(
        &self,
        rules: &dyn Decider,
        stream: &StreamName,
        shard_term: &ShardTerm,
        metrics: &CommandMetrics,
        message: Box<CommandMessage>,
        stored: &[Record],
    ) -> Option<Box<CommandMessage>> {
        match self.earlier_reply(rules, stream, shard_term, &message, stored) {
            Ok(None) => return Some(message),
            Ok(Some((ticket, answer))) => {
                metrics.replayed.increment(1);
                let sequencer = shard_term.sequencer();
                let answer = match answer {
                    Answer::Accepted(reply) if message.key.lasting.is_none() => {
                        lasting::open_receipt(reply)
                    }
                    answer => answer,
                };
                if message.dry_run {
                    sequencer.read_after(ticket, answer, message.reply);
                } else {
                    sequencer.answer_after(ticket, answer, message.reply);
                }
            }
            Err(failure) => message.reply.fail(failure),
        }
        None
    }

    /// Returns the reply to an earlier command with this idempotency key. The `u64` is the sequencer's ticket for the
    /// append that must commit before the reply is sent.
    pub(super) fn earlier_reply(
        &self,
        rules: &dyn Decider,
        stream: &StreamName,
        shard_term: &ShardTerm,
        message: &CommandMessage,
        stored: &[Record],
    ) -> Result<Option<(u64, Answer)>, Failure> {
        if self.pending.is_empty() && stored.is_empty() {
            return Ok(None);
        }
        let key = &message.key;
        let earlier = self.reply_under(
            rules,
            (&key.text, key.hash),
            stream,
            shard_term,
            message,
            stored,
        )?;
        if earlier.is_some() {
            return Ok(earlier);
        }
        match key.other_spelling() {
            Some((text, hash)) => {
                self.reply_under(rules, (&text, hash), stream, shard_term, message, stored)
            }
            None => Ok(None),
        }
    }

    /// Like [`Self::earlier_reply`], but checks only one spelling of the key, quoted or unquoted.
    fn reply_under(
        &self,
        rules: &dyn Decider,
        (text, hash): (&str, u128),
        stream: &StreamName,
        shard_term: &ShardTerm,
        message: &CommandMessage,
        stored: &[Record],
    ) -> Result<Option<(u64, Answer)>, Failure> {
        let key = &message.key;
        if let Some(pending) = self.pending.iter().find(|pending| pending.hash == hash) {
            let answer = if is_retry(shard_term, message, &pending.fingerprint, pending.principal) {
                Answer::Accepted(Accepted {
                    replayed: key.replays(pending.request_id),
                    ..pending.accepted.clone()
                })
            } else {
                reuse(message, &pending.fingerprint)
            };
            return Ok(Some((pending.ticket, answer)));
        }
        let Some(record) = stored.iter().find(|record| record.key_hash == hash) else {
            return Ok(None);
        };
        let answer =
            fold::guarded(|| replay_answer(rules, stream, shard_term, record, text, message))
                .map_err(|reason| Failure::new(FailureKind::Internal, reason))?;
        Ok(answer.map(|answer| (0, answer)))
    }

    /// Drops the keys that the journal has indexed.
    fn forget_indexed(&mut self, shard_term: &ShardTerm) {
        let Some(oldest) = self.pending.front() else {
            return;
        };
        let journal = &shard_term.services().journal;
        let indexed = journal.indexed_position(shard_term.shard());
        if oldest.accepted.position.number > indexed {
            return;
        }
        let gone = self
            .pending
            .partition_point(|key| key.accepted.position.number <= indexed);
        self.pending.drain(..gone);
    }
}

/// Hashes the name of a command's sender, so that senders can be compared without keeping their names.
/// Returns 0 for an anonymous sender.
pub(super) fn principal_hash(principal: &str) -> u128 {
    if principal.is_empty() {
        0
    } else {
        hash_key(principal)
    }
}

/// Whether `message` is a retry that may get the stored reply. `fingerprint` and `principal` belong to the
/// earlier command with the same idempotency key.
fn is_retry(
    term: &ShardTerm,
    message: &CommandMessage,
    fingerprint: &Fingerprint,
    principal: u128,
) -> bool {
    if message.key.is_of_effect() || message.key.is_target_erased {
        return true;
    }
    if message.key.event_checksum().is_some() {
        return fingerprint.has_command_of(&message.fingerprint);
    }
    !is_reply_withheld(term, &message.key, message.origin.as_deref(), principal)
        && fingerprint.matches(&message.fingerprint)
}

/// The answer to a command that is no retry of the one with `fingerprint`, but has its idempotency key.
fn reuse(message: &CommandMessage, fingerprint: &Fingerprint) -> Answer {
    match message.key.event_checksum().is_some() && fingerprint.has_event_of(&message.fingerprint) {
        true => lasting::Refusal::rejection(lasting::REMAPPED_CODE, "").into_answer(0),
        false => Answer::KeyReused,
    }
}

/// Whether a reply that was stored for `principal` must be withheld from the current sender, `origin`.
fn is_reply_withheld(
    term: &ShardTerm,
    key: &Key,
    origin: Option<&Origin>,
    principal: u128,
) -> bool {
    let sender = origin.and_then(|origin| origin.principal.as_deref());
    // If the request has a digest, always restrict the stored reply to its original sender. Such requests come from an
    // application that embeds the node, and it may do its own authentication.
    let is_restricted = term.services().restricts_replays() || key.request_digest.is_some();
    // Commands from before authentication was enabled have no principal, and must stay retryable.
    is_restricted && principal != 0 && principal != principal_hash(sender.unwrap_or_default())
}

/// Renders the stored reply of a record; `None` when another key happens to have the same hash.
fn replay_answer(
    rules: &dyn Decider,
    stream: &StreamName,
    shard_term: &ShardTerm,
    record: &Record,
    key: &str,
    message: &CommandMessage,
) -> Result<Option<Answer>, String> {
    let view = RecordView::open(&record.bytes).map_err(|error| error.to_string())?;
    if view.head.key != key {
        return Ok(None);
    }
    let fingerprint = view.fingerprint().map_err(|error| error.to_string())?;
    let metadata = view.metadata().map_err(|error| error.to_string())?;
    let principal = principal_hash(metadata.principal);
    if !is_retry(shard_term, message, &fingerprint, principal) {
        return Ok(Some(reuse(message, &fingerprint)));
    }
    let stored_by = view.request_id().map_err(|error| error.to_string())?;
    let position = Position {
        shard: shard_term.shard(),
        number: record.last_position(),
    };
    if record.stream != *stream {
        let section = view.effects().map_err(|error| error.to_string())?;
        let receipt = section
            .receipt
            .ok_or("the idempotency key points to a record of another aggregate")?;
        return Ok(Some(Answer::Accepted(Accepted {
            replayed: message.key.replays(stored_by),
            ..receipt.reply(position)
        })));
    }
    let representation = view.head.flags & FLAG_REPRESENTATION != 0;
    let events = if erasure::is_tombstone(record) {
        vec![tombstone_event(record.first_sequence)]
    } else if erasure::is_stub(record) || rules.name() != stream.aggregate_type() {
        nameless_views(record)
    } else {
        stored_views(rules, &view, representation)?
    };
    Ok(Some(Answer::Accepted(Accepted {
        stream: stream.clone(),
        sequence_number: record.first_sequence + u64::from(record.event_count) - 1,
        position,
        created: view.head.flags & FLAG_CREATED != 0,
        replayed: message.key.replays(stored_by),
        events: events.into(),
    })))
}

/// Placeholder events for a redacted record or an unregistered type.
fn nameless_views(record: &Record) -> Vec<EventView> {
    let view = |index| nameless_view(record.first_sequence + u64::from(index));
    (0..record.event_count).map(view).collect()
}

pub(super) fn nameless_view(sequence_number: u64) -> EventView {
    EventView {
        event_type: "unknown".into(),
        sequence_number,
        data: None,
    }
}

/// A stored record's events as in the original reply, without upcasting.
pub(crate) fn stored_views(
    rules: &dyn Rules,
    view: &RecordView<'_>,
    representation: bool,
) -> Result<Vec<EventView>, String> {
    (view.head.first_sequence..)
        .zip(view.events())
        .map(|(sequence_number, stored)| {
            let stored = stored.map_err(|error| error.to_string())?;
            let (event_type, data) = if representation {
                let (event_type, data) = rules.as_stored(&stored)?;
                (event_type, Some(data))
            } else {
                let known = rules.identify(&stored);
                (known.ok_or("an event has an unknown type")?.0, None)
            };
            Ok(EventView {
                event_type: event_type.into(),
                sequence_number,
                data,
            })
        })
        .collect()
}
