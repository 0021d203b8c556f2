//! Decides the commands of an aggregate type that a module defines. A single call to the JavaScript engine validates
//! the command, decides it, evolves the state and collects the effects. The actor's state changes only after that call
//! succeeds, so a failure does not quarantine the aggregate.

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use tokio::sync::SemaphorePermit;

use super::batches::Batched;
use super::converter::Converter;
use super::effects::{self, Effect};
use super::module::Code;
use super::request::{Invalid, NewEvent, Request, ScriptContext, ScriptError, read_reply};
use super::revision::Revisions;
use super::rules::{Scripted, read_object};
use super::state::{Cached, Event, Source, State, next_token, present};
use crate::api::aggregate::Context;
use crate::api::effects::{EffectError, Guard, GuardError};
use crate::api::names::hash_name;
use crate::api::presentation::Viewer;
use crate::api::request::{Answer, Failure, FailureKind};
use crate::api::transaction::members::AnyCommand;
use crate::api::unique::Values;
use crate::format::effects::StoredEffect;
use crate::format::erasure::NOT_ERASABLE;
use crate::format::variant::Mismatch;
use crate::replay::fold::guarded;
use crate::replay::ports::BoxFuture;
use crate::replay::rules::{DynEvent, DynState, RuleError, Rules as _, unbox};
use crate::runtime::types::decider::{Decider, Decision, Declared, Refused, typed_command};
use crate::runtime::types::{CommandSchemas, SchemaError, malformed};
use crate::runtime::unique::Change;
use crate::text::as_utf8;

/// States of at least this size are cached in the engine.
pub(super) const LARGE_STATE_BYTES: usize = 1024;

/// A command that is parsed but not yet validated. It is validated after its idempotency key is looked up.
#[derive(Debug)]
pub(crate) struct Command {
    name: String,
    body: Box<RawValue>,
    value: Value,
    /// See [`trim`].
    trims: bool,
    /// The engine call and its result, if the command was already validated and run as part of a batch.
    batched: Option<Box<(Attempt, Replied)>>,
    /// The engine's reply, if the command was decided in the call that decided its transaction.
    pub(super) decided: Option<Box<RawValue>>,
}

/// Lets a module's command lose the fields that its schema does not declare, which otherwise make it invalid. That is
/// for a body which is already stored, or which was checked when code made it.
pub(crate) fn trim(command: &mut AnyCommand) {
    if let Some(command) = command.downcast_mut::<Command>() {
        command.trims = true;
    }
}

/// The effects and next state of a [`Decision`].
#[derive(Debug)]
struct Outcome {
    effects: Vec<StoredEffect>,
    next: Next,
}

/// The state after a decision's events.
#[derive(Debug)]
enum Next {
    Json(Box<RawValue>),
    Cached(Cached),
}

/// One engine call to decide a command.
#[derive(Debug)]
struct Attempt {
    source: Source,
    /// For a large state, the token under which the engine is to cache the state after the command.
    keep: Option<u64>,
}

/// An attempt's result, and the engine that ran it.
type Replied = Result<(Decided, usize), ScriptError>;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Decided {
    /// The engine lost the cached state, or ran out of time folding events.
    not_cached: bool,
    evicted: Option<u64>,
    invalid: Option<Invalid>,
    rejection: Option<Rejection>,
    events: Vec<NewEvent>,
    effects: Vec<Effect>,
    #[serde(deserialize_with = "present")]
    state: Option<Box<RawValue>>,
    unique: Option<Box<Change>>,
}

#[derive(Debug, Deserialize)]
struct Rejection {
    code: String,
    detail: String,
    fields: Value,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Erasure {
    refusal: Option<String>,
    effects: Vec<Effect>,
}

impl Scripted {
    /// Runs the command checks that need no engine.
    fn check_without_engine(&self, command: &Command) -> Result<(), Failure> {
        let name = &command.name;
        if !self.has_command(name) {
            let detail = format!("`{}` has no command `{name}`", self.name());
            return Err(Failure::new(FailureKind::UnknownCommand, detail));
        }
        self.0
            .commands
            .check(name, &command.value)
            .map_err(malformed)
    }

    fn attempt(&self, state: &State) -> Attempt {
        let (code, bytes) = (&self.0.code, state.known_bytes());
        let keeps = bytes >= LARGE_STATE_BYTES;
        Attempt {
            source: state.source(&code.evictions),
            keep: keeps.then(next_token),
        }
    }

    fn request<'a>(
        &self,
        attempt: &'a Attempt,
        command: &'a Command,
        context: &'a ScriptContext<'a>,
    ) -> Request<'a> {
        let (state, token) = match &attempt.source {
            Source::Cached(cached) => (None, Some(cached.token)),
            Source::Json(json, _) => (Some(&**json), None),
        };
        Request::Decide {
            r#type: self.name(),
            state,
            since: attempt.source.since().iter().map(Event::as_ref).collect(),
            token,
            keep: attempt.keep,
            command: &command.name,
            body: &command.body,
            context,
            trims: command.trims,
        }
    }

    /// Processes the engine's reply, and records where the state is now cached.
    ///
    /// Returns `None` if the engine could not obtain the state, and the caller must retry. After a cache miss, the
    /// retry sends the state's JSON and the events since, instead of the cache token. If the engine then fails to
    /// fold those events, they are folded here in a separate call before the next retry.
    fn process_reply(
        &self,
        state: &State,
        attempt: &Attempt,
        replied: Replied,
    ) -> Result<Option<(Decided, Option<Next>)>, ScriptError> {
        let (has_token, folds) = (
            attempt.source.engine().is_some(),
            attempt.source.since().len(),
        );
        let lacks_state = match &replied {
            Ok((decided, _)) => decided.not_cached,
            Err(ScriptError::Failed { step, .. }) => *step < folds,
            Err(ScriptError::Unavailable(_)) => false,
        };
        if lacks_state && has_token {
            state.set_cached(None);
            return Ok(None);
        }
        if lacks_state && folds > 0 {
            // Fold the events in a separate call, which has higher limits, and then retry.
            return self.json(state).map(|_| None);
        }
        let (mut decided, engine) = replied?;
        if let Some(token) = decided.evicted {
            self.0.code.evictions.record(engine, token);
        }
        let kept = attempt.keep.map(|token| Cached { engine, token });
        if decided.events.is_empty() && !has_token {
            state.set_cached(kept);
        }
        let next = decided
            .state
            .take()
            .map(Next::Json)
            .or(kept.map(Next::Cached));
        Ok(Some((decided, next)))
    }

    fn call(
        &self,
        state: &State,
        command: &Command,
        context: &Context<'_>,
    ) -> Result<(Decided, Option<Next>), ScriptError> {
        let context = ScriptContext::from(context);
        loop {
            let mut attempt = self.attempt(state);
            if !attempt.source.fits_one_call() {
                attempt.source = Source::Json(self.json(state)?, Vec::new());
            }
            let request = self.request(&attempt, command, &context);
            let replied = request.send_to(&*self.0.code.script, attempt.source.engine());
            if let Some(concluded) = self.process_reply(state, &attempt, replied)? {
                return Ok(concluded);
            }
        }
    }

    /// Returns the request to add to a batch. Returns `None` if the command is invalid, or if its state
    /// is large and not cached.
    fn batch_input(
        &self,
        attempt: &Attempt,
        command: &Command,
        context: &Context<'_>,
    ) -> Option<String> {
        if attempt.keep.is_some() && attempt.source.engine().is_none() {
            return None;
        }
        guarded(|| Ok(self.check_without_engine(command)))
            .ok()?
            .ok()?;
        self.request(attempt, command, &context.into()).text().ok()
    }

    /// Decides a command. The inner `Err` is the command's rejection, and the outer one is a failure.
    fn try_decide(
        &self,
        state: &State,
        mut command: Command,
        context: &Context<'_>,
    ) -> Result<Result<Decision, Answer>, Failure> {
        let concluded = match command.batched.take().map(|it| *it) {
            Some((attempt, replied)) => self.process_reply(state, &attempt, replied)?,
            None => self.check_without_engine(&command).map(|()| None)?,
        };
        let (decided, next) = match (concluded, &command.decided) {
            (Some(concluded), _) => concluded,
            (None, Some(reply)) => {
                let mut decided: Decided = read_reply(reply.get())?;
                let next = decided.state.take().map(Next::Json);
                (decided, next)
            }
            (None, None) => self.call(state, &command, context)?,
        };
        if let Some(invalid) = decided.invalid {
            return Err(malformed(invalid.into()));
        }
        let violation = |what: &str, name: &str, Mismatch { pointer, detail }| {
            let (module, kind) = (&self.0.code.name, self.name());
            let place = if pointer.is_empty() {
                String::new()
            } else {
                format!(" at {pointer}")
            };
            let failure = Failure::module_failed(format!(
                "{module}.js: the {what} `{name}`{place}: {detail} (in `decide` of {kind}.{})",
                command.name
            ));
            self.log_refusal(&failure);
            failure
        };
        if let Some(Rejection {
            code,
            detail,
            fields,
        }) = decided.rejection
        {
            let checked = self.0.rejections.check(&code, &fields);
            checked.map_err(|mismatch| violation("rejection", &code, mismatch))?;
            let Value::Object(fields) = fields else {
                return Err(Failure::module_failed(
                    "a rejection's fields must be an object",
                ));
            };
            return Ok(Err(Answer::Rejected {
                code,
                detail,
                fields,
            }));
        }
        for NewEvent { r#type: name, data } in &decided.events {
            let checked = self.0.events.check_json(name, data);
            checked.map_err(|mismatch| violation("event", name, mismatch))?;
        }
        let checked = decided
            .effects
            .iter()
            .enumerate()
            .filter(|(_, it)| it.is_checked);
        let checked_effects = checked.map(|(index, _)| index).collect();
        let effects = effects::stored(&self.0.code, self.name(), context, decided.effects);
        let effects = effects.map_err(|(_, error)| effects::failure(&error));
        Ok(Ok(Decision {
            events: decided
                .events
                .into_iter()
                .map(|it| self.event(it))
                .collect(),
            unique: decided.unique,
            checked_effects,
            outcome: Box::new(Outcome {
                effects: effects.inspect_err(|failure| self.log_refusal(failure))?,
                next: next.ok_or_else(|| {
                    Failure::module_failed("the engine decided the command, but returned no state")
                })?,
            }),
        }))
    }

    fn call_erase(&self, state: &State, context: &Context<'_>) -> Result<Erasure, ScriptError> {
        let (state, context) = (self.json(state)?, ScriptContext::from(context));
        Request::Erase {
            r#type: self.name(),
            state: &state,
            context: &context,
        }
        .send(&*self.0.code.script)
    }
}

impl Decider for Scripted {
    fn module_code(&self) -> Option<&Code> {
        Some(&self.0.code)
    }

    fn log_refusal(&self, failure: &Failure) {
        if failure.kind == FailureKind::ModuleFailed {
            self.0.code.script.log_refusal(&failure.detail);
        }
    }

    fn has_command(&self, name: &str) -> bool {
        self.manifest().command(name).is_some()
    }

    fn parse_command(&self, name: &str, body: &[u8]) -> Result<AnyCommand, Failure> {
        let value = read_object(body).map_err(malformed)?;
        // Keep the raw JSON: re-serializing may change a float's last digit.
        let body = serde_json::from_slice(&as_utf8(body));
        let body =
            body.map_err(|error| Failure::new(FailureKind::MalformedBody, error.to_string()))?;
        Ok(Box::new(Command {
            name: name.to_owned(),
            body,
            value,
            trims: false,
            batched: None,
            decided: None,
        }))
    }

    fn check_command(&self, command: &AnyCommand, is_due: bool) -> Result<(), Failure> {
        let command: &Command = command.downcast_ref().expect("`parse_command` made it");
        self.check_without_engine(command)?;
        if command.trims && self.0.commands.is_checked_without_engine(&command.name) {
            return Ok(());
        }
        let checked = self.check(
            "commands",
            &command.name,
            &command.body,
            is_due,
            command.trims,
        )?;
        checked
            .invalid
            .map_or(Ok(()), |invalid| Err(malformed(invalid.into())))
    }

    fn converter<'a>(&'a self, name: &'a str) -> Option<Converter<'a>> {
        let is_standard =
            self.has_command(name) && !self.0.commands.is_checked_without_engine(name);
        is_standard.then(|| Converter {
            code: &self.0.code,
            kind: Some(self.name()),
            name,
        })
    }

    fn command_schemas(&self) -> Result<CommandSchemas, SchemaError> {
        // Return no schemas: `decide` always checks a module's commands against their schemas itself.
        CommandSchemas::of_documents(self.name(), [])
    }

    fn prepare<'a, 'r: 'a>(
        &'a self,
        state: &'a DynState,
        command: &'a mut AnyCommand,
        context: &'a Context<'a>,
        revisions: &'r Revisions,
    ) -> BoxFuture<'a, Option<SemaphorePermit<'r>>> {
        Box::pin(async move {
            let (code, attempt) = (&self.0.code, self.attempt(state.get()));
            let command = command.downcast_mut::<Command>()?;
            let Some(input) = self.batch_input(&attempt, command, context) else {
                return revisions.turn().await;
            };
            let engine = attempt.source.engine();
            let output = match code
                .batches
                .call(&*code.script, revisions, input, engine)
                .await
            {
                Batched::Replied(output) => output,
                Batched::Alone(turn) => return turn,
            };
            let replied = output.and_then(|(text, engine)| Ok((read_reply(&text)?, engine)));
            command.batched = Some(Box::new((attempt, replied)));
            match engine {
                // Acquire a permit to call the JavaScript engine again. The state is cached there, so hashing it,
                // taking a snapshot or handling a cache miss may need another call.
                Some(_) => revisions.turn().await,
                None => None,
            }
        })
    }

    fn decide(
        &self,
        state: &DynState,
        command: AnyCommand,
        context: &Context<'_>,
    ) -> Result<Decision, Refused> {
        let decided = self.try_decide(state.get(), typed_command(command)?, context);
        let decided = decided.unwrap_or_else(|failure| Err(Answer::Failed(failure)));
        decided.map_err(|answer| Refused::Answer(Box::new(answer)))
    }

    fn apply(&self, state: &mut DynState, decision: Decision, _: &Context<'_>) -> Declared {
        let Outcome { effects, next } = unbox(decision.outcome);
        let state: &mut State = state.get_mut();
        let events = decision.events.into_iter().map(DynEvent::into_inner);
        match next {
            Next::Json(json) => state.replace(json.into()),
            Next::Cached(cached) => state.advance(events.collect(), cached),
        }
        Ok(effects)
    }

    fn erase(
        &self,
        state: &DynState,
        context: &Context<'_>,
    ) -> Result<Declared, Cow<'static, str>> {
        if !self.manifest().is_erasable {
            return Err(NOT_ERASABLE.into());
        }
        match self.call_erase(state.get(), context) {
            Ok(Erasure {
                refusal: Some(refusal),
                ..
            }) => Err(refusal.into()),
            Ok(Erasure { effects, .. }) => {
                let declared: Declared = match effects.iter().any(Effect::is_timer) {
                    true => Err((0, EffectError::TimerAfterErasure)),
                    false => effects::stored(&self.0.code, self.name(), context, effects),
                };
                Ok(declared.inspect_err(|(_, error)| self.log_refusal(&effects::failure(error))))
            }
            Err(ScriptError::Unavailable(reason)) => Ok(Err((0, EffectError::Unavailable(reason)))),
            Err(error) => Ok(Err((0, EffectError::Module(error.to_string())))),
        }
    }

    fn is_erasable(&self, _: &Context<'_>) -> bool {
        self.manifest().is_erasable
    }

    fn has_unique(&self) -> bool {
        !self.manifest().unique.is_empty()
    }

    fn unique_signature(&self) -> u64 {
        let texts = self
            .manifest()
            .unique
            .iter()
            .map(|it| format!("{} {}", it.name, it.code_hash));
        texts
            .map(|text| hash_name(text.as_bytes()))
            .fold(0, u64::wrapping_add)
    }

    fn unique_values(&self, state: &DynState, id: &str) -> Result<Values, RuleError> {
        let state = self.json(state.get())?;
        let request = Request::Unique {
            r#type: self.name(),
            state: &state,
            id,
        };
        Ok(request.send(&*self.0.code.script)?)
    }

    fn presents(&self) -> bool {
        self.manifest().presented.is_some()
    }

    fn presented_schema(&self) -> Option<Value> {
        Some(self.manifest().presented.as_ref()?.schema.clone())
    }

    fn present(
        &self,
        state: &DynState,
        viewer: &Viewer<'_>,
    ) -> Result<Option<Box<RawValue>>, Failure> {
        let schema = self.manifest().presented.as_ref();
        let presented = schema.map(|it| self.call_present(it, state.get(), viewer));
        Ok(presented.transpose()?)
    }

    fn guard(&self, _: &Guard<'_>) -> Result<(), GuardError> {
        Ok(())
    }
}
