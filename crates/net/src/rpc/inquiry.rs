//! Asks a peer for its cluster's facts, which a new node needs before it can format its directory and shake hands.
//!
//! The request opens the usual stream and sends no frame, so the peer records nothing and logs no refusal.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::Empty;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use phalanx_base::cluster_facts::Inheritance;
use phalanx_base::settings::Peer;
use tokio::net::TcpStream;

use super::transport::PATH;
use crate::handshake::facts_in;
use crate::tls::{Security, SecurityError};

/// Why a peer has told nothing. The text completes a sentence that begins with "node N".
#[derive(Debug, thiserror::Error)]
pub enum InquiryError {
    #[error("does not answer")]
    Timeout,
    #[error("cannot be reached: {0}")]
    Unreachable(#[from] std::io::Error),
    #[error("{0}")]
    Refused(String),
    #[error("broke the connection: {0}")]
    Broken(#[from] hyper::Error),
    #[error("responded with HTTP status {0}; check that its address is that of cluster.listen")]
    Status(StatusCode),
    #[error("cannot be asked: {0}")]
    Request(#[from] http::Error),
}

/// The facts of the peer's cluster; `None` from a peer of release 0.6.0.
pub async fn ask(
    peer: &Peer,
    cluster: &str,
    security: &Security,
    within: Duration,
) -> Result<Option<Inheritance>, InquiryError> {
    let asked = Box::pin(async {
        let socket = TcpStream::connect(&peer.address).await?;
        let socket = match security.connect(peer.id, cluster, socket).await {
            Ok(socket) => socket,
            Err(SecurityError::Refused(clause)) => return Err(InquiryError::Refused(clause)),
            Err(SecurityError::Broken(error)) => return Err(error.into()),
        };
        let (mut sender, connection) =
            http2::handshake(TokioExecutor::new(), TokioIo::new(socket)).await?;
        // The task ends when `sender` and the response are dropped.
        tokio::spawn(connection);
        let request = Request::post(format!("http://phalanx{PATH}")).body(Empty::<Bytes>::new())?;
        let response = sender.send_request(request).await?;
        match response.status() {
            StatusCode::OK => Ok(facts_in(response.headers())),
            status => Err(InquiryError::Status(status)),
        }
    });
    let answer = tokio::time::timeout(within, asked).await;
    answer.unwrap_or(Err(InquiryError::Timeout))
}
