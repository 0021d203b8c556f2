//! `POST /v1/commands`: many commands, or many named [`transactions`], in one request, with a result for each.
//!
//! A batch is not atomic. Each aggregate's commands run in order and stop at the first failure; different
//! aggregates run concurrently. If the batch is malformed, nothing runs.

mod transactions;

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};

use axum::extract::State;
use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::{StreamExt as _, stream};
use http::header::IF_MATCH;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, request};
use phalanx_actors::format::lasting;
use phalanx_actors::metadata::MetadataBuf;
use phalanx_actors::names::{InvalidId, StreamName};
use phalanx_actors::request::{Accepted, Answer, CommandRequest, Failure, Origin};
use phalanx_actors::text::as_utf8;
use phalanx_answers::batches::{
    Batch, BatchCommand, BatchResults, BatchTransaction, Keys, MAX_ITEMS,
};
use phalanx_auth::Need;
use phalanx_base::telemetry::activity::is_observed;
use serde::Deserialize;
use serde_json::Value;
use serde_json::json;
use serde_json::value::RawValue;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::api::Endpoint;
use crate::api::access::event_data::{self, Sender};
use crate::api::access::{self, limits::BatchLimits};
use crate::api::aggregates::command::{self, Command};
use crate::api::aggregates::route_hint;
use crate::api::app::App;
use crate::api::app::unknown_names;
use crate::api::extract::{AppState, JsonText};
use crate::api::problem_reply::problem_reply;
use crate::api::timeline;
use crate::request::headers::{CommandHeaders, IDEMPOTENCY_KEY, OCCURRED_AT, Return};
use crate::request::{metadata, query};
use crate::response::answers::refusal;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, Reply, activity, json, render};
use crate::routes::operation::{Tag, query};
use crate::routes::{NodeRole, Permission};

/// The maximum number of aggregates whose commands one batch runs concurrently.
pub(crate) const CONCURRENT_AGGREGATES: usize = 128;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::post("/v1/commands", answer)
            .access(Permission::PerCommand, NodeRole::Gateway)
            .describe("sendBatch", Tag::AGGREGATES, "Send a batch of commands")
            .details(
                "A batch is not atomic. The commands of one aggregate run in order. If one fails, that aggregate's \
                 later commands get 424 `skipped`. A batch holds either `commands` or `transactions`. Transactions \
                 that share a participant run in order, and are skipped in the same way.",
            )
            .parameters([query(
                "dry_run",
                "Decide each of `commands` on its aggregate's present state, and store nothing.",
                json!({"type": "boolean"}),
            )])
            .body::<Batch<'_>>()
            .reply::<BatchResults>(200, "A result for each item.")
            .problems(&[503]),
    ]
}

enum Items<'a> {
    Commands(Vec<BatchCommand<'a>>, Option<Keys>),
    Transactions(Vec<BatchTransaction<'a>>),
}

struct ItemResult {
    status: StatusCode,
    body: Bytes,
    replayed: bool,
}

/// The context shared by a batch's items.
struct Run<'a> {
    app: &'a App,
    parts: &'a request::Parts,
    /// The batch's own headers.
    headers: CommandHeaders,
    is_lasting: bool,
    is_dry_run: bool,
    limits: BatchLimits<'a>,
    deadline: Instant,
    started: std::time::Instant,
    /// Whether this node's modules may be outdated; checked lazily, once per batch.
    may_be_behind: OnceCell<bool>,
}

async fn answer(State(app): AppState, parts: request::Parts, JsonText(body): JsonText) -> Answered {
    let [dry_run] = query::parse(parts.uri.query(), ["dry_run"])?;
    let is_dry_run = dry_run.map_or(Ok(false), |value| query::boolean("dry_run", &value))?;
    refuse_item_headers(&parts.headers)?;
    let principal = app.callers.principal(&parts)?;
    let headers = CommandHeaders::read(&parts.headers, principal, timeline::accepts(&app))?;
    let text = as_utf8(&body);
    let (items, keys) = match parse(&text)? {
        Items::Commands(items, keys) => (items, keys),
        Items::Transactions(_) if is_dry_run => {
            let detail = "a batch of `transactions` has no dry run; send each to its own route";
            return Err(Problem::query("dry_run", detail).into());
        }
        Items::Transactions(items) => {
            let run = Run::new(&app, &parts, headers, items.len());
            let results = Box::pin(transactions::run_all(&run, &items)).await?;
            return Ok(reply(&app, &results));
        }
    };
    let aggregates = by_aggregate(&items);
    let check = |parts: &request::Parts| {
        // The route also admits callers who may only run transactions.
        access::require(&app, parts, Need::AnyCommand)?;
        items
            .iter()
            .try_for_each(|it| require_decided(&app, parts, it))
    };
    let ((), decided) = access::claims::decide(&app, &parts, check).await?;
    let run = Run {
        parts: decided.as_deref().unwrap_or(&parts),
        is_lasting: keys == Some(Keys::Lasting),
        is_dry_run,
        ..Run::new(&app, &parts, headers, aggregates.len())
    };
    let mut lanes = Vec::new();
    for indices in aggregates {
        lanes.push(run.in_order(&items, indices));
    }
    let done: Vec<_> = stream::iter(lanes)
        .buffer_unordered(run.limits.width())
        .collect()
        .await;
    let mut results: Vec<(usize, ItemResult)> = done.into_iter().flatten().collect();
    results.sort_unstable_by_key(|(index, _)| *index);
    Ok(reply(&app, &results))
}

fn reply(app: &App, results: &[(usize, ItemResult)]) -> Reply {
    let mut reply = json(render_results(results));
    route_hint::add(app, (app.router.shards() == 1).then_some(0), &mut reply);
    reply
}

/// Fails if authorizing this batch item needs a claim about the caller that has not been looked up yet.
/// `claims::decide` then looks the claim up and repeats the check. A forbidden item passes here; it is
/// refused later, without failing the whole batch.
fn require_decided(
    app: &App,
    parts: &request::Parts,
    item: &BatchCommand<'_>,
) -> Result<(), Box<Problem>> {
    let (kind, id) = (&*item.aggregate_type, &*item.aggregate_id);
    let body = item.body.map_or("{}", RawValue::get).as_bytes();
    event_data::require_item_claims(app, parts, kind, id)?;
    access::claims::require_decided(parts, Need::Command(kind, id, &item.command), || {
        StreamName::new(kind, id)
            .is_ok_and(|it| access::may_send(app, parts, &it, &item.command, body))
    })
}

/// Refuses per-command headers on the batch, where they would be silently ineffective.
fn refuse_item_headers(headers: &HeaderMap) -> Result<(), Problem> {
    let fields = [
        ("Idempotency-Key", "idempotency_key"),
        ("If-Match", "if_match"),
        ("If-None-Match", "if_match"),
        ("Phalanx-Occurred-At", "occurred_at"),
        (metadata::NAME, "metadata"),
    ];
    match fields
        .into_iter()
        .find(|(name, _)| headers.contains_key(*name))
    {
        Some((name, field)) => {
            let detail =
                format!("a batch takes no {name} header; set `{field}` on each item instead");
            Err(Problem::header(name, detail))
        }
        None => Ok(()),
    }
}

fn malformed(pointer: &str, detail: impl Into<Cow<'static, str>>) -> Problem {
    Problem::new(Code::MalformedBody, detail).with("pointer", pointer)
}

fn parse(text: &[u8]) -> Result<Items<'_>, Problem> {
    let batch: Batch<'_> =
        serde_json::from_slice(text).map_err(|error| malformed("", error.to_string()))?;
    match (batch.commands, batch.transactions, batch.keys) {
        (Some(list), None, keys) => Ok(Items::Commands(parse_list("command", list)?, keys)),
        (None, Some(list), None) => Ok(Items::Transactions(parse_list("transaction", list)?)),
        (None, Some(_), Some(Keys::Lasting)) => {
            let detail = "`transactions` cannot have lasting keys; remove `keys`";
            Err(malformed("/keys", detail))
        }
        (Some(_), Some(_), _) => {
            let detail = "a batch holds `commands` or `transactions`, not both; send two batches";
            Err(malformed("/transactions", detail))
        }
        (None, None, _) => Err(malformed("", "a batch needs `commands` or `transactions`")),
    }
}

/// Parses the batch's list, whose field is the plural of `noun`.
fn parse_list<'a, T: Deserialize<'a>>(
    noun: &str,
    list: Vec<&'a RawValue>,
) -> Result<Vec<T>, Problem> {
    let count = list.len();
    if count > MAX_ITEMS {
        let detail = format!("the batch has {count} {noun}s; at most {MAX_ITEMS} are allowed");
        return Err(malformed(&format!("/{noun}s"), detail));
    }
    let mut items = Vec::with_capacity(count);
    for (index, item) in list.into_iter().enumerate() {
        items.push(serde_json::from_str(item.get()).map_err(|error| {
            malformed(
                &format!("/{noun}s/{index}"),
                format!("{noun} {index}: {error}"),
            )
        })?);
    }
    Ok(items)
}

/// The indices of the items, grouped by aggregate.
fn by_aggregate(items: &[BatchCommand<'_>]) -> Vec<Vec<usize>> {
    let mut known: HashMap<(&str, &str), usize> = HashMap::with_capacity(items.len());
    let mut lanes: Vec<Vec<usize>> = Vec::with_capacity(items.len());
    for (index, item) in items.iter().enumerate() {
        let name = (&*item.aggregate_type, &*item.aggregate_id);
        match lanes.get_mut(*known.entry(name).or_insert(usize::MAX)) {
            Some(lane) => lane.push(index),
            None => {
                known.insert(name, lanes.len());
                lanes.push(vec![index]);
            }
        }
    }
    lanes
}

impl<'a> Run<'a> {
    /// `lanes` is the number of items that could run at once.
    fn new(app: &'a App, parts: &'a request::Parts, headers: CommandHeaders, lanes: usize) -> Self {
        Self {
            app,
            parts,
            headers,
            is_lasting: false,
            is_dry_run: false,
            limits: BatchLimits::new(app, parts, lanes.min(CONCURRENT_AGGREGATES)),
            deadline: Instant::now() + app.limits.answer_within(),
            started: std::time::Instant::now(),
            may_be_behind: OnceCell::new(),
        }
    }

    /// Returns `problem`, or a 503 if outdated modules on this node may have caused it.
    async fn unless_behind(&self, problem: Box<Problem>) -> Box<Problem> {
        let ask = || unknown_names::may_be_behind(self.app, self.started);
        match problem.depends_on_modules() && *self.may_be_behind.get_or_init(ask).await {
            true => Box::new(unknown_names::not_ready()),
            false => problem,
        }
    }

    /// Reads an item's fields as the headers of its own route.
    fn item_headers(
        &self,
        key: Option<&str>,
        if_match: Option<&str>,
        occurred_at: Option<&str>,
        pairs: Option<&RawValue>,
    ) -> Result<CommandHeaders, Problem> {
        let fields: [(HeaderName, &'static str, Option<&str>); 3] = [
            (IDEMPOTENCY_KEY, "Idempotency-Key", key),
            (IF_MATCH, "If-Match", if_match),
            (OCCURRED_AT, "Phalanx-Occurred-At", occurred_at),
        ];
        let mut map = HeaderMap::new();
        for (name, shown, value) in fields {
            if let Some(value) = value {
                let invalid = || Problem::header(shown, format!("{shown} has a control character"));
                map.insert(name, HeaderValue::from_str(value).map_err(|_| invalid())?);
            }
        }
        let origin = self.headers.origin.as_deref();
        let principal = origin.and_then(|origin| origin.principal.clone());
        let mut read = CommandHeaders::read(&map, principal, timeline::accepts(self.app))?;
        if let Some(pairs) = pairs {
            // The parser's own message would quote the value.
            let detail = "`metadata` must be an object whose values are strings";
            let pairs: BTreeMap<String, String> = serde_json::from_str(pairs.get())
                .map_err(|_| Problem::header(metadata::NAME, detail))?;
            let checked = MetadataBuf::new(pairs).map_err(metadata::refusal)?;
            Origin::add_metadata(&mut read.origin, checked);
        }
        Ok(read)
    }

    async fn in_order(
        &self,
        items: &[BatchCommand<'_>],
        indices: Vec<usize>,
    ) -> Vec<(usize, ItemResult)> {
        let mut results = Vec::with_capacity(indices.len());
        let mut failed: Option<usize> = None;
        for index in indices {
            let Some(item) = items.get(index) else {
                continue;
            };
            let sent = match failed {
                None => self.run(item, index).await,
                Some(earlier) => {
                    let detail = format!(
                        "skipped because command {earlier} of this batch failed for the same aggregate"
                    );
                    Err(Box::new(Problem::new(Code::Skipped, detail)))
                }
            };
            let result = sent.unwrap_or_else(|problem| self.refused(item, *problem));
            if !result.status.is_success() {
                failed.get_or_insert(index);
            }
            results.push((index, result));
        }
        results
    }

    async fn run(&self, item: &BatchCommand<'_>, index: usize) -> Result<ItemResult, Box<Problem>> {
        let has_key = item.idempotency_key.is_some();
        let _running = self.limits.count(index, has_key).await?;
        let command = match self.prepare(item).await {
            Ok(command) => command,
            Err(problem) => return Err(self.unless_behind(problem).await),
        };
        let result = self.send(&command).await?;
        if result.replayed {
            self.limits.refund();
        }
        Ok(result)
    }

    /// Makes the same checks as the single-command route, in the same order.
    async fn prepare(&self, item: &BatchCommand<'_>) -> Result<Command, Box<Problem>> {
        let (app, parts) = (self.app, self.parts);
        let need = Need::SomeCommand(&item.aggregate_type, &item.aggregate_id, &item.command);
        access::require(app, parts, need)?;
        let kind = app
            .router
            .with_type(&item.aggregate_type, |it| it.name)
            .ok_or_else(|| {
                let detail = "this node has no such aggregate type; /v1/types lists them";
                Problem::new(Code::UnknownAggregateType, detail)
            })?;
        let stream = StreamName::new(kind, &item.aggregate_id)
            .map_err(|_| Problem::new(Code::InvalidId, InvalidId.to_string()))?;
        let has_key = item.idempotency_key.is_some();
        let is_unknown = command::is_unknown(app, &stream, &item.command, has_key)?;
        let own = self.item_headers(
            item.idempotency_key.as_deref(),
            item.if_match.as_ref().map(entity_tags).as_deref(),
            item.occurred_at.as_deref(),
            item.metadata,
        )?;
        if self.is_lasting && !own.condition.others.is_empty() {
            // Several entity tags are tried one after another. With a lasting key, the first mismatch would be stored
            // as the permanent outcome, so the other tags could never succeed.
            let detail = "`if_match` must be a single entity tag when `keys` is `lasting`";
            return Err(Problem::header("If-Match", detail).into());
        }
        let body = item.body.map_or("{}", RawValue::get);
        access::require_body(app, parts, &stream, &item.command, body.as_bytes())?;
        let need = Need::Command(kind, stream.id(), &item.command);
        access::require_converted(app, parts, need, body.as_bytes()).await?;
        let request = CommandRequest {
            idempotency_key: own.idempotency_key,
            precondition: own.condition.first,
            representation: self.headers.prefer == Some(Return::Representation),
            dry_run: self.is_dry_run,
            traceparent: self
                .headers
                .trace
                .as_ref()
                .map(|trace| trace.as_str().into()),
            origin: own.origin,
            ..CommandRequest::new(
                item.command.to_string(),
                Bytes::copy_from_slice(body.as_bytes()),
            )
        };
        Ok(Command {
            stream,
            request: match self.is_lasting {
                true => request.lasting(None, None),
                false => request,
            },
            others: own.condition.others,
            is_unknown,
        })
    }

    async fn send(&self, command: &Command) -> Result<ItemResult, Box<Problem>> {
        let answer = command.route_by(self.app, self.deadline).await?;
        let (answer, replayed) = match answer {
            Ok(Answer::Accepted(reply)) => {
                let replayed = reply.replayed;
                (lasting::open_receipt(reply).into_result(), replayed)
            }
            other => (other, false),
        };
        if let Ok(Answer::Accepted(accepted)) = &answer
            && (replayed || !self.is_dry_run)
        {
            self.app
                .after_write
                .record_write(&self.app.router, accepted);
        }
        let name = &command.request.command;
        let answer = accepted(answer);
        match &answer {
            Ok(it) => activity::accepted("batch", name, std::slice::from_ref(it), self.is_dry_run),
            Err(problem) if is_observed() => {
                activity::refused("batch", (&command.stream.to_string(), name), problem)
            }
            Err(_) => {}
        }
        let (status, body) = command_reply(self.app, self.parts, &command.stream, name, answer);
        Ok(ItemResult {
            status,
            body,
            replayed,
        })
    }

    fn refused(&self, item: &BatchCommand<'_>, problem: Problem) -> ItemResult {
        if is_observed() {
            let aggregate = format!("{}/{}", item.aggregate_type, item.aggregate_id);
            activity::refused("batch", (&aggregate, &item.command), &problem);
        }
        let reply = problem_reply(self.app, problem, self.parts.uri.path(), self.parts);
        ItemResult {
            status: reply.status(),
            body: reply.into_body().0,
            replayed: false,
        }
    }
}

/// `if_match` in the syntax of `If-Match`.
fn entity_tags(if_match: &Value) -> String {
    match if_match {
        Value::String(tag) if !tag.bytes().all(|b| b.is_ascii_digit()) => tag.clone(),
        Value::String(number) => format!("\"{number}\""),
        Value::Number(number) => format!("\"{number}\""),
        other => other.to_string(),
    }
}

pub(super) fn accepted(answer: Result<Answer, Failure>) -> Result<Accepted, Box<Problem>> {
    match answer {
        Ok(Answer::Accepted(accepted)) => Ok(accepted),
        other => Err(Box::new(other.map_or_else(Problem::from, refusal))),
    }
}

/// The status and body that the single-command route would send.
pub(super) fn command_reply(
    app: &App,
    parts: &request::Parts,
    stream: &StreamName,
    command: &str,
    answer: Result<Accepted, Box<Problem>>,
) -> (StatusCode, Bytes) {
    match answer {
        Ok(mut accepted) => {
            event_data::withhold(app, parts, &mut accepted, Sender::Client);
            (
                command::status_of(&accepted),
                render::accepted(&accepted, None).body,
            )
        }
        Err(problem) => {
            let path = format!("/v1/aggregates/{stream}/commands/{command}");
            let reply = problem_reply(app, *problem, &path, parts);
            (reply.status(), reply.into_body().0)
        }
    }
}

/// Writes [`BatchResults`].
fn render_results(results: &[(usize, ItemResult)]) -> Bytes {
    let bytes: usize = results.iter().map(|(_, r)| r.body.len() + 48).sum();
    let mut out = BytesMut::with_capacity(16 + bytes);
    out.put_slice(b"{\"results\":[");
    for (index, result) in results {
        if *index > 0 {
            out.put_u8(b',');
        }
        out.put_slice(b"{\"status\":");
        out.put_slice(result.status.as_str().as_bytes());
        out.put_slice(b",\"body\":");
        out.put_slice(&result.body);
        out.put_slice(match result.replayed {
            true => &b",\"replayed\":true}"[..],
            false => b",\"replayed\":false}",
        });
    }
    out.put_slice(b"]}");
    out.freeze()
}
