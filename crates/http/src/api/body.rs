//! Reads or discards a request body, within size and time limits.

use std::error::Error;
use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{CONTENT_LENGTH, EXPECT};
use http::{HeaderMap, Version};
use http_body_util::BodyExt;
use hyper::body::Body;

use super::app::App;
use crate::request::connection_state::LINGER_BYTES;
use crate::request::timer::LazyTimer;
use crate::response::code::Code;
use crate::response::problem::Problem;

/// The most unread body bytes to drain before sending a response.
const MAX_DISCARDED_BYTES: usize = 256 * 1024;
/// The timeout for draining a body.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads the whole body. A single-frame body is not copied.
///
/// # Errors
/// 413 over the size limit (immediately if `Content-Length` shows it), 408 on timeout, 400 `malformed-request`
/// for a truncated body, 503 when buffered bodies use too much memory.
pub(crate) async fn read(
    app: &App,
    headers: &HeaderMap,
    body: &mut (impl Body<Data = Bytes, Error: Error + 'static> + Unpin),
    timer: &mut LazyTimer,
) -> Result<Bytes, Problem> {
    read_up_to(app.limits.max_body_bytes, app, headers, body, timer).await
}

/// [`read`] with a custom size limit.
pub(crate) async fn read_up_to(
    max_bytes: usize,
    app: &App,
    headers: &HeaderMap,
    body: &mut (impl Body<Data = Bytes, Error: Error + 'static> + Unpin),
    timer: &mut LazyTimer,
) -> Result<Bytes, Problem> {
    let announced = headers
        .get(CONTENT_LENGTH)
        .and_then(|value| value.to_str().ok()?.parse::<u64>().ok())
        .map(|length| usize::try_from(length).unwrap_or(usize::MAX));
    if announced.is_some_and(|length| length > max_bytes) {
        return Err(too_large(max_bytes));
    }
    let read = async {
        let mut first = Bytes::new();
        let mut all = BytesMut::new();
        // Only multi-frame bodies, which are rare, count against the memory budget.
        let mut held = None;
        let mut hold = |bytes| {
            let held = held.get_or_insert_with(|| app.body_buffers.begin());
            held.grow(bytes)
        };
        while let Some(frame) = body.frame().await {
            let Ok(data) = frame.map_err(|error| read_failed(&error))?.into_data() else {
                continue;
            };
            if first.len().max(all.len()) + data.len() > max_bytes {
                return Err(too_large(max_bytes));
            }
            if first.is_empty() && all.is_empty() {
                if body.is_end_stream() {
                    return Ok(data);
                }
                hold(data.len())?;
                first = data;
            } else {
                hold(data.len())?;
                if all.is_empty() {
                    // Allocate the announced length at once. Growing by doubling could use twice the budgeted memory.
                    all.reserve(announced.unwrap_or(0));
                }
                all.extend_from_slice(&std::mem::take(&mut first));
                all.extend_from_slice(&data);
            }
            if body.is_end_stream() {
                break;
            }
        }
        Ok(if all.is_empty() { first } else { all.freeze() })
    };
    timer
        .within(app.limits.body_timeout(), read)
        .await
        .unwrap_or_else(|_| Err(too_late()))
}

/// Drains an unused body so that the connection can be reused, and returns whether it reached the end. The
/// body may arrive later than the headers, and responding before it has been read would close the connection.
///
/// Gives up on a large or slow body, and on one whose client is waiting for `100 Continue`.
pub(crate) async fn discard(
    headers: &HeaderMap,
    body: &mut (impl Body<Data = Bytes> + Unpin),
) -> bool {
    if body.is_end_stream() {
        return true;
    }
    !headers.contains_key(EXPECT) && drain(body, MAX_DISCARDED_BYTES).await
}

/// Drains an unused HTTP/2 body in the background. Dropping it would reset the stream, and some clients that
/// are still sending then discard the response.
pub(crate) fn drain_in_background(
    version: Version,
    mut body: impl Body<Data = Bytes, Error: Send> + Unpin + Send + 'static,
) {
    if version == Version::HTTP_2 && !body.is_end_stream() {
        tokio::spawn(async move { drain(&mut body, LINGER_BYTES).await });
    }
}

/// Discards a body of at most `max_bytes`; returns whether it reached the end.
async fn drain(body: &mut (impl Body<Data = Bytes> + Unpin), max_bytes: usize) -> bool {
    let fits = |bytes: u64| usize::try_from(bytes).is_ok_and(|bytes| bytes <= max_bytes);
    if !fits(body.size_hint().lower()) {
        return false;
    }
    let rest = async {
        let mut left = max_bytes;
        while let Some(frame) = body.frame().await {
            let Ok(frame) = frame else { return false };
            match left.checked_sub(frame.data_ref().map_or(0, Bytes::len)) {
                Some(less) => left = less,
                None => return false,
            }
            if body.is_end_stream() {
                break;
            }
        }
        true
    };
    let ended = tokio::time::timeout(DISCARD_TIMEOUT, rest).await;
    ended.unwrap_or(false)
}

fn too_large(max_bytes: usize) -> Problem {
    Problem::new(
        Code::ContentTooLarge,
        format!("a body may have at most {max_bytes} bytes"),
    )
}

fn too_late() -> Problem {
    Problem::new(Code::RequestTimeout, "the body did not arrive in time")
}

/// The problem for a failed body read.
fn read_failed(error: &(dyn Error + 'static)) -> Problem {
    if is_late(error) {
        return too_late();
    }
    Problem::new(
        Code::MalformedRequest,
        "the body ended early or does not match its declared framing",
    )
}

/// Whether `error` is the body timeout of the connection guard (`server/guard.rs`). That timeout is twice as
/// long as the one in `read_up_to`, but may fire first if the process was paused for longer than both.
fn is_late(error: &(dyn Error + 'static)) -> bool {
    let guard = error.downcast_ref::<io::Error>();
    guard.is_some_and(|error| error.kind() == io::ErrorKind::TimedOut)
        || error.source().is_some_and(is_late)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("error reading a body")]
    struct Reading(#[source] io::Error);

    #[test]
    fn a_body_that_the_guard_gave_up_is_late_and_not_malformed() {
        let code = |kind: io::ErrorKind| read_failed(&Reading(kind.into())).code();
        assert_eq!(code(io::ErrorKind::TimedOut), Code::RequestTimeout);
        assert_eq!(code(io::ErrorKind::UnexpectedEof), Code::MalformedRequest);
        assert_eq!(read_failed(&std::fmt::Error).code(), Code::MalformedRequest);
    }
}
