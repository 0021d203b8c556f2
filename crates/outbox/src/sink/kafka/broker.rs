//! A connection to a Kafka broker, and the two requests that a producer makes.
//!
//! These use rskafka's protocol layer, because its client resends already stored batches whenever a
//! response has a throttle time.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Debug, Display};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use phalanx_base::settings::{SaslMechanism, SinkSettings};
use phalanx_net::http_client::tls_config;
use rskafka::client::{Credentials, SaslConfig};
use rskafka::messenger::{Messenger, RequestError, SaslError, SyncVersionsError};
use rskafka::protocol::error::Error as ErrorCode;
use rskafka::protocol::messages::{
    MetadataRequest, MetadataRequestTopic, ProduceRequest, ProduceRequestPartitionData,
    ProduceRequestTopicData,
};
use rskafka::protocol::primitives::{Boolean, Int16, Int32, NullableString, Records, String_};
use rskafka::protocol::record::{
    ControlBatchOrRecords, Record, RecordBatch, RecordBatchCompression, RecordBatchTimestampType,
    RecordHeader,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::{InvalidDnsNameError, ServerName};

use super::super::{SetupError, read_secret};
use super::key;
use crate::message::{MEDIA_TYPE, Message};

/// The size limit of a broker's response, and therefore of a record batch that a source can fetch.
const MAX_RESPONSE_BYTES: usize = 64 << 20;
/// `acks` for all in-sync replicas.
const ALL_REPLICAS: Int16 = Int16(-1);

/// The messages for each partition, in order.
pub(super) type Batches<'a> = BTreeMap<usize, Vec<&'a Message>>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Address {
    host: String,
    port: u16,
}

impl Address {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        Some(Self {
            host: host.trim_matches(['[', ']']).to_owned(),
            port: port.parse().ok()?,
        })
    }
}

impl Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum BrokerError {
    #[error(transparent)]
    Setup(#[from] SetupError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Name(#[from] InvalidDnsNameError),
    #[error("the handshake failed; check `tls` and the port")]
    Handshake(#[from] SyncVersionsError),
    #[error("the login failed")]
    Login(#[from] SaslError),
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("the topic is not available: {0}")]
    Topic(ErrorCode),
    #[error(
        "it belongs to the Kafka cluster {found:?}, not to {expected:?}; if the cluster was replaced on purpose, set `cluster_id` in each of its sinks, and restart this node"
    )]
    OtherCluster { expected: String, found: String },
    #[error("no answer within {} ms", .0.as_millis())]
    Silent(Duration),
    /// The broker reads nothing more from this connection for so long.
    #[error("it is throttling this client for exceeding a quota")]
    Throttled(Duration),
}

/// TLS and SASL configuration. The files are reread for each connection, so they can be rotated.
pub(crate) struct Security {
    tls: Option<TlsConnector>,
    sasl: Option<SaslConfig>,
}

impl Security {
    pub(crate) fn read(settings: &SinkSettings) -> Result<Self, SetupError> {
        let (mut tls, mut sasl) = (None, None);
        if settings.uses_tls() {
            tls = Some(Arc::new(tls_config(settings.ca_file.as_deref())?).into());
        }
        if let Some(file) = &settings.password_file {
            let credentials = Credentials::new(settings.username.clone(), read_secret(file)?);
            sasl = Some(match settings.sasl_mechanism {
                Some(SaslMechanism::Plain) | None => SaslConfig::Plain(credentials),
                Some(SaslMechanism::ScramSha256) => SaslConfig::ScramSha256(credentials),
                Some(SaslMechanism::ScramSha512) => SaslConfig::ScramSha512(credentials),
                Some(_) => unreachable!("the settings have no other mechanism"),
            });
        }
        Ok(Self { tls, sasl })
    }
}

pub(crate) trait Socket: AsyncRead + AsyncWrite + Debug + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Debug + Send + Unpin> Socket for T {}

/// A broker's response to a produce request.
#[derive(Debug)]
pub(super) struct Produced {
    /// Each partition's error, or `None` if the broker stored the partition's batch.
    pub(super) errors: BTreeMap<usize, Option<ErrorCode>>,
    /// How long the broker will read nothing more from this connection, because of a quota.
    pub(super) throttle: Duration,
}

/// A topic's metadata from one broker.
#[derive(Debug)]
pub(crate) struct Topic {
    /// The leader of each partition, or `None` for a partition without one. The list is never empty.
    pub(crate) leaders: Vec<Option<Address>>,
    /// The brokers that hold any partition.
    pub(super) replicas: BTreeSet<Address>,
    pub(super) cluster_id: Option<String>,
}

/// An authenticated connection.
#[derive(Debug)]
pub(crate) struct Broker(pub(crate) Messenger<Box<dyn Socket>>);

impl Broker {
    pub(super) async fn connect(
        address: &Address,
        settings: &SinkSettings,
    ) -> Result<Self, BrokerError> {
        let Security { tls, sasl } = Security::read(settings)?;
        let tcp = TcpStream::connect((address.host.as_str(), address.port)).await?;
        tcp.set_nodelay(true)?;
        let socket: Box<dyn Socket> = match tls {
            Some(tls) => {
                let name = ServerName::try_from(address.host.clone())?;
                Box::new(tls.connect(name, tcp).await?)
            }
            None => Box::new(tcp),
        };
        let mut messenger = Messenger::new(socket, MAX_RESPONSE_BYTES, "phalanx".into());
        messenger.sync_versions().await?;
        if let Some(sasl) = sasl {
            messenger.do_sasl(sasl).await?;
        }
        Ok(Self(messenger))
    }

    /// Asks about no topic, so that none is created.
    pub(super) async fn cluster_id(&self) -> Result<Option<String>, BrokerError> {
        let request = MetadataRequest {
            topics: Some(Vec::new()),
            allow_auto_topic_creation: None,
        };
        let response = self.0.request(request).await?;
        Ok(response.cluster_id.and_then(|it| it.0))
    }

    /// Fetches the topic's metadata. With `may_create`, a broker with auto-creation enabled creates a missing
    /// topic.
    pub(crate) async fn topic(&self, topic: &str, may_create: bool) -> Result<Topic, BrokerError> {
        let name = String_(topic.to_owned());
        let request = MetadataRequest {
            topics: Some(vec![MetadataRequestTopic { name }]),
            allow_auto_topic_creation: Some(Boolean(may_create)),
        };
        let mut response = self.0.request(request).await?;
        let unknown = BrokerError::Topic(ErrorCode::UnknownTopicOrPartition);
        let mut partitions = match response.topics.pop().map(|it| (it.error, it.partitions)) {
            Some((Some(code), _)) => return Err(BrokerError::Topic(code)),
            Some((None, partitions)) if !partitions.is_empty() => partitions,
            _ => return Err(unknown),
        };
        partitions.sort_by_key(|partition| partition.partition_index);
        let address = |id| {
            let broker = response.brokers.iter().find(|it| it.node_id == id)?;
            Some(Address {
                host: broker.host.0.clone(),
                port: u16::try_from(broker.port.0).ok()?,
            })
        };
        let replicas = partitions
            .iter()
            .flat_map(|it| it.replica_nodes.0.iter().flatten());
        Ok(Topic {
            leaders: partitions.iter().map(|it| address(it.leader_id)).collect(),
            replicas: replicas.copied().filter_map(address).collect(),
            cluster_id: response.cluster_id.and_then(|it| it.0),
        })
    }

    /// Sends each batch once, and waits for all in-sync replicas.
    pub(super) async fn produce(
        &self,
        settings: &SinkSettings,
        batches: &Batches<'_>,
    ) -> Result<Produced, BrokerError> {
        let partition_data =
            (batches.iter()).map(|(partition, messages)| ProduceRequestPartitionData {
                index: Int32(*partition as i32),
                records: Records(vec![record_batch(messages)]),
            });
        let request = ProduceRequest {
            transactional_id: NullableString(None),
            acks: ALL_REPLICAS,
            timeout_ms: Int32(settings.timeout().as_millis() as i32),
            topic_data: vec![ProduceRequestTopicData {
                name: String_(settings.topic.clone()),
                partition_data: partition_data.collect(),
            }],
        };
        let response = self.0.request(request).await?;
        let partitions = (response.responses.iter()).flat_map(|topic| &topic.partition_responses);
        let errors = partitions.map(|it| (it.index.0 as usize, it.error));
        let throttle_ms = (response.throttle_time_ms).and_then(|it| u64::try_from(it.0).ok());
        Ok(Produced {
            errors: errors.collect(),
            throttle: Duration::from_millis(throttle_ms.unwrap_or(0)),
        })
    }
}

fn record_batch(messages: &[&Message]) -> RecordBatch {
    // Use the current time: with an old event's own time, retention could delete it immediately.
    let now_ms = Timestamp::now().as_millisecond();
    let records = (0..).zip(messages).map(|(offset, it)| record(offset, it));
    RecordBatch {
        base_offset: 0,
        partition_leader_epoch: 0,
        last_offset_delta: messages.len() as i32 - 1,
        first_timestamp: now_ms,
        max_timestamp: now_ms,
        // Not an idempotent producer.
        producer_id: -1,
        producer_epoch: -1,
        base_sequence: -1,
        records: ControlBatchOrRecords::Records(records.collect()),
        compression: RecordBatchCompression::NoCompression,
        is_transactional: false,
        timestamp_type: RecordBatchTimestampType::CreateTime,
    }
}

fn record(offset_delta: i32, message: &Message) -> Record {
    let header = |key: &str, value: String| RecordHeader {
        key: key.to_owned(),
        value: value.into_bytes(),
    };
    let mut headers = vec![header("content-type", MEDIA_TYPE.to_owned())];
    headers.extend((message.outgoing_trace).map(|trace| header("traceparent", trace.to_string())));
    Record {
        timestamp_delta: 0,
        offset_delta,
        key: Some(key(message)),
        value: Some(message.body.to_vec()),
        headers,
    }
}
