//! Looks up claims from views, locally or at a member that has the view. One task per claim batches the lookups.
//!
//! A node cannot tell by itself whether its view is current, because it may be partitioned without knowing. So a
//! lookup notes the time, asks every shard's leader for its latest position, and reads the view once it has reached
//! those positions. The result is a `Reading`.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::try_join_all;
use http::StatusCode;
use parking_lot::Mutex;
use phalanx_actors::names::Position;
use phalanx_auth::{Caller, ClaimState, Reading, ViewClaim};
use phalanx_base::claim_source::ClaimSource;
use phalanx_cluster::protocol::{QueryRequest, QueryResponse};
use phalanx_cluster::remote::queries::{Query, QueryTarget};
use phalanx_projection::{ClaimValues, Freshness, ViewError};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::api::app::App;
use crate::api::query_proxy::{self, Forwarded};
use crate::response::code::Code;
use crate::response::problem::Problem;

/// How long looked-up claims stay valid. A value that is removed from a claim loses its effect within this time.
pub(super) const MAX_AGE: Duration = Duration::from_secs(2);
/// How long lookups may reuse the latest log positions that were fetched from the shards' leaders.
const REUSE_HEADS_FOR: Duration = Duration::from_millis(250);
/// Cached claims that are still in use are refreshed at this age.
const READ_AHEAD_AT: Duration = Duration::from_secs(1);
/// The most principals in one query.
const MAX_BATCH: usize = 128;
/// The request target (in place of a path) of a lookup that is forwarded to another member. It is not a valid URI,
/// so no client can send it.
pub(crate) const TARGET: &str = "<claims>";
/// The header that holds the [`LookupRequest`].
const REQUEST_HEADER: &str = "phalanx-claims";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Recency {
    /// The result reflects all committed events.
    Now,
    /// The result may be stale by up to [`REUSE_HEADS_FOR`].
    Recent,
}

struct Waiter {
    principal: String,
    not_before: Option<Instant>,
    reply: oneshot::Sender<ClaimState>,
}

#[derive(Clone)]
struct Heads {
    as_of: Instant,
    positions: Arc<[Position]>,
}

/// The JSON wire form of a lookup.
#[derive(Serialize, Deserialize)]
struct LookupRequest {
    source: ClaimSource,
    principals: Vec<String>,
    after: Vec<Position>,
}

/// A node's queues of claim lookups, one for each claim.
#[derive(Debug, Default)]
pub(crate) struct ClaimLookups {
    app: OnceLock<Weak<App>>,
    queues: Mutex<HashMap<Arc<ClaimSource>, mpsc::UnboundedSender<Waiter>>>,
}

impl ClaimLookups {
    pub(crate) fn open(app: &Arc<App>) {
        app.claims.app.get_or_init(|| Arc::downgrade(app));
    }

    /// Looks up a claim and caches its values for the caller's token. Waits until the lookup has succeeded or failed.
    pub(super) async fn read(
        &self,
        caller: &Arc<Caller>,
        claim: &ViewClaim,
        recency: Recency,
    ) -> ClaimState {
        let (reply, answer) = oneshot::channel();
        // The queue can be unbounded, because the numbers of requests, streams and tokens are limited. A failed
        // send needs no handling: it drops `reply`, so awaiting `answer` returns an error.
        let _sent = self
            .queue(&claim.source)
            .send(Waiter {
                principal: caller.principal().to_owned(),
                not_before: (recency == Recency::Now).then(Instant::now),
                reply,
            })
            .is_ok();
        let state = answer.await;
        if let Ok(ClaimState::Confirmed(reading)) = &state {
            caller.remember(&claim.source.name, reading);
        }
        state.unwrap_or_else(|_| ClaimState::Unavailable("the lookup was interrupted".into()))
    }

    /// Schedules a background refresh of a cached claim, so that an active caller never waits for a lookup.
    /// Claims that were read at the same time come due together, so one query refreshes them all.
    pub(super) fn read_ahead(&self, caller: &Arc<Caller>, name: &str) {
        if let Some(claim) = caller.view_claim(name)
            && let Some(reading) = claim.reading()
            && !reading.has_successor.swap(true, Ordering::Relaxed)
            && let Some(app) = self.app.get().cloned()
        {
            let due = reading.as_of + READ_AHEAD_AT;
            let (caller, claim) = (Arc::clone(caller), claim.clone());
            tokio::spawn(async move {
                sleep_until(due).await;
                if let Some(app) = app.upgrade() {
                    app.claims.read(&caller, &claim, Recency::Recent).await;
                }
            });
        }
    }

    fn queue(&self, source: &Arc<ClaimSource>) -> mpsc::UnboundedSender<Waiter> {
        let mut queues = self.queues.lock();
        if let Some(queue) = queues.get(source).filter(|it| !it.is_closed()) {
            return queue.clone();
        }
        let (queue, waiters) = mpsc::unbounded_channel();
        let app = self.app.get().cloned().unwrap_or_default();
        tokio::spawn(serve(app, Arc::clone(source), waiters));
        queues.insert(Arc::clone(source), queue.clone());
        queue
    }
}

async fn serve(
    app: Weak<App>,
    source: Arc<ClaimSource>,
    mut queue: mpsc::UnboundedReceiver<Waiter>,
) {
    let (mut batch, mut last) = (Vec::new(), None::<Heads>);
    while queue.recv_many(&mut batch, MAX_BATCH).await > 0
        && let Some(app) = app.upgrade()
    {
        let usable = last.take().filter(|heads| {
            heads.as_of.elapsed() < REUSE_HEADS_FOR
                && batch.iter().all(|it| it.not_before < Some(heads.as_of))
        });
        let principals: BTreeSet<String> = batch.iter().map(|it| it.principal.clone()).collect();
        match Box::pin(look_up(&app, &source, Vec::from_iter(principals), usable)).await {
            Ok((heads, found)) => {
                for waiter in batch.drain(..) {
                    let state = match found.get(&waiter.principal) {
                        Some(Some(values)) => ClaimState::Confirmed(Arc::new(Reading {
                            values: values.iter().cloned().collect(),
                            as_of: heads.as_of,
                            heads: Arc::clone(&heads.positions),
                            has_successor: AtomicBool::new(false),
                        })),
                        _ => ClaimState::TooMany,
                    };
                    let _gone = waiter.reply.send(state);
                }
                last = Some(heads);
            }
            Err(problem) => {
                let (claim, cause) = (source.name.as_str(), problem.detail());
                if app.denial_log.should_log(&format!("claim {claim}")) {
                    phalanx_base::warn!(claim, cause, "failed to read a claim from its view");
                }
                // Fail the queued lookups too. Otherwise each later batch of them would have to wait for its own
                // timeout.
                batch.extend(std::iter::from_fn(|| queue.try_recv().ok()));
                for waiter in batch.drain(..) {
                    let _gone = waiter.reply.send(ClaimState::Unavailable(cause.into()));
                }
            }
        }
    }
}

fn not_ready(cause: impl ToString) -> Problem {
    Problem::new(Code::NotReady, cause.to_string())
}

async fn look_up(
    app: &App,
    source: &ClaimSource,
    principals: Vec<String>,
    known: Option<Heads>,
) -> Result<(Heads, ClaimValues), Box<Problem>> {
    let served = app.served();
    source.check(served.view(&source.view)).map_err(not_ready)?;
    // The policy may be newer than the module that it excludes.
    if let Some(module) = served.module_of(&source.view)
        && !source.modules.is_empty()
        && !source.modules.iter().any(|it| it == module)
    {
        return Err(not_ready("the claim's `modules` do not list the view's module").into());
    }
    let heads = match known {
        Some(heads) => heads,
        None => fetch_heads(app).await?,
    };
    let lookup = LookupRequest {
        source: source.clone(),
        principals,
        after: heads.positions.to_vec(),
    };
    let deadline = heads.as_of + MAX_AGE;
    let found = timeout_at(deadline, read_anywhere(app, &lookup, deadline)).await;
    let late = |_| not_ready("the view's store did not answer within two seconds");
    Ok((heads, found.map_err(late)??))
}

async fn fetch_heads(app: &App) -> Result<Heads, Problem> {
    let as_of = Instant::now();
    let head = |shard| async move {
        let number = Box::pin(app.router.head(shard, MAX_AGE)).await;
        number.map(|number| Position { shard, number })
    };
    let positions = timeout_at(
        as_of + MAX_AGE,
        try_join_all((0..app.router.shards()).map(head)),
    )
    .await;
    let late = |_| not_ready("a shard's leader did not answer within two seconds");
    let positions = positions.map_err(late)??.into();
    Ok(Heads { as_of, positions })
}

/// Reads the claim's values from this node's view if that is current, and otherwise asks another member. If that
/// fails too, reads this node's lagging view, if it has one, since it may catch up before `deadline`.
async fn read_anywhere(
    app: &App,
    lookup: &LookupRequest,
    deadline: Instant,
) -> Result<ClaimValues, Box<Problem>> {
    let view = &lookup.source.view;
    if !is_current(app, view) {
        let answer = ask_member(app, lookup, deadline).await;
        if answer.is_ok() || query_proxy::fallback_target(app, view).is_some() {
            return answer;
        }
    }
    Ok(read_here(app, lookup, deadline).await?)
}

fn is_current(app: &App, view: &str) -> bool {
    app.views.of(view).is_ok_and(|views| views.is_current(view))
}

async fn read_here(
    app: &App,
    lookup: &LookupRequest,
    deadline: Instant,
) -> Result<ClaimValues, ViewError> {
    let fresh = Freshness {
        after: lookup.after.clone(),
        wait: Forwarded::until(deadline).remaining_wait(MAX_AGE),
    };
    let views = app.views.of(&lookup.source.view)?;
    Box::pin(views.claim_values(&lookup.source, &lookup.principals, fresh)).await
}

async fn ask_member(
    app: &App,
    lookup: &LookupRequest,
    deadline: Instant,
) -> Result<ClaimValues, Box<Problem>> {
    let query = Query {
        posts: false,
        target: TARGET.to_owned(),
        headers: vec![
            (
                REQUEST_HEADER.to_owned(),
                serde_json::to_vec(lookup).map_err(not_ready)?,
            ),
            (
                query_proxy::SUBJECT.to_owned(),
                lookup.source.view.clone().into(),
            ),
        ],
        is_large: true,
        since: Instant::now(),
        deadline,
    };
    let (_, answer) = query_proxy::ask(app, &query, QueryTarget::Any).await?;
    Ok(serde_json::from_slice(&answer.body).map_err(not_ready)?)
}

/// Answers a forwarded lookup. On an error, the sender tries the next member.
pub(crate) async fn answer_member(
    app: &App,
    request: &QueryRequest,
) -> Result<QueryResponse, Problem> {
    let header = request
        .headers
        .iter()
        .find(|(name, _)| name == REQUEST_HEADER);
    let json = header.map_or(&[][..], |(_, value)| value);
    let lookup: LookupRequest = serde_json::from_slice(json).map_err(not_ready)?;
    let view = &lookup.source.view;
    if !app.views.of(view).is_ok_and(|it| it.serves_claims(view)) {
        return Err(not_ready(
            "this node lacks the view, has paused it, or has not caught up",
        ));
    }
    // Use only half of the remaining time, so that the sender can still try another member.
    let deadline = Instant::now() + Duration::from_millis(request.time_left_ms.into()) / 2;
    let found = read_here(app, &lookup, deadline).await?;
    Ok(QueryResponse {
        status: StatusCode::OK.as_u16(),
        headers: Vec::new(),
        body: serde_json::to_vec(&found).map_err(not_ready)?.into(),
    })
}
