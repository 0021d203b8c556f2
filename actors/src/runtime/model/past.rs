//! Historical reads: histories, past states and comparisons. They replay from the journal and
//! involve no actor.
//!
//! Invariant: a read reflects everything that any client was told before the read began.

use std::sync::Arc;

use super::CommandModel;
use crate::api::names::StreamName;
use crate::api::request::{Answer, Failure, FailureKind, StateView};
use crate::format::erasure::is_erased;
use crate::modules::not_installed;
use crate::replay::fold::LoadError;
use crate::replay::history::{At, Compared, Comparison, HistoryPage, RecordedEvent};
use crate::replay::ports::{self, JournalError};
use crate::runtime::admission::{Charge, Permit};
use crate::runtime::sequencer::Reply;
use crate::runtime::shard_term::{ShardTerm, overloaded};

/// What a request for the past counts for each event that it asks for.
const EXPECTED_EVENT_BYTES: usize = 1024;
/// Records of a history's first read, when nothing is known of their size.
const FIRST_CHUNK: usize = 16;
/// The most records of a later one.
const LAST_CHUNK: usize = 256;

impl CommandModel {
    /// A stream's events from `from_sequence` on: at most `limit`, and no more once their records
    /// weigh `max_bytes`, but at least one if there is one. The parts of a stored event that was split
    /// stay together, if need be beyond the limit.
    ///
    /// # Errors
    /// When the aggregate is [erased](Failure::is_erased), the node is overloaded, the shard is not served here
    /// or its storage fails.
    pub async fn history(
        &self,
        stream: &StreamName,
        from_sequence: u64,
        limit: usize,
        max_bytes: usize,
    ) -> Result<HistoryPage, Failure> {
        let erased = self.erased(stream.aggregate_type(), stream)?;
        let expected_bytes = limit.saturating_mul(EXPECTED_EVENT_BYTES).min(max_bytes);
        let (shard_term, _permit) = self.settled(stream, expected_bytes, Past::Told).await?;
        let shard = shard_term.shard();
        let journal = &self.0.services.journal;
        let unreadable = |error: JournalError| LoadError::from(error).into_failure(stream);
        let mut page = HistoryPage::default();
        let mut next = from_sequence.max(1);
        let mut bytes = 0;
        let mut chunk = FIRST_CHUNK;
        loop {
            let records =
                (journal.fetch_stream(shard, stream, next, chunk).await).map_err(unreadable)?;
            let mut has_stub = records.iter().any(is_erased);
            if records.is_empty() && bytes == 0 && next > 1 {
                // A page beyond the end shows nothing of its stream.
                let first = journal.fetch_stream(shard, stream, 1, 1).await;
                has_stub = first.map_err(unreadable)?.iter().any(is_erased);
            }
            still_serves(&shard_term)?;
            if has_stub {
                return Err(Failure::erased(stream));
            }
            for record in &records {
                let full = page.events.len() >= limit || bytes >= max_bytes;
                if full && !page.events.is_empty() {
                    page.next_sequence = Some(next);
                    return Ok(page);
                }
                let read = erased.events(shard, record, next).map_err(|reason| {
                    if !self.revisions().can_read(record) {
                        return not_installed();
                    }
                    let sequence = record.first_sequence;
                    LoadError::of_code(sequence, reason).into_failure(stream)
                })?;
                page.events.extend(read);
                bytes += record.bytes.len();
                next = record.first_sequence + u64::from(record.event_count);
                let end = end_of_page(&page.events, limit);
                if let Some(beyond) = page.events.get(end) {
                    page.next_sequence = Some(beyond.sequence_number);
                    page.events.truncate(end);
                    return Ok(page);
                }
            }
            if ports::reached_end(&records, chunk) {
                return Ok(page);
            }
            drop(records);
            // Many small records at once, few large ones.
            let usual = (bytes / page.events.len().max(1)).max(1);
            let room = max_bytes.saturating_sub(bytes) / usual;
            let missing = limit.saturating_sub(page.events.len());
            chunk = room.min(missing).clamp(1, LAST_CHUNK);
            tokio::task::yield_now().await;
        }
    }

    /// The state as it was; `None` when the aggregate did not exist then. Past the stream's end it
    /// is the newest state. What is said of a time that has passed is said for good: commands that were
    /// decided by then and are not committed yet are waited for.
    ///
    /// # Errors
    /// When the node is overloaded, the shard is not served here, its storage fails or the events
    /// cannot be folded.
    pub async fn state_at(
        &self,
        stream: &StreamName,
        at: At,
    ) -> Result<Option<StateView>, Failure> {
        let erased = self.erased(stream.aggregate_type(), stream)?;
        let past = match at {
            At::Time(_) => Past::Decided,
            At::Sequence(_) => Past::Told,
        };
        let (shard_term, _permit) = self.settled(stream, EXPECTED_EVENT_BYTES, past).await?;
        let found = erased
            .state_at(&*self.0.services.journal, shard_term.shard(), stream, at)
            .await
            .map_err(|error| error.into_failure(stream))?;
        still_serves(&shard_term)?;
        let term = shard_term.term();
        let charge = self.charge(found.as_ref().map_or(0, |view| view.state.get().len()))?;
        Ok(found.map(|view| StateView {
            term,
            charge,
            ..view
        }))
    }

    /// Two states of an aggregate: at two moments of its history (the newest ones where it ends before
    /// them), or as it is and as it would be with further events. `None` when the aggregate does not
    /// exist.
    ///
    /// # Errors
    /// When the node is overloaded, the shard is not served here, its storage fails, the events
    /// cannot be folded, or the inserted ones do not fit.
    pub async fn compare(
        &self,
        stream: &StreamName,
        comparison: &Comparison,
    ) -> Result<Option<Compared>, Failure> {
        let erased = self.erased(stream.aggregate_type(), stream)?;
        let bytes = comparison_weight(comparison);
        let (shard_term, _permit) = self.settled(stream, bytes, Past::Told).await?;
        let (shard, term) = (shard_term.shard(), shard_term.term());
        let _slot = self.0.comparisons.acquire().await;
        let mut found = erased
            .compare(&*self.0.services.journal, shard, stream, comparison)
            .await?;
        still_serves(&shard_term)?;
        if let Some(Compared { before, after, .. }) = &mut found {
            (before.term, after.term) = (term, term);
            // They travel together.
            after.charge = self.charge(before.state.get().len() + after.state.get().len())?;
        }
        Ok(found)
    }

    fn charge(&self, bytes: usize) -> Result<Option<Arc<Charge>>, Failure> {
        let services = &self.0.services;
        let charge = services.admission.charge(bytes);
        charge.map_err(|exhausted| overloaded(services, exhausted))
    }

    /// Takes a permit for reading the past. Waits until this node is known to lead the shard, or others may
    /// have answered what it does not know; then until the index shows everything that anybody was told
    /// about the shard. Gives who serves it. Whoever has read asks whether it [still does](still_serves).
    async fn settled(
        &self,
        stream: &StreamName,
        bytes: usize,
        past: Past,
    ) -> Result<(Arc<ShardTerm>, Permit), Failure> {
        let (handle, shard_term) = self.serving(stream)?;
        let services = &self.0.services;
        let admit = |bytes| {
            let admitted = services.admission.admit(handle.load(), bytes);
            admitted.map_err(|exhausted| overloaded(services, exhausted))
        };
        let (reply, receiver) = Reply::new(admit(0)?);
        match past {
            Past::Told => shard_term
                .sequencer()
                .read_after(0, Answer::NotFound, reply),
            Past::Decided => {
                shard_term.decided(stream).await;
                shard_term.sequencer().answer_after_all(reply);
            }
        }
        match receiver.await {
            Ok(Answer::Failed(failure)) => return Err(failure),
            Ok(_) => {}
            Err(_) => {
                return Err(Failure::new(
                    FailureKind::NoLeader,
                    "the shard stopped before it could answer",
                ));
            }
        }
        // The one before has been given back: with room for one request, this one is answered.
        let permit = admit(bytes)?;
        let released = shard_term.sequencer().released_position();
        services
            .journal
            .wait_indexed(handle.shard(), released)
            .await
            .map_err(|error| LoadError::from(error).into_failure(stream))?;
        Ok((shard_term, permit))
    }
}

/// What must be there when the past is read.
#[derive(Debug, Clone, Copy)]
enum Past {
    /// What anybody was told.
    Told,
    /// What was decided, the command of this stream included that is being decided now. An event has the time
    /// at which its decision began, a moment before its commit: without this, it could still come into a past
    /// that somebody was told of.
    Decided,
}

/// What was read of the past is whole only if the shard was served until then: a damaged copy is thrown
/// away once it is not, and what begins in its place is a part.
fn still_serves(shard_term: &ShardTerm) -> Result<(), Failure> {
    if shard_term.sequencer().is_closed() {
        return Err(Failure::new(
            FailureKind::NoLeader,
            "the shard's leader changed while its history was being read",
        ));
    }
    Ok(())
}

/// Where a page of about `limit` events ends: never between the parts of one stored event.
fn end_of_page(events: &[RecordedEvent], limit: usize) -> usize {
    let sequence = |at: usize| events.get(at).map(|event| event.sequence_number);
    let mut end = limit;
    while end > 0 && end < events.len() && sequence(end) == sequence(end - 1) {
        end += 1;
    }
    end
}

/// Bytes that a comparison counts for while it is in flight.
#[must_use]
pub fn comparison_weight(comparison: &Comparison) -> usize {
    match comparison {
        Comparison::Between { .. } => EXPECTED_EVENT_BYTES,
        Comparison::WhatIf(body) => body.len() + EXPECTED_EVENT_BYTES,
    }
}
