//! Keeps a large state that readers share in its engine, so that an event costs neither parsing nor printing it.
//!
//! The engine may lose it at any time. Invariant: that costs a fold of at most [`MAX_UNSERIALIZED_EVENTS`].

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::modules::request::{EventRef, Request, Script, ScriptError, read_reply};
use crate::modules::rules::Scripted;
use crate::modules::state::{Cached, Event, MAX_FOLD_BYTES, Source, State, next_token};
use crate::replay::rules::Rules as _;

/// Smaller states are cheap to send, and would only crowd the actors' states out of the engine's cache.
const MIN_KEPT_BYTES: usize = 16 << 10;
const MAX_UNSERIALIZED_EVENTS: usize = 64;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Answer {
    not_cached: bool,
    /// How many events the engine has folded.
    count: usize,
}

impl Scripted {
    /// Folds the events onto a state that stays in its engine. Returns `None` if that does not apply or fails, and then
    /// the state is as it was.
    pub(in crate::modules) fn fold_kept(
        &self,
        state: &mut State,
        events: &[EventRef<'_>],
    ) -> Option<()> {
        let bytes: usize = events.iter().map(|it| it.data.get().len()).sum();
        let are_few = events.len() <= MAX_UNSERIALIZED_EVENTS && bytes < MAX_FOLD_BYTES;
        let needs_upcast = events.iter().any(|it| it.meta.is_some());
        if state.known_bytes() < MIN_KEPT_BYTES || !are_few || needs_upcast {
            return None;
        }
        let (count, pending_bytes) = state.unserialized();
        if count + events.len() > MAX_UNSERIALIZED_EVENTS || pending_bytes + bytes > MAX_FOLD_BYTES
        {
            self.json(state).ok()?;
        }
        loop {
            let (source, keep) = (state.source(&self.0.code.evictions), next_token());
            let since = source.since().iter().map(Event::as_ref);
            let all = Vec::from_iter(since.chain(events.iter().copied()));
            let (json, token) = match &source {
                Source::Cached(cached) => (None, Some(cached.token)),
                Source::Json(json, _) => (Some(&**json), None),
            };
            let request = Request::Keep {
                r#type: self.name(),
                state: json,
                token,
                keep,
                events: &all,
            };
            let (answer, engine): (Answer, _) =
                (request.send_to(&*self.0.code.script, source.engine())).ok()?;
            if answer.not_cached && token.is_some() {
                state.set_cached(None);
                continue;
            }
            let owned = events.iter().map(|it| Event {
                name: self.static_name(it.r#type),
                data: it.data.to_owned().into(),
            });
            let kept = Cached {
                engine,
                token: keep,
            };
            return (answer.count == all.len()).then(|| state.advance(owned.collect(), kept));
        }
    }

    /// Like [`ask`], for a read's clone of an actor's state. If no engine has the actor's large state, one gets it, for
    /// later reads and commands too.
    pub(in crate::modules) fn ask_for_read<'a>(
        &self,
        state: &State,
        request: impl FnOnce(u64) -> Request<'a>,
    ) -> Result<Option<String>, ScriptError> {
        let script = &*self.0.code.script;
        let slot = state.original_slot();
        let Some(slot) = slot.filter(|_| state.known_bytes() >= MIN_KEPT_BYTES) else {
            return ask(script, state, request);
        };
        let known = *slot.lock();
        let keep = || self.keep(state).inspect(|it| *slot.lock() = Some(*it));
        let Some(cached) = known.or_else(keep) else {
            return Ok(None);
        };
        let (output, engine) = request(cached.token).exchange(script, Some(cached.engine))?;
        let Answer { not_cached, .. } = read_reply(&output)?;
        // Another engine answers while that one is busy. And a command may just have replaced the state, so only the
        // next read stores it again: a needless copy would crowd out other states.
        if not_cached && engine == cached.engine {
            slot.lock().take_if(|it| it.token == cached.token);
        }
        Ok((!not_cached).then_some(output))
    }

    /// Sends a state to an engine's cache.
    fn keep(&self, state: &State) -> Option<Cached> {
        let (json, token) = (self.json(state).ok()?, next_token());
        let request = Request::Keep {
            r#type: self.name(),
            state: Some(&json),
            token: None,
            keep: token,
            events: &[],
        };
        let (_, engine) = request.exchange(&*self.0.code.script, None).ok()?;
        Some(Cached { engine, token })
    }

    /// An object with these fields of the state, if an engine has that.
    pub(in crate::modules) fn kept_fields(
        &self,
        state: &State,
        names: &mut dyn Iterator<Item = &str>,
    ) -> Result<Option<Box<RawValue>>, ScriptError> {
        #[derive(Deserialize)]
        struct Picked {
            fields: Box<RawValue>,
        }
        let output = ask(&*self.0.code.script, state, |token| Request::Fields {
            token,
            names: names.collect(),
        })?;
        output
            .map(|it| Ok(read_reply::<Picked>(&it)?.fields))
            .transpose()
    }
}

/// Sends the request that is made of a state's token to the engine that keeps it. Returns `None` if none does.
pub(in crate::modules) fn ask<'a>(
    script: &dyn Script,
    state: &State,
    request: impl FnOnce(u64) -> Request<'a>,
) -> Result<Option<String>, ScriptError> {
    let Some(Cached { engine, token }) = state.cached() else {
        return Ok(None);
    };
    let (output, _) = request(token).exchange(script, Some(engine))?;
    let Answer { not_cached, .. } = read_reply(&output)?;
    Ok((!not_cached).then_some(output))
}
