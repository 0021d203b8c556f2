//! Limits the memory held by partly received request bodies and by responses that clients have not read yet.
//!
//! Admission permits cover a request only from its complete body to its response. Before and after that, the client
//! controls how long the bytes stay in memory, so they are counted here. Invariant: a reservation cannot grow past the
//! limit unless it is the only one. That exception lets a body larger than the limit still be served.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use crate::response::code::Code;
use crate::response::problem::Problem;

/// Responses up to this size are not counted: the connection and stream limits bound their total.
pub(crate) const SMALL_ANSWER_BYTES: usize = 4 * 1024;

/// The memory budget for buffered bodies.
#[derive(Debug)]
pub(crate) struct Buffers {
    limit: usize,
    held: AtomicUsize,
}

/// A share of the `Buffers` budget, which is released on drop.
#[derive(Debug)]
pub(crate) struct Reservation {
    buffers: Arc<Buffers>,
    bytes: usize,
}

impl Buffers {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        let held = AtomicUsize::new(0);
        Arc::new(Self { limit, held })
    }

    /// Starts an empty reservation.
    pub(crate) fn begin(self: &Arc<Self>) -> Reservation {
        Reservation {
            buffers: Arc::clone(self),
            bytes: 0,
        }
    }

    /// Counts a response body until it is sent or dropped.
    ///
    /// # Errors
    /// 503 `overloaded`.
    pub(crate) fn answer(self: &Arc<Self>, body: Bytes) -> Result<Bytes, Problem> {
        if body.len() <= SMALL_ANSWER_BYTES {
            return Ok(body);
        }
        let mut held = self.begin();
        held.grow(body.len())?;
        Ok(Bytes::from_owner(ReservedBody { body, _held: held }))
    }

    /// Like [`Self::answer`], but ignores the limit, for a request that has already taken effect.
    pub(crate) fn answer_ignoring_limit(self: &Arc<Self>, body: Bytes) -> Bytes {
        if body.len() <= SMALL_ANSWER_BYTES {
            return body;
        }
        let mut held = self.begin();
        held.bytes = body.len();
        self.held.fetch_add(held.bytes, Ordering::AcqRel);
        Bytes::from_owner(ReservedBody { body, _held: held })
    }
}

impl Reservation {
    /// Counts more bytes.
    ///
    /// # Errors
    /// 503 `overloaded`; the reservation keeps its previous size.
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), Problem> {
        let Buffers { limit, held } = &*self.buffers;
        let before = held.fetch_add(bytes, Ordering::AcqRel);
        self.bytes += bytes;
        let others = before + bytes - self.bytes;
        if others > 0 && before + bytes > *limit {
            held.fetch_sub(bytes, Ordering::AcqRel);
            self.bytes -= bytes;
            return Err(Problem::new(
                Code::Overloaded,
                "the node has reached its memory limit for request and response bodies (http.max_buffered_bytes)",
            ));
        }
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.buffers.held.fetch_sub(self.bytes, Ordering::AcqRel);
    }
}

struct ReservedBody {
    body: Bytes,
    _held: Reservation,
}

impl AsRef<[u8]> for ReservedBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_held_is_bounded_and_given_back() {
        let buffers = Buffers::new(100);
        let (mut first, mut second) = (buffers.begin(), buffers.begin());
        first.grow(60).unwrap();
        second.grow(40).unwrap();
        assert!(first.grow(1).is_err() && second.grow(1).is_err());
        drop(second);
        first.grow(40).unwrap();
        drop(first);
        assert_eq!(buffers.held.load(Ordering::Acquire), 0);
    }

    #[test]
    fn one_alone_may_be_larger_than_the_limit() {
        let buffers = Buffers::new(100);
        let mut alone = buffers.begin();
        alone.grow(60).unwrap();
        alone.grow(60).unwrap();
        assert!(buffers.begin().grow(1).is_err());
    }

    #[test]
    fn an_answer_is_held_until_its_last_part_is_gone() {
        let buffers = Buffers::new(SMALL_ANSWER_BYTES);
        let body = Bytes::from(vec![7; SMALL_ANSWER_BYTES + 1]);
        let answer = buffers.answer(body.clone()).unwrap();
        assert_eq!(answer, body);
        assert!(buffers.answer(body.clone()).is_err());
        assert!(buffers.answer(body.slice(1..)).is_ok(), "a small one");
        let part = answer.slice(5..10);
        drop(answer);
        assert!(buffers.answer(body.clone()).is_err());
        drop(part);
        assert!(buffers.answer(body).is_ok());
    }
}
