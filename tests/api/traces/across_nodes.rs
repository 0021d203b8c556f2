//! One trace through forwarding, commits, effects and a webhook, on three nodes.

use std::fs::{self, File};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command};

use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::otlp::{Posted, Recorder, Span};
use harness::{backup, client, load, measured, ports, repository, temp_dir, tools, wait};
use serde_json::{Value, json};

use super::{CALLER, COMMAND, SAMPLED, TRACE, traced};

const COLLECTOR_SOURCE: &str = "tests/clients/collector";

fn start_cluster(directory: &Path, endpoint: &str, webhook: &Recorder) -> Cluster {
    let secret = directory.join("secret");
    fs::write(&secret, "whsec_dGhlIG5ldyBzZWNyZXQgb2YgdGhlc2UgdGVzdHM=").unwrap();
    let sink = format!(
        "[sinks.hook]\nkind = \"webhook\"\nurl = \"{}/hook\"\nsecret_files = [{secret:?}]\n",
        webhook.url()
    );
    Cluster::started_with(directory, |setup| {
        load::patient(traced(setup, endpoint).with_config(&sink)).set("TRACING__SAMPLE_ONE_IN", 0)
    })
}

/// The span chain from the caller to `request`'s `traceparent`; `None` while incomplete.
fn ancestry(spans: &[Span], request: &Posted) -> Option<Vec<Span>> {
    let is_named = |it: &&Span| it.traceparent() == request.headers["traceparent"];
    let mut chain = vec![spans.iter().find(is_named)?.clone()];
    while chain[0].parent != CALLER {
        let parent = spans.iter().find(|it| it.id == chain[0].parent)?;
        chain.insert(0, parent.clone());
    }
    Some(chain)
}

fn node(span: &Span) -> &str {
    &span.attributes["service.instance.id"]
}

/// The nodes export to `endpoint`, from where the spans get to `recorder`. Returns the chain from the
/// request to the webhook.
fn follow_a_transfer(endpoint: &str, recorder: &Recorder) -> Vec<Span> {
    let (directory, webhook) = (temp_dir(), Recorder::start());
    let cluster = start_cluster(directory.path(), endpoint, &webhook);
    let mut http = cluster.anywhere();
    cluster.open_accounts(2);
    client::store(&mut http, &client::deposit("a-0", 100).key("funds"));
    // Wait for the storage format upgrade, so that the traced transfer needs no retry.
    client::store(&mut http, &backup::transfer("first", "a-0", "a-1", 1));
    backup::ended(&mut http, "first");
    let subscribe = Request::new("PUT", "/v1/subscriptions/s")
        .header("Content-Type", "application/json")
        .body(json!({"publication": "payments", "sink": "hook"}).to_string());
    assert!(http.send(&subscribe).status < 300);
    cluster.drain(1, 1);

    webhook.answer(Some(503));
    let transfer = backup::transfer("t", "a-0", "a-1", 30).header("traceparent", SAMPLED);
    cluster.store_at(1, &transfer);
    wait::until("a delivery fails", SOON, || webhook.posted("/hook").pop());
    webhook.answer(Some(200));
    let (request, chain) = wait::until("a delivery and all its parents arrive", SOON, || {
        let request = webhook.posted("/hook").pop()?;
        let chain = ancestry(&recorder.spans(), &request)?;
        (!chain.last()?.is_error).then_some((request, chain))
    });
    let spans = recorder.spans();
    assert!(spans.iter().all(|span| span.trace == TRACE), "{spans:#?}");

    // Whether an effect is forwarded depends on where the leaders are.
    let is_certain = |name: &&str| !name.starts_with("forward") || name.ends_with("StartTransfer");
    let names = chain.iter().map(|span| span.name.as_str());
    let expected = [
        COMMAND,
        "forward transfer.StartTransfer",
        "commit transfer.StartTransfer",
        "effect account.Withdraw",
        "commit transfer.ConfirmStep",
        "effect account.Deposit",
        "commit account.Deposit",
        "deliver hook",
    ];
    assert_eq!(names.filter(is_certain).collect::<Vec<_>>(), expected);
    assert_eq!([node(&chain[0]), node(&chain[1])], ["1", "1"]);
    assert_ne!(node(&chain[2]), "1");

    let deposited = &chain[chain.len() - 2];
    let event: Value = serde_json::from_slice(&request.body).unwrap();
    assert_eq!(event["traceparent"], deposited.traceparent());
    let failed = wait::until("the failed delivery arrives", SOON, || {
        ancestry(&recorder.spans(), &webhook.posted("/hook")[0])?.pop()
    });
    assert!(failed.is_error && failed.parent == deposited.id);
    chain
}

#[test]
fn a_transfer_is_one_trace() {
    let recorder = Recorder::start();
    follow_a_transfer(&recorder.url(), &recorder);
}

struct Collector(Child);

impl Drop for Collector {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// The collector decodes the spans, and exports them again to the recorder.
#[test]
fn the_opentelemetry_collector_receives_it() {
    const TEST: &str = "the_opentelemetry_collector_receives_it";
    let Some(home) = tools::installed(TEST, "go", "collector/go.sum", |home| {
        let mut go = Command::new("go");
        // Unoptimised, which shortens the build.
        go.args(["build", "-gcflags=all=-N -l", "-ldflags=-s -w", "-o"]);
        go.current_dir(repository().join(COLLECTOR_SOURCE));
        tools::try_run(go.arg(home.join("otelcol")))
    }) else {
        return;
    };
    let (directory, recorder, address) = (temp_dir(), Recorder::start(), ports::free_address());
    let config = json!({
        "receivers": {"otlp": {"protocols": {"http": {"endpoint": address.to_string()}}}},
        "exporters": {"otlp_http": {"endpoint": recorder.url(), "compression": "none"}},
        "service": {
            "pipelines": {"traces": {"receivers": ["otlp"], "exporters": ["otlp_http"]}},
            // Otherwise the collector serves its own metrics on a fixed port.
            "telemetry": {"metrics": {"level": "none"}},
        },
    });
    fs::write(directory.path().join("config.yaml"), config.to_string()).unwrap();
    let log = directory.path().join("log");
    let mut command = Command::new(home.join("otelcol"));
    command.arg("--config=config.yaml").current_dir(&directory);
    let _collector = Collector(command.stderr(File::create(&log).unwrap()).spawn().unwrap());
    let listens = wait::poll(SOON, || TcpStream::connect(address).ok()).is_some();
    assert!(listens, "{}", fs::read_to_string(log).unwrap());

    let chain = follow_a_transfer(&format!("http://{address}/v1/traces"), &recorder);
    let step = |span: &Span| format!("{} at node {}", span.name, node(span));
    let steps: Vec<String> = chain.iter().map(step).collect();
    measured("the trace at the collector", steps.join(" > "));
}
