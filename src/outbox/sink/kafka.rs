//! Kafka: one structured CloudEvent per record, keyed by its stream, acknowledged by all in-sync
//! replicas.
//!
//! A partition stores a record batch as a whole or not at all, so a batch may hold several messages
//! of one aggregate.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use jiff::Timestamp;
use phalanx_actors::replay::ports::BoxFuture;
use rskafka::BackoffConfig;
use rskafka::chrono::DateTime;
use rskafka::client::error::{Error, ProtocolError};
use rskafka::client::partition::{Compression, PartitionClient, UnknownTopicHandling};
use rskafka::client::{Client, ClientBuilder, Credentials, SaslConfig};
use rskafka::record::Record;

use super::connection::Connection;
use super::{Delivery, DeliveryError, SetupError, Sink, SinkLimits, read_secret, within};
use crate::net::http_client::{describe, tls_config};
use crate::outbox::message::{MEDIA_TYPE, Message, Run};
use crate::settings::{SaslMechanism, SinkSettings};

/// After this time the number of partitions is read again, as Java's client does.
const METADATA_MAX_AGE: Duration = Duration::from_secs(300);
/// The client retries only through a change of leaders. Longer outages are the breaker's job.
const CLIENT_BACKOFF: BackoffConfig = BackoffConfig {
    init_backoff: Duration::from_millis(100),
    max_backoff: Duration::from_millis(500),
    base: 2.0,
    deadline: Some(Duration::from_secs(1)),
};

#[derive(Debug)]
pub(super) struct Kafka {
    settings: SinkSettings,
    topic: Connection<Topic>,
}

#[derive(Debug)]
struct Topic {
    client: Client,
    partitions: Vec<Connection<PartitionClient>>,
    opened: Instant,
    /// After a failure, the brokers are looked up again.
    has_failed: AtomicBool,
}

impl Kafka {
    pub(super) fn new(settings: &SinkSettings) -> Result<Self, SetupError> {
        builder(settings)?;
        Ok(Self {
            settings: settings.clone(),
            topic: Connection::new(),
        })
    }

    async fn connect(&self) -> Result<Topic, DeliveryError> {
        let name = &self.settings.topic;
        let builder = builder(&self.settings);
        let builder = builder.map_err(|error| DeliveryError::unavailable(error.to_string()))?;
        let client = builder.build().await.map_err(classify)?;
        // Asking for it by name creates the topic where the broker does that for any producer.
        let first = client.partition_client(name.clone(), 0, UnknownTopicHandling::Retry);
        first.await.map_err(classify)?;
        let topics = client.list_topics().await.map_err(classify)?;
        let count = match topics.iter().find(|topic| topic.name == *name) {
            Some(topic) if !topic.partitions.is_empty() => topic.partitions.len(),
            _ => return Err(DeliveryError::unavailable("the topic does not exist")),
        };
        Ok(Topic {
            client,
            partitions: (0..count).map(|_| Connection::new()).collect(),
            opened: Instant::now(),
            has_failed: AtomicBool::new(false),
        })
    }

    async fn produce(
        &self,
        topic: &Topic,
        partition: usize,
        records: Vec<Record>,
    ) -> Result<(), DeliveryError> {
        let open = async {
            let (name, number) = (self.settings.topic.clone(), partition as i32);
            let client = topic
                .client
                .partition_client(name, number, UnknownTopicHandling::Error);
            client.await.map_err(classify)
        };
        let attempt = Box::pin(async {
            let client = Box::pin(topic.partitions[partition].get(|_| true, open)).await?;
            let stored = client.produce(records, Compression::NoCompression).await;
            stored.map(drop).map_err(classify)
        });
        let result = within(self.settings.timeout(), attempt).await;
        if matches!(result, Err(DeliveryError::Unavailable { .. })) {
            topic.has_failed.store(true, Ordering::Relaxed);
        }
        result
    }

    /// Sends the runs of one partition, each with its index among all runs.
    async fn deliver_to(
        &self,
        topic: &Topic,
        partition: usize,
        runs: Vec<(usize, &Run)>,
    ) -> Vec<(usize, Delivery)> {
        let mut records = Vec::new();
        for (_, run) in &runs {
            records.extend(run.iter().map(|message| record(message)));
        }
        let is_single = records.len() == 1;
        let mut result = self.produce(topic, partition, records).await;
        let mut deliveries = Vec::new();
        for (index, run) in runs {
            if is_single || !matches!(result, Err(DeliveryError::Refused(_))) {
                deliveries.push((index, Delivery::of(run.len(), result.clone())));
                continue;
            }
            // The batch may be too large as a whole; single records show which one is refused.
            let mut delivery = Delivery::of(0, Ok(()));
            for message in run {
                let sent = self.produce(topic, partition, vec![record(message)]).await;
                delivery.error = sent.err();
                if delivery.error.is_some() {
                    break;
                }
                delivery.acknowledged += 1;
            }
            if let Some(error) = &delivery.error {
                result = Err(error.clone());
            }
            deliveries.push((index, delivery));
        }
        deliveries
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
            let topic = Box::pin(self.topic.get(is_usable, self.connect()));
            let topic = match within(self.settings.timeout(), topic).await {
                Ok(topic) => topic,
                Err(error) => return vec![Delivery::of(0, Err(error)); runs.len()],
            };
            let mut by_partition: BTreeMap<usize, Vec<(usize, &Run)>> = BTreeMap::new();
            for (index, run) in runs.iter().enumerate() {
                let key = run.first().map(|first| key(first)).unwrap_or_default();
                let partition = partition_of(&key, topic.partitions.len());
                by_partition
                    .entry(partition)
                    .or_default()
                    .push((index, run));
            }
            let mut sends = Vec::new();
            for (partition, runs) in by_partition {
                sends.push(self.deliver_to(&topic, partition, runs));
            }
            let deliveries: BTreeMap<_, _> = join_all(sends).await.into_iter().flatten().collect();
            deliveries.into_values().collect()
        })
    }
}

fn is_usable(topic: &Topic) -> bool {
    !topic.has_failed.load(Ordering::Relaxed) && topic.opened.elapsed() < METADATA_MAX_AGE
}

fn builder(settings: &SinkSettings) -> Result<ClientBuilder, SetupError> {
    let mut builder = ClientBuilder::new(settings.brokers.clone())
        .client_id("phalanx")
        .backoff_config(CLIENT_BACKOFF);
    if settings.uses_tls() {
        builder = builder.tls_config(Arc::new(tls_config(settings.ca_file.as_deref())?));
    }
    if let Some(file) = &settings.password_file {
        let credentials = Credentials::new(settings.username.clone(), read_secret(file)?);
        builder = builder.sasl_config(match settings.sasl_mechanism {
            Some(SaslMechanism::Plain) | None => SaslConfig::Plain(credentials),
            Some(SaslMechanism::ScramSha256) => SaslConfig::ScramSha256(credentials),
            Some(SaslMechanism::ScramSha512) => SaslConfig::ScramSha512(credentials),
        });
    }
    Ok(builder)
}

/// `type/id`.
fn key(message: &Message) -> Vec<u8> {
    message.stream.to_string().into_bytes()
}

fn record(message: &Message) -> Record {
    // With the event's own time, retention could delete an old event as soon as it is stored.
    let now = DateTime::from_timestamp_millis(Timestamp::now().as_millisecond());
    let mut headers = BTreeMap::from([("content-type".to_owned(), MEDIA_TYPE.into())]);
    if let Some(trace) = message.outgoing_trace {
        headers.insert("traceparent".to_owned(), trace.to_string().into_bytes());
    }
    Record {
        key: Some(key(message)),
        value: Some(message.body.to_vec()),
        headers,
        timestamp: now.unwrap_or_default(),
    }
}

fn classify(error: Error) -> DeliveryError {
    match error {
        Error::ServerError {
            protocol_error:
                refusal @ (ProtocolError::MessageTooLarge
                | ProtocolError::RecordListTooLarge
                | ProtocolError::InvalidRecord),
            ..
        } => DeliveryError::Refused(format!("the broker answered {refusal}")),
        error => DeliveryError::unavailable(describe(&error)),
    }
}

/// The partition that Java's producer picks for a key: MurmurHash2 with Kafka's seed, without its
/// sign bit. Other clients differ, and topics that are joined by key must agree.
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
