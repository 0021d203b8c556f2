//! The commands for messages that leave a cluster through subscriptions, or enter it from sources.

pub(super) mod sources;
pub(super) mod subscriptions;

use std::process::ExitCode;
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use super::output;
use super::table::cell;

/// What is percent-encoded in a path segment.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-').remove(b'.');
/// Long enough for a request that has to wait for a leader election.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

fn path(collection: &str, segments: &[&str]) -> String {
    let mut path = format!("/v1/{collection}");
    for segment in segments {
        path.push('/');
        path.extend(utf8_percent_encode(segment, ENCODED));
    }
    path
}

/// Parses a response from `url`, and prints an error if it is not JSON.
fn parse(url: &str, body: &[u8]) -> Result<Value, ExitCode> {
    serde_json::from_slice(body).map_err(|error| {
        output::failed(&format_args!(
            "failed to parse the response from {url}: {error}"
        ))
    })
}
