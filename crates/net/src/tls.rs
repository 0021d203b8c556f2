//! Secures a TCP connection between members before the handshake: either plaintext or mutual TLS
//! 1.3, never a mix.
//!
//! Invariants: with TLS, no byte from a peer reaches HTTP/2 until its certificate has been verified
//! against the CA, anew for every connection; the node handshake checks the certificate's identity
//! against [`member_name`], on both sides; no part of a key or certificate is ever printed.

mod credentials;
mod diagnostics;
mod files;
mod https;
mod names;
mod reload;
mod socket;

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use self::credentials::Credentials;
pub(crate) use self::diagnostics::lacks;
pub use self::files::{TlsError, TlsFiles};
pub use self::https::HttpsCertificate;
pub(crate) use self::socket::Socket;
use super::NodeId;

/// First byte of a TLS handshake record.
pub const TLS_HANDSHAKE: u8 = 0x16;
/// First byte of a TLS alert record.
const TLS_ALERT: u8 = 0x15;
/// The fatal TLS alert "unexpected message", sent to a plaintext peer.
const UNEXPECTED_MESSAGE_ALERT: [u8; 7] = [TLS_ALERT, 3, 3, 0, 2, 2, 10];
/// An empty HTTP/2 SETTINGS frame, which a plaintext node sends to a TLS peer.
const EMPTY_SETTINGS_FRAME: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
/// How long a refused connection is kept open, so that the peer can read the reason for the refusal.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Limits how many refused connections are kept open for `LINGER_TIMEOUT`. Any further ones are closed immediately.
static MAX_LINGERING: Semaphore = Semaphore::const_new(64);
/// The maximum number of bytes to read and discard from a refused connection before closing it.
const LINGER_BYTES: u64 = 64 * 1024;

/// The DNS name that the certificate of a node must carry.
#[must_use]
pub fn member_name(node: NodeId, cluster: &str) -> String {
    format!("node-{node}.{cluster}")
}

/// How peer connections are secured.
#[derive(Debug, Clone)]
pub enum Security {
    /// Without TLS.
    Plaintext,
    /// With certificates on both sides.
    Tls(Arc<Tls>),
}

/// What the certificate of the other side proves.
#[derive(Debug, Clone)]
pub(crate) enum Proof {
    /// Without TLS, no proof is needed.
    NotNeeded,
    /// The certificate's DNS names.
    Names(Arc<[String]>),
}

/// Why a connection was not secured.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SecurityError {
    /// Either side refused the other. The text gives cause and remedy; the caller prepends the peer's name.
    #[error("{0}")]
    Refused(String),
    /// The connection failed.
    #[error("{0}")]
    Broken(#[from] io::Error),
}

impl Security {
    /// Secures a connection that this node opened.
    pub(crate) async fn connect(
        &self,
        to: NodeId,
        cluster: &str,
        socket: TcpStream,
    ) -> Result<Socket, SecurityError> {
        let Self::Tls(tls) = self else {
            return Ok(Socket::opened(socket));
        };
        let name = ServerName::try_from(member_name(to, cluster)).map_err(io::Error::other)?;
        let connector = TlsConnector::from(Arc::clone(&tls.current().client));
        match connector.connect(name, socket).into_fallible().await {
            Ok(stream) => Ok(Socket::secured(stream.into())),
            Err((error, socket)) => {
                tokio::spawn(linger(socket, &[]));
                Err(diagnostics::classify(error))
            }
        }
    }

    /// Secures a connection that a peer opened.
    pub(crate) async fn accept(&self, socket: TcpStream) -> Result<Socket, SecurityError> {
        let mut first = [0];
        if socket.peek(&mut first).await? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        let speaks_tls = first == [TLS_HANDSHAKE];
        match self {
            Self::Plaintext if speaks_tls => {
                tokio::spawn(linger(socket, &EMPTY_SETTINGS_FRAME));
                Err(SecurityError::Refused(diagnostics::SPEAKS_TLS.to_owned()))
            }
            Self::Plaintext => Ok(Socket::accepted(socket)),
            Self::Tls(_) if !speaks_tls => {
                tokio::spawn(linger(socket, &UNEXPECTED_MESSAGE_ALERT));
                Err(SecurityError::Refused(
                    diagnostics::SPEAKS_PLAINTEXT.to_owned(),
                ))
            }
            Self::Tls(tls) => {
                let acceptor = TlsAcceptor::from(Arc::clone(&tls.current().server));
                match acceptor.accept(socket).into_fallible().await {
                    Ok(stream) => Ok(Socket::secured(stream.into())),
                    Err((error, socket)) => {
                        tokio::spawn(linger(socket, &[]));
                        Err(diagnostics::classify(error))
                    }
                }
            }
        }
    }
}

/// Sends `last` on a refused connection, and then discards incoming data until the peer closes its side or a limit is
/// reached. Closing a socket that has unread data would reset the connection, and the peer might never see the refusal.
async fn linger(mut socket: TcpStream, last: &'static [u8]) {
    let Ok(_permit) = MAX_LINGERING.try_acquire() else {
        return;
    };
    let _cut = tokio::time::timeout(LINGER_TIMEOUT, async {
        socket.write_all(last).await?;
        socket.shutdown().await?;
        let mut rest = socket.take(LINGER_BYTES);
        tokio::io::copy(&mut rest, &mut tokio::io::sink()).await
    })
    .await;
}

/// Describes a refused connection. The peer's port is left out because it changes with each attempt, and repeated log
/// messages are throttled only if their text is identical.
pub(crate) fn refused_from(address: SocketAddr, clause: &str) -> String {
    format!("a peer at {} {clause}", address.ip())
}

/// This node's current TLS credentials, and the files to reload them from.
pub struct Tls {
    files: TlsFiles,
    /// The name that the certificate must carry.
    name: String,
    current: RwLock<Arc<Credentials>>,
}

impl Tls {
    /// Reads the files of a node.
    ///
    /// A wrong validity period, CA or name is logged as an error but does not prevent startup: peers refuse the node,
    /// and it recovers when the files are replaced.
    ///
    /// # Errors
    /// When a file cannot be used at all.
    pub fn load(node: NodeId, cluster: &str, files: TlsFiles) -> Result<Arc<Self>, TlsError> {
        let name = member_name(node, cluster);
        let credentials = Credentials::new(&files, &files.read()?)?;
        if let Err(error) = credentials.check(&name, &files) {
            phalanx_base::error!(%error, "this node's TLS certificate is invalid, so the other members will refuse this node");
        }
        Ok(Arc::new(Self {
            files,
            name,
            current: RwLock::new(Arc::new(credentials)),
        }))
    }

    /// Reads the files and validates them as peers would.
    ///
    /// # Errors
    /// When they would be refused.
    pub fn check(node: NodeId, cluster: &str, files: &TlsFiles) -> Result<(), TlsError> {
        Credentials::new(files, &files.read()?)?.check(&member_name(node, cluster), files)
    }

    /// When the certificate in use expires, in Unix seconds.
    pub fn not_after(&self) -> u64 {
        self.current.read().not_after
    }

    fn current(&self) -> Arc<Credentials> {
        Arc::clone(&self.current.read())
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls")
            .field("files", &self.files)
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
pub(crate) mod tests;
