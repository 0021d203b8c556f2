//! The broker that the seeds share, and the stranger: another cluster, which gets the broker's old address.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use harness::{ports, repository, temp_dir, tools, wait};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::door::Door;
use super::reference::{Kind, Reference};
use crate::outbox::brokers::{Nats, class_path, java};
use crate::outbox::support::SOON;

const SINK_TOPIC: &str = "payments";
const KAFKA_SINK_PARTITIONS: usize = 3;
/// Allows transactions on a single broker, and makes it compact and throttle promptly.
const KAFKA_PROPERTIES: &str = "process.roles=broker,controller\nnode.id=1\ncontroller.listener.names=CONTROLLER\n\
    listener.security.protocol.map=NODE:PLAINTEXT,CLIENT:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
    inter.broker.listener.name=CLIENT\ntransaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n\
    transaction.state.log.num.partitions=1\nlog.cleaner.backoff.ms=100\nlog.cleaner.dedupe.buffer.size=2000000\n\
    log.index.size.max.bytes=65536\nquota.window.num=2\nbroker.heartbeat.interval.ms=200\nnum.network.threads=1\n";

/// A Kafka cluster of one broker, which runs in the process of the [`Reference`].
struct KafkaCluster {
    id: &'static str,
    directory: TempDir,
    for_node: SocketAddr,
    for_client: SocketAddr,
    controller: SocketAddr,
}

impl KafkaCluster {
    fn new(id: &'static str) -> Self {
        Self {
            id,
            directory: temp_dir(),
            for_node: ports::free_address(),
            for_client: ports::free_address(),
            controller: ports::free_address(),
        }
    }

    /// The broker tells the node to connect to `advertised`.
    fn start(&self, reference: &Reference, advertised: SocketAddr) {
        let (node, client, controller) = (self.for_node, self.for_client, self.controller);
        let properties = format!(
            "{KAFKA_PROPERTIES}log.dirs={}/data\ncontroller.quorum.voters=1@{controller}\n\
             listeners=NODE://{node},CLIENT://{client},CONTROLLER://{controller}\n\
             advertised.listeners=NODE://{advertised},CLIENT://{client}\n",
            self.directory.path().display()
        );
        let file = self.directory.path().join("server.properties");
        fs::write(&file, properties).unwrap();
        reference.request("start", "", json!({"file": file, "cluster": self.id}));
    }

    fn stop(&self, reference: &Reference) {
        let file = self.directory.path().join("server.properties");
        reference.request("stop", "", json!({"file": file}));
    }
}

enum Clusters {
    Kafka {
        home: Box<KafkaCluster>,
        stranger: Box<KafkaCluster>,
    },
    Nats {
        home: Box<Nats>,
        stranger: Box<Nats>,
    },
}

pub(super) struct Broker {
    pub(super) reference: Reference,
    clusters: Clusters,
    /// Where the node reaches the broker now, and where it will after the move.
    address: SocketAddr,
    next_address: SocketAddr,
    doors: Vec<Door>,
}

impl Broker {
    /// `None` skips the test.
    pub(super) fn kafka(test: &str) -> Option<Self> {
        let home = KafkaCluster::new("cGhhbGFueC1sZWRnZXItMQ");
        let stranger = KafkaCluster::new("cGhhbGFueC1sZWRnZXItMg");
        let mut program = java(&class_path(test)?);
        program.arg(repository().join("tests/clients/kafka/Ledger.java"));
        program.arg(home.for_client.to_string());
        let reference = Reference::spawn(Kind::Kafka, program);
        let (home, stranger) = (Box::new(home), Box::new(stranger));
        let mut broker = Self::new(reference, Clusters::Kafka { home, stranger });
        broker.start();
        let topic = json!({"partitions": KAFKA_SINK_PARTITIONS});
        broker.reference.request("create", SINK_TOPIC, topic);
        Some(broker)
    }

    /// `None` skips the test.
    pub(super) fn nats(test: &str) -> Option<Self> {
        let mut program = Command::new(tools::python(test)?.join("python"));
        let (home, stranger) = (Box::new(Nats::plain(test)?), Box::new(Nats::plain(test)?));
        program.arg(repository().join("tests/clients/ledger_nats.py"));
        program.arg(home.server.address.to_string());
        let reference = Reference::spawn(Kind::Nats, program);
        // NATS has no cluster id, so a sink cannot tell a stranger whose stream takes the same subject.
        let server = json!({"server": stranger.server.address});
        reference.request("delete", SINK_TOPIC, server);
        Some(Self::new(reference, Clusters::Nats { home, stranger }))
    }

    fn new(reference: Reference, clusters: Clusters) -> Self {
        let mut broker = Self {
            reference,
            clusters,
            address: ports::free_address(),
            next_address: ports::free_address(),
            doors: Vec::new(),
        };
        broker.open_door();
        broker
    }

    fn open_door(&mut self) {
        let server = match &self.clusters {
            Clusters::Kafka { home, .. } => home.for_node,
            Clusters::Nats { home, .. } => home.server.address,
        };
        self.doors.push(Door::open(self.address, server));
    }

    /// The keys that sinks and sources share. One of the listed addresses is dead at any time.
    pub(super) fn connection_keys(&self) -> String {
        let (address, next) = (self.address, self.next_address);
        match &self.clusters {
            Clusters::Kafka { home, .. } => {
                let (gone, bootstrap) = (ports::free_address(), home.for_node);
                format!("kind = \"kafka\"\nbrokers = [\"{gone}\", \"{bootstrap}\"]\n")
            }
            Clusters::Nats { .. } => {
                format!("kind = \"nats\"\nservers = [\"nats://{address}\", \"nats://{next}\"]\n")
            }
        }
    }

    /// The section `[sinks.out]`.
    pub(super) fn sink(&self) -> String {
        let key = match self.reference.kind {
            Kind::Kafka => "topic",
            Kind::Nats => "subject",
        };
        let connection = self.connection_keys();
        format!("[sinks.out]\n{connection}{key} = {SINK_TOPIC:?}\n")
    }

    /// Limits the bytes a second that the node may read and write. NATS has no such quota.
    pub(super) fn set_quota(&self, rate: Option<usize>) {
        if self.reference.kind == Kind::Kafka {
            self.reference.request("quota", "", json!({"rate": rate}));
        }
    }

    /// Kafka shuts down, and NATS is killed.
    pub(super) fn stop(&mut self) {
        match &mut self.clusters {
            Clusters::Kafka { home, .. } => home.stop(&self.reference),
            Clusters::Nats { home, .. } => home.server.kill(),
        }
    }

    pub(super) fn start(&mut self) {
        match &mut self.clusters {
            Clusters::Kafka { home, .. } => home.start(&self.reference, self.address),
            Clusters::Nats { home, .. } => {
                home.server.start();
                let log = home.server.directory.path().join("log");
                wait::until("NATS is ready", SOON, || {
                    let log = fs::read_to_string(&log).unwrap();
                    log.contains("Server is ready").then_some(())
                });
            }
        }
    }

    pub(super) fn stop_and_pass_address_on(&mut self) {
        let stranger = match &self.clusters {
            Clusters::Kafka { stranger, .. } => {
                stranger.start(&self.reference, self.address);
                stranger.for_node
            }
            Clusters::Nats { stranger, .. } => stranger.server.address,
        };
        self.stop();
        self.doors.clear();
        self.doors.push(Door::open(self.address, stranger));
    }

    /// Kafka's stranger keeps the old address. That of NATS gives it up, because the node's settings list it.
    pub(super) fn start_at_new_address(&mut self) {
        if self.reference.kind == Kind::Nats {
            self.doors.clear();
        }
        self.address = self.next_address;
        self.open_door();
        self.start();
    }

    /// A Kafka broker creates the topics that a sink asks for. A NATS server creates no streams.
    pub(super) fn topics_of_stranger(&self) -> Vec<Value> {
        let Clusters::Kafka { stranger, .. } = &self.clusters else {
            return Vec::new();
        };
        let server = json!({"server": stranger.for_client});
        serde_json::from_value(self.reference.request("topics", "", server)).unwrap()
    }

    /// The bodies of the sink's messages, partition by partition.
    pub(super) fn sink_messages(&self) -> Vec<String> {
        let partitions = match self.reference.kind {
            Kind::Kafka => KAFKA_SINK_PARTITIONS,
            Kind::Nats => 1,
        };
        let read = |partition: usize| -> Vec<String> {
            let request = json!({"partition": partition, "from": 0, "values": true});
            let mut answer = self.reference.request("read", SINK_TOPIC, request);
            serde_json::from_value(answer["values"].take()).unwrap()
        };
        (0..partitions).flat_map(read).collect()
    }
}
