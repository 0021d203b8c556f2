//! Runs several aggregates in memory, with their commands, transactions, timers, claims, calls and erasures.
//!
//! Effects are delivered one at a time in the order in which they were decided, through the same JSON
//! form as on a node. That is one of the orders that a cluster may choose.

#![expect(clippy::panic, reason = "a test kit reports by panicking")]

mod delivery;
mod erasure;
mod instances;
mod transaction;
mod unique;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;

use self::instances::{AnyInstances, Instances};
use self::transaction::Deliver;
pub use self::transaction::TransactionError;
pub use self::unique::CommandError;
use super::later;
use super::publication::or_panic;
use crate::api::aggregate::Aggregate;
use crate::api::effects::calls::{Call, CallError, Returned};
use crate::api::effects::claims::Claim;
use crate::api::effects::{Effects, Reactor};
use crate::api::metadata::MetadataBuf;
use crate::api::names::StreamName;
use crate::format::effects::Delivery;
use crate::format::variant::exact;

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
        metadata: MetadataBuf::default(),
        queue: VecDeque::new(),
        timers: BTreeMap::new(),
        timer_slots: BTreeMap::new(),
        timers_set: 0,
        erased: BTreeSet::new(),
        rejected: Vec::new(),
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
    /// That of the test's next requests.
    metadata: MetadataBuf,
    queue: VecDeque<Pending>,
    timers: BTreeMap<TimerSlot, Pending>,
    /// Keys into `timers`, by aggregate and timer name. An entry stays after its timer fires, so its key may no longer
    /// be in `timers`.
    timer_slots: BTreeMap<(StreamName, String), TimerSlot>,
    timers_set: u64,
    erased: BTreeSet<StreamName>,
    rejected: Vec<RejectedEffect>,
    has_one_shard: bool,
}

/// An effect that was rejected, and has no reply for that. A node lists it for an operator.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RejectedEffect {
    /// The aggregate that sent it, as `type/id`.
    pub source: String,
    /// The name of the command or call, or `transaction:NAME`.
    pub command: String,
    /// The rejection's code.
    pub rejection: String,
}

/// Answers a call, given its input as JSON.
type CallStub = dyn FnMut(&str) -> Returned;

/// A timer's sort key: its due time in microseconds, then the number of timers set before it.
type TimerSlot = (i64, u64);

struct Pending {
    source: StreamName,
    delivery: Delivery,
    depth: u32,
    metadata: MetadataBuf,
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
        super::registered::<A>();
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

    /// Answers calls of type `C` with `handler`, replacing any earlier handler. If the handler asks for a
    /// [retry](CallError::retry), it is run again at once, up to 100 times.
    #[must_use]
    pub fn call<C: Call>(
        mut self,
        mut handler: impl FnMut(C) -> Result<C::Output, CallError> + 'static,
    ) -> Self {
        let stub = move |input: &str| match exact::from_json::<C>(input) {
            Ok(call) => Returned::of::<C>(handler(call)),
            Err(error) => panic!("the input of `{}` does not parse: {error}", C::NAME),
        };
        self.calls.insert(C::NAME, Box::new(stub));
        self
    }

    /// Sets the clock without firing timers, to simulate an outage. Overdue timers fire on the next
    /// [`send`](Self::send) or [`advance`](Self::advance).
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

    /// Sets the metadata of the next commands, transactions and erasures. Their effects take it along.
    ///
    /// # Panics
    /// When a node would refuse it.
    #[track_caller]
    pub fn metadata(
        &mut self,
        pairs: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
    ) {
        self.metadata = or_panic(MetadataBuf::new(pairs));
    }

    /// The metadata of a request that `cause` sends, or else the test.
    fn metadata_of(&self, cause: Option<&Pending>) -> MetadataBuf {
        cause.map_or(&self.metadata, |it| &it.metadata).clone()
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
                    "the `{name}` of {}/{id} is taken; use `try_send` to test for this rejection",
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
        let (now, metadata) = (self.now, self.metadata_of(None));
        let decided = self
            .instances_mut::<A>()
            .decide(id, command, now, None, metadata);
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

    /// The effects that a node would list as rejected, oldest first: those with neither a
    /// [`rejected`](crate::effects::Replies::rejected) reply nor
    /// [`ignore_rejection`](crate::effects::Replies::ignore_rejection).
    #[must_use]
    pub fn rejected_effects(&self) -> &[RejectedEffect] {
        &self.rejected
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
}

#[track_caller]
fn stream_of(aggregate_type: &str, id: &str) -> StreamName {
    match StreamName::new(aggregate_type, id) {
        Ok(stream) => stream,
        Err(error) => panic!("{id:?} is not a valid id: {error}"),
    }
}

#[track_caller]
fn not_added(aggregate_type: &str) -> ! {
    panic!("the world has no aggregate type `{aggregate_type}`: add it with `.aggregate::<..>()`")
}
