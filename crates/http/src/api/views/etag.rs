//! Computes ETags for view rows and pages, and answers 304 if the client's copy is current.
//!
//! A tag is a hash of the answer without its `lag`, so it is weak, and the same on every member.

use std::ops::Range;

use http::header::{CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue, StatusCode};
use xxhash_rust::xxh3::Xxh3Default;

use crate::response::{Content, Reply};

/// Adds the ETag, and turns the reply into a 304 if `If-None-Match` matches.
pub(crate) fn apply(request: &HeaderMap, mut reply: Reply) -> Reply {
    if reply.status() != StatusCode::OK {
        return reply;
    }
    let tag = format!("\"{:032x}\"", hash(reply.body()));
    let lines = request.get_all(IF_NONE_MATCH).iter();
    let known = lines.filter_map(|line| line.to_str().ok());
    let mut known = known.flat_map(|line| line.split(',')).map(str::trim);
    if known.any(|known| known == "*" || known.trim_start_matches("W/") == tag) {
        *reply.status_mut() = StatusCode::NOT_MODIFIED;
        *reply.body_mut() = Content::default();
        reply.headers_mut().remove(CONTENT_TYPE);
    }
    if let Ok(tag) = HeaderValue::try_from(format!("W/{tag}")) {
        reply.headers_mut().insert(ETAG, tag);
    }
    reply
}

/// The byte range of the `lag` field in a JSON response. A text search is safe: no column is named `lag`, quotes in
/// strings are escaped, and the field's value contains no nested object.
pub(super) fn find_lag(body: &[u8]) -> Option<Range<usize>> {
    const LAG: &[u8] = b"\"lag\":{";
    let start = body.windows(LAG.len()).rposition(|window| window == LAG)?;
    let length = body[start..].iter().position(|byte| *byte == b'}')? + 1;
    Some(start..start + length)
}

pub(super) fn hash(body: &[u8]) -> u128 {
    // Leave the `lag` object out of the hash. Its closing brace stays in, so that ETags match those of earlier
    // releases.
    let skipped = find_lag(body).map_or(0..0, |lag| lag.start..lag.end - 1);
    let mut hasher = Xxh3Default::new();
    hasher.update(&body[..skipped.start]);
    hasher.update(&body[skipped.end..]);
    hasher.digest128()
}
