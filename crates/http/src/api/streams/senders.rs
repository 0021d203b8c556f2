//! The filters of a search that ask where an event came from: `principal`, `moduleversion` and `metadata[KEY]`.

use phalanx_actors::metadata::check_key;
use phalanx_actors::replay::history::RecordedEvent;
use serde_json::Value;

use super::scan::non_blank;
use crate::request::query;
use crate::response::problem::Problem;
use crate::routes::operation::{self, at_least, string};

const NAMES: [&str; 2] = ["principal", "moduleversion"];

/// Their OpenAPI parameters. That of `metadata[KEY]` is left out, because client generators cannot express it.
pub(super) fn parameters() -> [Value; 2] {
    let [principal, version] = NAMES;
    [
        operation::query(principal, "Only events with this `authid`.", string()),
        operation::query(
            version,
            "Only events that this version of their module has written.",
            at_least(1),
        ),
    ]
}

/// An event must match all that is given.
#[derive(Debug)]
pub(super) struct SenderFilter {
    principal: Option<String>,
    module_version: Option<u64>,
    metadata: Vec<(String, String)>,
}

impl SenderFilter {
    /// Parses these filters. Also returns the remaining query.
    ///
    /// # Errors
    /// 400 `invalid-query`.
    pub(super) fn take(all: &str) -> Result<(Self, String), Problem> {
        let (mut own, mut rest, mut metadata) = (Vec::new(), Vec::new(), Vec::new());
        for pair in all.split('&') {
            let Some((name, value)) = query::pairs(Some(pair))?.pop() else {
                continue;
            };
            let key = name.strip_prefix("metadata[");
            if let Some(key) = key.and_then(|it| it.strip_suffix(']')) {
                check_key(key).map_err(|error| Problem::query(&name, error.to_string()))?;
                metadata.push((key.to_owned(), value.into_owned()));
            } else if NAMES.contains(&&*name) {
                own.push(pair);
            } else {
                rest.push(pair);
            }
        }
        let own = own.join("&");
        let [principal, version] = query::parse(Some(&own), NAMES)?;
        let version = non_blank(version.as_deref());
        let version = version.map(|it| query::number("moduleversion", it, 1..=u64::MAX));
        let filter = Self {
            principal: non_blank(principal.as_deref()).map(str::to_owned),
            module_version: version.transpose()?,
            metadata,
        };
        Ok((filter, rest.join("&")))
    }

    pub(super) fn matches(&self, event: &RecordedEvent) -> bool {
        let given = event.metadata.borrowed();
        let has = |(key, value): &(String, String)| given.get(key) == Some(value.as_str());
        (self.principal.as_ref()).is_none_or(|it| *it == event.principal)
            && (self.module_version).is_none_or(|it| Some(it) == event.module_version)
            && self.metadata.iter().all(has)
    }
}
