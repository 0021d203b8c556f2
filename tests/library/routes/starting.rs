//! Startup errors of a node with application routes.

use std::net::Ipv4Addr;

use harness::temp_dir;
use phalanx::settings::AppSettingsError;

use super::*;

#[derive(Deserialize)]
struct Greeting {
    text: String,
}

fn greeter(client: Client) -> Result<Router, AppSettingsError> {
    let Greeting { text } = client.settings()?;
    Ok(Router::new().route("/", get(move || async move { text })))
}

fn settings(directory: &tempfile::TempDir) -> Settings {
    let mut settings = Settings::default();
    settings.node.data_dir = directory.path().join("node");
    settings.http.listen = (Ipv4Addr::LOCALHOST, 0).into();
    settings.http.shutdown_linger_ms = 0;
    settings.cluster.listen = (Ipv4Addr::LOCALHOST, 0).into();
    settings.cluster.shards = 1;
    settings.journal.reserve_free_bytes = 0;
    settings
}

async fn refusal(builder: NodeBuilder, settings: Settings) -> String {
    let started = Box::pin(builder.start(settings)).await;
    started.unwrap_err().to_string()
}

#[tokio::test]
async fn bad_names_are_refused_before_anything_is_opened() {
    let directory = temp_dir();
    let under = |prefix: &str| program().routes(prefix, bank);
    let idle = |builder: NodeBuilder| builder.task("idle", |_, _| async { Ok(()) });
    let mut cases = vec![
        (under("/a").public_routes("/a/", bank), "given twice"),
        (idle(idle(program())), "two tasks"),
    ];
    for prefix in ["", "/", "shop", "/a//b", "/{tenant}", "/a/..", "/a b"] {
        cases.push((under(prefix), "is not a valid route prefix"));
    }
    for prefix in [
        "/v1", "/v1/shop", "/docs", "/console", "/metrics", "/readyz",
    ] {
        cases.push((under(prefix), "the node's own routes"));
    }

    for (builder, expected) in cases {
        let message = refusal(builder, settings(&directory)).await;
        assert!(message.contains(expected), "{expected}: {message}");
    }
    assert!(!directory.path().join("node").exists());
}

#[tokio::test]
async fn an_open_api_stays_on_loopback() {
    let directory = temp_dir();
    let mut settings = settings(&directory);
    settings.http.listen = (Ipv4Addr::UNSPECIFIED, 0).into();
    // Safety net: if the check is broken, this file fails the start before the node listens publicly.
    std::fs::write(&settings.node.data_dir, "").unwrap();

    let message = refusal(program(), settings).await;

    assert!(message.contains("set auth.policy_file"), "{message}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_factory_that_fails_or_panics_stops_the_start() {
    let (first, second) = (temp_dir(), temp_dir());
    let repeated = |client: Client| bank(client).route("/me", get(me));

    let message = refusal(program().routes("/hello", greeter), settings(&first)).await;
    assert!(
        message.contains("/hello: `app.text` is missing"),
        "{message}"
    );

    let message = refusal(program().routes("/bank", repeated), settings(&second)).await;
    assert!(message.contains("/bank: Overlapping"), "{message}");
}

#[test]
fn a_factory_reads_the_applications_settings() {
    let builder = program().routes("/hello", greeter);
    let node = TestNode::start_with(builder, |settings| settings.app.set("text", "good day"));

    assert_eq!(node.get("/hello").send().body, "good day");
}
