//! The verdict, and its reasons that are no findings.

use harness::backup::Ran;
use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::{client, temp_dir, wait};
use serde_json::{Value, json};

const DOCTOR: [&str; 2] = ["doctor", "--ignore=no-auth,no-backup"];

/// Waits until node 1 gives this verdict with and without `health_only`, and returns the reasons.
#[track_caller]
fn wait_verdict(cluster: &Cluster, verdict: &str, codes: &[&str]) -> Value {
    let mut last = Value::Null;
    let reached = wait::poll(SOON, || {
        let agrees = |target: &&str| {
            last = client::get(&mut cluster.client(1), target);
            let found = last["reasons"].as_array().expect("reasons").iter();
            last["verdict"] == verdict && found.map(|it| &it["code"]).eq(codes)
        };
        let targets = ["/v1/doctor", "/v1/doctor?health_only=true"];
        targets.iter().all(agrees).then_some(())
    });
    assert!(reached.is_some(), "not {verdict} for {codes:?}: {last}");
    last["reasons"].take()
}

#[test]
fn the_verdict_covers_the_views_of_another_member() {
    let directory = temp_dir();
    let cluster = Cluster::started(directory.path());
    wait_verdict(&cluster, "healthy", &[]);

    let act = |action: &str| {
        let request = Request::new("POST", &format!("/v1/projections/accounts/{action}"));
        client::expect_success(&mut cluster.client(2), &request);
    };
    act("pause");
    let reasons = wait_verdict(&cluster, "degraded", &["view-stopped"]);
    assert_eq!(reasons[0]["nodes"], json!([2]));
    assert_eq!(reasons[0]["name"], "accounts");
    act("resume");
    wait_verdict(&cluster, "healthy", &[]);

    Ran::asking(cluster.address(1), &["cluster", "drain", "3"]).ok();
    wait_verdict(&cluster, "healthy", &["members-changing"]);
    let printed = Ran::asking(cluster.address(1), &DOCTOR).ok();
    let expected = "verdict: healthy\n  members-changing (node 3): the member is draining\n";
    assert!(printed.starts_with(expected), "{printed}");
}
