//! Growth, the view writer and failover, each at its smallest.

use serde_json::Value;

use crate::samples;

#[test]
fn growth_gives_each_nodes_work() {
    let arguments = "--growth --growth-nodes 3,4 --growth-rate 50 --growth-seconds 2";
    let Some(json) = samples("growth", arguments) else {
        return;
    };
    for (at, size) in [3, 4].into_iter().enumerate() {
        let nodes = &json["growth"]["variants"][at]["turns"]["1"];
        let nodes = nodes.as_array().unwrap();
        assert_eq!(nodes.len(), size);
        for figure in [
            "processor_us",
            "packets_sent",
            "bytes_sent",
            "bytes_written",
            "journal_bytes",
        ] {
            let is_measured = |node: &Value| node[figure].as_f64() > Some(0.0);
            assert!(nodes.iter().all(is_measured), "{figure}: {json}");
        }
        let folds = |node: &&Value| node["events_folded"].as_f64() > Some(0.0);
        assert_eq!(nodes.iter().filter(folds).count(), 2, "{json}");
    }
}

#[test]
fn the_view_writer_catches_up_in_both_stores() {
    let Some(json) = samples("the view writer", "--view-writer --view-events 2050") else {
        return;
    };
    for (at, name) in ["phalanx", "phalanx+views=postgres"]
        .into_iter()
        .enumerate()
    {
        let variant = &json["view_writer"]["variants"][at];
        assert_eq!(variant["name"], name);
        let rate = variant["turns"]["1"]["events_per_second"].as_f64();
        assert!(rate > Some(0.0), "{json}");
    }
}

#[test]
fn failover_waits_for_an_election() {
    let Some(json) = samples("failover", "--failover --kills 1") else {
        return;
    };
    // An election takes over 50 ms, so this shows that a leader was killed.
    let slowest = json["failover"]["variants"][0]["turns"]["1"]["slowest_ms"].as_f64();
    assert!(slowest > Some(50.0), "{json}");
}

#[test]
fn typescript_is_measured_beside_rust_and_fastify() {
    let Some(json) = samples("TypeScript", "--typescript") else {
        return;
    };
    for (table, count) in [
        ("TypeScript on one node", 6),
        ("TypeScript on three nodes", 4),
    ] {
        let variants = json[table].as_array().unwrap().iter();
        let measured = variants.filter(|it| it["turns"][0]["processor_us"].as_f64() > Some(0.0));
        assert_eq!(measured.count(), count, "{json}");
    }
}
