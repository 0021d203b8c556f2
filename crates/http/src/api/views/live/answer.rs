//! A query's result in the form that all of its subscribers share.

use std::sync::Arc;

use bytes::Bytes;
use phalanx_projection::{HeldBack, LiveCursor};
use tokio::time::Instant;

use super::source::Source;
use crate::api::views::etag;
use crate::request::buffers::Buffers;
use crate::response::problem::Problem;

#[derive(Debug, Clone)]
pub(super) struct Answer {
    /// The JSON before and after the `lag` field, which is filled in when the result is sent. `None` if the query
    /// is for one row, and that row does not exist.
    pub(super) around_lag: Option<(Bytes, Bytes)>,
    pub(super) hash: u128,
    pub(super) cursor: LiveCursor,
    pub(super) is_outdated: bool,
    pub(super) source: Source,
    held: Option<HeldBack>,
    read_at: Instant,
}

impl Answer {
    /// Prepares a query's JSON result for sending.
    ///
    /// # Errors
    /// 503 `overloaded` when `buffers` is full.
    pub(super) fn new(
        mut body: Vec<u8>,
        cursor: LiveCursor,
        is_outdated: bool,
        held: Option<HeldBack>,
        source: Source,
        buffers: &Arc<Buffers>,
    ) -> Result<Self, Problem> {
        // A JSON column may have line breaks between its tokens, which would cut the server-sent event short.
        body.retain(|byte| !matches!(byte, b'\n' | b'\r'));
        let body = buffers.answer(body.into())?;
        Ok(Self {
            around_lag: etag::find_lag(&body)
                .map(|lag| (body.slice(..lag.start), body.slice(lag.end..))),
            hash: etag::hash(&body),
            cursor,
            is_outdated,
            source,
            held,
            read_at: Instant::now(),
        })
    }

    /// What parked events keep out of the result, with their present age. `None` if its member did not say.
    pub(super) fn held(&self) -> Option<HeldBack> {
        let mut held = self.held?;
        if held.aggregates > 0 {
            held.seconds += self.read_at.elapsed().as_secs_f64();
        }
        Some(held)
    }

    /// Whether a subscriber that has `other` needs no message at once.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        let parked = |answer: &Self| answer.held.map(|it| (it.aggregates, it.is_misleading));
        self.hash == other.hash && parked(self) == parked(other)
    }
}
