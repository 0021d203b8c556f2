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
    wait::until("the set-up", Duration::from_secs(60), || {
        succeeds(&fixture, "entity history account/bench-00000019").then_some(())
    });
    // A run that did not wait would read now.
    wait::let_pass(Duration::from_millis(500));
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
