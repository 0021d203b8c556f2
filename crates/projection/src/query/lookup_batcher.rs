//! Batches concurrent lookups by key into one store query.
//!
//! A round trip to the store's thread or server costs the same for one row as for a hundred.
//! Lookups that arrive while a query is in flight therefore share the next one; a lone lookup runs
//! immediately. Invariant: a row is read after it was requested, and every waiter gets a result.

use std::sync::Arc;

use parking_lot::Mutex;
use phalanx_actors::names::Position;
use phalanx_answers::projections::Lag;
use tokio::sync::oneshot;

use super::live::Offsets;
use super::row_filter::RowFilter;
use super::views::Views;
use crate::state::build::BuildId;
use crate::state::entry::Entry;
use crate::state::error::ViewError;
use crate::state::lag::HeldBack;
use crate::store::sql::TableSql;

/// The maximum number of lookups per store query.
const MAX_BATCH_ROWS: usize = 128;

/// The result of one lookup.
pub(crate) type Answer = Result<LookedUp, ViewError>;

#[derive(Debug)]
pub struct LookedUp {
    /// The members of the row's JSON object, if the row exists and the reader may see it.
    pub members: Option<Vec<u8>>,
    /// Includes `held`.
    pub lag: Lag,
    pub held: HeldBack,
    pub is_outdated: bool,
    /// Empty unless a lookup in the batch set `wants_offsets`.
    pub(super) offsets: Offsets,
}

#[derive(Debug, Default)]
pub(crate) struct LookupOptions {
    /// The positions of the events that the returned row must reflect.
    pub(super) after: Vec<Position>,
    pub(super) visible: Option<Arc<RowFilter>>,
    /// Whether the caller hides the row itself, so that `visible` matters only if events are held back.
    pub(super) hides_later: bool,
    /// Whether to return the offsets of the row's snapshot. If so, the whole batch has to run in a transaction.
    pub(super) wants_offsets: bool,
}

#[derive(Debug)]
pub(crate) struct PendingLookup {
    pub(super) key: String,
    pub(super) options: LookupOptions,
    reply: oneshot::Sender<Answer>,
}

/// Queues lookups by key while a store query is in flight.
#[derive(Debug, Default)]
pub(crate) struct LookupBatcher {
    queue: Mutex<Queue>,
    /// The SQL statements of the last lookup, kept for the next task that drains the queue.
    known: tokio::sync::Mutex<CachedSql>,
}

#[derive(Debug, Default)]
struct Queue {
    waiting: Vec<PendingLookup>,
    /// Whether a task is draining the queue.
    is_served: bool,
}

/// The cached SQL statements of the build that served the last lookup.
pub(crate) type CachedSql = Option<(BuildId, TableSql)>;

impl LookupBatcher {
    /// Looks up a row by key. The lookup never joins a store query that is already running.
    pub(crate) async fn row(
        &self,
        views: &Views,
        entry: &Arc<Entry>,
        key: &str,
        options: LookupOptions,
    ) -> Answer {
        let (reply, answer) = oneshot::channel();
        let pending = PendingLookup {
            key: key.to_owned(),
            options,
            reply,
        };
        let was_served = {
            let mut queue = self.queue.lock();
            queue.waiting.push(pending);
            std::mem::replace(&mut queue.is_served, true)
        };
        if !was_served {
            // Drain the queue in a separate task, so that the other lookups still finish if this caller is cancelled.
            tokio::spawn(serve(views.clone(), Arc::clone(entry)));
        }
        let lost = |_| Err(ViewError::Store("the row lookup was aborted".to_owned()));
        answer.await.unwrap_or_else(lost)
    }

    /// Takes the next batch. If it is empty, records that no task is draining the queue any more.
    fn next(&self) -> Vec<PendingLookup> {
        let mut queue = self.queue.lock();
        // Drop cancelled lookups. Under overload, running them would delay the remaining ones until those time out
        // too.
        queue.waiting.retain(|pending| !pending.reply.is_closed());
        let count = queue.waiting.len().min(MAX_BATCH_ROWS);
        queue.is_served = count > 0;
        queue.waiting.drain(..count).collect()
    }
}

/// A guard that resets the queue if the task that drains it panics or is cancelled. The waiting lookups then fail, and
/// the next lookup starts a new task.
struct Serving<'a> {
    batcher: &'a LookupBatcher,
    is_over: bool,
}

impl Drop for Serving<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            *self.batcher.queue.lock() = Queue::default();
        }
    }
}

async fn serve(views: Views, entry: Arc<Entry>) {
    let mut serving = Serving {
        batcher: &entry.rows,
        is_over: false,
    };
    let mut known = serving.batcher.known.lock().await;
    loop {
        let pending = serving.batcher.next();
        if pending.is_empty() {
            // Skip the reset on drop: another task may own the queue by now.
            serving.is_over = true;
            return;
        }
        let answers = Box::pin(views.rows(&entry, &mut known, &pending)).await;
        let answers =
            answers.unwrap_or_else(|error| pending.iter().map(|_| Err(error.clone())).collect());
        for (pending, answer) in pending.into_iter().zip(answers) {
            // The caller may have cancelled.
            let _gone = pending.reply.send(answer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_is_gone_is_not_asked_for() {
        let batcher = LookupBatcher::default();
        let answers: Vec<_> = (0..300)
            .map(|key| {
                let (reply, answer) = oneshot::channel();
                let (key, options) = (key.to_string(), LookupOptions::default());
                let pending = PendingLookup {
                    key,
                    options,
                    reply,
                };
                batcher.queue.lock().waiting.push(pending);
                answer
            })
            .collect();
        // The oldest callers have timed out.
        let left: Vec<_> = answers.into_iter().skip(290).collect();
        let keys: Vec<_> = batcher
            .next()
            .into_iter()
            .map(|pending| pending.key)
            .collect();
        assert_eq!((keys.len(), keys[0].as_str(), left.len()), (10, "290", 10));
        assert!(batcher.next().is_empty() && !batcher.queue.lock().is_served);
    }
}
