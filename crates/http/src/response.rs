//! The response type of all routes: a status, headers and an in-memory body.

pub(super) mod activity;
pub(super) mod answers;
pub(super) mod code;
pub(super) mod problem;
pub(super) mod render;

use std::convert::Infallible;
use std::ops::Deref;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::response::IntoResponse;
use bytes::{BufMut, Bytes, BytesMut};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use hyper::body::{Body, Frame, SizeHint};
use serde::Serialize;

use self::code::Code;
use self::problem::Problem;

/// A complete response.
pub(crate) type Reply = Response<Content>;

/// A body in memory. Unlike `http_body_util::Full`, it can be read before it is sent.
#[derive(Debug, Default)]
pub(crate) struct Content(pub(crate) Bytes);

impl Deref for Content {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl Body for Content {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let bytes = std::mem::take(&mut self.get_mut().0);
        Poll::Ready((!bytes.is_empty()).then(|| Ok(Frame::data(bytes))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.len() as u64)
    }
}

/// Returns a response without a body, with the problem attached as an extension. The screening layer renders the
/// body later, because it knows the request's path and trace id.
impl IntoResponse for Box<Problem> {
    fn into_response(self) -> axum::response::Response {
        (self.code().describe().status, axum::Extension(self)).into_response()
    }
}

/// A response without headers.
pub(crate) fn reply(status: StatusCode, body: impl Into<Bytes>) -> Reply {
    let mut response = Response::new(Content(body.into()));
    *response.status_mut() = status;
    response
}

/// A response with a media type.
pub(crate) fn typed(status: StatusCode, media_type: &'static str, body: impl Into<Bytes>) -> Reply {
    let mut response = reply(status, body);
    let value = HeaderValue::from_static(media_type);
    response.headers_mut().insert(CONTENT_TYPE, value);
    response
}

/// 200 with JSON.
pub(crate) fn json(body: impl Into<Bytes>) -> Reply {
    typed(StatusCode::OK, "application/json", body)
}

/// 200 with a value as JSON.
///
/// # Errors
/// 500 `internal` when serialization fails.
pub(crate) fn rendered(value: &impl Serialize) -> Result<Reply, Box<Problem>> {
    let body = serde_json::to_string(value);
    let body = body.map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
    Ok(json(body))
}

/// Serializes an HTTP/1.1 response with `Connection: close`, to be sent without hyper.
pub(crate) fn render_and_close(response: &Response<()>, body: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(512 + body.len());
    out.put_slice(b"HTTP/1.1 ");
    out.put_slice(response.status().as_str().as_bytes());
    out.put_slice(b" \r\nconnection: close\r\ncontent-length: ");
    out.put_slice(body.len().to_string().as_bytes());
    for (name, value) in response.headers() {
        out.put_slice(b"\r\n");
        out.put_slice(name.as_str().as_bytes());
        out.put_slice(b": ");
        out.put_slice(value.as_bytes());
    }
    out.put_slice(b"\r\n\r\n");
    out.put_slice(body);
    out.freeze()
}

/// A reply or a problem. Problems are boxed because they are rare and large.
pub(crate) type Answered = Result<Reply, Box<Problem>>;
