//! Runs several aggregates in memory, with their commands, transactions, timers, claims, calls and erasures.
//!
//! Effects are delivered one at a time in the order in which they were decided, through the same JSON
//! form as on a node. That is one of the orders that a cluster may choose.

#![expect(clippy::panic, reason = "a test kit reports by panicking")]

mod erasure;
mod transaction;
mod unique;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::value::RawValue;

pub use self::transaction::TransactionError;
use self::transaction::{AnyCopy, Deliver, WorkingCopy};
pub use self::unique::CommandError;
use self::unique::NamedValue;
use super::{Given, given, later};
use crate::api::aggregate::Aggregate;
use crate::api::effects::calls::{Call, CallError, Returned};
use crate::api::effects::claims::Claim;
use crate::api::effects::guard::{Guard, GuardError, States, Stop, applies_to};
use crate::api::effects::{self, Effects, Reactor};
use crate::api::names::StreamName;
use crate::api::unique::VALUE_TAKEN;
use crate::format::effects::{Action, Delivery, JsonCommand, starts_chain};
use crate::format::erasure::{ERASE_COMMAND, ERASED_CODE};
use crate::format::variant;

/// The default of `effects.max_depth`.
const MAX_DEPTH: u32 = 100;
/// A branching loop would exhaust memory long before reaching `MAX_DEPTH`.
const MAX_QUEUED: usize = 100_000;
/// Attempts after which a call counts as permanently failing.
const MAX_ATTEMPTS: u32 = 100;

/// Starts a test of several aggregates, at the Unix epoch. Claims are built in.
///
/// ```
/// # mod booking { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/booking.rs")); }
/// # use {booking::*, phalanx_actors::prelude::*};
/// let mut world = testkit::world().aggregate::<Booking>().aggregate::<Seat>();
/// world.send::<Booking>("b-1", book("12a", "ada"))?;
/// world.send::<Booking>("b-2", book("12a", "grace"))?;
/// assert_eq!(world.state::<Booking>("b-1").problem, None);
/// assert_eq!(world.state::<Booking>("b-2").problem.as_deref(), Some("taken"));
/// # Ok::<(), BookingRejection>(())
/// ```
#[must_use]
pub fn world() -> World {
    let world = World {
        types: BTreeMap::new(),
        calls: BTreeMap::new(),
        transactions: BTreeMap::new(),
        now: Timestamp::UNIX_EPOCH,
        queue: VecDeque::new(),
        timers: BTreeMap::new(),
        timer_slots: BTreeMap::new(),
        timers_set: 0,
        erased: BTreeSet::new(),
        has_one_shard: false,
    };
    world.aggregate::<Claim>()
}

/// Aggregates in memory, and a clock that only the test moves. See [`world()`].
pub struct World {
    types: BTreeMap<&'static str, Box<dyn AnyInstances>>,
    calls: BTreeMap<&'static str, Box<CallStub>>,
    transactions: BTreeMap<&'static str, Deliver>,
    now: Timestamp,
    queue: VecDeque<Pending>,
    timers: BTreeMap<TimerSlot, Pending>,
    /// By aggregate and name. A slot may be empty: its timer has fired.
    timer_slots: BTreeMap<(StreamName, String), TimerSlot>,
    timers_set: u64,
    erased: BTreeSet<StreamName>,
    has_one_shard: bool,
}

/// Answers a call, given its input as JSON.
type CallStub = dyn FnMut(&str) -> Returned;

/// When a timer is due, in microseconds, and how many were set before it.
type TimerSlot = (i64, u64);

struct Pending {
    source: StreamName,
    delivery: Delivery,
    depth: u32,
}

impl Pending {
    fn occurred_at(&self) -> Option<Timestamp> {
        Timestamp::from_microsecond(self.delivery.business_time_us()?).ok()
    }
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("World")
            .field("types", &self.types.keys())
            .field("now", &self.now)
            .field("timers", &self.timers.len())
            .finish_non_exhaustive()
    }
}

impl World {
    /// Adds a type. Every type that gets a command must be added.
    ///
    /// ```
    /// # mod booking { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/booking.rs")); }
    /// # use {booking::*, phalanx_actors::prelude::*};
    /// let world = testkit::world().aggregate::<Booking>().aggregate::<Seat>();
    /// assert_eq!(world.events::<Seat>("12a"), []);
    /// ```
    #[must_use]
    pub fn aggregate<A: Aggregate>(mut self) -> Self {
        self.types.entry(A::TYPE).or_insert_with(|| {
            Box::new(Instances::<A> {
                by_id: BTreeMap::new(),
                reactors: Vec::new(),
            })
        });
        self
    }

    /// Attaches an effects hook to the events of `A`, as the node's builder does, and adds `A`.
    ///
    /// ```
    /// # mod booking { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/booking.rs")); }
    /// # use {booking::*, phalanx_actors::prelude::*};
    /// let mut world = testkit::world().reactor::<Seat>("distance", |_, _, effects| {
    ///     if effects.aggregate_id() == "12a" {
    ///         effects.send::<Seat>("12b", SeatCommand::Reserve {});
    ///     }
    /// });
    /// world.send::<Seat>("12a", SeatCommand::Reserve {})?;
    /// assert!(world.state::<Seat>("12b").is_reserved);
    /// # Ok::<(), SeatRejection>(())
    /// ```
    #[must_use]
    pub fn reactor<A: Aggregate>(
        self,
        name: &'static str,
        hook: impl Fn(&A::State, &A::Event, &mut Effects<'_, A>) + Send + Sync + 'static,
    ) -> Self {
        let mut world = self.aggregate::<A>();
        let hook = Arc::new(hook);
        let reactor = Reactor { name, hook };
        world.instances_mut::<A>().reactors.push(reactor);
        world
    }

    /// Answers the calls of type `C` with `handler`, in place of any earlier one. After a
    /// [retry](CallError::retry) it is run again at once, up to 100 times.
    #[must_use]
    pub fn call<C: Call>(
        mut self,
        mut handler: impl FnMut(C) -> Result<C::Output, CallError> + 'static,
    ) -> Self {
        let stub = move |input: &str| match serde_json::from_str::<C>(input) {
            Ok(call) => Returned::of::<C>(handler(call)),
            Err(error) => panic!("the input of `{}` does not parse: {error}", C::NAME),
        };
        self.calls.insert(C::NAME, Box::new(stub));
        self
    }

    /// Sets the clock and fires nothing, as in an outage. Timers that are overdue then fire, late, with the
    /// next [`send`](Self::send) or [`advance`](Self::advance).
    ///
    /// ```
    /// # mod booking { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/booking.rs")); }
    /// # use {booking::*, phalanx_actors::prelude::*};
    /// let world = testkit::world().at("2027-03-01T12:00:00Z".parse()?);
    /// assert_eq!(world.now().to_string(), "2027-03-01T12:00:00Z");
    /// # Ok::<(), jiff::Error>(())
    /// ```
    #[must_use]
    pub fn at(mut self, now: Timestamp) -> Self {
        self.now = now;
        self
    }

    /// The time that `decide` sees.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// Decides a command, and delivers all resulting effects and due timers. Returns the command's own
    /// events.
    ///
    /// ```
    /// # mod booking { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/booking.rs")); }
    /// # use {booking::*, phalanx_actors::prelude::*};
    /// let mut world = testkit::world().aggregate::<Booking>().aggregate::<Seat>();
    /// assert_eq!(world.send::<Booking>("b-1", book("12a", "ada")), Ok(vec![booked("12a", "ada")]));
    /// assert_eq!(world.send::<Seat>("12a", SeatCommand::Reserve {}), Err(SeatRejection::Taken));
    /// ```
    ///
    /// # Errors
    /// The command's own rejection. An effect's rejection goes to the aggregate that sent it.
    ///
    /// # Panics
    /// When the id or an effect is invalid, a type was not added, the aggregate is erased, or the effects run
    /// in a loop. Also when a unique value is taken, which [`try_send`](Self::try_send) returns.
    #[track_caller]
    pub fn send<A: Aggregate>(
        &mut self,
        id: &str,
        command: A::Command,
    ) -> Result<Vec<A::Event>, A::Rejection> {
        match self.try_send::<A>(id, command) {
            Ok(events) => Ok(events),
            Err(CommandError::Rejected(rejection)) => Err(rejection),
            Err(CommandError::ValueTaken(name)) => {
                panic!(
                    "the `{name}` of {}/{id} is taken: expect that with `try_send`",
                    A::TYPE
                )
            }
        }
    }

    /// Like [`send`](Self::send), for a command whose [unique values](Aggregate::UNIQUE) may be taken.
    ///
    /// # Errors
    /// The command's own rejection, or `value-taken`.
    #[track_caller]
    pub fn try_send<A: Aggregate>(
        &mut self,
        id: &str,
        command: A::Command,
    ) -> Result<Vec<A::Event>, CommandError<A::Rejection>> {
        let stream = stream_of(A::TYPE, id);
        self.assert_not_erased(&stream);
        let now = self.now;
        let decided = self.instances_mut::<A>().decide(id, command, now, None);
        let result = decided.map(|(events, actions)| {
            self.schedule(&stream, actions, None);
            events
        });
        self.run_until(now);
        result
    }

    /// Moves the clock forward. Timers fire in time order, each at its due time and with all of its effects,
    /// including timers that are set meanwhile.
    ///
    /// ```
    /// # mod booking { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/booking.rs")); }
    /// # use {booking::*, phalanx_actors::prelude::*};
    /// # use std::time::Duration;
    /// let mut world = testkit::world().aggregate::<Booking>().aggregate::<Seat>();
    /// world.send::<Booking>("b-1", book("12a", "ada"))?;
    /// world.advance(Duration::from_secs(899));
    /// assert!(!world.state::<Booking>("b-1").is_expired);
    /// world.advance(Duration::from_secs(1));
    /// assert!(world.state::<Booking>("b-1").is_expired);
    /// # Ok::<(), BookingRejection>(())
    /// ```
    ///
    /// # Panics
    /// As [`send`](Self::send) does.
    #[track_caller]
    pub fn advance(&mut self, duration: Duration) {
        self.run_until(later(self.now, duration));
    }

    /// An aggregate's state; the default if it has no events.
    ///
    /// ```
    /// # mod booking { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/booking.rs")); }
    /// # use {booking::*, phalanx_actors::prelude::*};
    /// let mut world = testkit::world().aggregate::<Seat>();
    /// world.send::<Seat>("12a", SeatCommand::Reserve {})?;
    /// assert!(world.state::<Seat>("12a").is_reserved);
    /// # Ok::<(), SeatRejection>(())
    /// ```
    ///
    /// # Panics
    /// When the type was not added.
    #[must_use]
    #[track_caller]
    pub fn state<A: Aggregate>(&self, id: &str) -> A::State {
        let instance = self.instances::<A>().by_id.get(id);
        instance.map_or_else(A::State::default, |one| one.given.state.clone())
    }

    /// An aggregate's state as this caller reads it over HTTP: see [`Aggregate::present`].
    ///
    /// # Panics
    /// When the type was not added.
    #[must_use]
    #[track_caller]
    pub fn presented<A: Aggregate>(&self, id: &str, caller: &super::Identity) -> serde_json::Value {
        super::presented::<A>(&self.state::<A>(id), id, caller)
    }

    /// All events of an aggregate, in order.
    ///
    /// ```
    /// # mod booking { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/booking.rs")); }
    /// # use {booking::*, phalanx_actors::prelude::*};
    /// let mut world = testkit::world().aggregate::<Booking>().aggregate::<Seat>();
    /// world.send::<Booking>("b-1", book("12a", "ada"))?;
    /// assert_eq!(world.events::<Seat>("12a"), [SeatEvent::Reserved {}]);
    /// # Ok::<(), BookingRejection>(())
    /// ```
    ///
    /// # Panics
    /// When the type was not added.
    #[must_use]
    #[track_caller]
    pub fn events<A: Aggregate>(&self, id: &str) -> Vec<A::Event> {
        let instance = self.instances::<A>().by_id.get(id);
        instance.map_or_else(Vec::new, |one| one.events.clone())
    }

    #[track_caller]
    fn instances<A: Aggregate>(&self) -> &Instances<A> {
        let all = self.types.get(A::TYPE).map(|all| &**all as &dyn Any);
        match all.and_then(|all| all.downcast_ref()) {
            Some(all) => all,
            None => not_added(A::TYPE),
        }
    }

    #[track_caller]
    fn instances_mut<A: Aggregate>(&mut self) -> &mut Instances<A> {
        let all = self.types.get_mut(A::TYPE);
        match all.and_then(|all| (&mut **all as &mut dyn Any).downcast_mut()) {
            Some(all) => all,
            None => not_added(A::TYPE),
        }
    }

    #[track_caller]
    fn run_until(&mut self, end: Timestamp) {
        loop {
            while let Some(pending) = self.queue.pop_front() {
                self.deliver(&pending);
            }
            let next = self.timers.first_entry();
            let Some(next) = next.filter(|next| next.key().0 <= end.as_microsecond()) else {
                break;
            };
            let ((due_us, _), timer) = next.remove_entry();
            self.now = (self.now).max(Timestamp::from_microsecond(due_us).unwrap_or(end));
            self.repeat(&timer);
            self.queue.push_back(timer);
        }
        self.now = end;
    }

    /// Sets a cron timer again before it fires, so that its own command can cancel or replace it.
    fn repeat(&mut self, fired: &Pending) {
        let mut next = Box::new(fired.delivery.clone());
        if let Some(due_us) = next.next_due_us(self.now.as_microsecond())
            && let Some(timer) = &mut next.timer
        {
            timer.due_us = due_us;
            self.schedule(&fired.source, vec![Action::Deliver(next)], None);
        }
    }

    /// Delivers a command, and then the reply to its source.
    #[track_caller]
    fn deliver(&mut self, pending: &Pending) {
        let (source, delivery) = (&pending.source, &pending.delivery);
        let (command, target) = (&delivery.command.name, &delivery.target);
        assert!(
            pending.depth <= MAX_DEPTH && self.queue.len() <= MAX_QUEUED,
            "the effects do not end, which looks like a loop: `{command}` from {source} to {target} is \
             effect {} in a row, and {} more are waiting",
            pending.depth,
            self.queue.len()
        );
        let reply = if delivery.call_name().is_some() {
            self.answer_call(delivery)
        } else {
            let rejection = self.guard(pending);
            match rejection.or_else(|| self.command(target, &delivery.command, pending)) {
                None => delivery.reply(true).map(|reply| reply.filled("")),
                Some(code) => delivery.reply(false).map(|reply| reply.filled(&code)),
            }
        };
        if let Some(reply) = reply {
            self.command(source, &reply, pending);
        }
    }

    /// Runs a call's handler, and returns the reply to its outcome.
    #[track_caller]
    fn answer_call(&mut self, delivery: &Delivery) -> Option<JsonCommand> {
        let JsonCommand { name, body } = &delivery.command;
        let Some(handler) = self.calls.get_mut(name.as_str()) else {
            panic!("the world has no handler for the call `{name}`: add one with `.call(..)`")
        };
        let mut last_error = String::new();
        for _ in 0..MAX_ATTEMPTS {
            match handler(body.as_str()) {
                Returned::Done(output) => {
                    return Some(delivery.done.as_ref()?.filled_with(&output));
                }
                Returned::Rejected(code) => return Some(delivery.rejected.as_ref()?.filled(&code)),
                Returned::Failed(error) | Returned::Deferred(error, _) => last_error = error,
                Returned::Unstorable(reason) => panic!("the call `{name}` is parked: {reason}"),
            }
        }
        panic!("the call `{name}` has failed {MAX_ATTEMPTS} times: {last_error}")
    }

    /// Returns the rejection's code, if the guard of the command's source rejects it.
    #[track_caller]
    fn guard(&self, pending: &Pending) -> Option<String> {
        let (source, delivery) = (&pending.source, &pending.delivery);
        let sender = self.types.get(source.aggregate_type());
        let sender = sender.filter(|_| applies_to(delivery))?;
        let mut states = States::new();
        loop {
            let guard = Guard {
                source,
                delivery,
                states: &states,
            };
            match sender.guard(&guard).err()?.0 {
                Stop::Read(stream) => {
                    let Some(instances) = self.types.get(stream.aggregate_type()) else {
                        not_added(stream.aggregate_type())
                    };
                    let state = instances.state_json(stream.id());
                    states.insert(stream, state);
                }
                Stop::Rejected(code) => return Some(code),
                Stop::Failed(reason) => panic!("the guard of {source} failed: {reason}"),
            }
        }
    }

    /// Returns the rejection's code, if the command is rejected.
    #[track_caller]
    fn command(
        &mut self,
        to: &StreamName,
        command: &JsonCommand,
        cause: &Pending,
    ) -> Option<String> {
        if let Some(name) = command.transaction() {
            return self.deliver_transaction(name, cause);
        }
        if command.name == ERASE_COMMAND {
            return self.deliver_erasure(to, cause);
        }
        if self.erased.contains(to) {
            return Some(ERASED_CODE.to_owned());
        }
        let Some(instances) = self.types.get_mut(to.aggregate_type()) else {
            not_added(to.aggregate_type())
        };
        match instances.deliver(to.id(), command, self.now, cause.occurred_at()) {
            Delivered::Accepted(actions) => {
                self.schedule(to, actions, Some(cause));
                None
            }
            Delivered::Rejected { code } => Some(code),
        }
    }

    fn schedule(&mut self, source: &StreamName, actions: Vec<Action>, cause: Option<&Pending>) {
        let fired_due_us = cause.and_then(|cause| Some(cause.delivery.timer.as_ref()?.due_us));
        for action in actions {
            let delivery = match action {
                Action::Deliver(delivery) => *delivery,
                Action::Cancel(name) => {
                    self.cancel(&(source.clone(), name));
                    continue;
                }
            };
            let mut pending = Pending {
                source: source.clone(),
                delivery,
                depth: cause.map_or(0, |cause| cause.depth) + 1,
            };
            let Some(timer) = &pending.delivery.timer else {
                self.queue.push_back(pending);
                continue;
            };
            let name = (source.clone(), timer.name.clone());
            let current = self
                .timer_slots
                .get(&name)
                .and_then(|slot| self.timers.get_mut(slot));
            if let Some(current) = current
                && pending.delivery.cron().is_some()
                && pending.delivery.cron() == current.delivery.cron()
            {
                current.delivery.command = pending.delivery.command;
                continue;
            }
            let slot = (timer.due_us, self.timers_set);
            if starts_chain(timer.due_us, self.now.as_microsecond(), fired_due_us) {
                pending.depth = 1;
            }
            self.cancel(&name);
            self.timers_set += 1;
            self.timer_slots.insert(name, slot);
            self.timers.insert(slot, pending);
        }
    }

    fn cancel(&mut self, name: &(StreamName, String)) {
        if let Some(slot) = self.timer_slots.remove(name) {
            self.timers.remove(&slot);
        }
    }
}

#[track_caller]
fn stream_of(aggregate_type: &str, id: &str) -> StreamName {
    match StreamName::new(aggregate_type, id) {
        Ok(stream) => stream,
        Err(error) => panic!("{id:?} is no id: {error}"),
    }
}

#[track_caller]
fn not_added(aggregate_type: &str) -> ! {
    panic!("the world has no aggregate type `{aggregate_type}`: add it with `.aggregate::<..>()`")
}

/// The aggregates of one type.
struct Instances<A: Aggregate> {
    by_id: BTreeMap<String, Instance<A>>,
    reactors: Vec<Reactor<A>>,
}

struct Instance<A: Aggregate> {
    given: Given<A>,
    events: Vec<A::Event>,
}

/// A command's events and their effects.
type Applied<A> = (Vec<<A as Aggregate>::Event>, Vec<Action>);

impl<A: Aggregate> Instances<A> {
    #[track_caller]
    fn decide(
        &mut self,
        id: &str,
        command: A::Command,
        now: Timestamp,
        occurred_at: Option<Timestamp>,
    ) -> Result<Applied<A>, CommandError<A::Rejection>> {
        let mut next = self.copy_of(id, now);
        let before = next.unique_values();
        next.occurred_at = occurred_at;
        let decided = next.decide(command, &self.reactors);
        next.occurred_at = None;
        let is_taken = |it: &NamedValue| !before.contains(it) && self.holder_of(it).is_some();
        if let Some((name, _)) = next.unique_values().into_iter().find(is_taken) {
            return Err(CommandError::ValueTaken(name.into_owned()));
        }
        let events = decided.as_ref().map(|(events, _)| events.clone());
        self.keep(next, events.unwrap_or_default());
        decided.map_err(CommandError::Rejected)
    }

    fn copy_of(&self, id: &str, now: Timestamp) -> Given<A> {
        let mut copy = given::<A>([]).id(id).at(now);
        if let Some(original) = self.by_id.get(id) {
            copy.state = original.given.state.clone();
            copy.sequence_number = original.given.sequence_number;
        }
        copy
    }

    /// Replaces the original of a copy.
    fn keep(&mut self, given: Given<A>, new_events: Vec<A::Event>) {
        let original = self.by_id.remove(&given.aggregate_id);
        let mut events = original.map_or_else(Vec::new, |original| original.events);
        events.extend(new_events);
        self.by_id
            .insert(given.aggregate_id.clone(), Instance { given, events });
    }
}

enum Delivered {
    Accepted(Vec<Action>),
    Rejected { code: String },
}

/// [`Instances`] of a type that is only known by its name.
trait AnyInstances: Any {
    fn deliver(
        &mut self,
        id: &str,
        command: &JsonCommand,
        now: Timestamp,
        occurred_at: Option<Timestamp>,
    ) -> Delivered;

    /// Removes an aggregate and returns the effects of that, unless it refuses. `None` if it has no events.
    fn erase(&mut self, id: &str, now: Timestamp) -> Option<Result<Vec<Action>, &'static str>>;

    fn guard(&self, guard: &Guard<'_>) -> Result<(), GuardError>;

    fn state_json(&self, id: &str) -> Option<Box<RawValue>>;

    fn holder(&self, value: &NamedValue) -> Option<&str>;

    fn copy(&self, id: &str, now: Timestamp) -> Box<dyn AnyCopy>;
}

impl<A: Aggregate> AnyInstances for Instances<A> {
    fn erase(&mut self, id: &str, now: Timestamp) -> Option<Result<Vec<Action>, &'static str>> {
        let instance = self.by_id.get_mut(id).filter(|it| !it.events.is_empty())?;
        instance.given.now = now;
        let erased = instance.given.erase();
        if erased.is_ok() {
            self.by_id.remove(id);
        }
        Some(erased)
    }

    fn guard(&self, guard: &Guard<'_>) -> Result<(), GuardError> {
        A::guard(guard)
    }

    fn state_json(&self, id: &str) -> Option<Box<RawValue>> {
        serde_json::value::to_raw_value(&self.by_id.get(id)?.given.state).ok()
    }

    fn holder(&self, value: &NamedValue) -> Option<&str> {
        self.holder_of(value)
    }

    fn copy(&self, id: &str, now: Timestamp) -> Box<dyn AnyCopy> {
        Box::new(WorkingCopy::of(self, id, now))
    }

    fn deliver(
        &mut self,
        id: &str,
        command: &JsonCommand,
        now: Timestamp,
        occurred_at: Option<Timestamp>,
    ) -> Delivered {
        let command = effects::parse::<A>(command).unwrap_or_else(|error| panic!("{error}"));
        match self.decide(id, command, now, occurred_at) {
            Ok((_, actions)) => Delivered::Accepted(actions),
            Err(CommandError::ValueTaken(_)) => Delivered::Rejected {
                code: VALUE_TAKEN.to_owned(),
            },
            Err(CommandError::Rejected(rejection)) => match variant::code_and_fields(&rejection) {
                Ok((code, _)) => Delivered::Rejected { code },
                Err(error) => panic!("a rejection must be serializable as JSON: {error}"),
            },
        }
    }
}
