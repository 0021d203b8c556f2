//! Records a shard's running purge as an internal aggregate in that shard.
//!
//! This aggregate lets the next leader resume a requested purge, and defines which erasures the purge covers. The
//! status of an erased aggregate is not read from here, but queried from the members, because a member may come back
//! with unpurged data after a purge has ended.

use phalanx_actors::hidden::{PURGE_REQUEST_TYPE, SCHEDULE_TYPE};
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::fold::{self, Bound};
use phalanx_actors::request::{Answer, Failure, Precondition};
use phalanx_actors::runtime::leadership::BookkeepingRejection;
use phalanx_actors::{Aggregate, Context};
use phalanx_cluster::effects::client::unreadable;
use phalanx_cluster::routing::calls::internal;
use phalanx_journal::ErasedStream;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::service::{COMMAND_TIMEOUT, Service};

/// The purge that a shard's leader is to carry out.
#[derive(Debug)]
pub struct PurgeRequest;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RequestState {
    /// The position of the newest erasure that is part of the purge.
    pub(super) through: u64,
    /// When the running purge began, in microseconds since the Unix epoch.
    pub(super) since_us: Option<i64>,
    /// Whether this shard has ever erased schedules stored in data format 2. Their targets may be in other shards.
    pub(super) has_foreign_schedules: bool,
}

impl RequestState {
    pub(super) fn is_running(&self) -> bool {
        self.since_us.is_some()
    }

    /// Whether a stream is part of the running purge. Erased schedules always are, since only
    /// purges erase them.
    pub(super) fn includes(&self, erased: &ErasedStream) -> bool {
        let is_schedule = erased.stream.aggregate_type() == SCHEDULE_TYPE;
        self.is_running() && (erased.position <= self.through || is_schedule)
    }
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
pub enum RequestCommand {
    /// Starts a purge, or extends the running one.
    Start {
        through: u64,
        has_foreign_schedules: bool,
    },
    /// Ends the running purge, unless it has been extended beyond `through`.
    End { through: u64 },
}

/// Stored: never reorder its variants or fields.
// Keep the encoding in sync with `crates/backup/src/follower/purge_request.rs`, where a standby reads and writes these
// events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RequestEvent {
    Started {
        through: u64,
        since_us: i64,
        has_foreign_schedules: bool,
    },
    Ended {},
}

impl Aggregate for PurgeRequest {
    const TYPE: &'static str = PURGE_REQUEST_TYPE;
    const DESCRIPTION: &'static str = "The purge that is running in a shard.";

    type State = RequestState;
    type Command = RequestCommand;
    type Event = RequestEvent;
    /// Never returned.
    type Rejection = BookkeepingRejection;

    fn decide(
        state: &RequestState,
        command: RequestCommand,
        context: &Context<'_>,
    ) -> Result<Vec<RequestEvent>, BookkeepingRejection> {
        let event = match command {
            RequestCommand::Start {
                through,
                has_foreign_schedules,
            } => RequestEvent::Started {
                through: through.max(state.through),
                since_us: state.since_us.unwrap_or(context.now.as_microsecond()),
                has_foreign_schedules: has_foreign_schedules || state.has_foreign_schedules,
            },
            RequestCommand::End { through } if through == state.through => RequestEvent::Ended {},
            RequestCommand::End { .. } => return Ok(Vec::new()),
        };
        let mut next = *state;
        Self::evolve(&mut next, &event);
        Ok((next != *state).then_some(event).into_iter().collect())
    }

    fn evolve(state: &mut RequestState, event: &RequestEvent) {
        match *event {
            RequestEvent::Started {
                through,
                since_us,
                has_foreign_schedules,
            } => {
                *state = RequestState {
                    through,
                    since_us: Some(since_us),
                    has_foreign_schedules,
                };
            }
            RequestEvent::Ended {} => state.since_us = None,
        }
    }
}

fn stream_of(service: &Service, shard: ShardId) -> Result<StreamName, Failure> {
    let shards = service.router.shards();
    StreamName::in_shard(PURGE_REQUEST_TYPE, "request", shard, shards).map_err(internal)
}

/// Loads the shard's `PurgeRequest` state from the events that the journal has indexed so far.
pub(super) async fn load(service: &Service, shard: ShardId) -> Result<RequestState, Failure> {
    let stream = stream_of(service, shard)?;
    let loading = fold::load::<PurgeRequest>(&service.journal, shard, &stream, Bound::NEWEST);
    Ok(Box::pin(loading).await.map_err(unreadable)?.0.state)
}

/// Sends a command to the shard's `PurgeRequest`. Both commands are safe to repeat, even from a deposed leader.
pub(super) async fn send(
    service: &Service,
    shard: ShardId,
    command: RequestCommand,
) -> Result<(), Failure> {
    let stream = stream_of(service, shard)?;
    let answer = (service.router).send(&stream, &command, Precondition::Any, COMMAND_TIMEOUT);
    match answer.await? {
        Answer::Accepted(_) => Ok(()),
        Answer::Failed(failure) => Err(failure),
        _ => Err(internal("the purge request was refused")),
    }
}

#[cfg(test)]
mod tests {
    use phalanx_actors::format::codec;
    use phalanx_actors::testkit::given;

    use super::*;

    const RUNNING: RequestEvent = started(7);

    const fn started(through: u64) -> RequestEvent {
        RequestEvent::Started {
            through,
            since_us: 5,
            has_foreign_schedules: true,
        }
    }

    fn start(through: u64) -> RequestCommand {
        RequestCommand::Start {
            through,
            has_foreign_schedules: false,
        }
    }

    #[test]
    fn a_second_request_extends_the_purge_and_keeps_its_age() {
        let running = || given::<PurgeRequest>([RUNNING]);
        running().when(start(9)).then([started(9)]);
        running().when(start(3)).then([]);
    }

    #[test]
    fn a_purge_that_was_extended_meanwhile_does_not_end() {
        let running = || given::<PurgeRequest>([RUNNING]);
        running().when(RequestCommand::End { through: 3 }).then([]);
        let end = RequestCommand::End { through: 7 };
        running().when(end).then([RequestEvent::Ended {}]);
    }

    #[test]
    fn events_keep_their_bytes() {
        assert_eq!(codec::to_bytes(&RUNNING).unwrap(), b"\x00\x07\x0a\x01");
        assert_eq!(codec::to_bytes(&RequestEvent::Ended {}).unwrap(), b"\x01");
    }
}
