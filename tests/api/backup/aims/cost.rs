//! Measures a backup's overhead on commands. Two nodes, one with a backup, take turns under the same load.
//!
//! Alternating their order cancels out machine drift. Replacing both nodes every few rounds cancels out
//! variation between processes.

use std::time::Duration;

use harness::backup::status_when;
use harness::node::Node;
use harness::{measured, number_from_env, wait};
use serde_json::Value;

use crate::backup::measurements::under_test;
use crate::backup::{BackupSite, phalanx};

const PAIRS_PER_ROUND: u64 = 4;

struct Turn {
    commands_per_second: f64,
    /// Includes backing up the last commands after the benchmark ends.
    processor_seconds_per_command: f64,
}

fn take_turn(node: &Node, seconds: u64, is_first: bool) -> Turn {
    let (url, duration) = (format!("http://{}", node.address), format!("{seconds}s"));
    let mut arguments = vec!["bench", &url, "--duration", &duration, "--warmup", "0s"];
    arguments.extend(["--aggregates", "1000", "--json", "--quiet"]);
    arguments.extend((!is_first).then_some("--skip-setup"));
    let before = node.processor_time();
    let report: Value = serde_json::from_str(&phalanx(&arguments).ok()).unwrap();
    // Wait equally long for both nodes, so that no background work overlaps the next turn.
    wait::let_pass(Duration::from_millis(1000 * interval_s() + 100));
    status_when(&mut node.client(), |status| {
        status["state"] == "off" || (status["state"] == "running" && status["lag"]["events"] == 0)
    });
    let used = (node.processor_time() - before).as_secs_f64();
    let number = |name: &str| report["commands"][name].as_f64().unwrap();
    Turn {
        commands_per_second: number("per_second"),
        processor_seconds_per_command: used / number("count"),
    }
}

fn interval_s() -> u64 {
    number_from_env("PHALANX_INTERVAL_S", 1)
}

/// The geometric mean, and two standard errors to each side.
fn summary(ratios: &[f64]) -> String {
    let logs: Vec<f64> = ratios.iter().map(|ratio| ratio.ln()).collect();
    let count = logs.len() as f64;
    let mean = logs.iter().sum::<f64>() / count;
    let variance = logs.iter().map(|log| (log - mean).powi(2)).sum::<f64>() / (count - 1.0);
    let margin = 2.0 * (variance / count).sqrt();
    let [low, middle, high] = [mean - margin, mean, mean + margin].map(f64::exp);
    format!("{middle:.3} ({low:.3} to {high:.3}), from {ratios:.2?}")
}

#[test]
#[ignore = "a measurement: PHALANX_BINARY=<optimised node> PHALANX_ROUNDS=4 PHALANX_SECONDS=3 PHALANX_INTERVAL_S=1"]
fn the_cost_for_commands() {
    let seconds = number_from_env("PHALANX_SECONDS", 3);
    let (mut rates, mut costs) = (Vec::new(), Vec::new());
    for round in 0..number_from_env("PHALANX_ROUNDS", 4) {
        let site = BackupSite::new();
        let with = site.node("with").set("BACKUP__INTERVAL_S", interval_s());
        let [without, with] = [site.plain("without"), with].map(|it| under_test(it).start());
        take_turn(&without, 1, true);
        take_turn(&with, 1, true);
        for pair in 0..PAIRS_PER_ROUND {
            let turn = |node| take_turn(node, seconds, false);
            let (plain, backed) = if (round + pair).is_multiple_of(2) {
                (turn(&without), turn(&with))
            } else {
                let backed = turn(&with);
                (turn(&without), backed)
            };
            rates.push(backed.commands_per_second / plain.commands_per_second);
            costs.push(backed.processor_seconds_per_command / plain.processor_seconds_per_command);
        }
        assert!(with.metric("phalanx_backup_bytes_total") > Some(0.0));
    }
    measured(
        "commands a second, with a backup to without",
        summary(&rates),
    );
    measured("processor time per command, the same", summary(&costs));
}
