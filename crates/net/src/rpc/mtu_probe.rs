//! Detects links that silently drop large packets, as with a wrong MTU (RFC 2923, 2.1).
//!
//! On such a link every connection completes its handshake and then stalls on its first large message. So right after
//! the handshake, the caller sends an `Echo` frame that fills a TCP segment, and the peer sends it back. Calls do not
//! wait for the reply. If no reply arrives, the lane's next connection uses small segments (RFC 4821, 7.7).
//!
//! Invariant: only the one attempt after a stall uses small segments, so a repaired link returns to the full size.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream};

use crate::handshake::frame::{Frame, Tag};

/// A segment size that nearly every path carries (RFC 4821, 7.2).
const SMALL_BYTES: u32 = 1024;
/// The largest probe: one jumbo frame. Only loopback carries larger packets.
const LARGEST_BYTES: u32 = 9000;

/// Chooses the TCP segment size for the next connection attempt to a peer.
#[derive(Debug, Default)]
pub(crate) struct MtuProbe(Mutex<Attempt>);

#[derive(Debug, Default)]
struct Attempt {
    is_small: bool,
    /// The connection's TCP segment size, or 0 until TCP has connected.
    bytes: u32,
    /// When the outstanding echo was sent.
    echo_since: Option<Instant>,
    has_stalled: bool,
}

impl MtuProbe {
    /// Opens a TCP connection, with small segments if the previous attempt stalled. Setting the size on this side is
    /// enough: the SYN packet announces it, and it then applies in both directions.
    pub(crate) async fn connect(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let socket = match address {
            SocketAddr::V4(_) => TcpSocket::new_v4()?,
            SocketAddr::V6(_) => TcpSocket::new_v6()?,
        };
        if self.0.lock().is_small
            && let Err(error) = SockRef::from(&socket).set_tcp_mss(SMALL_BYTES)
        {
            phalanx_base::debug!(%error, "failed to reduce the TCP segment size");
        }
        let socket = socket.connect(address).await?;
        self.0.lock().bytes = SockRef::from(&socket).tcp_mss().unwrap_or(LARGEST_BYTES);
        Ok(socket)
    }

    /// Records that TCP or TLS setup timed out. If TCP had already connected, this counts as a stall on a large packet,
    /// because the certificates in the TLS handshake can fill a whole segment.
    pub(crate) fn timed_out(&self) {
        let mut attempt = self.0.lock();
        attempt.has_stalled = attempt.bytes > 0;
    }

    /// Builds an echo frame that fills one TCP segment and starts timing it. The caller must send it immediately.
    pub(crate) fn echo(&self) -> Frame {
        let mut attempt = self.0.lock();
        attempt.echo_since = Some(Instant::now());
        let bytes = usize::try_from(attempt.bytes.min(LARGEST_BYTES)).unwrap_or_default();
        Frame::plain(Tag::Echo, 0, vec![0; bytes])
    }

    /// Records that the peer echoed the test frame. Returns whether the connection uses the reduced TCP segment
    /// size.
    pub(crate) fn echoed(&self) -> bool {
        let mut attempt = self.0.lock();
        attempt.echo_since = None;
        attempt.is_small
    }

    /// Ends a connection attempt, and chooses the segment size for the next one. An unanswered echo counts as a stall
    /// only if it was sent at least `max_wait` ago. If the connection ended sooner, the peer may simply have died.
    pub(crate) fn end(&self, max_wait: Duration) {
        let mut attempt = self.0.lock();
        let is_lost = attempt
            .echo_since
            .is_some_and(|at| at.elapsed() >= max_wait);
        *attempt = Attempt {
            is_small: (is_lost || attempt.has_stalled) && !attempt.is_small,
            ..Attempt::default()
        };
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    const LONG: Duration = Duration::from_secs(600);

    #[tokio::test]
    async fn only_the_attempt_after_a_standstill_has_small_segments() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let segments = MtuProbe::default();
        let is_small = async || {
            let _ours = segments.connect(listener.local_addr().unwrap()).await;
            let (theirs, _) = listener.accept().await.unwrap();
            SockRef::from(&theirs).tcp_mss().unwrap() <= SMALL_BYTES
        };
        segments.timed_out();
        segments.end(Duration::ZERO);
        assert!(!is_small().await, "nobody answered at all");
        assert_eq!(segments.echo().payload.len(), 9000);
        segments.end(LONG);
        assert!(!is_small().await, "it ended at once");
        segments.echo();
        assert!(!segments.echoed());
        segments.end(Duration::ZERO);
        assert!(!is_small().await, "the echo came back");
        segments.echo();
        segments.end(Duration::ZERO);
        assert!(is_small().await, "the echo was lost");
        segments.timed_out();
        segments.end(Duration::ZERO);
        assert!(!is_small().await, "it did not help");
        segments.timed_out();
        segments.end(LONG);
        assert!(is_small().await, "the certificates did not get through");
    }
}
