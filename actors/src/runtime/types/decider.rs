//! The interface through which actors call an aggregate's code. It adds command handling to [`Rules`], which covers
//! replay.

use std::any::Any;
use std::borrow::Cow;
use std::sync::Arc;

use serde_json::Value;
use serde_json::value::RawValue;
use tokio::sync::SemaphorePermit;

use super::dyn_type::malformed;
use super::{CommandSchemas, SchemaError, TypeRegistry};
use crate::api::aggregate::{Aggregate, Context};
use crate::api::effects::{EffectError, Effects, Guard, GuardError};
use crate::api::names::hash_name;
use crate::api::presentation::Viewer;
use crate::api::request::{Answer, Failure, FailureKind};
use crate::api::transaction::members::{AnyCommand, internal, rejected};
use crate::api::unique::{Values, values_of};
use crate::format::effects::StoredEffect;
use crate::format::erasure::NOT_ERASABLE;
use crate::format::shape::unread::{self, Unread};
use crate::format::variant::{self, exact};
use crate::modules::{Code, Converter, Revisions};
use crate::replay::fold;
use crate::replay::ports::BoxFuture;
use crate::replay::rules::{DynEvent, DynState, Native, RuleError, Rules};
use crate::runtime::unique::Change;

/// The effects that an effects hook declared, or its first error together with the index of the event that caused it.
pub(crate) type Declared = Result<Vec<StoredEffect>, (u32, EffectError)>;

/// Why a command was not accepted.
pub(crate) enum Refused {
    /// A rejection, or a failure that leaves the state intact.
    Answer(Box<Answer>),
    /// The aggregate must be quarantined.
    Broken(RuleError),
}

/// An accepted command.
pub(crate) struct Decision {
    pub(crate) events: Vec<DynEvent>,
    /// Any other data that [`Decider::decide`] passes on to [`Decider::apply`]. Rust types pass `()`.
    pub(crate) outcome: Box<dyn Any>,
    /// How the events change the aggregate's unique values, if at all. Only modules set this.
    pub(crate) unique: Option<Box<Change>>,
    /// The indexes of the effects whose command a module has checked against one of its own types.
    pub(crate) checked_effects: Vec<usize>,
}

/// Downcasts a command. Fails if a transaction used a different Rust type with the same `TYPE`.
pub(crate) fn typed_command<C: Any>(command: AnyCommand) -> Result<C, Refused> {
    let other_type = |_| {
        Refused::Broken(RuleError::new(
            "the command's Rust type does not match the registered aggregate",
        ))
    };
    Ok(*command.downcast().map_err(other_type)?)
}

/// The code that parses and decides the commands of one aggregate type.
pub(crate) trait Decider: Rules {
    /// Whether this is module code, which is replaceable at run time and waits for a JavaScript engine.
    fn is_module(&self) -> bool {
        self.revision().is_some()
    }

    /// The module version that defines this type, if one does.
    fn module_code(&self) -> Option<&Code> {
        None
    }

    /// Records in the module's log why the node refused a value that the module returned.
    fn log_refusal(&self, _failure: &Failure) {}

    /// The error text that is safe to log. A module's text may quote personal data, and logs are never purged.
    fn loggable<'a>(&self, reason: &'a str) -> &'a str {
        match self.is_module() {
            true => "the reason is withheld, because a module's error text may quote personal data",
            false => reason,
        }
    }

    /// Returns a copy of this decider that also runs the type's reactors (additional effects hooks), if there are any.
    fn with_reactors(&self, _types: &TypeRegistry) -> Option<Arc<dyn Decider>> {
        None
    }

    /// Whether the command exists, including effect-only commands.
    fn has_command(&self, name: &str) -> bool;

    /// Parses a command without panicking.
    fn parse_command(&self, name: &str, body: &[u8]) -> Result<AnyCommand, Failure>;

    /// Validates a command as [`Self::decide`] would. Schema rules that depend on the time are checked only if the
    /// command is due to run now.
    fn check_command(&self, _command: &AnyCommand, _is_due: bool) -> Result<(), Failure> {
        Ok(())
    }

    /// Returns a field of `body` that the command would ignore. Modules return `None`, because their engine and their
    /// deployments check that.
    fn unread_field(&self, _name: &str, _body: &[u8], _which: Unread) -> Option<String> {
        None
    }

    /// The command's schema, if it is a module's and may convert values.
    fn converter<'a>(&'a self, _name: &'a str) -> Option<Converter<'a>> {
        None
    }

    /// Compiles the schemas that the commands of clients must fit.
    fn command_schemas(&self) -> Result<CommandSchemas, SchemaError>;

    /// Does the async work that the synchronous [`Self::decide`] cannot do. Call it just before `decide`, with the same
    /// state and context.
    ///
    /// For a module's aggregate, this may run the command handler and save the result in the command for `decide`
    /// to use. If more JavaScript may have to run for the command, returns a permit to use a JavaScript engine.
    fn prepare<'a, 'r: 'a>(
        &'a self,
        _state: &'a DynState,
        _command: &'a mut AnyCommand,
        _context: &'a Context<'a>,
        _revisions: &'r Revisions,
    ) -> BoxFuture<'a, Option<SemaphorePermit<'r>>> {
        Box::pin(std::future::ready(None))
    }

    fn decide(
        &self,
        state: &DynState,
        command: AnyCommand,
        context: &Context<'_>,
    ) -> Result<Decision, Refused>;

    /// Folds a decision's events into the state and collects their effects. The events stay applied even on an error.
    fn apply(&self, state: &mut DynState, decision: Decision, context: &Context<'_>) -> Declared;

    /// Whether [`Self::check_state`] can fail. A module checks its states while it decides.
    fn checks_states(&self) -> bool {
        false
    }

    /// Checks that a command has not made the state violate its schema, or one that JSON cannot hold.
    fn check_state(&self, _before: &DynState, _after: &DynState) -> Result<(), Failure> {
        Ok(())
    }

    /// Runs the type's `erase` function. Returns the effects that it declares, or its reason for refusing.
    fn erase(&self, state: &DynState, context: &Context<'_>)
    -> Result<Declared, Cow<'static, str>>;

    /// Whether the type has an `erase` function. For a Rust type, this calls `erase` and checks for `NOT_ERASABLE`,
    /// which the default implementation returns.
    fn is_erasable(&self, context: &Context<'_>) -> bool {
        let refusal = fold::guarded(|| Ok(self.erase(&self.initial(), context).err()));
        !matches!(refusal, Ok(Some(reason)) if reason == NOT_ERASABLE)
    }

    fn has_unique(&self) -> bool;

    /// See [`UniqueCode::signature`](crate::runtime::unique::UniqueCode::signature).
    fn unique_signature(&self) -> u64;

    /// Computes the unique values of `state`. The aggregate must have at least one event. A panic in the type's
    /// code is returned as an error.
    fn unique_values(&self, state: &DynState, id: &str) -> Result<Values, RuleError>;

    /// Whether the type has a `present` function, which determines what a caller sees of a state.
    fn presents(&self) -> bool;

    /// The schema of what `present` returns.
    fn presented_schema(&self) -> Option<Value>;

    /// Returns the state as `viewer` may see it, or `None` if the type has no `present` function. It does not panic.
    fn present(
        &self,
        state: &DynState,
        viewer: &Viewer<'_>,
    ) -> Result<Option<Box<RawValue>>, Failure>;

    /// Runs this type's `guard` function on a command that one of its aggregates has sent as an effect.
    fn guard(&self, guard: &Guard<'_>) -> Result<(), GuardError>;
}

impl<A: Aggregate> Decider for Native<A> {
    fn with_reactors(&self, types: &TypeRegistry) -> Option<Arc<dyn Decider>> {
        let reactors = types.reactors::<A>()?;
        let mut rules = Self::default();
        rules.reactors = Some(reactors);
        Some(Arc::new(rules))
    }

    fn has_command(&self, name: &str) -> bool {
        variant::variant_names::<A::Command>().is_some_and(|names| names.contains(&name))
    }

    fn parse_command(&self, name: &str, body: &[u8]) -> Result<AnyCommand, Failure> {
        let command: A::Command = fold::guarded(|| Ok(exact::parse_variant(name, body)))
            .map_err(|reason| Failure::new(FailureKind::Internal, reason))?
            .map_err(malformed)?;
        Ok(Box::new(command))
    }

    fn unread_field(&self, name: &str, body: &[u8], which: Unread) -> Option<String> {
        unread::in_body::<A::Command>(Some(name), body, which)
    }

    fn command_schemas(&self) -> Result<CommandSchemas, SchemaError> {
        CommandSchemas::of::<A>()
    }

    fn decide(
        &self,
        state: &DynState,
        command: AnyCommand,
        context: &Context<'_>,
    ) -> Result<Decision, Refused> {
        let decided = A::decide(state.get(), typed_command(command)?, context);
        let events = decided.map_err(|rejection| match rejected(&rejection) {
            Ok(answer) => Refused::Answer(Box::new(answer)),
            Err(error) => Refused::Broken(RuleError::new(error)),
        })?;
        for (index, event) in events.iter().enumerate() {
            self.event_constraints.check(event).map_err(|violation| {
                Refused::Answer(Box::new(Answer::Failed(
                    internal(format!("an event of {} {violation}", A::TYPE))
                        .at(format!("/events/{index}")),
                )))
            })?;
        }
        Ok(Decision {
            events: events.into_iter().map(DynEvent::new).collect(),
            outcome: Box::new(()),
            unique: None,
            checked_effects: Vec::new(),
        })
    }

    fn apply(&self, state: &mut DynState, decision: Decision, context: &Context<'_>) -> Declared {
        let reactors = self.reactors.as_deref().map_or(&[][..], Vec::as_slice);
        let mut effects = Effects::<A>::new(context);
        let state = state.get_mut();
        for event in decision.events.iter().map(DynEvent::get) {
            A::evolve(state, event);
            effects.collect(reactors, state, event);
        }
        effects.finish()
    }

    fn checks_states(&self) -> bool {
        self.state_constraints.restrict_states()
    }

    fn check_state(&self, before: &DynState, after: &DynState) -> Result<(), Failure> {
        let checked = (self.state_constraints).check_change::<A::State>(before.get(), after.get());
        checked.map_err(|violation| {
            internal(format!("the new state of {} {violation}", A::TYPE)).at("/events")
        })
    }

    fn erase(
        &self,
        state: &DynState,
        context: &Context<'_>,
    ) -> Result<Declared, Cow<'static, str>> {
        Ok(Effects::<A>::of_erasure(state.get(), context)?.finish())
    }

    fn guard(&self, guard: &Guard<'_>) -> Result<(), GuardError> {
        A::guard(guard)
    }

    fn has_unique(&self) -> bool {
        !A::UNIQUE.is_empty()
    }

    fn unique_signature(&self) -> u64 {
        let hashes = A::UNIQUE.iter().map(|it| hash_name(it.name.as_bytes()));
        hashes.fold(0, u64::wrapping_add)
    }

    fn unique_values(&self, state: &DynState, id: &str) -> Result<Values, RuleError> {
        fold::guarded_rules(|| values_of(A::UNIQUE, state.get(), id).map_err(RuleError::new))
    }

    fn presents(&self) -> bool {
        self.presenter.is_some()
    }

    fn presented_schema(&self) -> Option<Value> {
        self.presenter.as_ref().map(|it| (it.schema)())
    }

    fn present(
        &self,
        state: &DynState,
        viewer: &Viewer<'_>,
    ) -> Result<Option<Box<RawValue>>, Failure> {
        let Some(presenter) = &self.presenter else {
            return Ok(None);
        };
        let render = || {
            (presenter.render)(state.get::<A::State>(), viewer).map_err(|error| error.to_string())
        };
        fold::guarded(render).map(Some).map_err(|reason| {
            let detail = format!("`present` failed for {}: {reason}", A::TYPE);
            Failure::new(FailureKind::Internal, detail)
        })
    }
}
