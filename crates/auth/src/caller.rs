//! An authenticated caller with its roles.

pub(super) mod view_claims;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use phalanx_actors::presentation::Identity;
use phalanx_base::util::rate_limit::now_ns;
use serde_json::Value;

use self::view_claims::{ClaimState, ViewClaim};
use super::fields::Fields;
use super::issuer::Key;
use super::pattern::{BindError, Claims, Pattern, TooManyValues};
use super::permission::{Condition, Grant, Need};
use super::policy::{Digest, Policy, Role};
use super::scope::{Match, Scope};
use super::usage::{Holder, Usage};

/// The longest principal, in bytes.
const MAX_PRINCIPAL_BYTES: usize = 255;

/// How a caller authenticated.
#[derive(Debug, Clone)]
pub(super) enum Credential {
    ApiToken(Digest),
    /// The key that verified the JWT. The reference becomes dead once the issuer stops publishing the key.
    Jwt(Weak<Key>),
}

impl Credential {
    pub(super) fn is_withdrawn(&self) -> bool {
        matches!(self, Self::Jwt(key) if key.strong_count() == 0)
    }
}

/// The grants of a caller's roles, with their placeholders filled in from its principal and claims.
#[derive(Debug, Default)]
pub(super) struct Binding {
    grants: Vec<Grant<Scope>>,
    /// The permissions whose placeholders could not be filled in, each with the reason. They allow nothing.
    pub(super) unbound: Vec<(String, BindError)>,
}

impl Binding {
    pub(super) fn new(
        roles: &[Arc<Role>],
        principal: &str,
        claims: &Claims,
    ) -> Result<Self, TooManyValues> {
        let mut binding = Self::default();
        for grant in roles.iter().flat_map(|role| &role.grants) {
            match grant.bind(principal, claims) {
                Ok(bound) => binding.grants.push(bound),
                Err(BindError::TooManyValues(error)) => return Err(error),
                Err(reason) => binding.unbound.push((grant.to_string(), reason)),
            }
        }
        Ok(binding)
    }
}

/// The token's claims that the roles refer to. Only scalars and lists of scalars are kept.
pub(super) fn named_claims(roles: &[Arc<Role>], payload: &Value) -> Claims {
    let grants = roles.iter().flat_map(|role| &role.grants);
    let patterns = grants.flat_map(|grant| grant.patterns());
    let names = patterns.flat_map(Pattern::claim_names);
    let text = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) if !number.is_f64() => Some(number.to_string()),
        Value::Bool(value) => Some(value.to_string()),
        _ => None,
    };
    let claim = |name: &str| {
        let values: Vec<String> = match super::claims::find(payload, name)? {
            Value::Array(values) => values.iter().filter_map(text).collect(),
            value => vec![text(value)?],
        };
        Some((name.to_owned(), values))
    };
    names.filter_map(claim).collect()
}

/// Who sends a request, and what they may do under one version of the policy.
#[derive(Debug)]
pub struct Caller {
    pub(super) principal: String,
    pub(super) roles: Vec<Arc<Role>>,
    claims: Claims,
    binding: Arc<Binding>,
    view_claims: Vec<ViewClaim>,
    /// If `with_claim` derived this caller, the original `Caller` of the same token.
    token: Option<Weak<Self>>,
    /// For each claim that is read from a view, a copy of this caller that has the claim's newest cached values.
    derived: Mutex<BTreeMap<String, Arc<Self>>>,
    is_personal: bool,
    /// Caches the result of `identity()`, which is first needed when the caller reads an aggregate's state.
    pub(super) identity: OnceLock<Arc<Identity>>,
    pub(super) expires: Option<Timestamp>,
    pub(super) credential: Credential,
    /// The name of the claim that should list the roles, if the token lacks that claim. Used to explain a 403.
    pub missing_roles_claim: Option<String>,
    usage: Arc<Usage>,
}

impl Caller {
    pub(super) fn new(
        policy: &Policy,
        principal: String,
        roles: Vec<Arc<Role>>,
        mut claims: Claims,
        expires: Option<Timestamp>,
        credential: Credential,
        usage: Arc<Usage>,
    ) -> Result<Self, TooManyValues> {
        claims.retain(|name, _| !policy.claims.contains_key(name));
        let sources = policy.claims_of(&roles);
        let mut caller = Self {
            binding: Arc::new(Binding::new(&roles, &principal, &claims)?),
            view_claims: Vec::new(),
            token: None,
            derived: Mutex::default(),
            identity: OnceLock::new(),
            is_personal: roles.iter().any(|role| role.is_personal()),
            principal,
            roles,
            claims,
            expires,
            credential,
            missing_roles_claim: None,
            usage,
        };
        caller.view_claims = sources
            .iter()
            .map(|it| caller.unread(it, &sources))
            .collect();
        Ok(caller)
    }

    pub fn principal(&self) -> &str {
        &self.principal
    }

    /// The caller's roles that the policy defines.
    pub fn role_names(&self) -> Vec<&str> {
        self.roles.iter().map(|role| role.name.as_str()).collect()
    }

    /// The caller's permissions, as written in the policy.
    pub fn permissions(&self) -> Vec<String> {
        self.grants().map(Grant::to_string).collect()
    }

    /// The token's claims (for a JWT, only those its roles refer to), plus any view claims already read.
    pub fn claims(&self) -> &Claims {
        &self.claims
    }

    /// The permissions whose placeholders could not be filled in for this caller, each with the reason. They allow
    /// nothing.
    pub fn unbound(&self) -> impl Iterator<Item = (&str, String)> {
        let unbound = self.binding.unbound.iter();
        unbound.map(|(permission, reason)| (permission.as_str(), self.explain(reason)))
    }

    fn explain(&self, reason: &BindError) -> String {
        if let BindError::MissingClaim(name) = reason
            && let Some(ViewClaim { source, state, .. }) = self.view_claim(name)
        {
            let view = &source.view;
            return match state {
                ClaimState::Unread => {
                    format!("it would not cover this request with any value of the claim `{name}`")
                }
                _ => {
                    format!("the view `{view}` has no value of the claim `{name}` for this caller")
                }
            };
        }
        reason.to_string()
    }

    /// Whether any of the caller's permissions has a placeholder.
    pub(crate) fn is_personal(&self) -> bool {
        self.is_personal
    }

    /// The highest open-stream limit among the caller's roles.
    pub(crate) fn max_streams(&self) -> Option<u32> {
        self.roles.iter().filter_map(|role| role.max_streams).max()
    }

    /// Whether the caller's roles allow `need`.
    pub fn may(&self, need: Need<'_>) -> bool {
        self.binding.grants.iter().any(|grant| grant.allows(need))
    }

    /// Whether the caller may send a command or transaction with these fields.
    pub fn may_send(&self, need: Need<'_>, fields: &Fields) -> bool {
        let holds = |condition: &Condition<Scope>| {
            let text = fields.get(&condition.name);
            text.is_some_and(|text| condition.value.contains(text))
        };
        let grants = self.binding.grants.iter();
        let mut alternatives = grants.filter_map(|grant| grant.conditions(need));
        alternatives.any(|conditions| conditions.iter().all(holds))
    }

    /// Whether the caller has the permission `*`.
    pub fn may_everything(&self) -> bool {
        self.binding.grants.contains(&Grant::Everything)
    }

    /// Whether the caller may read at least one aggregate.
    pub fn may_read_any(&self) -> bool {
        let mut grants = self.binding.grants.iter();
        grants.any(|grant| matches!(grant, Grant::Everything | Grant::Read(_)))
    }

    /// Whether the caller may run at least one named transaction.
    pub fn may_transact_any(&self) -> bool {
        let mut grants = self.binding.grants.iter();
        grants.any(|grant| matches!(grant, Grant::Everything | Grant::Transaction(..)))
    }

    /// Whether the caller may erase at least one aggregate.
    pub fn may_erase_any(&self) -> bool {
        let mut grants = self.binding.grants.iter();
        grants.any(|grant| matches!(grant, Grant::Everything | Grant::Erase(_)))
    }

    /// Whether the caller may deploy at least one module.
    pub fn may_deploy_any(&self) -> bool {
        let mut grants = self.binding.grants.iter();
        grants.any(|grant| matches!(grant, Grant::Everything | Grant::Deploy(_)))
    }

    /// Whether the caller has `deploy:*`.
    pub fn may_deploy_all(&self) -> bool {
        self.binding.grants.iter().any(|grant| match grant {
            Grant::Everything => true,
            Grant::Deploy(names) => names.is_all(),
            _ => false,
        })
    }

    /// The command or transaction fields that the caller's roles restrict.
    pub fn restricted_fields(&self, need: Need<'_>) -> Vec<&str> {
        let grants = self.binding.grants.iter();
        let alternatives = grants.filter_map(|grant| grant.conditions(need));
        let mut names: Vec<&str> = alternatives.flatten().map(|it| it.name.as_str()).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// The fields that any condition of the caller's roles names, also if its claim has not been looked up yet.
    pub fn condition_fields(&self) -> BTreeSet<&str> {
        let conditions = self.grants().flat_map(Grant::body_conditions);
        conditions.map(|it| it.name.as_str()).collect()
    }

    /// The ids of type `kind` whose state the caller may read.
    pub fn read_ids(&self, kind: &str) -> Scope {
        self.ids(kind, |grant| match grant {
            Grant::Read(parts) => Some(parts),
            _ => None,
        })
    }

    /// The ids of type `kind` whose history the caller may read.
    pub fn history_ids(&self, kind: &str) -> Scope {
        self.ids(kind, |grant| match grant {
            Grant::History(parts) => Some(parts),
            _ => None,
        })
    }

    /// The ids of type `kind` whose events the caller may follow.
    pub fn event_ids(&self, kind: &str) -> Scope {
        self.ids(kind, |grant| match grant {
            Grant::Events(parts) => Some(parts),
            _ => None,
        })
    }

    /// Whether one of the caller's `events:` permissions for type `kind` names ids, whatever the others allow.
    pub fn has_events_by_id(&self, kind: &str) -> bool {
        let mut grants = self.binding.grants.iter();
        grants.any(
            |it| matches!(it, Grant::Events([kinds, ids]) if kinds.contains(kind) && !ids.is_all()),
        )
    }

    fn ids(&self, kind: &str, parts: fn(&Grant<Scope>) -> Option<&[Scope; 2]>) -> Scope {
        let grants = &self.binding.grants;
        if grants.contains(&Grant::Everything) {
            return Scope::from_iter([Match::Any]);
        }
        let of_kind = grants.iter().filter_map(parts);
        let of_kind = of_kind.filter(|[kinds, _]| kinds.contains(kind));
        of_kind
            .flat_map(|[_, ids]| ids.matches())
            .cloned()
            .collect()
    }

    /// Whether the caller may list the aggregates of type `kind`. That takes a history permission whose id pattern can
    /// match more than one id.
    pub fn may_list(&self, kind: &str) -> bool {
        self.grants().any(|grant| match grant {
            Grant::Everything => true,
            Grant::History([_, id]) if !id.is_single() => {
                let bound = grant.bind(&self.principal, &self.claims);
                matches!(bound, Ok(Grant::History([kinds, _])) if kinds.contains(kind))
            }
            _ => false,
        })
    }

    /// For each column of `view` that the caller's permissions filter on, the values that make a row visible. They form
    /// no `Scope`, in which the prefix `7*` would absorb the value `7`: only the value matches an integer.
    pub fn row_filters(&self, view: &str) -> BTreeMap<&str, BTreeSet<&Match>> {
        let mut columns: BTreeMap<&str, BTreeSet<&Match>> = BTreeMap::new();
        let grants = self.binding.grants.iter();
        for filter in grants.filter_map(|grant| grant.row_filter(view)) {
            let matches = columns.entry(filter.name.as_str()).or_default();
            matches.extend(filter.value.matches());
        }
        columns
    }

    /// Whether this caller has every claim value that `earlier` got from its token. Claims from views are ignored.
    pub(super) fn has_claims_of(&self, earlier: &Self) -> bool {
        earlier.claims.iter().all(|(name, values)| {
            let own = self.claims.get(name);
            earlier.view_claim(name).is_some()
                || own.is_some_and(|own| values.iter().all(|value| own.contains(value)))
        })
    }

    /// Counts a request against `rate_limit`. The error holds the limit and the time to wait.
    pub fn admit(&self) -> Result<(), (u32, Duration)> {
        let Some(rate) = self.rate_limit() else {
            return Ok(());
        };
        let counted = self.usage.count(rate, now_ns());
        counted.map_err(|wait| (rate, wait))
    }

    /// Counts `count` extra requests against the rate limit, even if that exceeds it. Any excess delays later requests.
    pub fn charge(&self, count: usize) {
        if let Some(rate) = self.rate_limit() {
            self.usage.charge(rate, count, now_ns());
        }
    }

    /// Refunds the rate-limit charge of an idempotent replay, and returns whether it did.
    pub fn refund_replay(&self) -> bool {
        let refund = |rate| self.usage.refund(rate, now_ns());
        self.rate_limit().is_some_and(refund)
    }

    /// The highest rate limit among the caller's roles.
    pub fn rate_limit(&self) -> Option<u32> {
        self.roles.iter().filter_map(|role| role.rate_limit).max()
    }

    /// The data needed to compute this caller's fair share of the node's resources.
    pub fn holder(&self) -> Holder<'_> {
        Holder {
            principal: &self.principal,
            usage: &self.usage,
            is_personal: self.is_personal(),
            max_streams: self.max_streams(),
        }
    }

    pub(super) fn grants(&self) -> impl Iterator<Item = &Grant> {
        self.roles.iter().flat_map(|role| &role.grants)
    }

    pub(super) fn is_expired(&self) -> bool {
        self.expires.is_some_and(|at| at <= Timestamp::now())
    }
}

/// Whether `text` is a valid principal: one that can be stored with events and shown as a CloudEvents attribute.
pub fn is_valid_principal(text: &str) -> bool {
    let is_fit = |character: char| {
        let code = u32::from(character);
        let noncharacter = (0xfdd0..=0xfdef).contains(&code) || code & 0xfffe == 0xfffe;
        !character.is_control() && !noncharacter
    };
    (1..=MAX_PRINCIPAL_BYTES).contains(&text.len()) && text.chars().all(is_fit)
}
