//! Keeps the results of a view's live queries current. All streams of this node share these results.
//!
//! One task polls the view's updates and invalidates the affected queries. Each distinct query has its own task, which
//! reruns it. Each task ends when the last subscription that needs it is dropped. Invariant: until it is invalidated,
//! a result is valid at the offsets of the latest update.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_projection::{Health, Interest, LiveQuery, Offsets, Term, ViewUpdate};
use tokio::sync::{Notify, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

use super::answer::Answer;
use super::source::{self, Source};
use crate::api::app::App;
use crate::request::buffers::Buffers;
use crate::response::code::Code;
use crate::response::problem::Problem;

/// The least time between two polls, and between two runs of a query with a key or an equality filter.
const MIN_INTERVAL: Duration = Duration::from_millis(10);
/// The least time between runs of a query that has no key or equality filter, or reads several views.
const BROAD_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The most queries that one `Topic` may have in flight at other members.
const MAX_FORWARDED: usize = 8;

/// A node's open topics, keyed by view names. A topic serves all live queries that read the same views.
#[derive(Debug)]
pub(crate) struct Topics {
    open: Mutex<HashMap<Vec<String>, Weak<OpenTopic>>>,
    /// The memory budget for live query results. It is separate from that for ordinary responses, because results are
    /// kept for as long as their streams are open.
    buffers: Arc<Buffers>,
}

struct Task(AbortHandle);

impl Task {
    fn spawn(future: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(tokio::spawn(future).abort_handle())
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

struct OpenTopic {
    topic: Arc<Topic>,
    _poller: Task,
}

struct Topic {
    app: Arc<App>,
    views: Vec<String>,
    forwarded: Semaphore,
    state: Mutex<State>,
}

/// A query and its permissions, as JSON.
type QueryKey = Arc<str>;

#[derive(Default)]
struct State {
    /// The last poll's result.
    polled: Option<Result<Polled, Box<Problem>>>,
    queries: HashMap<QueryKey, SharedQuery>,
    by_term: BTreeMap<Term, BTreeSet<QueryKey>>,
    /// The subscriptions that wait for the view to advance.
    waiting: HashMap<u64, Arc<Notify>>,
    last_id: u64,
}

struct Polled {
    source: Source,
    offsets: Offsets,
    health: Health,
    at: Instant,
}

struct SharedQuery {
    answer: Option<Result<Answer, Box<Problem>>>,
    interest: Interest,
    /// When `answer` was first invalidated.
    outdated_at: Option<Instant>,
    /// When the query became due to run again, which is the first invalidation since its last run began.
    due_at: Option<Instant>,
    due: Arc<Notify>,
    subscriptions: HashMap<u64, Arc<Notify>>,
    _runner: Task,
}

impl SharedQuery {
    fn invalidate(&mut self) {
        let since = *self.due_at.get_or_insert_with(Instant::now);
        self.outdated_at.get_or_insert(since);
        self.due.notify_one();
    }
}

impl Topics {
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self {
            open: Mutex::default(),
            buffers: Buffers::new(max_bytes),
        }
    }
}

impl Topic {
    fn open(app: &Arc<App>, views: Vec<String>) -> Arc<OpenTopic> {
        let mut all = app.live.open.lock();
        all.get(&views).and_then(Weak::upgrade).unwrap_or_else(|| {
            let topic = Arc::new(Self {
                app: Arc::clone(app),
                views: views.clone(),
                forwarded: Semaphore::new(MAX_FORWARDED),
                state: Mutex::default(),
            });
            let _poller = Task::spawn(Arc::clone(&topic).poll());
            let open = Arc::new(OpenTopic { topic, _poller });
            all.retain(|_, it| it.strong_count() > 0);
            all.insert(views, Arc::downgrade(&open));
            open
        })
    }

    async fn poll(self: Arc<Self>) {
        let mut mark = None;
        loop {
            let pause = match Box::pin(source::poll(&self.app, &self.views, mark.as_ref())).await {
                Ok((source, update)) => {
                    self.state.lock().apply(source, &update);
                    mark = Some(update.mark);
                    MIN_INTERVAL
                }
                Err(problem) => {
                    self.state.lock().fail(problem);
                    mark = None;
                    RETRY_INTERVAL
                }
            };
            sleep(pause).await;
        }
    }

    async fn rerun(self: Arc<Self>, key: QueryKey, query: LiveQuery, due: Arc<Notify>) {
        loop {
            let Some((source, offsets)) = self.state.lock().begin_run(&key) else {
                due.notified().await;
                continue;
            };
            let run = Box::pin(self.run(source, &query, &offsets)).await;
            let pause = match &run {
                Ok((_, interest)) if interest.is_broad() || self.views.len() > 1 => BROAD_INTERVAL,
                Ok(_) => MIN_INTERVAL,
                Err(_) => RETRY_INTERVAL,
            };
            self.state.lock().end_run(&key, &due, run);
            sleep(pause).await;
        }
    }

    async fn run(
        &self,
        source: Source,
        query: &LiveQuery,
        offsets: &Offsets,
    ) -> Result<(Answer, Interest), Box<Problem>> {
        let _slot = match source {
            Source::Member(_) => self.forwarded.acquire().await.ok(),
            Source::Local => None,
        };
        let result = source::run(&self.app, source, query).await?;
        if !result.cursor.lower.covers(offsets) {
            let detail =
                "the view's tables were replaced, and the new tables are still catching up";
            return Err(Box::new(Problem::new(Code::NotReady, detail)));
        }
        let answer = Answer::new(
            result.body,
            result.cursor,
            result.is_outdated,
            result.held,
            source,
            &self.app.live.buffers,
        )?;
        Ok((answer, result.interest))
    }
}

impl State {
    fn apply(&mut self, source: Source, update: &ViewUpdate) {
        if let Some(changed) = &update.changed {
            for key in changed
                .iter()
                .filter_map(|term| self.by_term.get(term))
                .flatten()
            {
                if let Some(query) = self.queries.get_mut(key)
                    && query.interest.matches(changed)
                {
                    query.invalidate();
                }
            }
        } else {
            self.queries.values_mut().for_each(SharedQuery::invalidate);
        }
        self.polled = Some(Ok(Polled {
            source,
            offsets: update.mark.offsets.clone(),
            health: update.health,
            at: Instant::now(),
        }));
        self.waiting
            .drain()
            .for_each(|(_, wakeup)| wakeup.notify_one());
    }

    fn fail(&mut self, problem: Box<Problem>) {
        self.polled = Some(Err(problem));
        for query in self.queries.values_mut() {
            query.answer = None;
            query
                .subscriptions
                .values()
                .for_each(|wakeup| wakeup.notify_one());
        }
    }

    /// Returns where to run a query and the offsets that it must reflect. `None` if no run is due or the last poll did
    /// not succeed.
    fn begin_run(&mut self, key: &QueryKey) -> Option<(Source, Offsets)> {
        let polled = self.polled.as_ref()?.as_ref().ok()?;
        self.queries.get_mut(key)?.due_at.take()?;
        Some((polled.source, polled.offsets.clone()))
    }

    fn end_run(
        &mut self,
        key: &QueryKey,
        due: &Arc<Notify>,
        run: Result<(Answer, Interest), Box<Problem>>,
    ) {
        // Ignore the result of an aborted task. Such a task runs until its next `await`, and by then a new query may
        // be registered under the same key.
        let Some(query) = self
            .queries
            .get_mut(key)
            .filter(|it| Arc::ptr_eq(&it.due, due))
        else {
            return;
        };
        let (answer, interest) = match run {
            Ok((answer, interest)) => (Ok(answer), interest),
            Err(problem) => (Err(problem), Interest::default()),
        };
        query.outdated_at = query.due_at;
        // The query's `interest` describes which row changes affect it. Changes that arrived during this run were
        // matched against the previous interest, so if the interest has changed, some may have been missed.
        let may_have_missed = interest != query.interest && !query.interest.is_broad();
        if may_have_missed
            || answer
                .as_ref()
                .is_err_and(|it| it.code() != Code::InvalidQuery)
        {
            query.invalidate();
        }
        let is_same =
            matches!((&query.answer, &answer), (Some(Ok(old)), Ok(new)) if old.is_same(new));
        query.answer = Some(answer);
        for (id, wakeup) in &query.subscriptions {
            if !is_same || self.waiting.contains_key(id) {
                wakeup.notify_one();
            }
        }
        if interest != query.interest {
            let former = std::mem::replace(&mut query.interest, interest.clone());
            self.unindex(key, &former);
            self.index(key, &interest);
        }
    }

    fn index(&mut self, key: &QueryKey, interest: &Interest) {
        for term in interest.index_terms() {
            self.by_term
                .entry(*term)
                .or_default()
                .insert(Arc::clone(key));
        }
    }

    fn unindex(&mut self, key: &QueryKey, interest: &Interest) {
        for term in interest.index_terms() {
            let keys = self.by_term.entry(*term).or_default();
            keys.remove(key);
            if keys.is_empty() {
                self.by_term.remove(term);
            }
        }
    }
}

/// One stream's subscription to a shared query.
pub(super) struct Subscription {
    open: Arc<OpenTopic>,
    key: QueryKey,
    id: u64,
    wakeup: Arc<Notify>,
}

/// What a subscription shows at one moment.
#[derive(Default)]
pub(super) struct Snapshot {
    pub(super) answer: Option<Answer>,
    pub(super) health: Health,
    /// The time since the result was invalidated or the source last answered, whichever is longer.
    pub(super) delay: Duration,
}

impl Subscription {
    /// Subscribes to a query. Raises `floor`, the offsets that a result must reflect, to the view's current offsets,
    /// so that a result shared with earlier subscribers is as fresh as a GET.
    pub(super) fn new(
        app: &Arc<App>,
        query: LiveQuery,
        views: Vec<String>,
        floor: &mut Offsets,
        wakeup: &Arc<Notify>,
    ) -> Self {
        let open = Topic::open(app, views);
        let key: QueryKey = serde_json::json!(query).to_string().into();
        let mut state = open.topic.state.lock();
        if let Some(Ok(polled)) = &state.polled {
            floor.advance_to(&polled.offsets);
        }
        state.last_id += 1;
        let id = state.last_id;
        if !state.queries.contains_key(&key) {
            state.index(&key, &Interest::default());
        }
        let shared = state.queries.entry(Arc::clone(&key)).or_insert_with(|| {
            let (due, topic) = (Arc::<Notify>::default(), Arc::clone(&open.topic));
            SharedQuery {
                answer: None,
                interest: Interest::default(),
                outdated_at: Some(Instant::now()),
                due_at: Some(Instant::now()),
                subscriptions: HashMap::new(),
                _runner: Task::spawn(topic.rerun(Arc::clone(&key), query, Arc::clone(&due))),
                due,
            }
        });
        shared.subscriptions.insert(id, Arc::clone(wakeup));
        drop(state);
        let wakeup = Arc::clone(wakeup);
        Self {
            open,
            key,
            id,
            wakeup,
        }
    }

    /// Returns the current result. If it does not yet reflect the offsets `floor`, also arranges for the view's next
    /// update to wake the stream.
    pub(super) fn snapshot(&self, floor: &Offsets) -> Result<Snapshot, Box<Problem>> {
        let state = &mut *self.open.topic.state.lock();
        let (Some(polled), Some(query)) = (&state.polled, state.queries.get(&self.key)) else {
            return Ok(Snapshot::default());
        };
        let polled = polled.as_ref().map_err(Clone::clone)?;
        let mut answer = query.answer.clone().transpose()?;
        if let Some(Answer { cursor, .. }) = &mut answer {
            if query.outdated_at.is_none() {
                cursor.lower.advance_to(&polled.offsets);
                cursor.upper.advance_to(&polled.offsets);
            }
            if !cursor.lower.covers(floor) {
                state.waiting.insert(self.id, Arc::clone(&self.wakeup));
            }
        }
        Ok(Snapshot {
            answer,
            health: polled.health,
            delay: query
                .outdated_at
                .map_or(polled.at, |at| at.min(polled.at))
                .elapsed(),
        })
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = self.open.topic.state.lock();
        state.waiting.remove(&self.id);
        let Some(query) = state.queries.get_mut(&self.key) else {
            return;
        };
        query.subscriptions.remove(&self.id);
        if query.subscriptions.is_empty()
            && let Some(query) = state.queries.remove(&self.key)
        {
            state.unindex(&self.key, &query.interest);
        }
    }
}
