//! Effects: commands for other aggregates, transactions, timers, unique claims, calls to the outside, and erasures.
//!
//! [`Aggregate::effects`] declares an event's effects. They are stored in the same record as the event and
//! delivered after its commit, each with exactly one outcome. Replay, rebuilds, dry runs and what-if queries never
//! call `Aggregate::effects`.

#[doc(hidden)]
pub mod calls;
#[doc(hidden)]
pub mod claims;
mod cron;
mod erasure;
#[doc(hidden)]
pub mod guard;
pub(crate) mod transactions;

use std::fmt;
use std::marker::PhantomData;
use std::ops::Range;
use std::sync::Arc;

use jiff::Timestamp;
use serde::Serialize;

#[doc(inline)]
pub use self::calls::{
    Attempt, Call, CallError, CallReplies, MAX_CALL_OUTPUT_BYTES, parse_retry_after,
};
use self::claims::{Claim, ClaimCommand};
pub use self::guard::{Guard, GuardError};
use super::aggregate::{Aggregate, Context};
use super::constraints::{Constraints, Violation};
use super::evolution::is_in_schema;
use super::names::{InvalidId, StreamName};
use super::per_type;
use crate::format::effects::{Action, Delivery, Fill, JsonCommand, Reply, StoredEffect, Timer};
use crate::format::finite;
use crate::format::variant::{self, exact, skipped};
use crate::hidden;

/// The maximum length of a timer's name, in bytes.
pub const MAX_TIMER_NAME_BYTES: usize = 200;

/// The due times that were probably meant in another unit, or as a delay: those in 1970. 0 means "at once".
const DOUBTFUL_DUE_US: Range<i64> = 1..31_000_000_000_000;

/// In 2001. A test's clock starts in 1970, where small times are right.
const REAL_CLOCK_FROM_S: i64 = 1_000_000_000;

/// Collects the effects of the events of one command.
///
/// An invalid effect, such as one with a bad id, fails the whole command: nothing is stored, and the error
/// response names the cause.
pub struct Effects<'a, A> {
    aggregate_id: &'a str,
    now: Timestamp,
    first_sequence: u64,
    /// The index, among the command's events, of the one whose effects are being collected.
    event: u32,
    /// The name of the reactor whose hook is running; `None` while the aggregate's own hook runs.
    reactor: Option<&'static str>,
    list: Vec<StoredEffect>,
    error: Option<(u32, EffectError)>,
    _aggregate: PhantomData<fn() -> A>,
}

impl<A> fmt::Debug for Effects<'_, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(&self.list).finish()
    }
}

/// Why an effect cannot be stored.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EffectError {
    #[error("the id of the target `{target_type}` is invalid: {InvalidId}")]
    Id { target_type: &'static str },
    #[error("the name of a timer must have 1 to {MAX_TIMER_NAME_BYTES} bytes")]
    TimerName,
    #[error(
        "`erase` sets a timer, but the timers of an erased aggregate never fire; remove the timer"
    )]
    TimerAfterErasure,
    #[error(
        "the timer `{0}` is set to a time in 1970, so it is due at once; check its unit, and add a delay to `effects.now()`"
    )]
    DoubtfulTime(String),
    #[error("a command for `{0}` {1}")]
    Violation(&'static str, Violation),
    #[error("the reply `{command}` has no field `{field}` that can receive the effect's outcome")]
    ReplyField { command: String, field: String },
    #[error("the cron timer `{expression}` is invalid: {source}")]
    Cron {
        expression: String,
        source: cron::InvalidCron,
    },
    #[error("a command for `{target_type}` cannot be written as JSON and read back: {reason}")]
    Command {
        target_type: &'static str,
        reason: String,
    },
    #[error(
        "`{0}` is a reply, but any client could send it too; mark it with #[schemars(skip)], or call \
         `.public_replies()` on the effect before you name its replies"
    )]
    PublicReply(String),
    #[error("the target type `{0}` is not registered on this node")]
    UnknownTarget(String),
    #[error("the call `{name}`: {reason}")]
    Call { name: &'static str, reason: String },
    #[error(
        "the call `{0}` has no handler on this node; add one with `NodeBuilder::call`, or to a module's `calls`"
    )]
    UnknownCall(String),
    #[error("the transaction `{name}`: {reason}")]
    Transaction { name: String, reason: String },
    #[error("the command has {count} effects; effects.max_per_command allows {limit}")]
    TooMany { count: usize, limit: usize },
    #[error("{0}")]
    Module(String),
    /// A module's hook is temporarily unavailable.
    #[error("{0}")]
    Unavailable(String),
}

impl<'a, A: Aggregate> Effects<'a, A> {
    /// The id of the aggregate that recorded the event.
    #[must_use]
    pub fn aggregate_id(&self) -> &'a str {
        self.aggregate_id
    }

    /// The time of the event.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// The sequence number of the event.
    #[must_use]
    pub fn sequence_number(&self) -> u64 {
        self.first_sequence + u64::from(self.event)
    }

    /// Sends a command to the aggregate of type `T` with this id.
    ///
    /// Commands from one aggregate to one target arrive in order. Delivery is retried until the target
    /// accepts or rejects; a timeout is never a rejection.
    pub fn send<T: Aggregate>(&mut self, id: &str, command: T::Command) -> Replies<'_, 'a, A>
    where
        T::Command: Serialize,
    {
        self.deliver(valid_delivery::<T>(id, &command))
    }

    /// Sends this aggregate a command at `at`. If the shard has no leader then, the command is sent as soon as it has
    /// one. Replaces a pending timer of the same name.
    pub fn timer(&mut self, name: &str, at: Timestamp, command: A::Command)
    where
        A::Command: Serialize,
    {
        let delivery = self.timer_name(name).and_then(|name| {
            let due_us = due_us(at);
            Ok(Delivery {
                timer: Some(Timer { name, due_us }),
                ..valid_delivery::<A>(self.aggregate_id, &command)?
            })
        });
        self.deliver(delivery);
    }

    /// Cancels the timer of this name, if it is pending. The timer cannot fire once the current event is stored.
    pub fn cancel(&mut self, name: &str) {
        let name = self.timer_name(name);
        self.push(name.map(Action::Cancel));
    }

    /// Claims `value` in `namespace` for this aggregate. The claim succeeds if the value is free or this aggregate
    /// already holds it. Otherwise it is rejected with the code `value-taken`.
    ///
    /// Values are compared byte for byte, so normalise them first, for example to lower case.
    pub fn claim(&mut self, namespace: &str, value: &str) -> Replies<'_, 'a, A> {
        let owner = self.owner();
        self.send::<Claim>(&claims::id(namespace, value), ClaimCommand::Claim { owner })
    }

    /// Frees a value that this aggregate has claimed. It does nothing to another aggregate's claim.
    pub fn release(&mut self, namespace: &str, value: &str) {
        let owner = self.owner();
        let id = claims::id(namespace, value);
        self.send::<Claim>(&id, ClaimCommand::Release { owner });
    }

    /// Delivers a command whose type is only known at run time.
    #[doc(hidden)]
    pub fn send_raw(&mut self, delivery: Delivery) -> Replies<'_, 'a, A> {
        self.deliver(Ok(delivery))
    }

    fn deliver(&mut self, delivery: Result<Delivery, EffectError>) -> Replies<'_, 'a, A> {
        // The runtime's own types set timers to the times that clients ask for.
        let doubts = self.now.as_second() >= REAL_CLOCK_FROM_S && !hidden::is_hidden(A::TYPE);
        self.push(delivery.and_then(|delivery| match &delivery.timer {
            Some(timer) if doubts && DOUBTFUL_DUE_US.contains(&timer.due_us) => {
                Err(EffectError::DoubtfulTime(timer.name.clone()))
            }
            _ => Ok(Action::Deliver(Box::new(delivery))),
        }));
        Replies {
            effects: self,
            are_public: false,
        }
    }

    fn push(&mut self, action: Result<Action, EffectError>) {
        let event = self.event;
        match action {
            Ok(action) => self.list.push(StoredEffect { event, action }),
            Err(error) => self.fail(error),
        }
    }

    fn fail(&mut self, error: EffectError) {
        self.error.get_or_insert((self.event, error));
    }

    fn owner(&self) -> String {
        format!("{}/{}", A::TYPE, self.aggregate_id)
    }

    /// Validates a timer's name. If a reactor sets the timer, prefixes the name with the reactor's, so that it cannot
    /// collide with the aggregate's own timers.
    fn timer_name(&self, name: &str) -> Result<String, EffectError> {
        if !(1..=MAX_TIMER_NAME_BYTES).contains(&name.len()) {
            return Err(EffectError::TimerName);
        }
        Ok(match self.reactor {
            Some(reactor) => format!("{reactor}:{name}"),
            None => name.to_owned(),
        })
    }

    /// An empty collector for the command decided in `context`.
    #[doc(hidden)]
    pub fn new(context: &Context<'a>) -> Self {
        Self {
            aggregate_id: context.aggregate_id,
            now: context.now,
            first_sequence: context.sequence_number + 1,
            event: 0,
            reactor: None,
            list: Vec::new(),
            error: None,
            _aggregate: PhantomData,
        }
    }

    /// Runs the effects hooks for the next event. The event has already been applied to `state`.
    #[doc(hidden)]
    pub fn collect(&mut self, reactors: &[Reactor<A>], state: &A::State, event: &A::Event) {
        self.reactor = None;
        A::effects(state, event, self);
        for reactor in reactors {
            self.reactor = Some(reactor.name);
            (reactor.hook)(state, event, self);
        }
        self.event += 1;
    }

    /// All effects, or the first error with its event's index.
    #[doc(hidden)]
    pub fn finish(self) -> Result<Vec<StoredEffect>, (u32, EffectError)> {
        self.error.map_or(Ok(self.list), Err)
    }
}

/// Declares the reply commands that this aggregate receives when a sent command has an outcome.
///
/// A reply must be marked with `#[schemars(skip)]`, so that no client can fake the outcome. A rejection without a reply
/// is listed for an operator, unless you call [`ignore_rejection`](Self::ignore_rejection).
#[derive(Debug)]
pub struct Replies<'e, 'a, A> {
    effects: &'e mut Effects<'a, A>,
    are_public: bool,
}

impl<A: Aggregate> Replies<'_, '_, A> {
    /// Says that a rejection is normal, and needs neither a reply nor an operator.
    pub fn ignore_rejection(self) -> Self {
        self.set(Ok(Reply::none()), |delivery| &mut delivery.rejected)
    }

    fn set(
        self,
        reply: Result<Reply, EffectError>,
        slot: fn(&mut Delivery) -> &mut Option<Reply>,
    ) -> Self {
        let reply =
            reply.and_then(
                |it| match !self.are_public && is_public::<A>(&it.command.name) {
                    true => Err(EffectError::PublicReply(it.command.name)),
                    false => Ok(it),
                },
            );
        match (
            reply,
            self.effects.list.last_mut().map(|last| &mut last.action),
        ) {
            (Err(error), _) => self.effects.fail(error),
            (Ok(reply), Some(Action::Deliver(delivery))) => *slot(delivery) = Some(reply),
            // The effect that this reply belongs to was invalid, so the command already fails.
            (Ok(_), _) => {}
        }
        self
    }
}

impl<A: Aggregate> Replies<'_, '_, A>
where
    A::Command: Serialize,
{
    /// Allows the replies that follow to be commands that clients may send too.
    #[must_use]
    pub fn public_replies(mut self) -> Self {
        self.are_public = true;
        self
    }

    /// Sets the reply for when the target accepts.
    pub fn done(self, command: A::Command) -> Self {
        self.reply(&command, Fill::Nothing, |delivery| &mut delivery.done)
    }

    /// Sets the reply for when the target rejects.
    pub fn rejected(self, command: A::Command) -> Self {
        self.reply(&command, Fill::Nothing, |delivery| &mut delivery.rejected)
    }

    /// As [`rejected`](Self::rejected), with the rejection's code, such as `insufficient-funds`, in the
    /// command's string field `field`.
    pub fn rejected_with(self, command: A::Command, field: &str) -> Self {
        let fill = Fill::Code(field.to_owned());
        self.reply(&command, fill, |delivery| &mut delivery.rejected)
    }

    /// Sets one reply for both acceptance and rejection. `field` receives the outcome as JSON text.
    #[doc(hidden)]
    pub fn either_with(self, command: &A::Command, field: &str) {
        let fill = Fill::Outcome(field.to_owned());
        self.reply(command, fill.clone(), |delivery| &mut delivery.done)
            .reply(command, fill, |delivery| &mut delivery.rejected);
    }

    fn reply(
        self,
        command: &A::Command,
        fill: Fill,
        slot: fn(&mut Delivery) -> &mut Option<Reply>,
    ) -> Self {
        let json = match fill {
            Fill::Nothing => check_schema::<A>(command).and_then(|()| json_command::<A>(command)),
            // The field that is filled in holds a placeholder, which need not fit the schema.
            _ => json_command::<A>(command),
        };
        let reply = json.and_then(|command| checked::<A>(command, fill));
        self.set(reply, slot)
    }
}

/// Whether clients may send `A` the command of this name.
fn is_public<A: Aggregate>(command: &str) -> bool {
    struct PublicCommands(Vec<&'static str>);
    let PublicCommands(names) = per_type::cached::<A, _>(|| {
        let all = variant::variant_names::<A::Command>().unwrap_or_default();
        let public = all.iter().filter(|name| is_in_schema::<A::Command>(name));
        PublicCommands(public.copied().collect())
    });
    // Clients cannot reach the runtime's own types.
    !hidden::is_hidden(A::TYPE) && names.contains(&command)
}

type Hook<A> =
    dyn Fn(&<A as Aggregate>::State, &<A as Aggregate>::Event, &mut Effects<'_, A>) + Send + Sync;

/// An effects hook that is attached to an aggregate type from outside.
#[doc(hidden)]
pub struct Reactor<A: Aggregate> {
    pub name: &'static str,
    pub hook: Arc<Hook<A>>,
}

impl<A: Aggregate> Clone for Reactor<A> {
    fn clone(&self) -> Self {
        Self {
            name: self.name,
            hook: Arc::clone(&self.hook),
        }
    }
}

#[doc(hidden)]
pub fn delivery<T: Aggregate>(id: &str, command: &T::Command) -> Result<Delivery, EffectError>
where
    T::Command: Serialize,
{
    Ok(Delivery::new(
        target(T::TYPE, id)?,
        json_command::<T>(command)?,
    ))
}

/// A [`delivery`] whose command fits its schema. Nothing checks that once the effect is stored.
fn valid_delivery<T: Aggregate>(id: &str, command: &T::Command) -> Result<Delivery, EffectError>
where
    T::Command: Serialize,
{
    check_schema::<T>(command)?;
    delivery::<T>(id, command)
}

fn check_schema<T: Aggregate>(command: &T::Command) -> Result<(), EffectError>
where
    T::Command: Serialize,
{
    let checked = Constraints::of::<T::Command>().check(command);
    checked.map_err(|violation| EffectError::Violation(T::TYPE, violation))
}

fn target(target_type: &'static str, id: &str) -> Result<StreamName, EffectError> {
    StreamName::new(target_type, id).map_err(|_| EffectError::Id { target_type })
}

/// Rounds up, so that a timer never fires early.
fn due_us(at: Timestamp) -> i64 {
    at.as_microsecond() + i64::from(at.subsec_nanosecond() % 1000 > 0)
}

/// Serializes a command for storage, and checks that it reads back whole.
pub(crate) fn json_command<T: Aggregate>(command: &T::Command) -> Result<JsonCommand, EffectError>
where
    T::Command: Serialize,
{
    let name = variant::variant_name(command)
        .ok_or_else(|| unreadable::<T>("the command is not an enum"))?;
    finite::check(command).map_err(unreadable::<T>)?;
    let body = variant::variant_fields(command, name).map_err(unreadable::<T>)?;
    let json = JsonCommand {
        name: name.to_owned(),
        body: body.get().to_owned(),
    };
    skipped::check_copy(command, &parse::<T>(&json)?).map_err(unreadable::<T>)?;
    Ok(json)
}

/// Builds the reply, checking that it parses once its field is filled in.
fn checked<A: Aggregate>(command: JsonCommand, fill: Fill) -> Result<Reply, EffectError> {
    let reply = Reply { command, fill };
    if let Fill::Code(field) | Fill::Outcome(field) = &reply.fill {
        let shown = |value| parse::<A>(&reply.filled(value)).map(|parsed| format!("{parsed:?}"));
        if shown("a")? == shown("b")? {
            return Err(EffectError::ReplyField {
                command: reply.command.name.clone(),
                field: field.clone(),
            });
        }
    }
    Ok(reply)
}

#[doc(hidden)]
pub fn parse<T: Aggregate>(command: &JsonCommand) -> Result<T::Command, EffectError> {
    exact::parse_variant(&command.name, command.body.as_bytes())
        .map_err(|mismatch| unreadable::<T>(format!("`{}`: {}", command.name, mismatch.detail)))
}

fn unreadable<T: Aggregate>(reason: impl ToString) -> EffectError {
    EffectError::Command {
        target_type: T::TYPE,
        reason: reason.to_string(),
    }
}
