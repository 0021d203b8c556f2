//! Lists and retries dead letters.

use std::sync::Arc;

use jiff::Timestamp;
use phalanx_actors::names::{Position, ShardId};
use phalanx_actors::request::FailureKind;
use phalanx_answers::parked::FailedEvent;
use phalanx_answers::projections::{DeadLetter, DeadLetterDetails, Retried};

use crate::pipeline::projector::{ProjectorError, ProjectorMessage, Reply};
use crate::pipeline::supervisor::SupervisorMessage;
use crate::query::views::{Shared, Views};
use crate::state::build::{Build, Waiting};
use crate::state::error::{OperationError, StoreError};
use crate::store::dead_letters::{self, StoredDeadLetter};

impl From<StoredDeadLetter> for DeadLetter {
    fn from(letter: StoredDeadLetter) -> Self {
        let time = |us| Timestamp::from_microsecond(us).unwrap_or_default();
        let name = letter.stream_name();
        let name = name.as_ref();
        let position = Position {
            shard: letter.shard,
            number: letter.position,
        };
        Self {
            id: letter.id,
            details: DeadLetterDetails {
                event: FailedEvent {
                    aggregate_type: name.map_or("", |name| name.aggregate_type()).to_owned(),
                    aggregate_id: name.map_or("", |name| name.id()).to_owned(),
                    sequence_number: letter.sequence_number,
                    event_type: letter.event_type,
                    attempts: letter.attempts,
                },
                position: position.to_string(),
                time: time(letter.time_us),
            },
            reason: letter.reason,
            parked_at: Some(time(letter.parked_us)),
        }
    }
}

#[doc(hidden)]
impl Views {
    /// The dead letters with ids greater than `after`, from the version of the view that serves queries.
    ///
    /// # Errors
    /// See [`OperationError`].
    pub async fn dead_letters(
        &self,
        name: &str,
        after: i64,
        limit: u32,
    ) -> Result<Vec<DeadLetter>, OperationError> {
        let build = self.readable(name)?;
        let letters = self.0.letters(&build, after, limit).await;
        let mut letters = letters.map_err(|error| self.operation_error(error))?;
        if !self.is_current(name) {
            Box::pin(self.0.withhold_erased_reasons(&mut letters)).await;
        }
        Ok(letters.into_iter().map(DeadLetter::from).collect())
    }

    /// The highest dead-letter id, or 0.
    pub(super) async fn last_letter(&self, name: &str) -> Result<i64, OperationError> {
        let build = self.readable(name)?;
        let last = async {
            let mut reader = self.0.readers.acquire(&build).await?;
            dead_letters::last_id(reader.connection(), build.id).await
        };
        last.await.map_err(|error| self.operation_error(error))
    }

    /// The number of a view's dead letters.
    pub fn count_letters(&self, name: &str) -> u64 {
        let entry = self.0.entries.get(name);
        entry.map_or(0, |it| {
            it.live().letters.load(std::sync::atomic::Ordering::Relaxed)
        })
    }

    /// Retries a dead letter, and then handles its aggregate's later events. With `skip`, drops the failed event
    /// instead of retrying it. The outcome applies to all nodes and to later rebuilds.
    ///
    /// # Errors
    /// See [`OperationError`].
    pub async fn retry(&self, name: &str, id: i64, skip: bool) -> Result<Retried, OperationError> {
        let entry = self.find_projection(name)?;
        self.0.begin_to_write().await?;
        let build = entry.live();
        if !build.has_own_code() {
            // The code that wrote the live build's rows is no longer available. The view's rebuild will process the
            // aggregate's events anyway.
            return Err(OperationError::Rebuilding);
        }
        let next = self.0.letters(&build, id.saturating_sub(1), 1).await;
        let next = next.map_err(|error| self.operation_error(error))?;
        let letter = next.first().filter(|letter| letter.id == id);
        match self
            .0
            .attempt(&build, letter.ok_or(OperationError::NoLetter)?, skip)
            .await
        {
            Ok(retried) => retried.ok_or(OperationError::NoLetter),
            Err(error @ ProjectorError::Unreachable { handled, .. }) => Ok(Retried {
                resolved: false,
                handled,
                skipped: skip && handled > 0,
                parked: None,
                reason: Some(error.to_string()),
            }),
            Err(ProjectorError::Unrecorded(failure))
                if matches!(failure.kind, FailureKind::Standby | FailureKind::Sealed) =>
            {
                Err(OperationError::NotServing(failure))
            }
            Err(ProjectorError::Store(error)) => Err(match Arc::try_unwrap(error) {
                Ok(error) => self.operation_error(error),
                Err(error) => OperationError::Away {
                    reason: error.to_string(),
                },
            }),
            Err(error) => Err(OperationError::Away {
                reason: error.to_string(),
            }),
        }
    }
}

impl Shared {
    pub(super) async fn letters(
        &self,
        build: &Build,
        after: i64,
        limit: u32,
    ) -> Result<Vec<StoredDeadLetter>, StoreError> {
        let mut reader = self.readers.acquire(build).await?;
        dead_letters::list(reader.connection(), build.id, after, limit).await
    }

    /// Asks the shard's projector to retry or skip `letter`. Returns `None` if the dead letter no longer exists.
    pub(super) async fn attempt(
        &self,
        build: &Build,
        letter: &StoredDeadLetter,
        skip: bool,
    ) -> Result<Option<Retried>, ProjectorError> {
        let Some(stream) = letter.stream_name() else {
            return Ok(None);
        };
        let retry = |reply| ProjectorMessage::Retry {
            stream,
            letter: letter.id,
            skip,
            reply,
        };
        self.ask_projector(build, letter.shard, retry).await
    }

    pub(crate) async fn ask_projector<T>(
        &self,
        build: &Build,
        shard: ShardId,
        message: impl FnOnce(Reply<T>) -> ProjectorMessage,
    ) -> Result<T, ProjectorError> {
        let _call = Waiting::new(&build.sharing.calls);
        let (reply, answer) = tokio::sync::oneshot::channel();
        let (build, message) = (build.id, message(reply));
        // If the supervisor has stopped, the send fails and drops `reply`, so the wait below ends at once.
        let _gone = (self.supervisor).send_message(SupervisorMessage::Forward {
            build,
            shard,
            message,
        });
        answer.await.unwrap_or(Err(ProjectorError::NotRunning))
    }
}
