//! The `traceparent` header of messages to brokers.

use harness::node::NodeSetup;
use harness::otlp::Recorder;
use harness::{client, temp_dir, wait};

use super::brokers::{Kafka, Nats};
use super::support::{SOON, subscribe};
use crate::traces::{SAMPLED, TRACE, traced};

#[test]
fn nats_and_kafka_get_the_span_of_the_delivery() {
    const TEST: &str = "nats_and_kafka_get_the_span_of_the_delivery";
    let Some((nats, kafka)) = Nats::start(TEST).zip(Kafka::start(TEST, "")) else {
        return;
    };
    let (directory, collector) = (temp_dir(), Recorder::start());
    let sinks = kafka.sink("kafka", "plain") + &nats.sink;
    let setup = NodeSetup::new(directory.path()).with_config(&sinks);
    let node = traced(setup, &collector.url()).start();
    let mut http = node.client();
    subscribe(&mut http, "kafka", Some("kafka"));
    subscribe(&mut http, "nats", Some("nats"));
    node.send(&client::open("a"));
    node.send(&client::deposit("a", 1).header("traceparent", SAMPLED));

    let [to_nats, to_kafka] = ["deliver nats", "deliver kafka"].map(|name| {
        wait::until(name, SOON, || {
            let mut spans = collector.spans().into_iter();
            spans.find(|it| it.name == name && it.trace == TRACE && !it.is_error)
        })
    });
    let message = nats.messages().pop().unwrap();
    assert_eq!(message["headers"]["traceparent"], to_nats.traceparent());
    let record = kafka.records("kafka").pop().unwrap();
    assert_eq!(record["headers"]["traceparent"], to_kafka.traceparent());
}
