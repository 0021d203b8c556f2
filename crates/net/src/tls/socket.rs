//! The plaintext or TLS socket under an HTTP/2 connection between members.
//!
//! It also records why the peer rejected the connection, because HTTP/2 exposes such errors only as
//! text. Invariant: a connection keeps the same socket and mode from its first byte to its last.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use super::names::names;
use super::{Proof, TLS_ALERT, diagnostics};

/// A plaintext or TLS connection that records why the peer rejected it.
#[derive(Debug)]
pub(crate) struct Socket {
    stream: Stream,
    refusal: Refusal,
    /// Whether the peer's first byte still needs checking for a TLS alert.
    awaits_first_byte: bool,
}

/// Why the connection was refused, once known.
#[derive(Debug, Clone, Default)]
pub(crate) struct Refusal(Arc<OnceLock<String>>);

impl Refusal {
    /// The reason for the refusal, worded to follow the peer's name in a message.
    pub(crate) fn get(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }

    fn record(&self, clause: impl Into<String>) {
        let _the_first_counts = self.0.set(clause.into());
    }
}

#[derive(Debug)]
enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Socket {
    /// An outbound plaintext connection. If the peer expects TLS, its first byte will be a TLS alert.
    pub(super) fn opened(stream: TcpStream) -> Self {
        Self::new(Stream::Plain(stream), true)
    }

    /// An inbound plaintext connection, its first byte already checked.
    pub(super) fn accepted(stream: TcpStream) -> Self {
        Self::new(Stream::Plain(stream), false)
    }

    pub(super) fn secured(stream: TlsStream<TcpStream>) -> Self {
        Self::new(Stream::Tls(Box::new(stream)), false)
    }

    fn new(stream: Stream, awaits_first_byte: bool) -> Self {
        Self {
            stream,
            refusal: Refusal::default(),
            awaits_first_byte,
        }
    }

    /// What the other side's certificate proves.
    pub(crate) fn proof(&self) -> Proof {
        match &self.stream {
            Stream::Plain(_) => Proof::NotNeeded,
            Stream::Tls(stream) => {
                let (_, session) = stream.get_ref();
                let own = session.peer_certificates().and_then(|chain| chain.first());
                Proof::Names(own.map_or_else(Vec::new, names).into())
            }
        }
    }

    /// A handle from which the reason can be read later, if the peer refuses the connection.
    pub(crate) fn refusal(&self) -> Refusal {
        self.refusal.clone()
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let before = out.filled().len();
        let read = ready!(match &mut this.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_read(context, out),
            Stream::Tls(stream) => Pin::new(stream.as_mut()).poll_read(context, out),
        });
        if let Err(error) = &read
            && let Some(clause) = diagnostics::refusal(error)
        {
            this.refusal.record(clause);
        }
        if this.awaits_first_byte
            && let Some(first) = out.filled().get(before)
        {
            this.awaits_first_byte = false;
            if *first == TLS_ALERT {
                this.refusal.record(diagnostics::SPEAKS_TLS);
                return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
            }
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Stream::Tls(stream) => Pin::new(stream.as_mut()).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_write_vectored(context, pieces),
            Stream::Tls(stream) => Pin::new(stream.as_mut()).poll_write_vectored(context, pieces),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match &self.stream {
            Stream::Plain(stream) => stream.is_write_vectored(),
            Stream::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_flush(context),
            Stream::Tls(stream) => Pin::new(stream.as_mut()).poll_flush(context),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Stream::Tls(stream) => Pin::new(stream.as_mut()).poll_shutdown(context),
        }
    }
}
