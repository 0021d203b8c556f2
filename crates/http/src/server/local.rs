//! The in-process API. It runs the endpoints' code without the screening checks.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::future::try_join_all;
use http::{Request, StatusCode};
use phalanx_actors::names::{InvalidId, Position, StreamName};
use phalanx_actors::request::{Answer, CommandRequest, StateView};
use phalanx_actors::runtime::transaction::{TransactionAnswer, TransactionEnvelope};
use phalanx_base::http_values::trace::TRACEPARENT;
use phalanx_cluster::effects::outcome::Settlement;
use phalanx_projection::{Freshness, SqlQuery, SqlRows};
use tokio::time::{Instant, timeout};
use tower_service::Service as _;

use super::router;
use crate::api::access::failures;
use crate::api::aggregates::{erasure, holder, state, transaction};
use crate::api::app::App;
use crate::api::app::unknown_names::unless_behind;
use crate::api::effects::wait;
use crate::api::query_proxy::{InProcess, MAX_ANSWER};
use crate::api::timeline::{inherited, mode};
use crate::api::{roles, sql, views};
use crate::request::trace::current_traceparent;
use crate::response::answers::timed_out;
use crate::response::code::Code;
use crate::response::problem::Problem;

tokio::task_local! {
    /// Whether this task's handler may have stored a command.
    static HAS_STORED: Cell<bool>;
}

/// Runs an application's handler. If it fails after a command may have been stored, the error reports the outcome as
/// unknown rather than `not_applied`.
pub(super) async fn track_commands<T>(
    handler: impl Future<Output = Result<T, Box<Problem>>>,
) -> Result<T, Box<Problem>> {
    let tracked = async {
        match handler.await {
            Err(problem) if HAS_STORED.with(Cell::get) => Err(Box::new(problem.outcome_unknown())),
            handled => handled,
        }
    };
    HAS_STORED.scope(Cell::new(false), tracked).await
}

fn mark_stored() {
    // `HAS_STORED` is unset outside a handler, as in tasks and tests.
    let _untracked = HAS_STORED.try_with(|has_stored| has_stored.set(true));
}

/// A guard for a command in flight. If it is dropped before the answer arrives, as when `try_join!` cancels the call,
/// it sets `HAS_STORED`, because the command may still be stored.
struct InFlight {
    is_answered: bool,
}

impl InFlight {
    fn answered(&mut self) {
        self.is_answered = true;
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        if !self.is_answered {
            mark_stored();
        }
    }
}

/// The in-process API for trusted application code. It works on any node, regardless of the node's roles.
#[derive(Debug)]
pub struct LocalApi {
    app: Arc<App>,
    /// The view endpoints, with their forwarding middleware.
    views: axum::Router,
}

impl LocalApi {
    pub fn new(app: Arc<App>) -> Self {
        let (views, _) = router::build(&app, views::endpoints());
        Self { app, views }
    }

    /// Fails unless the type is registered and not hidden.
    async fn require_type(&self, kind: &str) -> Result<(), Box<Problem>> {
        let since = std::time::Instant::now();
        if self.app.router.with_type(kind, |_| ()).is_some() {
            return Ok(());
        }
        let detail = format!("this node has no aggregate type `{kind}`");
        let problem = Problem::new(Code::UnknownAggregateType, detail);
        Err(unless_behind(&self.app, since, problem).await)
    }

    /// Validates `id`, and returns the aggregate's stream name. Whether the aggregate type exists is checked only when
    /// the name is used.
    pub fn stream(&self, aggregate_type: &str, id: &str) -> Result<StreamName, Problem> {
        StreamName::new(aggregate_type, id)
            .map_err(|_| Problem::new(Code::InvalidId, InvalidId.to_string()))
    }

    /// Sends a command. If it is accepted and `wait_for` is set, waits up to that long for its effects to finish.
    pub async fn send(
        &self,
        stream: StreamName,
        mut request: CommandRequest,
        wait_for: Option<Duration>,
    ) -> Result<(Answer, Settlement), Box<Problem>> {
        let app = &*self.app;
        mode::require_serving(app)?;
        self.require_type(stream.aggregate_type()).await?;
        self.check_size("command", &request.body)?;
        let (types, kind) = (app.router.compiled_types(), stream.aggregate_type());
        request.is_internal = !app.router.is_public(&stream, &request.command)
            || types.has_hidden_field(kind, &request.command, &request.body);
        request.traceparent = current_traceparent();
        let (limit, within) = (app.limits.request_timeout(), app.limits.answer_within());
        let wait_until = wait_for.map(|wait| Instant::now() + wait.min(within));
        let mut in_flight = InFlight { is_answered: false };
        let answer = timeout(limit, app.router.submit(&stream, &request, within)).await;
        in_flight.answered();
        let answer = answer.map_err(|_| timed_out(true, limit));
        let answer = answer.and_then(|answer| answer.map_err(Problem::from));
        if answer.as_ref().is_err_and(Problem::may_be_applied) {
            mark_stored();
        }
        let answer = answer.map_err(|it| self.screen(it, stream.aggregate_type()))?;
        let mut settlement = Settlement::Unsettled;
        if let Answer::Accepted(accepted) = &answer {
            app.after_write.record_write(&app.router, accepted);
            if !accepted.events.is_empty() {
                mark_stored();
            }
            if let Some(until) = wait_until {
                settlement = Box::pin(wait::until(app, accepted, until)).await;
            }
        }
        Ok((answer, settlement))
    }

    /// Runs a transaction. A rejection is an `Ok` answer. `Err` means that the request as a whole failed.
    pub async fn transact(
        &self,
        mut envelope: TransactionEnvelope,
    ) -> Result<TransactionAnswer, Box<Problem>> {
        mode::require_serving(&self.app)?;
        self.check_size("transaction", &envelope.request.body)?;
        envelope.request.traceparent = current_traceparent();
        let mut in_flight = InFlight { is_answered: false };
        let answer = transaction::route(&self.app, &envelope, None).await;
        in_flight.answered();
        let may_be_stored = match &answer {
            Ok(TransactionAnswer::Accepted { results, .. }) => {
                results.iter().any(|result| !result.events.is_empty())
            }
            Ok(_) => false,
            Err(problem) => problem.may_be_applied(),
        };
        if may_be_stored && !envelope.request.dry_run {
            mark_stored();
        }
        match answer {
            Ok(TransactionAnswer::Invalid(invalid)) => Err(invalid.into()),
            answer => answer.map_err(|problem| *problem),
        }
        .map_err(|problem| self.screen(problem, envelope.name().unwrap_or_default()))
    }

    /// Applies the rule for the text of failures. `name` is that of the type, view or transaction that was asked.
    fn screen(&self, problem: Problem, name: &str) -> Box<Problem> {
        let problem = problem.involving([name]);
        Box::new(failures::screen_for_application(&self.app, problem))
    }

    fn check_size(&self, what: &str, body: &[u8]) -> Result<(), Problem> {
        let (size, max) = (body.len(), self.app.limits.max_body_bytes);
        if size > max {
            let detail = format!("the {what} has {size} bytes; http.max_body_bytes is {max}");
            return Err(Problem::new(Code::ContentTooLarge, detail));
        }
        Ok(())
    }

    /// Reads an aggregate's current state. No `justification` is needed if `after` has a position, even one from a
    /// write to another aggregate.
    pub async fn state(
        &self,
        stream: &StreamName,
        after: &[Position],
        justification: Option<&str>,
    ) -> Result<StateView, Box<Problem>> {
        let app = &*self.app;
        let since = std::time::Instant::now();
        mode::require_serving(app)?;
        self.require_type(stream.aggregate_type()).await?;
        if let Some(justifications) = app.served().justifications.of(stream.aggregate_type()) {
            if !after.is_empty() {
                justifications.admit_after_write();
            } else if let Err(problem) = justifications.admit(justification, None) {
                return Err(unless_behind(app, since, problem).await);
            }
        }
        let shard = stream.shard_in(app.router.layout());
        let after = inherited::translate(app, after.to_vec())?;
        let after = after.into_iter().find(|it| it.shard == shard);
        let limit = app.limits.request_timeout();
        let read = timeout(limit, state::fresh(app, stream, None, after)).await;
        let read = read.map_err(|_| timed_out(false, limit))?;
        let (view, _) = read.map_err(|it| self.screen(*it, stream.aggregate_type()))?;
        Ok(view)
    }

    /// The id of the aggregate for which the unique function `name` gives `value`.
    pub async fn holder(
        &self,
        kind: &str,
        name: &str,
        value: &str,
    ) -> Result<String, Box<Problem>> {
        let (app, since) = (&*self.app, std::time::Instant::now());
        mode::require_serving(app)?;
        self.require_type(kind).await?;
        match holder::find(app, kind, name, value, &|_: &str| true).await {
            Ok(id) => Ok(id),
            Err(problem) => Err(unless_behind(app, since, self.screen(*problem, kind)).await),
        }
    }

    /// Whether an erased aggregate's data has been purged from all files.
    pub async fn is_purged(&self, stream: &StreamName) -> Result<bool, Problem> {
        mode::require_serving(&self.app)?;
        self.require_type(stream.aggregate_type())
            .await
            .map_err(|problem| *problem)?;
        let status = erasure::status(&self.app, stream).await?;
        Ok(status.waiting_for.is_empty())
    }

    /// The last position of every shard, according to its leader.
    pub async fn heads(&self) -> Result<Vec<Position>, Box<Problem>> {
        mode::require_readable(&self.app)?;
        let (router, limits) = (&self.app.router, &self.app.limits);
        let head = |shard| async move {
            let number = router.head(shard, limits.answer_within()).await;
            number.map(|number| Position { shard, number })
        };
        let limit = limits.request_timeout();
        let heads = timeout(limit, try_join_all((0..router.shards()).map(head))).await;
        let heads = heads.map_err(|_| timed_out(false, limit))?;
        Ok(heads.map_err(Problem::from)?)
    }

    /// Clamps a wait for a view to the configured limits.
    pub fn view_wait(&self, wanted: Duration) -> Duration {
        let most = self.app.max_wait.min(self.app.limits.answer_within());
        wanted.min(most)
    }

    /// Queries a view, and returns the JSON body.
    pub async fn view(
        &self,
        target: String,
        headers: Vec<(&'static str, String)>,
    ) -> Result<Bytes, Box<Problem>> {
        roles::require_membership(&self.app)?;
        mode::require_readable(&self.app)?;
        let view = failures::named_in(&target).unwrap_or_default();
        let mut request = Request::get(target).extension(InProcess);
        for (name, value) in headers {
            request = request.header(name, value);
        }
        if let Some(traceparent) = current_traceparent() {
            request = request.header(TRACEPARENT, &*traceparent);
        }
        let too_long = |_| Problem::new(Code::UriTooLong, "the query is longer than 64 KiB");
        let request = request.body(Body::empty()).map_err(too_long)?;
        let mut router = self.views.clone();
        let Ok(response) = router.call(request).await;
        let (head, body) = response.into_parts();
        let body = axum::body::to_bytes(body, MAX_ANSWER).await;
        let body = body.map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
        if head.status == StatusCode::OK {
            Ok(body)
        } else {
            Err(self.screen(Problem::parse(&body), &view))
        }
    }

    /// Runs SQL against the views.
    pub async fn sql(&self, query: &SqlQuery, fresh: &Freshness) -> Result<SqlRows, Box<Problem>> {
        roles::require_membership(&self.app)?;
        mode::require_readable(&self.app)?;
        let since = std::time::Instant::now();
        match sql::run(&self.app, query, fresh).await {
            // The statement may name a view from a module that this node has not installed yet.
            Err(problem) if matches!(problem.code(), Code::InvalidQuery | Code::UnknownView) => {
                Err(unless_behind(&self.app, since, problem.by_local_modules()).await)
            }
            // The statement's author may read every table.
            rows => rows.map_err(|problem| Box::new(problem.disclosed())),
        }
    }
}
