//! A transaction's representation inside a node, and its answer.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::model;
use super::sequencer::{Reply, Sequencer};
use super::types::InvalidTransaction;
use crate::api::names::{Position, StreamName};
use crate::api::request::{Accepted, Answer, CommandRequest, Failure, Lasting};

/// The request for a transaction.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TransactionEnvelope {
    /// The request. Its `command` is the transaction's name, or is empty if the body is a list of commands. Its
    /// precondition, `lasting` and `is_internal` are ignored.
    pub request: CommandRequest,
    /// The aggregate that stores the idempotency key, if an effect, timer or inbox sent the transaction. Only the
    /// leader sets this, because such transactions travel between nodes as commands.
    pub(crate) home: Option<Arc<Home>>,
}

/// The aggregate that stores a transaction's [non-expiring idempotency key](crate::format::effects::transactions).
#[derive(Debug)]
pub(crate) struct Home {
    pub(crate) stream: StreamName,
    pub(crate) lasting: Arc<Lasting>,
}

impl TransactionEnvelope {
    /// Wraps a request.
    #[must_use]
    pub fn new(request: CommandRequest) -> Self {
        Self {
            request,
            home: None,
        }
    }

    /// The transaction's name; `None` if the request is a plain list of commands.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        Some(self.request.command.as_str()).filter(|name| !name.is_empty())
    }

    /// How many bytes this request counts towards the limit on in-flight requests.
    #[must_use]
    pub fn weight(&self) -> usize {
        model::weight(&self.request)
    }
}

/// The outcome of a transaction.
#[derive(Debug)]
#[non_exhaustive]
pub enum TransactionAnswer {
    /// The transaction's events, if it produced any, are all stored.
    Accepted {
        /// The log position at which the transaction ends. A read at this position includes all its events.
        position: Position,
        /// Whether this is the stored reply of an earlier request.
        replayed: bool,
        /// One result per command or condition, in order. All share the transaction's `position` and `replayed`.
        results: Vec<Accepted>,
    },
    /// One of the items, or the transaction's own code, aborted the transaction. Nothing is stored.
    Aborted {
        /// The index and aggregate of the item that failed; `None` if the transaction's own code refused.
        item: Option<(usize, StreamName)>,
        /// [`Answer::Rejected`], [`Answer::SequenceMismatch`] or [`Answer::Failed`].
        answer: Answer,
    },
    /// The request is not a valid transaction.
    Invalid(InvalidTransaction),
    /// The idempotency key belongs to another request.
    KeyReused,
    /// The transaction's records do not fit into one replication message. Nothing is stored.
    TooLarge {
        /// The records' total size.
        bytes: usize,
        /// The maximum size.
        limit: usize,
    },
    /// The request failed as a whole.
    Failed(Failure),
}

/// A transaction's outcome, which the caller must not see until the sequencer releases the reply.
enum Verdict {
    /// The results, without their final position.
    Results(Arc<[Accepted]>),
    Refusal(TransactionAnswer),
}

/// The reply channel of a transaction.
///
/// The sequencer delays an ordinary [`Reply`] until the records that it depends on are committed. The
/// transaction's outcome travels through a second channel, which the caller can read only by passing in the
/// answer to that `Reply`. So the caller cannot see the outcome before the commit.
pub(crate) struct TransactionReply {
    reply: Reply,
    verdict: oneshot::Sender<Verdict>,
}

/// The other end of a [`TransactionReply`].
pub(crate) struct SealedVerdict(oneshot::Receiver<Verdict>);

impl TransactionReply {
    pub(crate) fn new(reply: Reply) -> (Self, SealedVerdict) {
        let (verdict, receiver) = oneshot::channel();
        (Self { reply, verdict }, SealedVerdict(receiver))
    }

    /// Records that the transaction was accepted. The caller must pass the returned reply to the sequencer, with a
    /// [`summary`] as its answer.
    pub(crate) fn accept(self, results: Arc<[Accepted]>) -> Reply {
        self.seal(Verdict::Results(results))
    }

    /// Sends a refusal once the records that it depends on (up to number `ticket`) are committed, and this node has
    /// confirmed that it is still the leader.
    pub(crate) fn refuse(self, sequencer: &Sequencer, ticket: u64, answer: TransactionAnswer) {
        let reply = self.seal(Verdict::Refusal(answer));
        sequencer.read_after(ticket, Answer::NotFound, reply);
    }

    fn seal(self, verdict: Verdict) -> Reply {
        // The caller may be gone.
        let _gone = self.verdict.send(verdict);
        self.reply
    }
}

impl SealedVerdict {
    /// Builds the final answer from the transaction's outcome and `released`, the sequencer's reply. Returns `None` if
    /// the transaction was never decided.
    pub(crate) fn open(mut self, released: Answer) -> Option<TransactionAnswer> {
        match (released, self.0.try_recv()) {
            (Answer::Failed(failure), _) => Some(TransactionAnswer::Failed(failure)),
            (_, Ok(Verdict::Refusal(answer))) => Some(answer),
            (Answer::Accepted(summary), Ok(Verdict::Results(results))) => {
                let (position, replayed) = (summary.position, summary.replayed);
                let results = results.iter().map(|result| Accepted {
                    position,
                    replayed,
                    ..result.clone()
                });
                Some(TransactionAnswer::Accepted {
                    position,
                    replayed,
                    results: results.collect(),
                })
            }
            _ => None,
        }
    }
}

/// Builds the placeholder answer that the sequencer holds for an accepted transaction. Only its `position` and
/// `replayed` fields are used.
pub(crate) fn summary(home: &StreamName, position: Position) -> Accepted {
    without_events(home, 0, position)
}

/// The result of a transaction item that stored nothing: a condition, or a command that produced no events.
pub(crate) fn without_events(
    stream: &StreamName,
    sequence_number: u64,
    position: Position,
) -> Accepted {
    Accepted {
        stream: stream.clone(),
        sequence_number,
        position,
        created: false,
        replayed: false,
        events: Arc::new([]),
    }
}
