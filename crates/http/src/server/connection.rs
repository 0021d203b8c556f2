//! Serves one connection: detects the HTTP version, and hands the socket to hyper.
//!
//! The socket wrappers `Guard` (HTTP/1.1) and `FrameGuard` (HTTP/2) enforce timeouts, and `Site` answers the requests.

use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::server::graceful::GracefulConnection;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::frames::{FrameGuard, PREFACE};
use super::guard::{Guard, Socket};
use super::service::{Outgoing, Site};
use crate::request::connection_state::ConnectionState;
use crate::request::h2_streams::Streams;

/// Requests of one HTTP/2 connection that may be in progress at the same time.
const MAX_STREAMS: u32 = 64;

/// The size of hyper's buffer per HTTP/1.1 connection. `http.max_header_bytes` is added to it.
const READ_BUFFER_BYTES: usize = 256 * 1024;

/// The size of hyper's send buffer per HTTP/2 stream.
const SEND_BUFFER_BYTES: usize = 16 * 1024;

/// Serves requests until the connection ends, or until `shutdown` is ready and the requests in
/// progress are answered.
pub(crate) async fn serve_connection(
    mut socket: impl Socket,
    state: Arc<ConnectionState>,
    site: &Site,
    shutdown: impl Future<Output = ()>,
) {
    let mut shutdown = pin!(shutdown);
    let mut received = BytesMut::new();
    let app = &site.app;
    let is_http2 = app.limits.allow_http2 && {
        let limit = app.limits.guard().header_timeout;
        tokio::select! {
            known = starts_http2(&mut socket, &mut received, limit) => match known {
                Some(is_http2) => is_http2,
                None => return,
            },
            () = &mut shutdown => return,
        }
    };
    let service = service(site.clone(), state.clone());
    if is_http2 {
        let guard = FrameGuard::new(socket, received, app.limits.frames(), state.clone());
        // hyper refuses headers above its limit with a 431 that has no body. Give it twice our limit, so that our
        // own check usually fails first and answers with a problem document.
        let max_header_bytes = u32::try_from(app.limits.max_header_bytes * 2).unwrap_or(u32::MAX);
        let streams = Streams::new(app.limits.frames().frame_timeout);
        let connection = http2::Builder::new(streams)
            .max_concurrent_streams(MAX_STREAMS)
            .max_header_list_size(max_header_bytes)
            // Kept small, because `http.max_buffered_bytes` does not cover it.
            .max_send_buf_size(SEND_BUFFER_BYTES)
            .serve_connection(TokioIo::new(guard), service);
        drive(pin!(connection), shutdown).await;
    } else {
        let guard = Guard::new(socket, received, app.limits.guard(), state);
        let mut connection = http1::Builder::new()
            // A client may close its sending side and still wait for the answer.
            .half_close(true)
            // Disable hyper's header timeout, because `Guard` enforces ours.
            .header_read_timeout(None)
            .max_buf_size(READ_BUFFER_BYTES + app.limits.max_header_bytes)
            .serve_connection(TokioIo::new(guard), service);
        if drive(Pin::new(&mut connection), shutdown).await {
            // After a request with `Upgrade`, hyper does not shut the socket down, so do it here. Otherwise a client
            // that is still sending would lose the response.
            let mut socket = connection.into_parts().io.into_inner();
            // The socket may be closed already.
            socket.shutdown().await.ok();
        }
    }
}

fn service(
    site: Site,
    state: Arc<ConnectionState>,
) -> impl Service<
    Request<Incoming>,
    Response = Outgoing,
    Error = Infallible,
    Future = impl Future<Output = Result<Outgoing, Infallible>> + Send + 'static,
> {
    service_fn(move |request| {
        let (site, state) = (site.clone(), state.clone());
        async move { Ok(site.handle(&state, request).await) }
    })
}

/// Reads into `received` until it is clear whether the client is sending the HTTP/2 preface, and returns whether it
/// is. Returns `None` if the client disconnects or `limit` expires first.
async fn starts_http2(
    socket: &mut impl Socket,
    received: &mut BytesMut,
    limit: Duration,
) -> Option<bool> {
    let read = async {
        loop {
            if socket.read_buf(received).await.unwrap_or(0) == 0 {
                return None;
            }
            let known = received.len().min(PREFACE.len());
            if received.get(..known) != PREFACE.get(..known) {
                return Some(false);
            }
            if known == PREFACE.len() {
                return Some(true);
            }
        }
    };
    tokio::time::timeout(limit, read).await.ok().flatten()
}

/// Drives a connection to its end; returns whether it closed cleanly.
async fn drive<C>(
    mut connection: Pin<&mut C>,
    mut shutdown: Pin<&mut impl Future<Output = ()>>,
) -> bool
where
    C: GracefulConnection<Error = hyper::Error>,
{
    let mut is_shutting_down = false;
    let ended = poll_fn(|cx| {
        if let Poll::Ready(ended) = connection.as_mut().poll(cx) {
            return Poll::Ready(ended);
        }
        if !is_shutting_down && shutdown.as_mut().poll(cx).is_ready() {
            is_shutting_down = true;
            connection.as_mut().graceful_shutdown();
            return connection.as_mut().poll(cx);
        }
        Poll::Pending
    })
    .await;
    if let Err(error) = &ended {
        // Debug level only: a disconnect or protocol error is the client's fault.
        phalanx_base::debug!(%error, "an HTTP connection ended with an error");
    }
    ended.is_ok()
}
