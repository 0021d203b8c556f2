//! The public API for forwarded requests, kept for compatibility. It wraps the internal types, is
//! frozen, and is unused by the node.

use std::borrow::Cow;

use bytes::Bytes;
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::history::{At, Comparison};
use phalanx_actors::request::CommandRequest;
use phalanx_actors::runtime::envelope::CommandEnvelope;
use phalanx_net::NodeId;
use phalanx_net::rpc::transport::{CallKind, Lane};

use super::{Operation, Reply, RequestHeader, Response, WireError, requests, responses};

/// A request about a stream.
#[derive(Debug, Clone, Copy)]
pub enum RequestRef<'a> {
    /// Decide a command.
    Command(&'a CommandRequest),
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

    /// The oldest supported protocol version that has this request.
    #[must_use]
    pub fn known_since(self) -> u32 {
        self.operation().borrowed().known_since()
    }

    /// The transport's call kind.
    #[must_use]
    pub fn kind(self) -> CallKind {
        self.operation().borrowed().kind()
    }

    /// The connection that carries this request.
    #[must_use]
    pub fn lane(self) -> Lane {
        self.operation().borrowed().lane()
    }

    /// Whether the request may store something.
    #[must_use]
    pub fn stores(self) -> bool {
        self.operation().borrowed().stores()
    }

    /// The bytes that the request counts against admission limits.
    #[must_use]
    pub fn weight(self) -> usize {
        self.operation().borrowed().weight()
    }
}

/// A received request.
#[derive(Debug, Clone)]
pub enum Request {
    /// See [`RequestRef::Command`].
    Command(CommandRequest),
    /// See [`RequestRef::Read`].
    Read,
    /// See [`RequestRef::History`].
    History {
        /// The first sequence number.
        from_sequence: u64,
        /// The maximum number of events.
        limit: usize,
    },
    /// See [`RequestRef::Past`].
    Past(At),
    /// See [`RequestRef::Compare`].
    Compare(Comparison),
}

impl Request {
    /// Borrows the request.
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

/// Encodes a request, identically for all supported protocol versions.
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

/// Decodes a request. A command's body shares the message's memory.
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
        Operation::Transaction(_) | Operation::ClientRead(..) => {
            return Err(WireError::Impossible { what: "form" });
        }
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

/// Encodes `node`'s response, identically for all supported protocol versions.
///
/// # Errors
/// When it is longer than a message can be.
pub fn said(node: NodeId, said: &Response, _protocol: u32) -> Result<Bytes, WireError> {
    responses::encode_released(node, said)
}

/// Decodes a response about `stream`. Returns the id of the responding node and the response.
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
