//! Transfers are measured alone, on Phalanx and on PostgreSQL.

use serde_json::Value;

use crate::{comparison, open_directory, skipped};

#[test]
fn opposed_transfers_fail_on_neither_side_and_are_compared() {
    let scratch = open_directory();
    let Some(mut command) = comparison(scratch.path()) else {
        return skipped("transfers", "phalanx is not built");
    };
    command.args(["--rounds", "1", "--transfers", "--only", "phalanx,postgres"]);
    let output = command.output().unwrap();
    // A deadlock among 64 clients and 100 accounts would be a 500, and fail the run.
    assert!(output.status.success(), "{output:?}");

    let json = std::fs::read(scratch.path().join("samples.json")).unwrap();
    let json: Value = serde_json::from_slice(&json).unwrap();
    if let Some(why) = json["skipped"][0].as_str() {
        return skipped("transfers", why);
    }
    let medians = json["medians"].as_array().unwrap();
    assert_eq!(medians.len(), 6, "three workloads each: {json}");
    for row in medians {
        let ratio = row["phalanx_throughput_ratio"].as_f64();
        assert!(ratio > Some(0.0), "{row}");
    }
    assert_eq!(json["transfers"][1]["contestant"], "postgres");
}

#[test]
fn a_contestant_without_transactions_is_refused() {
    let scratch = open_directory();
    let Some(mut command) = comparison(scratch.path()) else {
        return skipped("transfers on a map", "phalanx is not built");
    };
    command.args(["--transfers", "--only", "map"]);
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("map does not support transfers"), "{said}");
}
