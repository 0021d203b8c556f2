//! Calls and cron timers while their shards change leaders.

use std::collections::BTreeSet;

use harness::cluster::SOON;
use harness::http::Request;
use harness::receiver::Receiver;
use harness::{temp_dir, wait};
use serde_json::json;

use super::{IDS, deploy, get, source, three};

#[test]
fn calls_and_cron_timers_survive_a_failover_and_a_member_without_the_endpoint() {
    let (home, provider) = (temp_dir(), Receiver::start());
    provider.answer(|_| "");
    let section = format!("\n[endpoints.mail]\nurl = 'http://{}'\n", provider.address);
    let mut cluster = three(home.path());
    for setup in &mut cluster.setups[..2] {
        *setup = setup.clone().with_config(&section);
    }
    cluster.start_all();
    let calls = "api: 3, calls: {mail: {endpoint: 'mail', schema: {}, request: (json) => ({json}), response: () => ({output: 'sent'})}},";
    let module = source("tests/api/modules/js/script.js").replace("api: 3,", calls);
    wait::until("the deployment names the member", SOON, || {
        let warnings = deploy(&cluster, 1, "script?dry_run=true", &module)["warnings"].to_string();
        assert!(!warnings.contains("node 2 lacks"), "{warnings}");
        warnings
            .contains("node 3 lacks [endpoints.mail]")
            .then_some(())
    });
    deploy(&cluster, 1, "script", &module);
    wait::until("the doctor names the member", SOON, || {
        let report = get(&cluster, 1, "/v1/doctor");
        let mut findings = report["findings"].as_array()?.iter();
        findings
            .any(|it| it["code"] == "endpoint-missing" && it["nodes"] == json!([3]))
            .then_some(())
    });
    for id in IDS {
        let call = json!({"call": "mail", "body": {"id": id}, "done": {"command": "Reply", "field": "text"}});
        let timer = json!({"timer": "tick", "cron": "* * * * * *", "command": "Inspect"});
        let body = json!({"effects": [call, timer]}).to_string();
        cluster.store_at(1, &Request::command("script", id, "Run", body).key(id));
    }
    cluster.kill(1);
    cluster.start(1);
    cluster.wait_ready(1);
    cluster.kill(3);
    provider.answer(|_| "200 OK");

    for id in IDS {
        let events = wait::until("a tick after the reply", SOON, || {
            let history = get(
                &cluster,
                2,
                &format!("/v1/aggregates/script/{id}/events?limit=1000"),
            );
            let events = history.as_array()?;
            events
                .iter()
                .rev()
                .skip(1)
                .any(|it| it["data"]["text"] == "sent")
                .then(|| events.clone())
        });
        let seconds = events
            .iter()
            .filter_map(|it| Some(it["data"]["now"].as_i64()? / 1000));
        assert_eq!(
            BTreeSet::from_iter(seconds).len() + 2,
            events.len(),
            "{events:?}"
        );
        let requests = provider
            .received()
            .into_iter()
            .filter(|it| it.event["id"] == id);
        let keys = requests.map(|it| it.message["headers"]["idempotency-key"].to_string());
        assert_eq!(BTreeSet::from_iter(keys).len(), 1);
    }
}
