//! Keeps refreshing the caller's view-backed claims while a streaming response is open.
//!
//! Invariant: the claims are checked after each chunk of the response is produced, and the chunk is sent only if they
//! are still valid.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::unfold;
use http::request::Parts;
use phalanx_actors::names::Position;
use phalanx_auth::{Caller, ClaimState, ViewClaim};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::has_lost;
use super::lookup::{MAX_AGE, Recency};
use crate::api::access::caller;
use crate::api::access::failures::named_in;
use crate::api::app::App;
use crate::routes::{Permission, Rules};

/// Claims are refreshed at this age. The refresh can then wait out a leader election, and still finish before the
/// claims expire at [`MAX_AGE`].
const RENEW_AT: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Keeps refreshing the view-backed claims that a request used.
pub(crate) struct ClaimWatch {
    app: Arc<App>,
    caller: Arc<Caller>,
    renewal: BoxFuture<'static, Arc<Caller>>,
}

fn watched(caller: &Caller) -> Vec<&ViewClaim> {
    let claims = caller.view_claims().iter();
    claims
        .filter(|it| !matches!(it.state, ClaimState::Unread))
        .collect()
}

fn oldest(caller: &Caller) -> Option<Instant> {
    let readings = caller.view_claims().iter().filter_map(ViewClaim::reading);
    readings.map(|it| it.as_of).min()
}

/// Looks up a claim. Retries until the claim's current values expire, so that one failed lookup does not end
/// every open response stream.
async fn read(app: &App, caller: &Arc<Caller>, claim: &ViewClaim) -> ClaimState {
    let mut cause = None;
    let attempts = async {
        loop {
            match app.claims.read(caller, claim, Recency::Recent).await {
                ClaimState::Unavailable(last) => cause = Some(last),
                state => return state,
            }
            sleep(RETRY_INTERVAL).await;
        }
    };
    let state = timeout(MAX_AGE - RENEW_AT, attempts).await;
    let late = || "the view may be more than two seconds behind".into();
    state.unwrap_or_else(|_| ClaimState::Unavailable(cause.unwrap_or_else(late)))
}

async fn renewed(app: Arc<App>, caller: Arc<Caller>) -> Arc<Caller> {
    sleep_until(oldest(&caller).unwrap_or_else(Instant::now) + RENEW_AT).await;
    let claims = watched(&caller);
    let mut lookups = Vec::new();
    for claim in &claims {
        lookups.push(read(&app, &caller, claim));
    }
    let states = join_all(lookups).await;
    let mut next = Arc::clone(&caller);
    for (claim, state) in claims.into_iter().zip(states) {
        next = next.with_claim(&claim.source.name, state);
    }
    next
}

impl ClaimWatch {
    /// Starts watching the caller's claims. Returns `None` if no claim was looked up.
    pub(crate) fn new(app: &Arc<App>, parts: &Parts) -> Option<Self> {
        let caller = caller(parts).filter(|it| !watched(it).is_empty())?;
        Some(Self {
            app: Arc::clone(app),
            caller: Arc::clone(caller),
            renewal: Box::pin(renewed(Arc::clone(app), Arc::clone(caller))),
        })
    }

    /// Whether all claims are fresh enough for sending data.
    pub(crate) fn is_current(&self) -> bool {
        oldest(&self.caller).is_none_or(|as_of| as_of.elapsed() < MAX_AGE)
    }

    /// The shard positions at which the claims were read.
    pub(crate) fn heads(&self) -> impl Iterator<Item = &Position> {
        let readings = self
            .caller
            .view_claims()
            .iter()
            .filter_map(ViewClaim::reading);
        readings.flat_map(|it| it.heads.iter())
    }

    /// Waits for the next refresh, and returns the updated caller if any claim changed. Cancel-safe.
    pub(crate) async fn renew(&mut self) -> Option<Arc<Caller>> {
        let next = (&mut self.renewal).await;
        self.renewal = Box::pin(renewed(Arc::clone(&self.app), Arc::clone(&next)));
        let before = std::mem::replace(&mut self.caller, Arc::clone(&next));
        (before.claims() != next.claims()).then_some(next)
    }
}

/// A response stream that was authorized once, when it was opened.
struct Guarded {
    watch: ClaimWatch,
    admitted: Arc<Caller>,
    pieces: BodyDataStream,
    /// Whether the stream's content is filtered by the caller's claims. If so, the stream also ends when a claim
    /// gains a value, so that the client reconnects and gets the wider filter.
    is_filtered: bool,
    /// For a watch, the aggregate's type. Its `present` function filters too.
    watched_type: Option<String>,
    is_download: bool,
}

impl Guarded {
    async fn next(&mut self) -> Option<Result<Bytes, axum::Error>> {
        let mut held = None;
        while held.is_none() || !self.watch.is_current() {
            tokio::select! {
                biased;
                changed = self.watch.renew() => {
                    if changed.is_some_and(|now| self.ends_for(&now)) {
                        return self.is_download.then(|| Err(axum::Error::new("the download was aborted because one of the caller's claims changed")));
                    }
                }
                piece = self.pieces.next(), if held.is_none() => held = Some(piece?),
            }
        }
        held
    }

    fn ends_for(&self, now: &Caller) -> bool {
        let mut claims = self.admitted.view_claims().iter().zip(now.view_claims());
        let presents = |kind: &String| self.watch.app.router.presents(kind);
        self.is_filtered
            || self.watched_type.as_ref().is_some_and(presents)
            || claims.any(|(before, now)| has_lost(before, now))
    }
}

/// Wraps a streaming body so that it ends when one of the caller's authorization claims loses a value or cannot be
/// read. A download ends with an error.
pub(crate) fn guard(app: &Arc<App>, parts: &Parts, body: Body, is_download: bool) -> Body {
    let permission = parts.extensions.get::<Rules>().map(|it| it.permission);
    // Skip `Authenticated` endpoints, whose handlers authorize the caller with their own `ClaimWatch`.
    let watch =
        ClaimWatch::new(app, parts).filter(|_| permission != Some(Permission::Authenticated));
    let Some(watch) = watch else {
        return body;
    };
    let guarded = Guarded {
        admitted: Arc::clone(&watch.caller),
        watch,
        pieces: body.into_data_stream(),
        is_filtered: !is_download
            && matches!(
                permission,
                Some(Permission::Events | Permission::ViewChanges)
            ),
        watched_type: named_in(parts.uri.path()).filter(|_| permission == Some(Permission::Read)),
        is_download,
    };
    let pieces = unfold(Some(guarded), |guarded| async move {
        let mut guarded = guarded?;
        let piece = guarded.next().await?;
        let rest = piece.is_ok().then_some(guarded);
        Some((piece, rest))
    });
    Body::from_stream(pieces.fuse())
}
