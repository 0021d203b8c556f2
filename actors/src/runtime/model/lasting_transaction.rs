//! Runs a transaction from an effect, timer or inbox. Its [home](crate::format::effects::transactions) is the aggregate
//! that stores its idempotency key.
//!
//! The home takes part in the transaction, and aborts it if the key is already used or the timer must not
//! fire. If the transaction produces events, they are stored together with a receipt for the key.
//!
//! Any other result is sent to the home's mailbox, and handled like a command's answer:
//! - If the key already has an outcome, that outcome is returned.
//! - If the timer was replaced, the result is dropped.
//! - Otherwise the result is stored as a receipt.

use std::sync::Arc;

use super::{CommandModel, dropped, weight};
use crate::api::names::StreamName;
use crate::api::request::{Answer, CommandRequest, Failure, FailureKind, Lasting};
use crate::api::transaction::members::{InvalidTransaction, internal};
use crate::format::effects::transactions;
use crate::format::erasure::ERASED_CODE;
use crate::format::lasting::{Receipt, Refusal};
use crate::runtime::actor::Instruction;
use crate::runtime::admission::Access;
use crate::runtime::transaction::{Home, TransactionAnswer, TransactionEnvelope, summary};

impl CommandModel {
    pub(super) async fn transact_once(
        &self,
        term: Option<u64>,
        home: &StreamName,
        request: &CommandRequest,
        lasting: &Arc<Lasting>,
    ) -> Answer {
        let name = transactions::name_in(&request.command).unwrap_or_default();
        let mut transaction = TransactionEnvelope::new(CommandRequest {
            command: name.to_owned(),
            request_digest: None,
            ..request.clone()
        });
        transaction.home = Some(Arc::new(Home {
            stream: home.clone(),
            lasting: Arc::clone(lasting),
        }));
        let decided = match self.check_renamed(home, request, lasting) {
            Ok(()) => Box::pin(self.transact(term, transaction)).await,
            Err(failure) => TransactionAnswer::Failed(failure),
        };
        let answer = match decided {
            TransactionAnswer::Accepted {
                position, results, ..
            } if results.iter().any(|it| !it.events.is_empty()) => {
                return Answer::Accepted(Receipt::of_group(home).reply(position));
            }
            TransactionAnswer::Failed(failure) if failure.kind == FailureKind::OutcomeUnknown => {
                return Answer::Failed(failure);
            }
            unstored => Instruction::Answer(Box::new(as_answer(home, unstored))),
        };
        let admitted = match self
            .admit(
                home.aggregate_type(),
                home,
                term,
                weight(request),
                Access::Write,
            )
            .await
        {
            Ok(admitted) => admitted,
            Err(failure) => return Answer::Failed(failure),
        };
        let mut request = request.clone();
        let key = self.take_key(&mut request, Some(Arc::clone(lasting)));
        let (receiver, shard_term) = admitted.enter(|dyn_type, shard_term, reply| {
            dyn_type.instruct(shard_term, home, answer, request, key, reply);
        });
        receiver
            .await
            .unwrap_or_else(|_| Answer::Failed(dropped(&shard_term)))
    }

    fn check_renamed(
        &self,
        home: &StreamName,
        request: &CommandRequest,
        lasting: &Lasting,
    ) -> Result<(), Failure> {
        // An effect's idempotency key starts with the sender's type.
        if lasting.cause.is_some()
            && let Some(key) = &request.idempotency_key
            && let Some((source, _)) = key.split_once('/')
        {
            let (types, kind) = (self.compiled_types(), home.aggregate_type());
            types.check_renamed(source, kind, &request.command, &request.body)?;
        }
        Ok(())
    }
}

fn as_answer(home: &StreamName, unstored: TransactionAnswer) -> Answer {
    let rejected = |code: &str, detail: &str| Refusal::rejection(code, detail).into_answer(0);
    match unstored {
        TransactionAnswer::Accepted { position, .. } => Answer::Accepted(summary(home, position)),
        TransactionAnswer::Aborted {
            item,
            answer: Answer::Rejected { code, .. },
        } => match item {
            Some((index, _)) => rejected(&code, &format!("its command {index} was rejected")),
            None => rejected(&code, "its own rules have rejected it"),
        },
        TransactionAnswer::Aborted { answer, .. } => answer,
        // The participants shared a partition when the transaction was sent, so the code or the layout has
        // changed since.
        TransactionAnswer::Invalid(InvalidTransaction::CrossPartition(_)) => rejected(
            transactions::CROSS_PARTITION_CODE,
            "its aggregates no longer share a partition",
        ),
        TransactionAnswer::Invalid(invalid) => Answer::Failed(invalid.into_failure()),
        TransactionAnswer::KeyReused => Answer::KeyReused,
        TransactionAnswer::TooLarge { bytes, limit } => Answer::Failed(internal(format!(
            "the transaction's records have {bytes} bytes; at most {limit} fit into one log entry"
        ))),
        TransactionAnswer::Failed(failure) if failure.is_erased() => rejected(ERASED_CODE, ""),
        TransactionAnswer::Failed(failure) => Answer::Failed(failure),
    }
}
