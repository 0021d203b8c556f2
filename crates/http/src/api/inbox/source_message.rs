//! Maps a broker's message to commands, with the inbox's own decoder or else as if it were an HTTP request. Also
//! decides which errors cause the message to be parked.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use phalanx_actors::evolution::needs_newer_build;
use phalanx_actors::names::StreamName;
use phalanx_outbox::{Lane, MessageOutcome, SourceMessage};
use serde_json::Value;

use super::cloud_event::{self, Event};
use super::mapping::{Mapped, Mapper};
use super::run;
use crate::api::app::App;
use crate::response::code::Code;
use crate::response::problem::Problem;

/// The characters that have a special meaning in a `ce-` header of HTTP.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b'"').add(b' ');

#[derive(Default)]
pub(super) struct MappedMessage {
    pub(super) headers: HeaderMap,
    pub(super) events: Vec<Event>,
    pub(super) commands: Mapped,
}

impl MappedMessage {
    /// The aggregates that its commands and transactions concern.
    pub(super) fn targets(&self, app: &App) -> Vec<StreamName> {
        let commands = self.commands.iter();
        commands.flat_map(|(_, it)| run::targets(app, it)).collect()
    }
}

pub(super) async fn map(
    app: &App,
    mapper: &Mapper<'_>,
    message: &SourceMessage,
) -> Result<MappedMessage, Box<Problem>> {
    let (inbox, no_body) = (mapper.inbox, Bytes::new());
    let body = message.body.as_ref().unwrap_or(&no_body);
    if body.len() > app.limits.max_body_bytes {
        let detail = "the message is larger than http.max_body_bytes";
        return Err(Box::new(Problem::new(Code::ContentTooLarge, detail)));
    }
    let headers = http_headers(&message.headers, inbox.is_plain || inbox.has_decode);
    let (events, commands) = if inbox.has_decode {
        mapper.decoded(&headers, message)?
    } else if message.body.is_none() && (inbox.is_plain || !is_binary_event(&headers)) {
        // A tombstone.
        return Ok(MappedMessage::default());
    } else if inbox.is_plain {
        let (event, commands) = mapper.plain(&headers, body, Some(message))?;
        (vec![event], commands)
    } else {
        let events = cloud_event::read(&headers, body, false)?;
        let commands = mapper.cloud_events(&events).await?;
        (events, commands)
    };
    Ok(MappedMessage {
        headers,
        events,
        commands,
    })
}

/// Whether the headers alone make a CloudEvent. Kafka's producers write one without data with a null value.
fn is_binary_event(headers: &HeaderMap) -> bool {
    headers.contains_key("ce-specversion") && cloud_event::is_binary(headers)
}

/// Converts a message's headers to HTTP headers, and drops those that are not UTF-8 or that HTTP does not allow.
/// Kafka's `ce_` headers hold raw text, so they are renamed to `ce-` and percent-encoded. NATS headers are already in
/// that form.
fn http_headers(headers: &[(String, Option<Bytes>)], is_plain: bool) -> HeaderMap {
    let mut converted = HeaderMap::new();
    for (name, value) in headers {
        let Some(value) = value.as_ref().filter(|it| str::from_utf8(it).is_ok()) else {
            continue;
        };
        let (name, value) = match name.strip_prefix("ce_") {
            Some(attribute) if !is_plain => (
                HeaderName::try_from(format!("ce-{attribute}")),
                HeaderValue::try_from(percent_encode(value, ESCAPED).to_string()),
            ),
            _ => (
                HeaderName::from_bytes(name.as_bytes()),
                HeaderValue::from_bytes(value),
            ),
        };
        if let (Ok(name), Ok(value)) = (name, value)
            && converted.try_append(name, value).is_err()
        {
            break;
        }
    }
    converted
}

/// The outcome of a message for which [`map`] has failed.
pub(super) fn mapping_failure(problem: &Problem, key: Lane) -> MessageOutcome {
    match problem.is_retryable() {
        true => MessageOutcome::Unavailable(problem.detail().to_owned()),
        false => invalid(problem, "the message cannot be read or mapped", vec![key]),
    }
}

/// The outcome of a message for `targets` with a failed command. An error counts as the cluster's fault unless it is
/// known to come from the message or from the application's code.
pub(super) fn command_failure(problem: &Problem, targets: Vec<StreamName>) -> MessageOutcome {
    let detail = problem.detail().to_owned();
    let is_invalid = match problem.code() {
        Code::RetryableRejection => {
            let code = problem.member("rejection").and_then(Value::as_str);
            let reason = format!(
                "retryable-rejection: rejected with `{}`",
                code.unwrap_or_default()
            );
            return MessageOutcome::Retryable {
                reason,
                detail,
                targets,
            };
        }
        Code::MalformedBody
        | Code::EventConflict
        | Code::InvalidId
        | Code::CrossPartition
        | Code::CommandRejected
        | Code::TransactionTooLarge
        | Code::ModuleFailed => true,
        Code::AggregateQuarantined => !needs_newer_build(&detail),
        // An internal error has a `pointer` field only if the application's code caused it.
        Code::Internal => problem.member("pointer").is_some(),
        _ => false,
    };
    match is_invalid {
        true => invalid(
            problem,
            "a command of the message has failed",
            Lane::of_aggregates(&targets),
        ),
        false => MessageOutcome::Unavailable(detail),
    }
}

/// Builds an `Invalid` outcome. Its `reason` may be stored, so it leaves out the problem's detail, which may
/// quote personal data that a purge could not find there.
fn invalid(problem: &Problem, summary: &str, lanes: Vec<Lane>) -> MessageOutcome {
    MessageOutcome::Invalid {
        reason: format!("{}: {summary}", problem.code().describe().name),
        detail: problem.detail().to_owned(),
        lanes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kafka_attributes_arrive_unchanged() {
        let id = "\"50%25 é\n\"";
        let headers = [
            ("ce_specversion", "1.0"),
            ("ce_source", "/a b"),
            ("ce_id", id),
            ("ce_type", "t"),
            ("not a name", "\0"),
        ];
        let headers = headers.map(|(name, value)| (name.to_owned(), Some(Bytes::from(value))));
        let events =
            cloud_event::read(&http_headers(&headers, false), &Bytes::new(), false).unwrap();
        assert_eq!(events[0].attributes.id, id);
        assert_eq!(events[0].attributes.source, "/a b");
    }

    #[test]
    fn outages_park_nothing_and_reasons_quote_nothing() {
        for code in Code::ALL {
            let problem = Problem::new(*code, "Lovelace");
            for outcome in [
                mapping_failure(&problem, Lane::of_key(None)),
                command_failure(&problem, Vec::new()),
            ] {
                if let MessageOutcome::Invalid { reason, .. } = outcome {
                    assert!(!problem.is_retryable() && !reason.contains("Lovelace"));
                }
            }
        }
        let damaged = command_failure(
            &Problem::new(Code::Internal, "the log is damaged"),
            Vec::new(),
        );
        assert!(matches!(damaged, MessageOutcome::Unavailable(_)));
    }
}
