//! The node's internal types for stream requests and their replies. A new kind of request is a variant here.

use phalanx_actors::replay::history::{At, Compared, Comparison, HistoryPage};
use phalanx_actors::request::{Accepted, Answer};
use phalanx_actors::runtime::audience::Audience;
use phalanx_actors::runtime::envelope::CommandEnvelope;
use phalanx_actors::runtime::model::{comparison_weight, weight};
use phalanx_actors::runtime::transaction::{TransactionAnswer, TransactionEnvelope};
use phalanx_net::handshake::{
    PROTOCOL_MIN, PROTOCOL_WITH_FORMAT_2, PROTOCOL_WITH_FORMAT_3, PROTOCOL_WITH_FORMAT_4,
    PROTOCOL_WITH_FORMAT_5,
};
use phalanx_net::leader_cache::LeaderHint;
use phalanx_net::rpc::transport::{CallKind, Lane};

/// A request about a stream.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OperationRef<'a> {
    /// Decide a command.
    Command(&'a CommandEnvelope),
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
    },
    /// Read a past state.
    Past(At),
    /// Compare two states.
    Compare(&'a Comparison),
    /// Read a state for a client: from memory, or at a sequence number.
    ClientRead(&'a Audience, Option<u64>),
}

impl OperationRef<'_> {
    /// The oldest supported protocol version that has this operation.
    pub(crate) fn known_since(self) -> u32 {
        match self {
            Self::ClientRead(audience, _) if audience.must_present => PROTOCOL_WITH_FORMAT_5,
            // An older node would store a retryable rejection as final.
            Self::Command(command) if command.has_retryable() => PROTOCOL_WITH_FORMAT_4,
            Self::Command(command) if command.is_trusted() => PROTOCOL_WITH_FORMAT_3,
            Self::Transaction(_) => PROTOCOL_WITH_FORMAT_3,
            // An older node would treat the non-expiring idempotency key as an ordinary one.
            Self::Command(command) if command.is_lasting() => PROTOCOL_WITH_FORMAT_2,
            Self::Command(_)
            | Self::Read
            | Self::History { .. }
            | Self::Past(_)
            | Self::ClientRead(..)
            | Self::Compare(_) => PROTOCOL_MIN,
        }
    }

    /// Downgrades the operation for a peer's protocol version. Older releases have no `present` functions, which
    /// adapt a state to its reader, so a `ClientRead` that needs none becomes a plain read without the reader.
    pub(crate) fn for_protocol(self, version: u32) -> Self {
        match self {
            Self::ClientRead(audience, sequence)
                if version < PROTOCOL_WITH_FORMAT_5 && !audience.must_present =>
            {
                sequence.map_or(Self::Read, |it| Self::Past(At::Sequence(it)))
            }
            _ => self,
        }
    }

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
            Self::Command(command) => !command.request.dry_run,
            Self::Transaction(transaction) => !transaction.request.dry_run,
            Self::Read
            | Self::History { .. }
            | Self::Past(_)
            | Self::Compare(_)
            | Self::ClientRead(..) => false,
        }
    }

    /// The bytes that the operation counts against admission limits.
    pub(crate) fn weight(self) -> usize {
        match self {
            Self::Command(command) => weight(&command.request),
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
    Command(CommandEnvelope),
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
            } => OperationRef::History {
                from_sequence: *from_sequence,
                limit: *limit,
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
