//! Transactions: one decision over several aggregates of a partition, stored atomically.
//!
//! In the id `acme!a-1`, `acme` is the partition. Aggregates of one partition share a shard, whatever their types. The
//! aggregates of a boundary also count as one partition, and so do all aggregates of a cluster
//! with one shard.

#[doc(hidden)]
pub mod members;

use std::cell::OnceCell;
use std::error::Error;
use std::fmt::{self, Debug};

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::members::{
    Aborted, AnyCommand, Ended, InvalidTransaction, Members, Schemas, internal, malformed,
};
use super::aggregate::Aggregate;
use super::layout::Layout;
use super::metadata::Metadata;
use super::names::StreamName;
use super::request::{Answer, Failure, FailureKind};
use crate::format::finite;
use crate::format::variant::{self, brief};

/// The most aggregates that a transaction may name, and the most commands and conditions that it may have.
pub const MAX_ITEMS: usize = 100;

/// A request that reads and changes several aggregates at once.
///
/// It is a struct with named fields, which are the body of `POST /v1/transactions/NAME`; its doc comment is
/// its description. Both functions are pure, like [`Aggregate::decide`]. No other command reaches a
/// participant during the decision, and each aggregate's own rules still apply.
///
/// ```
/// # mod booking { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../actors/tests/integration/booking.rs")); }
/// # use booking::*;
/// use phalanx_actors::prelude::*;
///
/// /// Reserves all of the seats, or none.
/// #[derive(Debug, Deserialize, JsonSchema)]
/// struct ReserveAll { seats: Vec<String> }
///
/// #[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
/// enum NoRejection {}
///
/// impl Transaction for ReserveAll {
///     const NAME: &'static str = "ReserveAll";
///     type Rejection = NoRejection;
///
///     fn participants(&self, all: &mut Participants) {
///         for seat in &self.seats {
///             all.add::<Seat>(seat);
///         }
///     }
///
///     fn decide(self, tx: &mut Tx<'_>) -> Result<(), Abort<NoRejection>> {
///         for seat in &self.seats {
///             tx.send::<Seat>(seat, SeatCommand::Reserve {})?;
///         }
///         Ok(())
///     }
/// }
///
/// let mut world = testkit::world().aggregate::<Seat>();
/// world.send::<Seat>("hall!2", SeatCommand::Reserve {})?;
/// let seats = vec!["hall!1".into(), "hall!2".into()];
/// assert!(world.transact(ReserveAll { seats }).is_err());
/// assert!(!world.state::<Seat>("hall!1").is_reserved);
/// # Ok::<(), SeatRejection>(())
/// ```
pub trait Transaction: Debug + DeserializeOwned + JsonSchema + Send + Sized + 'static {
    /// The name in URLs and permissions, imperative like a command's: `MoveMoney`. It has 1 to 64 letters,
    /// digits and `_`, and starts with a letter.
    const NAME: &'static str;

    /// Why the transaction's own rules refuse it: an enum, like [`Aggregate::Rejection`]. It may be empty.
    type Rejection: Error + JsonSchema + PartialEq + Send + Serialize;

    /// Names every aggregate that [`Self::decide`] may read or change. They need not exist yet. The idempotency key is
    /// stored under the first participant, so a retry is recognized only if it has that participant too.
    fn participants(&self, all: &mut Participants);

    /// Sends commands to the participants and checks their states. If it returns `Ok`, the events of all
    /// commands are stored together.
    ///
    /// # Errors
    /// A [`Self::Rejection`] or a [`Refused`]; `?` converts both. No events or effects are stored.
    fn decide(self, tx: &mut Tx<'_>) -> Result<(), Abort<Self::Rejection>>;
}

/// The aggregates that a transaction names.
#[derive(Debug)]
pub struct Participants {
    streams: Vec<StreamName>,
    invalid: Option<InvalidTransaction>,
}

impl Participants {
    /// Adds the aggregate of type `A` with this id; adding one twice changes nothing. An invalid id, or more
    /// than [`MAX_ITEMS`] aggregates, makes the request a 400.
    pub fn add<A: Aggregate>(&mut self, id: &str) -> &mut Self {
        self.add_named(A::TYPE, id);
        self
    }

    #[doc(hidden)]
    pub fn new() -> Self {
        Self {
            streams: Vec::new(),
            invalid: None,
        }
    }

    fn add_named(&mut self, aggregate_type: &str, id: &str) {
        if self.invalid.is_none() {
            let stream = stream_name(aggregate_type, id, None);
            self.invalid = stream.and_then(|stream| self.insert(stream)).err();
        }
    }

    /// Returns the aggregate's index among the participants.
    #[doc(hidden)]
    pub fn insert(&mut self, stream: StreamName) -> Result<usize, InvalidTransaction> {
        if let Some(known) = self.streams.iter().position(|known| *known == stream) {
            return Ok(known);
        }
        if self.streams.len() == MAX_ITEMS {
            let detail = format!("a transaction may name at most {MAX_ITEMS} aggregates");
            return Err(malformed("", detail).into());
        }
        self.streams.push(stream);
        Ok(self.streams.len() - 1)
    }

    /// The participants, in the order first named. Fails unless the layout guarantees that they share a shard.
    #[doc(hidden)]
    pub fn finish(self, layout: &Layout) -> Result<Vec<StreamName>, InvalidTransaction> {
        if let Some(invalid) = self.invalid {
            return Err(invalid);
        }
        check_partition(&self.streams, layout)?;
        Ok(self.streams)
    }
}

/// Checks that `streams` is not empty, and that its aggregates may take part in the same transaction.
#[doc(hidden)]
pub fn check_partition(streams: &[StreamName], layout: &Layout) -> Result<(), InvalidTransaction> {
    let Some((first, others)) = streams.split_first() else {
        return Err(malformed("", "the transaction names no aggregate").into());
    };
    let is_bounded = |it: &StreamName| layout.shard_of_type(it.aggregate_type()).is_some();
    match others.iter().find(|it| !layout.keeps_together(first, it)) {
        Some(other) if is_bounded(first) || is_bounded(other) => {
            Err(InvalidTransaction::CrossPartition(format!(
                "{first} and {other} share no boundary; a type that is listed in `cluster.boundaries` can share a \
                 transaction only with the types of its boundary, even if the ids have the same partition"
            )))
        }
        Some(other) => Err(InvalidTransaction::CrossPartition(format!(
            "{first} and {other} share no partition, which a transaction needs with several shards: \
             give the ids the same text before a `!`, as in `acme!a-1` and `acme!a-2`; or use a saga; \
             or put their types into one of `cluster.boundaries`; \
             or run one shard, with `cluster.shards = 1` and, for existing data, \
             `phalanx restore --shards 1`"
        ))),
        None => Ok(()),
    }
}

/// Validates an id and builds its stream name. `index` is the request's list item that named it, for error messages.
#[doc(hidden)]
pub fn stream_name(
    aggregate_type: &str,
    id: &str,
    index: Option<usize>,
) -> Result<StreamName, InvalidTransaction> {
    StreamName::new(aggregate_type, id).map_err(|error| InvalidTransaction::InvalidId {
        index,
        detail: format!("`{}` is not a valid id: {error}", brief(id.to_owned())),
    })
}

/// A transaction in progress: the participants' states, with the events of the commands sent so far.
///
/// The first [`Refused`] is final. Every later call is refused too, and the transaction fails even if
/// [`Transaction::decide`] returns `Ok`.
pub struct Tx<'a> {
    streams: &'a [StreamName],
    members: &'a mut dyn Members,
    /// The schemas that [`Self::send`] enforces, if any.
    schemas: Option<&'a dyn Schemas>,
    /// The number of commands and conditions accepted so far.
    items: usize,
    aborted: OnceCell<Box<Aborted>>,
}

impl Debug for Tx<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tx")
            .field("participants", &self.streams)
            .finish_non_exhaustive()
    }
}

impl<'a> Tx<'a> {
    /// Sends a command to a participant, and applies the events to its state. The command may be one that HTTP clients
    /// cannot send.
    ///
    /// # Errors
    /// When the aggregate rejects the command. The client gets that rejection with the command's `index`, unless the
    /// transaction returns its own rejection instead.
    ///
    /// Also when the aggregate is not a participant, when [`MAX_ITEMS`] commands have already been sent, or when the
    /// command violates its schema.
    pub fn send<A: Aggregate>(&mut self, id: &str, command: A::Command) -> Result<(), Refused>
    where
        A::Command: Serialize,
    {
        let participant = self.find(A::TYPE, id)?;
        let Some(name) = variant::variant_name(&command) else {
            return Err(self.fail(internal("a command must be an enum")));
        };
        if let Err(failure) = self.check_schema(participant, name, &command) {
            return Err(self.refuse_item(participant, Answer::Failed(failure)));
        }
        self.send_to(participant, name, Box::new(command))
    }

    /// A participant's state; the default if it has no events.
    ///
    /// # Errors
    /// When the aggregate is not a participant.
    pub fn state<A: Aggregate>(&self, id: &str) -> Result<&A::State, Refused> {
        let state = self.members.state(self.find(A::TYPE, id)?);
        state.downcast_ref().ok_or_else(|| self.other_type(A::TYPE))
    }

    /// The number of a participant's events; 0 means that it does not exist.
    ///
    /// # Errors
    /// When the aggregate is not a participant.
    pub fn sequence_number<A: Aggregate>(&self, id: &str) -> Result<u64, Refused> {
        Ok(self.members.sequence_number(self.find(A::TYPE, id)?))
    }

    /// The time of the decision, and of all its events.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.members.now()
    }

    /// The sender of the transaction, if known.
    #[must_use]
    pub fn principal(&self) -> Option<&str> {
        self.members.principal()
    }

    /// When the action happened in the real world, if the client sent that time.
    #[must_use]
    pub fn occurred_at(&self) -> Option<Timestamp> {
        self.members.occurred_at()
    }

    /// The transaction's metadata, which its commands get too.
    #[must_use]
    pub fn metadata(&self) -> Metadata<'_> {
        self.members.metadata()
    }

    #[doc(hidden)]
    pub fn new(streams: &'a [StreamName], members: &'a mut dyn Members) -> Self {
        Self {
            streams,
            members,
            schemas: None,
            items: 0,
            aborted: OnceCell::new(),
        }
    }

    #[doc(hidden)]
    pub fn enforce(&mut self, schemas: &'a dyn Schemas) {
        self.schemas = Some(schemas);
    }

    /// Serializes the command as an HTTP client would send it, and validates that JSON against the command's schema.
    fn check_schema<C: Serialize>(
        &self,
        participant: usize,
        name: &str,
        command: &C,
    ) -> Result<(), Failure> {
        let Some(schemas) = self.schemas.filter(|it| it.has(participant, name)) else {
            return Ok(());
        };
        let body = finite::check(command).and_then(|()| variant::variant_fields(command, name));
        let body = body.map_err(|error| {
            internal(format!(
                "the command `{name}` cannot be serialized as JSON: {error}"
            ))
        })?;
        let checked = schemas.check(participant, name, body.get().as_bytes());
        checked.map_err(|failure| of_command(name, &failure))
    }

    #[doc(hidden)]
    pub fn members(&self) -> &dyn Members {
        self.members
    }

    /// Sends a command from a module. `parsed` is the result of parsing the command's JSON.
    #[doc(hidden)]
    pub fn send_parsed(
        &mut self,
        participant: usize,
        name: &str,
        parsed: Result<AnyCommand, Failure>,
    ) -> Result<(), Refused> {
        let sent = match parsed {
            Ok(command) => self.send_to(participant, name, command),
            Err(failure) => Err(self.refuse_item(participant, Answer::Failed(failure))),
        };
        if let Some(aborted) = self.aborted.get_mut().filter(|it| it.item.is_some())
            && let Answer::Failed(failure) = &mut aborted.answer
            && failure.kind == FailureKind::MalformedBody
        {
            *failure = of_command(name, failure);
        }
        sent
    }

    #[doc(hidden)]
    pub fn send_to(
        &mut self,
        participant: usize,
        name: &str,
        command: AnyCommand,
    ) -> Result<(), Refused> {
        if self.items == MAX_ITEMS {
            let detail = format!("a transaction may send at most {MAX_ITEMS} commands");
            return Err(self.fail(malformed("", detail)));
        }
        if let Err(answer) = self.members.send(participant, name, command) {
            return Err(self.refuse_item(participant, *answer));
        }
        self.items += 1;
        Ok(())
    }

    /// Checks the precondition of the transaction's next item: the participant must be at `sequence_number`.
    #[doc(hidden)]
    pub fn require(&self, participant: usize, sequence_number: u64) -> Result<(), Refused> {
        let current_sequence_number = self.members.sequence_number(participant);
        if current_sequence_number == sequence_number {
            return Ok(());
        }
        let mismatch = Answer::SequenceMismatch {
            current_sequence_number,
        };
        Err(self.refuse_item(participant, mismatch))
    }

    /// Counts an item of the transaction that only has a precondition and no command, and adds its result.
    #[doc(hidden)]
    pub fn observe(&mut self, participant: usize) {
        self.members.observe(participant);
        self.items += 1;
    }

    /// The transaction's outcome, given what `decide` has `returned`. The transaction's own rejection overrides a
    /// command's rejection, but never a failure.
    #[doc(hidden)]
    pub fn finish<R>(self, returned: Result<(), Abort<R>>) -> Result<(), Ended<R>> {
        let is_rejection = |aborted: &Aborted| matches!(aborted.answer, Answer::Rejected { .. });
        match (self.aborted.into_inner(), returned) {
            (None, Ok(())) => Ok(()),
            (aborted, Err(Abort(Some(own)))) if aborted.as_deref().is_none_or(is_rejection) => {
                Err(Ended::Own(own))
            }
            (Some(aborted), _) => Err(Ended::Aborted(aborted)),
            (None, Err(_)) => {
                let failure = internal(
                    "`decide` returned a `Refused` error that came from another transaction",
                );
                Err(Ended::Aborted(Aborted::whole(Answer::Failed(failure))))
            }
        }
    }

    fn find(&self, aggregate_type: &str, id: &str) -> Result<usize, Refused> {
        if self.aborted.get().is_some() {
            return Err(Refused(()));
        }
        let is_it = |s: &StreamName| s.id() == id && s.aggregate_type() == aggregate_type;
        self.streams.iter().position(is_it).ok_or_else(|| {
            self.fail(internal(brief(format!(
                "the transaction uses {aggregate_type}/{id}, which its `participants` does not name"
            ))))
        })
    }

    fn other_type(&self, aggregate_type: &str) -> Refused {
        self.fail(internal(format!(
            "`{aggregate_type}` is registered as a different Rust type than the transaction uses"
        )))
    }

    #[doc(hidden)]
    pub fn fail(&self, failure: Failure) -> Refused {
        self.abort(Aborted::whole(Answer::Failed(failure)))
    }

    fn refuse_item(&self, participant: usize, answer: Answer) -> Refused {
        let item = Some((self.items, self.streams[participant].clone()));
        self.abort(Box::new(Aborted { item, answer }))
    }

    fn abort(&self, aborted: Box<Aborted>) -> Refused {
        self.aborted.get_or_init(|| aborted);
        Refused(())
    }
}

/// Converts a command's schema violation into a failure of the transaction. The JSON pointer moves into the message,
/// because it points into the command and not into the request body.
fn of_command(name: &str, violation: &Failure) -> Failure {
    let field = violation.pointer.as_deref().unwrap_or_default();
    let detail = &violation.detail;
    // `complaint::of_built_command` reads this form.
    malformed("", format!("the command `{name}`, at `{field}`: {detail}"))
}

/// A transaction step failed. The [`Tx`] keeps the reason; propagate this with `?`.
// `Refused` must not implement `Error`, or the two conversions into `Abort` would overlap.
#[derive(Debug)]
pub struct Refused(());

/// The error that ends a transaction without storing anything. Use `?` or `.into()` to convert a [`Refused`] or the
/// transaction's own rejection into it.
#[derive(Debug)]
pub struct Abort<R>(pub Option<R>);

impl<R: Error> From<R> for Abort<R> {
    fn from(rejection: R) -> Self {
        Self(Some(rejection))
    }
}

impl<R> From<Refused> for Abort<R> {
    fn from(_: Refused) -> Self {
        Self(None)
    }
}
