//! Routes commands and transactions. Both take the same code path, which assigns the idempotency key, request id and
//! term.

use std::time::Duration;

use phalanx_actors::CommandModel;
use phalanx_actors::metadata;
use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Answer, CommandRequest, Failure, FailureKind, Precondition};
use phalanx_actors::runtime::transaction::{TransactionAnswer, TransactionEnvelope};
use phalanx_actors::runtime::types::InvalidTransaction;
use phalanx_base::telemetry::trace::SpanKind;
use serde::Serialize;
use tokio::task::JoinSet;

use super::calls::internal;
use super::forwarding::{ForwardingAttempts, Span};
use super::{Router, expect_answer, failed, is_not_served_here, spans, wrong_response_type};
use crate::protocol::{OperationRef, OperationResult, Reply};

/// A request that may store events.
#[derive(Debug, Clone)]
pub(super) enum Write {
    Command(CommandRequest),
    Transaction(TransactionEnvelope),
}

impl Write {
    pub(super) fn request(&self) -> &CommandRequest {
        match self {
            Self::Command(command) => command,
            Self::Transaction(transaction) => &transaction.request,
        }
    }

    pub(super) fn request_mut(&mut self) -> &mut CommandRequest {
        match self {
            Self::Command(command) => command,
            Self::Transaction(transaction) => &mut transaction.request,
        }
    }

    fn operation(&self) -> OperationRef<'_> {
        match self {
            Self::Command(command) => OperationRef::Command(command),
            Self::Transaction(transaction) => OperationRef::Transaction(transaction),
        }
    }

    /// Ties the attempts of one request together: generates an idempotency key, or a request id if the client
    /// sent a key.
    fn identify(&mut self, model: &CommandModel) {
        let request = self.request_mut();
        if request.idempotency_key.is_some() {
            request.request_id = Some(model.generate_request_id());
        } else if !request.dry_run {
            request.idempotency_key = Some(model.generate_key());
            request.key_is_new = true;
        }
    }
}

/// Builds the request for a command of a hidden aggregate. `command` must be an enum variant with named fields.
pub fn command_request(command: &impl Serialize) -> Result<CommandRequest, Failure> {
    let tagged = serde_json::to_value(command).map_err(internal)?;
    let variant = tagged.as_object().and_then(|all| all.iter().next());
    let (name, fields) = variant
        .ok_or_else(|| internal("the command did not serialize as an enum variant with fields"))?;
    Ok(CommandRequest::new(name, fields.to_string()))
}

impl Router {
    /// Submits a command of a hidden aggregate.
    #[doc(hidden)]
    pub async fn send(
        &self,
        stream: &StreamName,
        command: &impl Serialize,
        precondition: Precondition,
        within: Duration,
    ) -> Result<Answer, Failure> {
        let mut command = command_request(command)?;
        command.precondition = precondition;
        Box::pin(self.submit(stream, &command, within)).await
    }

    /// Runs a command on its shard's leader, with the timeout `within`. Dropping the future does not undo the
    /// command.
    #[doc(hidden)]
    pub async fn submit(
        &self,
        stream: &StreamName,
        command: &CommandRequest,
        within: Duration,
    ) -> Result<Answer, Failure> {
        self.check_metadata(command)?;
        let write = Write::Command(command.clone());
        let result = self.write(stream, write, within).await;
        let result = result.and_then(expect_answer);
        result.map_err(|error| unknown_if_key_unchecked(error, command))
    }

    /// [`Self::submit`] for a transaction, routed to its first participant's shard. `Ok` never holds
    /// [`TransactionAnswer::Failed`].
    #[doc(hidden)]
    pub async fn transact(
        &self,
        transaction: &TransactionEnvelope,
        within: Duration,
    ) -> Result<TransactionAnswer, Failure> {
        let (name, request) = (transaction.name(), &transaction.request);
        self.check_metadata(request)?;
        // Without peers or tracing, skip finding the participants. The model validates them anyway.
        if name.is_some() && self.0.cluster.is_none() && self.tracer().is_none() {
            return match Box::pin(self.0.model.transact(None, transaction.clone())).await {
                TransactionAnswer::Failed(failure) => {
                    Err(unknown_if_key_unchecked(failure, request))
                }
                answer => Ok(answer),
            };
        }
        let participants = match self.0.model.participants(transaction).await {
            Ok(participants) => participants,
            Err(invalid) => return Ok(TransactionAnswer::Invalid(invalid)),
        };
        let Some(first) = participants.first() else {
            let detail = "the transaction has no participant";
            return Err(Failure::new(FailureKind::Internal, detail));
        };
        let write = Write::Transaction(transaction.clone());
        match Box::pin(self.write(first, write, within)).await {
            Ok(Reply::Transaction(answer)) => Ok(*answer),
            Ok(_) => Err(unknown_if_key_unchecked(wrong_response_type(), request)),
            Err(error) => Err(unknown_if_key_unchecked(error, request)),
        }
    }

    /// The aggregates that take part in a transaction.
    #[doc(hidden)]
    pub async fn participants(
        &self,
        transaction: &TransactionEnvelope,
    ) -> Result<Vec<StreamName>, InvalidTransaction> {
        self.0.model.participants(transaction).await
    }

    /// Refuses metadata while a member may run the last release, which can neither receive nor show it.
    fn check_metadata(&self, request: &CommandRequest) -> Result<(), Failure> {
        match request.metadata().is_empty() {
            true => Ok(()),
            false => self.require_format(metadata::FORMAT, "a command with metadata"),
        }
    }

    async fn write(
        &self,
        stream: &StreamName,
        mut write: Write,
        within: Duration,
    ) -> OperationResult {
        let model = &self.0.model;
        let Some(cluster) = &self.0.cluster else {
            return self.commit(SpanKind::Internal, None, stream, write).await;
        };
        let span = Span::from_now(within);
        let has_own_key = write.request().idempotency_key.is_some();
        write.identify(model);
        let shard = stream.shard_in(model.layout());
        let mut unknown_in = None;
        if let Some(term) = model.serving_term(shard)
            && cluster.is_here(model.node_id(), shard, write.operation().stores())
        {
            let sent = self.commit(SpanKind::Internal, Some(term), stream, write.clone());
            let result = sent.await;
            match failed(&result) {
                Some(FailureKind::OutcomeUnknown) => unknown_in = Some(term),
                // Nothing was stored, and another node may lead the shard soon.
                Some(kind) if is_not_served_here(kind) => {}
                Some(_) | None => return result,
            }
        }
        write.request_mut().key_is_new = false;
        let forward = self.start_span("forward", SpanKind::Client, stream, &mut write);
        let operation = write.operation();
        let mut attempts = ForwardingAttempts::new(self, cluster, stream, operation, span);
        if let Some(term) = unknown_in {
            attempts = attempts.after(term);
        }
        let may_be_stored = unknown_in.is_some();
        let (mut result, node) = self.follow(attempts, operation, may_be_stored).await;
        spans::end_forward(forward, &result, node);
        // If the key was generated here, a reply marked `replayed` repeats an earlier attempt of this same request.
        // To the client, it is the first reply.
        if !has_own_key && let Ok(reply) = &mut result {
            mark_as_original(reply);
        }
        result
    }

    /// Runs the write on this node. If `term` is given, the write takes effect only in that term. The span lasts
    /// until the reply is released, which for stored events is when a quorum has synced them.
    pub(super) async fn commit(
        &self,
        kind: SpanKind,
        term: Option<u64>,
        stream: &StreamName,
        mut write: Write,
    ) -> OperationResult {
        let is_forwarded = kind == SpanKind::Server;
        let span = self.start_span("commit", kind, stream, &mut write);
        let model = &self.0.model;
        let result = match write {
            Write::Command(command) => {
                let answer = model.submit(term, stream.clone(), command).await;
                answer.into_result().map(Reply::Answer)
            }
            // Boxed to keep a command's future small.
            Write::Transaction(transaction) => {
                match Box::pin(transact(model, is_forwarded, term, transaction)).await {
                    TransactionAnswer::Failed(failure) => Err(failure),
                    answer => Ok(Reply::Transaction(Box::new(answer))),
                }
            }
        };
        if let Some(mut span) = span {
            spans::record(&mut span, &result);
        }
        result
    }
}

/// Runs a transaction. A module's blocks its task while an engine names the participants. So a forwarded one gets a
/// task of its own, because that of its connection must answer keepalive pings and other calls.
async fn transact(
    model: &CommandModel,
    is_forwarded: bool,
    term: Option<u64>,
    transaction: TransactionEnvelope,
) -> TransactionAnswer {
    if !is_forwarded || !transaction.name().is_some_and(|it| model.needs_module(it)) {
        return model.transact(term, transaction).await;
    }
    // Dropping the set aborts the task.
    let (mut task, model) = (JoinSet::new(), model.clone());
    task.spawn(async move { model.transact(term, transaction).await });
    match task.join_next().await {
        Some(Ok(answer)) => answer,
        Some(Err(_)) | None => {
            let detail = "the transaction's task ended without an answer";
            TransactionAnswer::Failed(Failure::new(FailureKind::OutcomeUnknown, detail))
        }
    }
}

/// Reports an internal failure as "outcome unknown" if the idempotency key may not have been looked up. A client
/// that was told "not applied" could repeat a stored command under a new key.
fn unknown_if_key_unchecked(failure: Failure, request: &CommandRequest) -> Failure {
    let may_be_known = request.idempotency_key.is_some() && !request.dry_run;
    // A failure with a `pointer` is about an event that `decide` returned. The idempotency key is looked up
    // before that, so the outcome is known.
    if failure.kind != FailureKind::Internal || failure.pointer.is_some() || !may_be_known {
        return failure;
    }
    let detail = format!(
        "{failure}; it is unknown whether an earlier command with this idempotency key was stored"
    );
    Failure::new(FailureKind::OutcomeUnknown, detail)
}

fn mark_as_original(reply: &mut Reply) {
    if let Reply::Transaction(answer) = reply
        && let TransactionAnswer::Accepted { replayed, .. } = &mut **answer
    {
        *replayed = false;
    }
    for accepted in reply.results_mut().unwrap_or_default() {
        accepted.replayed = false;
    }
}

/// Whether a leader has looked up the idempotency key and decided to store nothing, so that another attempt could
/// still take effect. Excludes `KeyReused`, which proves that no attempt can.
pub(super) fn stores_nothing(result: &OperationResult) -> bool {
    match result {
        Ok(Reply::Answer(Answer::Rejected { .. } | Answer::SequenceMismatch { .. })) => true,
        Ok(Reply::Answer(Answer::Accepted(accepted))) => accepted.events.is_empty(),
        Ok(Reply::Transaction(answer)) => match &**answer {
            TransactionAnswer::Aborted { .. } | TransactionAnswer::TooLarge { .. } => true,
            TransactionAnswer::Accepted { results, .. } => {
                results.iter().all(|result| result.events.is_empty())
            }
            _ => false,
        },
        Ok(Reply::Answer(_) | Reply::History(_) | Reply::Compared(_) | Reply::NotHere { .. }) => {
            false
        }
        Err(error) => error.kind == FailureKind::StorageFull,
    }
}
