//! The state of a module's aggregate, kept as its last serialized JSON plus the events applied since.
//!
//! A small state is sent to a JavaScript engine with each command. A large one is cached in the engine under a
//! token, and serialized only on demand. If the engine loses the cached state, it is rebuilt from the JSON and
//! those events.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::request::{EventRef, Request, Script, ScriptError, read_reply};

/// Limits the event data per call, because the engine's heap holds it all.
pub(super) const MAX_FOLD_BYTES: usize = 128 << 10;
/// The maximum number of events sent along with a command when the engine has not cached the state. If there are more,
/// they are first folded into the state's JSON in a separate call.
const MAX_REFOLDED_EVENTS: usize = 8;

/// An event in its current version.
#[derive(Debug, Clone)]
pub(crate) struct Event {
    pub(super) name: &'static str,
    pub(super) data: Arc<RawValue>,
}

impl Event {
    pub(super) fn as_ref(&self) -> EventRef<'_> {
        EventRef::current(self.name, &self.data)
    }
}

/// Locates an aggregate's state in the cache of a JavaScript engine.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cached {
    pub(super) engine: usize,
    pub(super) token: u64,
}

/// Cache tokens are never reused, so a stale one cannot match another state.
pub(super) fn next_token() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// For each JavaScript engine, the cache token of the state that it evicted last. States with lower tokens are assumed
/// to be evicted too. A wrong guess only costs sending the state to the engine again.
#[derive(Debug, Default)]
pub(super) struct Evictions(Mutex<BTreeMap<usize, u64>>);

impl Evictions {
    pub(super) fn record(&self, engine: usize, token: u64) {
        self.0.lock().insert(engine, token);
    }

    fn include(&self, cached: Cached) -> bool {
        self.0.lock().get(&cached.engine) >= Some(&cached.token)
    }
}

/// Where an engine gets the state for a command.
#[derive(Debug)]
pub(super) enum Source {
    Cached(Cached),
    /// The state as it was last serialized, and the events that were applied since.
    Json(Arc<RawValue>, Vec<Event>),
}

impl Source {
    pub(super) fn engine(&self) -> Option<usize> {
        match self {
            Self::Cached(cached) => Some(cached.engine),
            Self::Json(..) => None,
        }
    }

    /// The events that the engine must apply to the state before it decides the command.
    pub(super) fn since(&self) -> &[Event] {
        match self {
            Self::Cached(_) => &[],
            Self::Json(_, since) => since,
        }
    }

    pub(super) fn fits_one_call(&self) -> bool {
        let sizes = self.since().iter().map(|it| it.data.get().len());
        sizes.len() <= MAX_REFOLDED_EVENTS && sizes.sum::<usize>() < MAX_FOLD_BYTES
    }
}

#[derive(Debug, Clone)]
struct StateData {
    json: Arc<RawValue>,
    /// The events applied since `json` was serialized. The periodic state hash serializes the state again and clears
    /// this list, so its length stays proportional to the state's size.
    since: Vec<Event>,
}

/// The cache token of one version of a state. Each change allocates a new slot, so a concurrent read of the previous
/// version cannot set a stale token on the new one.
pub(super) type Slot = Mutex<Option<Cached>>;

#[derive(Debug)]
pub(crate) struct State {
    /// Identifies the module and version that created this state or its snapshot.
    pub(super) made_by: u64,
    held: Mutex<StateData>,
    cached: Arc<Slot>,
    /// The slot of the state that this is a clone of, until either of them changes.
    original: Weak<Slot>,
}

impl Clone for State {
    fn clone(&self) -> Self {
        Self {
            made_by: self.made_by,
            held: Mutex::new(self.held.lock().clone()),
            cached: Arc::new(Mutex::new(self.cached())),
            original: Arc::downgrade(&self.cached),
        }
    }
}

#[derive(Debug, Deserialize)]
struct Folded {
    /// `null` is a valid state, so it must not deserialize to `None`.
    #[serde(default, deserialize_with = "present")]
    state: Option<Box<RawValue>>,
    /// How many events the engine folded within the call's time limit.
    #[serde(default)]
    count: usize,
}

/// Distinguishes a `null` field from an absent one.
pub(super) fn present<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::deserialize(deserializer).map(Some)
}

impl State {
    pub(super) fn new(made_by: u64, json: Arc<RawValue>) -> Self {
        let held = StateData {
            json,
            since: Vec::new(),
        };
        Self {
            made_by,
            held: Mutex::new(held),
            cached: Arc::default(),
            original: Weak::new(),
        }
    }

    pub(super) fn source(&self, evictions: &Evictions) -> Source {
        self.forget_if_evicted(evictions);
        let held = self.held.lock();
        match self.cached() {
            Some(cached) => Source::Cached(cached),
            None => Source::Json(Arc::clone(&held.json), held.since.clone()),
        }
    }

    /// The state's size when it was last serialized.
    pub(super) fn known_bytes(&self) -> usize {
        self.held.lock().json.get().len()
    }

    /// The number and the size of the events that were applied since the state was last serialized.
    pub(super) fn unserialized(&self) -> (usize, usize) {
        let since = &self.held.lock().since;
        (
            since.len(),
            since.iter().map(|it| it.data.get().len()).sum(),
        )
    }

    pub(super) fn cached(&self) -> Option<Cached> {
        *self.cached.lock()
    }

    pub(super) fn original_slot(&self) -> Option<Arc<Slot>> {
        self.original.upgrade()
    }

    pub(super) fn set_cached(&self, cached: Option<Cached>) {
        *self.cached.lock() = cached;
    }

    pub(super) fn forget_if_evicted(&self, evictions: &Evictions) {
        self.cached.lock().take_if(|it| evictions.include(*it));
    }

    pub(super) fn replace(&mut self, json: Arc<RawValue>) {
        *self = Self::new(self.made_by, json);
    }

    /// Records events that an engine has folded, and where it caches the result.
    pub(super) fn advance(&mut self, events: Vec<Event>, cached: Cached) {
        self.held.get_mut().since.extend(events);
        self.cached = Arc::new(Mutex::new(Some(cached)));
        self.original = Weak::new();
    }

    pub(super) fn json(
        &self,
        script: &dyn Script,
        aggregate_type: &str,
    ) -> Result<Arc<RawValue>, ScriptError> {
        let mut held = self.held.lock();
        if held.since.is_empty() {
            return Ok(Arc::clone(&held.json));
        }
        let mut json = None;
        if let Some(Cached { engine, token }) = self.cached() {
            let (folded, _): (Folded, _) =
                Request::Cached { token }.send_to(script, Some(engine))?;
            json = folded.state.map(Arc::from);
        }
        held.json = match json {
            Some(json) => json,
            None => {
                let events: Vec<_> = held.since.iter().map(Event::as_ref).collect();
                fold(script, aggregate_type, &held.json, &events, false)?
            }
        };
        held.since.clear();
        Ok(Arc::clone(&held.json))
    }
}

/// Folds the events in as many engine calls as needed, so that the engine's limits apply to each event and not to their
/// total.
pub(super) fn fold(
    script: &dyn Script,
    aggregate_type: &str,
    state: &RawValue,
    events: &[EventRef<'_>],
    reconsiders: bool,
) -> Result<Arc<RawValue>, ScriptError> {
    let (mut reached, mut done) = (None::<Box<RawValue>>, 0);
    loop {
        let (rest, mut bytes) = (&events[done..], 0);
        let last = rest.iter().position(|event| {
            bytes += event.data.get().len();
            bytes >= MAX_FOLD_BYTES
        });
        let request = Request::Fold {
            r#type: aggregate_type,
            state: reached.as_deref().unwrap_or(state),
            events: last.map_or(rest, |last| &rest[..=last]),
            reconsiders,
        };
        let folded: Folded = request.send(script).map_err(|mut error| {
            if let ScriptError::Failed { step, .. } = &mut error {
                *step += done;
            }
            error
        })?;
        let next = (folded.state).ok_or_else(|| {
            ScriptError::failed("the engine folded the events, but returned no state")
        })?;
        done += folded.count;
        if done >= events.len() {
            return Ok(next.into());
        }
        reached = Some(next);
    }
}

/// The folds of several aggregates, for one round trip. Each is a call of its own in the engine, with its own limits.
#[derive(Debug, Default)]
pub(super) struct FoldBatch {
    inputs: Vec<String>,
    /// The number of events in each input.
    counts: Vec<usize>,
    bytes: usize,
}

impl FoldBatch {
    /// Returns false if the fold does not fit.
    pub(super) fn add(
        &mut self,
        aggregate_type: &str,
        state: &RawValue,
        events: &[EventRef<'_>],
    ) -> bool {
        let sizes = events.iter().map(|it| it.data.get().len());
        self.bytes += state.get().len() + sizes.sum::<usize>();
        if events.is_empty() || self.bytes >= MAX_FOLD_BYTES {
            return false;
        }
        let request = Request::Fold {
            r#type: aggregate_type,
            state,
            events,
            reconsiders: false,
        };
        let Ok(input) = request.text() else {
            return false;
        };
        self.inputs.push(input);
        self.counts.push(events.len());
        true
    }

    /// Yields the resulting states, up to the first fold that the engine did not finish.
    pub(super) fn run(
        self,
        script: &dyn Script,
    ) -> impl Iterator<Item = Result<Arc<RawValue>, ScriptError>> {
        let replies = match self.inputs.len() {
            0 | 1 => Vec::new(),
            _ => script.fold_batch(&self.inputs),
        };
        replies
            .into_iter()
            .zip(self.counts)
            .map_while(|(reply, count)| {
                match reply.and_then(|(text, _)| read_reply::<Folded>(&text)) {
                    Ok(folded) if folded.count < count => None,
                    Ok(folded) => Some(Ok(folded.state?.into())),
                    Err(error) => Some(Err(error)),
                }
            })
    }
}
