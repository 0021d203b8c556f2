//! Traces over OTLP: their spans, sampling, settings, and a collector that fails.

mod across_nodes;

use std::fs;

use harness::authority::{Authority, CertificateSpec};
use harness::cluster::SOON;
use harness::http::Request;
use harness::node::{Node, NodeSetup};
use harness::otlp::{Recorder, Span};
use harness::{client, ports, temp_dir, wait};
use serde_json::Value;

pub(crate) const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const CALLER: &str = "00ad6b7169203331";
pub(crate) const SAMPLED: &str = "00-0af7651916cd43dd8448eb211c80319c-00ad6b7169203331-01";
const NOT_SAMPLED: &str = "00-1bf7651916cd43dd8448eb211c80319c-00ad6b7169203331-00";
const COMMAND: &str = "POST /v1/aggregates/{type}/{id}/commands/{command}";

pub(crate) fn traced(setup: NodeSetup, endpoint: &str) -> NodeSetup {
    setup
        .set("TRACING__ENABLED", true)
        .set("TRACING__ENDPOINT", endpoint)
        .variable("OTEL_BSP_SCHEDULE_DELAY", "100")
}

/// The only span of this name below `parent`.
fn child<'a>(spans: &'a [Span], parent: &str, name: &str) -> &'a Span {
    let mut found = spans.iter().filter(|it| it.parent == parent);
    let mut next = || found.find(|it| it.name == name);
    match (next(), next()) {
        (Some(span), None) => span,
        _ => panic!("not one {name:?} below {parent:?}: {spans:#?}"),
    }
}

fn events(node: &Node, id: &str) -> Value {
    let target = format!("{}/events", client::account_target(id));
    node.send(&Request::get(&target)).json()
}

#[test]
fn a_node_exports_its_spans_when_it_stops() {
    let (directory, collector) = (temp_dir(), Recorder::start());
    let headers = directory.path().join("headers");
    fs::write(&headers, "\u{feff}# key\r\nX-Api-Key: key-secret\r\n\r\n").unwrap();
    let mut node = traced(NodeSetup::new(directory.path()), &(collector.url() + "/"))
        .set("TRACING__HEADERS_FILE", headers.display())
        .set("LOG__LEVEL", "info,phalanx=debug,hyper_util=trace")
        .variable("OTEL_BSP_SCHEDULE_DELAY", "3600000")
        .start();
    let open = client::open("a").header("Cookie", "header-secret");
    let open = open.header("traceparent", SAMPLED);
    assert_eq!(node.send(&open).status, 201);
    let problem = node.send(&client::overdraw("a")).json();
    let stored = events(&node, "a");
    node.send(&Request::get("/v1/types"));
    assert_eq!(node.metric("phalanx_trace_spans_total"), Some(6.0));
    assert!(collector.spans().is_empty());
    node.stop();

    let spans = collector.spans();
    assert_eq!(spans.len(), 6, "probes and metrics have none: {spans:#?}");
    let server = child(&spans, CALLER, COMMAND);
    assert_eq!(server.trace, TRACE);
    for (key, value) in [
        ("service.name", "phalanx"),
        ("service.instance.id", "1"),
        ("http.request.method", "POST"),
        ("http.route", COMMAND.trim_start_matches("POST ")),
        ("http.response.status_code", "201"),
        ("url.scheme", "http"),
    ] {
        assert_eq!(server.attributes[key], value);
    }
    let commit = child(&spans, &server.id, "commit account.OpenAccount");
    assert_eq!(commit.attributes["phalanx.outcome"], "accepted");
    assert_eq!(stored[0]["traceparent"], commit.traceparent());
    assert_eq!(stored[0]["position"], commit.attributes["phalanx.position"]);

    let root = child(&spans, "", COMMAND);
    assert_eq!(problem["trace_id"], root.trace);
    let rejected = child(&spans, &root.id, "commit account.Withdraw");
    assert_eq!(rejected.attributes["phalanx.outcome"], "rejected");
    child(&spans, "", "GET /v1/types");
    assert!(spans.iter().all(|span| !span.is_error), "{spans:#?}");

    let posted = &collector.posted("/v1/traces")[0];
    assert_eq!(posted.headers["x-api-key"], "key-secret");
    let sent = String::from_utf8_lossy(&posted.body);
    assert!(!sent.contains("secret") && !sent.contains("owner of"));
    assert!(!node.log().contains("key-secret"));
}

#[test]
fn what_is_not_sampled_has_no_span_and_is_stored_as_it_came() {
    let (directory, collector) = (temp_dir(), Recorder::start());
    let setup = traced(NodeSetup::new(directory.path()), &collector.url());
    let mut node = setup.set("TRACING__SAMPLE_ONE_IN", 0).start();
    node.send(&client::open("a"));
    node.send(&client::deposit("a", 1).header("traceparent", NOT_SAMPLED));
    let deposit = client::deposit("a", 2).key("k");
    node.send(&deposit.clone().header("traceparent", SAMPLED));
    let retry = node.send(&deposit);
    assert_eq!(retry.header("idempotent-replay"), Some("true"));
    let stored = events(&node, "a");
    node.stop();

    assert_eq!(stored[0]["traceparent"], Value::Null);
    assert_eq!(stored[1]["traceparent"], NOT_SAMPLED);
    let spans = collector.spans();
    let traces: Vec<&str> = spans.iter().map(|span| span.trace.as_str()).collect();
    assert_eq!(traces, [TRACE; 2]);
}

#[test]
fn the_standard_variables_apply_once_tracing_is_enabled() {
    let (directory, collector) = (temp_dir(), Recorder::start());
    let setup = NodeSetup::new(directory.path())
        .variable("OTEL_EXPORTER_OTLP_ENDPOINT", &collector.url())
        .variable("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Bearer%20x")
        .variable("OTEL_SERVICE_NAME", "ledger")
        .variable("OTEL_RESOURCE_ATTRIBUTES", "team=payments");
    let mut node = setup.start();
    node.send(&client::open("a").header("traceparent", SAMPLED));
    assert_eq!(events(&node, "a")[0]["traceparent"], SAMPLED);
    node.stop();
    assert!(collector.posted("/v1/traces").is_empty());

    let setup = setup.set("TRACING__ENABLED", true);
    let mut node = setup.set("TRACING__SAMPLE_ONE_IN", 4).start();
    let mut http = node.client();
    for _ in 0..200 {
        http.get("/v1/whoami");
    }
    node.stop();
    let spans = collector.spans();
    // 50 on average, with a standard deviation of 6.
    assert!((15..90).contains(&spans.len()), "{}", spans.len());
    assert_eq!(spans[0].attributes["service.name"], "ledger");
    assert_eq!(spans[0].attributes["team"], "payments");
    let posted = &collector.posted("/v1/traces")[0];
    assert_eq!(posted.headers["authorization"], "Bearer x");
}

#[test]
fn a_standard_variable_turns_the_export_off() {
    let (directory, collector) = (temp_dir(), Recorder::start());
    let setup = traced(NodeSetup::new(directory.path()), &collector.url());
    for (name, value) in [
        ("OTEL_SDK_DISABLED", "True"),
        ("OTEL_TRACES_EXPORTER", "none"),
    ] {
        let mut node = setup.clone().variable(name, value).start();
        node.send(&client::open(name).header("traceparent", SAMPLED));
        let stored = events(&node, name);
        node.stop();
        assert!(collector.posted("/v1/traces").is_empty(), "{name}");
        assert_eq!(stored[0]["traceparent"], SAMPLED);
    }
}

#[test]
fn variables_are_read_as_specified_or_named_as_ignored() {
    let (directory, collector) = (temp_dir(), Recorder::start());
    let mut node = traced(NodeSetup::new(directory.path()), &collector.url())
        .variable("OTEL_RESOURCE_ATTRIBUTES", "team=pay%2C%20ship")
        .variable("OTEL_EXPORTER_OTLP_HEADERS", "x-key=1")
        .variable("OTEL_EXPORTER_OTLP_TRACES_HEADERS", "")
        .variable("OTEL_TRACES_SAMPLER", "ALWAYS_ON")
        .variable("OTEL_BSP_MAX_QUEUE_SIZE", "0")
        .variable("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")
        .variable("OTEL_EXPORTER_OTLP_TIMEOUT", "1500")
        .start();
    node.send(&Request::get("/v1/types").header("traceparent", NOT_SAMPLED));
    let span = wait::until("a span", SOON, || collector.spans().pop());
    assert_eq!(span.attributes["team"], "pay, ship");
    assert_eq!(span.attributes["telemetry.sdk.language"], "rust");
    assert_eq!(collector.posted("/v1/traces")[0].headers["x-key"], "1");

    collector.answer(None);
    node.send(&Request::get("/v1/types"));
    wait::until("the export times out", SOON, || {
        node.log().contains("no answer within 1.5s").then_some(())
    });
    node.kill();
    for name in ["OTEL_BSP_MAX_QUEUE_SIZE", "OTEL_EXPORTER_OTLP_PROTOCOL"] {
        assert!(node.log().contains(&format!("{name} is ignored")));
    }
}

/// A second node acts as the HTTPS collector: its 404 proves that the handshake succeeded.
#[test]
fn the_variable_for_a_certificate_names_the_collectors_ca() {
    let (directory, other) = (temp_dir(), temp_dir());
    let files = Authority::new("private").issue(other.path(), &CertificateSpec::name("127.0.0.1"));
    let collector = NodeSetup::new(other.path())
        .set("HTTP__TLS__CERTIFICATE_FILE", files.certificate.display())
        .set("HTTP__TLS__PRIVATE_KEY_FILE", files.private_key.display())
        .spawn();
    wait::until("it listens", SOON, || collector.log().find("listening on"));
    let url = format!("https://{}", collector.address);
    let node = traced(NodeSetup::new(directory.path()), &url)
        .variable("OTEL_EXPORTER_OTLP_CERTIFICATE", files.ca.to_str().unwrap())
        .start();
    node.send(&Request::get("/v1/types"));
    wait::until("an export", SOON, || node.log().find("failed to export"));
    assert!(node.log().contains("answered 404"), "{}", node.log());
}

#[test]
fn a_collector_that_hangs_or_is_away_costs_only_spans() {
    let (directory, collector) = (temp_dir(), Recorder::start());
    collector.answer(None);
    let setup = traced(NodeSetup::new(directory.path()), &collector.url())
        .variable("OTEL_BSP_MAX_QUEUE_SIZE", "8");
    let mut node = setup.start();
    let mut http = node.client();
    client::expect_success(&mut http, &client::open("a"));
    wait::until("an export hangs", SOON, || {
        collector.posted("/v1/traces").pop()
    });
    // Far more spans than the queue holds.
    for amount in 1..=50 {
        client::expect_success(&mut http, &client::deposit("a", amount));
    }
    assert_eq!(node.metric("phalanx_trace_spans_total"), Some(102.0));
    assert_eq!(node.metric("phalanx_trace_spans_exported_total"), Some(0.0));
    node.stop();
    assert!(node.log().contains("failed to export the last spans"));

    collector.answer(Some(401));
    let node = setup.start();
    let before = collector.posted("/v1/traces").len();
    wait::until("five exports are refused", SOON, || {
        node.send(&client::deposit("a", 1));
        (collector.posted("/v1/traces").len() >= before + 5).then_some(())
    });
    collector.answer(Some(200));
    wait::until("exports succeed again", SOON, || {
        node.send(&client::deposit("a", 1));
        node.metric("phalanx_trace_spans_exported_total")
            .filter(|exported| *exported > 0.0)
    });
    assert_eq!(node.log().matches("answered 401").count(), 1);
    drop(node);

    let mut node = traced(setup, &format!("http://{}", ports::free_address())).start();
    assert_eq!(node.send(&client::deposit("a", 1)).status, 200);
    wait::until("the failure is logged", SOON, || {
        node.log().contains("Connection refused").then_some(())
    });
    node.stop();
}

#[test]
fn unusable_settings_are_refused_without_their_secrets() {
    let directory = temp_dir();
    let file = directory.path().join("file");
    fs::write(&file, "A: b\nx-key=hunter2\n").unwrap();
    let (file, url) = (file.to_str().unwrap(), "http://127.0.0.1:1");
    let setup = traced(NodeSetup::new(directory.path()), url);
    for (key, value, expected) in [
        ("ENDPOINT", "localhost:4318", "must be an http or https URL"),
        ("ENDPOINT", "http://u:hunter2@localhost", "without user"),
        ("HEADERS_FILE", file, "line 2 of"),
        ("HEADERS_FILE", "missing", "failed to read missing"),
        ("CA_FILE", file, "no usable certificate"),
    ] {
        let setup = setup.clone().set(&format!("TRACING__{key}"), value);
        let mut node = setup.spawn();
        let status = node.wait_end(SOON).expect("it ends");
        let log = node.log();
        assert!(!status.success() && log.contains(expected), "{log}");
        assert!(log.contains(key) && !log.contains("hunter2"), "{log}");
    }
}
