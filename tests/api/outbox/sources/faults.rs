//! Sources and sinks whose brokers are operated: purged, limited, throttled, moved and cut off.

use std::net::TcpListener;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use harness::inbox::amounts;
use harness::standby::Site;
use harness::{ports, wait};
use serde_json::{Value, json};

use super::bus::Bus;
use super::{Sources as _, configured, message, metric, plain, prepared, reading, seeking, spread};
use crate::outbox::brokers::proxy::Proxy;
use crate::outbox::brokers::{Kafka, Nats, Server};
use crate::outbox::support::{Publisher, SOON, is_caught_up, subscribe};

/// For what takes a second or two if it works at all.
const PROMPTLY: Duration = Duration::from_secs(25);

fn status(site: &Site) -> Value {
    site.any_node().get("/v1/sources/bank").json()
}

#[track_caller]
fn expect(site: &Site, holds: impl Fn(&Value) -> bool) -> Value {
    let found = wait::poll(PROMPTLY, || Some(status(site)).filter(&holds));
    found.unwrap_or_else(|| panic!("the status stays {}", status(site)))
}

fn fails_with(status: &Value, words: &str) -> bool {
    status["state"] == "failing" && status["reason"].as_str().unwrap().contains(words)
}

#[track_caller]
fn never_fails_until(site: &Site, mut is_done: impl FnMut(&Value) -> bool) {
    wait::until("the source gets there", SOON, || {
        let status = status(site);
        assert_ne!(status["state"], "failing", "{status}");
        is_done(&status).then_some(())
    });
}

fn in_partition(partition: u32, amount: i64) -> Value {
    let mut message = plain("a", amount);
    message["partition"] = partition.into();
    message
}

#[test]
fn a_purge_of_another_subject_skips_nothing() {
    let Some(mut bus) = Bus::nats("a purge of another subject") else {
        return;
    };
    let site = reading(&(bus.source("plain") + "subjects = [\"deposits.a\"]\n"));
    bus.send([plain("a", 1)]);
    site.wait_deposits("a", [1]);
    for (round, keep) in [(0, 1), (1, 0)] {
        // The source keeps its consumer during a short pause.
        site.act("pause");
        bus.send((2..=6).map(|it| plain("a", round * 5 + it)));
        bus.send([plain("other", 1), plain("other", 2)]);
        bus.request("purge", json!({"key": "other", "keep": keep}));
        bus.send([plain("other", 3)]);
        site.act("resume");
        let end = 10 + round * 8;
        site.wait_source(|it| it["partitions"][0]["offset"] == end);
        assert_eq!(
            amounts(&mut site.any_node(), "a"),
            Vec::from_iter(1..=round * 5 + 6)
        );
    }
}

#[test]
fn a_limit_for_each_subject_is_compaction_unless_the_stream_has_another_limit() {
    let Some(mut bus) = Bus::nats("a limit for each subject") else {
        return;
    };
    for (topic, max_msgs, state) in [("latest", -1, "running"), ("limited", 100, "stopped")] {
        bus.topic = topic;
        let config = json!({"max_msgs_per_subject": 1, "max_msgs": max_msgs});
        bus.request("create", json!({"config": config}));
        let site = reading(&bus.source("plain"));
        site.act("pause");
        bus.send((1..=3).map(|it| plain("a", it)));
        site.act("resume");
        expect(&site, |it| {
            it["state"] == state && (state == "stopped" || it["partitions"][0]["offset"] == 4)
        });
        site.wait_deposits("a", (state == "running").then_some(3));
    }
}

#[test]
fn a_limit_on_consumers_is_named_while_the_source_lags() {
    let Some(mut bus) = Bus::nats("a limit on consumers") else {
        return;
    };
    bus.topic = "crowded";
    bus.request("create", json!({"config": {"max_consumers": 1}}));
    bus.request("add_consumer", json!({}));
    bus.send(spread(plain, 1..=200));
    let site = prepared(configured(1, 2, &bus.source("plain")));
    expect(&site, |it| {
        fails_with(it, "maximum consumers") && it["lag"].as_u64() > Some(0)
    });
    bus.request("delete_consumer", json!({}));
    site.wait_spread(200);
    site.wait_caught_up();
}

#[test]
fn gauges_are_unknown_on_a_node_without_a_leader() {
    let Some(bus) = Bus::nats("the gauges of a source without a leader") else {
        return;
    };
    let mut site = prepared(configured(3, 1, &bus.source("plain")));
    let reader = site.wait_caught_up()["node"].as_u64().unwrap();
    let survivor = reader % 3 + 1;
    for node in (1..=3).filter(|it| *it != survivor) {
        site.cluster.kill(node);
    }
    let mut http = site.cluster.client(survivor);
    for name in ["lag_messages", "parked", "failing", "paused"] {
        let series = format!("phalanx_source_{name}{{source=\"bank\"}}");
        wait::until(&series, PROMPTLY, || {
            metric(&mut http, &series).filter(|it| it.is_nan())
        });
    }
}

/// `sink` is the section of a sink with this name that connects through `proxy`. The outage precedes its first
/// connection, since the NATS client would reconnect by itself for a minute before the sink opens another.
fn delivery_resumes_after_silence(proxy: &Proxy, name: &str, sink: &str) {
    // Connecting takes longer than the time between two attempts to deliver.
    proxy.change(|it| it.latency = Duration::from_millis(300));
    // Each shard has its own senders, which all wait for the connection.
    let sink = format!("{sink}timeout_ms = 3000\n");
    let mut site = Publisher::with(|setup, _| setup.with_config(&sink).set("CLUSTER__SHARDS", 16));
    subscribe(&mut site.http, "s", Some(name));
    let mut written: u64 = 0;
    // Returns how many payments have been delivered.
    let mut write = || {
        written += 1;
        site.deposit(&format!("a-{written}"), [1]);
        wait::let_pass(Duration::from_millis(50));
        let lag = site.wait_status(|_| true)["lag"]["events"].as_u64();
        written.saturating_sub(lag.unwrap())
    };
    proxy.change(|it| it.is_silent = true);
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(10) {
        write();
    }
    proxy.change(|it| it.is_silent = false);
    let ended = Instant::now();
    while write() < 20 {
        assert!(ended.elapsed() < Duration::from_secs(15), "delivery stalls");
    }
    assert_eq!(site.wait_status(is_caught_up)["parked"], 0);
}

#[test]
fn a_nats_sink_resumes_promptly_after_a_silent_outage() {
    let Some(nats) = Nats::plain("a silent outage of NATS") else {
        return;
    };
    let proxy = Proxy::start(nats.server.address);
    let sink = nats
        .sink
        .replace(&nats.server.address.to_string(), &proxy.address.to_string());
    delivery_resumes_after_silence(&proxy, "nats", &sink);
}

/// A Kafka cluster whose first broker is known by the address of a proxy.
fn proxied_kafka(test: &str, brokers: usize) -> Option<(Bus, Proxy, Vec<Server>)> {
    let mut proxy = None;
    let (kafka, others) = Kafka::configured(test, brokers, |id, address, _| {
        let acls = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
            allow.everyone.if.no.acl.found=true\n";
        if id > 1 {
            return acls.to_owned();
        }
        let advertised = proxy.insert(Proxy::start(address)).address;
        format!("{acls}advertised.listeners=PLAINTEXT://{advertised}\n")
    })?;
    let proxy = proxy?;
    Some((Bus::kafka_at(kafka, proxy.address), proxy, others))
}

fn kafka_sink(proxy: &Proxy, topic: &str) -> String {
    let address = proxy.address;
    format!("[sinks.kafka]\nkind = \"kafka\"\nbrokers = [\"{address}\"]\ntopic = \"{topic}\"\n")
}

#[test]
fn kafka_gets_messages_promptly_after_a_silent_outage() {
    if let Some((bus, proxy, _)) = proxied_kafka("a silent outage of Kafka", 1) {
        delivery_resumes_after_silence(&proxy, "kafka", &kafka_sink(&proxy, bus.topic));
    }
}

/// Creates a topic with a partition on each of these brokers.
fn create_on(bus: &mut Bus, topic: &'static str, brokers: &[u32]) {
    bus.topic = topic;
    bus.request("create", json!({"brokers": brokers}));
}

/// The source's section with another host in `brokers`, which never answers while the listener lives.
fn with_silent_host(bus: &Bus) -> (String, TcpListener) {
    let address = ports::free_address();
    let section = bus
        .source("plain")
        .replace("brokers = [", &format!("brokers = [\"{address}\", "));
    (section, TcpListener::bind(address).unwrap())
}

fn old_versions_of_fetch_are_enough(bus: &mut Bus, proxy: &Proxy) {
    create_on(bus, "old", &[1]);
    bus.send((1..=3).map(|it| plain("a", it)));
    for version in [6, 4, 8] {
        proxy.change(|it| it.max_fetch = Some(version));
        let site = prepared(configured(1, 2, &bus.source("plain")));
        expect(&site, |it| it["partitions"][0]["offset"] == 3);
        site.wait_deposits("a", 1..=3);
    }
}

fn a_silent_host_causes_no_failure(bus: &mut Bus) {
    create_on(bus, "gone", &[1]);
    let (section, _listener) = with_silent_host(bus);
    let site = reading(&(section + "timeout_ms = 30000\n"));
    // This makes the source look up the leaders again.
    bus.request("grow", json!({"partitions": 2}));
    never_fails_until(&site, |it| it["partitions"][1]["lag"] == 0);
}

fn a_silent_host_hides_no_refusal(bus: &mut Bus) {
    create_on(bus, "denied", &[1]);
    bus.request("deny", json!({}));
    let (section, _listener) = with_silent_host(bus);
    let site = prepared(configured(1, 2, &(section + "timeout_ms = 3000\n")));
    expect(&site, |it| fails_with(it, "TopicAuthorizationFailed"));
}

fn a_quota_is_named_and_only_slows_the_source(bus: &mut Bus) {
    // A broker applies metadata in order, so it has the quota once it has the topic.
    bus.request("quota", json!({"bytes": 40_000}));
    create_on(bus, "throttled", &[1]);
    let site = reading(&(bus.source("plain") + "timeout_ms = 3000\n"));
    site.act("pause");
    for amount in 1..=12 {
        let body = json!({"account": "a", "cents": amount, "padding": "x".repeat(50_000)});
        bus.send([message("a", body)]);
    }
    site.act("resume");
    let mut was_named = false;
    never_fails_until(&site, |it| {
        was_named |= it["state"] == "waiting" && it["reason"].as_str().unwrap().contains("quota");
        it["partitions"][0]["offset"] == 12
    });
    assert!(was_named);
    site.wait_deposits("a", 1..=12);
}

/// The broker of partition 1 is down.
fn a_partition_without_a_leader_holds_up_no_other(bus: &mut Bus, running: &Site) {
    bus.send([in_partition(0, 1), in_partition(2, 1)]);
    let late = prepared(configured(1, 2, &bus.source("plain")));
    for site in [running, &late] {
        let status = expect(site, |it| {
            fails_with(it, "partition 1 has no leader")
                && [0, 2].iter().all(|at| it["partitions"][at]["offset"] == 1)
        });
        assert!(
            status["lag"].is_null() && status["partitions"][1]["lag"].is_null(),
            "{status}"
        );
        assert_eq!(status["partitions"][0]["state"], "running");
        site.wait_deposits("a", [1, 1]);
    }
}

/// Brokers start slowly, so the scenarios share them. All of them run even if one fails.
#[test]
fn kafka_is_read_and_written_while_it_is_operated() {
    let Some((mut bus, proxy, mut others)) = proxied_kafka("an operated Kafka", 2) else {
        return;
    };
    let mut failed: Vec<&str> = Vec::new();
    let mut run = |name: &'static str, scenario: &mut dyn FnMut(&mut Bus)| {
        if catch_unwind(AssertUnwindSafe(|| scenario(&mut bus))).is_err() {
            failed.push(name);
        }
        proxy.change(|it| it.max_fetch = None);
    };
    run("old Fetch", &mut |bus| {
        old_versions_of_fetch_are_enough(bus, &proxy)
    });
    run("silent host", &mut a_silent_host_causes_no_failure);
    run("refusal", &mut a_silent_host_hides_no_refusal);
    run("seek", &mut seeking::partitions_move_together_or_alone);
    run("no leader", &mut |bus| {
        create_on(bus, "offline", &[1, 2, 1]);
        let site = reading(&bus.source("plain"));
        others[0].kill();
        a_partition_without_a_leader_holds_up_no_other(bus, &site);
    });
    run("quota", &mut a_quota_is_named_and_only_slows_the_source);
    assert!(failed.is_empty(), "{failed:?}");
}

#[test]
fn kafka_at_the_old_address_of_another_cluster_is_refused() {
    const TEST: &str = "a Kafka address that moves";
    const OTHER_ID: &str = "cGhhbGFueC10ZXN0cy0zNA";
    let Some((mut bus, proxy, _)) = proxied_kafka(TEST, 1) else {
        return;
    };
    let other_id = |_, _, _| format!("cluster.id={OTHER_ID}\n");
    let (other, _) = Kafka::configured(TEST, 1, other_id).unwrap();
    let (ours, theirs) = (bus.server.address, other.server.address);
    let mut other = Bus::kafka_at(other, theirs);
    let source = reading(&bus.source("plain"));
    let mut site = Publisher::start(|_| kafka_sink(&proxy, "payments"));
    subscribe(&mut site.http, "s", Some("kafka"));
    site.deposit("a", [1]);
    site.wait_status(is_caught_up);

    proxy.change(|it| it.server = theirs);
    site.deposit("a", [2]);
    let words = "belongs to the Kafka cluster";
    let is_settled = |it: &Value| is_caught_up(it) || it["last_error"].to_string().contains(words);
    site.wait_status(is_settled);
    // A clean stop stores the checkpoint.
    site.node.stop();
    site.start_again();
    site.wait_status(is_settled);
    // The other cluster has an empty topic with the source's name.
    expect(&source, |it| {
        fails_with(it, words) || it["state"] == "stopped"
    });
    other.topic = "payments";
    assert_eq!(other.request("exists", json!({})), false);
    expect(&source, |it| fails_with(it, words));

    proxy.change(|it| it.server = ours);
    assert_eq!(site.wait_status(is_caught_up)["parked"], 0);
    bus.send([plain("a", 1)]);
    source.wait_deposits("a", [1]);
    bus.topic = "payments";
    assert_eq!(bus.request("offsets", json!({})), json!([0, 1]));

    // The operator replaces the cluster on purpose.
    proxy.change(|it| it.server = theirs);
    site.node.stop();
    site.setup = site
        .setup
        .with_config(&format!("cluster_id = \"{OTHER_ID}\"\n"));
    site.start_again();
    site.deposit("a", [3]);
    site.wait_status(is_caught_up);
    assert_eq!(other.request("offsets", json!({})), json!([0]));
}
