//! Variants are started with their changes, measured, fitted and drawn.

use serde_json::Value;

use crate::{comparison, open_directory, samples, skipped};

#[test]
fn a_sweep_gives_every_figure_a_fit_and_a_plot() {
    let scratch = open_directory();
    let Some(mut command) = comparison(scratch.path()) else {
        return skipped("a sweep", "phalanx is not built");
    };
    let plot = scratch.path().join("plot.svg");
    command.args(["--rounds", "1", "--clients", "1,2,4,8", "map", "--plot"]);
    let output = command.arg(&plot).output().unwrap();
    assert!(output.status.success(), "{output:?}");

    let json = std::fs::read(scratch.path().join("samples.json")).unwrap();
    let json: Value = serde_json::from_slice(&json).unwrap();
    let turns = json["variants"][0]["turns"].as_array().unwrap();
    assert_eq!(turns.len(), 4);
    for figure in ["per_second", "processor_us", "resident_bytes"] {
        let is_measured = |turn: &Value| turn[figure].as_f64().unwrap() > 0.0;
        assert!(turns.iter().all(is_measured), "{figure}: {json}");
    }
    let svg = std::fs::read_to_string(plot).unwrap();
    assert_eq!(svg.matches("<circle").count(), 4);
    assert!(svg.contains("<polyline"), "{svg}");
}

#[test]
fn a_setting_reaches_the_node_and_its_refusal_is_shown() {
    let scratch = open_directory();
    let Some(mut command) = comparison(scratch.path()) else {
        return skipped("a setting", "phalanx is not built");
    };
    let output = command.arg("phalanx+cluster.shards=5000").output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("PHALANX__CLUSTER__SHARDS"), "{said}");
    assert_eq!(std::fs::read_dir(scratch.path()).unwrap().count(), 0);
}

#[test]
fn sagas_and_the_production_set_up_are_measured() {
    let arguments = "--clients 4 phalanx+sagas phalanx+sagas=awaited+token phalanx+production";
    let Some(json) = samples("sagas and production", arguments) else {
        return;
    };
    assert_eq!(json["unit"], "completed/s");
    for at in 0..3 {
        let rate = json["variants"][at]["turns"][0]["per_second"].as_f64();
        assert!(rate > Some(0.0), "{json}");
    }
}

#[test]
fn the_account_is_measured_as_a_module() {
    let arguments = "--clients 4 phalanx+module+token phalanx+module=large";
    let Some(json) = samples("modules", arguments) else {
        return;
    };
    for at in 0..2 {
        let rate = json["variants"][at]["turns"][0]["per_second"].as_f64();
        assert!(rate > Some(0.0), "{json}");
    }
}

#[test]
fn fastify_is_measured_under_deposits_and_reads() {
    for arguments in ["--clients 4 map fastify", "--clients 4 --reads map fastify"] {
        let Some(json) = samples("Fastify", arguments) else {
            return;
        };
        let rate = json["variants"][1]["turns"][0]["per_second"].as_f64();
        assert!(rate > Some(0.0), "{json}");
    }
}

#[test]
fn transfers_and_batches_are_measured_on_fastify_and_in_typescript() {
    let arguments = "--clients 4 fastify+transfers fastify+transfers+hot+depth=40 fastify+depth=40 \
        phalanx+typescript=transaction+hot phalanx+typescript=transaction+depth=40 phalanx+typescript+depth=40";
    let Some(json) = samples("transfers and batches", arguments) else {
        return;
    };
    assert_eq!(json["unit"], "items/s");
    for at in 0..6 {
        let rate = json["variants"][at]["turns"][0]["per_second"].as_f64();
        assert!(rate > Some(0.0), "{json}");
    }
}
