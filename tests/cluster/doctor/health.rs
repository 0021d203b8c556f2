//! The findings that would page an operator. Damage and old timelines are tested beside their repairs.

use std::net::SocketAddr;
use std::time::Duration;

use harness::authority::{self, Authority, CertificateSpec};
use harness::backup::Ran;
use harness::clock::FakeClock;
use harness::cluster::{Cluster, SOON, tls};
use harness::doctor::{assert_says, wait_findings};
use harness::http::Request;
use harness::node::NodeSetup;
use harness::receiver::Receiver;
use harness::scratch_disk::MemoryDisk;
use harness::{client, skipped, temp_dir, wait};
use serde_json::{Value, json};

#[track_caller]
fn finds(node: SocketAddr, codes: &[&str]) -> Vec<Value> {
    let ignored = "--ignore=no-auth,no-backup";
    wait_findings(|| Ran::asking(node, &["doctor", "--json", ignored]), codes)
}

#[test]
fn a_cluster_that_has_shrunk_below_its_factor() {
    let directory = temp_dir();
    let cluster = Cluster::started(directory.path());
    Ran::asking(cluster.address(1), &["cluster", "leave", "--id", "3"]).ok();
    let found = finds(cluster.address(1), &["under-replicated"]);
    assert_says(&found[0], "fewer than 3");
    let health = client::get(&mut cluster.client(1), "/v1/doctor?health_only=true");
    assert_eq!(health["findings"], json!(found));
}

#[test]
fn another_members_clock_and_certificate() {
    let Some(clock) = FakeClock::create("the finding of skew") else {
        return;
    };
    let (directory, ca) = (temp_dir(), Authority::new("ca"));
    let mut cluster = tls::members(directory.path(), &ca);
    cluster.setups[1] = clock.given_to(cluster.setups[1].clone());
    cluster.start_all();
    clock.clean_up_after(cluster.node(2));
    finds(cluster.address(1), &[]);

    clock.set(-600);
    let mut spec = CertificateSpec::node(3);
    spec.until = authority::now() + Duration::from_hours(72);
    let files = tls::files_of(directory.path(), 3);
    ca.issue(files.certificate.parent().unwrap(), &spec);
    let found = finds(cluster.address(1), &["certificate-expiring", "clock-skew"]);
    assert_eq!(
        [&found[0]["nodes"], &found[1]["nodes"]],
        [&json!([3]), &json!([2])]
    );
    assert_says(&found[1], "behind");
}

#[test]
fn webhooks_that_another_member_has_refused() {
    let directory = temp_dir();
    let secret = directory.path().join("secret");
    super::write(&secret, "the secret");
    let sections = format!(
        "[inboxes.signed]\nsignature = 'github'\nsecret_files = [{secret:?}]\n\
         [inboxes.undeployed]\nretryable = ['early']\n"
    );
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(|setup| {
        setup
            .with_config(&sections)
            .set("HTTP__MAX_BODY_BYTES", 4096)
    });
    cluster.start_all();
    let inboxes = "api: 3, inboxes: {broken: {id: () => 'e', map: (body) => body.no.field}},";
    let module = include_str!("../../api/modules/js/script.js").replace("api: 3,", inboxes);
    let put = Request::new("PUT", "/v1/modules/script").header("Content-Type", "text/javascript");
    client::expect_success(&mut cluster.client(2), &put.body(module));

    // With a token, the findings outlast a stall of the machine.
    let to = |inbox: &str| {
        Request::post(&format!("/v1/inbox/{inbox}"), "{}").header("Authorization", "Bearer t")
    };
    let node = cluster.node(2);
    for (request, inbox, status) in [
        (to("signed"), "signed", 401),
        (to("signed").body(" ".repeat(5000)), "signed", 413),
        (
            to("signed").header("Long", &"x".repeat(33_000)),
            "signed",
            431,
        ),
        (to("broken"), "broken", 500),
        (to("undeployed"), "undeployed", 503),
        (to("misspelt"), "(unknown)", 404),
    ] {
        let words = format!("`{inbox}` has refused webhooks with {status}");
        wait::until(&words, SOON, || {
            (node.send_once(&request).status == status).then_some(())
        });
        let finding = wait::until(&words, SOON, || {
            let health = client::get(&mut cluster.client(1), "/v1/doctor?health_only=true");
            let mut findings = health["findings"].as_array()?.iter();
            findings
                .find(|it| it["detail"].to_string().contains(&words))
                .cloned()
        });
        assert_eq!(finding["code"], "webhooks-refused");
        assert_eq!(finding["nodes"], json!([2]));
    }
    wait::until("the 413 is logged", SOON, || {
        let is_it = |line: &str| line.contains("signed") && line.contains("content-too-large");
        node.log().lines().any(is_it).then_some(())
    });
    assert!(node.metric("phalanx_inbox_refusals_total") >= Some(6.0));
}

#[test]
fn a_disk_that_fills_up() {
    const MIB: u64 = 1 << 20;
    let directory = temp_dir();
    let disk = match MemoryDisk::create(directory.path(), 192 * MIB) {
        Ok(disk) => disk,
        Err(why) => return skipped("the findings of a full disk", &why),
    };
    let node = NodeSetup::new(directory.path())
        .data_in(&disk.path().join("data"))
        .set("PROJECTIONS__ENABLED", false)
        .set("JOURNAL__RESERVE_FREE_BYTES", 32 * MIB)
        .set("JOURNAL__WRITE_BUFFER_BYTES", 4 * MIB)
        .start();
    finds(node.address, &[]);
    for (left, code) in [(80, "disk-nearly-full"), (24, "disk-full")] {
        let filler = vec![0; usize::try_from(disk.free_bytes() - left * MIB).unwrap()];
        std::fs::write(disk.path().join(code), filler).unwrap();
        finds(node.address, &[code]);
    }
}

#[test]
fn a_sink_and_an_endpoint_that_fail_for_a_minute() {
    let (directory, receiver) = (temp_dir(), Receiver::absent());
    let (secret, address) = (directory.path().join("secret"), receiver.address);
    super::write(&secret, "whsec_dGhlIG5ldyBzZWNyZXQgb2YgdGhlc2UgdGVzdHM=");
    let sections = format!(
        "[endpoints.mail]\nurl = 'http://{address}'\n\
         [sinks.hook]\nkind = 'webhook'\nurl = 'http://{address}'\nsecret_files = [{secret:?}]\n"
    );
    let node = NodeSetup::new(directory.path())
        .with_config(&sections)
        .start();
    let calls = "api: 3, calls: {mail: {endpoint: 'mail', schema: {}, request: (json) => ({json}), response: () => ({output: 'sent'})}},";
    let module = include_str!("../../api/modules/js/script.js").replace("api: 3,", calls);
    let put = |target, kind| Request::new("PUT", target).header("Content-Type", kind);
    for request in [
        put("/v1/modules/script", "text/javascript").body(module),
        put("/v1/subscriptions/s", "application/json")
            .body(r#"{"publication":"payments","sink":"hook","start":"start"}"#),
        client::open("a"),
        client::deposit("a", 1),
        client::command(
            "script",
            "a",
            "Run",
            &json!({"effects": [{"call": "mail", "body": {}}]}),
        ),
    ] {
        client::expect_success(&mut node.client(), &request);
    }
    wait::until("the breaker has been open for a minute", 3 * SOON, || {
        wait::let_pass(Duration::from_millis(500));
        node.metric("phalanx_call_breaker_open_seconds")
            .filter(|it| *it > 60.0)
    });
    finds(node.address, &["call-failing", "sink-failing"]);
    receiver.listen();
    finds(node.address, &[]);
}
