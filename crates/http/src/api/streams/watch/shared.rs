//! Lets the watchers of an aggregate share one read of its next message.
//!
//! Invariants: a presented state reaches only watchers with the identity that it was presented to. A watcher shares no
//! read that began before its watch, because it may lack the permission for past states.

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use phalanx_actors::names::StreamName;
use phalanx_actors::runtime::audience::Audience;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{Change, change};
use crate::api::app::App;
use crate::response::code::Code;
use crate::response::problem::Problem;

/// From this data format on, every member knows [`Audience::everyone`].
const EVERYONE_FORMAT: u32 = 7;

type Polled = Result<Option<Change>, Problem>;
type Read = BoxFuture<'static, Polled>;

/// All that a watcher's next message depends on.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Key {
    pub(super) stream: StreamName,
    /// The sequence number of the last event that the watcher knows of.
    pub(super) seen: u64,
    pub(super) audience: Audience,
    /// See [`ClientState::revisions`](super::ClientState::revisions).
    pub(super) revisions: (u64, u64),
}

/// The reads of a node's watchers, each with its start. A read lives until its last watcher has taken the result.
#[derive(Default)]
pub(crate) struct SharedReads(Mutex<HashMap<Key, (Instant, WeakShared<Read>)>>);

impl SharedReads {
    /// The next message of a watch that began at `since`; `None` if there are no new events.
    pub(super) async fn next(&self, app: &Arc<App>, key: Key, since: Instant) -> Polled {
        let is_known = || (app.router.require_format(EVERYONE_FORMAT, "a shared read")).is_ok();
        if !key.audience.must_present && is_known() {
            let common = Key {
                audience: Audience::everyone(),
                ..key.clone()
            };
            match self.join(app, common, since).await {
                // The leader's code may have a `present` that this node's lacks.
                Err(problem) if !problem.is_retryable() => {}
                polled => return polled,
            }
        }
        self.join(app, key, since).await
    }

    fn join(&self, app: &Arc<App>, key: Key, since: Instant) -> Shared<Read> {
        let mut reads = self.0.lock();
        let known = reads.get(&key).filter(|(began, _)| *began >= since);
        if let Some(read) = known.and_then(|(_, read)| read.upgrade()) {
            return read;
        }
        if reads.len() == reads.capacity() {
            reads.retain(|_, (_, read)| read.upgrade().is_some());
            let alive = reads.len();
            reads.reserve(alive);
        }
        let read = run(Arc::clone(app), key.clone()).boxed().shared();
        reads.extend(read.downgrade().map(|read| (key, (Instant::now(), read))));
        read
    }
}

/// Reads in a task of its own, so that the watchers are woken only for the result. Dropping the future ends the task.
async fn run(app: Arc<App>, key: Key) -> Polled {
    let mut task = JoinSet::new();
    task.spawn(async move {
        // Let the other watchers join, which the same event has woken.
        tokio::task::yield_now().await;
        change(&app, &key.stream, &key.audience, key.seen).await
    });
    let polled = task.join_next().await.and_then(Result::ok);
    polled.unwrap_or_else(|| {
        Err(Problem::new(
            Code::Internal,
            "the watch's read did not finish",
        ))
    })
}
