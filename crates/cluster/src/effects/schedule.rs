//! Scheduled commands. Each is stored until it is due, as a hidden aggregate with one timer and one effect.
//!
//! ```text
//! Schedule -> pending --timer--> sent --reply--> done or rejected
//!                '--Cancel--> cancelled
//! ```
//!
//! All schedules of a target are [in its shard](phalanx_actors::format::schedule_id), where the dispatcher
//! treats them as one source. So their timers fire by due time, and their commands follow in that order.

pub(super) mod authorization;
pub mod listing;

use jiff::Timestamp;
use phalanx_actors::effects::Effects;
use phalanx_actors::evolution::schema_of;
use phalanx_actors::format::effects::{Delivery, JsonCommand};
use phalanx_actors::format::record::{Record, RecordView};
use phalanx_actors::hidden::SCHEDULE_TYPE;
use phalanx_actors::names::ShardId;
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::ports::{Journal, JournalError};
use phalanx_actors::request::Precondition;
use phalanx_actors::{Aggregate, Context};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const TIMER: &str = "due";

/// One scheduled command.
#[derive(Debug)]
pub struct Schedule;

/// The command that a client asked to schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduledCommand {
    #[schemars(with = "String")]
    pub target: StreamName,
    pub command: String,
    /// The command's fields, as JSON text.
    pub body: String,
    #[schemars(with = "String")]
    pub precondition: Precondition,
    pub occurred_at_us: Option<i64>,
    pub when: When,
    pub principal: Option<String>,
}

impl ScheduledCommand {
    /// Whether this is a retry of `earlier`. As for other commands, bodies are compared as JSON, and headers
    /// are ignored.
    fn repeats(&self, earlier: &Self) -> bool {
        let value = |body: &str| serde_json::from_str::<serde_json::Value>(body).ok();
        let is_same_body = self.body == earlier.body
            || value(&self.body).is_some_and(|body| Some(body) == value(&earlier.body));
        (&self.target, &self.command, self.when, &self.principal)
            == (
                &earlier.target,
                &earlier.command,
                earlier.when,
                &earlier.principal,
            )
            && is_same_body
    }
}

/// When a command is due, in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum When {
    /// An absolute time, counted from the Unix epoch.
    At(i64),
    /// A delay, counted from when the command is scheduled.
    After(i64),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleState {
    pub command: Option<ScheduledCommand>,
    pub due_us: i64,
    pub is_sent: bool,
    pub is_cancelled: bool,
    /// The command's `Outcome` as JSON text, once it has one.
    pub outcome: Option<String>,
}

impl ScheduleState {
    pub fn has_ended(&self) -> bool {
        self.is_cancelled || self.outcome.is_some()
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub enum ScheduleCommand {
    Schedule {
        command: ScheduledCommand,
    },
    Cancel {},
    Send {},
    Finish {
        outcome: String,
    },
    /// Schedules a command whose sender's permission is checked again when it is due.
    ScheduleWithAuthority {
        command: ScheduledCommand,
        authority: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ScheduleEvent {
    Scheduled {
        command: ScheduledCommand,
        due_us: i64,
    },
    Cancelled {},
    Sent {},
    Finished {
        outcome: String,
    },
    /// Stored in the same record as `Scheduled`. It is left out of the state, so that the state's stored format
    /// does not change.
    AuthorityRecorded {
        authority: String,
    },
}

#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum ScheduleRejection {
    #[error("the Idempotency-Key was used for another command, body or time")]
    KeyReused {},
    #[error("the command has been sent or cancelled")]
    NotPending {},
}

impl Aggregate for Schedule {
    const TYPE: &'static str = SCHEDULE_TYPE;
    const DESCRIPTION: &'static str = "A command that is scheduled to run later.";

    type State = ScheduleState;
    type Command = ScheduleCommand;
    type Event = ScheduleEvent;
    type Rejection = ScheduleRejection;

    fn decide(
        state: &ScheduleState,
        command: ScheduleCommand,
        context: &Context<'_>,
    ) -> Result<Vec<ScheduleEvent>, ScheduleRejection> {
        let is_pending = state.command.is_some() && !state.is_sent && !state.is_cancelled;
        let event = match (command, &state.command) {
            (ScheduleCommand::Schedule { command }, None) => {
                let due_us = match command.when {
                    When::At(time_us) => time_us,
                    When::After(delay_us) => context.now.as_microsecond().saturating_add(delay_us),
                };
                ScheduleEvent::Scheduled { command, due_us }
            }
            (ScheduleCommand::Schedule { command }, Some(earlier)) if command.repeats(earlier) => {
                return Ok(Vec::new());
            }
            (ScheduleCommand::Schedule { .. }, Some(_)) => {
                return Err(ScheduleRejection::KeyReused {});
            }
            (ScheduleCommand::ScheduleWithAuthority { command, authority }, earlier) => {
                let mut events =
                    Self::decide(state, ScheduleCommand::Schedule { command }, context)?;
                if earlier.is_none() {
                    events.push(ScheduleEvent::AuthorityRecorded { authority });
                }
                return Ok(events);
            }
            (ScheduleCommand::Cancel {}, _) if is_pending => ScheduleEvent::Cancelled {},
            (ScheduleCommand::Send {}, _) if is_pending => ScheduleEvent::Sent {},
            (ScheduleCommand::Cancel {} | ScheduleCommand::Send {}, _) => {
                return Err(ScheduleRejection::NotPending {});
            }
            (ScheduleCommand::Finish { outcome }, _) => ScheduleEvent::Finished { outcome },
        };
        Ok(vec![event])
    }

    fn evolve(state: &mut ScheduleState, event: &ScheduleEvent) {
        match event {
            ScheduleEvent::Scheduled { command, due_us } => {
                state.command = Some(command.clone());
                state.due_us = *due_us;
            }
            ScheduleEvent::Cancelled {} => state.is_cancelled = true,
            ScheduleEvent::Sent {} => state.is_sent = true,
            ScheduleEvent::Finished { outcome } => state.outcome = Some(outcome.clone()),
            ScheduleEvent::AuthorityRecorded { .. } => {}
        }
    }

    fn effects(state: &ScheduleState, event: &ScheduleEvent, effects: &mut Effects<'_, Self>) {
        match (event, &state.command) {
            (ScheduleEvent::Scheduled { due_us, .. }, _) => {
                let due = Timestamp::from_microsecond(*due_us).unwrap_or(Timestamp::MAX);
                effects.timer(TIMER, due, ScheduleCommand::Send {});
            }
            (ScheduleEvent::Cancelled {}, _) => effects.cancel(TIMER),
            (ScheduleEvent::Sent {}, Some(scheduled)) => {
                let command = JsonCommand {
                    name: scheduled.command.clone(),
                    body: scheduled.body.clone(),
                };
                let delivery = Delivery {
                    precondition: scheduled.precondition,
                    occurred_at_us: scheduled.occurred_at_us,
                    ..Delivery::new(scheduled.target.clone(), command)
                };
                let outcome = String::new();
                let finish = ScheduleCommand::Finish { outcome };
                effects.send_raw(delivery).either_with(&finish, "outcome");
            }
            (
                ScheduleEvent::Sent {}
                | ScheduleEvent::Finished { .. }
                | ScheduleEvent::AuthorityRecorded { .. },
                _,
            ) => {}
        }
    }

    /// Allows erasure without further effects. A schedule is erased when its target is purged.
    fn erase(_: &ScheduleState, _: &mut Effects<'_, Self>) -> Result<(), &'static str> {
        Ok(())
    }
}

/// Reads a schedule's target and command from its first event. `None` if that event is missing, unreadable or erased.
pub fn command_of(
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
) -> Result<Option<(StreamName, JsonCommand)>, JournalError> {
    let records = journal.read_stream(shard, stream, 1, 1)?;
    Ok(records.first().and_then(|record| {
        let ScheduleEvent::Scheduled { command, .. } = event_at(record, 0)? else {
            return None;
        };
        let (name, body) = (command.command, command.body);
        Some((command.target, JsonCommand { name, body }))
    }))
}

/// The record's event at `index`; `None` if missing, unreadable or erased.
fn event_at(record: &Record, index: usize) -> Option<ScheduleEvent> {
    let view = RecordView::open(&record.bytes).ok()?;
    let events = schema_of::<Schedule>().decode_all(&view).ok()?;
    events.get(index)?.events().first().cloned()
}
