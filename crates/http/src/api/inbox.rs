//! `POST /v1/inbox/{inbox}`: the CloudEvents and webhooks of other systems become commands.
//!
//! A request is authenticated, parsed and mapped as a whole before any command runs. The reply is 200 only when
//! every command has its outcome.

mod problems;
pub(crate) mod refusals;
mod source_inbox;
pub(crate) mod sources;

use std::time::Instant;

use axum::extract::State;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use jiff::Timestamp;
use percent_encoding::percent_decode_str;
use phalanx_actors::runtime::inboxes::InboxDefinition;
use phalanx_answers::sources::{Inbox, InboxList};
use phalanx_auth::Need;
use phalanx_inbox::{Context, InboxReply, MAX_EVENTS, MessageError, Request};
use phalanx_net::webhook_signature;
use serde_json::json;

pub use self::source_inbox::connect_sources;
use crate::api::app::{App, unknown_names};
use crate::api::extract::{AppState, NoQuery, Segments};
use crate::api::subscriptions::publications::event_type;
use crate::api::{Endpoint, access, roles};
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, Reply, rendered};
use crate::routes::operation::{Tag, any_object, array, object, string};
use crate::routes::{NodeRole, Permission, Rules};

pub(crate) const PATH: &str = "/v1/inbox/{inbox}";

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let attributes = json!({
        "specversion": string(), "source": string(), "id": string(), "type": string(),
        "subject": string(), "time": string(), "data": any_object(),
    });
    let event = object(&["specversion", "source", "id", "type"], attributes);
    let mut batch = array(event.clone());
    batch["maxItems"] = MAX_EVENTS.into();
    vec![
        Endpoint::get("/v1/inboxes", list)
            .access(Permission::Authenticated, NodeRole::Any)
            .describe("listInboxes", Tag::INBOXES, "List the inboxes")
            .reply::<InboxList>(200, "The inboxes, with their events and JSON Schemas.")
            .problems(&[400]),
        Endpoint::post(PATH, receive)
            .access(Permission::Inbox, NodeRole::Gateway)
            .describe("sendToInbox", Tag::INBOXES, "Send CloudEvents to an inbox")
            .details(
                "Also takes `application/cloudevents+json`, `application/cloudevents-batch+json`, and \
                 the binary form with `ce-` headers. An event with the same `source` and `id` is never \
                 applied twice. A plain JSON inbox accepts the provider's webhook body instead of CloudEvents. If \
                 the inbox has signing secrets, a request can authenticate with a signature instead of a token.",
            )
            .body_schema(json!({"oneOf": [event, batch]}))
            .reply::<InboxReply>(200, "Every command has completed, possibly with a rejection.")
            .problems(&[401, 404, 409, 500, 503, 504, 507]),
    ]
}

fn context(app: &App) -> Context<'_> {
    Context {
        router: &app.router,
        modules: app.modules.as_deref(),
        inboxes: &app.inboxes,
        timeout: app.limits.request_timeout(),
        answer_within: app.limits.answer_within(),
        max_message_bytes: app.limits.max_body_bytes,
    }
}

async fn list(State(app): AppState, _: NoQuery) -> Answered {
    let describe = |inbox: &InboxDefinition| Inbox {
        name: inbox.name.to_owned(),
        description: inbox.description.to_owned(),
        events: inbox.events.iter().map(event_type).collect(),
        plain: inbox.is_plain,
    };
    let types = app.router.current_types();
    let inboxes = types.inboxes().iter().map(|it| describe(it)).collect();
    rendered(&InboxList { inboxes })
}

/// Whether screening may let a request through without a token or a principal, because the handler will check
/// its signature.
pub(crate) fn checks_signature(app: &App, rules: &Rules, parts: &Parts) -> bool {
    if rules.permission != Permission::Inbox {
        return false;
    }
    let [name] = rules.parameters(parts.uri.path());
    let name = percent_decode_str(name).decode_utf8_lossy();
    webhook_signature::has_signature(&parts.headers) && app.inboxes.verifier(&name).is_some()
}

/// Approves a CloudEvents webhook validation request (`OPTIONS`, section 4 of that specification). Approval
/// grants no access, so every origin gets it.
pub(crate) fn answer_handshake(app: &App, rules: &Rules, parts: &Parts, reply: &mut Reply) {
    if rules.permission != Permission::Inbox || roles::check(app, rules.role).is_err() {
        return;
    }
    let [name] = rules.parameters(parts.uri.path());
    if let Some(origin) = parts.headers.get("webhook-request-origin")
        && is_known(app, &percent_decode_str(name).decode_utf8_lossy())
    {
        // The webhook specification prescribes no status code. 200 is the safest for senders that check it.
        *reply.status_mut() = StatusCode::OK;
        let headers = reply.headers_mut();
        headers.insert("webhook-allowed-origin", origin.clone());
        headers.insert("webhook-allowed-rate", HeaderValue::from_static("*"));
    }
}

fn is_known(app: &App, name: &str) -> bool {
    app.inboxes.has(name) || app.router.current_types().inboxes().get(name).is_some()
}

async fn receive(
    State(app): AppState,
    Segments([name]): Segments<1>,
    _: NoQuery,
    parts: Parts,
    body: axum::body::Body,
) -> Answered {
    let name = percent_decode_str(&name).decode_utf8_lossy();
    // The middleware has already read the body within its limits.
    let body = axum::body::to_bytes(body, usize::MAX).await;
    let body = body.map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
    let signed = authenticate(&app, &name, &parts, &body)?;
    // Make sure that this node has the latest module. An outdated `map` function could ignore the event, which would
    // then be lost, because senders do not retry after a 200.
    if app.router.compiled_types().inboxes().get(&name).is_none()
        && unknown_names::may_be_behind(&app, Instant::now()).await
    {
        return Err(Box::new(unknown_names::not_ready()));
    }
    let types = app.router.current_types();
    let inbox = &**types
        .inboxes()
        .get(&name)
        .ok_or_else(|| missing(&app, &name))?;
    if signed.is_none() {
        refuse_unchecked_signature(&app, inbox, &parts)?;
    }
    let principal = match signed {
        Some(_) => Some(format!("inbox:{}", inbox.name)),
        None => app.callers.principal(&parts)?,
    };
    let request = Request {
        headers: &parts.headers,
        body: &body,
        signed: signed.as_deref(),
        principal,
    };
    match phalanx_inbox::receive(context(&app), inbox, &types, request).await {
        Ok(reply) => rendered(&reply),
        Err(error @ MessageError::SignatureReused) => Err(access::unsigned(&app, &parts, &error)),
        Err(error) => Err(Box::new(error.into())),
    }
}

/// The problem for an inbox that no code defines. It is 404, or 503 if the settings name the inbox: its module
/// may not be deployed yet, and senders may stop retrying after a 404.
fn missing(app: &App, name: &str) -> Problem {
    if app.inboxes.has(name) {
        let detail = "this inbox is configured, but no module defines it; deploy the module";
        return Problem::new(Code::NotReady, detail);
    }
    let detail = "this node has no such inbox; /v1/inboxes lists them";
    Problem::new(Code::NotFound, detail)
}

/// Authenticates a request by token or by signature. In the latter case, returns the bytes that were signed. An inbox
/// with secrets refuses anonymous requests, even without `[auth]`.
fn authenticate(
    app: &App,
    name: &str,
    parts: &Parts,
    body: &Bytes,
) -> Result<Option<Vec<u8>>, Box<Problem>> {
    match (app.inboxes.verifier(name), access::caller(parts)) {
        (Some(verifier), None) => verifier
            .verify(&parts.headers, body, Timestamp::now().as_second())
            .map(Some)
            .map_err(|error| access::unsigned(app, parts, &error)),
        _ => access::require(app, parts, Need::Inbox(name)).map(|()| None),
    }
}

/// Refuses a signed request to an inbox that has no secret to verify it with. Otherwise a missing or misspelt
/// settings section would silently disable verification.
fn refuse_unchecked_signature(
    app: &App,
    inbox: &InboxDefinition,
    parts: &Parts,
) -> Result<(), Box<Problem>> {
    if access::caller(parts).is_some() || !webhook_signature::has_signature(&parts.headers) {
        return Ok(());
    }
    let name = inbox.name;
    let reason =
        format!("the request is signed, but this node has no `inboxes.{name}.secret_files`");
    Err(access::unsigned(app, parts, &reason))
}
