//! `POST /v1/transactions` and `POST /v1/transactions/{transaction}`: commands to several aggregates, all or nothing.
//!
//! A named transaction needs one permission, which covers all the commands that it sends. If the client
//! sends a list of commands instead, it needs a permission for each item.

use std::error::Error;
use std::time::Duration;

use axum::Extension;
use axum::extract::State;
use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::future::join_all;
use http::{HeaderMap, HeaderValue, Version, request};
use hyper::body::Body;
use phalanx_actors::names::Position;
use phalanx_actors::request::{Accepted, Answer, CommandRequest};
use phalanx_actors::runtime::transaction::{TransactionAnswer, TransactionEnvelope};
use phalanx_actors::runtime::types::{ListItem, list_items};
use phalanx_auth::Need;
use phalanx_base::util::failpoints::crash_point;
use phalanx_cluster::effects::outcome::Settlement;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{command, route_hint};
use crate::api::Endpoint;
use crate::api::access::event_data::{self, Sender};
use crate::api::access::failures::ANY_TYPE;
use crate::api::access::{self, limits};
use crate::api::app::App;
use crate::api::body;
use crate::api::effects::wait;
use crate::api::extract::{AppState, Connection, JsonText, Segments};
use crate::api::segments::decode;
use crate::api::timeline;
use crate::request::connection_state::ConnectionState;
use crate::request::headers::{
    CommandHeaders, IDEMPOTENT_REPLAY, POSITION, PREFERENCE_APPLIED, Return, check_media_type,
};
use crate::request::query;
use crate::response::answers::{timed_out, transaction_refusal};
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, Reply, activity, json, render};
use crate::routes::operation::{JSON, Response, Tag, query, reference, slot, string};
use crate::routes::{NodeRole, Permission};

pub(crate) const NAMED_PATH: &str = "/v1/transactions/{transaction}";

/// The command parameters that also apply to transactions.
const COMMAND_PARAMETERS: [&str; 5] = [
    "Idempotency-Key",
    "Prefer",
    "traceparent",
    "Phalanx-Occurred-At",
    "Phalanx-Metadata",
];

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let list = Endpoint::post("/v1/transactions", run_list)
        .access(Permission::PerItem, NodeRole::Gateway)
        .describe(
            "runCommandsAtomically",
            Tag::TRANSACTIONS,
            "Run a list of commands and conditions, all or nothing",
        )
        .details(
            "The items run in order, and later ones see the events of earlier ones. All ids need the same \
             partition, as in `acme!a-1`. If an item fails, the error response gives its `index`. Unique values \
             are checked against the resulting states. If one is taken, the rejection is `value-taken`, and its \
             `unique` field names the function that computes the value.",
        )
        .body_schema(reference("TransactionList"));
    let named = Endpoint::post(NAMED_PATH, run_named)
        .access(Permission::Transaction, NodeRole::Gateway)
        .describe(
            "runTransaction",
            Tag::TRANSACTIONS,
            "Run a named transaction",
        )
        .details(
            "If one of its commands fails, the problem includes that command's `index`. A rejection also \
             includes its `aggregate_type` and `aggregate_id`. Events have `data` only for a caller who may read \
             their aggregate.",
        )
        .specialized_as("transaction")
        .body_schema(slot("transaction"));
    vec![
        with_replies(
            list,
            json!({"oneOf": [reference("Rejection"), reference("Problem")]}),
        ),
        with_replies(
            named,
            json!({"anyOf": [slot("own_rejections"), reference("Rejection"), reference("Problem")]}),
        ),
    ]
}

/// Adds the parameters and responses that both endpoints share. `refused` is the schema of a 422.
fn with_replies(endpoint: Endpoint, refused: Value) -> Endpoint {
    let is_shared = |it: &Value| COMMAND_PARAMETERS.iter().any(|name| it["name"] == *name);
    let accepted = Response::new(200, "All events are stored, or none were needed.")
        .header(
            "Phalanx-Position",
            "A log position that covers the whole transaction. Send it as `after=` in a later read.",
        )
        .header(
            "Idempotent-Replay",
            "`true` if the request is a retry, and this is the stored reply to an earlier attempt.",
        )
        .content(JSON, reference("TransactionReply"));
    endpoint
        .parameters([
            query(
                "dry_run",
                "Decide and reply without storing anything.",
                json!({"type": "boolean", "default": false}),
            ),
            query(
                "wait",
                "Wait up to this long, such as `2s`, for the effects of all commands to finish.",
                string(),
            ),
        ])
        .parameters(command::parameters().into_iter().filter(is_shared))
        .response(accepted)
        .response(
            Response::new(422, "command-rejected, idempotency-key-reused")
                .content("application/problem+json", refused),
        )
        .problems(&[404, 410, 412, 500, 503, 504, 507])
}

/// The query parameters and headers of a transaction.
pub(crate) struct Options {
    dry_run: bool,
    wait: Option<Duration>,
    headers: CommandHeaders,
    /// The deadline of the batch that holds the transaction.
    deadline: Option<Instant>,
}

impl Options {
    pub(crate) fn in_batch(headers: CommandHeaders, deadline: Instant) -> Self {
        Self {
            dry_run: false,
            wait: None,
            headers,
            deadline: Some(deadline),
        }
    }

    fn read(app: &App, parts: &request::Parts) -> Result<Self, Problem> {
        let [dry_run, wait] = query::parse(parts.uri.query(), ["dry_run", "wait"])?;
        let dry_run = dry_run.map_or(Ok(false), |value| query::boolean("dry_run", &value))?;
        let wait = wait
            .map(|text| query::duration("wait", &text))
            .transpose()?;
        refuse_conditions(&parts.headers)?;
        Ok(Self {
            dry_run,
            wait,
            headers: CommandHeaders::read(
                &parts.headers,
                app.callers.principal(parts)?,
                timeline::accepts(app),
            )?,
            deadline: None,
        })
    }
}

/// Refuses `If-Match` and `If-None-Match`. On a transaction they do not say which aggregate they apply to,
/// so they would otherwise be silently ignored.
fn refuse_conditions(headers: &HeaderMap) -> Result<(), Problem> {
    let mut names = ["If-Match", "If-None-Match"].into_iter();
    match names.find(|name| headers.contains_key(*name)) {
        Some(name) => {
            let detail = format!(
                "a transaction takes no {name} header; in a list of commands, set `if_match` on each item \
                    instead"
            );
            Err(Problem::header(name, detail))
        }
        None => Ok(()),
    }
}

async fn run_named(
    State(app): AppState,
    Extension(connection): Connection,
    Segments([name]): Segments<1>,
    parts: request::Parts,
    mut body: axum::body::Body,
) -> Answered {
    answer_named(&app, &connection, &parts, &name, &mut body).await
}

/// Handles a named transaction, from either the axum route or the fast path. `name` is still percent-encoded.
pub(crate) async fn answer_named(
    app: &App,
    connection: &ConnectionState,
    parts: &request::Parts,
    name: &str,
    body: &mut (impl Body<Data = Bytes, Error: Error + 'static> + Unpin),
) -> Answered {
    let body = body::read(app, &parts.headers, body, &mut connection.borrow_timer()).await?;
    // Suspend the HTTP/2 idle timeout, because a transaction may run for longer than that.
    let _answering = (parts.version == Version::HTTP_2).then(|| connection.answering());
    check_media_type(&parts.headers)?;
    let name = find(app, &decode(name).unwrap_or_default())?;
    let options = Options::read(app, parts)?;
    let decided = authorize(app, parts, name, &body).await?;
    let parts = decided.as_deref().unwrap_or(parts);
    run(app, parts, name, body, options).await
}

/// Returns the registered name of a transaction.
///
/// # Errors
/// 404 `unknown-transaction`.
pub(crate) fn find(app: &App, name: &str) -> Result<&'static str, Box<Problem>> {
    let compiled = app
        .router
        .compiled_types()
        .transaction(name)
        .map(|it| it.name);
    let found = compiled.or_else(|| {
        app.router
            .current_types()
            .transaction(name)
            .map(|it| it.name)
    });
    found.ok_or_else(|| {
        let detail = "this node has no such transaction; /v1/types lists them";
        Box::new(Problem::new(Code::UnknownTransaction, detail).by_local_modules())
    })
}

/// Checks that the caller may run a named transaction with this body. If a claim was looked up, returns a copy of
/// `parts` that holds the updated caller.
pub(crate) async fn authorize(
    app: &App,
    parts: &request::Parts,
    name: &str,
    body: &[u8],
) -> Result<Option<Box<request::Parts>>, Box<Problem>> {
    let check = |parts: &request::Parts| access::require_transaction(app, parts, name, body);
    let decided = access::claims::decide(app, parts, check).await;
    let ((), decided) = decided.map_err(|it| mark_module_dependent(app, name, *it))?;
    let parts = decided.as_deref().unwrap_or(parts);
    access::require_converted(app, parts, Need::Transaction(name), body).await?;
    Ok(decided)
}

/// Marks `problem` as possibly caused by outdated modules on this node, unless the transaction `name` is
/// compiled into the binary.
pub(crate) fn mark_module_dependent(app: &App, name: &str, problem: Problem) -> Box<Problem> {
    Box::new(match app.router.compiled_types().transaction(name) {
        Some(_) => problem,
        None => problem.by_local_modules(),
    })
}

async fn run_list(
    State(app): AppState,
    parts: request::Parts,
    JsonText(body): JsonText,
) -> Answered {
    let options = Options::read(&app, &parts)?;
    let (items, decided) =
        access::claims::decide(&app, &parts, |parts| authorize_list(&app, parts, &body)).await?;
    for (index, item) in items.iter().enumerate() {
        let Some(name) = &item.command else { continue };
        let need = Need::Command(item.stream.aggregate_type(), item.stream.id(), name);
        access::require_converted(&app, decided.as_deref().unwrap_or(&parts), need, &item.body)
            .await
            .map_err(|problem| with_item_index(*problem, index))?;
    }
    let items = items.len();
    limits::count_items(&parts, items);
    let reply = run(&app, &parts, "", body, options).await?;
    limits::refund_items(&parts, &reply, items);
    Ok(reply)
}

/// Checks the caller's permission for each item. Returns the items, or none if `[auth]` is not configured.
fn authorize_list(
    app: &App,
    parts: &request::Parts,
    body: &[u8],
) -> Result<Vec<ListItem>, Box<Problem>> {
    if app.callers.authenticator.is_none() {
        return Ok(Vec::new());
    }
    let items = list_items(body).map_err(Problem::from)?;
    for (index, item) in items.iter().enumerate() {
        authorize_item(app, parts, item).map_err(|problem| with_item_index(*problem, index))?;
    }
    Ok(items)
}

/// Makes the same checks as the single-command route, in the same order.
fn authorize_item(app: &App, parts: &request::Parts, item: &ListItem) -> Result<(), Box<Problem>> {
    let (kind, id) = (item.stream.aggregate_type(), item.stream.id());
    let Some(name) = item.command.as_deref() else {
        return access::require(app, parts, Need::Read(kind, id));
    };
    access::require(app, parts, Need::SomeCommand(kind, id, name))?;
    if app.router.current_types().get(kind).is_some() {
        command::check_name(app, &item.stream, name)?;
    }
    access::require_body(app, parts, &item.stream, name, &item.body)
}

/// Adds the list item's `index` to a problem. If the problem has a JSON `pointer` into the item's body, makes
/// it relative to the whole request body.
fn with_item_index(problem: Problem, index: usize) -> Problem {
    let pointer = problem.member("pointer").and_then(Value::as_str);
    let pointer = pointer.map(|pointer| format!("/commands/{index}/body{pointer}"));
    let problem = problem.with("index", index);
    match pointer {
        Some(pointer) => problem.with("pointer", pointer),
        None => problem,
    }
}

/// Submits a transaction, and waits until `deadline` or else for the request timeout.
///
/// # Errors
/// A failure of the whole request, such as 503 or 504, or of the application's code.
pub(crate) async fn route(
    app: &App,
    envelope: &TransactionEnvelope,
    deadline: Option<Instant>,
) -> Result<TransactionAnswer, Box<Problem>> {
    let (limit, dry_run) = (app.limits.request_timeout(), envelope.request.dry_run);
    let within = match deadline.map(|it| it.saturating_duration_since(Instant::now())) {
        Some(left) if left.is_zero() => return Err(Box::new(timed_out(false, limit))),
        Some(left) => left,
        None => app.limits.answer_within(),
    };
    let answer = Box::pin(app.router.transact(envelope, within));
    // Wait slightly longer than the router, so that it can return its own, more specific error.
    let answer = tokio::time::timeout(within + (limit - app.limits.answer_within()), answer).await;
    let answer = answer.map_err(|_| timed_out(!dry_run, limit))?;
    let problem = match answer {
        Ok(
            answer @ TransactionAnswer::Aborted {
                answer: Answer::Failed(_),
                ..
            },
        ) => transaction_refusal(answer),
        Ok(answer) => {
            if !dry_run && let TransactionAnswer::Accepted { results, .. } = &answer {
                for result in results {
                    app.after_write.record_write(&app.router, result);
                }
            }
            return Ok(answer);
        }
        Err(error) => error.into(),
    };
    Err(Box::new(
        Box::pin(involving_participants(app, problem, envelope)).await,
    ))
}

/// Names the transaction's types in a failure. Any one's code may have quoted another's state.
pub(crate) async fn involving_participants(
    app: &App,
    problem: Problem,
    envelope: &TransactionEnvelope,
) -> Problem {
    if problem.cause().is_none() {
        return problem;
    }
    let problem = problem.involving(envelope.name());
    match app.router.participants(envelope).await {
        Ok(streams) => problem.involving(streams.iter().map(|it| it.aggregate_type())),
        Err(_) => problem.involving([ANY_TYPE]),
    }
}

/// Runs a transaction. `name` is empty if the client sent a list of commands.
pub(crate) async fn run(
    app: &App,
    parts: &request::Parts,
    name: &str,
    body: Bytes,
    options: Options,
) -> Answered {
    let Options {
        dry_run,
        wait,
        headers,
        deadline,
    } = options;
    let wait_until = wait.map(|wait| Instant::now() + wait.min(app.limits.answer_within()));
    let envelope = TransactionEnvelope::new(CommandRequest {
        idempotency_key: headers.idempotency_key,
        representation: headers.prefer == Some(Return::Representation),
        dry_run,
        traceparent: headers.trace.map(|trace| trace.as_str().into()),
        origin: headers.origin,
        ..CommandRequest::new(name, body)
    });
    let answer = route(app, &envelope, deadline).await;
    crash_point!("http::before_reply");
    let (position, replayed, mut results) = match answer? {
        TransactionAnswer::Accepted {
            position,
            replayed,
            results,
        } => (position, replayed, results),
        other if name.is_empty() => return Err(Box::new(transaction_refusal(other))),
        TransactionAnswer::Invalid(invalid) => {
            return Err(mark_module_dependent(app, name, invalid.into()));
        }
        other => return Err(Box::new(named_refusal(other))),
    };
    activity::accepted("transaction", name, &results, dry_run);
    let withheld = withhold_data(app, parts, name, &mut results);
    let settlements: Option<Vec<Settlement>> = match wait_until {
        None => None,
        Some(_) if dry_run && !replayed => {
            Some(results.iter().map(|_| Settlement::Settled(None)).collect())
        }
        Some(until) => Some(settle(app, &results, until).await),
    };
    let mut reply = render_results(position, &results, settlements.as_deref());
    match results.first() {
        Some(first) => route_hint::add_for(app, &first.stream, position.shard, &mut reply),
        None => route_hint::add(app, Some(position.shard), &mut reply),
    }
    if replayed {
        let replay = HeaderValue::from_static("true");
        reply.headers_mut().insert(IDEMPOTENT_REPLAY, replay);
    }
    let prefer = headers
        .prefer
        .filter(|it| !(withheld && *it == Return::Representation));
    if let Some(applied) = command::applied_preference(prefer, &results) {
        reply.headers_mut().insert(PREFERENCE_APPLIED, applied);
    }
    Ok(reply)
}

/// Converts a named transaction's refusal into a problem. A rejection includes the aggregate's type and id, because
/// the client does not know which commands were sent.
fn named_refusal(answer: TransactionAnswer) -> Problem {
    let TransactionAnswer::Aborted {
        item: Some((_, stream)),
        answer: Answer::Rejected { .. },
    } = &answer
    else {
        return transaction_refusal(answer);
    };
    let (kind, id) = (stream.aggregate_type().to_owned(), stream.id().to_owned());
    transaction_refusal(answer)
        .with("aggregate_type", kind)
        .with("aggregate_id", id)
}

/// Removes the event data that the caller may not see, and returns whether it removed any. `name` is the
/// transaction's name, or empty for a list of commands.
fn withhold_data(app: &App, parts: &request::Parts, name: &str, results: &mut [Accepted]) -> bool {
    let sender = match name {
        "" => Sender::Client,
        _ => Sender::NamedTransaction,
    };
    let mut withheld = false;
    for result in results {
        withheld |= event_data::withhold(app, parts, result, sender);
    }
    withheld
}

/// Waits until each result's effects finish, or until `deadline`.
async fn settle(app: &App, results: &[Accepted], deadline: Instant) -> Vec<Settlement> {
    let mut waits = Vec::with_capacity(results.len());
    for result in results {
        waits.push(wait::until(app, result, deadline));
    }
    join_all(waits).await
}

/// Renders the reply to an accepted transaction. `settlements`, if given, has one entry per result.
fn render_results(
    position: Position,
    results: &[Accepted],
    settlements: Option<&[Settlement]>,
) -> Reply {
    let mut out = BytesMut::with_capacity(64 + 256 * results.len());
    out.put_slice(b"{\"position\":\"");
    render::put_position(&mut out, position);
    out.put_slice(b"\",\"results\":[");
    for (index, result) in results.iter().enumerate() {
        if index > 0 {
            out.put_u8(b',');
        }
        match settlements.and_then(|all| all.get(index)) {
            Some(settlement) => {
                let body = render::accepted(result, None).body;
                out.put_slice(&wait::added_to(&body, settlement));
            }
            None => render::put_accepted(&mut out, result),
        }
    }
    let is_settled = |all: &[Settlement]| all.iter().all(|it| matches!(it, Settlement::Settled(_)));
    let end = match settlements.map(is_settled) {
        None => "]}",
        Some(true) => "],\"settled\":true}",
        Some(false) => "],\"settled\":false}",
    };
    out.put_slice(end.as_bytes());
    let mut reply = json(out.freeze());
    if let Ok(position) = HeaderValue::try_from(position.to_string()) {
        reply.headers_mut().insert(POSITION, position);
    }
    reply
}
