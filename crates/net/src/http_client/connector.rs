//! Opens the TCP connection of a request: to the server, or to an HTTP proxy.
//!
//! `https` requests are tunneled through the proxy with `CONNECT`. Plain `http` requests are sent to it without a
//! tunnel, because many proxies allow `CONNECT` only to port 443.

use std::error::Error;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::header::{HOST, PROXY_AUTHORIZATION};
use http::uri::Scheme;
use http::{HeaderValue, Request, StatusCode, Uri};
use http_body_util::Empty;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tower_service::Service;

type BoxError = Box<dyn Error + Send + Sync>;
type Tcp = TokioIo<TcpStream>;

/// An HTTP proxy.
#[derive(Clone)]
pub struct Proxy {
    pub url: Uri,
    /// Supplies `Proxy-Authorization` for `CONNECT` tunnels. For plain `http` requests, the caller sets the header.
    pub authorization: Arc<dyn Fn() -> Option<HeaderValue> + Send + Sync>,
}

#[derive(Debug, thiserror::Error)]
enum ProxyError {
    #[error("failed to reach the proxy")]
    Unreachable(#[source] BoxError),
    #[error("the proxy answered {0} to CONNECT")]
    Refused(StatusCode),
    #[error("the proxy sent no valid response to CONNECT")]
    Broken(#[from] hyper::Error),
}

#[derive(Clone)]
pub struct Connector {
    tcp: HttpConnector,
    proxy: Option<Proxy>,
}

impl Connector {
    pub(super) fn new(connect_timeout: Duration, proxy: Option<Proxy>) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(connect_timeout));
        Self { tcp, proxy }
    }

    async fn connect(mut self, server: Uri) -> Result<Socket, BoxError> {
        let is_proxy = self.proxy.is_some() && server.scheme() == Some(&Scheme::HTTP);
        let Some(proxy) = self.proxy else {
            let tcp = self.tcp.call(server).await?;
            return Ok(Socket { tcp, is_proxy });
        };
        let tcp = self.tcp.call(proxy.url.clone()).await;
        let mut tcp = tcp.map_err(|error| ProxyError::Unreachable(error.into()))?;
        if !is_proxy {
            tcp = tunnel(tcp, &server, (proxy.authorization)()).await?;
        }
        Ok(Socket { tcp, is_proxy })
    }
}

impl Service<Uri> for Connector {
    type Response = Socket;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Socket, BoxError>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.tcp.poll_ready(context).map_err(BoxError::from)
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        Box::pin(self.clone().connect(server))
    }
}

/// Opens a `CONNECT` tunnel. hyper-util's tunnel is not used, because it hides the status with which a proxy refuses.
async fn tunnel(
    proxy: Tcp,
    server: &Uri,
    authorization: Option<HeaderValue>,
) -> Result<Tcp, BoxError> {
    let (host, port) = (server.host().unwrap_or_default(), server.port_u16());
    let target = format!("{host}:{}", port.unwrap_or(443));
    let mut request = Request::connect(&target).header(HOST, &target);
    if let Some(authorization) = authorization {
        request = request.header(PROXY_AUTHORIZATION, authorization);
    }
    let request = request.body(Empty::<Bytes>::new())?;
    let handshake = hyper::client::conn::http1::handshake(proxy).await;
    let (mut sender, connection) = handshake.map_err(ProxyError::from)?;
    tokio::spawn(connection.with_upgrades());
    let response = sender.send_request(request).await;
    let response = response.map_err(ProxyError::from)?;
    if !response.status().is_success() {
        return Err(ProxyError::Refused(response.status()).into());
    }
    let tunnel = hyper::upgrade::on(response).await;
    // Dropping the read buffer loses nothing, because a TLS server sends no data before the client does.
    let parts = tunnel.map_err(ProxyError::from)?.downcast::<Tcp>();
    Ok(parts
        .map_err(|_| io::Error::other("the tunnel is not TCP"))?
        .io)
}

/// A TCP connection that tells hyper whether it leads to a proxy. If it does, hyper sends absolute URLs, as proxies
/// require.
#[derive(Debug)]
pub struct Socket {
    tcp: Tcp,
    is_proxy: bool,
}

impl Connection for Socket {
    fn connected(&self) -> Connected {
        self.tcp.connected().proxy(self.is_proxy)
    }
}

impl Read for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_read(context, buffer)
    }
}

impl Write for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tcp).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tcp).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.tcp.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(context)
    }
}
