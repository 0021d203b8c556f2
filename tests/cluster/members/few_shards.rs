//! The operator is told when a member can lead nothing, and how to get more shards.

use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::{temp_dir, wait};
use serde_json::Value;

use crate::members::{cli, finish, newcomer_setup, start_newcomer};

const SHARDS: u32 = 2;

#[test]
fn status_and_join_say_when_a_member_can_lead_nothing() {
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        harness::load::patient(setup).set("CLUSTER__SHARDS", SHARDS)
    });
    let run = |cluster: &Cluster, arguments: &[&str]| finish(cluster, cli(cluster, 1, arguments));
    let join = |cluster: &mut Cluster, roles: &str| {
        let (id, setup) = newcomer_setup(cluster, directory.path(), &[1, 2]);
        let address = setup.cluster_address.to_string();
        let setup = setup.set("CLUSTER__SHARDS", SHARDS);
        start_newcomer(cluster, id, setup.set("NODE__ROLES", roles));
        let id = id.to_string();
        run(cluster, &["join", "--id", &id, "--address", &address])
    };

    // Three members are needed as replicas, and the fourth is not meant to lead.
    let joined = join(&mut cluster, r#"["query", "gateway"]"#);
    for text in [joined, run(&cluster, &["status"])] {
        assert!(!text.contains("too few shards"), "{text}");
    }

    let joined = join(&mut cluster, r#"["command", "gateway"]"#);
    let json: Value = serde_json::from_str(&run(&cluster, &["status", "--json"])).unwrap();
    let in_json = json["cluster"]["advice"][0].to_string();
    for text in [joined, run(&cluster, &["status"]), in_json] {
        let finding =
            "4 members can lead, but cluster.shards is 2, so at least 2 will not lead any shard";
        let remedy = "phalanx cluster plan --shards N";
        assert!(text.contains(finding) && text.contains(remedy), "{text}");
    }
    cluster.wait_ready(1);

    run(&cluster, &["leave", "--id", "5", "--no-wait"]);
    wait::until("a member that leaves is not counted", SOON, || {
        let status = cluster.send(1, &Request::get("/v1/cluster")).json();
        (status["shards"] == SHARDS && status["advice"].is_null()).then_some(())
    });
}
