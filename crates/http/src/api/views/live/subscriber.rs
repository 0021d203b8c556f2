//! Chooses and renders the next message for one of a client's queries.
//!
//! Invariant: a result is never older than an earlier result or the client's cursor.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_answers::projections::Lag;
use phalanx_auth::Caller;
use phalanx_projection::{Health, LiveCursor, Offsets, ViewError};
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::answer::Answer;
use super::request::Target;
use super::source::Source;
use super::topic::{Snapshot, Subscription};
use crate::api::access::claims::watch::ClaimWatch;
use crate::api::access::failures;
use crate::api::app::App;
use crate::api::views::max_lag::MaxLag;
use crate::request::trace::new_trace_id;
use crate::response::code::Code;
use crate::response::problem::Problem;

/// At this lag or more, `status` reports `following: false`.
const MAX_FOLLOWING_LAG: Duration = Duration::from_secs(2);

/// The last result or error that the client got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sent {
    Nothing,
    Answer(u128),
    Problem(Code),
}

pub(super) struct Subscriber {
    /// The query's name, JSON-encoded.
    name: String,
    target: Target,
    max_lag: Option<MaxLag>,
    is_operator: bool,
    subscription: Result<Subscription, Box<Problem>>,
    sent: Sent,
    /// The lower bound of the last cursor sent to the client: the client's result reflects all events up to here.
    sent_offsets: Offsets,
    sent_source: Option<Source>,
    sent_health: Health,
    sent_following: bool,
    /// When the wait for a fresh enough result began.
    waiting_since: Option<Instant>,
    may_send_status: bool,
}

impl Subscriber {
    /// Creates a subscriber. It reports its view as unknown until [`Self::subscribe`] is called.
    pub(super) fn new(name: &str, target: Target, max_lag: Option<MaxLag>) -> Self {
        Self {
            name: json!(name).to_string(),
            target,
            max_lag,
            is_operator: false,
            subscription: Err(ViewError::Unknown.into()),
            sent: Sent::Nothing,
            sent_offsets: Offsets::default(),
            sent_source: None,
            sent_health: Health::default(),
            sent_following: true,
            waiting_since: None,
            may_send_status: false,
        }
    }

    pub(super) fn subscribe(
        &mut self,
        app: &Arc<App>,
        caller: Option<&Caller>,
        wakeup: &Arc<Notify>,
    ) {
        self.is_operator = failures::is_operator(app, caller);
        let authorized = self.target.authorize(app, caller);
        let floor = &mut self.target.floor;
        self.subscription =
            authorized.map(|(query, views)| Subscription::new(app, query, views, floor, wakeup));
    }

    pub(super) fn allow_status(&mut self) {
        self.may_send_status = true;
    }

    /// The chunks of the next message; empty if the client is up to date.
    pub(super) fn next_message(&mut self, app: &App, claims: Option<&ClaimWatch>) -> Vec<Bytes> {
        let may_send_status = std::mem::take(&mut self.may_send_status);
        let Snapshot {
            answer, mut health, ..
        } = match self.snapshot() {
            Ok(snapshot) => snapshot,
            Err(problem) if self.sent == Sent::Problem(problem.code()) => return Vec::new(),
            Err(problem) => {
                self.sent = Sent::Problem(problem.code());
                return vec![self.error(app, *problem, "")];
            }
        };
        let is_known = answer
            .as_ref()
            .is_some_and(|it| self.sent == Sent::Answer(it.hash));
        let answer = answer.filter(|it| self.is_fresh(it));
        self.waiting_since = match is_known || answer.is_some() {
            true => None,
            false => self.waiting_since.or_else(|| Some(Instant::now())),
        };
        // `is_outdated` must describe the result that the client has, which may be from before the view was rebuilt.
        let was_outdated = self.sent_health.is_outdated || health.is_outdated;
        health.is_outdated = (answer.as_ref()).map_or(was_outdated, |it| it.is_outdated);
        match answer {
            Some(answer) if !is_known => self.result(app, answer, health),
            _ if may_send_status => {
                let cursor = answer.map(|it| self.confirmed(it.cursor.lower, claims));
                Vec::from_iter(self.status(cursor, health))
            }
            _ => Vec::new(),
        }
    }

    /// Whether a result is at least as recent as the client's.
    ///
    /// Outdated rows may never reach the floor, which a view that is further ahead has set, yet the client's result may
    /// show a column that they now hide. A later result of the same member is no older in any view, so it will do.
    fn is_fresh(&self, answer: &Answer) -> bool {
        let LiveCursor { lower, upper } = &answer.cursor;
        lower.covers(&self.target.floor)
            || (answer.is_outdated
                && self.sent_source == Some(answer.source)
                && lower.covers(&self.sent_offsets)
                && upper.covers(&self.target.floor))
    }

    fn snapshot(&self) -> Result<Snapshot, Box<Problem>> {
        let subscription = self.subscription.as_ref().map_err(Clone::clone)?;
        let mut snapshot = subscription.snapshot(&self.target.floor)?;
        if snapshot.delay >= MAX_FOLLOWING_LAG {
            snapshot.health.lag_seconds += snapshot.delay.as_secs_f64();
        }
        let health = &mut snapshot.health;
        match snapshot.answer.as_ref().map(Answer::held) {
            Some(Some(held)) => {
                let (events, seconds) = (health.lag_events, health.lag_seconds);
                let lag = Lag { events, seconds } + held;
                (health.lag_events, health.lag_seconds) = (lag.events, lag.seconds);
                health.dead_letters = held.aggregates;
                if self.max_lag.is_none() {
                    // Unlike a request, the query goes on by itself once the events are applied.
                    let refused = held.refuse_misleading(lag);
                    refused.map_err(|error| Problem::from(error).retryable(true))?;
                }
            }
            // A member of protocol 11 only counts the parked events of the whole view.
            Some(None) => {}
            // Only a result tells which of them concern the query.
            None => health.dead_letters = 0,
        }
        if let Some(max_lag) = self.max_lag {
            max_lag.check_lag(lag_of(*health), health.is_stale)?;
        }
        Ok(snapshot)
    }

    fn result(&mut self, app: &App, answer: Answer, health: Health) -> Vec<Bytes> {
        (self.sent, self.sent_health) = (Sent::Answer(answer.hash), health);
        self.sent_source = Some(answer.source);
        let (cursor, lag) = (self.advance(answer.cursor), lag_of(health));
        let Some((before, after)) = answer.around_lag else {
            let missing = Problem::from(ViewError::NoRow {
                lag: Lag::default(),
            });
            return vec![self.error(app, missing.with("lag", lag), &cursor)];
        };
        let head = format!("event: result\ndata: {{\"name\":{},\"result\":", self.name);
        let tail = format!(
            "\"lag\":{lag}{}{cursor}}}\n\n",
            String::from_utf8_lossy(&after)
        );
        vec![head.into(), before, tail.into()]
    }

    /// Returns the cursor to report for an unchanged result. It does not advance past the positions at which the
    /// caller's claims were read, because later events may give the caller access to more rows.
    fn confirmed(&self, mut lower: Offsets, claims: Option<&ClaimWatch>) -> LiveCursor {
        for head in claims.into_iter().flat_map(ClaimWatch::heads) {
            lower.limit_to(*head);
        }
        lower.advance_to(&self.sent_offsets);
        let mut upper = self.target.floor.clone();
        upper.advance_to(&lower);
        LiveCursor { lower, upper }
    }

    /// Returns a `status` message if the cursor or the view's health has changed. `cursor` is the position up to which
    /// the client's last result is known to be current.
    fn status(&mut self, cursor: Option<LiveCursor>, health: Health) -> Option<Bytes> {
        let following = !health.is_paused
            && !health.is_stale
            && health.lag_seconds < MAX_FOLLOWING_LAG.as_secs_f64()
            && self
                .waiting_since
                .is_none_or(|at| at.elapsed() < MAX_FOLLOWING_LAG);
        let cursor = cursor.filter(|it| !self.sent_offsets.covers(&it.lower));
        if cursor.is_none() && (following, health) == (self.sent_following, self.sent_health) {
            return None;
        }
        (self.sent_following, self.sent_health) = (following, health);
        let cursor = cursor.map(|it| self.advance(it)).unwrap_or_default();
        let (name, lag) = (&self.name, lag_of(health));
        let data = format!(r#"{{"name":{name},"lag":{lag},"following":{following}{cursor}}}"#);
        Some(format!("event: status\ndata: {data}\n\n").into())
    }

    /// Records a cursor as sent, and renders it as a trailing JSON member.
    fn advance(&mut self, cursor: LiveCursor) -> String {
        let member = format!(r#","cursor":"{cursor}""#);
        (self.sent_offsets, self.target.floor) = (cursor.lower, cursor.upper);
        member
    }

    fn error(&self, app: &App, problem: Problem, cursor: &str) -> Bytes {
        let members = format!(r#""name":{},"final":false{cursor}"#, self.name);
        error_message(
            app,
            &members,
            self.target.uri.path(),
            problem,
            self.is_operator,
        )
    }
}

/// Renders the error for a query that has failed permanently. No other message is sent for that query.
pub(super) fn final_error(app: &App, name: &str, problem: Problem) -> Bytes {
    let members = format!(r#""name":{},"final":true"#, json!(name));
    error_message(app, &members, "/v1/live", problem, false)
}

fn error_message(
    app: &App,
    members: &str,
    path: &str,
    problem: Problem,
    is_operator: bool,
) -> Bytes {
    let trace_id = new_trace_id();
    let problem = failures::screen(app, problem, is_operator, path, &trace_id);
    let (_, problem) = problem.render(app.public_url.path(), path, &trace_id);
    let problem = String::from_utf8_lossy(&problem);
    format!("event: error\ndata: {{{members},\"problem\":{problem}}}\n\n").into()
}

fn lag_of(health: Health) -> Value {
    let (events, seconds) = (health.lag_events, health.lag_seconds);
    Lag { events, seconds }.to_json(health.dead_letters, health.is_outdated)
}
