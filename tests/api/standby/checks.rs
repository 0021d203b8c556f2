//! What a planned switch does before it seals the source.

use std::fs;
use std::time::Duration;

use harness::backup::point;
use harness::cluster::SOON;
use harness::http::Request;
use harness::standby::{Site, is_ready, promote, was_blocked};
use harness::store::TestStore;
use harness::unique::{USERS, deployment};
use harness::{client, wait};

use super::{balance, fund};

#[test]
fn missing_settings_need_a_flag_and_an_unusable_backup_needs_a_repair() {
    let source = Site::new(1, 1);
    let key = source.directory().join("hook.key");
    fs::write(&key, format!("whsec_{}", "abcd".repeat(10))).unwrap();
    let receiver = harness::receiver::Receiver::start();
    let silent_broker = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let sections = format!(
        "[endpoints.mail]\nurl = 'http://{0}'\n\
         [sources.bank]\nkind = 'nats'\nservers = ['nats://{1}']\nstream = 'BANK'\ninbox = 'payments'\n\
         [sinks.hook]\nkind = 'webhook'\nurl = 'http://{0}'\nsecret_files = [{key:?}]\n",
        receiver.address,
        silent_broker.local_addr().unwrap()
    );
    let source = source.with(|setup| setup.with_config(&sections)).serving();
    fund(&source, "a", 5);
    let standby = source.standby(1);
    let refused = promote(standby.address(), source.address());
    refused.fails(1, "[sinks.hook]");
    refused.fails(1, "[endpoints.mail]");
    refused.fails(1, "[sources.bank]");

    let url = format!("http://{}", source.address());
    let flag = "--accept-differences";
    let accept = || standby.cli(&["standby", "promote", "--json", "--source", &url, flag]);
    fs::remove_dir_all(standby.store()).unwrap();
    fs::write(standby.store(), "").unwrap();
    accept().fails(1, "backup.url");
    source.ok(&client::deposit("a", 2));

    fs::remove_file(standby.store()).unwrap();
    fs::create_dir(standby.store()).unwrap();
    let ran = wait::until("the standby has no blocker", SOON, || {
        let ran = accept();
        (!was_blocked(&ran)).then_some(ran)
    });
    ran.ok();
    standby.cluster.wait_settled();
    assert_eq!(balance(&standby, "a"), 7);
}

#[test]
fn both_ends_and_the_switch_name_a_lower_limit_a_missing_backup_and_a_transaction_that_has_not_run()
{
    let source = Site::source(1);
    source.ok(&deployment(USERS));
    let standby = Site::new(1, 2).standby_of(&source);
    let standby = standby
        .with(|setup| (setup.set("MODULES__HEAP_BYTES", 16 << 20)).set("BACKUP__URL", ""))
        .with(|setup| setup.set("JOURNAL__IDEMPOTENCY_RETENTION_S", 600))
        .following();
    let expected = [
        "difference `lower-limit`: its `modules.heap_bytes` is 16777216",
        "`journal.idempotency_retention_s` is 600 and the source's unlimited",
        "difference `no-backup`",
        "`Swap`",
    ];
    let names_all = |text: &str| expected.iter().all(|it| text.contains(it));
    for site in [&source, &standby] {
        wait::until("the status has the differences", SOON, || {
            names_all(&site.cli(&["standby", "status"]).ok()).then_some(())
        });
        site.wait_finding("standby-unfit");
    }
    let url = format!("http://{}", source.address());
    standby.status_when(harness::standby::is_ready);
    let printed = standby.cli(&["standby", "promote", "--source", &url]).ok();
    assert!(names_all(&printed), "{printed}");
}

#[test]
fn a_module_that_does_not_load_on_the_standby_is_an_objection() {
    let mut source = Site::source(1);
    let standby = Site::new(1, 1).standby_of(&source);
    let standby = (standby.with(|setup| setup.set("MODULES__HEAP_BYTES", 8 << 20))).following();
    let large = format!("const table = new Uint8Array(40 << 20).fill(1);{USERS}");
    source.ok(&deployment(&large));
    standby.status_when(|it| it["findings"][0]["code"] == "code-unusable");
    source.kill();
    let refused = standby.cli(&["standby", "promote", "--source-lost"]);
    refused.fails(1, "--ignore code-unusable");
}

#[test]
fn a_new_standby_has_no_objection_while_it_waits_for_the_event_shapes() {
    let source = Site::source(1);
    let store = TestStore::serve(&source.store());
    point(&mut source.http(), "founded");
    store.set_latency(Duration::from_millis(100));
    let standby = Site::new(1, 1).standby_of(&source);
    let mut standby = standby.with(|setup| store.followed_by(setup));
    standby.restart();
    standby.status_when(|it| {
        assert_eq!(it["findings"], serde_json::json!([]));
        is_ready(it)
    });
}

#[test]
fn an_event_that_only_the_standby_parks_is_a_difference() {
    let source = Site::source(1);
    let standby = Site::new(1, 1).standby_of(&source);
    let _standby = (standby.with(|setup| setup.set("MODULES__HEAP_BYTES", 8 << 20))).following();
    source.ok(&deployment(
        "export default {api: 3,
            aggregates: {tank: {
                initial: {size: 0},
                commands: {Fill: {decide: () => [{type: 'Filled'}]}},
                events: {Filled: {evolve: () => ({size: new Uint8Array(40 << 20).length})}},
            }},
            views: {tanks: {from: 'tank', key: 'id', columns: {id: 'text', size: 'integer'}}}};",
    ));
    source.ok(&Request::command("tank", "t", "Fill", "{}"));
    source.status_when(|it| {
        it["standbys"][0]["findings"]
            .to_string()
            .contains("`tanks` has 1")
    });
}

#[test]
fn a_standby_refuses_reads_after_a_dry_run_and_serves_them_again_if_no_seal_follows() {
    let source = Site::source(1);
    fund(&source, "a", 5);
    let (standby, row) = (source.standby(1), "/v1/views/accounts/a");
    standby.wait_for(row, "/balance_cents", 5);
    let body = r#"{"dry_run": true, "positions": [1]}"#;
    standby.ok(&Request::post("/v1/standby/promote", body));
    standby.assert_unavailable(&Request::get(row), "standby");
    standby.wait_for(row, "/balance_cents", 5);
}
