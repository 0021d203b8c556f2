//! What a node can be asked about a stream, as it travels inside a node. A new kind of request is a
//! variant here.

use phalanx_actors::replay::history::{At, Comparison};
use phalanx_actors::runtime::envelope::CommandEnvelope;
use phalanx_actors::runtime::model::{comparison_weight, weight};

use crate::net::handshake::{PROTOCOL_MIN, PROTOCOL_WITH_FORMAT_2, PROTOCOL_WITH_FORMAT_3};
use crate::net::rpc::transport::{CallKind, Lane};

/// What a node is asked about a stream.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OperationRef<'a> {
    /// Decide a command.
    Command(&'a CommandEnvelope),
    /// Read the state from memory.
    Read,
    /// Read events.
    History {
        /// The first one wanted.
        from_sequence: u64,
        /// The most of them.
        limit: usize,
    },
    /// Read the state as it was.
    Past(At),
    /// Put two states side by side.
    Compare(&'a Comparison),
}

impl OperationRef<'_> {
    /// The oldest supported version of the protocol between nodes that knows it.
    pub(crate) fn known_since(self) -> u32 {
        match self {
            Self::Command(command) if command.is_trusted() => PROTOCOL_WITH_FORMAT_3,
            // An older node would take it for an ordinary key.
            Self::Command(command) if command.is_lasting() => PROTOCOL_WITH_FORMAT_2,
            Self::Command(_)
            | Self::Read
            | Self::History { .. }
            | Self::Past(_)
            | Self::Compare(_) => PROTOCOL_MIN,
        }
    }

    /// What the transport calls it.
    pub(crate) fn kind(self) -> CallKind {
        match self {
            Self::Command(_) => CallKind::Command,
            Self::Read => CallKind::Read,
            Self::History { .. } => CallKind::History,
            Self::Past(_) | Self::Compare(_) => CallKind::Past,
        }
    }

    /// Which connection it takes.
    pub(crate) fn lane(self) -> Lane {
        match self {
            Self::Command(_) | Self::Read | Self::Past(_) => Lane::Command,
            Self::History { .. } | Self::Compare(_) => Lane::Bulk,
        }
    }

    /// Whether the answer may tell of something that was stored by asking.
    pub(crate) fn stores(self) -> bool {
        matches!(self, Self::Command(command) if !command.request.dry_run)
    }

    /// Bytes that it counts for while it is in flight.
    pub(crate) fn weight(self) -> usize {
        match self {
            Self::Command(command) => weight(&command.request),
            Self::Read | Self::History { .. } | Self::Past(_) => 256,
            Self::Compare(comparison) => comparison_weight(comparison),
        }
    }
}

/// An operation as it was received.
#[derive(Debug, Clone)]
pub(crate) enum Operation {
    /// See [`OperationRef::Command`].
    Command(CommandEnvelope),
    /// See [`OperationRef::Read`].
    Read,
    /// See [`OperationRef::History`].
    History {
        /// The first event wanted.
        from_sequence: u64,
        /// The most of them.
        limit: usize,
    },
    /// See [`OperationRef::Past`].
    Past(At),
    /// See [`OperationRef::Compare`].
    Compare(Comparison),
}

impl Operation {
    /// The same, borrowed.
    pub(crate) fn borrowed(&self) -> OperationRef<'_> {
        match self {
            Self::Command(command) => OperationRef::Command(command),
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
        }
    }
}
