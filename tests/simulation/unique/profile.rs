//! An aggregate whose state is a list of unique names.

use phalanx_actors::prelude::*;
use phalanx_actors::runtime::types::TypeRegistry;

use super::PRIVATE_NAMES;
use crate::effects::alarm::Rejection;

pub(super) const TYPE: &str = "profile";

/// Registers the type with one version of its unique functions.
pub(crate) type Build = fn(&mut TypeRegistry);

pub(crate) const ORIGINAL: Build = register::<0>;
pub(super) const ADDED: Build = register::<1>;
pub(super) const RENAMED: Build = register::<2>;
/// Triggers no backfill pass, because all simulated binaries share one build id.
pub(super) const CHANGED_UNNOTICED: Build = register::<3>;

const FUNCTIONS: [&[Unique<State>]; 4] = [
    &[Unique::many("name", names)],
    &[Unique::many("name", names), Unique::many("handle", handles)],
    &[Unique::many("handle", handles)],
    &[Unique::many("name", handles)],
];

fn register<const BUILD: usize>(types: &mut TypeRegistry) {
    types.register::<Profile<BUILD>>().unwrap();
}

#[derive(Debug)]
struct Profile<const BUILD: usize>;

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct State {
    names: Vec<String>,
}

/// Both the command and the event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) enum Step {
    Rename { names: Vec<String> },
}

fn names(state: &State, id: &str) -> Vec<String> {
    let scope = std::env::var_os(PRIVATE_NAMES).map_or("", |_| id);
    state
        .names
        .iter()
        .map(|it| format!("{scope}{it}"))
        .collect()
}

fn handles(state: &State, id: &str) -> Vec<String> {
    names(state, id).iter().map(|it| format!("@{it}")).collect()
}

impl<const BUILD: usize> Aggregate for Profile<BUILD> {
    const TYPE: &'static str = TYPE;
    const DESCRIPTION: &'static str = "Has names that no other profile has.";
    const UNIQUE: &'static [Unique<State>] = FUNCTIONS[BUILD];

    type State = State;
    type Command = Step;
    type Event = Step;
    type Rejection = Rejection;

    fn decide(_: &State, step: Step, _: &Context<'_>) -> Result<Vec<Step>, Rejection> {
        Ok(vec![step])
    }

    fn evolve(state: &mut State, Step::Rename { names }: &Step) {
        state.names.clone_from(names);
    }

    fn erase(_: &State, _: &mut Effects<'_, Self>) -> Result<(), &'static str> {
        Ok(())
    }
}
