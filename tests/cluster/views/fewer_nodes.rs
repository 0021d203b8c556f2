//! A running cluster confines its read models to one node, as the manual advises.

use std::fs;

use harness::cluster::Cluster;
use harness::http::Client;
use harness::{client, temp_dir, views};

#[test]
fn members_that_drop_the_role_query_keep_no_rows_and_still_answer_views() {
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), harness::load::patient);
    let opened = cluster.open_accounts(8);
    let accounts: Vec<String> = opened.into_iter().map(|(id, _)| id).collect();
    for (at, node) in [(1, 2), (2, 3)] {
        cluster.nodes[at].take().expect("the node runs").stop();
        let setup = cluster.setups[at].clone();
        fs::remove_file(setup.data_dir.join("views.sqlite")).unwrap();
        cluster.setups[at] = setup.set("NODE__ROLES", "command,gateway");
        cluster.start(node);
        cluster.wait_ready(node);
    }
    for id in &accounts {
        client::store(&mut cluster.anywhere(), &client::deposit(id, 5).key("fund"));
    }
    let histories = views::histories(&mut cluster.anywhere(), &accounts);
    for setup in &cluster.setups {
        let total = views::check_accounts(&mut Client::new(setup.address), &histories);
        assert_eq!(total, 40);
    }
    let has_rows = |at: usize| cluster.setups[at].data_dir.join("views.sqlite").exists();
    assert_eq!([0, 1, 2].map(has_rows), [true, false, false]);
}
