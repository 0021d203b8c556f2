//! Kafka: one structured CloudEvent per record, keyed by its stream, acknowledged by all in-sync
//! replicas.
//!
//! A partition stores a record batch as a whole or not at all, so a batch may hold several messages of one aggregate.
//! Partitions fail independently, so one without a leader does not hold up the others.

pub(crate) mod broker;
pub(crate) mod discovery;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_base::settings::SinkSettings;
use phalanx_net::http_client::describe;
use rskafka::protocol::error::Error as ErrorCode;
use tokio::time::Instant;

use self::broker::{Address, Batches, Broker, BrokerError, Security, Topic};
use self::discovery::Discovery;
use super::connection::Connection;
use super::{Delivery, DeliveryError, SetupError, Sink, SinkLimits, within};
use crate::message::{Message, Run};
use crate::model::Destination;

/// The metadata refresh interval, as in the Java client.
const METADATA_MAX_AGE: Duration = Duration::from_secs(300);
/// Minimum time between metadata refreshes after failures.
const METADATA_MIN_AGE: Duration = Duration::from_millis(500);

/// The outcome of each partition's batch.
type Outcomes = BTreeMap<usize, Result<(), DeliveryError>>;

#[derive(Debug)]
pub(super) struct Kafka {
    settings: SinkSettings,
    discovery: Discovery,
    metadata: Connection<Metadata>,
    /// One connection to each broker that leads a partition. Each is locked, because a broker handles one
    /// request per connection at a time.
    links: Mutex<BTreeMap<Address, Arc<tokio::sync::Mutex<Link>>>>,
}

#[derive(Debug)]
struct Metadata {
    /// The broker that supplied this metadata.
    source: Address,
    /// The leader of each partition, if it has one, indexed by partition.
    leaders: Vec<Option<Address>>,
    read: Instant,
    has_failed: AtomicBool,
}

impl Metadata {
    fn is_usable(&self) -> bool {
        let has_failed = self.has_failed.load(Ordering::Relaxed);
        let age = self.read.elapsed();
        age < METADATA_MIN_AGE || (age < METADATA_MAX_AGE && !has_failed)
    }
}

#[derive(Debug, Default)]
struct Link {
    broker: Option<Broker>,
    /// When the broker's throttling ends. A request sent earlier might time out and still be stored.
    throttled_until: Option<Instant>,
}

impl Kafka {
    pub(super) fn new(settings: &SinkSettings) -> Result<Self, SetupError> {
        Security::read(settings)?;
        let discovery = Discovery::creating_topic();
        if !settings.cluster_id.is_empty() {
            discovery.pin_cluster(&settings.cluster_id);
        }
        Ok(Self {
            settings: settings.clone(),
            discovery,
            metadata: Connection::new(),
            links: Mutex::default(),
        })
    }

    async fn read_metadata(&self) -> Result<Metadata, DeliveryError> {
        let (source, Topic { leaders, .. }) = self.discovery.read(&self.settings).await?;
        (self.links.lock()).retain(|address, _| leaders.iter().flatten().any(|it| it == address));
        Ok(Metadata {
            source,
            leaders,
            read: Instant::now(),
            has_failed: AtomicBool::new(false),
        })
    }

    /// Sends the batches, with one request per leader.
    async fn produce(&self, metadata: &Metadata, batches: Batches<'_>) -> Outcomes {
        let mut outcomes = Outcomes::new();
        let mut by_leader: BTreeMap<&Address, Batches<'_>> = BTreeMap::new();
        for (partition, messages) in batches {
            if let Some(Some(leader)) = metadata.leaders.get(partition) {
                (by_leader.entry(leader).or_default()).insert(partition, messages);
            } else {
                let reason = format!("partition {partition} has no leader");
                outcomes.insert(partition, Err(DeliveryError::unavailable(reason)));
            }
        }
        let mut requests = Vec::new();
        for (leader, batches) in &by_leader {
            requests.push(async move {
                let answered = Box::pin(self.produce_at(leader, batches)).await;
                let outcome = |partition| match &answered {
                    Ok(errors) => outcome_of(partition, errors),
                    Err(error) => Err(error.clone()),
                };
                let outcomes: Outcomes = batches.keys().map(|it| (*it, outcome(*it))).collect();
                if has_unavailable(&outcomes) {
                    self.discovery.suspect([*leader, &metadata.source]);
                }
                outcomes
            });
        }
        outcomes.extend(join_all(requests).await.into_iter().flatten());
        if has_unavailable(&outcomes) {
            metadata.has_failed.store(true, Ordering::Relaxed);
        }
        outcomes
    }

    /// Sends the batches to one broker. The wait for the connection has its own timeout, so that the request still gets
    /// the full timeout once it is sent.
    async fn produce_at(
        &self,
        address: &Address,
        batches: &Batches<'_>,
    ) -> Result<BTreeMap<usize, Option<ErrorCode>>, DeliveryError> {
        let timeout = self.settings.timeout();
        let deadline = Instant::now() + timeout;
        let link = Arc::clone(self.links.lock().entry(address.clone()).or_default());
        let mut link = within(timeout, async { Ok(link.lock().await) }).await?;
        if let Some(until) = link.throttled_until.filter(|it| *it > Instant::now()) {
            tokio::time::sleep_until(until.min(deadline)).await;
            if until > deadline {
                let reason =
                    format!("the broker {address} is throttling this client for exceeding a quota");
                return Err(DeliveryError::unavailable(reason));
            }
        }
        // Take the connection out of `link`, and put it back only after a response. A failure or a timeout
        // then drops it, which closes it.
        let open = link.broker.take();
        let attempt = async {
            // Brokers close idle connections, so reconnect if a reused one fails.
            if let Some(broker) = open
                && let Ok(produced) = broker.produce(&self.settings, batches).await
            {
                return Ok((broker, produced));
            }
            let broker = self.discovery.connect(address, &self.settings).await?;
            let produced = broker.produce(&self.settings, batches).await?;
            Ok::<_, BrokerError>((broker, produced))
        };
        let attempt = Box::pin(async { attempt.await.map_err(|error| failed(address, &error)) });
        let (broker, produced) = within(timeout, attempt).await?;
        link.broker = Some(broker);
        link.throttled_until = Some(Instant::now() + produced.throttle);
        Ok(produced.errors)
    }

    /// Sends messages individually, stopping at the first failure.
    async fn produce_singly(&self, metadata: &Metadata, partition: usize, run: &Run) -> Delivery {
        let mut delivery = Delivery::of(0, Ok(()));
        for message in run {
            let batch = Batches::from([(partition, vec![&**message])]);
            let outcomes = self.produce(metadata, batch).await;
            delivery.error = outcomes.into_values().find_map(Result::err);
            if delivery.error.is_some() {
                break;
            }
            delivery.acknowledged += 1;
        }
        delivery
    }
}

impl Sink for Kafka {
    fn limits(&self) -> SinkLimits {
        SinkLimits {
            batch_messages: 1000,
            batches_in_flight: 2,
        }
    }

    fn deliver<'a>(&'a self, runs: &'a [Run]) -> BoxFuture<'a, Vec<Delivery>> {
        Box::pin(async move {
            let metadata = Box::pin(self.metadata.get(Metadata::is_usable, self.read_metadata()));
            let metadata = match metadata.await {
                Ok(metadata) => metadata,
                Err(error) => return vec![Delivery::of(0, Err(error)); runs.len()],
            };
            let (mut batches, mut partitions) = (Batches::new(), Vec::new());
            for run in runs {
                let key = run.first().map(|first| key(first)).unwrap_or_default();
                let partition = partition_of(&key, metadata.leaders.len());
                (batches.entry(partition).or_default()).extend(run.iter().map(|it| &**it));
                partitions.push(partition);
            }
            let mut outcomes = self.produce(&metadata, batches.clone()).await;
            let mut deliveries = Vec::new();
            for (run, partition) in runs.iter().zip(partitions) {
                let outcome = outcomes[&partition].clone();
                if batches[&partition].len() == 1 || !is_refusal(&outcome) {
                    deliveries.push(Delivery::of(run.len(), outcome));
                    continue;
                }
                // The broker refused the whole batch, perhaps only for its total size. Resend the messages one
                // at a time, to find out which of them it refuses, if any.
                let delivery = self.produce_singly(&metadata, partition, run).await;
                if let Some(error) = &delivery.error {
                    outcomes.insert(partition, Err(error.clone()));
                }
                deliveries.push(delivery);
            }
            deliveries
        })
    }

    fn destination(&self) -> Option<Destination> {
        Some(Destination {
            cluster_id: self.discovery.cluster_id.get()?.clone(),
            brokers: self.settings.brokers.clone(),
        })
    }

    fn restore_destination(&self, stored: Destination) {
        if stored.brokers == self.settings.brokers {
            self.discovery.pin_cluster(&stored.cluster_id);
        }
    }
}

/// The Kafka record key: the aggregate's `type/id`.
fn key(message: &Message) -> Vec<u8> {
    message.stream.to_string().into_bytes()
}

pub(crate) fn failed(address: &Address, error: &BrokerError) -> DeliveryError {
    DeliveryError::unavailable(format!("the broker {address}: {}", describe(error)))
}

fn outcome_of(
    partition: usize,
    errors: &BTreeMap<usize, Option<ErrorCode>>,
) -> Result<(), DeliveryError> {
    use ErrorCode::{InvalidRecord, MessageTooLarge, RecordListTooLarge, UnknownServerError};
    match errors.get(&partition).unwrap_or(&Some(UnknownServerError)) {
        None => Ok(()),
        Some(code @ (MessageTooLarge | RecordListTooLarge | InvalidRecord)) => Err(
            DeliveryError::Refused(format!("the broker answered {code}")),
        ),
        Some(code) => Err(DeliveryError::unavailable(format!(
            "the broker answered {code} for partition {partition}"
        ))),
    }
}

fn has_unavailable(outcomes: &Outcomes) -> bool {
    outcomes.values().any(|it| it.is_err() && !is_refusal(it))
}

fn is_refusal(outcome: &Result<(), DeliveryError>) -> bool {
    matches!(outcome, Err(DeliveryError::Refused(_)))
}

/// The partition that Java's producer picks for a key: MurmurHash2 with Kafka's seed, without its sign
/// bit. Kafka clients differ in their hash. This follows Java's, because topics that are joined by key
/// must be partitioned alike.
fn partition_of(key: &[u8], partitions: usize) -> usize {
    const SEED: u32 = 0x9747_b28c;
    const MULTIPLIER: u32 = 0x5bd1_e995;
    let (words, tail) = key.as_chunks::<4>();
    let mut hash = SEED ^ key.len() as u32;
    for word in words {
        let mixed = u32::from_le_bytes(*word).wrapping_mul(MULTIPLIER);
        hash = hash.wrapping_mul(MULTIPLIER) ^ (mixed ^ (mixed >> 24)).wrapping_mul(MULTIPLIER);
    }
    if !tail.is_empty() {
        let bytes = tail.iter().rev();
        let word = bytes.fold(0_u32, |word, byte| (word << 8) | u32::from(*byte));
        hash = (hash ^ word).wrapping_mul(MULTIPLIER);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(MULTIPLIER);
    hash ^= hash >> 15;
    (hash & 0x7fff_ffff) as usize % partitions
}
