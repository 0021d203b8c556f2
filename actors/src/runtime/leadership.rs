//! The interface for background work on a shard's leader: term, read barrier, purges and effect updates.

mod phases;

use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use self::phases::PhaseLog;
use super::actor::room::check_room;
use super::admission::{Access, Gauge};
use super::sequencer::{NewRecord, Reply, closed};
use super::shard_term::{ShardTerm, overloaded};
use super::types::AnswerReceiver;
use super::unique::ShardValues;
use crate::api::aggregate::{Aggregate, Context};
use crate::api::names::{Position, ShardId, StreamName};
use crate::api::request::{Accepted, Answer, Failure, FailureKind};
use crate::format::codec::CodecError;
use crate::format::effects::{self, BookkeepingEvent, UPDATE_FLAGS, Update};
use crate::format::erasure;
use crate::format::modules::is_text;
use crate::format::record::{Draft, hash_key};
use crate::hidden::{BOOKKEEPING_TYPE, Space};
use crate::replay::fold::Bound;
use crate::replay::ports::JournalError;
use crate::replay::snapshots;

/// A handle to a shard for one term in which this node leads it. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Leadership {
    term: Arc<ShardTerm>,
    load: Arc<Gauge>,
}

impl Leadership {
    pub(crate) fn new(term: Arc<ShardTerm>, load: Arc<Gauge>) -> Self {
        Self { term, load }
    }

    /// The shard.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.term.shard()
    }

    /// The leader's term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.term.term()
    }

    /// Waits until this node stops serving in this term.
    pub async fn ended(&self) {
        self.term.sequencer().closed().await;
    }

    /// Sets the shard's minimum module revision. Until this is called, the leader serves no aggregates whose type
    /// comes from a module.
    pub fn require_revision(&self, revision: u64) {
        self.term.marked_revision.get_or_init(|| revision);
        self.term.services().revisions.has(revision);
    }

    /// Reads the unique values of the shard's aggregates.
    #[doc(hidden)]
    #[must_use]
    pub fn unique_values(&self) -> ShardValues {
        ShardValues(Arc::clone(&self.term))
    }

    /// Passivates the idle actors of aggregates that store a module's source text. Each member reads such a text
    /// only once, so keeping it in memory is of no use.
    pub fn passivate_texts(&self) {
        let residents = self.term.registry.iter().filter(|it| is_text(it.key()));
        let texts: Vec<_> = residents.map(|it| it.key().clone()).collect();
        for text in &texts {
            self.term.passivate(text);
        }
    }

    /// Waits until the commands that are being decided have appended their events.
    pub async fn decided(&self) {
        let residents = self
            .term
            .registry
            .iter()
            .filter(|it| !it.occupancy.is_idle());
        let busy: Vec<_> = residents.map(|it| Arc::clone(&it.occupancy)).collect();
        for occupancy in busy {
            occupancy.decided().await;
        }
    }

    /// Whether the aggregate's state was computed entirely by the current code, and not from an older snapshot. If not,
    /// queues the aggregate for replay.
    ///
    /// # Errors
    /// When the journal fails.
    pub async fn verify(&self, stream: &StreamName) -> Result<bool, JournalError> {
        let services = self.term.services();
        let types = services.types();
        if let Some(known) = types
            .as_ref()
            .and_then(|it| it.dyn_type(stream.aggregate_type()))
        {
            let start = snapshots::nearest(
                &*known.rules,
                &*services.journal,
                self.shard(),
                stream,
                Bound::NEWEST,
            );
            if let Some(start) = start.await?.filter(|it| it.is_unverified) {
                services.unverified.add(stream, start.sequence);
                return Ok(false);
            }
        }
        Ok(!services.unverified.contains(stream))
    }

    /// Waits until everything appended so far is committed and indexed, and this node's leadership has been
    /// confirmed at some time after the call began.
    ///
    /// # Errors
    /// When the term has ended or the node is overloaded.
    pub async fn barrier(&self) -> Result<(), Failure> {
        self.barrier_with(false).await
    }

    /// Like [`Self::barrier`], but may use the permits that are reserved for enforcing unique values.
    ///
    /// # Errors
    /// When the term has ended or the reserve is exhausted too.
    #[doc(hidden)]
    pub async fn reserved_barrier(&self) -> Result<(), Failure> {
        self.barrier_with(true).await
    }

    async fn barrier_with(&self, may_use_reserve: bool) -> Result<(), Failure> {
        let services = self.term.services();
        let permit = services
            .admission
            .admit_with(&self.load, Access::Write, 0, may_use_reserve)
            .map_err(|e| overloaded(services, e))?;
        let (reply, receiver) = Reply::new(permit);
        self.term.sequencer().answer_after_all(reply);
        self.indexed_after(receiver).await
    }

    /// Waits until all acknowledged records and all effect updates are indexed, including updates whose caller stopped
    /// waiting.
    ///
    /// # Errors
    /// When the term has ended or the node is overloaded.
    pub async fn updates_indexed(&self) -> Result<(), Failure> {
        if self.term.bookkeeping.lock().is_some() {
            return self.barrier().await;
        }
        self.released_indexed().await
    }

    /// Stores updates of this shard's pending effects, and waits until the journal has indexed them. `outcomes`
    /// holds the positions of the records that store the outcomes of the completed effects.
    ///
    /// # Errors
    /// When the term has ended, the shard takes no commands, the node is overloaded or the disk is full.
    pub async fn update_effects(
        &self,
        updates: Vec<Update>,
        outcomes: Vec<Position>,
    ) -> Result<(), Failure> {
        let bytes = 128 * updates.len();
        let space = match updates[..] {
            [Update::Pause(_)] => Space::All,
            _ => Space::Reserve,
        };
        self.record(bytes, space, |stream, sequence, time_us| {
            effects::update_record(stream, sequence, time_us, updates, outcomes)
        })
        .await
    }

    /// Stores a [purge record](erasure::purge_record), and waits until the journal has indexed it.
    ///
    /// # Errors
    /// As for [`Self::update_effects`]. Also if `purge` has more than
    /// [`MAX_PURGE_STREAMS`](erasure::MAX_PURGE_STREAMS) streams, or a member cannot read [`erasure::FORMAT`].
    pub async fn purge(
        &self,
        purge: erasure::Purge,
        outcomes: Vec<Position>,
    ) -> Result<(), Failure> {
        (self.term.services()).require_format(erasure::FORMAT, "a purge")?;
        let bytes = 128 * purge.streams.len();
        self.record(bytes, Space::Ordinary, |stream, sequence, time_us| {
            erasure::purge_record(stream, sequence, time_us, &purge, outcomes)
        })
        .await
    }

    /// Appends the bookkeeping record that `draft` builds from a stream, sequence number and time.
    async fn record(
        &self,
        bytes: usize,
        space: Space,
        draft: impl FnOnce(&StreamName, u64, i64) -> Result<Draft, CodecError>,
    ) -> Result<(), Failure> {
        self.require_serving()?;
        let services = self.term.services();
        let (reply, receiver) = self.reply(bytes)?;
        let time_us = services.clock.now().as_microsecond();
        let internal = |error: String| Failure::new(FailureKind::Internal, error);
        {
            // Held until the record is appended, so that sequence numbers are in log order.
            let mut last = self.term.bookkeeping.lock();
            let (stream, sequence) = match &*last {
                Some((stream, sequence)) => (stream.clone(), sequence + 1),
                // Start a new bookkeeping stream in each term, so that a new leader need not load the last sequence
                // number.
                None => {
                    let released = self.term.sequencer().released_position();
                    let id = format!("{}.{released}.{time_us}", self.shard());
                    let stream = StreamName::new(BOOKKEEPING_TYPE, &id);
                    (stream.map_err(|error| internal(error.to_string()))?, 1)
                }
            };
            check_room(&self.term, space)?;
            let draft = draft(&stream, sequence, time_us);
            let record = NewRecord {
                draft: draft.map_err(|error| internal(error.to_string()))?,
                stream: stream.clone(),
                first_sequence: sequence,
                time_us,
                key_hash: hash_key(""),
                flags: UPDATE_FLAGS,
            };
            let accepted = Accepted {
                stream: stream.clone(),
                sequence_number: sequence,
                position: Position {
                    shard: self.shard(),
                    number: 0,
                },
                created: false,
                replayed: false,
                events: Arc::new([]),
            };
            self.term.sequencer().append(record, accepted, reply);
            *last = Some((stream, sequence));
        }
        self.indexed_after(receiver).await
    }

    fn reply(&self, bytes: usize) -> Result<(Reply, AnswerReceiver), Failure> {
        let services = self.term.services();
        let permit = services.admission.admit(&self.load, bytes);
        Ok(Reply::new(permit.map_err(|e| overloaded(services, e))?))
    }

    async fn indexed_after(&self, answer: AnswerReceiver) -> Result<(), Failure> {
        answered(answer).await?;
        self.released_indexed().await
    }

    /// Waits until every acknowledged record, from this term or earlier, is indexed.
    ///
    /// # Errors
    /// When the journal fails.
    pub async fn released_indexed(&self) -> Result<(), Failure> {
        let released = self.term.sequencer().released_position();
        let journal = &self.term.services().journal;
        let indexed = journal.wait_indexed(self.shard(), released).await;
        indexed.map_err(|error| Failure::new(FailureKind::NotReady, error.to_string()))
    }
}

async fn answered(answer: AnswerReceiver) -> Result<(), Failure> {
    match answer.await.map_err(|_| closed())? {
        Answer::Failed(failure) => Err(failure),
        _ => Ok(()),
    }
}

/// The hidden aggregate type of bookkeeping records, such as effect updates and receipts. It is registered only
/// so that readers of the log recognize these records.
#[derive(Debug)]
pub struct Bookkeeping;

/// Bookkeeping records are written without an actor, so this is never sent.
#[derive(Debug, Deserialize, JsonSchema)]
pub enum BookkeepingCommand {
    /// The command name that is stored in bookkeeping records.
    Record {},
}

/// The rejection that every command to the bookkeeping type gets.
#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema, thiserror::Error)]
pub enum BookkeepingRejection {
    /// The type takes no commands.
    #[error("only the shard's leader writes bookkeeping records; this type accepts no commands")]
    TakesNoCommands {},
}

impl Aggregate for Bookkeeping {
    const TYPE: &'static str = BOOKKEEPING_TYPE;
    const DESCRIPTION: &'static str =
        "The outcomes of effects, and of commands that stored no events.";

    type State = ();
    type Command = BookkeepingCommand;
    type Event = BookkeepingEvent;
    type Rejection = BookkeepingRejection;

    fn decide(
        (): &(),
        _: BookkeepingCommand,
        _: &Context<'_>,
    ) -> Result<Vec<BookkeepingEvent>, BookkeepingRejection> {
        Err(BookkeepingRejection::TakesNoCommands {})
    }

    fn evolve((): &mut (), _: &BookkeepingEvent) {}
}
