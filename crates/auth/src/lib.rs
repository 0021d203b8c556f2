//! Authentication and authorisation of clients: API tokens, JWTs, roles, rate limits, and the
//! aggregate that holds the audit trail.
//!
//! This crate knows nothing of routes; the `http` crate says what a request [needs](Need).
//!
//! Invariant: a token is hashed or verified and then dropped. It is never stored, logged or put into an error.
//! Only a stream ticket keeps its token in memory, encrypted with a key that only the client has.

#![allow(
    missing_docs,
    missing_debug_implementations,
    rustdoc::private_intra_doc_links,
    reason = "items are public only for use by other Phalanx crates"
)]

pub mod audit;
mod authority;
mod caller;
mod catalog;
mod claims;
mod denial;
mod fields;
mod identity;
mod issuer;
mod jwt;
mod overlap;
mod pattern;
mod permission;
pub mod policy;
mod preview;
mod ring_provider;
mod scope;
pub mod tickets;
pub mod usage;

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{join, join_all};
use jiff::Timestamp;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

pub use self::authority::Authority;
pub use self::caller::view_claims::{ClaimState, Reading, ViewClaim};
pub use self::caller::{Caller, is_valid_principal};
use self::caller::{Credential, named_claims};
pub use self::catalog::Catalog;
pub use self::denial::Denial;
pub use self::fields::Fields;
use self::issuer::{Issuer, KeysError};
pub use self::permission::{Need, route_prefix};
use self::policy::{Digest, Policy, PolicyError};
pub use self::scope::{Match, Scope};
use phalanx_base::claim_source::ClaimSource;
use phalanx_base::settings::AuthSettings;
use phalanx_base::util::file_watch::FileWatch;

use self::usage::Usage;

phalanx_actors::declare_metrics! {
    /// Changed policy files: `loaded` or `refused`.
    fn policy_loads(outcome) -> Counter = "phalanx_auth_policy_loads_total";
    /// The first 32 bits of the SHA-256 of the policy in use.
    fn policy_digest() -> Gauge = "phalanx_auth_policy_digest";
}

/// The size of the cache that avoids verifying a JWT's signature repeatedly.
const MAX_CACHED_JWTS: usize = 10_000;
/// How often an open stream reads the wall clock, which may jump past its token's expiry.
const EXPIRY_POLL_INTERVAL: Duration = Duration::from_secs(15);

/// Why `[auth]` cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum AuthError {
    #[error("`auth.policy_file`: {0}")]
    Policy(#[from] PolicyError),
    #[error("`auth.issuers`: {0}")]
    Issuer(#[from] KeysError),
}

impl AuthError {
    /// The setting that caused the error.
    pub fn key(&self) -> &'static str {
        match self {
            Self::Policy(_) => "auth.policy_file",
            Self::Issuer(_) => "auth.issuers",
        }
    }
}

/// Turns bearer tokens into callers.
#[derive(Debug)]
pub struct Authenticator {
    settings: AuthSettings,
    deployer: Option<Digest>,
    watch: FileWatch,
    current: RwLock<Arc<Snapshot>>,
    /// Whether the last reload has failed.
    is_file_refused: AtomicBool,
    issuers: Vec<Issuer>,
    usages: Usages,
    /// Signalled when the policy or an issuer's keys have changed.
    changes: watch::Sender<()>,
}

/// A summary of the active policy, for operators.
#[derive(Debug)]
pub struct PolicyReview {
    /// The policy file's hash, used to check that all members have the same policy.
    pub digest: [u8; 32],
    pub warnings: Vec<String>,
}

/// One version of the policy, with the callers that were derived from it.
#[derive(Debug)]
struct Snapshot {
    policy: Policy,
    tokens: HashMap<Digest, Arc<Caller>>,
    jwts: RwLock<HashMap<Digest, Arc<Caller>>>,
}

/// Each principal's usage, shared by all of its tokens and kept across reloads.
#[derive(Debug, Default)]
struct Usages(Mutex<HashMap<String, Weak<Usage>>>);

impl Usages {
    fn of(&self, principal: &str) -> Arc<Usage> {
        let mut usages = self.0.lock();
        if let Some(usage) = usages.get(principal).and_then(Weak::upgrade) {
            return usage;
        }
        if usages.len() == usages.capacity() {
            usages.retain(|_, usage| usage.strong_count() > 0);
        }
        let usage = Arc::default();
        usages.insert(principal.to_owned(), Arc::downgrade(&usage));
        usage
    }
}

impl Snapshot {
    fn new(policy: Policy, usages: &Usages) -> Arc<Self> {
        let tokens = policy.tokens.iter().filter_map(|token| {
            let caller = Caller::new(
                &policy,
                token.name.clone(),
                policy.roles_named(&token.roles),
                token.claims.clone(),
                token.expires,
                Credential::ApiToken(token.sha256),
                usages.of(&token.name),
            );
            // Cannot fail: parsing rejects tokens with too many claim values.
            Some((token.sha256, Arc::new(caller.ok()?)))
        });
        let tokens = tokens.collect();
        Arc::new(Self {
            policy,
            tokens,
            jwts: RwLock::default(),
        })
    }

    fn remember(&self, digest: Digest, caller: &Arc<Caller>) {
        let mut jwts = self.jwts.write();
        if jwts.len() >= MAX_CACHED_JWTS {
            // Hashes are random, so this evicts a random half of the cache.
            jwts.retain(|known, _| (known[0] ^ digest[0]) & 1 == 1);
        }
        jwts.insert(digest, Arc::clone(caller));
    }
}

impl Authenticator {
    /// Reads the policy and the key files, and opens no connection. Returns `None` if `[auth]` is not configured.
    pub fn load(settings: &AuthSettings) -> Result<Option<Self>, AuthError> {
        Self::load_with_deployer(settings, None)
    }

    /// Like [`Self::load`], for `phalanx dev`. `deployer` is the hash of a token that may deploy modules,
    /// regardless of the policy.
    pub fn load_with_deployer(
        settings: &AuthSettings,
        deployer: Option<Digest>,
    ) -> Result<Option<Self>, AuthError> {
        if !settings.is_on() {
            return Ok(None);
        }
        let watch = FileWatch::new(vec![settings.policy_file.clone()]);
        let usages = Usages::default();
        let policy = Policy::load(&settings.policy_file)?.with_deployer(deployer);
        let snapshot = Snapshot::new(policy, &usages);
        let issuers = settings.issuers.iter().map(Issuer::new);
        Ok(Some(Self {
            settings: settings.clone(),
            deployer,
            watch,
            current: RwLock::new(snapshot),
            is_file_refused: AtomicBool::new(false),
            issuers: issuers.collect::<Result<_, _>>()?,
            usages,
            changes: watch::Sender::new(()),
        }))
    }

    /// Resolves a token to its caller. Waits only if a JWT's key must be fetched first.
    pub async fn authenticate(&self, token: &str) -> Result<Arc<Caller>, Denial> {
        let digest = policy::digest(token.as_bytes());
        let caller = match self.known(&digest) {
            Some(caller) => caller,
            None => Box::pin(self.verify(token, digest)).await?,
        };
        if caller.is_expired() {
            return Err(Denial::Expired);
        }
        Ok(caller)
    }

    fn known(&self, digest: &Digest) -> Option<Arc<Caller>> {
        let snapshot = self.current.read();
        let caller = match snapshot.tokens.get(digest) {
            Some(caller) => Some(Arc::clone(caller)),
            None => snapshot.jwts.read().get(digest).cloned(),
        };
        caller.filter(|caller| !caller.credential.is_withdrawn())
    }

    async fn verify(&self, token: &str, digest: Digest) -> Result<Arc<Caller>, Denial> {
        let verified = jwt::verify(token, &self.issuers).await?;
        let snapshot = self.snapshot();
        let mut tokens = snapshot.policy.tokens.iter();
        if !verified.has_prefix && tokens.any(|it| it.name == verified.principal) {
            return Err(Denial::NameOfApiToken);
        }
        let roles = snapshot.policy.roles_named(&verified.roles);
        let claims = named_claims(&roles, &verified.claims);
        let usage = self.usages.of(&verified.principal);
        let (expires, credential) = (Some(verified.expires), Credential::Jwt(verified.key));
        let principal = verified.principal;
        let mut caller = Caller::new(
            &snapshot.policy,
            principal,
            roles,
            claims,
            expires,
            credential,
            usage,
        )?;
        caller.missing_roles_claim = verified.missing_roles_claim;
        let caller = Arc::new(caller);
        snapshot.remember(digest, &caller);
        Ok(caller)
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.current.read())
    }

    /// Hashes of the policy's roles and tokens, by which two clusters compare their policies.
    pub fn fingerprints(&self) -> BTreeMap<String, String> {
        self.snapshot().policy.fingerprints()
    }

    /// The claims that the policy takes from views.
    pub fn claim_sources(&self) -> Vec<Arc<ClaimSource>> {
        let snapshot = self.snapshot();
        let claims = snapshot.policy.claims.values();
        claims.map(|(_, source)| Arc::clone(source)).collect()
    }

    /// Returns when the caller's token has expired or was revoked, or has lost any permission.
    pub async fn revoked(self: Arc<Self>, caller: Arc<Caller>) {
        let mut changes = self.changes.subscribe();
        while let Some(left) = self.time_left(&caller) {
            let _elapsed = tokio::time::timeout(left, changes.changed()).await;
        }
    }

    /// Whether the caller's token still has every permission that it was admitted with.
    pub fn is_valid(&self, caller: &Caller) -> bool {
        self.time_left(caller).is_some()
    }

    /// The time until the caller must be rechecked; `None` if it is no longer valid.
    fn time_left(&self, caller: &Caller) -> Option<Duration> {
        let snapshot = self.snapshot();
        let (roles, expires) = match &caller.credential {
            Credential::ApiToken(digest) => {
                let now = snapshot.tokens.get(digest)?;
                let is_same = now.principal == caller.principal && now.has_claims_of(caller);
                is_same.then(|| (now.roles.clone(), now.expires))?
            }
            Credential::Jwt(_) => {
                let names = caller.role_names();
                (snapshot.policy.roles_named(&names), caller.expires)
            }
        };
        let is_kept = |grant| roles.iter().any(|role| role.grants.contains(grant));
        if caller.credential.is_withdrawn() || !caller.grants().all(is_kept) {
            return None;
        }
        let sources = caller.view_claims().iter().map(|it| &it.source);
        if sources.ne(&snapshot.policy.claims_of(&caller.roles)) {
            return None;
        }
        let Some(expires) = expires else {
            return Some(EXPIRY_POLL_INTERVAL);
        };
        let left = Duration::try_from(expires.duration_since(Timestamp::now())).ok()?;
        Some(left.min(EXPIRY_POLL_INTERVAL))
    }

    /// Returns the policy's warnings, one line each. A name that this binary does not know is only a warning,
    /// because the policy may have been written for an upcoming upgrade.
    pub fn warnings(&self, catalog: &Catalog) -> Vec<String> {
        let snapshot = self.snapshot();
        let policy = &snapshot.policy;
        self.warnings_with(catalog, policy, policy.warnings.clone())
    }

    /// Summarizes the policy for someone who cannot read its file. Warnings about API tokens are not spelled out,
    /// because they would reveal which tokens are easy to guess.
    pub fn review(&self, catalog: &Catalog) -> PolicyReview {
        let snapshot = self.snapshot();
        let policy = &snapshot.policy;
        let mut warnings = self.warnings_with(catalog, policy, Vec::new());
        if !policy.warnings.is_empty() {
            warnings.push("there are warnings about API tokens".to_owned());
        }
        if self.is_file_refused.load(Ordering::Relaxed) {
            warnings.push(
                "the changed policy file could not be loaded, so an earlier one is in use"
                    .to_owned(),
            );
        }
        PolicyReview {
            digest: policy.digest,
            warnings,
        }
    }

    fn warnings_with(
        &self,
        catalog: &Catalog,
        policy: &Policy,
        of_tokens: Vec<(usize, String)>,
    ) -> Vec<String> {
        let mut warnings = catalog.warnings(&self.settings.policy_file, policy, of_tokens);
        for issuer in &self.issuers {
            warnings.extend(issuer.warnings(policy));
        }
        warnings
    }

    /// Keeps the policy and the issuers' keys current, until the future is dropped.
    pub async fn run(self: Arc<Self>, catalog: impl Fn() -> Catalog, data_dir: PathBuf) {
        let issuers = self.issuers.iter();
        let issuers = issuers.map(|issuer| issuer.run(&data_dir, &self.changes));
        join(self.reload_policy(catalog), join_all(issuers)).await;
    }

    async fn reload_policy(&self, catalog: impl Fn() -> Catalog) {
        let [loaded, refused] = ["loaded", "refused"].map(policy_loads);
        let mut watch = self.watch.clone();
        self.announce();
        // `phalanx dev` (which sets `deployer`) logs the warnings after each deployment instead.
        if self.deployer.is_none() {
            self.warn(&catalog());
        }
        loop {
            watch.changed().await;
            let policy = Policy::load(&self.settings.policy_file);
            self.is_file_refused
                .store(policy.is_err(), Ordering::Relaxed);
            match policy.map(|policy| policy.with_deployer(self.deployer)) {
                Ok(policy) => {
                    let snapshot = Snapshot::new(policy, &self.usages);
                    *self.current.write() = snapshot;
                    self.changes.send_replace(());
                    loaded.increment(1);
                    self.announce();
                    self.warn(&catalog());
                }
                Err(error) => {
                    refused.increment(1);
                    phalanx_base::error!(%error, "failed to reload the policy; the previous one stays in use");
                }
            }
        }
    }

    fn announce(&self) {
        let snapshot = self.snapshot();
        let policy = &snapshot.policy;
        let [a, b, c, d, ..] = policy.digest;
        policy_digest().set(u32::from_be_bytes([a, b, c, d]));
        let (roles, tokens) = (policy.roles.len(), policy.tokens.len());
        let sha256 = policy::hex(&policy.digest);
        phalanx_base::info!(roles, tokens, %sha256, "loaded the policy");
    }

    /// Logs the [warnings](Self::warnings).
    pub fn warn(&self, catalog: &Catalog) {
        for warning in self.warnings(catalog) {
            phalanx_base::warn!("{warning}");
        }
    }
}
