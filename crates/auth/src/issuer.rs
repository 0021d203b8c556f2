//! The public keys of one token issuer, fetched from the issuer or read from a file.
//!
//! One task fetches them: periodically, and when no known key verifies a token. Invariant: a failed
//! fetch removes no key, so known keys stay usable while the issuer is down.

mod cache;
mod fetch;
mod key_set;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use http::uri::InvalidUri;
use metrics::Counter;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use self::cache::KeyCache;
use self::fetch::{FETCH_TIMEOUT, Fetcher};
use self::key_set::KeySet;
pub(super) use self::key_set::{Key, KeyDefect};
use phalanx_base::settings::IssuerSettings;
use phalanx_base::util::file_watch::FileWatch;
use phalanx_base::util::log_throttle::LogThrottle;
use phalanx_base::util::secret::SecretError;
use phalanx_net::http_client::{self, HttpClientError};

use super::denial::Denial;
use super::policy::Policy;
use super::ring_provider;

phalanx_actors::declare_metrics! {
    /// Loads of an issuer's keys: `loaded` or `failed`.
    fn key_loads(issuer, outcome) -> Counter = "phalanx_auth_key_loads_total";
}

const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The minimum interval between fetches triggered by unknown keys.
const COOLDOWN: Duration = Duration::from_secs(5);

/// Why loading keys failed.
#[derive(Debug, thiserror::Error)]
pub enum KeysError {
    #[error(transparent)]
    Client(#[from] HttpClientError),
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error("`proxy` is not a URL: {0}")]
    Proxy(#[from] InvalidUri),
    #[error("failed to read {}: {source}", file.display())]
    Unreadable { file: PathBuf, source: io::Error },
    #[error("failed to fetch {url}: {}", http_client::describe(cause.as_ref()))]
    Fetch {
        url: String,
        cause: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("{url} answers {status}{remedy}")]
    Status {
        url: String,
        status: StatusCode,
        remedy: &'static str,
    },
    #[error("no answer within {FETCH_TIMEOUT:?}")]
    Timeout,
    #[error("{origin} is not {expected}")]
    Malformed {
        origin: String,
        expected: &'static str,
    },
    #[error(
        "the discovery document belongs to another issuer, {0:?}; if tokens have that `iss`, set `url` to it, and \
         set `jwks_url` to the URL of the key set"
    )]
    OtherIssuer(String),
    #[error("the discovery document's jwks_uri {0:?} is not an https:// URL; set `jwks_url`")]
    InsecureJwksUri(String),
    #[error("{} holds no RSA, P-256, P-384 or Ed25519 key for signatures{skipped}", file.display())]
    NoKeys { file: PathBuf, skipped: String },
}

#[derive(Debug)]
enum Source {
    File(FileWatch),
    Remote(Box<Fetcher>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FetchState {
    /// A fetch has been requested or is running. Callers of `refresh` wait for it to end.
    Pending,
    Succeeded,
    Failed,
}

/// One `[[auth.issuers]]` block with its current keys.
#[derive(Debug)]
pub(super) struct Issuer {
    pub(super) settings: IssuerSettings,
    source: Source,
    /// `None` until the first successful load.
    keys: RwLock<Option<KeySet>>,
    fetch: watch::Sender<FetchState>,
    last_requested: Mutex<Option<Instant>>,
}

impl Issuer {
    pub(super) fn new(settings: &IssuerSettings) -> Result<Self, KeysError> {
        ring_provider::install();
        let (source, keys) = match non_empty(&settings.jwks_file) {
            Some(file) => {
                let watch = FileWatch::new(vec![file.to_owned()]);
                let set = read_file(file)?;
                if set.keys.is_empty() {
                    let reasons = set.skipped.iter().map(|key| format!("; {key}"));
                    return Err(KeysError::NoKeys {
                        file: file.to_owned(),
                        skipped: reasons.collect(),
                    });
                }
                (Source::File(watch), Some(set))
            }
            None => (Source::Remote(Box::new(Fetcher::new(settings)?)), None),
        };
        Ok(Self {
            settings: settings.clone(),
            source,
            keys: RwLock::new(keys),
            fetch: watch::Sender::new(FetchState::Pending),
            last_requested: Mutex::new(None),
        })
    }

    /// Whether the `iss` claim `name` identifies this issuer. Trailing slashes are ignored, because providers differ
    /// in them. Google's `iss` may also lack the `https://`.
    pub(super) fn is_named(&self, name: &str) -> bool {
        let own = self.settings.name();
        name.trim_end_matches('/') == own
            || (name, own) == ("accounts.google.com", "https://accounts.google.com")
    }

    /// The candidate keys for a token with this key id. Do not hold them across an await: while any `Arc` to a
    /// withdrawn key exists, the tokens that it has verified remain valid.
    pub(super) fn keys(&self, id: Option<&str>) -> Result<Vec<Arc<Key>>, Denial> {
        let guard = self.keys.read();
        let set = guard.as_ref().ok_or(Denial::KeysUnavailable)?;
        let fits = |key: &&Arc<Key>| id.is_none() || key.id.is_none() || key.id.as_deref() == id;
        let keys: Vec<Arc<Key>> = set.keys.iter().filter(fits).cloned().collect();
        if !keys.is_empty() {
            return Ok(keys);
        }
        let skipped = set.skipped.iter().find(|key| key.id.as_deref() == id);
        Err(skipped.map_or(Denial::UnknownKey, |key| Denial::UnusableKey(key.defect)))
    }

    /// Whether a usable key has this id.
    pub(super) fn has_key(&self, id: &str) -> bool {
        let has = |set: &KeySet| set.keys.iter().any(|key| key.id.as_deref() == Some(id));
        self.keys.read().as_ref().is_some_and(has)
    }

    /// Requests a fetch, unless one was requested within `COOLDOWN`. Waits for any pending fetch, and returns whether
    /// the latest fetch succeeded. Always returns `true` for keys from a file.
    pub(super) async fn refresh(&self) -> bool {
        if matches!(self.source, Source::File(_)) {
            return true;
        }
        self.request_fetch();
        let mut state = self.fetch.subscribe();
        let succeeded = async {
            let ended = state.wait_for(|state| *state != FetchState::Pending).await;
            ended.is_ok_and(|state| *state == FetchState::Succeeded)
        };
        timeout(FETCH_TIMEOUT, succeeded).await.unwrap_or(false)
    }

    fn request_fetch(&self) {
        let mut last = self.last_requested.lock();
        let is_pending = *self.fetch.borrow() == FetchState::Pending;
        if !is_pending && last.is_none_or(|at| at.elapsed() >= COOLDOWN) {
            *last = Some(Instant::now());
            self.fetch.send_replace(FetchState::Pending);
        }
    }

    /// Returns a warning for each role in this issuer's settings that the policy does not define, and for each skipped
    /// key in `jwks_file`.
    pub(super) fn warnings(&self, policy: &Policy) -> Vec<String> {
        let settings = &self.settings;
        let allowed = settings.allowed_roles.iter().flatten();
        let roles = settings.default_roles.iter().chain(allowed);
        let undefined = roles.filter(|role| !policy.roles.contains_key(role.trim()));
        let issuer = settings.name();
        let mut warnings: Vec<String> = undefined
            .map(|role| {
                format!(
                    "the issuer {issuer} is configured with the role {role:?}, which the policy lacks"
                )
            })
            .collect();
        let keys = self.keys.read();
        if let (Some(file), Some(set)) = (non_empty(&settings.jwks_file), keys.as_ref()) {
            let skipped = set.skipped.iter();
            warnings.extend(skipped.map(|key| format!("{}: {key}", file.display())));
        }
        warnings
    }

    /// Keeps the keys current and signals `changes`, until the future is dropped.
    pub(super) async fn run(&self, data_dir: &Path, changes: &watch::Sender<()>) {
        let loader = Loader::new(self, changes);
        match &self.source {
            Source::File(watch) => loader.follow_file(watch.clone()).await,
            Source::Remote(fetcher) => {
                let cache = KeyCache::new(data_dir, &self.settings);
                loader.follow_issuer(fetcher, &cache).await;
            }
        }
    }
}

/// The task that replaces an issuer's keys.
struct Loader<'a> {
    issuer: &'a Issuer,
    changes: &'a watch::Sender<()>,
    loaded: Counter,
    failed: Counter,
    throttle: LogThrottle,
}

impl<'a> Loader<'a> {
    fn new(issuer: &'a Issuer, changes: &'a watch::Sender<()>) -> Self {
        let name = issuer.settings.name();
        let [loaded, failed] = ["loaded", "failed"].map(|is| key_loads(name.to_owned(), is));
        Self {
            issuer,
            changes,
            loaded,
            failed,
            throttle: LogThrottle::default(),
        }
    }

    async fn follow_file(&self, mut watch: FileWatch) {
        loop {
            watch.changed().await;
            match read_file(&self.issuer.settings.jwks_file) {
                Ok(set) => {
                    self.loaded.increment(1);
                    self.replace(set);
                }
                Err(error) => self.note_failure(&error),
            }
        }
    }

    async fn follow_issuer(&self, fetcher: &Fetcher, cache: &KeyCache) {
        let Issuer {
            settings, fetch, ..
        } = self.issuer;
        loop {
            let fetched = timeout(FETCH_TIMEOUT, Box::pin(fetcher.fetch(settings))).await;
            let (outcome, pause) = match fetched.unwrap_or(Err(KeysError::Timeout)) {
                Ok((set, document)) => {
                    self.loaded.increment(1);
                    self.replace(set);
                    if let Err(error) = cache.store(document).await {
                        let (issuer, file) = (settings.name(), cache.file.display());
                        phalanx_base::warn!(issuer, %file, %error, "failed to store an issuer's keys");
                    }
                    (FetchState::Succeeded, REFRESH_INTERVAL)
                }
                Err(error) => {
                    self.note_failure(&error);
                    self.restore(cache).await;
                    (FetchState::Failed, RETRY_INTERVAL)
                }
            };
            fetch.send_replace(outcome);
            let mut state = fetch.subscribe();
            let requested = async {
                let requested = state.wait_for(|state| *state == FetchState::Pending).await;
                requested.is_ok()
            };
            let _elapsed = timeout(pause, requested).await;
        }
    }

    /// Loads the keys that are cached on disk, if none are in memory. Called only after a failed fetch, because the
    /// cache may hold keys that the issuer has since withdrawn.
    async fn restore(&self, cache: &KeyCache) {
        if self.issuer.keys.read().is_some() {
            return;
        }
        let issuer = self.issuer.settings.name();
        match cache.load().await {
            Some(Ok(set)) => {
                let file = cache.file.display();
                phalanx_base::warn!(issuer, %file, "failed to fetch an issuer's keys; using the stored keys");
                self.replace(set);
            }
            Some(Err(error)) if self.throttle.should_log(&error.to_string()) => {
                phalanx_base::warn!(issuer, %error, "failed to load the stored keys of an issuer");
            }
            Some(Err(_)) | None => {}
        }
    }

    fn note_failure(&self, error: &KeysError) {
        self.failed.increment(1);
        if self.throttle.should_log(&error.to_string()) {
            let issuer = self.issuer.settings.name();
            phalanx_base::warn!(issuer, %error, "failed to load an issuer's keys; known keys stay in use");
        }
    }

    /// Installs a new key set. Unchanged keys keep their `Arc`, because a verified token holds a weak reference to its
    /// key and counts as revoked once that key is dropped.
    fn replace(&self, mut new: KeySet) {
        let mut current = self.issuer.keys.write();
        if current.as_ref() == Some(&new) {
            return;
        }
        let old = current.take().unwrap_or_default();
        for key in &mut new.keys {
            if let Some(same) = old.keys.iter().find(|old| **old == *key) {
                *key = Arc::clone(same);
            }
        }
        let (issuer, count) = (self.issuer.settings.name(), new.keys.len());
        for skipped in &new.skipped {
            // No warning for this case, because many issuers also publish an encryption key in their key set.
            if skipped.defect == KeyDefect::NotForSignatures {
                phalanx_base::info!(issuer, "{skipped}");
            } else {
                phalanx_base::warn!(issuer, "{skipped}");
            }
        }
        *current = Some(new);
        drop((old, current));
        self.changes.send_replace(());
        if count == 0 {
            phalanx_base::warn!(
                issuer,
                "an issuer has no usable key; its tokens are refused"
            );
        } else {
            phalanx_base::info!(issuer, count, "loaded an issuer's keys");
        }
    }
}

fn non_empty(path: &Path) -> Option<&Path> {
    (!path.as_os_str().is_empty()).then_some(path)
}

fn read_file(file: &Path) -> Result<KeySet, KeysError> {
    let bytes = std::fs::read(file).map_err(|source| KeysError::Unreadable {
        file: file.to_owned(),
        source,
    })?;
    KeySet::parse(&bytes, &file.display().to_string())
}
