//! The aggregate as a pure state machine: the contract between a domain and the runtime.
//!
//! `decide` and `evolve` are synchronous, do no I/O, see the time only through [`Context`], and
//! must be deterministic. The runtime relies on that when it replays a stream.

use std::error::Error;
use std::fmt::Debug;

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::effects::{Effects, Guard, GuardError};
use super::evolution::Upcasters;
use super::metadata::Metadata;
use super::presentation::Presenter;
use super::unique::Unique;

/// A consistency boundary: one stream of events, one state, and the rules for changing it.
///
/// Commands, events and rejections are enums. The runtime takes their names from serde's variant
/// names, so `#[serde(rename_all = "kebab-case")]` on the rejection gives codes such as
/// `insufficient-funds`, and a command variant `OpenAccount { .. }` answers to
/// `POST .../commands/OpenAccount`. Give each command and event variant named fields (or none:
/// `Pay {}`). A client's command must fit its JSON Schema, and have no field that the schema lacks.
///
/// Events and states may hold any serde type that reads back as it was written: `serde_json::Value`, `flatten`,
/// `skip_serializing_if`, tagged and untagged enums. The runtime reads each event back before it stores it, and refuses
/// the command if the result differs, for example because of a `#[serde(skip)]` field. It also refuses an event with a
/// NaN or an infinity.
pub trait Aggregate: Debug + Send + Sync + Sized + 'static {
    /// The name in URLs and in the journal, in `snake_case`. Never change it after a release.
    const TYPE: &'static str;

    /// One sentence for the type's description page.
    const DESCRIPTION: &'static str;

    /// The version of [`Self::State`]. Raise it when [`Self::evolve`] or an upcaster produces a different
    /// state from the same events. Snapshots of another version or another shape are dropped, and the stream
    /// is replayed.
    const STATE_SCHEMA_VERSION: u16 = 1;

    /// Declares the unique values: those that no two aggregates of this type may share. For example:
    /// `&[Unique::one("email", |state, _id| state.email.clone())]`.
    ///
    /// A command that would give such a value to a second aggregate is rejected with `value-taken`. A value is freed
    /// when its holder's state no longer has it, or the holder is erased.
    const UNIQUE: &'static [Unique<Self::State>] = &[];

    /// The aggregate's state. `Default` is the state before the first event.
    type State: Clone + Debug + Default + DeserializeOwned + JsonSchema + Send + Serialize + Sync;

    /// The commands that it accepts, with imperative names: `OpenAccount`.
    type Command: Debug + DeserializeOwned + JsonSchema + Send;

    /// The events that it records, in the past tense: `AccountOpened`.
    type Event: Clone + Debug + DeserializeOwned + JsonSchema + PartialEq + Send + Serialize + Sync;

    /// Why the domain refuses a command. Displayed to the client as the problem's `detail`.
    type Rejection: Error + JsonSchema + PartialEq + Send + Serialize;

    /// Decides which events `command` produces in `state`. An empty list accepts the command without a
    /// change.
    ///
    /// # Errors
    /// A rejection, if the command breaks a business rule. It is a normal reply, not a failure.
    fn decide(
        state: &Self::State,
        command: Self::Command,
        context: &Context<'_>,
    ) -> Result<Vec<Self::Event>, Self::Rejection>;

    /// Folds one event into the state. It must accept every event that `decide` ever produced.
    fn evolve(state: &mut Self::State, event: &Self::Event);

    /// Declares an event's effects: commands for other aggregates, timers and claims. `state` already
    /// includes the event.
    ///
    /// It is called once, when the event is decided, and never on replay. Mark the commands that only
    /// effects and the application's own code may send with `#[schemars(skip)]`: HTTP clients can then
    /// neither see nor send them. A [reply](super::effects::Replies) must be such a command.
    fn effects(_state: &Self::State, _event: &Self::Event, _effects: &mut Effects<'_, Self>) {}

    /// Checks a command that this aggregate has sent as an effect, just before it is delivered. The check may read
    /// the state of any aggregate, so it suits rules that neither the sender nor the target can decide alone. Nothing
    /// is locked between the check and the delivery, so check facts that do not change.
    ///
    /// It is pure like `decide`, and may be called many times for one command. Timers and replies have no guard.
    ///
    /// # Errors
    /// Return [`GuardError::rejected`] to reject the command without running the target's `decide`.
    fn guard(_guard: &Guard<'_>) -> Result<(), GuardError> {
        Ok(())
    }

    /// Decides whether the aggregate may be erased in this state, and declares the erasure's effects. Use them to
    /// release its claims, and to [erase](Effects::erase) the aggregates that belong to it. The default refuses.
    ///
    /// It is pure like `decide`, and is not consulted for an aggregate without events. An erased aggregate takes no
    /// more commands: it gets no replies, its timers are cancelled, and setting a timer here fails the erasure.
    /// Commands that it has already sent are still delivered.
    ///
    /// # Errors
    /// The reason for refusing, which clients get as the `detail` of the problem `erasure-refused`.
    fn erase(_state: &Self::State, _effects: &mut Effects<'_, Self>) -> Result<(), &'static str> {
        Err(crate::format::erasure::NOT_ERASABLE)
    }

    /// The upcasters that convert stored events to their current form: one chain for each event type whose
    /// fields have changed. An event type without a chain is at version 1.
    fn upcasters() -> Upcasters<Self::Event> {
        Upcasters::default()
    }

    /// Recomputes an event for a different prior state: fields that were derived from the state, such as an
    /// amount of interest, are derived again.
    ///
    /// Only what-if queries call this; recorded events never change. `state` is the state before the event,
    /// and may be one that `decide` could never reach. Given the original state, this must return the event
    /// unchanged.
    #[must_use]
    fn reconsider(_state: &Self::State, event: &Self::Event) -> Self::Event {
        event.clone()
    }

    /// What HTTP clients see in place of the state: in fresh reads, `?state=true` and watches. By default they see
    /// all of it. Past states, guards, transactions, views and the typed client always get the real state.
    ///
    /// A panic in the presenter fails only that read.
    fn present() -> Option<Presenter<Self::State>> {
        None
    }

    /// The reasons that clients may give for a fresh read of this aggregate.
    fn justifications() -> Vec<Justification> {
        Vec::new()
    }

    /// The views over this type. They are suggested to clients that request a fresh read without a
    /// justification.
    fn views() -> Vec<&'static str> {
        Vec::new()
    }
}

/// The inputs of `decide` besides the state and the command.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Context<'a> {
    /// The aggregate's id, as in the URL.
    pub aggregate_id: &'a str,
    /// The number of events so far; 0 means that the aggregate does not exist yet.
    pub sequence_number: u64,
    /// The time of the decision. It never decreases within one aggregate.
    pub now: Timestamp,
    /// The sender of the command, if known. It is stored with the events. `decide` may use it; to keep it in
    /// the state, put it into an event.
    pub principal: Option<&'a str>,
    /// When the command happened in the real world, if the client says so. It is not checked and may be later than
    /// `now`, so the domain must validate it. For the command of a cron timer, it is the timer's due time.
    pub occurred_at: Option<Timestamp>,
    /// The command's metadata, which is stored with the events. An effect has that of the event that set it off.
    pub metadata: Metadata<'a>,
}

impl<'a> Context<'a> {
    /// The context of a command without a principal, `occurred_at` or metadata.
    #[doc(hidden)]
    #[must_use]
    pub fn new(aggregate_id: &'a str, sequence_number: u64, now: Timestamp) -> Self {
        Self {
            aggregate_id,
            sequence_number,
            now,
            principal: None,
            occurred_at: None,
            metadata: Metadata::NONE,
        }
    }

    /// Adds what the command's sender has said.
    #[doc(hidden)]
    #[must_use]
    pub fn sent(
        self,
        principal: Option<&'a str>,
        occurred_at: Option<Timestamp>,
        metadata: Metadata<'a>,
    ) -> Self {
        Self {
            principal,
            occurred_at,
            metadata,
            ..self
        }
    }
}

/// A declared reason for a fresh read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Justification {
    /// The value of the `Phalanx-Justification` header.
    pub name: &'static str,
    /// When clients should use it.
    pub description: &'static str,
    /// Maximum reads per second on each node; 0 disables the justification.
    pub rate_limit_per_second: u32,
}
