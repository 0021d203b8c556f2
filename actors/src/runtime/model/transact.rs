//! Admits a transaction and puts it into the mailboxes of its participants.

use std::sync::Arc;

use super::{CommandModel, unanswered};
use crate::api::names::StreamName;
use crate::api::request::{Failure, FailureKind};
use crate::modules::not_installed;
use crate::runtime::activation_queue::ActivationPermit;
use crate::runtime::actor::room::check_format_3_gate;
use crate::runtime::actor::{Lend, TransactionRequest};
use crate::runtime::sequencer::Reply;
use crate::runtime::shard::ShardHandle;
use crate::runtime::shard_term::ShardTerm;
use crate::runtime::transaction::{TransactionAnswer, TransactionEnvelope, TransactionReply};
use crate::runtime::types::{InvalidTransaction, Prepared};

impl CommandModel {
    /// Decides a transaction if this node leads its shard in `term` (in any term for `None`). Dropping the
    /// future does not undo it.
    #[doc(hidden)]
    pub async fn transact(
        &self,
        term: Option<u64>,
        transaction: TransactionEnvelope,
    ) -> TransactionAnswer {
        let (name, body) = (transaction.name(), &transaction.request.body);
        let revision = self.revisions().number();
        let prepared = match self
            .current_types()
            .prepare_transaction(name, body, self.shards())
        {
            Ok(prepared) => prepared,
            Err(invalid) => {
                let behind = self.check_refusal(&invalid, revision).err();
                return behind.map_or(
                    TransactionAnswer::Invalid(invalid),
                    TransactionAnswer::Failed,
                );
            }
        };
        let answer = self.run_transaction(term, transaction, prepared).await;
        answer.unwrap_or_else(TransactionAnswer::Failed)
    }

    /// Fails if a transaction may be invalid only under this revision, and the cluster has a later one.
    fn check_refusal(&self, invalid: &InvalidTransaction, revision: u64) -> Result<(), Failure> {
        if let InvalidTransaction::Failed { failure, .. } = invalid
            && matches!(
                failure.kind,
                FailureKind::UnknownAggregateType | FailureKind::UnknownCommand
            )
        {
            let mut terms = self.0.shards.iter().filter_map(ShardHandle::serving);
            terms.try_for_each(|term| term.check_revision())?;
            if self.revisions().number() != revision {
                return Err(not_installed());
            }
        }
        self.revisions().check()
    }

    async fn run_transaction(
        &self,
        term: Option<u64>,
        transaction: TransactionEnvelope,
        prepared: Prepared,
    ) -> Result<TransactionAnswer, Failure> {
        let streams = prepared.streams();
        let Some(home) = streams.first() else {
            return Err(Failure::new(FailureKind::Internal, "no participants"));
        };
        let (shard_term, permit) = self.admit_to_shard(home, term, transaction.weight())?;
        check_format_3_gate(&shard_term, "a transaction")?;
        let must_queue = streams.iter().any(|it| self.must_queue(&shard_term, it));
        let turns = if must_queue {
            // Boxed, so that the usual way stays small.
            Box::pin(self.wait_for_turns(&shard_term, streams.to_vec())).await?
        } else {
            Vec::new()
        };
        let (mut reply, released) = Reply::new(permit);
        let mut lenders = Vec::with_capacity(streams.len());
        for stream in streams {
            let erased = self.erased(stream.aggregate_type(), stream)?;
            lenders.push(erased.lender(&shard_term, stream, &mut reply)?);
        }
        let (reply, verdict) = TransactionReply::new(reply);
        let request = self.transaction_request(transaction);
        let messages = Lend::for_all(Arc::clone(&shard_term), request, prepared, reply);
        shard_term.request_loans(&lenders, messages);
        drop((turns, lenders, shard_term));
        let released = released.await.map_err(|_| unanswered())?;
        verdict.open(released).ok_or_else(unanswered)
    }

    /// Queues for every participant, so that a later attempt with the same key cannot overtake this one. In
    /// the order of their names, so that two transactions never wait for each other.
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

    fn transaction_request(&self, transaction: TransactionEnvelope) -> TransactionRequest {
        let is_list = transaction.name().is_none();
        let mut request = transaction.request;
        let mut key = self.take_key(&mut request, None);
        key.request_digest = transaction.request_digest;
        // No command has such a name, so none counts as a retry of a transaction.
        let name = format!("transaction:{}", request.command);
        TransactionRequest {
            fingerprint: key.fingerprint(&name, &request.body),
            name,
            list: is_list.then_some(request.body),
            key,
            representation: request.representation,
            dry_run: request.dry_run,
            traceparent: request.traceparent,
            origin: request.origin,
        }
    }
}
