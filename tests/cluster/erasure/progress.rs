//! The progress of a purge, which one member collects from all.

use harness::cluster::Cluster;
use harness::erasure::{PURGED_WITHIN, erase_request, purge_request};
use harness::http::{Client, Request};
use harness::{temp_dir, wait};
use serde_json::{Value, json};

fn erase_account(cluster: &Cluster, number: u32) {
    let account = format!("account/gone-{number}");
    for (command, body) in [
        ("OpenAccount", r#"{"owner": "ada", "currency": "EUR"}"#),
        ("CloseAccount", "{}"),
    ] {
        let path = format!("/v1/aggregates/{account}/commands/{command}");
        cluster.store_at(1, &Request::post(&path, body).key(command));
    }
    cluster.store_at(1, &erase_request(&account));
}

fn progress(cluster: &Cluster) -> Value {
    cluster.store_at(2, &Request::get("/v1/erasures")).json()
}

#[test]
fn the_views_to_rebuild_name_each_member_that_answers() {
    let directory = temp_dir();
    let mut cluster =
        Cluster::started_with(directory.path(), |setup| setup.set("CLUSTER__SHARDS", 1));
    let mut round = 0;
    let mut wait_for = |cluster: &Cluster, members: &[u64]| {
        let wanted = json!({"account_totals": members});
        // A poll may miss a whole purge, so each one starts another.
        wait::until("the progress names the members", PURGED_WITHIN, || {
            round += 1;
            erase_account(cluster, round);
            Client::new(cluster.address(1))
                .try_send(&purge_request())
                .ok()?;
            (progress(cluster)["views_to_rebuild"] == wanted).then_some(())
        });
    };
    wait_for(&cluster, &[1, 2, 3]);
    cluster.kill(3);
    wait_for(&cluster, &[1, 2]);
    wait::until(
        "the absent member is awaited without views",
        PURGED_WITHIN,
        || {
            let progress = progress(&cluster);
            let is_awaited = progress["waiting_for"]
                .as_array()?
                .contains(&json!("node-3"));
            (is_awaited && progress.get("views_to_rebuild").is_none()).then_some(())
        },
    );
}
