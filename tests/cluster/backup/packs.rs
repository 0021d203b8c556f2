//! Packs and compression during a rolling upgrade.

use std::fs;

use harness::backup::segments::{cut_up, decompressed, objects};
use harness::backup::{balance, file_url, point, restore};
use harness::cluster::{Cluster, SOON};
use harness::node::NodeSetup;
use harness::{build, client, temp_dir, wait};

#[test]
fn segments_are_merged_only_after_the_last_member_is_upgraded() {
    if build::lacks_failpoints("packs") {
        return;
    }
    let directory = temp_dir();
    let store = directory.path().join("store");
    let (url, folder) = (file_url(&store), store.join("timeline-0/shard-0"));
    let mut cluster = Cluster::new(directory.path());
    for setup in &mut cluster.setups {
        let backed = setup.clone().set("BACKUP__URL", &url);
        let backed = backed.set("BACKUP__INTERVAL_S", 1);
        *setup = backed.set("CLUSTER__SHARDS", 1);
    }
    let upgraded = cluster.setups[2].clone();
    let older = "cluster::protocol=return(5-7)";
    cluster.setups[2] = upgraded.clone().variable("FAILPOINTS", older);
    cluster.start_all();
    let mut http = cluster.anywhere();
    client::store(&mut http, &client::open("a-1"));
    for n in 0..260 {
        client::store(&mut http, &client::deposit("a-1", 1).key(&format!("k-{n}")));
    }
    point(&mut http, "mixed");
    (1..=3).for_each(|node| cluster.kill(node));
    cut_up(&folder, 1);

    cluster.start_all();
    point(&mut cluster.anywhere(), "still-mixed");
    // Each restore point waits for a backup check, and a leader would merge segments between its
    // first two checks.
    point(&mut cluster.anywhere(), "checked-again");
    assert!(objects(&folder, "pack").is_empty());

    cluster.kill(3);
    cluster.setups[2] = upgraded;
    cluster.start(3);
    wait::until("the old segments are merged", SOON, || {
        (objects(&folder, "segment").len() < 30).then_some(())
    });
    let home = temp_dir();
    let restored = NodeSetup::new(home.path()).set("CLUSTER__SHARDS", 1);
    restore(&restored, &url, &["--point", "mixed"]).ok();
    assert_eq!(balance(&mut restored.start().client(), "a-1"), 260);
}

#[test]
fn segments_are_compressed_only_after_the_last_member_is_upgraded() {
    if build::lacks_failpoints("compression") {
        return;
    }
    let directory = temp_dir();
    let store = directory.path().join("store");
    let url = file_url(&store);
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(|setup| setup.set("BACKUP__URL", &url).set("CLUSTER__SHARDS", 1));
    let upgraded = cluster.setups[2].clone();
    cluster.setups[2] = upgraded
        .clone()
        .variable("FAILPOINTS", "cluster::protocol=return(5-8)");
    cluster.start_all();
    (1..=2).for_each(|node| cluster.wait_log(node, "is at format 3"));
    cluster.transfer(0, 1);
    let is_compressed = || {
        let segments = objects(&store.join("timeline-0/shard-0"), "segment");
        segments
            .iter()
            .any(|it| decompressed(&fs::read(it).unwrap()).is_some())
    };
    let manifest = store.join("timeline-0/manifest");
    let has_format_3 = || {
        fs::read_to_string(&manifest)
            .unwrap()
            .contains(r#""format":3"#)
    };
    let mut http = cluster.anywhere();
    client::store(&mut http, &client::open("a-1"));
    point(&mut http, "mixed");
    assert!(!is_compressed() && !has_format_3());

    cluster.kill(3);
    cluster.setups[2] = upgraded;
    cluster.start(3);
    (1..=3).for_each(|node| cluster.wait_log(node, "is at format 6"));
    client::store(&mut http, &client::deposit("a-1", 5).key("upgraded"));
    point(&mut http, "upgraded");
    assert!(is_compressed() && has_format_3());
    fs::remove_file(&manifest).unwrap();
    point(&mut http, "rewritten");
    assert!(has_format_3());

    let home = temp_dir();
    let restored = NodeSetup::new(home.path()).set("CLUSTER__SHARDS", 1);
    restore(&restored, &url, &[]).ok();
    assert_eq!(balance(&mut restored.start().client(), "a-1"), 5);
}
