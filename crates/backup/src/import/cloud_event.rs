//! One CloudEvent in the JSON format, and what its attributes mean to an import.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use jiff::Timestamp;
use percent_encoding::percent_decode_str;
use phalanx_actors::metadata::{ATTRIBUTE_PREFIX, MetadataBuf, check_key};
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::runtime::types::TypeRegistry;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::EventError;
use super::input::SyntaxError;

/// The attributes that an import uses. Others are ignored, as CloudEvents requires. An attribute that may be a string
/// or a number is kept as raw JSON, and read with [`text`].
#[derive(Debug, Deserialize)]
pub(super) struct CloudEvent<'a> {
    #[serde(borrow)]
    specversion: Cow<'a, str>,
    #[serde(borrow)]
    pub(super) id: Option<&'a RawValue>,
    #[serde(borrow)]
    pub(super) source: Cow<'a, str>,
    #[serde(borrow)]
    pub(super) subject: Option<&'a RawValue>,
    #[serde(borrow, rename = "type")]
    pub(super) event_type: Cow<'a, str>,
    pub(super) time: Option<String>,
    dataschema: Option<String>,
    #[serde(borrow)]
    sequence: Option<&'a RawValue>,
    #[serde(borrow)]
    part: Option<&'a RawValue>,
    #[serde(borrow)]
    position: Option<&'a RawValue>,
    #[serde(borrow)]
    moduleruntime: Option<&'a RawValue>,
    #[serde(borrow)]
    stored: Option<&'a RawValue>,
    pub(super) occurredat: Option<String>,
    pub(super) command: Option<String>,
    pub(super) causationid: Option<String>,
    #[serde(borrow)]
    pub(super) correlationid: Option<&'a RawValue>,
    pub(super) traceparent: Option<String>,
    pub(super) authid: Option<String>,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
    data_base64: Option<String>,
}

impl<'a> CloudEvent<'a> {
    /// The stream of the event's aggregate. Either `source` ends in the aggregate's type and id, or it ends in the
    /// type and `subject` holds the id.
    pub(super) fn stream(&self, types: &TypeRegistry) -> Result<StreamName, EventError> {
        let is_known = |kind: &str| types.get(kind).is_some();
        let mut segments = self.source.trim_end_matches('/').rsplit('/');
        let last = segments.next().unwrap_or_default();
        let kind = segments.next().filter(|kind| !kind.is_empty());
        if !kind.is_some_and(is_known) && is_known(last) {
            let id = text(self.subject).ok_or(EventError::Source)?;
            return StreamName::new(last, &id).map_err(|error| EventError::Id("subject", error));
        }
        let id = percent_decode_str(last).decode_utf8_lossy();
        StreamName::new(kind.ok_or(EventError::Source)?, &id)
            .map_err(|error| EventError::Id("source", error))
    }

    /// Whether Phalanx exported this event, judging by the attributes that every release's export writes.
    pub(super) fn is_exported(&self) -> bool {
        self.source.starts_with("/v1/aggregates/")
            && self.version().is_some()
            && text(self.position).is_some_and(|text| text.parse::<Position>().is_ok())
    }

    /// The metadata of an event that Phalanx has exported. `json` is the whole event. Another store's attributes may begin
    /// with `meta` too, but mean something else.
    pub(super) fn metadata(&self, json: &[u8]) -> Result<MetadataBuf, EventError> {
        let prefix = ATTRIBUTE_PREFIX.as_bytes();
        // Most events have none, and need not be parsed again.
        if !self.is_exported() || !json.windows(prefix.len()).any(|it| it == prefix) {
            return Ok(MetadataBuf::default());
        }
        let attributes: BTreeMap<String, &RawValue> =
            serde_json::from_slice(json).map_err(|error| SyntaxError::Json(error.to_string()))?;
        let pairs = attributes.iter().filter_map(|(name, value)| {
            let key = name.strip_prefix(ATTRIBUTE_PREFIX)?;
            check_key(key).ok()?;
            Some((key, text(Some(*value)).unwrap_or_default()))
        });
        Ok(MetadataBuf::new(pairs)?)
    }

    /// The aggregate type of an exported event that names no runtime. Its code is in Rust, or of the first runtime.
    pub(super) fn type_without_runtime(&self) -> Option<&str> {
        let (kind, _) = self
            .source
            .strip_prefix("/v1/aggregates/")?
            .split_once('/')?;
        (self.moduleruntime.is_none() && self.is_exported()).then_some(kind)
    }

    /// Whether Phalanx exported this event without upcasting. Another store's `stored` means something else.
    pub(super) fn is_as_stored(&self) -> bool {
        self.source.starts_with("/v1/aggregates/") && text(self.stored).as_deref() == Some("true")
    }

    /// The event version in `dataschema`, if that attribute has the form that Phalanx exports.
    fn version(&self) -> Option<u16> {
        let (rest, version) = self.dataschema.as_deref()?.rsplit_once('/')?;
        let rest = rest.strip_suffix(&*self.event_type)?;
        rest.ends_with("/events/").then(|| version.parse().ok())?
    }

    pub(super) fn check_versions(
        &self,
        types: &TypeRegistry,
        kind: &str,
    ) -> Result<(), EventError> {
        if self.specversion != "1.0" {
            return Err(EventError::SpecVersion);
        }
        let mut events = types.get(kind).into_iter().flat_map(|kind| &kind.events);
        let known = events.find(|event| event.name == self.event_type);
        match (self.version(), known) {
            (Some(found), Some(known)) if found != known.version => Err(EventError::Version {
                event: self.event_type.to_string(),
                found,
                current: known.version,
            }),
            _ => Ok(()),
        }
    }

    /// The event's fields, from `data` or `data_base64`.
    pub(super) fn data(&self) -> Result<Option<Cow<'a, RawValue>>, EventError> {
        let Some(encoded) = &self.data_base64 else {
            return Ok(self.data.map(Cow::Borrowed));
        };
        if self.data.is_some() {
            return Err(EventError::TwoData);
        }
        // Encoders differ in padding, and some break lines.
        let mut encoded = encoded.replace(['\r', '\n'], "");
        encoded.truncate(encoded.trim_end_matches('=').len());
        let bytes = STANDARD_NO_PAD.decode(encoded)?;
        let data: Box<RawValue> = serde_json::from_slice(&bytes).map_err(EventError::Binary)?;
        Ok(Some(Cow::Owned(data)))
    }

    /// The `sequence` and `part` attributes; `None` without `sequence`. `part` defaults to 1.
    pub(super) fn number(&self) -> Result<Option<(u64, u64)>, EventError> {
        let read = |name, value| {
            let number = text(Some(value)).and_then(|text| text.parse().ok());
            number.ok_or(EventError::Number(name))
        };
        let Some(sequence) = self.sequence else {
            return Ok(None);
        };
        let part = self.part.map_or(Ok(1), |part| read("part", part))?;
        Ok(Some((read("sequence", sequence)?, part)))
    }
}

/// Reads an attribute as text: a string without its quotes, or any other value as JSON. An empty string counts as
/// absent.
pub(super) fn text(value: Option<&RawValue>) -> Option<Cow<'_, str>> {
    let json = value?.get();
    let text = match json.strip_prefix('"').and_then(|it| it.strip_suffix('"')) {
        Some(plain) if !plain.contains('\\') => Cow::Borrowed(plain),
        _ => serde_json::from_str::<String>(json).map_or(Cow::Borrowed(json), Cow::Owned),
    };
    Some(text).filter(|text| !text.is_empty())
}

pub(super) fn time(
    attribute: &'static str,
    text: Option<&str>,
) -> Result<Option<Timestamp>, EventError> {
    let parsed = text.map(str::parse::<Timestamp>).transpose();
    parsed.map_err(|_| EventError::Time(attribute))
}
