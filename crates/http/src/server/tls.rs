//! The TLS handshake of a client's connection, and the socket that it yields.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use phalanx_net::tls::{HttpsCertificate, TLS_HANDSHAKE};
use tokio::io::{AsyncBufRead as _, AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use super::guard::Socket;
use crate::request::timer::Stall;

/// The protocol that a client used on the HTTPS port.
pub(super) enum Protocol {
    Tls(Box<TlsSocket>),
    /// The client did not start a TLS handshake. No bytes have been consumed from the socket.
    Plaintext(TcpStream),
}

/// Performs the TLS handshake, without a timeout: the caller must apply one. `stall_limit` is how long writes to the
/// resulting socket may stay blocked.
pub(super) async fn handshake(
    socket: TcpStream,
    certificate: &HttpsCertificate,
    stall_limit: Duration,
) -> io::Result<Protocol> {
    let mut first = [0];
    if socket.peek(&mut first).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if first != [TLS_HANDSHAKE] {
        return Ok(Protocol::Plaintext(socket));
    }
    let stream = Box::pin(certificate.acceptor().accept(socket)).await?;
    Ok(Protocol::Tls(Box::new(TlsSocket {
        stream,
        stall: Stall::default(),
        stall_limit,
    })))
}

/// A TLS connection that also times out flush and shutdown. TLS buffers its output, so these two can block if the
/// client does not read, and the wrappers around this socket (`Guard`, `FrameGuard`) time out only writes.
pub(super) struct TlsSocket {
    stream: TlsStream<TcpStream>,
    stall: Stall,
    stall_limit: Duration,
}

impl Socket for Box<TlsSocket> {
    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match ready!(Pin::new(&mut self.stream).poll_fill_buf(cx)) {
            Ok([_, ..]) => Poll::Pending,
            Ok([]) | Err(_) => Poll::Ready(()),
        }
    }
}

impl AsyncRead for TlsSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for TlsSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write(cx, buf);
        this.stall.watch(this.stall_limit, cx, written)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write_vectored(cx, bufs);
        this.stall.watch(this.stall_limit, cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let flushed = Pin::new(&mut this.stream).poll_flush(cx);
        this.stall.watch(this.stall_limit, cx, flushed)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let closed = Pin::new(&mut this.stream).poll_shutdown(cx);
        this.stall.watch(this.stall_limit, cx, closed)
    }
}
