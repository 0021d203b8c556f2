//! `POST /v1/inbox/{inbox}`: the CloudEvents of other systems become commands.
//!
//! A request is authenticated, parsed and mapped as a whole before any command runs. The reply is 200 only when
//! every command has its outcome.

mod cloud_event;
mod registry;
mod run;

use axum::extract::State;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use jiff::Timestamp;
use percent_encoding::percent_decode_str;
use phalanx_actors::runtime::inboxes::{InboxCommand, InboxDefinition, MappingError};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use self::cloud_event::{Event, Form};
use self::registry::ServedInbox;
pub use self::registry::{InboxSetupError, Inboxes};
use phalanx_auth::Need;
use phalanx_net::webhook_signature;

use self::run::{CommandResult, Run};
use crate::api::aggregates::command::is_public;
use crate::api::app::App;
use crate::api::extract::{AppState, NoQuery, Segments};
use crate::api::{Endpoint, access, roles};
use crate::metrics::inbox_events;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, Reply, rendered};
use crate::routes::operation::{Tag, any_object, array, object, string};
use crate::routes::{NodeRole, Permission, Rules};

/// The most commands that the events of one request may give.
const MAX_COMMANDS: usize = 10_000;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let attributes = json!({
        "specversion": string(), "source": string(), "id": string(), "type": string(),
        "subject": string(), "time": string(), "data": any_object(),
    });
    let event = object(&["specversion", "source", "id", "type"], attributes);
    let mut batch = array(event.clone());
    batch["maxItems"] = cloud_event::MAX_EVENTS.into();
    let all = object(&["inboxes"], json!({"inboxes": array(any_object())}));
    vec![
        Endpoint::get("/v1/inboxes", list)
            .access(Permission::Authenticated, NodeRole::Any)
            .describe("listInboxes", Tag::INBOXES, "List the inboxes")
            .reply_schema(200, "Their events and JSON Schemas.", all)
            .problems(&[400]),
        Endpoint::post("/v1/inbox/{inbox}", receive)
            .access(Permission::Inbox, NodeRole::Gateway)
            .describe("sendToInbox", Tag::INBOXES, "Send CloudEvents to an inbox")
            .details(
                "Also takes `application/cloudevents+json`, `application/cloudevents-batch+json`, and \
                 the binary form with `ce-` headers. An event with the same `source` and `id` is never \
                 applied twice. An inbox with secrets takes a Standard Webhooks signature in place of \
                 a token.",
            )
            .body_schema(json!({"oneOf": [event, batch]}))
            .reply::<InboxReply>(200, "Every command has its outcome, which may be a rejection.")
            .problems(&[401, 404, 500, 503, 504, 507]),
    ]
}

/// What became of the events of a request.
#[derive(Serialize, JsonSchema)]
struct InboxReply {
    /// One for each event, in their order.
    results: Vec<EventResult>,
}

/// What became of an event.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "InboxEventResult")]
struct EventResult {
    /// The event's id.
    id: String,
    /// Whether the inbox does not know the event's type.
    ignored: bool,
    /// The commands that it gave, in their order.
    commands: Vec<CommandResult>,
}

async fn list(State(app): AppState, _: NoQuery) -> Answered {
    let describe = |inbox: &InboxDefinition| {
        let events = inbox.events.iter();
        let events = events
            .map(|it| json!({"type": it.name, "description": it.description, "schema": it.schema}));
        let events: Vec<Value> = events.collect();
        json!({"name": inbox.name, "description": inbox.description, "events": events})
    };
    let all: Vec<Value> = app.inboxes.definitions().map(describe).collect();
    rendered(&json!({"inboxes": all}))
}

/// Whether admission may let a request through without a token or a principal, because the handler will check
/// its signature.
pub(crate) fn checks_signature(app: &App, rules: &Rules, parts: &Parts) -> bool {
    if rules.permission != Permission::Inbox {
        return false;
    }
    let [name] = rules.parameters(parts.uri.path());
    parts.headers.contains_key(webhook_signature::SIGNATURE)
        && find(app, name).is_some_and(|inbox| inbox.secrets.is_some())
}

/// Adds an inbox's consent to the reply to `OPTIONS`, if that is the validation request of a CloudEvents webhook
/// (section 4 of that specification). Consent grants no access, so every origin gets it.
pub(crate) fn answer_handshake(app: &App, rules: &Rules, parts: &Parts, reply: &mut Reply) {
    if rules.permission != Permission::Inbox || roles::check(app, rules.role).is_err() {
        return;
    }
    let [name] = rules.parameters(parts.uri.path());
    if let Some(origin) = parts.headers.get("webhook-request-origin")
        && find(app, name).is_some()
    {
        // The specification names no status; 200 is the safest for senders that check one.
        *reply.status_mut() = StatusCode::OK;
        let headers = reply.headers_mut();
        headers.insert("webhook-allowed-origin", origin.clone());
        headers.insert("webhook-allowed-rate", HeaderValue::from_static("*"));
    }
}

fn find<'a>(app: &'a App, segment: &str) -> Option<&'a ServedInbox> {
    let name = percent_decode_str(segment).decode_utf8_lossy();
    app.inboxes.get(&name)
}

async fn receive(
    State(app): AppState,
    Segments([name]): Segments<1>,
    _: NoQuery,
    parts: Parts,
    body: axum::body::Body,
) -> Answered {
    let inbox = find(&app, &name).ok_or_else(|| {
        let detail = "this node has no such inbox; /v1/inboxes lists them";
        Problem::new(Code::NotFound, detail)
    })?;
    // Admission has read it, within the limits of size and time.
    let body = axum::body::to_bytes(body, usize::MAX).await;
    let body = body.map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
    let signed = authenticate(&app, inbox, &parts, &body)?;
    let (retryable, inbox) = (&inbox.retryable, &*inbox.definition);
    let principal = match signed {
        Some(_) => Some(format!("inbox:{}", inbox.name)),
        None => app.callers.principal(&parts)?,
    };
    let events = cloud_event::read(&parts.headers, &body, signed.is_some())?;
    let run = Run::new(&app, inbox, &parts, principal);
    if let (Some(signed), [event]) = (&signed, &*events)
        && event.form == Form::Binary
    {
        run.claim_signature(signed, event).await?;
    }
    let mut commands = map_all(&app, inbox, &events)?;
    for (_, command) in &mut commands {
        command.retryable.extend_from_slice(retryable);
    }
    let mut outcomes = run.all(&events, &commands).await?.into_iter();
    let mut results = Vec::with_capacity(events.len());
    for (place, event) in events.into_iter().enumerate() {
        let ignored = !inbox.takes(&event.attributes.event_type);
        inbox_events(inbox.name, if ignored { "ignored" } else { "handled" }).increment(1);
        let count = commands.iter().filter(|(of, _)| *of == place).count();
        results.push(EventResult {
            id: event.attributes.id,
            ignored,
            commands: outcomes.by_ref().take(count).collect(),
        });
    }
    rendered(&InboxReply { results })
}

/// Returns the signed bytes, if it is the signature that admits the request. An inbox with secrets takes no
/// anonymous request, even without `[auth]`.
fn authenticate(
    app: &App,
    inbox: &ServedInbox,
    parts: &Parts,
    body: &Bytes,
) -> Result<Option<Vec<u8>>, Box<Problem>> {
    match (&inbox.secrets, access::caller(parts)) {
        (Some(secrets), None) => secrets
            .verify(&parts.headers, body, Timestamp::now().as_second())
            .map(Some)
            .map_err(|error| access::unsigned(app, parts, &error)),
        _ => access::require(app, parts, Need::Inbox(inbox.definition.name)).map(|()| None),
    }
}

/// The commands of all events, each with the place of its event.
fn map_all(
    app: &App,
    inbox: &InboxDefinition,
    events: &[Event],
) -> Result<Vec<(usize, InboxCommand)>, Box<Problem>> {
    let mut all = Vec::new();
    for (place, event) in events.iter().enumerate() {
        if !inbox.takes(&event.attributes.event_type) {
            continue;
        }
        let commands = inbox.commands(&event.attributes, &event.data.clone()?);
        for command in commands.map_err(|error| unmapped(inbox, event, error))? {
            if !is_public(app, &command.target, &command.command.name) {
                return Err(unknown_command(app, inbox, event, &command));
            }
            all.push((place, command));
        }
        if all.len() > MAX_COMMANDS {
            let detail = format!("the events give more than {MAX_COMMANDS} commands");
            return Err(Box::new(Problem::new(Code::ContentTooLarge, detail)));
        }
    }
    Ok(all)
}

/// A module may bring a missing type at any time, and a node that lags may lack a command of its modules.
fn unknown_command(
    app: &App,
    inbox: &InboxDefinition,
    event: &Event,
    sent: &InboxCommand,
) -> Box<Problem> {
    let (kind, name) = (sent.target.aggregate_type(), &sent.command.name);
    let reason = format!("this node takes no command `{name}` for `{kind}`");
    let problem = unmapped(inbox, event, MappingError::Failed(reason));
    Box::new(match app.router.with_type(kind, |_| ()) {
        Some(()) => problem.not_applied().by_local_modules(),
        None => Problem::new(Code::NotReady, problem.detail().to_owned())
            .and("deploy the module that has this type, or register it"),
    })
}

fn unmapped(inbox: &InboxDefinition, event: &Event, error: MappingError) -> Box<Problem> {
    let event_type = &event.attributes.event_type;
    let (code, within) = match &error {
        MappingError::Data(mismatch) => (Code::MalformedBody, mismatch.pointer.as_str()),
        MappingError::Refused(_) => (Code::MalformedBody, ""),
        MappingError::Id(_) => (Code::InvalidId, ""),
        _ => {
            phalanx_base::error!(inbox = inbox.name, event_type, %error, "failed to map an event");
            let detail = format!("the inbox failed to map `{event_type}`: {error}");
            return Box::new(Problem::new(Code::Internal, detail));
        }
    };
    let problem = Problem::new(code, format!("the data of `{event_type}`: {error}"));
    Box::new(problem.with("pointer", event.form.data_pointer() + within))
}
