//! A web server on loopback with the discovery documents and key sets of any number of issuers.

use std::collections::HashMap;
use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use harness::authority::{Authority, CertificateSpec, Files};
use harness::temp_dir;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::SOON;

#[derive(Default)]
struct State {
    /// Response bodies by path.
    documents: Mutex<HashMap<String, String>>,
    /// The bearer token that every request needs.
    token: Mutex<Option<String>>,
    /// The lines of all request heads.
    seen: Mutex<Vec<String>>,
    is_down: AtomicBool,
    is_stopped: AtomicBool,
}

pub(crate) struct Site {
    pub(super) address: SocketAddr,
    pub(crate) origin: String,
    pub(crate) ca: PathBuf,
    state: Arc<State>,
    _directory: TempDir,
}

impl Site {
    /// The scheme is `http` or `https`.
    pub(crate) fn start(scheme: &str) -> Self {
        let directory = temp_dir();
        let files =
            Authority::new("issuers").issue(directory.path(), &CertificateSpec::name("127.0.0.1"));
        let tls = (scheme == "https").then(|| Arc::new(tls_config(&files)));
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::new(State::default());
        let shared = Arc::clone(&state);
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                if shared.is_stopped.load(Ordering::SeqCst) {
                    return;
                }
                socket.set_read_timeout(Some(SOON)).ok();
                match &tls {
                    Some(config) => {
                        let session = ServerConnection::new(Arc::clone(config)).unwrap();
                        shared.answer(StreamOwned::new(session, socket));
                    }
                    None => shared.answer(socket),
                }
            }
        });
        Self {
            address,
            origin: format!("{scheme}://{address}"),
            ca: files.ca,
            state,
            _directory: directory,
        }
    }

    pub(crate) fn url(&self, path: &str) -> String {
        format!("{}/{path}", self.origin)
    }

    pub(crate) fn serve(&self, url: &str, document: &Value) {
        let path = url.strip_prefix(&self.origin).unwrap().to_owned();
        self.state
            .documents
            .lock()
            .insert(path, document.to_string());
    }

    /// Serves an issuer's discovery document and its key set.
    pub(crate) fn publish(&self, issuer: &str, key_set: &Value) {
        let keys = format!("{issuer}/keys");
        self.serve(&keys, key_set);
        let discovery = json!({"issuer": issuer, "jwks_uri": keys});
        self.serve(
            &format!("{issuer}/.well-known/openid-configuration"),
            &discovery,
        );
    }

    pub(super) fn require_token(&self, token: &str) {
        *self.state.token.lock() = Some(token.to_owned());
    }

    /// While down, the server answers 503.
    pub(crate) fn set_down(&self, is_down: bool) {
        self.state.is_down.store(is_down, Ordering::SeqCst);
    }

    pub(crate) fn requests_for(&self, path: &str) -> usize {
        let (seen, start) = (self.state.seen.lock(), format!("GET /{path} "));
        seen.iter().filter(|line| line.starts_with(&start)).count()
    }

    /// Whether a request had this header.
    pub(super) fn has_seen(&self, header: &str) -> bool {
        let seen = self.state.seen.lock();
        seen.iter().any(|line| value_of(line, header).is_some())
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.state.is_stopped.store(true, Ordering::SeqCst);
        TcpStream::connect(self.address).ok();
    }
}

impl State {
    fn answer(&self, mut socket: impl Read + Write) {
        let lines = BufReader::new(&mut socket).lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let path = head.first().and_then(|line| line.split(' ').nth(1));
        let document = path.and_then(|path| self.documents.lock().get(path).cloned());
        let given = head.iter().find_map(|line| value_of(line, "authorization"));
        let wanted = self.token.lock().as_ref().map(|it| format!("Bearer {it}"));
        let (status, body) = match document {
            _ if self.is_down.load(Ordering::SeqCst) => (503, String::new()),
            _ if wanted.is_some() && given != wanted.as_deref() => (401, String::new()),
            Some(document) => (200, document),
            None => (404, String::new()),
        };
        self.seen.lock().extend(head);
        let length = body.len();
        let head = format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {length}");
        let written = socket.write_all(format!("{head}\r\n\r\n{body}").as_bytes());
        written.and_then(|()| socket.flush()).ok();
    }
}

fn value_of<'a>(line: &'a str, header: &str) -> Option<&'a str> {
    let (name, value) = line.split_once(':')?;
    name.eq_ignore_ascii_case(header).then(|| value.trim())
}

fn tls_config(files: &Files) -> ServerConfig {
    let certificate = CertificateDer::from_pem_file(&files.certificate).unwrap();
    let key = PrivateKeyDer::from_pem_file(&files.private_key).unwrap();
    #[expect(deprecated, reason = "the node uses ring too")]
    let provider = Arc::new(ring::default_provider());
    ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)
        .unwrap()
}
