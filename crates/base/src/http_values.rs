//! Parses the values that HTTP requests have in common with the messages of brokers.

pub mod time;
pub mod trace;

use http::HeaderValue;

/// `application/json` or `application/*+json`, with any parameters.
pub fn is_json(value: &[u8]) -> bool {
    let essence = value.split(|b| *b == b';').next().unwrap_or_default();
    let essence = essence.trim_ascii().to_ascii_lowercase();
    let Some(subtype) = essence.strip_prefix(b"application/") else {
        return false;
    };
    let token = |b: &u8| b.is_ascii_alphanumeric() || b"!#$&^_.+-".contains(b);
    let suffixed = subtype
        .strip_suffix(b"+json")
        .is_some_and(|head| !head.is_empty() && head.iter().all(token));
    subtype == b"json" || suffixed
}

/// Whether a `Content-Encoding` names anything but `identity`.
pub fn is_compressed(encoding: &HeaderValue) -> bool {
    let encoding = encoding.as_bytes().trim_ascii();
    !encoding.is_empty() && !encoding.eq_ignore_ascii_case(b"identity")
}
