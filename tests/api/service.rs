//! The node as a system service: systemd, signals, boot order, and container memory limits.

mod late;
mod memory;
mod paths;
mod privacy;
mod refusals;
mod released;
mod reload;
mod systemd;

use std::fs;
use std::net::UdpSocket;
use std::process::Command;

use harness::backup::Ran;
use harness::cluster::SOON;
use harness::node::{Node, binary};
use harness::{repository, wait};

/// Waits until the node logs `words`. Panics if it exits.
#[track_caller]
fn wait_log(node: &mut Node, words: &str) {
    wait::poll(SOON, || {
        (node.log().contains(words) || node.status().is_some()).then_some(())
    });
    let (status, log) = (node.status(), node.log());
    assert!(
        status.is_none() && log.contains(words),
        "{words}: {status:?}\n{log}"
    );
}

/// The values of `key` in the shipped systemd unit.
fn unit_values(key: &str) -> Vec<String> {
    let unit = repository().join("config/systemd/phalanx.service");
    let unit = fs::read_to_string(unit).unwrap();
    let values = unit.lines().filter_map(|line| line.split_once('='));
    let values = values.filter(|(name, _)| *name == key);
    values.map(|(_, value)| value.to_owned()).collect()
}

fn check_config(settings: &str, arguments: &[&str]) -> Ran {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, settings).unwrap();
    let mut command = Command::new(binary());
    command.env_clear().arg("check-config").arg(file.path());
    command.args(arguments);
    Ran::of(command)
}

#[test]
fn check_config_names_a_member_that_distant_peers_cannot_reach() {
    let check = |own: &str, peer: &str| {
        let peers = format!("peers = [{{ id = 2, address = \"{peer}\" }}]");
        check_config(
            &format!("transport.plaintext = true\n[cluster]\n{own}\n{peers}\n"),
            &[],
        )
    };
    // Pick a documentation address that is not local (a VM may use one). Nothing is sent to it.
    let mut candidates = ["198.51.100.2:7080", "203.0.113.2:7080"].into_iter();
    let distant = candidates.find(|address| UdpSocket::bind(address).is_err());
    let (distant, wildcard) = (distant.unwrap(), "listen = \"0.0.0.0:7080\"");
    check("", distant).fails(2, "`cluster.listen` = 127.0.0.1:7080 is on loopback");
    check("listen = \"[::1]:7080\"", distant).fails(2, &format!("node 2 at {distant}"));
    let announced = format!("{wildcard}\nadvertise = \"localhost:7080\"");
    check(&announced, distant).fails(2, "`cluster.advertise` = localhost:7080");

    // Only warnings: a proxy may forward to loopback, and a host name may resolve to it.
    let advertised = "advertise = \"192.0.2.1:7080\"";
    for (own, peer) in [(advertised, distant), ("", "two.example:7080")] {
        check(own, peer).fails(0, "warning: `cluster.listen` = 127.0.0.1:7080");
    }
    for (own, peer) in [
        ("", "127.0.0.2:7080"),
        ("", "localhost:7081"),
        ("listen = \"192.0.2.1:7080\"", distant),
        (&format!("{wildcard}\n{advertised}"), distant),
    ] {
        let ran = check(own, peer);
        assert!(
            ran.code == Some(0) && !ran.err.contains("loopback"),
            "{ran:?}"
        );
    }
}
