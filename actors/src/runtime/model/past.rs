//! Historical reads: histories, past states and comparisons. They replay from the journal and
//! involve no actor.
//!
//! Invariant: a read reflects everything acknowledged to any client before it began.

use std::sync::Arc;

use super::CommandModel;
use crate::api::names::StreamName;
use crate::api::request::Reservation;
use crate::api::request::{Answer, Failure, FailureKind, StateView};
use crate::format::erasure::is_erased;
use crate::modules::not_installed;
use crate::replay::fold::LoadError;
use crate::replay::history::{At, Compared, Comparison, EventForm, HistoryPage, RecordedEvent};
use crate::replay::ports::{self, JournalError};
use crate::runtime::admission::{Access, Permit};
use crate::runtime::audience::Audience;
use crate::runtime::sequencer::Reply;
use crate::runtime::shard_term::{ShardTerm, overloaded};
use crate::runtime::types::DynType;

/// The assumed size of an event, used to reserve memory for a read.
const EXPECTED_EVENT_BYTES: usize = 1024;
/// The record limit of the first read, when record sizes are unknown.
const FIRST_CHUNK: usize = 16;
/// The maximum number of records in each read after the first.
const MAX_CHUNK: usize = 256;

impl CommandModel {
    /// Reads a page of up to `limit` events, starting at `from_sequence`. The page also ends once its records reach
    /// `max_bytes`, but has at least one event if any exists. If an upcaster splits an event, all parts stay on
    /// one page, even beyond `limit`. A `limit` of 0 only checks for an erasure, and does not wait for other readers.
    ///
    /// # Errors
    /// When the aggregate is [erased](Failure::is_erased), the node is overloaded, the shard is not served here
    /// or its storage fails.
    pub fn history(
        &self,
        stream: &StreamName,
        from_sequence: u64,
        limit: usize,
        max_bytes: usize,
    ) -> impl Future<Output = Result<HistoryPage, Failure>> {
        self.history_as(stream, EventForm::Upcast, from_sequence, limit, max_bytes)
    }

    /// [`Self::history`] in either form.
    #[doc(hidden)]
    pub async fn history_as(
        &self,
        stream: &StreamName,
        form: EventForm,
        from_sequence: u64,
        limit: usize,
        max_bytes: usize,
    ) -> Result<HistoryPage, Failure> {
        let dyn_type = self.dyn_type(stream.aggregate_type(), stream)?;
        let access = Access::to_history(stream, limit);
        let (shard_term, _permit) = self
            .read_barrier(stream, access, 0, Visibility::Acknowledged)
            .await?;
        let page = self.page(
            (&**dyn_type, form),
            &shard_term,
            stream,
            from_sequence,
            limit,
            max_bytes,
        );
        self.in_turn(&dyn_type, access, page).await
    }

    async fn page(
        &self,
        (dyn_type, form): (&DynType, EventForm),
        shard_term: &ShardTerm,
        stream: &StreamName,
        from_sequence: u64,
        limit: usize,
        max_bytes: usize,
    ) -> Result<HistoryPage, Failure> {
        let _charge = self.charge(limit.saturating_mul(EXPECTED_EVENT_BYTES).min(max_bytes))?;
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
                // The requested page starts after the last event, so it cannot show whether the aggregate was erased.
                // Read the aggregate's first record to find out.
                let first = journal.fetch_stream(shard, stream, 1, 1).await;
                has_stub = first.map_err(unreadable)?.iter().any(is_erased);
            }
            still_serves(shard_term)?;
            if has_stub {
                return Err(Failure::erased(stream));
            }
            if limit == 0 {
                return Ok(page);
            }
            for record in &records {
                let full = page.events.len() >= limit || bytes >= max_bytes;
                if full && !page.events.is_empty() {
                    page.next_sequence = Some(next);
                    return Ok(page);
                }
                let read = dyn_type
                    .events(shard, record, next, form)
                    .map_err(|reason| {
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
            // Use the average event size so far to estimate how many more records fit on the page.
            let average_bytes = (bytes / page.events.len().max(1)).max(1);
            let room = max_bytes.saturating_sub(bytes) / average_bytes;
            let missing = limit.saturating_sub(page.events.len());
            chunk = room.min(missing).clamp(1, MAX_CHUNK);
            tokio::task::yield_now().await;
        }
    }

    /// The state at `at`; `None` if the aggregate did not exist then. If `at` is beyond the stream's end, returns
    /// the newest state. The result for a time in the past never changes later, because the read first waits
    /// for all commands that have been decided to commit.
    ///
    /// # Errors
    /// When the node is overloaded, the shard is not served here, its storage fails or the events
    /// cannot be folded.
    pub async fn state_at(
        &self,
        stream: &StreamName,
        at: At,
    ) -> Result<Option<StateView>, Failure> {
        self.state_for(stream, at, None).await
    }

    /// Like [`Self::state_at`], applying `present` if `audience` is set.
    #[doc(hidden)]
    pub async fn state_for(
        &self,
        stream: &StreamName,
        at: At,
        audience: Option<&Audience>,
    ) -> Result<Option<StateView>, Failure> {
        let dyn_type = self.dyn_type(stream.aggregate_type(), stream)?;
        let visibility = match at {
            At::Time(_) => Visibility::Decided,
            At::Sequence(_) => Visibility::Acknowledged,
        };
        let access = Access::to_past_of(stream);
        let (shard_term, _permit) = self.read_barrier(stream, access, 0, visibility).await?;
        let read = async {
            let found = dyn_type
                .state_at(&*self.0.services.journal, shard_term.shard(), stream, at)
                .await
                .map_err(|error| error.into_failure(stream))?;
            still_serves(&shard_term)?;
            let Some((mut view, folded)) = found else {
                return Ok(None);
            };
            view.term = shard_term.term();
            view.charge = self.charge(view.state.get().len())?;
            if let Some(audience) = audience {
                view = audience.show(&*dyn_type.rules, &folded.state, view, &self.0.services)?;
            }
            Ok(Some(view))
        };
        self.in_turn(&dyn_type, access, read).await
    }

    /// Computes two states of an aggregate to compare: either those at two sequence numbers, or the actual state
    /// and a hypothetical one. A sequence number beyond the stream's end means the newest state. Returns `None`
    /// if the aggregate does not exist.
    ///
    /// # Errors
    /// When the node is overloaded, the shard is not served here, its storage fails, the events
    /// cannot be folded, or the hypothetical events are invalid.
    pub async fn compare(
        &self,
        stream: &StreamName,
        comparison: &Comparison,
    ) -> Result<Option<Compared>, Failure> {
        let dyn_type = self.dyn_type(stream.aggregate_type(), stream)?;
        let (access, bytes) = (Access::to_past_of(stream), comparison_weight(comparison));
        let (shard_term, _permit) = self
            .read_barrier(stream, access, bytes, Visibility::Acknowledged)
            .await?;
        let (shard, term) = (shard_term.shard(), shard_term.term());
        let _slot = self.0.comparisons.acquire().await;
        let compared = dyn_type.compare(&*self.0.services.journal, shard, stream, comparison);
        let mut found = self.in_turn(&dyn_type, access, compared).await?;
        still_serves(&shard_term)?;
        if let Some(Compared { before, after, .. }) = &mut found {
            (before.term, after.term) = (term, term);
            // Reserve memory for both states at once, and attach the reservation to `after`.
            after.charge = self.charge(before.state.get().len() + after.state.get().len())?;
        }
        Ok(found)
    }

    /// Runs a client's read of the journal once there is room for it.
    async fn in_turn<T>(
        &self,
        dyn_type: &DynType,
        access: Access,
        read: impl Future<Output = T>,
    ) -> T {
        let read = std::pin::pin!(read);
        if access == Access::Lookup {
            read.await
        } else if dyn_type.rules.is_module() {
            let _slot = self.0.module_reads.acquire().await;
            self.revisions().in_reader_turns(read).await
        } else {
            let _slot = self.0.compiled_reads.acquire().await;
            read.await
        }
    }

    fn charge(&self, bytes: usize) -> Result<Option<Reservation>, Failure> {
        let services = &self.0.services;
        let charge = services.admission.charge(bytes);
        charge.map_err(|exhausted| overloaded(services, exhausted))
    }

    /// Takes a permit for a historical read. Confirms leadership, since a newer leader may have acknowledged more
    /// writes, then waits until all acknowledged records are indexed. After reading, the caller must check the
    /// returned term with [`still_serves`].
    async fn read_barrier(
        &self,
        stream: &StreamName,
        access: Access,
        bytes: usize,
        visibility: Visibility,
    ) -> Result<(Arc<ShardTerm>, Permit), Failure> {
        let (handle, shard_term) = self.serving(stream)?;
        let services = &self.0.services;
        let admit = |bytes| {
            let admitted = (services.admission).admit_with(handle.load(), access, bytes, false);
            admitted.map_err(|exhausted| overloaded(services, exhausted))
        };
        let (reply, receiver) = Reply::new(admit(0)?);
        match visibility {
            Visibility::Acknowledged => {
                shard_term
                    .sequencer()
                    .read_after(0, Answer::NotFound, reply)
            }
            Visibility::Decided => {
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
        // Take the read's permit only now that the leadership check has released its own. Holding both would
        // fail if the limit on requests in flight is 1.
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

/// Which records a historical read must see.
#[derive(Debug, Clone, Copy)]
enum Visibility {
    /// All acknowledged records.
    Acknowledged,
    /// The records of all commands that have been decided, even if not yet committed, and of any command that the
    /// aggregate is deciding now. Events get their timestamps before they commit. If a read by time did not wait
    /// for them, a later read of the same time could return more events.
    Decided,
}

/// Fails if this node stopped serving the shard during a historical read. The read may then have missed records:
/// the replica may have been discarded as damaged, and replaced by one that has not caught up yet.
fn still_serves(shard_term: &ShardTerm) -> Result<(), Failure> {
    if shard_term.sequencer().is_closed() {
        return Err(Failure::new(
            FailureKind::NoLeader,
            "the shard's leader changed while its history was being read",
        ));
    }
    Ok(())
}

/// Returns the end index of a page of about `limit` events. A stored event that is read as several events is never
/// split across pages.
fn end_of_page(events: &[RecordedEvent], limit: usize) -> usize {
    let sequence = |at: usize| events.get(at).map(|event| event.sequence_number);
    let mut end = limit;
    while end > 0 && end < events.len() && sequence(end) == sequence(end - 1) {
        end += 1;
    }
    end
}

/// How many bytes a comparison counts against the node's limit on requests in flight.
#[must_use]
pub fn comparison_weight(comparison: &Comparison) -> usize {
    match comparison {
        Comparison::Between { .. } => EXPECTED_EVENT_BYTES,
        Comparison::WhatIf(body) => body.len() + EXPECTED_EVENT_BYTES,
    }
}
