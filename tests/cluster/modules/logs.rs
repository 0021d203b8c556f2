//! A module's logs come from all members, and a purge drops them on all.

use std::collections::BTreeSet;
use std::time::Duration;

use harness::backup::Ran;
use harness::cluster::Cluster;
use harness::erasure::{erase_and_start_purge, wait_for_only};
use harness::http::Request;
use harness::{temp_dir, wait};

use super::{deploy, get, tally, three};

/// The nodes that have printed this text, once all have answered.
fn nodes_with(cluster: &Cluster, text: &str) -> BTreeSet<u64> {
    let logs = wait::until("all answer", Duration::from_secs(60), || {
        Some(get(cluster, 1, "/v1/modules/tally/logs")).filter(|it| it["missing"][0].is_null())
    });
    let entries = logs["entries"].as_array().expect("a list").iter();
    let found = entries.filter(|it| it["text"] == text);
    found
        .map(|it| it["node"].as_u64().expect("a node"))
        .collect()
}

#[test]
fn logs_come_from_all_members_until_a_purge_and_a_missing_member_is_named() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    cluster.start_all();
    let printing = "m.aggregates.tally.erase = () => []; view.keepsErased = true;
        view.on.tally.Added = (_, {id}) => console.log(id);";
    deploy(&cluster, 1, "tally", &tally("tally", 1, printing));
    let print = |id: &str| {
        cluster.store_at(
            2,
            &Request::command("tally", id, "Add", r#"{"amount": 0}"#).key(id),
        );
        wait::until("each node's view prints", Duration::from_secs(60), || {
            (nodes_with(&cluster, id).len() == 3).then_some(())
        });
    };
    print("ada");
    let mut http = cluster.anywhere();
    erase_and_start_purge(&mut http, &["tally/ada"]);
    wait_for_only(&mut http, &["tally/ada"], &[]);
    assert_eq!(nodes_with(&cluster, "ada"), BTreeSet::new());

    // Asking about the same purge drops nothing more.
    print("bob");
    wait_for_only(&mut http, &["tally/ada"], &[]);
    assert_eq!(nodes_with(&cluster, "bob").len(), 3);

    cluster.kill(2);
    cluster.kill(3);
    let ran = Ran::asking(cluster.address(1), &["modules", "logs", "tally"]);
    assert_eq!(ran.code, Some(1), "{ran:?}");
    assert!(
        ran.out.contains("bob") && ran.err.contains("node 2") && ran.err.contains("node 3"),
        "{ran:?}"
    );
}
