//! The API's operations on subscriptions. They run on any node, and call the shards' leaders.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use phalanx_actors::names::{Position, ShardId};
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::publications::PublicationRegistry;
use phalanx_answers::subscriptions::{
    DeliveryStatus, ParkedAggregate, ParkedState, Subscription, SubscriptionState,
};
use phalanx_base::settings::max_waiting_pulls;
use serde_json::value::RawValue;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::calls::{Ack, Change, Request};
use super::context::{CALL_TIMEOUT, Context};
use super::error::{OutboxError, Refusal};
use super::model::{Definition, REGISTRY_SHARD, Start};

/// How long a status request or pull waits before skipping a shard.
const SHARD_TIMEOUT: Duration = Duration::from_secs(2);
/// The time limit of each wait that a pull starts on the shards' leaders. It is short, because the other
/// leaders keep waiting after one of them has served the pull.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of concurrent calls when retrying all dead letters.
const CONCURRENT_RETRIES: usize = 16;

/// Where delivery begins.
#[derive(Debug)]
pub enum StartAt {
    Beginning,
    Now,
    /// After these positions. In shards that are not listed, a seek changes nothing, and a new subscription
    /// starts at `Now`.
    After(Vec<Position>),
}

#[derive(Debug, Clone, Copy)]
pub struct Pull {
    pub wait: Duration,
    pub limit: usize,
    pub lease: Duration,
}

/// Names a lease: `<shard>.<id in hex>`.
#[derive(Debug, Clone, Copy)]
pub struct AckToken(ShardId, u64);

impl AckToken {
    pub fn parse(text: &str) -> Option<Self> {
        let (shard, lease) = text.trim().split_once('.')?;
        Some(Self(
            shard.parse().ok()?,
            u64::from_str_radix(lease, 16).ok()?,
        ))
    }
}

impl std::fmt::Display for AckToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{:016x}", self.0, self.1)
    }
}

/// A leased batch not yet handed to a consumer. Dropping it releases the lease.
#[derive(Debug)]
pub struct Pulled {
    /// An array of CloudEvents.
    events: Box<RawValue>,
    token: AckToken,
    /// The context and subscription name, which `drop` needs to release the lease. `None` once the consumer
    /// has the batch.
    owner: Option<(Arc<Context>, String)>,
}

impl Pulled {
    pub fn hand_out(mut self) -> (Box<RawValue>, AckToken) {
        self.owner = None;
        (std::mem::take(&mut self.events), self.token)
    }
}

impl Drop for Pulled {
    fn drop(&mut self) {
        let (Some((context, name)), Ok(runtime)) = (self.owner.take(), Handle::try_current())
        else {
            return;
        };
        let AckToken(shard, lease) = self.token;
        runtime.spawn(async move {
            let release = |reply| Request::Release { name, lease, reply };
            // Errors can be ignored, because the lease will expire anyway.
            drop(context.call(shard, release, SHARD_TIMEOUT).await);
        });
    }
}

#[derive(Debug)]
pub struct Operations {
    context: Arc<Context>,
    pulls: Semaphore,
}

impl Operations {
    pub(super) fn new(context: Arc<Context>) -> Self {
        let pulls = max_waiting_pulls(context.model.shards());
        Self {
            context,
            pulls: Semaphore::new(pulls),
        }
    }

    pub fn publications(&self) -> PublicationRegistry {
        self.context.publications()
    }

    fn shards(&self) -> u32 {
        self.context.model.shards()
    }

    /// Creates a subscription. Returns `false` if it already exists with the same publication and sink.
    pub async fn create(
        &self,
        name: &str,
        publication: String,
        sink: Option<String>,
        start: &StartAt,
    ) -> Result<bool, OutboxError> {
        let (publications, sinks) = (self.publications(), &self.context.sinks);
        if publications.get(&publication).is_none() {
            let known = publications.iter().map(|known| known.name.to_owned());
            return Err(Refusal::UnknownPublication(known.collect()).into());
        }
        if sink.as_ref().is_some_and(|sink| sinks.get(sink).is_none()) {
            return Err(Refusal::UnknownSink(sinks.names().map(str::to_owned).collect()).into());
        }
        let definition = Definition {
            id: rand::random(),
            publication,
            sink,
            paused: None,
            starts: self.starts(start, rand::random()).await?,
        };
        self.context.change(name, Change::Create(definition)).await
    }

    pub async fn delete(&self, name: &str) -> Result<(), OutboxError> {
        self.context.change(name, Change::Delete).await.map(drop)
    }

    pub async fn set_paused(&self, name: &str, is_paused: bool) -> Result<(), OutboxError> {
        let change = match is_paused {
            true => Change::Pause("paused by an operator".to_owned()),
            false => Change::Resume,
        };
        self.context.change(name, change).await.map(drop)
    }

    pub async fn seek(&self, name: &str, to: &StartAt) -> Result<(), OutboxError> {
        let starts = self.starts(to, Start::seek_id(rand::random())).await?;
        let mut starts: Vec<(ShardId, Start)> = (0..).zip(starts).collect();
        if let StartAt::After(positions) = to {
            starts.retain(|(shard, _)| positions.iter().any(|it| it.shard == *shard));
        }
        self.context
            .change(name, Change::Seek(starts))
            .await
            .map(drop)
    }

    /// Stores every subscription's checkpoints, so that a cluster restored to this moment redelivers nothing.
    /// Errors are ignored, because an outdated checkpoint only causes duplicate deliveries.
    pub async fn store_checkpoints(&self) {
        join_all(self.context.call_all(Request::Save, SHARD_TIMEOUT)).await;
    }

    /// Resolves `at` for each shard.
    async fn starts(&self, at: &StartAt, id: u64) -> Result<Vec<Start>, OutboxError> {
        let mut after: Vec<u64> = match at {
            StartAt::Beginning => vec![0; self.shards() as usize],
            _ => try_join_all(self.context.call_all(Request::Head, CALL_TIMEOUT)).await?,
        };
        if let StartAt::After(positions) = at {
            for &Position { shard, number } in positions {
                let head = after
                    .get_mut(shard as usize)
                    .filter(|head| number <= **head);
                *head.ok_or(Refusal::UnknownPosition(shard, number))? = number;
            }
        }
        Ok(after.into_iter().map(|after| Start { id, after }).collect())
    }

    pub async fn get(&self, name: &str) -> Result<Subscription, OutboxError> {
        let found = self.list(Some(name)).await?.pop();
        Ok(found.ok_or(Refusal::UnknownSubscription)?)
    }

    /// All subscriptions, or only the named one.
    pub async fn list(&self, only: Option<&str>) -> Result<Vec<Subscription>, OutboxError> {
        let name = only.map(str::to_owned);
        let request = |reply| Request::Definitions { name, reply };
        let definitions = (self.context.call(REGISTRY_SHARD, request, CALL_TIMEOUT)).await?;
        if definitions.is_empty() {
            return Ok(Vec::new());
        }
        let shards = join_all(self.context.call_all(Request::Status, SHARD_TIMEOUT)).await;
        let describe = |(name, definition): (String, Definition)| {
            let (mut delivery, mut unavailable_shards) = (DeliveryStatus::default(), Vec::new());
            for (shard, answer) in (0..).zip(&shards) {
                match answer.as_ref().ok().and_then(|all| all.get(&name)) {
                    Some(of_shard) => delivery.add(of_shard),
                    None => unavailable_shards.push(shard),
                }
            }
            Subscription {
                name,
                publication: definition.publication,
                sink: definition.sink,
                state: match definition.paused {
                    Some(_) => SubscriptionState::Paused,
                    None => SubscriptionState::Running,
                },
                paused_reason: definition.paused,
                delivery,
                unavailable_shards,
            }
        };
        Ok(definitions.into_iter().map(describe).collect())
    }

    pub async fn dead_letters(&self, name: &str) -> Result<Vec<ParkedAggregate>, OutboxError> {
        let name = name.to_owned();
        let request = |reply| Request::Letters { name, reply };
        let shards = try_join_all(self.context.call_all(request, CALL_TIMEOUT)).await?;
        Ok(shards.into_iter().flatten().map(Into::into).collect())
    }

    /// Retries a dead letter. With `skips`, drops the failed message and delivers the aggregate's later ones.
    pub async fn retry(
        &self,
        name: &str,
        id: &str,
        skips: bool,
    ) -> Result<ParkedAggregate, OutboxError> {
        let shard = id.split('-').next().and_then(|shard| shard.parse().ok());
        let shard: Option<ShardId> = shard.filter(|shard| *shard < self.shards());
        let shard = shard.ok_or(Refusal::UnknownLetter)?;
        let (name, id) = (name.to_owned(), id.to_owned());
        let request = |reply| Request::Retry {
            name,
            id,
            skips,
            reply,
        };
        Ok(self
            .context
            .call(shard, request, CALL_TIMEOUT)
            .await?
            .into())
    }

    /// Retries or skips all current dead letters, and returns them. If this returns an error, some of the
    /// retries may already have started.
    pub async fn retry_all(
        &self,
        name: &str,
        skips: bool,
    ) -> Result<Vec<ParkedAggregate>, OutboxError> {
        // Send one request per dead letter id. A single "skip all" request, if repeated, could skip a message
        // that was parked in the meantime.
        let mut letters = self.dead_letters(name).await?;
        letters.retain(|letter| letter.details.state == ParkedState::Parked);
        let mut started = Vec::new();
        for some in letters.chunks(CONCURRENT_RETRIES) {
            let retries: Vec<_> = some
                .iter()
                .map(|it| self.retry(name, &it.id, skips))
                .collect();
            for retried in join_all(retries).await {
                match retried {
                    Ok(letter) => started.push(letter),
                    // The dead letter was handled meanwhile.
                    Err(OutboxError::Refused(Refusal::UnknownLetter | Refusal::Retrying)) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(started)
    }

    /// Leases a batch from one shard. Returns `None` if no messages arrive within `pull.wait`. Safe to cancel.
    pub async fn pull(&self, name: &str, pull: Pull) -> Result<Option<Pulled>, OutboxError> {
        let Ok(_permit) = self.pulls.try_acquire() else {
            let detail = "too many subscription pulls are waiting on this node";
            return Err(Failure::new(FailureKind::Overloaded, detail).into());
        };
        let deadline = Instant::now() + pull.wait;
        loop {
            let mut shards = self.ready_shards(name).await?;
            if shards.is_empty() {
                shards.extend(self.next_ready_shard(name, deadline).await);
            }
            for shard in shards {
                // Leasing fails if another consumer took the messages first, or the shard lost its leader.
                if let Some(pulled) = self.lease(name, shard, pull).await {
                    return Ok(Some(pulled));
                }
            }
            if Instant::now() >= deadline {
                return Ok(None);
            }
        }
    }

    async fn lease(&self, name: &str, shard: ShardId, pull: Pull) -> Option<Pulled> {
        let (context, name) = (Arc::clone(&self.context), name.to_owned());
        // A separate task survives the consumer's disconnecting. It then still receives the batch, and drops
        // it, which releases the lease.
        let leased = tokio::spawn(async move {
            let request = |reply| Request::Lease {
                name: name.clone(),
                limit: pull.limit,
                lease_ms: u64::try_from(pull.lease.as_millis()).unwrap_or(u64::MAX),
                reply,
            };
            let leased = context.call(shard, request, SHARD_TIMEOUT);
            let batch = leased.await.ok()??;
            Some(Pulled {
                events: batch.events,
                token: AckToken(shard, batch.lease),
                owner: Some((context, name)),
            })
        });
        leased.await.ok()?
    }

    /// Shards with messages to pull, longest-waiting first. Fails only if all shards fail.
    async fn ready_shards(&self, name: &str) -> Result<Vec<ShardId>, OutboxError> {
        let name = name.to_owned();
        let request = |reply| Request::Ready {
            name,
            wait_ms: 0,
            reply,
        };
        let answers = join_all(self.context.call_all(request, SHARD_TIMEOUT)).await;
        let (mut ready, mut errors) = (Vec::new(), Vec::new());
        for (shard, answer) in (0..).zip(answers) {
            match answer {
                Ok(time_us) => ready.extend(time_us.map(|time_us| (time_us, shard))),
                Err(error) => errors.push(error),
            }
        }
        if errors.len() == self.shards() as usize {
            errors.sort_by_key(|error| matches!(error, OutboxError::Failed(_)));
            return Err(errors.swap_remove(0));
        }
        ready.sort_unstable();
        Ok(ready.into_iter().map(|(_, shard)| shard).collect())
    }

    /// Waits up to `POLL_INTERVAL` for a shard with messages.
    async fn next_ready_shard(&self, name: &str, deadline: Instant) -> Option<ShardId> {
        let wait = POLL_INTERVAL.min(deadline.saturating_duration_since(Instant::now()));
        if wait.is_zero() {
            return None;
        }
        let request = |reply| Request::Ready {
            name: name.to_owned(),
            wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
            reply,
        };
        let mut answers = FuturesUnordered::new();
        for (shard, call) in (0..).zip(self.context.call_all(request, wait + SHARD_TIMEOUT)) {
            answers.push(async move { matches!(call.await, Ok(Some(_))).then_some(shard) });
        }
        let first = async {
            loop {
                match answers.next().await {
                    Some(Some(shard)) => return shard,
                    Some(None) => {}
                    // Wait for the timeout. Otherwise the caller would spin if all shards fail immediately.
                    None => std::future::pending().await,
                }
            }
        };
        tokio::time::timeout(wait, first).await.ok()
    }

    /// Renews a lease and returns its duration.
    pub async fn extend(
        &self,
        name: &str,
        AckToken(shard, lease): AckToken,
    ) -> Result<Duration, OutboxError> {
        if shard >= self.shards() {
            return Err(Refusal::StaleToken.into());
        }
        let name = name.to_owned();
        let request = |reply| Request::Extend { name, lease, reply };
        let millis = self.context.call(shard, request, CALL_TIMEOUT).await?;
        Ok(Duration::from_millis(millis))
    }

    /// Acknowledges a pulled batch. For each event id in `refused`, the event's aggregate is parked from that event on.
    pub async fn acknowledge(
        &self,
        name: &str,
        AckToken(shard, lease): AckToken,
        refused: Vec<String>,
    ) -> Result<(), OutboxError> {
        if shard >= self.shards() {
            return Err(Refusal::StaleToken.into());
        }
        let ack = Ack {
            lease,
            request_id: rand::random(),
            refused,
        };
        let name = name.to_owned();
        let request = |reply| Request::Acknowledge { name, ack, reply };
        self.context.call(shard, request, CALL_TIMEOUT).await
    }
}
