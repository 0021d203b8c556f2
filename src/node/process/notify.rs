//! Reports to systemd by the protocol of `sd_notify`, if `NOTIFY_SOCKET` names a socket.
//!
//! Invariant: an existing member reports `READY=1` only when `/readyz` would pass, so a rolling restart keeps the
//! quorum. A new node reports it earlier, while still waiting for its peers to start or to add it. Otherwise, a script
//! that starts nodes one after another would block on the first.

use std::convert::Infallible;
use std::env;
use std::ffi::OsStr;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use phalanx_base::settings::Settings;
use phalanx_base::util::aligned_interval::{AlignedInterval, GRANULARITY};
use phalanx_cluster::membership::cache::MembershipCache;
use phalanx_http::readiness_checks;
use phalanx_net::rpc::transport::PeerState;

use crate::node::Node;

/// A new node reports `READY=1` while it still waits for its peers, but only after this many polls. The delay gives
/// the peers time to reveal that it is really an existing member that has lost its data.
const PEER_ANSWER_ROUNDS: u32 = 10;
/// How often the status line is updated after `READY=1` has been sent.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// systemd drops a message of more than 4 KiB, and a character takes up to four bytes.
const MAX_STATUS_CHARS: usize = 900;

/// How a new node will become a cluster member. A node is new if its data directory has no cached membership.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Newcomer {
    /// An initial member, waiting for the others to start.
    Founder,
    /// A node waiting for `phalanx cluster join`.
    Joiner,
}

impl Newcomer {
    /// Returns which kind of new node this is, or `None` for an existing member. Call this before the node
    /// starts.
    pub(crate) fn of(settings: &Settings) -> Option<Self> {
        match MembershipCache::cached_in(&settings.node.data_dir) {
            Some(_) => None,
            None if settings.cluster.bootstrap => Some(Self::Founder),
            None => Some(Self::Joiner),
        }
    }

    fn needs_operator(self, node: &Node) -> bool {
        let Node { peers, manager, .. } = node;
        if peers.is_emptied(manager.me()) || manager.is_removed() {
            return false;
        }
        let is_away = |peer| matches!(peers.state(peer), Some(PeerState::Unreachable { .. }));
        match self {
            Self::Founder => manager.belongs().is_ok() && peers.peers().into_iter().any(is_away),
            Self::Joiner => manager.belongs().is_err(),
        }
    }
}

/// Sends notifications to systemd. It does nothing unless `NOTIFY_SOCKET` names a socket.
#[derive(Debug)]
pub(crate) struct Notifier(Option<(UnixDatagram, SocketAddr)>);

impl Notifier {
    pub(crate) fn from_environment() -> Self {
        let name = env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty());
        let open = |name: &OsStr| {
            let socket = UnixDatagram::unbound()?;
            socket.set_nonblocking(true)?;
            Ok::<_, io::Error>((socket, address(name)?))
        };
        let warn = |error: &io::Error| tracing::warn!(%error, "failed to use NOTIFY_SOCKET");
        Self(name.and_then(|name| open(&name).inspect_err(warn).ok()))
    }

    /// Sets the line that `systemctl status` shows.
    pub(crate) fn status(&self, text: &str) {
        self.send(&status_line(text));
    }

    /// Announces shutdown, and extends systemd's stop timeout to `limit`.
    pub(crate) fn stopping(&self, limit: Duration) {
        let limit_us = limit.as_micros();
        self.send(&format!(
            "STOPPING=1\nSTATUS=stopping\nEXTEND_TIMEOUT_USEC={limit_us}\n"
        ));
    }

    /// Reports readiness, and updates the status until cancelled.
    pub(crate) async fn follow(&self, node: &Node, newcomer: Option<Newcomer>) -> Infallible {
        if self.0.is_none() {
            std::future::pending::<()>().await;
        }
        let mut rounds = AlignedInterval::every(GRANULARITY);
        let mut rounds_left = PEER_ANSWER_ROUNDS;
        let mut has_started = false;
        let mut sent = String::new();
        loop {
            rounds.next().await;
            rounds_left = rounds_left.saturating_sub(1);
            let failure = failed_check(node);
            let is_excused = rounds_left == 0 && newcomer.is_some_and(|it| it.needs_operator(node));
            let starts = !has_started && (failure.is_none() || is_excused);
            let status = status_line(failure.as_deref().unwrap_or("ready"));
            let ready = if starts { "READY=1\n" } else { "" };
            // If the socket is full, retry in the next round.
            if (starts || status != sent) && self.send(&format!("{ready}{status}")) {
                sent = status;
                if starts {
                    has_started = true;
                    rounds = AlignedInterval::every(STATUS_INTERVAL);
                }
            }
        }
    }

    fn send(&self, message: &str) -> bool {
        let Some((socket, address)) = &self.0 else {
            return false;
        };
        let sent = socket.send_to_addr(message.as_bytes(), address);
        sent.inspect_err(|error| tracing::debug!(%error, "failed to notify the supervisor"))
            .is_ok()
    }
}

/// Parses a socket path, or `@name` in Linux's abstract namespace.
fn address(name: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = name.as_encoded_bytes().strip_prefix(b"@") {
        return <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name);
    }
    SocketAddr::from_pathname(name)
}

fn status_line(text: &str) -> String {
    let text: String = text.chars().take(MAX_STATUS_CHARS).collect();
    format!("STATUS={}\n", text.replace('\n', " "))
}

/// Returns why `/readyz` fails, or `None` if the node is ready. A membership problem is reported first, since it also
/// makes the shards' checks fail.
fn failed_check(node: &Node) -> Option<String> {
    let checks = readiness_checks(&node.router, &node.manager).into_iter();
    let mut failed = checks.filter_map(|(name, result)| Some(format!("{name}: {}", result.err()?)));
    let reason = node.manager.belongs().err().or_else(|| failed.next())?;
    let mut away = node.peers.peers();
    away.retain(|peer| !node.peers.is_connected(*peer));
    Some(match away.as_slice() {
        [] => format!("not ready: {reason}"),
        away => format!("not ready, waiting for nodes {away:?}: {reason}"),
    })
}
