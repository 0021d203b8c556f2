//! The released types and functions for forwarded requests, on top of the node's own. They gain nothing
//! new, and the node does not use them.

use std::borrow::Cow;

use bytes::Bytes;
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::history::{At, Comparison};
use phalanx_actors::request::CommandRequest;
use phalanx_actors::runtime::envelope::CommandEnvelope;
use phalanx_net::NodeId;
use phalanx_net::rpc::transport::{CallKind, Lane};

use super::{Operation, Reply, RequestHeader, Response, WireError, requests, responses};

/// What a node is asked about a stream.
#[derive(Debug, Clone, Copy)]
pub enum RequestRef<'a> {
    /// Decide a command.
    Command(&'a CommandRequest),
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

impl RequestRef<'_> {
    fn operation(self) -> Operation {
        match self {
            Self::Command(request) => {
                Operation::Command(CommandEnvelope::from_released(request.clone()))
            }
            Self::Read => Operation::Read,
            Self::History {
                from_sequence,
                limit,
            } => Operation::History {
                from_sequence,
                limit,
            },
            Self::Past(at) => Operation::Past(at),
            Self::Compare(comparison) => Operation::Compare(comparison.clone()),
        }
    }

    /// The oldest supported version of the protocol between nodes that knows the question.
    #[must_use]
    pub fn known_since(self) -> u32 {
        self.operation().borrowed().known_since()
    }

    /// What the transport calls it.
    #[must_use]
    pub fn kind(self) -> CallKind {
        self.operation().borrowed().kind()
    }

    /// Which connection it takes.
    #[must_use]
    pub fn lane(self) -> Lane {
        self.operation().borrowed().lane()
    }

    /// Whether the answer may tell of something that was stored by asking.
    #[must_use]
    pub fn stores(self) -> bool {
        self.operation().borrowed().stores()
    }

    /// Bytes that it counts for while it is in flight.
    #[must_use]
    pub fn weight(self) -> usize {
        self.operation().borrowed().weight()
    }
}

/// A question as it was received.
#[derive(Debug, Clone)]
pub enum Request {
    /// See [`RequestRef::Command`].
    Command(CommandRequest),
    /// See [`RequestRef::Read`].
    Read,
    /// See [`RequestRef::History`].
    History {
        /// The first event wanted.
        from_sequence: u64,
        /// The most of them.
        limit: usize,
    },
    /// See [`RequestRef::Past`].
    Past(At),
    /// See [`RequestRef::Compare`].
    Compare(Comparison),
}

impl Request {
    /// The same, borrowed.
    #[must_use]
    pub fn question(&self) -> RequestRef<'_> {
        match self {
            Self::Command(request) => RequestRef::Command(request),
            Self::Read => RequestRef::Read,
            Self::History {
                from_sequence,
                limit,
            } => RequestRef::History {
                from_sequence: *from_sequence,
                limit: *limit,
            },
            Self::Past(at) => RequestRef::Past(*at),
            Self::Compare(comparison) => RequestRef::Compare(comparison),
        }
    }
}

/// Writes a question for a peer that speaks this version of the protocol between nodes.
///
/// # Errors
/// When it is longer than a message can be.
pub fn question(
    heading: &RequestHeader,
    question: RequestRef<'_>,
    _protocol: u32,
) -> Result<Bytes, WireError> {
    requests::encode(heading, question.operation().borrowed())
}

/// Reads a question. A command's body stays where it is in the message.
///
/// # Errors
/// See [`WireError`].
pub fn read_question(message: &Bytes) -> Result<(RequestHeader, Request), WireError> {
    let (header, operation) = requests::decode(message)?;
    let request = match operation {
        Operation::Command(command) => Request::Command(CommandRequest {
            idempotency_key: command.released_key().map(Cow::into_owned),
            ..command.request
        }),
        Operation::Transaction(_) => return Err(WireError::Impossible { what: "form" }),
        Operation::Read => Request::Read,
        Operation::History {
            from_sequence,
            limit,
        } => Request::History {
            from_sequence,
            limit,
        },
        Operation::Past(at) => Request::Past(at),
        Operation::Compare(comparison) => Request::Compare(comparison),
    };
    Ok((header, request))
}

/// Writes what `node` says, for a peer that speaks this version of the protocol between nodes.
///
/// # Errors
/// When it is longer than a message can be.
pub fn said(node: NodeId, said: &Response, _protocol: u32) -> Result<Bytes, WireError> {
    responses::encode_released(node, said)
}

/// Reads what a node said, about this stream; gives the node as well.
///
/// # Errors
/// See [`WireError`].
pub fn read_said(stream: &StreamName, message: &[u8]) -> Result<(NodeId, Response), WireError> {
    let (node, reply) = responses::decode(stream, message)?;
    let response = match reply {
        Reply::Answer(answer) => Response::Answer(answer),
        Reply::History(page) => Response::History(page),
        Reply::Compared(compared) => Response::Compared(compared),
        Reply::NotHere { leader, reason } => Response::NotHere { leader, reason },
        Reply::Transaction(_) => return Err(WireError::Impossible { what: "form" }),
    };
    Ok((node, response))
}
