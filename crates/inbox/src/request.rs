//! Applies the events of one HTTP request.

use bytes::Bytes;
use http::HeaderMap;
use phalanx_actors::runtime::inboxes::InboxDefinition;
use phalanx_actors::runtime::types::TypeRegistry;
use phalanx_base::telemetry::activity::{self, Activity};
use schemars::JsonSchema;
use serde::Serialize;

use crate::Context;
use crate::cloud_event::{self, Event, Form};
use crate::error::MessageError;
use crate::mapping::{Mapped, Mapper};
use crate::metrics::{inbox_events, register_inbox};
use crate::run::{CommandResult, Run};

/// An authenticated request.
pub struct Request<'a> {
    pub headers: &'a HeaderMap,
    pub body: &'a Bytes,
    /// The bytes that its signature covers, if that has authenticated it.
    pub signed: Option<&'a [u8]>,
    pub principal: Option<String>,
}

/// The results of an inbox request.
#[derive(Serialize, JsonSchema)]
pub struct InboxReply {
    /// One result per event, in order.
    results: Vec<EventResult>,
}

/// The result of one event.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "InboxEventResult")]
struct EventResult {
    /// The event's id.
    id: String,
    /// Whether the inbox does not know the event's type, or has no use for the event.
    ignored: bool,
    /// The resulting commands, in order.
    commands: Vec<CommandResult>,
}

/// Maps the request's events and runs their commands. `inbox` is one of `types`.
///
/// # Errors
/// Unless every command has its outcome.
pub async fn receive(
    node: Context<'_>,
    inbox: &InboxDefinition,
    types: &TypeRegistry,
    request: Request<'_>,
) -> Result<InboxReply, MessageError> {
    let Request {
        headers,
        body,
        signed,
        principal,
    } = request;
    if inbox.is_of_module() {
        register_inbox(inbox.name);
    }
    let run = Run::new(node, inbox, headers, principal);
    let mapper = Mapper { inbox, types };
    let (events, commands) = if inbox.is_plain {
        let (event, commands) = mapper.plain(headers, body, None)?;
        (vec![event], commands)
    } else {
        let events = cloud_event::read(headers, body, signed.is_some())?;
        if let (Some(signed), [event]) = (signed, &*events)
            && event.form == Form::Binary
            && !run.claim_signature(signed, event).await?
        {
            return Err(MessageError::SignatureReused);
        }
        let commands = run.in_time(mapper.cloud_events(&events)).await?;
        (events, commands)
    };
    let outcomes = match (signed, &*events) {
        (Some(signed), [event]) if inbox.is_plain => {
            run.signed_webhook(signed, event, &commands).await?
        }
        _ => run.all(&events, &commands).await?,
    };
    Ok(reply(inbox, events, &commands, outcomes))
}

fn reply(
    inbox: &InboxDefinition,
    events: Vec<Event>,
    commands: &Mapped,
    outcomes: Vec<CommandResult>,
) -> InboxReply {
    let mut outcomes = outcomes.into_iter();
    let mut results = Vec::with_capacity(events.len());
    for (index, event) in events.into_iter().enumerate() {
        let count = commands.iter().filter(|(of, _)| *of == index).count();
        let ignored = match inbox.is_typed() {
            true => !inbox.takes(&event.attributes.event_type),
            false => count == 0,
        };
        inbox_events(inbox.name, if ignored { "ignored" } else { "handled" }).increment(1);
        if count == 0 {
            activity::report(|| Activity {
                kind: "inbox",
                subject: inbox.name.to_owned(),
                action: event.attributes.event_type.clone(),
                outcome: "no commands".to_owned(),
                is_failure: false,
            });
        }
        results.push(EventResult {
            id: event.attributes.id,
            ignored,
            commands: outcomes.by_ref().take(count).collect(),
        });
    }
    InboxReply { results }
}
