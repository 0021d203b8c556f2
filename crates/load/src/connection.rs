//! One keep-alive connection with one buffer and at most one request in flight.
//!
//! A successful exchange costs one `write`, one `read` and no allocation. The connection is not
//! reused after an error.

use std::fmt::Debug;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep_until, timeout};
use tokio_rustls::TlsConnector;

use super::response::{BadResponse, Head, parse_head};
use super::target::Target;

/// The read buffer's size. It must hold the response head, and enough of the body to find an error
/// code.
const BUFFER_BYTES: usize = 16 * 1024;

/// The largest body of a [`get`].
const PAGE_BYTES: usize = 64 << 20;

/// Why an exchange did not end in a reply.
#[derive(Debug, Error)]
pub enum ExchangeError {
    #[error("failed to connect: {0}; is a node running there?")]
    Connect(#[source] io::Error),
    /// The connection was not made in time.
    #[error("timed out while connecting")]
    ConnectTimeout,
    #[error("the connection broke: {0}")]
    Broken(#[source] io::Error),
    /// The server closed the connection instead of answering.
    #[error("the server closed the connection before it answered")]
    Closed,
    #[error("timed out waiting for a reply")]
    Timeout,
    /// The reply is not one this client can read.
    #[error("unreadable reply: {0}")]
    Unreadable(#[from] BadResponse),
    /// More bytes than the reply's length says, or a head that is too long.
    #[error(
        "the reply is longer than its Content-Length, or its headers are longer than {BUFFER_BYTES} \
         bytes"
    )]
    TooLong,
}

impl ExchangeError {
    /// The error's key in the report.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Connect(_) => "connect-failed",
            Self::ConnectTimeout => "connect-timeout",
            Self::Broken(_) => "connection-broken",
            Self::Closed => "connection-closed",
            Self::Timeout => "timeout",
            Self::Unreadable(_) => "unreadable-reply",
            Self::TooLong => "reply-too-long",
        }
    }
}

/// TCP, or TLS over it.
trait Stream: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin> Stream for S {}

async fn connect(target: &Target) -> io::Result<Box<dyn Stream>> {
    let socket = TcpStream::connect(target.address).await?;
    socket.set_nodelay(true)?;
    let Some((config, name)) = &target.tls else {
        return Ok(Box::new(socket));
    };
    let handshake = TlsConnector::from(Arc::clone(config)).connect(name.clone(), socket);
    Ok(Box::new(Box::pin(handshake).await?))
}

/// Why a [`get`] gave no body.
#[derive(Debug, Error)]
pub enum GetError {
    #[error("request to {url} failed: {source}")]
    Exchange { url: String, source: ExchangeError },
    #[error("{url} answers {status}: {text}")]
    Status {
        url: String,
        status: u16,
        text: String,
    },
}

/// Sends `GET path` on a connection of its own, and returns the body. It is for lookups outside the measurement.
pub(super) async fn get(
    target: &Target,
    path: &str,
    time_limit: Duration,
) -> Result<Vec<u8>, GetError> {
    let (host, headers) = (&target.host, &target.common_headers);
    let scheme = if target.tls.is_some() {
        "https"
    } else {
        "http"
    };
    let url = format!("{scheme}://{host}");
    let failed = |source| GetError::Exchange {
        url: url.clone(),
        source,
    };
    let connection = Connection::open(target, time_limit).await.map_err(failed)?;
    let mut connection = connection.with_buffer(PAGE_BYTES);
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n");
    let head = connection
        .exchange(request.as_bytes(), Instant::now())
        .await;
    match head.map_err(failed)?.status {
        200..300 => Ok(connection.body().to_vec()),
        status => {
            let text = String::from_utf8_lossy(connection.body()).into_owned();
            Err(GetError::Status { url, status, text })
        }
    }
}

/// A connected socket.
#[derive(Debug)]
pub(crate) struct Connection {
    stream: Box<dyn Stream>,
    buffer: Box<[u8]>,
    /// The last reply's body within `buffer`.
    body: std::ops::Range<usize>,
    /// The timeout timer. Reset only when it fires, to avoid registering a timer per request.
    alarm: Pin<Box<Sleep>>,
    time_limit: Duration,
}

impl Connection {
    /// `time_limit` applies to connecting and to each exchange.
    pub(super) async fn open(target: &Target, time_limit: Duration) -> Result<Self, ExchangeError> {
        let stream = timeout(time_limit, Box::pin(connect(target)))
            .await
            .map_err(|_| ExchangeError::ConnectTimeout)?
            .map_err(ExchangeError::Connect)?;
        Ok(Self {
            stream,
            buffer: vec![0; BUFFER_BYTES].into_boxed_slice(),
            body: 0..0,
            alarm: Box::pin(sleep_until(Instant::now() + time_limit)),
            time_limit,
        })
    }

    /// Sets the buffer size, which limits how much of a reply is retained.
    pub(super) fn with_buffer(mut self, bytes: usize) -> Self {
        self.buffer = vec![0; bytes].into_boxed_slice();
        self
    }

    /// Sends a request and reads the whole reply. The timeout runs from `begun`.
    pub(super) async fn exchange(
        &mut self,
        request: &[u8],
        begun: Instant,
    ) -> Result<Head, ExchangeError> {
        self.stream
            .write_all(request)
            .await
            .map_err(ExchangeError::Broken)?;
        self.stream.flush().await.map_err(ExchangeError::Broken)?;
        let deadline = begun + self.time_limit;
        let mut filled = 0;
        let head = loop {
            filled += self.fill(filled, deadline).await?;
            let received = self.buffer.get(..filled).unwrap_or_default();
            if let Some(head) = parse_head(received)? {
                break head;
            }
        };
        let total = head.head_len + head.body_len;
        let mut received = filled;
        while received < total {
            // Once the buffer is full, further reads overwrite the body from its start.
            let at = if filled < self.buffer.len() {
                filled
            } else {
                head.head_len
            };
            let count = self.fill(at, deadline).await?;
            received += count;
            filled = filled.max(at + count);
        }
        if received > total {
            return Err(ExchangeError::TooLong);
        }
        self.body = head.head_len..filled;
        Ok(head)
    }

    /// The last reply's head.
    pub(super) fn head(&self) -> &[u8] {
        self.buffer.get(..self.body.start).unwrap_or_default()
    }

    /// The last reply's body; garbled if it exceeded the buffer.
    pub(super) fn body(&self) -> &[u8] {
        self.buffer.get(self.body.clone()).unwrap_or_default()
    }

    /// Reads available bytes into the buffer at offset `at`.
    async fn fill(&mut self, at: usize, deadline: Instant) -> Result<usize, ExchangeError> {
        poll_fn(|context| self.poll_fill(context, at, deadline)).await
    }

    fn poll_fill(
        &mut self,
        context: &mut Context<'_>,
        at: usize,
        deadline: Instant,
    ) -> Poll<Result<usize, ExchangeError>> {
        let Some(room) = self.buffer.get_mut(at..).filter(|room| !room.is_empty()) else {
            return Poll::Ready(Err(ExchangeError::TooLong));
        };
        let mut room = ReadBuf::new(room);
        match Pin::new(&mut self.stream).poll_read(context, &mut room) {
            Poll::Ready(Ok(())) if room.filled().is_empty() => {
                return Poll::Ready(Err(ExchangeError::Closed));
            }
            Poll::Ready(Ok(())) => return Poll::Ready(Ok(room.filled().len())),
            Poll::Ready(Err(error)) => return Poll::Ready(Err(ExchangeError::Broken(error))),
            Poll::Pending => {}
        }
        while self.alarm.as_mut().poll(context).is_ready() {
            if Instant::now() >= deadline {
                return Poll::Ready(Err(ExchangeError::Timeout));
            }
            self.alarm.as_mut().reset(deadline);
        }
        Poll::Pending
    }
}
