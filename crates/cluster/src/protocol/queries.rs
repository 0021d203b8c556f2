//! The messages that forward clients' read-model requests between nodes.
//!
//! A request travels as the client sent it, with its relevant headers, and the response as the
//! client will receive it. The response is therefore byte-identical whichever node the client
//! asked.
//!
//! ```text
//! envelope (codec) | status, headers | body
//! ```

use bytes::Bytes;
use phalanx_actors::format::codec::{self, HEADER_LEN, ValueType};
use serde::{Deserialize, Serialize};

use super::{WireError, open, seal};

/// An HTTP header's name and value. The value may be any bytes.
pub type Header = (String, Vec<u8>);

/// A client's read-model request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryRequest {
    /// Whether it is a POST; otherwise it is a GET.
    pub posts: bool,
    /// Path and query.
    pub target: String,
    /// The HTTP headers that are forwarded with the request.
    pub headers: Vec<Header>,
    /// How long the client has already waited.
    pub waited_ms: u32,
    /// The time until the deadline.
    pub time_left_ms: u32,
}

/// The response to a [`QueryRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueryResponse {
    /// The HTTP status code.
    pub status: u16,
    /// The HTTP headers that are passed back to the client.
    pub headers: Vec<Header>,
    /// The HTTP body.
    pub body: Bytes,
}

#[derive(Serialize, Deserialize)]
struct Head {
    status: u16,
    headers: Vec<Header>,
}

/// Encodes a `QueryResponse`.
///
/// # Errors
/// When the result would exceed the message size limit.
pub fn query_answer(answer: &QueryResponse) -> Result<Bytes, WireError> {
    let head = Head {
        status: answer.status,
        headers: answer.headers.clone(),
    };
    seal(ValueType::Housekeeping, 256 + answer.body.len(), |out| {
        codec::append(out, &head)?;
        out.extend_from_slice(&answer.body);
        Ok(())
    })
}

/// Decodes a `QueryResponse`. Its body shares the memory of `message`.
///
/// # Errors
/// See [`WireError`].
pub fn read_query_answer(message: &Bytes) -> Result<QueryResponse, WireError> {
    let payload = open(ValueType::Housekeeping, message)?;
    let (head, rest): (Head, _) = codec::take_borrowed(payload)?;
    let end = HEADER_LEN + payload.len();
    Ok(QueryResponse {
        status: head.status,
        headers: head.headers,
        body: message.slice(end - rest.len()..end),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::golden::Golden;
    use crate::protocol::{housekeeping, read_housekeeping};

    #[test]
    fn queries_keep_their_bytes() {
        let mut golden = Golden::version(11);
        for posts in [false, true] {
            let request = QueryRequest {
                posts,
                target: "/v1/views/accounts/a-1?after=6:2&wait=2s".to_owned(),
                headers: vec![("prefer".to_owned(), b"wait=2".to_vec())],
                waited_ms: 300,
                time_left_ms: 9_700,
            };
            let name = if posts { "query.ask.post" } else { "query.ask" };
            let stored = golden.check(name, &housekeeping(&request).unwrap());
            assert_eq!(read_housekeeping::<QueryRequest>(&stored).unwrap(), request);
        }
        for body in [&b"{\"id\":\"a-1\"}"[..], b""] {
            let answer = QueryResponse {
                status: 504,
                headers: vec![("content-type".to_owned(), b"application/json".to_vec())],
                body: Bytes::from_static(body),
            };
            let name = if body.is_empty() {
                "query.answer.empty"
            } else {
                "query.answer"
            };
            let stored = golden.check(name, &query_answer(&answer).unwrap());
            assert_eq!(read_query_answer(&stored).unwrap(), answer);
        }
        golden.end();
    }

    /// Found by fuzzing: the allocation failed, which aborted the process.
    #[test]
    fn a_false_length_of_a_text_is_an_error() {
        let length = 1_u64 << 55;
        let request = housekeeping(&(false, length)).unwrap();
        assert!(read_housekeeping::<QueryRequest>(&request).is_err());
        let one_header = (200_u16, 1_u64, length);
        let payload = codec::to_bytes(&one_header).unwrap();
        assert!(codec::take_borrowed::<Head>(&payload).is_err());
    }

    #[test]
    fn an_answer_that_is_cut_short_is_none() {
        let answer = QueryResponse {
            status: 200,
            headers: Vec::new(),
            body: Bytes::from_static(b"rows"),
        };
        let message = query_answer(&answer).unwrap();
        for len in 0..message.len() {
            assert!(read_query_answer(&message.slice(..len)).is_err(), "{len}");
        }
    }
}
