//! Stores a [refusal](crate::format::lasting::Refusal::command) for an aggregate that has no usable state.
//!
//! The refusal passes through the aggregate's mailbox, so it cannot race with a command that has the same idempotency
//! key. Whichever arrives second gets the outcome of the first.

use super::keys::{Keys, PendingKey, principal_hash};
use super::message::{CommandMessage, Instruction};
use super::quarantined;
use super::request::{Request, circumstances, receipt_record};
use crate::api::names::{Position, StreamName};
use crate::api::request::Answer;
use crate::format::lasting::Receipt;
use crate::runtime::sequencer::Reply;
use crate::runtime::shard_term::ShardTerm;

/// Answers a new command for a quarantined aggregate. `ticket` is the number that the sequencer gave the aggregate's
/// newest record.
pub(super) fn store_or_fail(
    stream: &StreamName,
    term: &ShardTerm,
    (reason, keys, ticket): (&str, &mut Keys, &mut u64),
    message: CommandMessage,
) {
    let sequencer = term.sequencer();
    let receipt = match &message.command {
        Instruction::Answer(answer) if message.key.lasting.is_some() && !message.dry_run => {
            Receipt::of(stream, 0, answer)
        }
        _ => None,
    };
    let Some(receipt) = receipt else {
        // Confirm leadership before failing: a newer leader may have stored the command, or have a usable state.
        return sequencer.answer_after(*ticket, quarantined(reason), message.reply);
    };
    let origin = message.origin.as_deref();
    let request = Request {
        name: &message.name,
        key: &message.key,
        fingerprint: message.fingerprint,
        representation: false,
        dry_run: false,
        traceparent: message.traceparent.as_deref().unwrap_or_default(),
        circumstances: origin.map(circumstances).unwrap_or_default(),
        group_time_us: None,
    };
    store_receipt(term, (keys, ticket), &request, receipt, message.reply);
}

/// Appends a receipt (a record of an outcome without events), and remembers its idempotency key. Sets `ticket` to the
/// number that the sequencer gave the record.
pub(super) fn store_receipt(
    term: &ShardTerm,
    (keys, ticket): (&mut Keys, &mut u64),
    request: &Request<'_>,
    receipt: Receipt,
    reply: Reply,
) {
    let sequencer = term.sequencer();
    let accepted = receipt.reply(Position {
        shard: term.shard(),
        number: 0,
    });
    let record = match receipt_record(term, request, receipt) {
        Ok(record) => record,
        Err(failure) => return sequencer.answer_after(*ticket, Answer::Failed(failure), reply),
    };
    if let Some((appended, accepted)) = sequencer.append(record, accepted, reply) {
        *ticket = appended.number;
        keys.push(PendingKey {
            hash: request.key.hash,
            remembered: request.key.remembered,
            fingerprint: request.fingerprint,
            principal: principal_hash(request.circumstances.principal),
            request_id: request.key.request_id,
            ticket: appended.number,
            accepted,
            results: None,
        });
    }
}
