//! The accept loop: admits connections up to a limit, and closes them gracefully at shutdown.
//!
//! The loop never waits for a client. A connection over the limit gets 503 instead of hanging. Liveness probes are
//! served even over the limit, because otherwise a supervisor would restart a node that is only busy.

use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use phalanx_base::util::log_throttle::LogThrottle;
use phalanx_net::tls::HttpsCertificate;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinHandle;

use super::connection::serve_connection;
use super::guard::Socket;
use super::mounts::Mounts;
use super::query_handler::SiteQueryHandler;
use super::screening::too_many_connections;
use super::service::Site;
use super::tls::{self, Protocol};
use crate::api::app::App;
use crate::request::connection_state::ConnectionState;
use crate::request::trace::new_trace_id;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::render_and_close;

/// The maximum number of open connections above `http.max_connections`. Beyond that, each new one closes the oldest.
const MAX_SURPLUS: usize = 64;
/// The timeout for each step of an over-limit connection: first byte, request and response.
const SURPLUS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a refused client has to read the response.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(250);
/// The pause after `accept` runs out of file descriptors or memory; an immediate retry would spin.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Serves HTTP on `listener` until `shutdown` completes. Then it stops accepting, answers one more request per
/// connection, closes connections that stay idle, and returns.
///
/// The caller must bound the shutdown time. Dropping the future leaves the connection tasks running.
pub async fn serve_app(
    listener: TcpListener,
    app: Arc<App>,
    mounts: Mounts,
    shutdown: impl Future<Output = ()>,
) {
    let limits = app.limits.clone();
    let slots = Arc::new(Semaphore::new(
        limits.max_connections.min(Semaphore::MAX_PERMITS),
    ));
    let mut surplus = VecDeque::new();
    let site = Site::new(app, mounts);
    let app = &site.app;
    // Serves forwarded queries until this function returns.
    let _query_handler = SiteQueryHandler::open(&site);
    let (winding_down, wind_down) = watch::channel(false);
    let mut shutdown = pin!(shutdown);
    let log_throttle = LogThrottle::default();
    let mut removed = pin!(removal(app).fuse());
    loop {
        let (socket, peer) = tokio::select! {
            biased;
            () = &mut shutdown => break,
            // A removed node gets no more events: end its streams, so that clients reconnect to a member.
            () = &mut removed => {
                app.stop_signal.send_replace(true);
                continue;
            }
            accepted = listener.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    pause_after(&error, &log_throttle).await;
                    continue;
                }
            },
        };
        match slots.clone().try_acquire_owned() {
            Ok(slot) => spawn_connection(socket, peer, slot, &site, wind_down.clone()),
            Err(_) => {
                app.metrics.connections_refused.increment(1);
                make_room(&mut surplus).await;
                surplus.push_back(spawn_surplus(socket, peer, &site));
            }
        }
    }
    app.closing.store(true, Ordering::Relaxed);
    app.stop_signal.send_replace(true);
    drop(listener);
    // Sending fails only if there is no receiver, in which case no connection needs to be told.
    winding_down.send(true).ok();
    drop(wind_down);
    winding_down.closed().await;
}

/// Returns once this node has been removed from the cluster.
async fn removal(app: &App) {
    while !app.manager.is_removed() {
        tokio::time::sleep(REMOVAL_POLL_INTERVAL).await;
    }
}

fn spawn_connection(
    socket: TcpStream,
    peer: SocketAddr,
    slot: OwnedSemaphorePermit,
    site: &Site,
    mut wind_down: watch::Receiver<bool>,
) {
    let site = site.clone();
    let linger = site.app.limits.shutdown_linger();
    tokio::spawn(async move {
        let open = site.app.metrics.connections.clone();
        open.increment(1.0);
        // Nagle's algorithm would delay small replies. A failure only costs latency.
        socket.set_nodelay(true).ok();
        let shutdown = async {
            // An error means that the accept loop is gone, which also means shutdown.
            wind_down.wait_for(|down| *down).await.ok();
            // Wait before closing an idle connection, because the client may be sending a request right now.
            // That request is then answered, with `Connection: close`, instead of being lost.
            tokio::time::sleep(linger).await;
        };
        serve_socket(socket, ConnectionState::new(peer, false), &site, shutdown).await;
        open.decrement(1.0);
        drop(slot);
    });
}

async fn serve_socket(
    socket: TcpStream,
    state: Arc<ConnectionState>,
    site: &Site,
    shutdown: impl Future<Output = ()>,
) {
    match &site.app.callers.certificate {
        None => serve_connection(socket, state, site, shutdown).await,
        Some(certificate) => Box::pin(serve_tls(socket, state, certificate, site, shutdown)).await,
    }
}

/// Serves a connection of the HTTPS port. The header timeout also limits the handshake.
async fn serve_tls(
    socket: TcpStream,
    state: Arc<ConnectionState>,
    certificate: &HttpsCertificate,
    site: &Site,
    shutdown: impl Future<Output = ()>,
) {
    let mut shutdown = pin!(shutdown);
    let limits = site.app.limits.guard();
    let handshake = tls::handshake(socket, certificate, limits.body_timeout * 2);
    let protocol = tokio::select! {
        protocol = tokio::time::timeout(limits.header_timeout, handshake) => protocol,
        () = &mut shutdown => return,
    };
    match protocol.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(Protocol::Tls(socket)) => serve_connection(socket, state, site, shutdown).await,
        Ok(Protocol::Plaintext(socket)) => {
            let detail = "this port speaks HTTPS; use an https:// URL";
            let problem = Problem::new(Code::MalformedRequest, detail);
            answer_and_close(socket, &site.app, problem).await;
        }
        Err(error) => {
            let peer = state.peer.get().map(ToString::to_string);
            phalanx_base::debug!(peer, %error, "a client's TLS handshake failed");
        }
    }
}

/// Closes the oldest over-limit connection if there are too many, so that idle clients cannot block health
/// probes.
async fn make_room(surplus: &mut VecDeque<JoinHandle<()>>) {
    surplus.retain(|task| !task.is_finished());
    if surplus.len() >= MAX_SURPLUS
        && let Some(oldest) = surplus.pop_front()
    {
        oldest.abort();
        // Wait until the task has released its file descriptor.
        oldest.await.ok();
    }
}

/// Not part of the generic [`serve_app`], whose callers would each compile the whole server again.
fn spawn_surplus(socket: TcpStream, peer: SocketAddr, site: &Site) -> JoinHandle<()> {
    tokio::spawn(serve_surplus(socket, peer, site.clone()))
}

/// Briefly serves an over-limit connection, for health probes only.
async fn serve_surplus(socket: TcpStream, peer: SocketAddr, site: Site) {
    let mut first = [0];
    let peeked = tokio::time::timeout(SURPLUS_TIMEOUT, socket.peek(&mut first)).await;
    if peeked.is_ok() {
        let wind_down = tokio::time::sleep(SURPLUS_TIMEOUT);
        let served = serve_socket(socket, ConnectionState::new(peer, true), &site, wind_down);
        tokio::time::timeout(SURPLUS_TIMEOUT * 2, served).await.ok();
    } else if site.app.callers.certificate.is_none() {
        answer_and_close(socket, &site.app, too_many_connections()).await;
    }
}

async fn answer_and_close(mut socket: impl Socket, app: &App, problem: Problem) {
    let (head, body) = problem.render(app.public_url.path(), "/", &new_trace_id());
    let answer = render_and_close(&head, &body);
    let send = async {
        socket.write_all(&answer).await?;
        socket.shutdown().await?;
        // Closing with unread input would reset the connection and could lose the response.
        let mut scratch = [0; 1024];
        while socket.read(&mut scratch).await? > 0 {}
        Ok::<(), io::Error>(())
    };
    // Best effort: the client is refused either way.
    tokio::time::timeout(REFUSAL_TIMEOUT, send).await.ok();
}

async fn pause_after(error: &io::Error, log_throttle: &LogThrottle) {
    let of_one_connection = matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionRefused
            | io::ErrorKind::Interrupted
    );
    if !of_one_connection {
        if log_throttle.should_log(&error.to_string()) {
            phalanx_base::warn!(%error, "failed to accept a connection");
        }
        tokio::time::sleep(ACCEPT_BACKOFF).await;
    }
}
