//! Parses a target URL, `http://host:port` or `https://host:port`, and attaches the token and CA certificate that
//! the CLI is configured with. URLs with a user name or path are rejected, because the client does not support them.

use std::fmt;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;

use http::HeaderValue;
use phalanx_net::http_client;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

use super::run::BenchError;

/// The token, the CA and the drill's header with which the generator connects to a node.
#[derive(Debug, Clone, Default)]
pub struct ConnectOptions {
    /// The value of `Authorization`. Mark it as sensitive, so that it is never printed.
    pub authorization: Option<HeaderValue>,
    /// The name and value of the header that a drill asks for.
    pub drill_header: Option<(&'static str, &'static str)>,
    /// The CA of the nodes' certificates, or `None` for the system's CAs.
    pub ca_file: Option<PathBuf>,
}

/// A server's address, resolved once.
#[derive(Clone)]
pub(crate) struct Target {
    /// What goes into the `Host` header.
    pub(super) host: String,
    /// The first address the name resolves to.
    pub(super) address: SocketAddr,
    /// The header lines of every request, such as `Authorization`.
    pub(super) common_headers: String,
    /// TLS configuration, for `https://` URLs.
    pub(super) tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
}

impl fmt::Debug for Target {
    /// Omits the token.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.host)
    }
}

impl Target {
    /// Parses and resolves a URL.
    pub(super) fn parse(url: &str, options: &ConnectOptions) -> Result<Self, BenchError> {
        let bad = |reason: &str| BenchError::Url {
            url: url.to_owned(),
            reason: reason.to_owned(),
        };
        let origin = http_client::origin(url).unwrap_or_default();
        let Some((scheme, host)) = origin.split_once("://") else {
            return Err(bad(
                "it must begin with http:// or https://, and only a host and a port may follow",
            ));
        };
        let is_tls = scheme == "https";
        let with_port = host.rsplit_once(':');
        let with_port = with_port.and_then(|(name, port)| Some((name, port.parse::<u16>().ok()?)));
        let (name, port) = with_port.unwrap_or((host, if is_tls { 443 } else { 80 }));
        let name = name.trim_matches(['[', ']']);
        let address = (name, port)
            .to_socket_addrs()
            .map_err(|error| bad(&format!("it does not resolve: {error}")))?
            .next()
            .ok_or_else(|| bad("it resolves to no address"))?;
        let tls = if is_tls {
            let config = http_client::tls_config(options.ca_file.as_deref());
            let config = config.map_err(|error| BenchError::Arguments(error.to_string()))?;
            let name = ServerName::try_from(name.to_owned());
            let name = name.map_err(|_| bad("its host name is not valid for TLS"))?;
            Some((Arc::new(config), name))
        } else {
            None
        };
        let token = options.authorization.as_ref();
        let token = token.and_then(|value| value.to_str().ok());
        let headers = token.map(|value| ("Authorization", value)).into_iter();
        let headers = headers.chain(options.drill_header);
        let lines = headers.map(|(name, value)| [name, ": ", value, "\r\n"].concat());
        Ok(Self {
            host: host.to_owned(),
            address,
            common_headers: lines.collect(),
            tls,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_addresses_are_taken_and_the_rest_refused() {
        let parse = |url: &str| Target::parse(url, &ConnectOptions::default());
        let target = parse("http://127.0.0.1:8080/").unwrap();
        assert_eq!(target.address, SocketAddr::from(([127, 0, 0, 1], 8080)));
        assert_eq!(target.host, "127.0.0.1:8080");
        assert_eq!(parse("http://127.0.0.1").unwrap().address.port(), 80);
        for bad in [
            "ftp://127.0.0.1:1",
            "127.0.0.1:1",
            "http://",
            "http://127.0.0.1:1/v1",
        ] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
