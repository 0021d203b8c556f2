//! The request options common to all streams: where to resume, and whether to send checkpoints.

use http::request;
use serde_json::Value;
use serde_json::json;

use super::LAST_EVENT_ID;
use crate::request::query;
use crate::response::problem::Problem;
use crate::routes::operation::{header, query, string};

/// The query parameter that stands for `Last-Event-ID`.
const ID_PARAMETER: &str = "lastEventId";
/// `Last-Event-ID` as npm's `eventsource-polyfill` sends it.
const ID_ALIAS: &str = "evs_last_event_id";
const CHECKPOINTS: &str = "checkpoints";
/// Ignored parameters that `EventSource` polyfills add: a cache buster, and buffering hints for old
/// browsers.
const POLYFILL_PARAMETERS: [&str; 4] = ["r", "padding", "evs_preamble", "evs_buffer_size_limit"];

pub(crate) fn is_polyfill_parameter(name: &str) -> bool {
    POLYFILL_PARAMETERS.contains(&name)
}

/// The OpenAPI parameters that describe [`Options`].
pub(crate) fn resume_parameters() -> [Value; 3] {
    let last = "The last `id` received. The stream resumes after it, whatever `after` says.";
    let fallback = "`Last-Event-ID` for clients that cannot set headers. The header wins.";
    let checkpoints = "If the stream's `id` advances without an event, send the new id in a `checkpoint` message, \
        because some clients ignore an `id` that comes without data. With `false`, such an id comes alone.";
    [
        header("Last-Event-ID", last, string()),
        query(ID_PARAMETER, fallback, string()),
        query(
            CHECKPOINTS,
            checkpoints,
            json!({"type": "boolean", "default": true}),
        ),
    ]
}

/// The options that all streams share.
#[derive(Debug)]
pub(crate) struct Options<'a> {
    pub(crate) last_event_id: Option<LastEventId>,
    /// Whether to send `checkpoint` messages instead of bare `id` lines.
    pub(crate) checkpoints: bool,
    /// The other `name=value` pairs of the query, still encoded.
    others: Vec<&'a str>,
}

/// The id at which a client resumes.
#[derive(Debug)]
pub(crate) struct LastEventId {
    pub(crate) text: String,
    /// The query parameter that held the id, or `None` if the id came in the header.
    pub(crate) parameter: Option<&'static str>,
}

impl LastEventId {
    /// The 400 for a malformed id; `form` describes a valid one.
    pub(crate) fn malformed(&self, form: &str) -> Problem {
        match self.parameter {
            Some(name) => Problem::query(name, format!("{name}: {form}")),
            None => Problem::header("Last-Event-ID", format!("Last-Event-ID: {form}")),
        }
    }
}

impl<'a> Options<'a> {
    /// Parses the options. An empty id counts as none, as in a browser. The header wins over the query: a
    /// reconnecting client keeps its URL and sends the newer id in the header.
    ///
    /// # Errors
    /// 400 for a repeated header or parameter, or a non-boolean `checkpoints`.
    pub(crate) fn read(parts: &'a request::Parts) -> Result<Self, Problem> {
        let known = [ID_PARAMETER, ID_ALIAS, CHECKPOINTS];
        let pairs = parts.uri.query().unwrap_or_default().split('&');
        let (own, others): (Vec<&str>, _) = pairs.partition(|pair| known.contains(&name_of(pair)));
        let own = own.join("&");
        let [id, alias, checkpoints] = query::parse(Some(&own), known)?;
        let checkpoints = checkpoints.map_or(Ok(true), |v| query::boolean(CHECKPOINTS, &v))?;
        let mut headers = parts.headers.get_all(LAST_EVENT_ID).iter();
        let header = headers.next();
        if headers.next().is_some() {
            let detail = "Last-Event-ID appears twice";
            return Err(Problem::header("Last-Event-ID", detail));
        }
        let header = header.map(|id| String::from_utf8_lossy(id.as_bytes()));
        let ids = [
            (header, None),
            (id, Some(ID_PARAMETER)),
            (alias, Some(ID_ALIAS)),
        ];
        let last_event_id = ids.into_iter().find_map(|(text, parameter)| {
            let text = text.filter(|text| !text.is_empty())?.into_owned();
            Some(LastEventId { text, parameter })
        });
        Ok(Self {
            last_event_id,
            checkpoints,
            others,
        })
    }

    /// The query string without the parameters in `Options`. Parameters that `EventSource` polyfills add are kept,
    /// since a view may have a column of the same name.
    pub(crate) fn other_parameters(&self) -> String {
        self.others.join("&")
    }

    /// The query string without the parameters in `Options` and those that `EventSource` polyfills add.
    pub(crate) fn route_parameters(&self) -> String {
        let mut pairs = self.others.clone();
        pairs.retain(|pair| !is_polyfill_parameter(name_of(pair)));
        pairs.join("&")
    }
}

fn name_of(pair: &str) -> &str {
    pair.split_once('=').map_or(pair, |(name, _)| name)
}
