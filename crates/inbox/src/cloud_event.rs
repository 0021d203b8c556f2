//! Reads CloudEvents 1.0 from a request, in the three forms of the HTTP binding.
//!
//! All forms yield the same attributes and data, so a duplicate is recognised whichever form it arrives in.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::Bytes;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use percent_encoding::percent_decode_str;
use phalanx_actors::format::idempotency;
use phalanx_actors::inbox::Attributes;
use phalanx_actors::text::as_utf8;
use phalanx_base::http_values::{is_json, time};
use serde_json::value::RawValue;

use crate::error::InvalidMessage;

/// The most events in one batch.
pub const MAX_EVENTS: usize = 1000;
const HEADER_PREFIX: &str = "ce-";
const MEDIA_TYPES: &str =
    "application/cloudevents+json, application/cloudevents-batch+json, application/json";
/// The default if an event has no `data`.
const NO_DATA: Bytes = Bytes::from_static(b"{}");

/// How an event was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// The body is the event.
    Structured,
    /// The body is the data, and the attributes are headers.
    Binary,
    /// The body is a list, with the event at this index.
    Batch(usize),
    /// A webhook provider's own JSON, or a record that the inbox has decoded. Only the `id` attribute need be set.
    Plain,
}

#[derive(Debug)]
pub(crate) struct Event {
    pub(crate) form: Form,
    pub(crate) attributes: Attributes,
    /// The event's data as JSON, or why it is invalid. That error is reported only if the inbox handles the
    /// event's type.
    pub(crate) data: Result<Bytes, InvalidMessage>,
}

impl Event {
    /// An event whose attributes are not known until the inbox has read it.
    pub(crate) fn plain() -> Self {
        Self {
            form: Form::Plain,
            attributes: Attributes::new("", "", ""),
            data: Ok(NO_DATA),
        }
    }
}

impl Form {
    fn pointer(self) -> String {
        match self {
            Self::Structured | Self::Binary | Self::Plain => String::new(),
            Self::Batch(index) => format!("/{index}"),
        }
    }

    /// The JSON pointer to the event's data.
    pub(crate) fn data_pointer(self) -> String {
        match self {
            Self::Binary | Self::Plain => String::new(),
            Self::Structured | Self::Batch(_) => self.pointer() + "/data",
        }
    }

    /// The error for an invalid attribute, with its header name or JSON pointer.
    fn invalid(self, attribute: &str, rule: &str) -> InvalidMessage {
        if self == Self::Binary {
            let header = format!("{HEADER_PREFIX}{attribute}");
            let detail = format!("`{header}` {rule}");
            return InvalidMessage::Header { header, detail };
        }
        let pointer = format!("{}/{attribute}", self.pointer());
        malformed(pointer, format!("the CloudEvent's `{attribute}` {rule}"))
    }
}

fn malformed(pointer: String, detail: String) -> InvalidMessage {
    InvalidMessage::Body { pointer, detail }
}

/// Whether the headers hold the event's attributes.
pub(crate) fn is_binary(headers: &HeaderMap) -> bool {
    let media_type = headers.get(CONTENT_TYPE).map(|value| value.as_bytes());
    let media_type = media_type.unwrap_or_default().to_ascii_lowercase();
    !media_type.starts_with(b"application/cloudevents")
        && (headers.keys()).any(|name| name.as_str().starts_with(HEADER_PREFIX))
}

pub(crate) fn read(
    headers: &HeaderMap,
    body: &Bytes,
    is_signed: bool,
) -> Result<Vec<Event>, InvalidMessage> {
    InvalidMessage::check_encoding(headers)?;
    let media_type = headers.get(CONTENT_TYPE).map(|value| value.as_bytes());
    let is_json = media_type.is_none_or(is_json);
    let not_json = |detail| InvalidMessage::MediaType {
        accepted: MEDIA_TYPES,
        detail,
    };
    if !is_binary(headers) {
        return match is_json {
            true => structured(body),
            false => Err(not_json("CloudEvents must be in the JSON format")),
        };
    }
    // If a signed body is itself a CloudEvent, ignore the `ce-` headers. They are not signed, so an attacker could add
    // them to make the body pass for the data of another event.
    if is_signed && let Ok(events) = structured(body) {
        return Ok(events);
    }
    let data = match body.trim_ascii() {
        b"" | b"null" => Ok(NO_DATA),
        _ if is_json => Ok(body.clone()),
        _ => Err(not_json("an event's data must be sent as application/json")),
    };
    Ok(vec![Event {
        form: Form::Binary,
        attributes: attributes(Form::Binary, header_values(headers)?)?,
        data,
    }])
}

fn header_values(headers: &HeaderMap) -> Result<BTreeMap<String, String>, InvalidMessage> {
    let mut values = BTreeMap::new();
    for (name, value) in headers {
        let Some(name) = name.as_str().strip_prefix(HEADER_PREFIX) else {
            continue;
        };
        let not_text = |_| Form::Binary.invalid(name, "must be percent-encoded UTF-8");
        // Fall back to Latin-1 if the value is not UTF-8, because Node.js and Python write headers in Latin-1.
        let latin_1 = |_| value.as_bytes().iter().copied().map(char::from).collect();
        let text: String = str::from_utf8(value.as_bytes()).map_or_else(latin_1, str::to_owned);
        let unquoted = idempotency::unquote(&text);
        let decoded = percent_decode_str(unquoted.as_deref().unwrap_or(&text)).decode_utf8();
        let decoded = decoded.map_err(not_text)?.into_owned();
        if values.insert(name.to_owned(), decoded).is_some() {
            return Err(Form::Binary.invalid(name, "appears twice"));
        }
    }
    Ok(values)
}

/// One event or a batch, whichever the body is.
fn structured(body: &[u8]) -> Result<Vec<Event>, InvalidMessage> {
    let text = as_utf8(body);
    if text.trim_ascii_start().first() != Some(&b'[') {
        return Ok(vec![event(Form::Structured, &text)?]);
    }
    let batch: Vec<&RawValue> = serde_json::from_slice(&text)
        .map_err(|error| malformed(String::new(), error.to_string()))?;
    if batch.len() > MAX_EVENTS {
        let count = batch.len();
        let detail = format!("the batch has {count} events; at most {MAX_EVENTS} are allowed");
        return Err(InvalidMessage::TooLarge(detail));
    }
    let events = batch.iter().enumerate();
    events
        .map(|(index, json)| event(Form::Batch(index), json.get().as_bytes()))
        .collect()
}

fn event(form: Form, json: &[u8]) -> Result<Event, InvalidMessage> {
    if json.trim_ascii_start().first() != Some(&b'{') {
        let detail = "a CloudEvent must be a JSON object".to_owned();
        return Err(malformed(form.pointer(), detail));
    }
    let mut members: BTreeMap<String, &RawValue> = serde_json::from_slice(json)
        .map_err(|error| malformed(form.pointer(), error.to_string()))?;
    members.retain(|_, value| value.get() != "null");
    let data = match (members.remove("data"), members.remove("data_base64")) {
        (None, None) => Ok(NO_DATA),
        (Some(data), None) => Ok(Bytes::copy_from_slice(data.get().as_bytes())),
        (None, Some(encoded)) => {
            base64(encoded).ok_or_else(|| form.invalid("data_base64", "must be a base64 string"))
        }
        (Some(_), Some(_)) => Err(form.invalid("data_base64", "and `data` are mutually exclusive")),
    };
    let mut values = BTreeMap::new();
    for (name, value) in members {
        let json = value.get();
        if json.starts_with(['{', '[']) && matches!(&*name, "source" | "id" | "type" | "subject") {
            return Err(form.invalid(&name, "must be a string"));
        }
        // Convert numbers and booleans to text, as in the binary form.
        let text = serde_json::from_str(json).unwrap_or_else(|_| json.to_owned());
        values.insert(name, text);
    }
    Ok(Event {
        form,
        attributes: attributes(form, values)?,
        data,
    })
}

fn base64(encoded: &RawValue) -> Option<Bytes> {
    let text: String = serde_json::from_str(encoded.get()).ok()?;
    let text: String = text.split_whitespace().collect();
    let decoded = STANDARD_NO_PAD.decode(text.trim_end_matches('='));
    decoded.ok().map(Bytes::from)
}

fn attributes(
    form: Form,
    mut values: BTreeMap<String, String>,
) -> Result<Attributes, InvalidMessage> {
    values.retain(|name, value| !value.trim().is_empty() && name != "datacontenttype");
    let mut required = |name: &str| {
        let value = values.remove(name);
        value.ok_or_else(|| form.invalid(name, "is missing or empty"))
    };
    if required("specversion")? != "1.0" {
        return Err(form.invalid("specversion", "must be 1.0"));
    }
    let mut attributes =
        Attributes::new(&required("source")?, &required("id")?, &required("type")?);
    if let Some(text) = values.remove("time") {
        let rule = "must be an RFC 3339 timestamp, such as 2026-11-21T08:30:00Z";
        attributes.time = Some(time::rfc3339(&text).ok_or_else(|| form.invalid("time", rule))?);
    }
    attributes.subject = values.remove("subject");
    attributes.extensions = values;
    Ok(attributes)
}
