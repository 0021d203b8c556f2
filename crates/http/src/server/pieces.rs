//! Sends a large HTTP/2 response in chunks.
//!
//! hyper polls for the next chunk only once the client's flow-control window has room for the previous one. So a long
//! gap between polls shows that the client has stopped reading. Invariant: each chunk is a copy, so a chunk held by
//! hyper does not keep the whole response in memory.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};

use crate::request::connection_state::{Answering, ConnectionState};

/// The default maximum frame size (RFC 9113, section 4.2).
const PIECE_BYTES: usize = 16 * 1024;

/// A response body that is handed to the HTTP library in copied chunks.
#[derive(Debug)]
pub(crate) struct Pieces {
    rest: Bytes,
    answering: Answering,
}

impl Pieces {
    pub(crate) fn new(connection: &ConnectionState, body: Bytes) -> Self {
        let answering = connection.answering();
        answering.chunk_pending();
        Self {
            rest: body,
            answering,
        }
    }
}

impl Body for Pieces {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = self.get_mut();
        if this.rest.is_empty() {
            return Poll::Ready(None);
        }
        this.answering.chunk_pending();
        let piece = this.rest.split_to(this.rest.len().min(PIECE_BYTES));
        Poll::Ready(Some(Ok(Frame::data(Bytes::copy_from_slice(&piece)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(u64::try_from(self.rest.len()).unwrap_or(u64::MAX))
    }
}
