//! TLS to a PostgreSQL server whose certificate must come from the authorities in `sslrootcert`.
//!
//! libpq trusts only that file. sqlx also trusts the system's roots, and accepts neither a custom TLS configuration nor
//! an open stream. So sqlx connects to a Unix socket in this process, and a relay forwards each connection to the
//! server over TLS.
//!
//! Invariant: nothing from sqlx is forwarded before the server is verified, and the relay refuses other processes.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::runtime::tasks::Tasks;
use phalanx_actors::text::as_utf8;
use phalanx_base::util::verifier::{Verifier, crypto_provider};
use sqlx::ConnectOptions as _;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::task::{JoinHandle, JoinSet};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};

use super::session::CONNECT_TIMEOUT;

/// The message `SSLRequest` of PostgreSQL's protocol.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// The pause after a failed `accept`, which usually means that file descriptors have run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// A running relay. Dropping it closes its connections.
#[derive(Debug)]
pub(crate) struct TlsRelay(JoinHandle<()>);

impl TlsRelay {
    /// Starts a relay if these options need one, and returns the options to connect with.
    pub(crate) fn start(
        options: &PgConnectOptions,
    ) -> io::Result<(PgConnectOptions, Option<Self>)> {
        let Some(upstream) = Upstream::of(options) else {
            return Ok((options.clone(), None));
        };
        let directory = socket_directory()?;
        let listener = UnixListener::bind(directory.join(format!(".s.PGSQL.{}", upstream.port)))?;
        let relay =
            Self(Tasks::current().spawn("postgres-relay", accept(listener, Arc::new(upstream))));
        let relayed = options.clone().socket(directory);
        Ok((relayed.ssl_mode(PgSslMode::Disable), Some(relay)))
    }
}

impl Drop for TlsRelay {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The directory for the relay's socket. On Linux, it is a name in the abstract socket namespace, which needs no
/// writable file system and leaves nothing behind.
fn socket_directory() -> io::Result<PathBuf> {
    let name = format!("phalanx-{:016x}", rand::random::<u64>());
    if cfg!(target_os = "linux") {
        return Ok(format!("\0{name}").into());
    }
    let directory = std::env::temp_dir().join(name);
    std::fs::create_dir(&directory)?;
    Ok(directory)
}

async fn accept(listener: UnixListener, upstream: Arc<Upstream>) {
    let mut connections = JoinSet::new();
    loop {
        match listener.accept().await {
            // Accept only this process. Another one could otherwise log in with this node's client certificate.
            Ok((local, _)) if is_own_process(&local) => {
                connections.spawn(relay(local, Arc::clone(&upstream)));
            }
            Ok(_) => {}
            Err(_) => tokio::time::sleep(ACCEPT_BACKOFF).await,
        }
        while connections.try_join_next().is_some() {}
    }
}

fn is_own_process(local: &UnixStream) -> bool {
    let peer = local.peer_cred().ok().and_then(|peer| peer.pid());
    peer.is_some_and(|pid| u32::try_from(pid) == Ok(std::process::id()))
}

/// Relays one connection until either side closes it. If relaying fails, sqlx sees its connection close.
async fn relay(mut local: UnixStream, upstream: Arc<Upstream>) -> io::Result<u64> {
    let (mut from_local, mut to_local) = local.split();
    match tokio::time::timeout(CONNECT_TIMEOUT, Box::pin(upstream.connect())).await? {
        Ok(server) => {
            let (mut from_server, mut to_server) = tokio::io::split(server);
            tokio::select! {
                sent = tokio::io::copy(&mut from_local, &mut to_server) => sent,
                received = tokio::io::copy(&mut from_server, &mut to_local) => received,
            }
        }
        Err(error) => {
            to_local.write_all(&error_response(&error)).await?;
            // Drain the socket until sqlx closes it. Closing it now could make sqlx's first write fail, and sqlx
            // would then never read the error.
            tokio::io::copy(&mut from_local, &mut tokio::io::sink()).await
        }
    }
}

/// The message `ErrorResponse`, with the SQLSTATE for a connection that could not be established.
fn error_response(error: &io::Error) -> Vec<u8> {
    let reason = error.to_string().replace('\0', " ");
    let fields = format!("SFATAL\0VFATAL\0C08001\0Mno verified TLS connection: {reason}\0\0");
    let length = u32::try_from(fields.len() + 4).unwrap_or(u32::MAX);
    [b"E", &length.to_be_bytes()[..], fields.as_bytes()].concat()
}

/// The server, and how to verify it.
struct Upstream {
    host: String,
    hostaddr: Option<String>,
    port: u16,
    checks_name: bool,
    roots: Pem,
    certificate: Option<Pem>,
    key: Option<Pem>,
}

impl Upstream {
    /// `None` if these options need no relay.
    fn of(options: &PgConnectOptions) -> Option<Self> {
        let checks_name = match options.get_ssl_mode() {
            PgSslMode::VerifyFull => true,
            PgSslMode::VerifyCa => false,
            _ => return None,
        };
        if options.get_socket().is_some() || options.get_host().starts_with('/') {
            return None;
        }
        // sqlx has no getters for the TLS options, so read them from its URL. Use a dummy user and host, because sqlx
        // does not escape them when it builds the URL.
        let url = options.clone().username("u").host("h").to_url_lossy();
        let parameter = |name: &str| {
            let (_, value) = url.query_pairs().find(|(found, _)| found == name)?;
            (!value.is_empty()).then(|| value.into_owned())
        };
        Some(Self {
            host: options.get_host().trim_matches(['[', ']']).to_owned(),
            hostaddr: parameter("hostaddr"),
            port: options.get_port(),
            checks_name,
            roots: Pem(parameter("sslrootcert")?),
            certificate: parameter("sslcert").map(Pem),
            key: parameter("sslkey").map(Pem),
        })
    }

    async fn connect(&self) -> io::Result<TlsStream<TcpStream>> {
        let connector = TlsConnector::from(Arc::new(self.config().await?));
        let name = ServerName::try_from(self.host.clone()).map_err(io::Error::other)?;
        let address = self.hostaddr.as_ref().unwrap_or(&self.host);
        let mut socket = TcpStream::connect((address.as_str(), self.port)).await?;
        socket.set_nodelay(true)?;
        socket.write_all(&SSL_REQUEST).await?;
        if socket.read_u8().await? != b'S' {
            return Err(io::Error::other("the server does not support TLS"));
        }
        connector.connect(name, socket).await
    }

    /// Reads the files for each connection, so that they can be replaced while the node runs.
    async fn config(&self) -> io::Result<ClientConfig> {
        let provider = crypto_provider();
        let roots = self.roots.certificates("sslrootcert").await?;
        let verifier = Verifier::postgres(roots, self.checks_name);
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        match (&self.certificate, &self.key) {
            (None, None) => Ok(builder.with_no_client_auth()),
            (Some(certificate), Some(key)) => {
                let chain = certificate.certificates("sslcert").await?;
                let key = PrivateKeyDer::from_pem_slice(&key.read("sslkey").await?)
                    .map_err(|_| io::Error::other("`sslkey` holds no unencrypted PEM key"))?;
                let config = builder.with_client_auth_cert(chain, key);
                config.map_err(io::Error::other)
            }
            _ => Err(io::Error::other(
                "`sslcert` and `sslkey` must be set together",
            )),
        }
    }
}

/// PEM text, or `file: ` and a path, as sqlx writes them into a URL.
struct Pem(String);

impl Pem {
    async fn read(&self, parameter: &str) -> io::Result<Vec<u8>> {
        let Some(path) = self.0.strip_prefix("file: ") else {
            return Ok(self.0.clone().into_bytes());
        };
        let read = tokio::fs::read(path).await;
        let bytes = read
            .map_err(|error| io::Error::other(format!("failed to read `{parameter}`: {error}")))?;
        Ok(as_utf8(&bytes).into_owned())
    }

    async fn certificates(&self, parameter: &str) -> io::Result<Vec<CertificateDer<'static>>> {
        let text = self.read(parameter).await?;
        let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
        let found = found.ok().filter(|found| !found.is_empty());
        found.ok_or_else(|| io::Error::other(format!("`{parameter}` holds no PEM certificates")))
    }
}
