//! Tracks the calls in flight on one connection: the send queue and the pending responses.
//!
//! Invariants: the number of concurrent calls is bounded; frames are sent in the order in which the
//! calls began; when the connection closes, a call whose frame never left fails as not sent, and
//! every other call has an unknown outcome.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use parking_lot::Mutex;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::transport::{CallError, CallKind};
use crate::NodeId;
use crate::handshake::frame::{Frame, Tag};

type Answer = Result<Bytes, CallError>;

/// One open connection, from the caller's side.
#[derive(Debug)]
pub struct Calls {
    to: NodeId,
    limit: usize,
    queue: mpsc::Sender<Frame>,
    table: Arc<Mutex<Table>>,
}

#[derive(Debug, Default)]
struct Table {
    last_id: u64,
    /// The id of the newest call whose frame was handed to the connection.
    last_sent_id: u64,
    /// Pending calls, with their request sizes.
    waiting: HashMap<u64, (oneshot::Sender<Answer>, usize)>,
    /// The total size of the requests in `waiting`.
    bytes: usize,
    ended: Option<String>,
}

impl Table {
    fn remove(&mut self, id: u64) -> Option<oneshot::Sender<Answer>> {
        let (sender, bytes) = self.waiting.remove(&id)?;
        self.bytes -= bytes;
        Some(sender)
    }
}

impl Calls {
    /// Creates a connection's call tracker and its stream of outbound frames.
    #[must_use]
    pub fn new(to: NodeId, limit: usize) -> (Arc<Self>, Outgoing) {
        // Leave room for two control frames, an `Echo` and a `Refusal`. The `Hello` needs no extra room,
        // because it is sent before any call is queued.
        let (queue, frames) = mpsc::channel(limit + 2);
        let table = Arc::<Mutex<Table>>::default();
        let calls = Arc::new(Self {
            to,
            limit,
            queue,
            table: Arc::clone(&table),
        });
        (calls, Outgoing { frames, table })
    }

    /// The total size of unanswered requests.
    #[must_use]
    pub fn backlog(&self) -> usize {
        self.table.lock().bytes
    }

    /// Queues a control frame.
    pub(crate) fn send_control(&self, frame: Frame) {
        // If the queue is full, the connection is dead, and the keepalive will detect that.
        let _full = self.queue.try_send(frame);
    }

    /// Queues a call.
    ///
    /// # Errors
    /// [`CallError::NotSent`] and [`CallError::Busy`].
    pub fn begin(
        self: &Arc<Self>,
        kind: CallKind,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<Pending, CallError> {
        let to = self.to;
        let (sender, answer) = oneshot::channel();
        let mut table = self.table.lock();
        if let Some(reason) = &table.ended {
            let reason = reason.clone();
            return Err(CallError::NotSent { to, reason });
        }
        if table.waiting.len() >= self.limit {
            let reason = format!("{} calls are already in flight", self.limit);
            return Err(CallError::Busy { to, reason });
        }
        let (id, bytes) = (table.last_id + 1, payload.len());
        let frame = Frame {
            tag: Tag::Request,
            id,
            kind: kind as u8,
            timeout_ms: u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX),
            payload,
        };
        // Send while holding the lock, so that frames are queued in id order.
        self.queue.try_send(frame).map_err(|unsent| match unsent {
            TrySendError::Full(_) => CallError::Busy {
                to,
                reason: "the connection's send queue is full".to_owned(),
            },
            TrySendError::Closed(_) => CallError::NotSent {
                to,
                reason: "the connection is closed".to_owned(),
            },
        })?;
        table.last_id = id;
        table.waiting.insert(id, (sender, bytes));
        table.bytes += bytes;
        drop(table);
        Ok(Pending {
            id,
            calls: Arc::clone(self),
            answer,
            timeout,
            deadline: Instant::now() + timeout,
        })
    }

    /// Delivers a response to its caller.
    pub fn answered(&self, frame: Frame) {
        let Some(waiting) = self.table.lock().remove(frame.id) else {
            // The caller timed out.
            return;
        };
        let answer = match frame.tag {
            Tag::Answer => Ok(frame.payload),
            Tag::Failure => Err(CallError::Refused(text(&frame.payload))),
            _ => Err(CallError::Busy {
                to: self.to,
                reason: text(&frame.payload),
            }),
        };
        let _gone = waiting.send(answer);
    }

    /// Handles a `GoAway`: fails the calls from id `first` onwards, which the peer will not process, and
    /// refuses new calls.
    pub(crate) fn go_away(&self, first: u64, reason: &str) {
        let mut table = self.table.lock();
        table.ended.get_or_insert_with(|| reason.to_owned());
        let unheard = table.waiting.keys().filter(|id| **id >= first);
        for id in unheard.copied().collect::<Vec<u64>>() {
            let (to, reason) = (self.to, reason.to_owned());
            if let Some(sender) = table.remove(id) {
                let _gone = sender.send(Err(CallError::NotSent { to, reason }));
            }
        }
    }

    /// Fails all calls because the connection has closed.
    pub fn end(&self, reason: &str) {
        let (waiting, last_sent_id) = {
            let mut table = self.table.lock();
            table.ended.get_or_insert_with(|| reason.to_owned());
            table.bytes = 0;
            (std::mem::take(&mut table.waiting), table.last_sent_id)
        };
        for (id, (sender, _)) in waiting {
            let (to, reason) = (self.to, reason.to_owned());
            let _gone = sender.send(Err(if id > last_sent_id {
                CallError::NotSent { to, reason }
            } else {
                CallError::Unknown { to, reason }
            }));
        }
    }
}

pub(crate) fn text(payload: &[u8]) -> String {
    String::from_utf8_lossy(payload).into_owned()
}

/// A connection's outbound frames. A request is skipped if its caller has stopped waiting. On a slow link, such
/// requests would otherwise pile up and delay the ones that still matter.
#[derive(Debug)]
pub struct Outgoing {
    frames: mpsc::Receiver<Frame>,
    table: Arc<Mutex<Table>>,
}

impl Stream for Outgoing {
    type Item = Result<Frame, tonic::Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while let Some(frame) = ready!(self.frames.poll_recv(context)) {
            if frame.tag == Tag::Request {
                let mut table = self.table.lock();
                if !table.waiting.contains_key(&frame.id) {
                    continue;
                }
                table.last_sent_id = frame.id;
            }
            return Poll::Ready(Some(Ok(frame)));
        }
        Poll::Ready(None)
    }
}

/// A call in flight. Dropping it discards the response.
#[derive(Debug)]
pub struct Pending {
    id: u64,
    calls: Arc<Calls>,
    answer: oneshot::Receiver<Answer>,
    timeout: Duration,
    deadline: Instant,
}

impl Pending {
    /// Waits for the answer.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn answer(mut self) -> Result<Bytes, CallError> {
        self.wait().await
    }

    /// Waits for the answer; do not call again after it returns. Safe to cancel.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn wait(&mut self) -> Result<Bytes, CallError> {
        let to = self.calls.to;
        let reason = match tokio::time::timeout_at(self.deadline, &mut self.answer).await {
            Ok(Ok(answer)) => return answer,
            Ok(Err(_)) => "the connection was dropped".to_owned(),
            // The request may have been sent, so its outcome is unknown.
            Err(_) => format!("no answer within {} ms", self.timeout.as_millis()),
        };
        Err(CallError::Unknown { to, reason })
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.calls.table.lock().remove(self.id);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, StreamExt};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn begin(calls: &Arc<Calls>) -> Pending {
        calls
            .begin(CallKind::Command, Bytes::from_static(b"x"), SECOND)
            .unwrap()
    }

    #[tokio::test]
    async fn what_left_is_unknown_and_what_did_not_leave_is_not_sent() {
        let (calls, mut outgoing) = Calls::new(2, 8);
        let (first, second) = (begin(&calls), begin(&calls));
        let frame = outgoing.next().await.unwrap().unwrap();
        assert_eq!((frame.id, frame.kind), (1, CallKind::Command as u8));
        calls.end("reset");
        assert!(matches!(
            first.answer().await,
            Err(CallError::Unknown { .. })
        ));
        assert!(matches!(
            second.answer().await,
            Err(CallError::NotSent { .. })
        ));
        let later = calls.begin(CallKind::Command, Bytes::new(), SECOND);
        assert!(matches!(later, Err(CallError::NotSent { .. })));
    }

    #[tokio::test]
    async fn calls_are_bounded_and_a_dropped_one_gives_its_place_back() {
        let (calls, _outgoing) = Calls::new(2, 2);
        let (first, _second) = (begin(&calls), begin(&calls));
        let third = calls.begin(CallKind::Command, Bytes::new(), SECOND);
        assert!(matches!(third, Err(CallError::Busy { .. })));
        drop(first);
        // The dropped call's frame is still queued, but the queue has spare capacity.
        begin(&calls);
    }

    #[tokio::test]
    async fn only_calls_that_are_waited_for_leave_and_count() {
        let (calls, mut outgoing) = Calls::new(2, 8);
        let (given_up, _wanted, _late) = (begin(&calls), begin(&calls), begin(&calls));
        drop(given_up);
        assert_eq!(calls.backlog(), 2);
        assert_eq!(outgoing.next().await.unwrap().unwrap().id, 2);
        calls.answered(Frame::plain(Tag::Answer, 2, "yes"));
        assert_eq!(calls.backlog(), 1);
        calls.end("reset");
        assert!(
            outgoing.next().now_or_never().is_none(),
            "it was called not sent"
        );
    }

    #[tokio::test]
    async fn a_connection_that_is_gone_is_not_busy() {
        let (calls, outgoing) = Calls::new(2, 8);
        drop(outgoing);
        let late = calls.begin(CallKind::Command, Bytes::new(), SECOND);
        assert!(matches!(late, Err(CallError::NotSent { .. })), "{late:?}");
    }

    #[tokio::test]
    async fn answers_find_their_calls_in_any_order() {
        let (calls, _outgoing) = Calls::new(2, 8);
        let (first, second) = (begin(&calls), begin(&calls));
        calls.answered(Frame::plain(Tag::Failure, 2, "no"));
        calls.answered(Frame::plain(Tag::Answer, 1, "yes"));
        calls.answered(Frame::plain(Tag::Answer, 9, "nobody asked"));
        assert_eq!(
            second.answer().await,
            Err(CallError::Refused("no".to_owned()))
        );
        assert_eq!(first.answer().await.unwrap(), "yes");
    }
}
