//! Runs a transaction in a [`World`], on copies of its participants.

use std::any::Any;
use std::collections::BTreeMap;

use jiff::Timestamp;

use super::unique::NamedValue;
use super::{Instances, Pending, World, not_added};
use crate::api::aggregate::Aggregate;
use crate::api::effects::Reactor;
use crate::api::layout::Layout;
use crate::api::metadata::{Metadata, MetadataBuf};
use crate::api::names::StreamName;
use crate::api::per_type;
use crate::api::request::Answer;
use crate::api::transaction::members::{Aborted, AnyCommand, Ended, Members, rejected};
use crate::api::transaction::{Participants, Transaction, Tx, check_partition};
use crate::api::unique::{VALUE_TAKEN, Values};
use crate::format::effects::Action;
use crate::format::erasure::ERASED_CODE;
use crate::format::variant;
use crate::runtime::types::{CommandSchemas, ParticipantTypes, Sender};
use crate::testkit::Given;

/// Runs the transaction of an effect. Returns the rejection's code, if it is rejected.
pub(super) type Deliver = fn(&mut World, &Pending) -> Option<String>;

/// Why [`World::transact`] stored nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionError<R> {
    /// The transaction's own rejection.
    #[error("{0}")]
    Rejected(R),
    /// An aggregate rejected one of the commands, or its resulting state has a unique value that is taken.
    #[error("command {index} was rejected as `{code}`")]
    CommandRejected {
        /// The zero-based index of the rejected command.
        index: usize,
        /// The rejection's code, such as `insufficient-funds`.
        code: String,
    },
}

impl World {
    /// Counts all aggregates as one partition, as a cluster with `cluster.shards = 1` does.
    #[must_use]
    pub fn one_shard(mut self) -> Self {
        self.has_one_shard = true;
        self
    }

    /// Registers a transaction type, so that effects and timers can send it.
    #[must_use]
    pub fn transaction<T: Transaction>(mut self) -> Self {
        self.transactions.insert(T::NAME, deliver::<T>);
        self
    }

    /// Decides a transaction and keeps all of its events or none. Then it delivers all resulting effects and
    /// due timers. [`Transaction`] has an example.
    ///
    /// # Errors
    /// The transaction's own rejection, or that of one of its commands.
    ///
    /// # Panics
    /// As [`send`](Self::send) does, and when a node would refuse the transaction for another reason than a
    /// rejection: its participants share no partition, it uses an aggregate that it did not name, one of its
    /// commands violates its schema, or it exceeds [`MAX_ITEMS`](crate::transaction::MAX_ITEMS).
    #[track_caller]
    pub fn transact<T: Transaction>(
        &mut self,
        transaction: T,
    ) -> Result<(), TransactionError<T::Rejection>> {
        let streams = self.participants(&transaction, None);
        let result = self.decide(transaction, &streams, None);
        self.run_until(self.now);
        result
    }

    #[track_caller]
    pub(super) fn deliver_transaction(&mut self, name: &str, cause: &Pending) -> Option<String> {
        let Some(deliver) = self.transactions.get(name).copied() else {
            panic!("the world has no transaction `{name}`: add it with `.transaction::<..>()`")
        };
        deliver(self, cause)
    }

    /// Returns the transaction's participants. `owner` is the aggregate whose timer sends the transaction, if any.
    #[track_caller]
    fn participants<T: Transaction>(
        &self,
        transaction: &T,
        owner: Option<&StreamName>,
    ) -> Vec<StreamName> {
        let layout = Layout::new(if self.has_one_shard { 1 } else { u32::MAX });
        let mut all = Participants::new();
        transaction.participants(&mut all);
        let checked = all.finish(&layout).and_then(|streams| {
            let with_owner = Vec::from_iter(streams.iter().chain(owner).cloned());
            check_partition(&with_owner, &layout).map(|()| streams)
        });
        match checked {
            Ok(streams) => streams,
            Err(invalid) => panic!("the transaction is invalid: {invalid}"),
        }
    }

    #[track_caller]
    fn decide<T: Transaction>(
        &mut self,
        transaction: T,
        streams: &[StreamName],
        cause: Option<&Pending>,
    ) -> Result<(), TransactionError<T::Rejection>> {
        let mut copies = self.copy(streams, cause);
        let types = streams.iter().map(StreamName::aggregate_type);
        let types = types.filter_map(|name| self.types.get(name)?.registry().dyn_type(name));
        let schemas = ParticipantTypes(types.cloned().collect());
        let mut tx = Tx::new(streams, &mut copies);
        tx.enforce(&schemas);
        let returned = transaction.decide(&mut tx);
        match tx.finish(returned) {
            Ok(()) => match self.find_taken(streams, &copies) {
                Some(index) => Err(TransactionError::CommandRejected {
                    index,
                    code: VALUE_TAKEN.to_owned(),
                }),
                None => {
                    self.commit(streams, copies, cause);
                    Ok(())
                }
            },
            Err(Ended::Own(rejection)) => Err(TransactionError::Rejected(rejection)),
            Err(Ended::Aborted(aborted)) => {
                let (index, code) = command_rejection(*aborted);
                Err(TransactionError::CommandRejected { index, code })
            }
        }
    }

    #[track_caller]
    fn copy(&self, streams: &[StreamName], cause: Option<&Pending>) -> Copies {
        let mut copies = Copies {
            now: self.now,
            occurred_at: cause.and_then(Pending::occurred_at),
            metadata: self.metadata_of(cause),
            members: Vec::new(),
            actions: Vec::new(),
            last_changes: BTreeMap::new(),
        };
        for stream in streams {
            self.assert_not_erased(stream);
            let Some(instances) = self.types.get(stream.aggregate_type()) else {
                not_added(stream.aggregate_type())
            };
            let copy = instances.copy(stream.id(), self.now, copies.metadata.clone());
            copies.members.push(copy);
        }
        copies
    }

    /// Finds a participant whose new unique value belongs to another aggregate. Returns the index of the last command
    /// that produced events for that participant. Only final states are checked, so participants can swap values.
    fn find_taken(&self, streams: &[StreamName], copies: &Copies) -> Option<usize> {
        let resulting = Vec::from_iter(copies.members.iter().map(|it| it.unique_values()));
        for (&participant, &index) in copies.last_changes.iter().rev() {
            let (kind, id) = (
                streams[participant].aggregate_type(),
                streams[participant].id(),
            );
            let is_taken = |value: &NamedValue| {
                let all = streams.iter().zip(&resulting);
                let mut rivals = all.filter(|(it, _)| it.aggregate_type() == kind && it.id() != id);
                match self.types.get(kind).and_then(|it| it.holder(value)) {
                    Some(holder) if holder == id => false,
                    Some(holder) if rivals.clone().all(|(it, _)| it.id() != holder) => true,
                    _ => rivals.any(|(_, values)| values.contains(value)),
                }
            };
            if resulting[participant].iter().any(is_taken) {
                return Some(index);
            }
        }
        None
    }

    fn commit(&mut self, streams: &[StreamName], copies: Copies, cause: Option<&Pending>) {
        for member in copies.members {
            member.commit(self);
        }
        for (participant, actions) in copies.actions {
            self.schedule(&streams[participant], actions, cause);
        }
    }
}

fn deliver<T: Transaction>(world: &mut World, cause: &Pending) -> Option<String> {
    let schema = per_type::cached::<T, _>(|| {
        CommandSchemas::of_transaction::<T>().unwrap_or_else(|error| panic!("{error}"))
    });
    let body = cause.delivery.command.body.as_bytes();
    let checked = schema.check(T::NAME, body, Sender::Program);
    let transaction = match checked.and_then(|()| variant::exact::parse_object::<T>(body)) {
        Ok(transaction) => transaction,
        Err(mismatch) => panic!("`{}` is invalid: {}", T::NAME, mismatch.detail),
    };
    let owner = cause.delivery.timer.is_some().then_some(&cause.source);
    let streams = world.participants(&transaction, owner);
    if streams.iter().any(|it| world.erased.contains(it)) {
        return Some(ERASED_CODE.to_owned());
    }
    match world.decide(transaction, &streams, Some(cause)).err()? {
        TransactionError::CommandRejected { code, .. } => Some(code),
        TransactionError::Rejected(own) => match variant::code_and_fields(&own) {
            Ok((code, _)) => Some(code),
            Err(error) => panic!("a rejection must be serializable as JSON: {error}"),
        },
    }
}

#[track_caller]
fn command_rejection(aborted: Aborted) -> (usize, String) {
    match (aborted.item, aborted.answer) {
        (Some((index, _)), Answer::Rejected { code, .. }) => (index, code),
        (_, Answer::Failed(failure)) => panic!("the transaction failed: {failure}"),
        (_, other) => panic!("the transaction failed: {other:?}"),
    }
}

struct Copies {
    now: Timestamp,
    occurred_at: Option<Timestamp>,
    metadata: MetadataBuf,
    members: Vec<Box<dyn AnyCopy>>,
    /// For each command, the index of the participant that decided it, and its effects.
    actions: Vec<(usize, Vec<Action>)>,
    /// Maps each participant to the index of its last command that produced events.
    last_changes: BTreeMap<usize, usize>,
}

impl Members for Copies {
    fn now(&self) -> Timestamp {
        self.now
    }

    fn principal(&self) -> Option<&str> {
        None
    }

    fn occurred_at(&self) -> Option<Timestamp> {
        self.occurred_at
    }

    fn metadata(&self) -> Metadata<'_> {
        self.metadata.borrowed()
    }

    fn state(&self, participant: usize) -> &dyn Any {
        self.members[participant].state()
    }

    fn sequence_number(&self, participant: usize) -> u64 {
        self.members[participant].sequence_number()
    }

    fn send(
        &mut self,
        participant: usize,
        _name: &str,
        command: AnyCommand,
    ) -> Result<(), Box<Answer>> {
        let before = self.sequence_number(participant);
        let actions = self.members[participant].send(command, self.occurred_at)?;
        if self.sequence_number(participant) > before {
            self.last_changes.insert(participant, self.actions.len());
        }
        self.actions.push((participant, actions));
        Ok(())
    }

    fn observe(&mut self, _participant: usize) {}
}

/// A type-erased [`WorkingCopy`].
pub(super) trait AnyCopy {
    fn state(&self) -> &dyn Any;

    fn sequence_number(&self) -> u64;

    fn unique_values(&self) -> Values;

    fn send(
        &mut self,
        command: AnyCommand,
        occurred_at: Option<Timestamp>,
    ) -> Result<Vec<Action>, Box<Answer>>;

    /// Commits this working copy to the world.
    fn commit(self: Box<Self>, world: &mut World);
}

pub(super) struct WorkingCopy<A: Aggregate> {
    given: Given<A>,
    new_events: Vec<A::Event>,
    reactors: Vec<Reactor<A>>,
}

impl<A: Aggregate> WorkingCopy<A> {
    pub(super) fn of(
        instances: &Instances<A>,
        id: &str,
        now: Timestamp,
        metadata: MetadataBuf,
    ) -> Self {
        Self {
            given: instances.copy_of(id, now, metadata),
            new_events: Vec::new(),
            reactors: instances.reactors.clone(),
        }
    }
}

impl<A: Aggregate> AnyCopy for WorkingCopy<A> {
    fn state(&self) -> &dyn Any {
        &self.given.state
    }

    fn sequence_number(&self) -> u64 {
        self.given.sequence_number
    }

    fn unique_values(&self) -> Values {
        self.given.unique_values()
    }

    fn send(
        &mut self,
        command: AnyCommand,
        occurred_at: Option<Timestamp>,
    ) -> Result<Vec<Action>, Box<Answer>> {
        let Ok(command) = command.downcast::<A::Command>() else {
            panic!("`{}` was added as a different Rust type", A::TYPE)
        };
        self.given.occurred_at = occurred_at;
        let decided = self.given.decide(*command, &self.reactors);
        self.given.occurred_at = None;
        match decided {
            Ok((events, actions)) => {
                self.new_events.extend(events);
                Ok(actions)
            }
            Err(rejection) => match rejected(&rejection) {
                Ok(answer) => Err(Box::new(answer)),
                Err(error) => panic!("a rejection must be serializable as JSON: {error}"),
            },
        }
    }

    fn commit(self: Box<Self>, world: &mut World) {
        let Self {
            given, new_events, ..
        } = *self;
        world.instances_mut::<A>().commit(given, new_events);
    }
}
