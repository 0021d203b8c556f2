//! Looks up the claims that a request's authorization depends on. These claims are facts about the caller that are read
//! from a view, such as the teams that the caller belongs to.
//!
//! An authorization check that needs a claim's values fails with a `Problem` that names the claim. The claim is then
//! looked up and the check repeated: first with recently cached values and, before the request is refused, with values
//! that reflect all committed events.
//!
//! Invariant: a claim's values authorize a request, or data sent in response, only while younger than [`MAX_AGE`].

pub(crate) mod lookup;
pub(crate) mod watch;

use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;
use phalanx_actors::names::Position;
use phalanx_auth::{Caller, ClaimState, Need, Reading, ViewClaim};
use phalanx_base::claim_source::{ClaimSource, MAX_VALUES};
use phalanx_projection::{MAX_CLAIM_ROWS, RowFilter};

use self::lookup::{MAX_AGE, Recency};
use super::{authorize, caller};
use crate::api::app::App;
use crate::api::timeline::inherited;
use crate::request::query;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::routes::{Permission, Rules};

/// The maximum age of a cached claim that may admit a new request. It is below [`MAX_AGE`], to leave time for
/// answering the request before the claim expires.
const REUSE_FOR: Duration = Duration::from_millis(1500);
/// The field of a `Problem` that names the claim which made an authorization check fail.
const CLAIM: &str = "claim";

/// The claims that the policy takes from views.
pub(crate) fn sources(app: &App) -> Vec<Arc<ClaimSource>> {
    let authenticator = app.callers.authenticator.as_ref();
    authenticator.map_or_else(Vec::new, |it| it.claim_sources())
}

/// Returns an error that names one of `claims`, preferably one that still needs a lookup. Succeeds if `claims` is
/// empty.
fn fail_for<'a>(claims: impl Iterator<Item = &'a ViewClaim>) -> Result<(), Box<Problem>> {
    let Some(claim) = claims.min_by_key(|it| !it.is_pending()) else {
        return Ok(());
    };
    let (name, view) = (claim.source.name.as_str(), &claim.source.view);
    let problem = match &claim.state {
        ClaimState::Unavailable(cause) => Problem::new(
            Code::NotReady,
            format!("the claim `{name}` cannot be read from the view `{view}`: {cause}"),
        ),
        ClaimState::TooMany => Problem::new(
            Code::Forbidden,
            format!(
                "the claim `{name}` has more than {MAX_VALUES} values for this caller, or is read from more than \
                 {MAX_CLAIM_ROWS} view rows"
            ),
        ),
        _ => Problem::new(
            Code::NotReady,
            "a claim that the caller's permissions depend on may have changed; retry the request",
        ),
    };
    Err(Box::new(problem.with(CLAIM, name)))
}

/// Checks that a denial is final. Fails if a fresh lookup of one of the caller's claims might still allow the
/// request.
pub(super) fn require_confirmed(caller: &Caller, need: Need<'_>) -> Result<(), Box<Problem>> {
    let claims = caller.view_claims().iter();
    fail_for(
        claims.filter(|it| !matches!(it.state, ClaimState::Confirmed(_)) && it.could_allow(need)),
    )
}

/// Fails if a claim whose values are still unknown could let the caller see more data.
pub(super) fn require_read(caller: &Caller, need: Need<'_>) -> Result<(), Box<Problem>> {
    let claims = caller.view_claims().iter();
    fail_for(
        claims.filter(|it| it.reading().is_none() && it.could_allow(need) && !caller.may(need)),
    )
}

/// Fails if any claim's values are unknown. For handlers that may check any permission.
pub(super) fn require_all(caller: &Caller) -> Result<(), Box<Problem>> {
    fail_for(
        caller
            .view_claims()
            .iter()
            .filter(|it| it.reading().is_none()),
    )
}

/// Fails if the caller lacks the permission for a batch item, but a claim that still needs a lookup might grant it.
pub(crate) fn require_decided(
    parts: &Parts,
    need: Need<'_>,
    is_allowed: impl Fn() -> bool,
) -> Result<(), Box<Problem>> {
    let claims = caller(parts).into_iter().flat_map(|it| it.view_claims());
    fail_for(claims.filter(|it| it.is_pending() && it.could_allow(need) && !is_allowed()))
}

/// The log positions in the request's `after` query parameter. Positions that are malformed, or cannot be
/// translated to this cluster's log, are ignored here, because the handler refuses such a request.
fn after(app: &App, parts: &Parts) -> Vec<Position> {
    let pairs = query::pairs(parts.uri.query()).unwrap_or_default();
    let lists = pairs.iter().filter(|(name, _)| name == "after");
    let texts = lists.flat_map(|(_, list)| list.split(','));
    let sent = texts.filter_map(|text| text.trim().parse().ok()).collect();
    inherited::translate(app, sent).unwrap_or_default()
}

fn covers(reading: &Reading, after: &[Position]) -> bool {
    let head = |it: &Position| reading.heads.get(it.shard as usize);
    after
        .iter()
        .all(|it| head(it).is_none_or(|head| head.number >= it.number))
}

/// The caller's claim that `problem` names, if that claim still needs a lookup.
fn pending<'c>(caller: &'c Caller, problem: &Problem) -> Option<&'c ViewClaim> {
    let name = problem.member(CLAIM)?.as_str()?;
    let mut claims = caller.view_claims().iter();
    claims.find(|it| it.source.name == name && it.is_pending())
}

/// Looks up a claim's values so that they reflect all committed events, and returns the caller with those values.
pub(super) async fn confirm(app: &App, caller: &Arc<Caller>, claim: &ViewClaim) -> Arc<Caller> {
    let state = app.claims.read(caller, claim, Recency::Now).await;
    caller.with_claim(&claim.source.name, state)
}

/// Looks up a pending claim, and returns the caller with its values. The first call for a claim may use recently
/// cached values. A second call gets values that reflect all committed events.
async fn advance(
    app: &App,
    caller: &Arc<Caller>,
    claim: &ViewClaim,
    after: &[Position],
) -> Arc<Caller> {
    let name = &claim.source.name;
    let recall = || {
        caller.recall(name, |it| {
            it.as_of.elapsed() < REUSE_FOR && covers(it, after)
        })
    };
    if matches!(claim.state, ClaimState::Unread) {
        if let Some(recalled) = recall() {
            app.claims.read_ahead(&recalled, name);
            return recalled;
        }
        let recency = if after.is_empty() {
            Recency::Recent
        } else {
            Recency::Now
        };
        let state = app.claims.read(caller, claim, recency).await;
        if recency == Recency::Now || matches!(state, ClaimState::Unavailable(_)) {
            return caller.with_claim(name, state);
        }
        if let Some(recalled) = recall() {
            return recalled;
        }
    }
    confirm(app, caller, claim).await
}

/// Runs [`confirm`] for every claim.
pub(super) async fn confirm_all(app: &App, caller: &Arc<Caller>) -> Arc<Caller> {
    let mut confirmed = Arc::clone(caller);
    for claim in caller.view_claims() {
        confirmed = confirm(app, &confirmed, claim).await;
    }
    confirmed
}

/// Authorizes a caller whose roles use view-backed claims. Returns the caller with the claims that were looked up.
pub(super) async fn admit(
    app: &App,
    mut caller: Arc<Caller>,
    rules: &Rules,
    parts: &mut Parts,
) -> Result<Arc<Caller>, Box<Problem>> {
    if rules.is_stream && rules.permission == Permission::Authenticated {
        return Ok(confirm_all(app, &caller).await);
    }
    let sent = parts.uri.clone();
    while let Err(problem) = authorize(app, &caller, rules, parts) {
        let claim = pending(&caller, &problem).ok_or(problem)?;
        caller = match rules.is_stream {
            // Bypass the cache for a stream. With outdated claims, it would miss the first events that a newly
            // granted permission covers.
            true => confirm(app, &caller, claim).await,
            false => advance(app, &caller, claim, &after(app, parts)).await,
        };
        // Undo any row filter that `authorize` added.
        parts.uri = sent.clone();
        parts.extensions.remove::<Arc<RowFilter>>();
    }
    Ok(caller)
}

/// Runs a handler's authorization `check`, looking up claims as needed. Returns the check's result and, if a claim
/// was looked up, a copy of `parts` that holds the updated caller.
pub(crate) async fn decide<T>(
    app: &App,
    parts: &Parts,
    check: impl Fn(&Parts) -> Result<T, Box<Problem>>,
) -> Result<(T, Option<Box<Parts>>), Box<Problem>> {
    recheck(app, parts).await?;
    let mut decided: Option<Box<Parts>> = None;
    loop {
        let current = decided.as_deref().unwrap_or(parts);
        let problem = match check(current) {
            Ok(passed) => return Ok((passed, decided)),
            Err(problem) => problem,
        };
        let open = caller(current).and_then(|it| Some((it, pending(it, &problem)?)));
        let (caller, claim) = open.ok_or(problem)?;
        let caller = Box::pin(advance(app, caller, claim, &[])).await;
        decided
            .get_or_insert_with(|| Box::new(parts.clone()))
            .extensions
            .insert(caller);
    }
}

/// Fails if one of the caller's claims lost a value while the request waited for its body or response.
///
/// # Errors
/// 503 `not-ready` rather than 403, because the claim's remaining values may still allow a retry of the request.
pub(crate) async fn recheck(app: &App, parts: &Parts) -> Result<(), Box<Problem>> {
    let Some(caller) = caller(parts) else {
        return Ok(());
    };
    for (at, claim) in caller.view_claims().iter().enumerate() {
        let is_valid =
            |it: &Arc<Reading>| it.as_of.elapsed() < MAX_AGE && covers(it, &after(app, parts));
        if !claim.reading().is_none_or(is_valid) {
            let now = Box::pin(confirm(app, caller, claim)).await;
            fail_for(
                now.view_claims()
                    .get(at)
                    .filter(|now| has_lost(claim, now))
                    .into_iter(),
            )?;
        }
    }
    Ok(())
}

fn has_lost(before: &ViewClaim, now: &ViewClaim) -> bool {
    let (before, now) = (
        before.values().unwrap_or_default(),
        now.values().unwrap_or_default(),
    );
    before.iter().any(|value| now.binary_search(value).is_err())
}
