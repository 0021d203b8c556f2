//! `phalanx bench --view` against a view that is behind.

use std::process::{Command, Stdio};
use std::time::Duration;

use harness::node::binary;
use harness::wait;

use crate::cases::Fixture;

const READS: &str = "bench --view accounts --reads 1 --clients 2 --aggregates 20 --warmup 0 --duration 100ms --quiet";

fn phalanx(fixture: &Fixture, line: &str) -> Command {
    let mut command = Command::new(binary());
    command.args(line.split(' '));
    command.env("PHALANX_URL", format!("http://{}", fixture.node.address));
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn succeeds(fixture: &Fixture, line: &str) -> bool {
    phalanx(fixture, line).output().unwrap().status.success()
}

#[test]
fn the_run_begins_when_the_view_has_caught_up() {
    let fixture = Fixture::new();
    assert!(succeeds(&fixture, "projections pause accounts"));
    let mut bench = phalanx(&fixture, &format!("{READS} --timeout 60s"));
    let bench = bench.spawn().unwrap();
    // If the benchmark did not wait for the view, these reads would fail it.
    wait::until("the view is polled", Duration::from_secs(60), || {
        let metrics = fixture.node.client().get("/metrics").text();
        let is_view = |line: &&str| {
            line.starts_with("phalanx_http_requests_total{") && line.contains("/v1/views/")
        };
        let counts = metrics.lines().filter(is_view);
        let counts = counts.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
        (counts.sum::<u64>() >= 10).then_some(())
    });
    assert!(succeeds(&fixture, "projections resume accounts"));

    let output = bench.wait_with_output().unwrap();

    assert!(output.status.success(), "{output:?}");
}

#[test]
fn a_view_that_stays_behind_is_measured_after_the_timeout() {
    let fixture = Fixture::new();
    assert!(succeeds(&fixture, "projections pause accounts"));

    let output = phalanx(&fixture, &format!("{READS} --timeout 5s")).output();

    let output = output.unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(said.contains("status 404 (row-not-found)"), "{said}");
}
