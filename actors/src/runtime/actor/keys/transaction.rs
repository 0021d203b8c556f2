//! Finds a retried transaction's stored reply among one participant's idempotency keys.

use std::sync::Arc;

use super::{Keys, is_reply_withheld, nameless_views, principal_hash};
use crate::api::names::{Position, StreamName};
use crate::api::request::{Accepted, Failure, FailureKind};
use crate::format::codec::CodecError;
use crate::format::group;
use crate::format::idempotency::Fingerprint;
use crate::format::record::{FLAG_CREATED, FLAG_REPRESENTATION, Record, RecordView};
use crate::replay::fold::{LoadError, check_not_erased};
use crate::runtime::actor::lending::TransactionRequest;
use crate::runtime::shard_term::ShardTerm;
use crate::runtime::transaction::{summary, without_events};
use crate::runtime::types::is_reordered;

/// The summary and the results of an accepted transaction.
type StoredReply = (Accepted, Arc<[Accepted]>);

/// An earlier use of a transaction's idempotency key.
pub(in crate::runtime::actor) struct Earlier {
    /// The sequencer ticket of the earlier request's last record; 0 if that record was read from the journal.
    pub(in crate::runtime::actor) ticket: u64,
    /// The stored reply. `None` if the earlier request was different, so that this one is not a retry.
    pub(in crate::runtime::actor) reply: Option<StoredReply>,
    /// Whether the earlier request had the same sender and the same items, but in a different order.
    pub(in crate::runtime::actor) is_reordered: bool,
}

impl Keys {
    /// Finds an earlier use of the transaction's idempotency key. `stored` holds the journal's records under that key.
    pub(in crate::runtime::actor) async fn earlier_transaction(
        &self,
        home: &StreamName,
        term: &ShardTerm,
        request: &TransactionRequest,
        stored: &[Record],
    ) -> Result<Option<Earlier>, Failure> {
        if self.pending.is_empty() && stored.is_empty() {
            return Ok(None);
        }
        let key = &request.key;
        let other = key.other_spelling();
        let spellings = [
            Some((key.text.as_str(), key.hash)),
            other.as_ref().map(|(text, hash)| (text.as_str(), *hash)),
        ];
        for spelling in spellings {
            let Some((text, hash)) = spelling else {
                continue;
            };
            if let Some(earlier) = self.pending_transaction(term, request, hash) {
                return Ok(Some(earlier));
            }
            let Some(record) = stored.iter().find(|record| record.key_hash == hash) else {
                continue;
            };
            let view = RecordView::open(&record.bytes).map_err(unreadable)?;
            // Guard against a hash collision.
            if view.head.key == text {
                let reply = stored_reply(home, term, request, &view).await?;
                let is_reordered =
                    reply.is_none() && reorders_stored(term, request, &view).map_err(unreadable)?;
                return Ok(Some(Earlier {
                    ticket: 0,
                    reply,
                    is_reordered,
                }));
            }
        }
        Ok(None)
    }

    fn pending_transaction(
        &self,
        term: &ShardTerm,
        request: &TransactionRequest,
        hash: u128,
    ) -> Option<Earlier> {
        let pending = self.pending.iter().find(|pending| pending.hash == hash)?;
        let repeats = is_retry(term, request, &pending.fingerprint, pending.principal);
        let summary = Accepted {
            replayed: request.key.replays(pending.request_id),
            ..pending.accepted.clone()
        };
        let results = pending.results.clone().filter(|_| repeats);
        let is_reordered = !repeats
            && pending.results.as_ref().is_some_and(|results| {
                let streams: Vec<_> = results.iter().map(|result| &result.stream).collect();
                reorders(
                    term,
                    request,
                    &streams,
                    &pending.fingerprint,
                    pending.principal,
                )
            });
        Some(Earlier {
            is_reordered,
            ticket: pending.ticket,
            reply: results.map(|results| (summary, results)),
        })
    }
}

fn is_retry(
    term: &ShardTerm,
    request: &TransactionRequest,
    fingerprint: &Fingerprint,
    principal: u128,
) -> bool {
    !is_reply_withheld(term, &request.key, request.origin.as_deref(), principal)
        && fingerprint.matches(&request.fingerprint)
}

/// Whether the request has the same sender and commands as an earlier one, but in a different order. `streams` are the
/// targets of the earlier request.
fn reorders(
    term: &ShardTerm,
    request: &TransactionRequest,
    streams: &[&StreamName],
    fingerprint: &Fingerprint,
    principal: u128,
) -> bool {
    let list = request.list.as_deref();
    !is_reply_withheld(term, &request.key, request.origin.as_deref(), principal)
        && list.is_some_and(|body| is_reordered(&request.name, body, streams, fingerprint))
}

fn reorders_stored(
    term: &ShardTerm,
    request: &TransactionRequest,
    earlier: &RecordView<'_>,
) -> Result<bool, CodecError> {
    if earlier.head.command != request.name {
        return Ok(false);
    }
    let (participants, items) = group::items(earlier)?;
    let streams = items
        .iter()
        .filter_map(|it| participants.get(it.participant));
    let streams: Vec<_> = streams.collect();
    let principal = principal_hash(earlier.metadata()?.principal);
    let fingerprint = earlier.fingerprint()?;
    Ok(reorders(term, request, &streams, &fingerprint, principal))
}

/// Rebuilds the reply from the transaction's records; `None` if `header` belongs to a different request.
async fn stored_reply(
    home: &StreamName,
    term: &ShardTerm,
    request: &TransactionRequest,
    header: &RecordView<'_>,
) -> Result<Option<StoredReply>, Failure> {
    // An empty command name means that a participant was erased and the header's fingerprint was purged. A
    // retry usually includes the erased participant, and fails for that reason before it gets here. But a retry
    // identified by a request digest may have different participants.
    if header.head.command.is_empty() && request.key.request_digest.is_some() {
        let detail = "this idempotency key was used by a transaction in which an aggregate has since been erased";
        return Err(Failure::new(Failure::erased(home).kind, detail));
    }
    let fingerprint = header.fingerprint().map_err(unreadable)?;
    let principal = principal_hash(header.metadata().map_err(unreadable)?.principal);
    if !is_retry(term, request, &fingerprint, principal) {
        return Ok(None);
    }
    let (participants, items) = group::items(header).map_err(unreadable)?;
    let mut position = Position {
        shard: term.shard(),
        number: header.first_position,
    };
    let mut results = Vec::with_capacity(items.len());
    for item in &items {
        let Some(stream) = participants.get(item.participant) else {
            return Err(unreadable(CodecError::decoding(
                "an item of the stored transaction refers to an unknown participant",
            )));
        };
        let mut result = without_events(stream, item.sequence_number, position);
        if item.event_count > 0 {
            let record = fetch_member(term, stream, item.sequence_number).await?;
            position.number = record.last_position();
            render_events(term, &record, &mut result)?;
        }
        results.push(result);
    }
    let stored_by = header.request_id().map_err(unreadable)?;
    let summary = Accepted {
        replayed: request.key.replays(stored_by),
        ..summary(home, position)
    };
    Ok(Some((summary, results.into())))
}

/// Fetches the record of `stream` that contains event `sequence`, which a transaction wrote. All records of a
/// transaction are indexed atomically, so once its header record has been found, this one must exist too.
async fn fetch_member(
    term: &ShardTerm,
    stream: &StreamName,
    sequence: u64,
) -> Result<Record, Failure> {
    let journal = &term.services().journal;
    let found = journal
        .fetch_stream(term.shard(), stream, sequence, 1)
        .await;
    let found = found.map_err(|error| LoadError::from(error).into_failure(stream))?;
    found.into_iter().next().ok_or_else(|| {
        let detail = format!("event {sequence} of {stream} is missing from a stored transaction");
        Failure::new(FailureKind::Internal, detail)
    })
}

fn render_events(term: &ShardTerm, record: &Record, result: &mut Accepted) -> Result<(), Failure> {
    check_not_erased(record).map_err(|error| error.into_failure(&record.stream))?;
    let view = RecordView::open(&record.bytes).map_err(unreadable)?;
    let types = term.services().types();
    let kind = record.stream.aggregate_type();
    let events = match types.as_ref().and_then(|types| types.dyn_type(kind)) {
        Some(erased) => erased.replayed_events(&view, record.flags & FLAG_REPRESENTATION != 0)?,
        None => nameless_views(record),
    };
    result.created = record.flags & FLAG_CREATED != 0;
    result.events = events.into();
    Ok(())
}

fn unreadable(error: CodecError) -> Failure {
    Failure::new(FailureKind::Internal, error.to_string())
}
