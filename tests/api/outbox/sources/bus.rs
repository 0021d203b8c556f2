//! A broker and its producer, which is `Produce.java` or `produce_nats.py`. Both take the same requests.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::process::{Child, ChildStdout, Command, Stdio};

use harness::authority::Files;
use harness::{repository, tools};
use serde_json::{Value, json};

use crate::outbox::brokers::{Kafka, Nats, PASSWORD, Server};

/// Allows transactions on a single broker, and makes it compact promptly.
const KAFKA_PROPERTIES: &str = "transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n\
    transaction.state.log.num.partitions=1\nlog.cleaner.backoff.ms=200";
const PRODUCER_LOG: &str = "producer.log";

/// It starts with the empty topic or stream `deposits`, which has one partition.
pub(crate) struct Bus {
    pub(super) server: Server,
    /// The topic or stream that requests and new sources refer to.
    pub(super) topic: &'static str,
    connection_keys: String,
    producer: Child,
    answers: BufReader<ChildStdout>,
}

impl Bus {
    /// With a SASL mechanism, sources log in over TLS. `None` skips the test.
    pub(in crate::outbox) fn kafka(test: &str, mechanism: Option<&str>) -> Option<Self> {
        let kafka = Kafka::start(test, KAFKA_PROPERTIES)?;
        let sink = mechanism.map_or_else(|| kafka.plain_sink("x"), |it| kafka.sink("x", it));
        let producer = kafka.producer();
        Some(Self::start(kafka.server, &sink, producer))
    }

    /// Sources reach this broker at `address`.
    pub(super) fn kafka_at(kafka: Kafka, address: SocketAddr) -> Self {
        let sink = kafka.plain_sink("x");
        let sink = sink.replace(&kafka.server.address.to_string(), &address.to_string());
        let producer = kafka.producer();
        Self::start(kafka.server, &sink, producer)
    }

    pub(crate) fn nats(test: &str) -> Option<Self> {
        let (mut producer, nats) = (nats_producer(test)?, Nats::plain(test)?);
        producer.arg(format!("nats://{}", nats.server.address));
        Some(Self::start(nats.server, &nats.sink, producer))
    }

    /// Starts NATS with TLS and a password.
    pub(super) fn secure_nats(test: &str) -> Option<Self> {
        let (mut producer, nats) = (nats_producer(test)?, Nats::start(test)?);
        producer.arg(format!("tls://phalanx:{PASSWORD}@{}", nats.server.address));
        producer.arg(Files::within(nats.server.directory.path()).ca);
        Some(Self::start(nats.server, &nats.sink, producer))
    }

    /// A source connects with the same keys as the section `sink`.
    fn start(server: Server, sink: &str, mut command: Command) -> Self {
        let log = File::create(server.directory.path().join(PRODUCER_LOG)).unwrap();
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log);
        let mut producer = command.spawn().unwrap();
        let keys = sink.split_inclusive('\n').skip(1);
        let keys = keys.filter(|it| !it.starts_with("topic") && !it.starts_with("subject"));
        let mut bus = Self {
            server,
            topic: "",
            connection_keys: keys.collect(),
            answers: BufReader::new(producer.stdout.take().unwrap()),
            producer,
        };
        bus.create("deposits");
        bus
    }

    pub(super) fn is_kafka(&self) -> bool {
        self.connection_keys.contains("kind = \"kafka\"")
    }

    /// The offset of the first message in a new topic.
    pub(super) fn first_offset(&self) -> u64 {
        u64::from(!self.is_kafka())
    }

    /// The section `[sources.bank]`. More keys can be appended.
    pub(crate) fn source(&self, inbox: &str) -> String {
        let key = if self.is_kafka() { "topic" } else { "stream" };
        let (topic, connection) = (self.topic, &self.connection_keys);
        format!("[sources.bank]\n{connection}{key} = {topic:?}\ninbox = {inbox:?}\n")
    }

    /// Returns once the broker has acknowledged the request. The producer enforces the timeouts.
    #[track_caller]
    pub(super) fn request(&mut self, action: &str, mut arguments: Value) -> Value {
        arguments["action"] = action.into();
        arguments["topic"] = self.topic.into();
        let (line, mut answer) = (format!("{arguments}\n"), String::new());
        let written = self
            .producer
            .stdin
            .as_mut()
            .unwrap()
            .write_all(line.as_bytes());
        self.answers.read_line(&mut answer).unwrap();
        assert!(
            written.is_ok() && !answer.is_empty(),
            "the producer failed at `{action}`: {}",
            fs::read_to_string(self.server.directory.path().join(PRODUCER_LOG)).unwrap()
        );
        answer.parse().unwrap()
    }

    /// Creates a topic, and uses it from now on.
    #[track_caller]
    pub(super) fn create(&mut self, topic: &'static str) {
        self.topic = topic;
        self.request("create", json!({}));
    }

    /// A message has `key` and `body`, and may have `headers` and `partition`.
    #[track_caller]
    pub(crate) fn send(&mut self, messages: impl IntoIterator<Item = Value>) {
        self.request("send", json!({"messages": Value::from_iter(messages)}));
    }

    pub(super) fn restart(&mut self) {
        self.server.kill();
        self.server.start();
    }

    /// Copies the topic's files while the broker is down.
    pub(super) fn back_up(&mut self) {
        self.replace_directory(&self.topic_directory(), "backup");
    }

    /// Puts back the files of [`Self::back_up`]. The topic keeps its identity, but loses all later messages.
    pub(super) fn restore(&mut self) {
        self.replace_directory("backup", &self.topic_directory());
    }

    fn topic_directory(&self) -> String {
        match self.is_kafka() {
            true => format!("data/{}-0", self.topic),
            false => format!("jetstream/$G/streams/{}", self.topic),
        }
    }

    fn replace_directory(&mut self, from: &str, to: &str) {
        self.server.kill();
        let [from, to] = [from, to].map(|it| self.server.directory.path().join(it));
        drop(fs::remove_dir_all(&to));
        harness::tools::copy_directory(&from, &to);
        self.server.start();
    }
}

impl Drop for Bus {
    fn drop(&mut self) {
        drop(self.producer.kill());
        drop(self.producer.wait());
    }
}

fn nats_producer(test: &str) -> Option<Command> {
    let mut python = Command::new(tools::python(test)?.join("python"));
    python.arg(repository().join("tests/clients/produce_nats.py"));
    Some(python)
}
