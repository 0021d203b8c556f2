//! The node's internal types for stream requests and their replies. A new kind of request is a variant here.

use phalanx_actors::names::StreamName;
use phalanx_actors::replay::history::{At, Compared, Comparison, EventForm, HistoryPage};
use phalanx_actors::request::{Accepted, Answer, CommandRequest};
use phalanx_actors::runtime::admission::Access;
use phalanx_actors::runtime::audience::Audience;
use phalanx_actors::runtime::model::{comparison_weight, weight};
use phalanx_actors::runtime::transaction::{TransactionAnswer, TransactionEnvelope};
use phalanx_net::leader_cache::LeaderHint;
use phalanx_net::rpc::transport::{CallKind, Lane};

/// A request about a stream.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OperationRef<'a> {
    /// Decide a command.
    Command(&'a CommandRequest),
    /// Decide a transaction. The request is addressed to the stream of its first participant.
    Transaction(&'a TransactionEnvelope),
    /// Read the state from memory.
    Read,
    /// Read events.
    History {
        /// The first sequence number.
        from_sequence: u64,
        /// The maximum number of events.
        limit: usize,
        /// Whether the events are upcast.
        form: EventForm,
    },
    /// Read a past state.
    Past(At),
    /// Compare two states.
    Compare(&'a Comparison),
    /// Read a state for a client: from memory, or at a sequence number.
    ClientRead(&'a Audience, Option<u64>),
}

impl OperationRef<'_> {
    pub(crate) fn kind(self) -> CallKind {
        match self {
            Self::Command(_) | Self::Transaction(_) => CallKind::Command,
            Self::Read | Self::ClientRead(_, None) => CallKind::Read,
            Self::History { .. } => CallKind::History,
            Self::Past(_) | Self::Compare(_) | Self::ClientRead(_, Some(_)) => CallKind::Past,
        }
    }

    /// Selects which of the connections to a peer carries this operation.
    pub(crate) fn lane(self) -> Lane {
        match self {
            Self::Command(_)
            | Self::Transaction(_)
            | Self::Read
            | Self::Past(_)
            | Self::ClientRead(..) => Lane::Command,
            Self::History { .. } | Self::Compare(_) => Lane::Bulk,
        }
    }

    /// Whether the operation may store something.
    pub(crate) fn stores(self) -> bool {
        match self {
            Self::Command(command) => !command.dry_run,
            Self::Transaction(transaction) => !transaction.request.dry_run,
            Self::Read
            | Self::History { .. }
            | Self::Past(_)
            | Self::Compare(_)
            | Self::ClientRead(..) => false,
        }
    }

    /// Selects the admission limits that the operation counts against.
    pub(crate) fn access(self, stream: &StreamName) -> Access {
        match self {
            Self::Command(_) | Self::Transaction(_) => Access::Write,
            Self::Read => Access::Lookup,
            Self::ClientRead(..) => Access::Read,
            Self::History { limit, .. } => Access::to_history(stream, limit),
            Self::Past(_) | Self::Compare(_) => Access::to_past_of(stream),
        }
    }

    /// The bytes that the operation counts against admission limits.
    pub(crate) fn weight(self) -> usize {
        match self {
            Self::Command(command) => weight(command),
            Self::Transaction(transaction) => transaction.weight(),
            Self::Read | Self::History { .. } | Self::Past(_) | Self::ClientRead(..) => 256,
            Self::Compare(comparison) => comparison_weight(comparison),
        }
    }
}

/// An operation as it was received.
#[derive(Debug, Clone)]
pub(crate) enum Operation {
    /// See [`OperationRef::Command`].
    Command(CommandRequest),
    /// See [`OperationRef::Transaction`].
    Transaction(TransactionEnvelope),
    /// See [`OperationRef::Read`].
    Read,
    /// See [`OperationRef::History`].
    History {
        /// The first sequence number.
        from_sequence: u64,
        /// The maximum number of events.
        limit: usize,
        /// Whether the events are upcast.
        form: EventForm,
    },
    /// See [`OperationRef::Past`].
    Past(At),
    /// See [`OperationRef::Compare`].
    Compare(Comparison),
    /// See [`OperationRef::ClientRead`].
    ClientRead(Audience, Option<u64>),
}

impl Operation {
    pub(crate) fn borrowed(&self) -> OperationRef<'_> {
        match self {
            Self::Command(command) => OperationRef::Command(command),
            Self::Transaction(transaction) => OperationRef::Transaction(transaction),
            Self::Read => OperationRef::Read,
            Self::History {
                from_sequence,
                limit,
                form,
            } => OperationRef::History {
                from_sequence: *from_sequence,
                limit: *limit,
                form: *form,
            },
            Self::Past(at) => OperationRef::Past(*at),
            Self::Compare(comparison) => OperationRef::Compare(comparison),
            Self::ClientRead(audience, sequence) => OperationRef::ClientRead(audience, *sequence),
        }
    }
}

/// A node's reply to an operation that did not fail.
#[derive(Debug)]
pub(crate) enum Reply {
    /// The reply to a command or a read.
    Answer(Answer),
    /// The reply to a transaction. Boxed, so that the other replies stay small.
    Transaction(Box<TransactionAnswer>),
    /// The reply to a history request.
    History(HistoryPage),
    /// The reply to a state comparison.
    Compared(Compared),
    /// The node does not serve the shard in the request's term, and did nothing.
    NotHere {
        /// The leader known to that node.
        leader: Option<LeaderHint>,
        /// Why the node does not serve the shard.
        reason: String,
    },
}

impl Reply {
    /// The result of an accepted command, or those of an accepted transaction.
    pub(crate) fn results_mut(&mut self) -> Option<&mut [Accepted]> {
        match self {
            Self::Answer(Answer::Accepted(accepted)) => Some(std::slice::from_mut(accepted)),
            Self::Transaction(answer) => match &mut **answer {
                TransactionAnswer::Accepted { results, .. } => Some(results.as_mut_slice()),
                _ => None,
            },
            _ => None,
        }
    }
}
