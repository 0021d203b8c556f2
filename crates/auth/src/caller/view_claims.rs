//! Claims whose values are read from views instead of the caller's token.
//!
//! The `Caller` that is cached for a token holds none of these values. A request that needs them derives its own
//! `Caller`, so a slow or failing view does not affect requests that do not need it.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use phalanx_actors::names::Position;
use phalanx_base::claim_source::ClaimSource;
use tokio::time::Instant;

use super::{Binding, Caller};
use crate::pattern::Pattern;
use crate::permission::{Grant, Need};
use crate::scope::{Match, Scope};

/// A principal's claim values, reflecting every change committed before `as_of`.
#[derive(Debug)]
pub struct Reading {
    /// The claim's values, sorted.
    pub values: Vec<String>,
    pub as_of: Instant,
    /// For each shard, a position that the view had already reached when the values were read.
    pub heads: Arc<[Position]>,
    /// Whether a refresh is scheduled.
    pub has_successor: AtomicBool,
}

/// The lookup state of a view claim.
#[derive(Debug, Clone)]
pub enum ClaimState {
    Unread,
    /// Cached values, which may lack one that was granted just before the request. So they can be used to allow the
    /// request, but not to refuse it.
    Recent(Arc<Reading>),
    /// The claim's values are fresh enough to either allow or refuse this request.
    Confirmed(Arc<Reading>),
    /// The lookup failed, for this reason.
    Unavailable(Arc<str>),
    TooMany,
}

#[derive(Debug, Clone)]
pub struct ViewClaim {
    pub source: Arc<ClaimSource>,
    pub state: ClaimState,
    /// The grants that use this claim, with the claim treated as a wildcard.
    wildcard_grants: Arc<[Grant<Scope>]>,
}

impl ViewClaim {
    pub fn reading(&self) -> Option<&Arc<Reading>> {
        match &self.state {
            ClaimState::Recent(reading) | ClaimState::Confirmed(reading) => Some(reading),
            ClaimState::Unread | ClaimState::Unavailable(_) | ClaimState::TooMany => None,
        }
    }

    pub fn values(&self) -> Option<&[String]> {
        self.reading().map(|it| it.values.as_slice())
    }

    /// Whether reading the claim from its view could still change this request's permissions.
    pub fn is_pending(&self) -> bool {
        matches!(self.state, ClaimState::Unread | ClaimState::Recent(_))
    }

    /// Whether some claim value would allow all or part of `need`.
    pub fn could_allow(&self, need: Need<'_>) -> bool {
        self.wildcard_grants
            .iter()
            .any(|grant| match (grant, need) {
                (_, Need::Command(..) | Need::Transaction(_)) => grant.conditions(need).is_some(),
                // These grants do not satisfy `need` directly. They count because the routes that require `need`
                // accept them as an alternative.
                (Grant::Read(_) | Grant::Erase(_) | Grant::Transaction(..), Need::AnyCommand)
                | (Grant::Events(_), Need::Events(None)) => true,
                (Grant::Rows(names, _), Need::View(name))
                | (Grant::Events([names, _]), Need::Events(Some(name)))
                | (Grant::Read([names, _]), Need::Read(name, "*"))
                | (Grant::History([names, _]), Need::History(name, None)) => names.contains(name),
                _ => grant.allows(need),
            })
    }
}

impl Caller {
    /// The claims that the caller's roles use and whose values are read from views.
    pub fn view_claims(&self) -> &[ViewClaim] {
        &self.view_claims
    }

    pub(super) fn unread(&self, source: &Arc<ClaimSource>, all: &[Arc<ClaimSource>]) -> ViewClaim {
        let widen = |pattern: &Pattern| match all.iter().any(|it| pattern.names_claim(&it.name)) {
            true => Ok(Scope::from_iter([Match::Any])),
            false => pattern.bind(&self.principal, &self.claims),
        };
        let grants = self.grants().filter(|it| it.names_claim(&source.name));
        ViewClaim {
            source: Arc::clone(source),
            state: ClaimState::Unread,
            wildcard_grants: grants.filter_map(|it| it.bind_with(widen).ok()).collect(),
        }
    }

    pub fn view_claim(&self, name: &str) -> Option<&ViewClaim> {
        self.view_claims.iter().find(|it| it.source.name == name)
    }

    /// Derives a caller with one claim's state replaced.
    pub fn with_claim(self: &Arc<Self>, name: &str, state: ClaimState) -> Arc<Self> {
        let (mut view_claims, mut claims) = (self.view_claims.clone(), self.claims.clone());
        if let Some(claim) = view_claims.iter_mut().find(|it| it.source.name == name) {
            claim.state = state;
            claims.remove(name);
            claims.extend(claim.values().map(|it| (name.to_owned(), it.to_vec())));
        }
        let (binding, identity) = match claims == self.claims {
            true => (Ok(Arc::clone(&self.binding)), self.identity.clone()),
            false => {
                let binding = Binding::new(&self.roles, &self.principal, &claims);
                (binding.map(Arc::new), OnceLock::new())
            }
        };
        let Ok(binding) = binding else {
            // The claim has too many values. Retry with `TooMany`, which has no values, so the recursion ends there.
            return self.with_claim(name, ClaimState::TooMany);
        };
        Arc::new(Self {
            principal: self.principal.clone(),
            roles: self.roles.clone(),
            claims,
            binding,
            view_claims,
            token: self.token.clone().or_else(|| Some(Arc::downgrade(self))),
            derived: Mutex::default(),
            identity,
            is_personal: self.is_personal,
            expires: self.expires,
            credential: self.credential.clone(),
            missing_roles_claim: self.missing_roles_claim.clone(),
            usage: Arc::clone(&self.usage),
        })
    }

    /// The token's original `Caller`; `None` after a policy reload or JWT cache eviction.
    fn token_caller(self: &Arc<Self>) -> Option<Arc<Self>> {
        match &self.token {
            Some(token) => token.upgrade(),
            None => Some(Arc::clone(self)),
        }
    }

    /// Caches claim values for the token's next requests, unless newer ones are cached.
    pub fn remember(self: &Arc<Self>, name: &str, reading: &Arc<Reading>) {
        let Some(token) = self.token_caller() else {
            return;
        };
        let mut derived = token.derived.lock();
        let last = derived.get(name).unwrap_or(&token);
        let known = last.view_claim(name).and_then(ViewClaim::reading);
        if known.is_none_or(|known| known.as_of < reading.as_of) {
            let next = last.with_claim(name, ClaimState::Recent(Arc::clone(reading)));
            derived.insert(name.to_owned(), next);
        }
    }

    /// Returns this caller with the values that `remember` cached for the claim `name`. Returns `None` if none are
    /// cached or `is_usable` rejects them.
    pub fn recall(
        self: &Arc<Self>,
        name: &str,
        is_usable: impl Fn(&Reading) -> bool,
    ) -> Option<Arc<Self>> {
        let last = self.token_caller()?.derived.lock().get(name).cloned()?;
        let claim = last.view_claim(name)?;
        claim.reading().filter(|it| is_usable(it))?;
        Some(match self.token {
            Some(_) => self.with_claim(name, claim.state.clone()),
            None => last,
        })
    }
}
