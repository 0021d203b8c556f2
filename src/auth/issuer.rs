//! The public keys of one token issuer, from OpenID Connect discovery or from a file.
//!
//! One task fetches them: periodically, and when a token names an unknown key. Invariant: a failed
//! fetch changes nothing, so known keys survive the issuer's outage.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, USER_AGENT};
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Empty, Limited};
use jsonwebtoken::{Algorithm, DecodingKey};
use metrics::{counter, describe_counter};
use parking_lot::{Mutex, RwLock};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::ring_provider;
use crate::net::http_client::{self, HttpClient, HttpClientError};
use crate::settings::{IssuerSettings, is_protected_url};
use crate::util::file_watch::FileWatch;
use crate::util::log_throttle::LogThrottle;

const KEY_LOADS: &str = "phalanx_auth_key_loads_total";

const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Between two fetches that tokens with unknown keys cause.
const COOLDOWN: Duration = Duration::from_secs(5);
/// For the discovery document and the key set together.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_DOCUMENT_BYTES: usize = 1024 * 1024;

/// Why there are no new keys.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeysError {
    #[error(transparent)]
    Client(#[from] HttpClientError),
    #[error("failed to read {}: {source}", file.display())]
    Unreadable { file: PathBuf, source: io::Error },
    #[error("failed to fetch {url}: {}", http_client::describe(cause.as_ref()))]
    Fetch {
        url: String,
        cause: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("{url} answers {status}")]
    Status { url: String, status: StatusCode },
    #[error("no answer within {FETCH_TIMEOUT:?}")]
    Timeout,
    #[error("{origin} is not {expected}")]
    Malformed {
        origin: String,
        expected: &'static str,
    },
    #[error("the discovery document is that of another issuer, {0:?}")]
    OtherIssuer(String),
    #[error("the discovery document's jwks_uri {0:?} is not an https:// URL")]
    Unprotected(String),
    #[error("{} holds no RSA, P-256, P-384 or Ed25519 key for signatures", .0.display())]
    NoKeys(PathBuf),
}

/// A public key, and the algorithms that it may be used with.
#[derive(Debug)]
pub(super) struct Key {
    pub(super) decoding: DecodingKey,
    pub(super) algorithms: Vec<Algorithm>,
    jwk: Jwk,
}

/// The members of a JSON Web Key (RFC 7517) that matter here.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    #[serde(rename = "use")]
    usage: Option<String>,
    crv: String,
    n: String,
    e: String,
    x: String,
    y: String,
}

impl Key {
    /// `None` for shared secrets, encryption keys and unsupported curves.
    fn from_jwk(jwk: Jwk) -> Option<Self> {
        use Algorithm::{ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512};
        let point = || DecodingKey::from_ec_components(&jwk.x, &jwk.y);
        let (decoding, mut algorithms) = match (jwk.kty.as_str(), jwk.crv.as_str()) {
            ("RSA", _) => (
                DecodingKey::from_rsa_components(&jwk.n, &jwk.e),
                vec![RS256, RS384, RS512, PS256, PS384, PS512],
            ),
            ("EC", "P-256") => (point(), vec![ES256]),
            ("EC", "P-384") => (point(), vec![ES384]),
            ("OKP", "Ed25519") => (DecodingKey::from_ed_components(&jwk.x), vec![EdDSA]),
            _ => return None,
        };
        if let Some(name) = &jwk.alg {
            let pinned: Algorithm = name.parse().ok()?;
            algorithms.retain(|algorithm| *algorithm == pinned);
        }
        let signs = jwk.usage.as_deref().is_none_or(|usage| usage == "sig");
        let decoding = decoding.ok().filter(|_| signs && !algorithms.is_empty())?;
        Some(Self {
            decoding,
            algorithms,
            jwk,
        })
    }
}

#[derive(Debug)]
enum Source {
    File(FileWatch),
    Discovery(Box<HttpClient<Empty<Bytes>>>),
}

/// One `[[auth.issuers]]` block with its present keys.
#[derive(Debug)]
pub(super) struct Issuer {
    pub(super) settings: IssuerSettings,
    source: Source,
    /// `None` until the first successful fetch.
    keys: RwLock<Option<Vec<Arc<Key>>>>,
    /// Whether requests wait for a fetch.
    fetch_wanted: watch::Sender<bool>,
    last_wanted: Mutex<Option<Instant>>,
}

impl Issuer {
    pub(super) fn new(settings: &IssuerSettings) -> Result<Self, KeysError> {
        ring_provider::install();
        let (source, keys) = match given(&settings.jwks_file) {
            Some(file) => {
                let watch = FileWatch::new(vec![file.to_owned()]);
                let keys = read_file(file)?;
                if keys.is_empty() {
                    return Err(KeysError::NoKeys(file.to_owned()));
                }
                let keys: Vec<_> = keys.into_iter().map(Arc::new).collect();
                (Source::File(watch), Some(keys))
            }
            None => {
                let client = http_client::build(given(&settings.ca_file), FETCH_TIMEOUT)?;
                (Source::Discovery(Box::new(client)), None)
            }
        };
        Ok(Self {
            settings: settings.clone(),
            source,
            fetch_wanted: watch::Sender::new(keys.is_none()),
            keys: RwLock::new(keys),
            last_wanted: Mutex::new(None),
        })
    }

    fn url(&self) -> &str {
        self.settings.url.trim().trim_end_matches('/')
    }

    /// Whether an `iss` claim means this issuer. Providers differ in the trailing slash.
    pub(super) fn is_named(&self, name: &str) -> bool {
        name.trim_end_matches('/') == self.url()
    }

    /// The keys that a token with this key id may be signed with; `None` while no keys are known.
    pub(super) async fn keys(&self, id: Option<&str>) -> Option<Vec<Arc<Key>>> {
        let known = self.known(id);
        if known.as_ref().is_some_and(|keys| !keys.is_empty()) {
            return known;
        }
        if matches!(self.source, Source::Discovery(_)) {
            self.want_fetch();
            let mut wanted = self.fetch_wanted.subscribe();
            let fetched = async { wanted.wait_for(|wanted| !wanted).await.is_ok() };
            let _elapsed = timeout(FETCH_TIMEOUT, fetched).await;
        }
        self.known(id)
    }

    fn known(&self, id: Option<&str>) -> Option<Vec<Arc<Key>>> {
        let fits = |key: &&Arc<Key>| match (id, &key.jwk.kid) {
            (Some(wanted), Some(own)) => wanted == own,
            _ => true,
        };
        let keys = self.keys.read();
        Some(keys.as_ref()?.iter().filter(fits).cloned().collect())
    }

    fn want_fetch(&self) {
        let mut last = self.last_wanted.lock();
        if !*self.fetch_wanted.borrow() && last.is_none_or(|at| at.elapsed() >= COOLDOWN) {
            *last = Some(Instant::now());
            self.fetch_wanted.send_replace(true);
        }
    }

    /// Keeps the keys current and signals `changes`, until the future is dropped.
    pub(super) async fn run(&self, changes: &watch::Sender<()>) {
        describe_counter!(KEY_LOADS, "Attempts to load the keys of a token issuer");
        let issuer = self.url();
        let [loaded, failed] = ["loaded", "failed"]
            .map(|is| counter!(KEY_LOADS, "issuer" => issuer.to_owned(), "outcome" => is));
        let throttle = LogThrottle::default();
        let take = |keys: Result<Vec<Key>, KeysError>| match keys {
            Ok(keys) => {
                loaded.increment(1);
                self.replace(keys, changes);
                REFRESH_INTERVAL
            }
            Err(error) => {
                failed.increment(1);
                if throttle.is_news(&error.to_string()) {
                    tracing::warn!(issuer, %error, "failed to load an issuer's keys; known keys stay in use");
                }
                RETRY_INTERVAL
            }
        };
        match &self.source {
            Source::File(watch) => {
                let mut watch = watch.clone();
                loop {
                    watch.changed().await;
                    take(read_file(&self.settings.jwks_file));
                }
            }
            Source::Discovery(client) => loop {
                let fetched = timeout(FETCH_TIMEOUT, Box::pin(self.discover(client))).await;
                let pause = take(fetched.unwrap_or(Err(KeysError::Timeout)));
                self.fetch_wanted.send_replace(false);
                let mut wanted = self.fetch_wanted.subscribe();
                let wanted = async { wanted.wait_for(|wanted| *wanted).await.is_ok() };
                let _elapsed = timeout(pause, wanted).await;
            },
        }
    }

    /// Keys that stay keep their identity, because verified tokens refer to them.
    fn replace(&self, new: Vec<Key>, changes: &watch::Sender<()>) {
        let mut keys = self.keys.write();
        let old = keys.take().unwrap_or_default();
        let is_same = old
            .iter()
            .map(|key| &key.jwk)
            .eq(new.iter().map(|key| &key.jwk));
        let kept = new.into_iter().map(|key| {
            let same = old.iter().find(|old| old.jwk == key.jwk);
            same.cloned().unwrap_or_else(|| Arc::new(key))
        });
        let count = keys.insert(kept.collect()).len();
        drop((old, keys));
        if !is_same {
            changes.send_replace(());
            tracing::info!(issuer = self.url(), count, "loaded an issuer's keys");
        }
    }

    async fn discover(&self, client: &HttpClient<Empty<Bytes>>) -> Result<Vec<Key>, KeysError> {
        #[derive(Deserialize)]
        struct Discovery {
            issuer: String,
            jwks_uri: String,
        }
        let url = format!("{}/.well-known/openid-configuration", self.url());
        let document = get(client, &url).await?;
        let Ok(Discovery { issuer, jwks_uri }) = serde_json::from_slice(&document) else {
            let expected = "an OpenID Connect discovery document";
            return Err(KeysError::Malformed {
                origin: url,
                expected,
            });
        };
        if !self.is_named(&issuer) {
            return Err(KeysError::OtherIssuer(issuer));
        }
        let is_downgrade = url.starts_with("https:") && !jwks_uri.starts_with("https:");
        if is_downgrade || !is_protected_url(&jwks_uri) {
            return Err(KeysError::Unprotected(jwks_uri));
        }
        parse_keys(&get(client, &jwks_uri).await?, &jwks_uri)
    }
}

fn given(path: &Path) -> Option<&Path> {
    (!path.as_os_str().is_empty()).then_some(path)
}

async fn get(client: &HttpClient<Empty<Bytes>>, url: &str) -> Result<Bytes, KeysError> {
    let failed = |cause: Box<dyn std::error::Error + Send + Sync>| KeysError::Fetch {
        url: url.to_owned(),
        cause,
    };
    let request = Request::get(url)
        .header(ACCEPT, "application/jwk-set+json, application/json")
        .header(USER_AGENT, concat!("phalanx/", env!("CARGO_PKG_VERSION")))
        .body(Empty::new());
    let request = request.map_err(|error| failed(error.into()))?;
    let response = client.request(request).await;
    let response = response.map_err(|error| failed(error.into()))?;
    let status = response.status();
    if status != StatusCode::OK {
        let url = url.to_owned();
        return Err(KeysError::Status { url, status });
    }
    let body = Limited::new(response.into_body(), MAX_DOCUMENT_BYTES);
    Ok(body.collect().await.map_err(failed)?.to_bytes())
}

fn read_file(file: &Path) -> Result<Vec<Key>, KeysError> {
    let bytes = std::fs::read(file).map_err(|source| KeysError::Unreadable {
        file: file.to_owned(),
        source,
    })?;
    parse_keys(&bytes, &file.display().to_string())
}

/// The usable keys of a key set. One that is not understood does not spoil the others.
fn parse_keys(bytes: &[u8], origin: &str) -> Result<Vec<Key>, KeysError> {
    #[derive(Deserialize)]
    struct KeySet {
        keys: Vec<Value>,
    }
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    let set: KeySet = serde_json::from_slice(bytes).map_err(|_| KeysError::Malformed {
        origin: origin.to_owned(),
        expected: "a JSON Web Key Set, {\"keys\": [...]}",
    })?;
    let usable = |key| Key::from_jwk(serde_json::from_value(key).ok()?);
    Ok(set.keys.into_iter().filter_map(usable).collect())
}
