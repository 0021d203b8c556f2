//! What an actor needs of an aggregate type's code, besides the [`Rules`] of replay.

use std::borrow::Cow;

use super::erased::malformed;
use super::{CommandSchemas, SchemaError, TypeRegistry};
use crate::api::aggregate::{Aggregate, Context};
use crate::api::effects::{EffectError, Effects, Guard, GuardError};
use crate::api::request::{Answer, Failure, FailureKind};
use crate::api::transaction::members::rejected;
use crate::format::effects::StoredEffect;
use crate::format::variant;
use crate::replay::fold;
use crate::replay::rules::{Native, RuleError, Rules};

/// The effects that a hook has declared, or the index of the first event with a mistake, and the mistake.
pub(crate) type Declared = Result<Vec<StoredEffect>, (u32, EffectError)>;

/// Why a command has no events.
pub(crate) enum Refused {
    /// A rejection, or a failure that leaves the state intact.
    Answer(Box<Answer>),
    /// The aggregate must be quarantined.
    Broken(RuleError),
}

/// The commands of one aggregate type.
pub(crate) trait Decider: Rules {
    type Command: Send + 'static;

    /// The events of an accepted command. It may also hold their state and effects, so that [`Self::apply`]
    /// has nothing left to compute.
    type Decision: AsMut<[Self::Event]>;

    /// Whether its code can change while the node runs, and its calls wait for an engine.
    const IS_MODULE: bool = false;

    /// The code with which an actor is activated.
    fn resolve(&self, types: &TypeRegistry) -> Self;

    /// Whether another version of the code has been deployed.
    fn is_outdated(&self, _types: &TypeRegistry) -> bool {
        false
    }

    /// Whether there is such a command, also among those that only effects may send.
    fn has_command(&self, name: &str) -> bool;

    /// It does not panic.
    fn parse_command(&self, name: &str, body: &[u8]) -> Result<Self::Command, Failure>;

    /// Makes those checks of a command's form that [`Self::decide`] would make.
    fn check_command(&self, _command: &Self::Command) -> Result<(), Failure> {
        Ok(())
    }

    /// Compiles the schemas that the commands of clients must fit.
    fn command_schemas(&self) -> Result<CommandSchemas, SchemaError>;

    fn decide(
        &self,
        state: &Self::State,
        command: Self::Command,
        context: &Context<'_>,
    ) -> Result<Self::Decision, Refused>;

    /// Folds a decision's events and collects their effects. The events are in the state even on an error.
    fn apply(
        &self,
        state: &mut Self::State,
        decision: Self::Decision,
        context: &Context<'_>,
    ) -> Declared;

    /// What the aggregate's erasure sets off, or why it must stay.
    fn erase(
        &self,
        state: &Self::State,
        context: &Context<'_>,
    ) -> Result<Declared, Cow<'static, str>>;

    /// Checks a command that an aggregate of this type has sent.
    fn guard(&self, guard: &Guard<'_>) -> Result<(), GuardError>;
}

impl<A: Aggregate> Decider for Native<A> {
    type Command = A::Command;
    type Decision = Vec<A::Event>;

    fn resolve(&self, types: &TypeRegistry) -> Self {
        let mut resolved = self.clone();
        resolved.reactors = types.reactors::<A>();
        resolved
    }

    fn has_command(&self, name: &str) -> bool {
        variant::variant_names::<A::Command>().is_some_and(|names| names.contains(&name))
    }

    fn parse_command(&self, name: &str, body: &[u8]) -> Result<A::Command, Failure> {
        fold::guarded(|| Ok(variant::parse_variant(name, body)))
            .map_err(|reason| Failure::new(FailureKind::Internal, reason))?
            .map_err(malformed)
    }

    fn command_schemas(&self) -> Result<CommandSchemas, SchemaError> {
        CommandSchemas::of::<A>()
    }

    fn decide(
        &self,
        state: &A::State,
        command: A::Command,
        context: &Context<'_>,
    ) -> Result<Vec<A::Event>, Refused> {
        A::decide(state, command, context).map_err(|rejection| match rejected(&rejection) {
            Ok(answer) => Refused::Answer(Box::new(answer)),
            Err(error) => Refused::Broken(RuleError::new(error)),
        })
    }

    fn apply(
        &self,
        state: &mut A::State,
        events: Vec<A::Event>,
        context: &Context<'_>,
    ) -> Declared {
        let reactors = self.reactors.as_deref().map_or(&[][..], Vec::as_slice);
        let mut effects = Effects::<A>::new(context);
        for event in &events {
            A::evolve(state, event);
            effects.collect(reactors, state, event);
        }
        effects.finish()
    }

    fn erase(
        &self,
        state: &A::State,
        context: &Context<'_>,
    ) -> Result<Declared, Cow<'static, str>> {
        Ok(Effects::<A>::of_erasure(state, context)?.finish())
    }

    fn guard(&self, guard: &Guard<'_>) -> Result<(), GuardError> {
        A::guard(guard)
    }
}
