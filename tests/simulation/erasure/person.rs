//! An aggregate that can always be erased. Its texts reach events, snapshots, timers and the bodies of effects.

use phalanx_actors::prelude::*;

use crate::effects::alarm::Rejection;

#[derive(Debug)]
pub(crate) struct Person;

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct State {
    texts: Vec<String>,
    dependant: Option<String>,
}

/// Both the commands and the events.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) enum Step {
    Write {
        text: String,
    },
    /// Names the person to whom an erasure cascades.
    Adopt {
        dependant: String,
    },
    /// Sets a timer that writes the text.
    Remind {
        text: String,
        due_us: i64,
    },
    /// Sends `Hear`, and gets `Reply`.
    Tell {
        to: String,
        text: String,
    },
    /// The event omits the text, because it would outlast the sender's erasure.
    Hear {
        text: String,
    },
    Reply {
        is_done: bool,
    },
}

impl Aggregate for Person {
    const TYPE: &'static str = "person";
    const DESCRIPTION: &'static str = "Keeps texts until it is erased.";

    type State = State;
    type Command = Step;
    type Event = Step;
    type Rejection = Rejection;

    fn decide(_: &State, mut step: Step, _: &Context<'_>) -> Result<Vec<Step>, Rejection> {
        if let Step::Hear { text } = &mut step {
            text.clear();
        }
        Ok(vec![step])
    }

    fn evolve(state: &mut State, step: &Step) {
        match step {
            Step::Write { text } => state.texts.push(text.clone()),
            Step::Adopt { dependant } => state.dependant = Some(dependant.clone()),
            Step::Remind { .. } | Step::Tell { .. } | Step::Hear { .. } | Step::Reply { .. } => {}
        }
    }

    fn effects(_: &State, step: &Step, effects: &mut Effects<'_, Self>) {
        match step.clone() {
            Step::Remind { text, due_us } => {
                let due = Timestamp::from_microsecond(due_us).unwrap();
                effects.timer("reminder", due, Step::Write { text });
            }
            Step::Tell { to, text } => {
                effects
                    .send::<Self>(&to, Step::Hear { text })
                    .public_replies()
                    .done(Step::Reply { is_done: true })
                    .rejected(Step::Reply { is_done: false });
            }
            Step::Write { .. } | Step::Adopt { .. } | Step::Hear { .. } | Step::Reply { .. } => {}
        }
    }

    fn erase(state: &State, effects: &mut Effects<'_, Self>) -> Result<(), &'static str> {
        if let Some(dependant) = &state.dependant {
            effects.erase::<Self>(dependant);
        }
        Ok(())
    }
}
