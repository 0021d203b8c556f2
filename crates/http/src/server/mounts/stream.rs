//! Applies the node's stream limits to a handler's streamed response.
//!
//! Invariant: a truncated stream ends in an error, so that no client mistakes it for a complete download.

use std::future::ready;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::body::{Body, BodyDataStream};
use axum::response::Response;
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::{once, unfold};
use http::request::Parts;
use tokio::sync::{OwnedSemaphorePermit, watch};

use super::gate::Gate;
use crate::api::access;
use crate::request::connection_state::{Answering, ConnectionState};
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::routes::Rules;

type Piece = Result<Bytes, axum::Error>;

struct Source {
    gate: Arc<Gate>,
    template: &'static str,
    pieces: BodyDataStream,
    stop_signal: watch::Receiver<bool>,
    answering: Answering,
    is_complete: Arc<AtomicBool>,
    _slot: OwnedSemaphorePermit,
}

impl Source {
    async fn next_piece(mut self) -> Option<(Piece, Self)> {
        self.answering.chunk_consumed();
        let piece = tokio::select! {
            biased;
            _ = self.stop_signal.wait_for(|over| *over) => None,
            piece = self.gate.monitor.run(self.template, self.pieces.next()) => piece,
        }?;
        self.is_complete.store(piece.is_none(), Ordering::Relaxed);
        self.answering.chunk_pending();
        Some((piece?, self))
    }
}

/// Wraps a streamed response so that it is aborted if its body panics, the node stops, or the caller's token is
/// revoked.
///
/// # Errors
/// 503 `overloaded` when too many streams are open.
pub(super) fn guard(
    gate: &Arc<Gate>,
    rules: &Rules,
    connection: &ConnectionState,
    parts: &Parts,
    response: Response,
) -> Result<Response, Box<Problem>> {
    let app = &*gate.app;
    let slot = Arc::clone(&app.streams).try_acquire_owned().map_err(|_| {
        let detail = "too many open streams (http.max_event_streams)";
        let problem = Problem::new(Code::Overloaded, detail);
        match rules.is_read_only {
            true => problem,
            false => problem.outcome_unknown(),
        }
    })?;
    let is_complete = Arc::new(AtomicBool::new(false));
    let response = response.map(|body| {
        let source = Source {
            gate: Arc::clone(gate),
            template: rules.template,
            pieces: body.into_data_stream(),
            stop_signal: app.stop_signal.subscribe(),
            answering: connection.answering(),
            is_complete: Arc::clone(&is_complete),
            _slot: slot,
        };
        Body::from_stream(unfold(source, Source::next_piece).fuse())
    });
    let end = once(async move {
        let cut_off = || Piece::Err(axum::Error::new(io::Error::other("the stream was cut off")));
        (!is_complete.load(Ordering::Relaxed)).then(cut_off)
    });
    let response = access::until_revoked(&gate.app, parts, response);
    Ok(
        response
            .map(|body| Body::from_stream(body.into_data_stream().chain(end.filter_map(ready)))),
    )
}
