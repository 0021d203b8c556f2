//! Admits a transaction and puts it into the mailboxes of its participants.

use std::borrow::Cow;
use std::sync::Arc;

use super::{CommandModel, dropped, unanswered};
use crate::api::names::StreamName;
use crate::api::request::{Failure, FailureKind};
use crate::api::transaction::check_partition;
use crate::format::effects::transactions::command_name;
use crate::modules::not_installed;
use crate::runtime::activations::queue::ActivationPermit;
use crate::runtime::actor::{Lend, TransactionRequest};
use crate::runtime::admission::Access;
use crate::runtime::sequencer::Reply;
use crate::runtime::shard::ShardHandle;
use crate::runtime::shard_term::ShardTerm;
use crate::runtime::transaction::{TransactionAnswer, TransactionEnvelope, TransactionReply};
use crate::runtime::types::{InvalidTransaction, Prepared, Sender};

impl CommandModel {
    /// Decides a transaction if this node leads its shard in `term` (in any term for `None`). Dropping the
    /// future does not undo it.
    #[doc(hidden)]
    pub async fn transact(
        &self,
        term: Option<u64>,
        transaction: TransactionEnvelope,
    ) -> TransactionAnswer {
        let Some(name) = transaction.name().filter(|it| self.needs_module(it)) else {
            let revision = self.revisions().number();
            let (name, body) = (transaction.name(), &transaction.request.body);
            // Only effects, timers and inboxes give a transaction a home.
            let sender = match transaction.home {
                Some(_) => Sender::Program,
                None => Sender::Client,
            };
            let answer =
                match self
                    .current_types()
                    .prepare_transaction(name, body, self.layout(), sender)
                {
                    Ok(prepared) => {
                        self.run_transaction(term, transaction, prepared, None)
                            .await
                    }
                    Err(invalid) => self.refuse_transaction(invalid, revision, false),
                };
            return answer.unwrap_or_else(TransactionAnswer::Failed);
        };
        // Boxed to keep the common path's future small.
        Box::pin(self.transact_in_module(term, name, &transaction)).await
    }

    /// The aggregates that take part in a transaction, according to the code that this node has installed.
    #[doc(hidden)]
    pub async fn participants(
        &self,
        transaction: &TransactionEnvelope,
    ) -> Result<Vec<StreamName>, InvalidTransaction> {
        let (name, body) = (transaction.name(), &transaction.request.body);
        let types = self.current_types();
        let Some(name) = name.filter(|it| self.needs_module(it)) else {
            return types.participants(name, body, self.layout());
        };
        // Boxed to keep the common path's future small.
        let prepared =
            Box::pin(types.prepare_named(name, body, self.layout(), self.revisions(), false));
        Ok(prepared.await?.streams().to_vec())
    }

    /// Whether a transaction of this name is a module's, so that preparing it may block the task.
    #[doc(hidden)]
    #[must_use]
    pub fn needs_module(&self, transaction: &str) -> bool {
        self.compiled_types().transaction(transaction).is_none()
    }

    /// Runs a transaction that a module defines. Starts over after a concurrent deployment, because the same module
    /// revision must choose the participants and decide the transaction.
    async fn transact_in_module(
        &self,
        term: Option<u64>,
        name: &str,
        transaction: &TransactionEnvelope,
    ) -> TransactionAnswer {
        loop {
            let (revision, body) = (self.revisions().number(), &transaction.request.body);
            let types = self.current_types();
            // Only an effect or an inbox gives a transaction a home.
            let trims = transaction.home.is_some();
            let prepared = types
                .prepare_named(name, body, self.layout(), self.revisions(), trims)
                .await;
            let answer = match prepared {
                Ok(prepared) => {
                    self.run_transaction(term, transaction.clone(), prepared, Some(revision))
                        .await
                }
                Err(invalid) => self.refuse_transaction(invalid, revision, true),
            };
            match answer.unwrap_or_else(TransactionAnswer::Failed) {
                TransactionAnswer::Failed(failure)
                    if failure.kind == FailureKind::NotReady
                        && self.revisions().number() != revision => {}
                answer => return answer,
            }
        }
    }

    /// Answers a transaction that was found invalid under module revision `revision`. Returns `Invalid`, or a
    /// retryable failure if a newer revision might accept the transaction.
    fn refuse_transaction(
        &self,
        invalid: InvalidTransaction,
        revision: u64,
        needs_module: bool,
    ) -> Result<TransactionAnswer, Failure> {
        let lacks_name = match &invalid {
            InvalidTransaction::Failed { failure, .. } => match failure.kind {
                // The request may be valid: no JavaScript engine was free to check it.
                FailureKind::Overloaded => return Err(failure.clone()),
                FailureKind::UnknownAggregateType | FailureKind::UnknownCommand => true,
                _ => false,
            },
            _ => false,
        };
        if needs_module || lacks_name {
            let mut terms = self.0.shards.iter().filter_map(ShardHandle::serving);
            terms.try_for_each(|term| {
                term.phase.require_serving()?;
                term.check_revision()
            })?;
            if self.revisions().number() != revision {
                return Err(not_installed());
            }
        }
        self.revisions().check()?;
        Ok(TransactionAnswer::Invalid(invalid))
    }

    /// `revision` is the module revision that prepared the transaction, if any.
    async fn run_transaction(
        &self,
        term: Option<u64>,
        transaction: TransactionEnvelope,
        prepared: Prepared,
        revision: Option<u64>,
    ) -> Result<TransactionAnswer, Failure> {
        let (mut streams, mut key_participant) = (Cow::Borrowed(prepared.streams()), 0);
        if let Some(home) = &transaction.home {
            let known = streams.iter().position(|it| *it == home.stream);
            key_participant = known.unwrap_or(streams.len());
            if known.is_none() {
                streams.to_mut().push(home.stream.clone());
            }
            if let Err(invalid) = check_partition(&streams, self.layout()) {
                let number = revision.unwrap_or_default();
                return self.refuse_transaction(invalid, number, revision.is_some());
            }
        }
        let Some(home) = streams.first() else {
            return Err(Failure::new(FailureKind::Internal, "no participants"));
        };
        let (shard_term, permit) =
            self.admit_to_shard(home, term, transaction.weight(), Access::Write)?;
        if revision.is_some() {
            shard_term.check_revision()?;
        }
        let must_queue = streams.iter().any(|it| self.must_queue(&shard_term, it));
        let turns = if must_queue {
            // Boxed to keep the common path's future small.
            Box::pin(self.wait_for_turns(&shard_term, streams.to_vec())).await?
        } else {
            Vec::new()
        };
        let (mut reply, released) = Reply::new(permit);
        let mut lenders = Vec::with_capacity(streams.len());
        for stream in streams.iter() {
            let dyn_type = self.dyn_type(stream.aggregate_type(), stream)?;
            lenders.push(dyn_type.lender(&shard_term, stream, &mut reply)?);
        }
        drop(streams);
        let (reply, verdict) = TransactionReply::new(reply);
        let request = self.transaction_request(transaction, revision, key_participant);
        let messages = Lend::for_all(Arc::clone(&shard_term), request, prepared, reply);
        shard_term.request_loans(&lenders, messages);
        drop((turns, lenders));
        let released = released.await.map_err(|_| dropped(&shard_term))?;
        verdict.open(released).ok_or_else(unanswered)
    }

    /// Waits in every participant's activation queue, so that a retry with the same idempotency key cannot overtake
    /// this attempt. The queues are joined in name order, which prevents deadlocks between transactions.
    async fn wait_for_turns(
        &self,
        shard_term: &ShardTerm,
        mut streams: Vec<StreamName>,
    ) -> Result<Vec<ActivationPermit>, Failure> {
        streams.sort_unstable();
        let mut turns = Vec::with_capacity(streams.len());
        for stream in &streams {
            turns.push(self.wait_for_room(shard_term, stream).await?);
        }
        Ok(turns)
    }

    fn transaction_request(
        &self,
        transaction: TransactionEnvelope,
        revision: Option<u64>,
        key_participant: usize,
    ) -> TransactionRequest {
        let is_list = transaction.name().is_none();
        let mut request = transaction.request;
        let lasting = transaction.home.map(|it| Arc::clone(&it.lasting));
        let mut key = self.take_key(&mut request, lasting);
        key.request_digest = request.request_digest;
        // Prefix the transaction's name, so that a command with the same name and body has a different fingerprint.
        let name = command_name(&request.command);
        TransactionRequest {
            fingerprint: key.fingerprint(&name, &request.body),
            name,
            list: is_list.then_some(request.body),
            revision,
            key,
            key_participant,
            representation: request.representation,
            dry_run: request.dry_run,
            traceparent: request.traceparent,
            origin: request.origin,
        }
    }
}
