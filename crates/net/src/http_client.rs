//! The HTTP/1.1 client for all requests other than those between cluster members: requests to token issuers, webhooks
//! and object stores, and those from the CLI to a node.
//!
//! It speaks `http` and `https`, follows no redirect and takes no proxy from the environment. It applies a timeout only
//! to establishing the TCP connection. Callers put a deadline on the whole request, including the TLS handshake.

mod ca_file;
mod connector;
mod trust;

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Body;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::{self, ClientConfig};

use self::ca_file::CaFile;
use self::connector::Connector;
pub use self::connector::Proxy;

/// How long an unused connection stays in the pool.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// A pooling client that sends bodies of type `B`. Clones share the pool.
pub type HttpClient<B> = Client<HttpsConnector<Connector>, B>;

/// Why a client cannot be built.
#[derive(Debug, thiserror::Error)]
pub enum HttpClientError {
    #[error("failed to read the CA file {}: {source}", file.display())]
    UnreadableCa { file: PathBuf, source: io::Error },
    #[error("the CA file {} holds no usable certificate in PEM format", file.display())]
    MalformedCa { file: PathBuf },
    #[error("failed to set up TLS: {0}")]
    Tls(#[from] rustls::Error),
}

/// Normalizes an HTTP or HTTPS URL to `scheme://host[:port]`. `None` if the URL is invalid, or has a user name, a query
/// or a path other than `/`.
pub fn origin(url: &str) -> Option<String> {
    let (scheme, rest) = url.trim().split_once("://")?;
    let scheme = scheme.to_ascii_lowercase();
    let authority = rest.strip_suffix('/').unwrap_or(rest);
    let is_plain = !authority.contains('@') && authority.parse::<http::uri::Authority>().is_ok();
    (is_plain && matches!(scheme.as_str(), "http" | "https"))
        .then(|| format!("{scheme}://{authority}"))
}

/// Builds a client that trusts only `ca_file` if given, or else the system's CAs.
pub fn build<B>(
    ca_file: Option<&Path>,
    connect_timeout: Duration,
) -> Result<HttpClient<B>, HttpClientError>
where
    B: Body + Send,
    B::Data: Send,
{
    build_with_proxy(ca_file, connect_timeout, None)
}

/// As [`build`], with all connections through `proxy` if there is one.
pub fn build_with_proxy<B>(
    ca_file: Option<&Path>,
    connect_timeout: Duration,
    proxy: Option<Proxy>,
) -> Result<HttpClient<B>, HttpClientError>
where
    B: Body + Send,
    B::Data: Send,
{
    let connector = HttpsConnectorBuilder::new()
        .with_tls_config(tls_config(ca_file)?)
        .https_or_http()
        .enable_http1()
        .wrap_connector(Connector::new(connect_timeout, proxy));
    Ok(Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(POOL_IDLE_TIMEOUT)
        .build(connector))
}

/// The TLS configuration of [`build`], without ALPN, for clients of other protocols.
pub fn tls_config(ca_file: Option<&Path>) -> Result<ClientConfig, HttpClientError> {
    let trust: Arc<dyn ServerCertVerifier> = match ca_file {
        Some(file) => Arc::new(CaFile::open(file)?),
        None => trust::of_system(),
    };
    let provider = phalanx_base::util::verifier::crypto_provider();
    Ok(ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(trust)
        .with_no_client_auth())
}

/// Formats an error with its causes, adding a remedy for TLS errors. hyper's own message says only "client
/// error (Connect)".
pub fn describe(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        let cause = cause.to_string();
        if !text.ends_with(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    if let Some(tls) = tls_error(error)
        && let Some(explained) = trust::explain(tls)
    {
        return text.replace(&tls.to_string(), &explained);
    }
    text
}

fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    // `io::Error::source` skips the wrapped error, so use `get_ref`.
    let cause = match error.downcast_ref().and_then(io::Error::get_ref) {
        Some(wrapped) => Some(wrapped as &(dyn Error + 'static)),
        None => error.source(),
    };
    error.downcast_ref().or_else(|| tls_error(cause?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_origins_are_taken() {
        assert_eq!(origin("http://a:81/").as_deref(), Some("http://a:81"));
        assert_eq!(
            origin("http://[::1]:81").as_deref(),
            Some("http://[::1]:81")
        );
        assert_eq!(origin("HTTPS://a").as_deref(), Some("https://a"));
        for bad in ["a:81", "ftp://a", "http://", "http://a/b", "http://u@a"] {
            assert_eq!(origin(bad), None, "{bad}");
        }
    }
}
