//! Parses and validates the request headers that routes use, in one pass.
//!
//! Values are never logged or echoed in a problem.

use http::header::{
    ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE, IF_MATCH, IF_NONE_MATCH,
};
use http::{HeaderMap, HeaderName, HeaderValue};
use jiff::Timestamp;
use phalanx_actors::format::idempotency;
use phalanx_actors::request::Origin;
use phalanx_base::http_values::time::{self, YEARS, storable_time};
use phalanx_base::http_values::trace::TraceParent;
use phalanx_base::http_values::{is_compressed, is_json};

use super::conditions::{CommandCondition, Tags};
use super::metadata::{self, METADATA};
use crate::response::problem::Problem;

/// Makes retries of one command recognisable.
pub(crate) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// Set to `true` when a retried command gets its original reply again.
pub(crate) const IDEMPOTENT_REPLAY: HeaderName = HeaderName::from_static("idempotent-replay");
/// The client's reason for reading an aggregate's current state.
pub(crate) const JUSTIFICATION: HeaderName = HeaderName::from_static("phalanx-justification");
/// The real-world time of the fact that a command reports.
pub(crate) const OCCURRED_AT: HeaderName = HeaderName::from_static("phalanx-occurred-at");
/// The response header with the log position of a reply, as `shard:number`.
pub(crate) const POSITION: HeaderName = HeaderName::from_static("phalanx-position");
/// RFC 7240.
pub(crate) const PREFER: HeaderName = HeaderName::from_static("prefer");
/// RFC 7240.
pub(crate) const PREFERENCE_APPLIED: HeaderName = HeaderName::from_static("preference-applied");

/// `Prefer: return=...`
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Return {
    /// The reply carries the events' data.
    Representation,
    /// The reply lists the events without data.
    Minimal,
}

impl Return {
    /// The value of `Preference-Applied`.
    pub(crate) fn applied(self) -> HeaderValue {
        match self {
            Self::Representation => HeaderValue::from_static("return=representation"),
            Self::Minimal => HeaderValue::from_static("return=minimal"),
        }
    }
}

/// The parsed headers of a command.
#[derive(Debug, Default)]
pub(crate) struct CommandHeaders {
    pub(crate) idempotency_key: Option<String>,
    pub(crate) condition: CommandCondition,
    /// What the reply should carry.
    pub(crate) prefer: Option<Return>,
    pub(crate) trace: Option<TraceParent>,
    /// The command's principal, business time and metadata.
    pub(crate) origin: Option<Box<Origin>>,
}

impl CommandHeaders {
    /// Reads the headers of a command that `principal` sends. `accepts` judges the timelines of entity tags.
    ///
    /// # Errors
    /// 400 `invalid-header`, 415, and those of `accepts`.
    pub(crate) fn read(
        headers: &HeaderMap,
        principal: Option<String>,
        accepts: impl Fn(u64) -> Result<bool, Problem>,
    ) -> Result<Self, Problem> {
        let mut read = Self::default();
        let mut if_match: Option<Tags> = None;
        let (mut absent, mut has_metadata) = (false, false);
        let mut happened: Option<Timestamp> = None;
        for (name, value) in headers {
            if *name == CONTENT_TYPE {
                check_json(value)?;
            } else if *name == IDEMPOTENCY_KEY {
                let key = idempotency_key(value)?;
                if read.idempotency_key.replace(key).is_some() {
                    return Err(Problem::header(
                        "Idempotency-Key",
                        "Idempotency-Key appears twice",
                    ));
                }
            } else if *name == IF_MATCH {
                join_tags(&mut if_match, "If-Match", value)?;
            } else if *name == IF_NONE_MATCH {
                if value.as_bytes().trim_ascii() != b"*" {
                    return Err(Problem::header(
                        "If-None-Match",
                        "for a command, If-None-Match must be `*`",
                    ));
                }
                absent = true;
            } else if *name == PREFER {
                read.prefer = read.prefer.or_else(|| prefer(value.as_bytes()));
            } else if *name == OCCURRED_AT {
                if happened.replace(occurred_at(value)?).is_some() {
                    return Err(Problem::header(
                        "Phalanx-Occurred-At",
                        "Phalanx-Occurred-At appears twice",
                    ));
                }
            } else if *name == METADATA {
                has_metadata = true;
            } else if *name == CONTENT_ENCODING {
                check_plain(value)?;
            }
        }
        let if_match = if_match.map(|tags| tags.within(accepts)).transpose()?;
        read.condition = CommandCondition::new(if_match.as_ref(), absent);
        read.trace = TraceParent::of(headers);
        read.origin = Origin::said(principal, happened);
        if has_metadata {
            Origin::add_metadata(&mut read.origin, metadata::read(headers)?);
        }
        Ok(read)
    }
}

/// Checks that a body is JSON and not compressed.
///
/// # Errors
/// 415.
pub(crate) fn check_media_type(headers: &HeaderMap) -> Result<(), Problem> {
    for value in headers.get_all(CONTENT_TYPE) {
        check_json(value)?;
    }
    let mut encodings = headers.get_all(CONTENT_ENCODING).iter();
    encodings.try_for_each(check_plain)
}

/// The parsed headers of a state read.
#[derive(Debug, Default)]
pub(crate) struct ReadHeaders<'a> {
    pub(crate) justification: Option<&'a str>,
    /// The response is 412 unless one of these ETags matches the current state.
    pub(crate) if_match: Option<Tags>,
    /// The response is 304 if one of these ETags matches the current state.
    pub(crate) if_none_match: Option<Tags>,
}

impl<'a> ReadHeaders<'a> {
    /// Parses and validates the headers. `accepts` judges the timelines of entity tags.
    ///
    /// # Errors
    /// 400 `invalid-header`, and those of `accepts` for `If-Match`.
    pub(crate) fn read(
        headers: &'a HeaderMap,
        accepts: impl Fn(u64) -> Result<bool, Problem>,
    ) -> Result<Self, Problem> {
        let mut read = Self::default();
        for (name, value) in headers {
            if *name == JUSTIFICATION {
                let name = value.to_str().unwrap_or_default();
                if name.is_empty() || read.justification.replace(name).is_some() {
                    return Err(Problem::header(
                        "Phalanx-Justification",
                        "Phalanx-Justification takes one name",
                    ));
                }
            } else if *name == IF_NONE_MATCH {
                join_tags(&mut read.if_none_match, "If-None-Match", value)?;
            } else if *name == IF_MATCH {
                join_tags(&mut read.if_match, "If-Match", value)?;
            }
        }
        // A full response is always right, so a cache's tag that cannot be judged counts as outdated.
        let is_certain = |timeline| accepts(timeline).or(Ok(false));
        let if_none_match = read.if_none_match.map(|tags| tags.within(is_certain));
        let if_match = read.if_match.map(|tags| tags.within(&accepts));
        Ok(Self {
            justification: read.justification,
            if_match: if_match.transpose()?,
            if_none_match: if_none_match.transpose()?,
        })
    }
}

fn join_tags(
    tags: &mut Option<Tags>,
    name: &'static str,
    value: &HeaderValue,
) -> Result<(), Problem> {
    let more = Tags::parse(name, value.as_bytes())?;
    *tags = Some(match tags.take() {
        None => more,
        Some(before) => before.join(name, more)?,
    });
    Ok(())
}

/// Reads the idempotency key of a request to an application's own route. Quotes around the key are not stripped,
/// because the aggregate treats quoted and unquoted keys alike.
///
/// # Errors
/// 400 `invalid-header`.
pub fn read_idempotency_key(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let mut values = headers.get_all(IDEMPOTENCY_KEY).iter();
    let first = values.next();
    if values.next().is_some() {
        let detail = "Idempotency-Key appears twice";
        return Err(Problem::header("Idempotency-Key", detail));
    }
    first.map(idempotency_key).transpose()
}

fn idempotency_key(value: &HeaderValue) -> Result<String, Problem> {
    let key = value.to_str().unwrap_or_default();
    check_idempotency_key(key).map(|()| key.to_owned())
}

/// Checks the form of an idempotency key.
///
/// # Errors
/// 400 `invalid-header`.
pub fn check_idempotency_key(key: &str) -> Result<(), Problem> {
    let visible = |b: &u8| (0x21..=0x7e).contains(b);
    let fits = |key: &str| (1..=255).contains(&key.len());
    let fits = |key: &str| fits(key) || idempotency::unquote(key).is_some_and(|key| fits(&key));
    if fits(key) && key.as_bytes().iter().all(visible) {
        return Ok(());
    }
    Err(Problem::header(
        "Idempotency-Key",
        "Idempotency-Key must be 1 to 255 visible ASCII characters without spaces",
    ))
}

fn occurred_at(value: &HeaderValue) -> Result<Timestamp, Problem> {
    let read = value.to_str().ok().and_then(time::rfc3339);
    read.and_then(storable_time).ok_or_else(|| {
        let [first, end] = YEARS;
        Problem::header(
            "Phalanx-Occurred-At",
            format!(
                "Phalanx-Occurred-At must be an RFC 3339 timestamp from {first} to {}, such as \
                     2026-11-21T08:30:00Z",
                end - 1
            ),
        )
    })
}

fn check_json(value: &HeaderValue) -> Result<(), Problem> {
    if value.as_bytes() == b"application/json" || is_json(value.as_bytes()) {
        return Ok(());
    }
    Err(Problem::media(
        ACCEPT,
        "application/json",
        "a command's fields must be sent as application/json",
    ))
}

fn check_plain(value: &HeaderValue) -> Result<(), Problem> {
    match is_compressed(value) {
        true => Err(compressed()),
        false => Ok(()),
    }
}

/// The 415 for a compressed body.
pub(crate) fn compressed() -> Problem {
    let detail = "compressed bodies are not accepted; send the JSON as it is";
    Problem::media(ACCEPT_ENCODING, "identity", detail)
}

/// The first `return` preference that we know; others are ignored, as RFC 7240 says.
fn prefer(value: &[u8]) -> Option<Return> {
    // A comma inside quotes is not a separator.
    let mut quoted = false;
    let separates = |b: &u8| {
        quoted ^= *b == b'"';
        *b == b',' && !quoted
    };
    value.split(separates).find_map(|item| {
        let item = item.split(|b| *b == b';').next()?.trim_ascii();
        let at = item.iter().position(|b| *b == b'=')?;
        let (name, word) = item.split_at_checked(at)?;
        let word = word.get(1..)?.trim_ascii();
        let unquoted = word.strip_prefix(b"\"").and_then(|w| w.strip_suffix(b"\""));
        if !name.trim_ascii().eq_ignore_ascii_case(b"return") {
            return None;
        }
        match unquoted.unwrap_or(word) {
            b"representation" => Some(Return::Representation),
            b"minimal" => Some(Return::Minimal),
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::response::code::Code;
    use phalanx_actors::request::Precondition;

    fn command(lines: &[(&'static str, &str)]) -> Result<CommandHeaders, Problem> {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(*name, HeaderValue::from_bytes(value.as_bytes()).unwrap());
        }
        CommandHeaders::read(&headers, None, |_| Ok(true))
    }

    #[test]
    fn json_of_any_flavour_is_accepted() {
        for good in [
            "application/json",
            "Application/JSON; charset=utf-8",
            "application/vnd.bank+json;v=1",
            "application/json;",
        ] {
            assert!(command(&[("content-type", good)]).is_ok(), "{good}");
        }
        for bad in [
            "text/json",
            "application/jsonx",
            "application/+json",
            "text/plain",
            "",
            "application/x-www-form-urlencoded",
            "application/a b+json",
        ] {
            let problem = command(&[("content-type", bad)]).unwrap_err();
            assert_eq!(problem.code(), Code::UnsupportedMediaType, "{bad}");
        }
        assert!(command(&[("content-encoding", "gzip")]).is_err());
    }

    #[test]
    fn keys_are_taken_literally() {
        let key = |value: &str| command(&[("idempotency-key", value)]).map(|h| h.idempotency_key);
        assert_eq!(key("\"a,b\"").unwrap().as_deref(), Some("\"a,b\""));
        assert!(key(&"k".repeat(255)).is_ok());
        assert!(key(&format!("\"{}\"", "k".repeat(255))).is_ok());
        assert!(key(&format!("\"{}\"", "k".repeat(256))).is_err());
        for bad in ["", "a b", "a\tb", "é", &"k".repeat(256)] {
            assert_eq!(key(bad).unwrap_err().code(), Code::InvalidHeader, "{bad}");
        }
        assert!(command(&[("idempotency-key", "a"), ("idempotency-key", "a")]).is_err());
    }

    #[test]
    fn conditions_come_from_both_headers() {
        let read = command(&[("if-match", "\"3\""), ("if-match", "\"4\"")]).unwrap();
        assert_eq!(read.condition.first, Precondition::AtSequence(3));
        assert_eq!(read.condition.others, [4]);
        let read = command(&[("if-none-match", "*")]).unwrap();
        assert_eq!(read.condition.first, Precondition::Absent);
        for bad in ["\"3\"", "", "W/\"3\""] {
            assert!(command(&[("if-none-match", bad)]).is_err());
        }
    }

    #[test]
    fn the_first_known_preference_counts() {
        let read = |value: &str| command(&[("prefer", value)]).unwrap().prefer;
        assert_eq!(read("return=representation"), Some(Return::Representation));
        assert_eq!(
            read("wait=3, Return=\"minimal\"; x=1"),
            Some(Return::Minimal)
        );
        assert_eq!(read("return=everything"), None);
        assert_eq!(read("respond-async"), None);
        assert_eq!(read("x=\"a, return=minimal, b\""), None);
        assert_eq!(
            read("x=\"a,b\",return=representation"),
            Some(Return::Representation)
        );
    }

    #[test]
    fn the_time_it_happened_is_a_timestamp_of_a_sane_year() {
        let read = |text: &str| {
            let read = command(&[("phalanx-occurred-at", text)]);
            read.map(|headers| headers.origin.unwrap().occurred_at.unwrap().to_string())
        };
        for (sent, stored) in [
            ("2026-11-21T08:30:00Z", "2026-11-21T08:30:00Z"),
            (
                "2026-11-21T09:30:00.1234567+01:00",
                "2026-11-21T08:30:00.123456Z",
            ),
            ("1900-01-01T00:00:00Z", "1900-01-01T00:00:00Z"),
            (
                "1969-12-31T23:59:59.9999999Z",
                "1969-12-31T23:59:59.999999Z",
            ),
            ("2199-12-31T23:59:59.999999Z", "2199-12-31T23:59:59.999999Z"),
        ] {
            assert_eq!(read(sent).unwrap(), stored);
        }
        for bad in [
            "",
            "yesterday",
            "2026-11-21",
            "1899-12-31T23:59:59.9Z",
            "2200-01-01T00:00:00Z",
            "9999-12-31T23:59:59Z",
        ] {
            assert_eq!(read(bad).unwrap_err().code(), Code::InvalidHeader, "{bad}");
        }
        let good = ("phalanx-occurred-at", "2026-11-21T08:30:00Z");
        assert!(command(&[good, good]).is_err());
    }

    #[test]
    fn a_repeated_traceparent_counts_as_none() {
        let good = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        assert!(command(&[("traceparent", good)]).unwrap().trace.is_some());
        let twice = command(&[("traceparent", good), ("traceparent", good)]);
        assert!(twice.unwrap().trace.is_none());
    }
}
