//! Reads a Kafka topic with the isolation level `read_committed`, and without a consumer group.
//!
//! A broker handles one request per connection at a time. Concurrent fetches therefore use separate connections, so
//! that the long poll of an idle partition does not delay a busy one.

mod batches;
mod requests;
mod wire;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_base::settings::{SinkSettings, SourceSettings};
use phalanx_base::util::blocking;
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    Backend, Bounds, FETCH_BYTES, Fetched, Identity, LONG_POLL, RETRY_PAUSE, ReadError, Topic,
    retry_once,
};
use crate::sink::connection::Connection;
use crate::sink::kafka::broker::{Address, Broker, BrokerError, Security};
use crate::sink::kafka::discovery::Discovery;
use crate::sink::kafka::failed;
use crate::sink::{DeliveryError, SetupError};
use crate::source_state::Fingerprint;

/// How often the metadata is fetched again from another broker. Without that, a partition leader that is cut off from
/// its cluster would just seem to have no new messages.
const METADATA_MAX_AGE: Duration = Duration::from_secs(30);
/// Once one leader has described its partitions, the others get this long. A silent one then holds up only its own.
const SLOW_LEADER_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct Kafka {
    settings: SinkSettings,
    discovery: Discovery,
    metadata: Connection<Metadata>,
    /// Open connections without a request in flight.
    idle: Mutex<BTreeMap<Address, Vec<Arc<Broker>>>>,
}

#[derive(Debug)]
struct Metadata {
    /// The broker that supplied this metadata.
    source: Address,
    /// The leader of each partition, if it has one, indexed by partition.
    leaders: Vec<Option<Address>>,
    read: Instant,
    is_outdated: AtomicBool,
}

impl Metadata {
    fn is_usable(&self) -> bool {
        let is_outdated = self.is_outdated.load(Ordering::Relaxed);
        let age = self.read.elapsed();
        age < RETRY_PAUSE || (age < METADATA_MAX_AGE && !is_outdated)
    }

    fn invalidate(&self) {
        self.is_outdated.store(true, Ordering::Relaxed);
    }

    fn leader(&self, partition: u32) -> Result<&Address, ReadError> {
        let leader = self.leaders.get(partition as usize);
        leader.and_then(Option::as_ref).ok_or_else(|| {
            self.invalidate();
            ReadError::Unavailable(format!("partition {partition} has no leader"))
        })
    }
}

impl Kafka {
    pub(super) fn new(settings: &SourceSettings) -> Result<Self, SetupError> {
        let settings = settings.as_sink();
        Security::read(&settings)?;
        Ok(Self {
            settings,
            discovery: Discovery::default(),
            metadata: Connection::new(),
            idle: Mutex::default(),
        })
    }

    async fn read_metadata(&self) -> Result<Metadata, DeliveryError> {
        let (source, topic) = self.discovery.read(&self.settings).await?;
        self.discovery.suspect_only(&source);
        let leaders = topic.leaders;
        (self.idle.lock()).retain(|address, _| leaders.iter().flatten().any(|it| it == address));
        Ok(Metadata {
            source,
            leaders,
            read: Instant::now(),
            is_outdated: AtomicBool::new(false),
        })
    }

    async fn metadata(&self) -> Result<Arc<Metadata>, DeliveryError> {
        let read = Box::pin(self.read_metadata());
        Box::pin(self.metadata.get(Metadata::is_usable, read)).await
    }

    /// Runs `exchange` on a connection that nothing else is using. The connection is kept for reuse only if
    /// the exchange succeeds.
    async fn call<T, F>(
        &self,
        metadata: &Metadata,
        address: &Address,
        exchange: impl FnOnce(Arc<Broker>) -> F,
    ) -> Result<T, ReadError>
    where
        F: Future<Output = Result<T, BrokerError>>,
    {
        let open = self.idle.lock().get_mut(address).and_then(Vec::pop);
        let attempt = async {
            let broker = match open {
                Some(broker) => broker,
                None => Arc::new(Box::pin(self.discovery.connect(address, &self.settings)).await?),
            };
            let answer = Box::pin(exchange(Arc::clone(&broker))).await?;
            (self.idle.lock().entry(address.clone()).or_default()).push(broker);
            Ok::<_, BrokerError>(answer)
        };
        let limit = self.settings.timeout() + LONG_POLL;
        let result = timeout(limit, Box::pin(attempt)).await;
        match result.unwrap_or(Err(BrokerError::Silent(limit))) {
            Ok(answer) => Ok(answer),
            Err(BrokerError::Throttled(time)) => Err(ReadError::Throttled(time)),
            Err(error) => {
                self.give_up(metadata, address);
                Err(failed(address, &error).into())
            }
        }
    }

    fn give_up(&self, metadata: &Metadata, address: &Address) {
        self.idle.lock().remove(address);
        self.discovery.suspect([address]);
        metadata.invalidate();
    }

    /// Asks each leader for the bounds of its partitions, which are unavailable if it fails. The error is for a topic
    /// of which nothing can be read.
    async fn describe_partitions(
        &self,
        metadata: &Metadata,
        identity: Identity,
    ) -> Result<Topic, ReadError> {
        let (mut partitions, mut unavailable) = (Vec::new(), BTreeMap::new());
        let mut by_leader: BTreeMap<Address, Vec<u32>> = BTreeMap::new();
        for partition in 0..metadata.leaders.len() as u32 {
            match metadata.leader(partition) {
                Ok(leader) => by_leader.entry(leader.clone()).or_default().push(partition),
                Err(error) => drop(unavailable.insert(partition, error.to_string())),
            }
        }
        let mut asks = FuturesUnordered::new();
        for (leader, led) in by_leader.clone() {
            asks.push(async move {
                let first = Box::pin(self.bounds(metadata, &leader, led.clone()));
                let answer = retry_once(first, Box::pin(self.bounds(metadata, &leader, led))).await;
                (leader, answer)
            });
        }
        let mut deadline = None;
        while let Some((leader, answer)) = match deadline {
            Some(deadline) => timeout_at(deadline, asks.next()).await.unwrap_or(None),
            None => asks.next().await,
        } {
            let led = by_leader.remove(&leader).unwrap_or_default();
            match answer {
                Ok(bounds) => {
                    partitions.extend(bounds);
                    deadline.get_or_insert_with(|| Instant::now() + SLOW_LEADER_TIMEOUT);
                }
                Err(error) => unavailable.extend(led.into_iter().map(|it| (it, error.to_string()))),
            }
        }
        for (leader, led) in by_leader {
            self.give_up(metadata, &leader);
            let reason = failed(&leader, &BrokerError::Silent(SLOW_LEADER_TIMEOUT));
            unavailable.extend(led.into_iter().map(|it| (it, reason.to_string())));
        }
        if partitions.is_empty()
            && let Some((_, reason)) = unavailable.pop_first()
        {
            return Err(ReadError::Unavailable(reason));
        }
        partitions.sort_by_key(|bounds| bounds.partition);
        Ok(Topic {
            identity,
            partitions,
            unavailable,
            degraded: None,
        })
    }

    async fn bounds(
        &self,
        metadata: &Metadata,
        leader: &Address,
        partitions: Vec<u32>,
    ) -> Result<Vec<Bounds>, ReadError> {
        let topic = self.settings.topic.as_str();
        let exchange = move |broker: Arc<Broker>| async move {
            requests::bounds(&broker, topic, &partitions).await
        };
        self.call(metadata, leader, exchange).await
    }
}

impl Backend for Kafka {
    fn describe(&self) -> BoxFuture<'_, Result<Topic, ReadError>> {
        Box::pin(async move {
            let topic = self.settings.topic.as_str();
            let metadata = self.metadata().await?;
            let exchange = move |broker: Arc<Broker>| async move {
                let leaders = broker.topic(topic, false).await?.leaders;
                Ok::<_, BrokerError>((leaders, requests::topic_id(&broker, topic).await?))
            };
            let (leaders, identity) = self.call(&metadata, &metadata.source, exchange).await?;
            if leaders != metadata.leaders {
                metadata.invalidate();
                let reason = "the topic's partitions or their leaders are changing";
                return Err(ReadError::Unavailable(reason.to_owned()));
            }
            Box::pin(self.describe_partitions(&metadata, identity)).await
        })
    }

    fn offset_at(&self, bounds: Bounds, time_ms: i64) -> BoxFuture<'_, Result<u64, ReadError>> {
        Box::pin(async move {
            let topic = self.settings.topic.as_str();
            let metadata = self.metadata().await?;
            let leader = metadata.leader(bounds.partition)?;
            let exchange = move |broker: Arc<Broker>| async move {
                requests::offset_at(&broker, topic, bounds.partition, time_ms).await
            };
            let found = self.call(&metadata, leader, exchange).await?;
            Ok(found.unwrap_or(bounds.end))
        })
    }

    fn fetch(
        &self,
        partition: u32,
        offset: u64,
    ) -> BoxFuture<'_, Result<(Fetched, Identity), ReadError>> {
        Box::pin(async move {
            let topic = self.settings.topic.as_str();
            let metadata = self.metadata().await?;
            let leader = metadata.leader(partition)?;
            let exchange = move |broker: Arc<Broker>| async move {
                let batches =
                    requests::fetch(&broker, topic, partition, offset, FETCH_BYTES).await?;
                let mut identity = None;
                if batches.as_ref().is_some_and(|it| !it.bytes.is_empty()) {
                    identity = requests::topic_id(&broker, topic).await?;
                }
                Ok::<_, BrokerError>((batches, identity))
            };
            let (batches, identity) = self.call(&metadata, leader, exchange).await?;
            let Some(batches) = batches else {
                // The broker says that the offset is out of range. It may be a former leader with a shorter log, so
                // look up the leader again on the next attempt.
                metadata.invalidate();
                for bounds in self.bounds(&metadata, leader, vec![partition]).await? {
                    bounds.check(offset)?;
                }
                let reason = format!("the broker answered that offset {offset} is out of range");
                return Err(ReadError::Unavailable(reason));
            };
            let fetched = blocking::run(move || batches.decode(offset)).await?;
            Ok((fetched, identity))
        })
    }

    fn verify(&self, partition: u32, read: Fingerprint) -> BoxFuture<'_, Result<(), ReadError>> {
        Box::pin(async move {
            let (topic, offset) = (self.settings.topic.as_str(), read.offset);
            let metadata = self.metadata().await?;
            let leader = metadata.leader(partition)?;
            // With a limit of one byte, the broker returns exactly one batch.
            let exchange = move |broker: Arc<Broker>| async move {
                requests::fetch(&broker, topic, partition, offset, 1).await
            };
            let batches = self.call(&metadata, leader, exchange).await?;
            if let Some(batches) = batches {
                return blocking::run(move || batches.verify(read)).await;
            }
            let bounds = self.bounds(&metadata, leader, vec![partition]).await?;
            if bounds.iter().any(|it| offset < it.first) {
                return Ok(());
            }
            // This broker may be a former leader with a shorter log.
            metadata.invalidate();
            if bounds.iter().any(|it| offset >= it.end) {
                return Err(ReadError::Diverged { offset });
            }
            let reason = format!("the broker answered that offset {offset} is out of range");
            Err(ReadError::Unavailable(reason))
        })
    }
}

#[cfg(test)]
mod tests;
