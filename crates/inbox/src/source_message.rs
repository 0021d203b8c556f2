//! Maps a broker's message to commands, with the inbox's own decoder or else as if it were an HTTP request. Also
//! decides which errors cause the message to be parked.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use phalanx_actors::names::StreamName;
use phalanx_outbox::{Lane, MessageOutcome, SourceMessage};

use crate::Context;
use crate::cloud_event::{self, Event};
use crate::error::{InvalidMessage, MessageError};
use crate::mapping::{Mapped, Mapper};
use crate::run;

/// The characters that have a special meaning in a `ce-` header of HTTP.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b'"').add(b' ');

/// An error in the words of the API.
pub struct Explanation {
    /// The problem code.
    pub code: &'static str,
    /// As much of the error's text as an operator may see.
    pub detail: String,
}

pub type Explain<'a> = &'a (dyn Fn(MessageError) -> Explanation + Sync);

#[derive(Default)]
pub(crate) struct MappedMessage {
    pub(crate) headers: HeaderMap,
    pub(crate) events: Vec<Event>,
    pub(crate) commands: Mapped,
}

impl MappedMessage {
    /// The aggregates that its commands and transactions concern.
    pub(crate) fn targets(&self, node: Context<'_>) -> Vec<StreamName> {
        let commands = self.commands.iter();
        commands
            .flat_map(|(_, it)| run::targets(node, it))
            .collect()
    }
}

pub(crate) async fn map(
    node: Context<'_>,
    mapper: &Mapper<'_>,
    message: &SourceMessage,
) -> Result<MappedMessage, MessageError> {
    let (inbox, no_body) = (mapper.inbox, Bytes::new());
    let body = message.body.as_ref().unwrap_or(&no_body);
    if body.len() > node.max_message_bytes {
        let detail = "the message is larger than http.max_body_bytes";
        return Err(InvalidMessage::TooLarge(detail.to_owned()).into());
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
pub(crate) fn mapping_failure(
    error: MessageError,
    explain: Explain<'_>,
    key: Lane,
) -> MessageOutcome {
    outcome(
        error,
        explain,
        "the message cannot be read or mapped",
        vec![key],
    )
}

/// The outcome of a message for `targets` with a failed command.
pub(crate) fn command_failure(
    error: MessageError,
    explain: Explain<'_>,
    targets: Vec<StreamName>,
) -> MessageOutcome {
    if let MessageError::Retryable { code } = error.cause() {
        let summary = format!("rejected with `{code}`");
        let Explanation { code, detail } = explain(error);
        let reason = format!("{code}: {summary}");
        return MessageOutcome::Retryable {
            reason,
            detail,
            targets,
        };
    }
    let lanes = Lane::of_aggregates(&targets);
    outcome(error, explain, "a command of the message has failed", lanes)
}

/// The `reason` of an invalid message may be stored, so it leaves out the error's text, which may quote personal data
/// that a purge could not find there.
fn outcome(
    error: MessageError,
    explain: Explain<'_>,
    summary: &str,
    lanes: Vec<Lane>,
) -> MessageOutcome {
    let is_parked = error.parks_message();
    let Explanation { code, detail } = explain(error);
    match is_parked {
        true => MessageOutcome::Invalid {
            reason: format!("{code}: {summary}"),
            detail,
            lanes,
        },
        false => MessageOutcome::Unavailable(detail),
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
    fn reasons_quote_nothing() {
        let explain = |error: MessageError| Explanation {
            code: "internal",
            detail: error.to_string(),
        };
        let error = || MessageError::Mapping("Lovelace".to_owned());
        for outcome in [
            mapping_failure(error(), &explain, Lane::of_key(None)),
            command_failure(error(), &explain, Vec::new()),
        ] {
            assert!(
                matches!(outcome, MessageOutcome::Invalid { reason, detail, .. }
                if !reason.contains("Lovelace") && detail == "Lovelace")
            );
        }
    }
}
