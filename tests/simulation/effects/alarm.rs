//! An aggregate that records every timer and every command that reaches it. It rejects nothing, so its
//! events show exactly what was delivered.

use phalanx_actors::prelude::*;

#[derive(Debug)]
pub(crate) struct Alarm;

/// Both the commands and the events.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) enum Step {
    Set {
        name: String,
        due_us: i64,
    },
    Cancel {
        name: String,
    },
    /// Sent by a timer. `set_by` is the sequence number of the event that set it.
    Ring {
        name: String,
        set_by: u64,
    },
    /// Sends a few notes to another alarm.
    Notify {
        to: String,
    },
    Note {},
    /// The command of the schedule with this id.
    Book {
        schedule: String,
    },
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
#[expect(dead_code, reason = "nothing is rejected")]
pub(crate) enum Rejection {
    #[error("never")]
    Never,
}

impl Aggregate for Alarm {
    const TYPE: &'static str = "alarm";
    const DESCRIPTION: &'static str = "Records its timers and notes.";

    type State = ();
    type Command = Step;
    type Event = Step;
    type Rejection = Rejection;

    fn decide((): &(), step: Step, _: &Context<'_>) -> Result<Vec<Step>, Rejection> {
        Ok(vec![step])
    }

    fn evolve((): &mut (), _: &Step) {}

    fn effects((): &(), step: &Step, effects: &mut Effects<'_, Self>) {
        match step {
            Step::Set { name, due_us } => {
                let ring = Step::Ring {
                    name: name.clone(),
                    set_by: effects.sequence_number(),
                };
                effects.timer(name, Timestamp::from_microsecond(*due_us).unwrap(), ring);
            }
            Step::Cancel { name } => effects.cancel(name),
            Step::Notify { to } => {
                for _ in 0..3 {
                    effects.send::<Self>(to, Step::Note {});
                }
            }
            Step::Ring { .. } | Step::Note {} | Step::Book { .. } => {}
        }
    }
}
