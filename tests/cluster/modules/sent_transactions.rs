//! The transactions of effects, timers and inboxes under kills, and during an upgrade.

use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request};
use harness::{client, contracts, number_from_env, temp_dir, wait};
use serde_json::{Value, json};

use super::{IDS, deploy, member, source};

fn deploy_both(cluster: &Cluster) {
    let [script, each] =
        ["script", "each"].map(|it| source(&format!("tests/api/modules/js/{it}.js")));
    deploy(cluster, 1, "script", &contracts::merged(&script, &each));
}

/// A transaction that sends `Note` to two `script` aggregates in a partition.
fn note(partition: &str, text: &str) -> Value {
    let ids = [1, 2].map(|it| format!("{partition}!{it}"));
    json!({"transaction": "Each", "body": {"ids": ids, "command": "Note", "body": {"text": text}}})
}

fn run(id: &str, effects: &[Value]) -> Request {
    Request::post(
        &format!("/v1/aggregates/script/{id}/commands/Run"),
        json!({"effects": effects}).to_string(),
    )
}

fn relay(id: &str, sent: &Value) -> Request {
    Request::post(
        "/v1/inbox/relay",
        json!({"id": id, "sends": [sent]}).to_string(),
    )
}

fn sorted_notes(http: &mut Client, id: &str) -> Vec<String> {
    let read = Request::get(&format!("/v1/aggregates/script/{id}"));
    let mut reply = http
        .send(&read.header("Phalanx-Justification", "operator"))
        .json();
    let mut notes: Vec<String> =
        serde_json::from_value(reply["state"]["notes"].take()).unwrap_or_default();
    notes.sort();
    notes
}

#[test]
fn each_transaction_is_applied_once_and_replies_once_under_kills() {
    let directory = temp_dir();
    let mut cluster =
        Cluster::started_with(directory.path(), |setup| member(setup).production_timers());
    deploy_both(&cluster);
    let mut http = cluster.anywhere();
    let (mut applied, mut replied) = (Vec::new(), Vec::new());
    let victims = [1, 2, 3].into_iter().cycle();
    for (round, victim) in (0..number_from_env("PHALANX_CLUSTER_KILLS", 10)).zip(victims) {
        let [inbox, timed] = ["inbox", "timer"].map(|it| format!("{round} {it}"));
        let texts = Vec::from_iter((0..10).map(|it| format!("{round} effect {it}")));
        let send_events = |http: &mut Client| {
            for id in IDS {
                let event = relay(&format!("{round}{id}"), &note(id, &inbox));
                wait::until("the inbox takes the event", SOON, || {
                    http.try_send(&event)
                        .ok()
                        .filter(|it| it.status == 200)
                        .map(drop)
                });
            }
        };
        send_events(&mut http);
        for (index, id) in IDS.into_iter().enumerate() {
            let mut timer = note(id, &timed);
            timer["timer"] = json!(timed);
            timer["at"] = json!(20);
            let mut effects = vec![timer];
            for text in &texts {
                let mut effect = note(IDS[(index + 1) % IDS.len()], text);
                effect["done"] = json!({"command": "Reply", "body": {"text": text}});
                effects.push(effect);
            }
            let request = run(&format!("{id}!source"), &effects).key(&format!("round-{round}"));
            client::expect_success(&mut http, &request);
        }
        // The effects of one source go one by one, so most are still under way.
        cluster.kill(victim);
        send_events(&mut http);
        cluster.start(victim);
        cluster.wait_ready(victim);
        replied.extend(texts.clone());
        applied.extend(texts.into_iter().chain([inbox, timed]));
    }

    applied.sort();
    replied.sort();
    for (script, wanted) in [("source", &replied), ("1", &applied), ("2", &applied)] {
        for id in IDS.map(|it| format!("{it}!{script}")) {
            let found = wait::until("every transaction has its outcome", SOON, || {
                let found = sorted_notes(&mut http, &id);
                wanted.iter().all(|it| found.contains(it)).then_some(found)
            });
            assert_eq!(found, *wanted, "{id}");
        }
    }
}
