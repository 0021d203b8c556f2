//! An aggregate whose state is a list of unique names.

use phalanx_actors::prelude::*;

use super::PRIVATE_NAMES;
use crate::effects::alarm::Rejection;

#[derive(Debug)]
pub(crate) struct Profile;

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

impl Aggregate for Profile {
    const TYPE: &'static str = "profile";
    const DESCRIPTION: &'static str = "Has names that no other profile has.";
    const UNIQUE: &'static [Unique<State>] = &[Unique::many("name", names)];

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
