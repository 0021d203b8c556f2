//! Parses a `headers_file`: one `Name: value` per line.

use http::header::PROXY_AUTHORIZATION;
use http::{HeaderMap, HeaderName, HeaderValue};
use phalanx_base::util::secret::Expected;
use phalanx_net::webhook_signature::{ID, SIGNATURE, TIMESTAMP};

/// Headers that the node sets for each request, and that the file therefore must not contain.
const RESERVED: [&str; 5] = [
    "content-length",
    "transfer-encoding",
    ID,
    SIGNATURE,
    TIMESTAMP,
];

#[derive(Debug, Default)]
pub(super) struct Headers {
    pub(super) for_receiver: HeaderMap,
    /// `Proxy-Authorization`.
    pub(super) for_proxy: Option<HeaderValue>,
}

impl Headers {
    pub(super) fn parse(text: &str) -> Result<Self, Expected> {
        let mut headers = Self::default();
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let malformed = || Expected(format!("`Name: value` in line {number}"));
            let (name, value) = header(line).ok_or_else(malformed)?;
            if name == "content-type" {
                return Err(Expected(format!(
                    "no `{name}` header; set `content_type` on the sink, or `headers` on the call"
                )));
            } else if RESERVED.contains(&name.as_str()) {
                return Err(Expected(format!(
                    "no `{name}` header, because the node sets it"
                )));
            } else if name == PROXY_AUTHORIZATION {
                headers.for_proxy = Some(value);
            } else if headers.for_receiver.try_append(name, value).is_err() {
                return Err(Expected("fewer headers".to_owned()));
            }
        }
        Ok(headers)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &HeaderValue> {
        self.for_receiver.values().chain(&self.for_proxy)
    }
}

fn header(line: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = line.split_once(':')?;
    let mut value: HeaderValue = value.trim().parse().ok()?;
    value.set_sensitive(true);
    // Reject an empty value: the file was probably generated from an unset variable.
    (!value.is_empty()).then_some((name.trim().parse().ok()?, value))
}
