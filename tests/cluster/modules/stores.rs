//! Stores that only some members keep.

use harness::cluster::SOON;
use harness::http::Request;
use harness::{temp_dir, wait};

use super::{assert_decided_by, assert_totals, deploy, get, tally, three};

#[test]
fn a_view_moves_between_the_stores_of_two_members_while_every_node_answers() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    cluster.set_up(|setup| {
        setup
            .set("STORES__NEAR__NODES", 1)
            .set("STORES__FAR__NODES", 3)
    });
    cluster.start_all();
    deploy(
        &cluster,
        2,
        "tally",
        &tally("tally", 1, "view.store = 'near';"),
    );
    let positions = assert_decided_by(&cluster, 2, "tally", 1);
    for node in 1..=3 {
        assert_totals(&cluster, node, "tally", &positions, 1);
    }

    deploy(
        &cluster,
        2,
        "tally",
        &tally("tally", 1, "view.store = 'far';"),
    );
    let row = Request::get("/v1/views/tally_totals/a");
    wait::until("every node has switched", SOON, || {
        let has_switched = [1, 2, 3].map(|node| {
            let answer = cluster.send_once(node, &row);
            assert_eq!(answer.json()["total"], 1, "node {node}: {}", answer.text());
            let listed = get(&cluster, node, "/v1/projections");
            let mut all = listed["projections"].as_array().unwrap().iter();
            all.any(|it| it["store"] == "far" && it["node"] == 3)
        });
        (has_switched == [true; 3]).then_some(())
    });
    let positions = assert_decided_by(&cluster, 1, "tally", 1);
    for node in 1..=3 {
        assert_totals(&cluster, node, "tally", &positions, 2);
    }
    let has_file = |at: usize| {
        cluster.setups[at]
            .data_dir
            .join("views-far.sqlite")
            .exists()
    };
    assert_eq!([0, 1, 2].map(has_file), [false, false, true]);

    cluster.kill(3);
    wait::until("the store is reported as down", SOON, || {
        let answer = cluster.send_once(1, &row);
        (answer.status == 503 && answer.text().contains("`stores.far.nodes` = [3]")).then_some(())
    });
    assert_eq!(
        get(&cluster, 1, "/v1/projections")["unavailable"][0]["name"],
        "tally_totals"
    );
}
