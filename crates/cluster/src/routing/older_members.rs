//! Keeps the text of a failure in the application's code from members of older releases.
//!
//! The node that answers a client decides who reads such a text. An older one would pass it on, and relies on the leader
//! to withhold what may quote a state that `present` hides.

use phalanx_actors::evolution::needs_newer_build;
use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Answer, Failure, FailureKind};
use phalanx_actors::runtime::transaction::TransactionAnswer;
use phalanx_net::handshake::PROTOCOL_WITH_PRIVATE_FAILURES;

use super::{Cluster, Router};
use crate::protocol::{OperationResult, Reply, RequestError};

const WITHHELD: &str = "the application's code failed; see the leader's or the module's log";

impl Router {
    /// Considers all members and all types, because a request may be relayed, and may be a transaction.
    pub(super) fn withhold_from_older(
        &self,
        cluster: &Cluster,
        stream: &StreamName,
        result: &mut OperationResult,
    ) {
        let detail = match result {
            Err(RequestError::ModuleFailed { detail }) => detail,
            Err(RequestError::Plain(failure)) | Ok(Reply::Answer(Answer::Failed(failure)))
                if is_of_code(failure) =>
            {
                &mut failure.detail
            }
            Ok(Reply::Transaction(answer)) => match &mut **answer {
                TransactionAnswer::Aborted {
                    answer: Answer::Failed(failure),
                    ..
                } if is_of_code(failure) => &mut failure.detail,
                _ => return,
            },
            _ => return,
        };
        let is_older = |peer| {
            let protocol = cluster.peers.last_protocol(peer);
            protocol.is_some_and(|it| it < PROTOCOL_WITH_PRIVATE_FAILURES)
        };
        let types = self.current_types();
        if !types.presents_any() || !cluster.peers.peers().into_iter().any(is_older) {
            return;
        }
        let reason = types.loggable(stream.aggregate_type(), detail);
        phalanx_base::error!(%stream, reason, "a forwarded request failed");
        *detail = match needs_newer_build(detail) {
            // Members recognise this phrase.
            true => format!("{WITHHELD}: {}", phalanx_actors::evolution::NEWER_BUILD),
            false => WITHHELD.to_owned(),
        };
    }
}

fn is_of_code(failure: &Failure) -> bool {
    matches!(
        failure.kind,
        FailureKind::Internal | FailureKind::Quarantined
    ) && !failure.is_erased()
}
