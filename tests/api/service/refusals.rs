//! A node opens no unprotected port beyond loopback unless that is meant, and `check-config` foresees its refusals.

use std::fs;

use harness::backup::Ran;
use harness::client;
use harness::node::NodeSetup;
use harness::temp_dir;

use super::check_config;
use crate::cases::Fixture;

const EXPOSED: &str = "http.listen = '0.0.0.0:8080'\ncluster.listen = '0.0.0.0:7080'\n";
const MEMBER: &str = "cluster.advertise = 'one.invalid:7080'\ncluster.peers = [{ id = 2, address = 'two.invalid:7080' }]\n";

#[test]
fn check_config_names_each_open_port_with_the_line_that_allows_it() {
    let refused = check_config(&format!("{EXPOSED}{MEMBER}"), &[]);
    refused.fails(2, "`open = true` under [auth]");
    refused.fails(2, "`plaintext = true` under [transport]");

    let meant = "auth.open = true\ntransport.plaintext = true\n";
    check_config(&format!("{EXPOSED}{MEMBER}{meant}"), &[]).ok();
    // A node that is alone opens no cluster port.
    check_config(&format!("{EXPOSED}auth.open = true\n"), &[]).ok();
}

#[test]
fn serve_refuses_an_open_port() {
    let directory = temp_dir();
    let peer = "[[cluster.peers]]\nid = 2\naddress = '127.0.0.1:1'\n";
    let setup = NodeSetup::new(directory.path())
        .with_config(peer)
        .set("CLUSTER__ADVERTISE", "127.0.0.1:2");
    // If the check is broken, this file fails the start before the node listens.
    fs::write(&setup.data_dir, "").unwrap();

    for (key, line) in [
        ("HTTP__LISTEN", "open = true"),
        ("CLUSTER__LISTEN", "plaintext = true"),
    ] {
        Ran::of(setup.clone().set(key, "0.0.0.0:0").command()).fails(2, line);
    }
}

#[test]
fn check_config_compares_with_the_directory_of_a_running_node() {
    let fixture = Fixture::new();
    let check = |setup: NodeSetup| Ran::of(setup.subcommand(&["check-config"]));

    check(fixture.setup.clone()).ok();
    for (variable, value, key) in [
        ("CLUSTER__NAME", "another", "cluster.name"),
        ("NODE__ID", "2", "node.id"),
        ("CLUSTER__SHARDS", "5", "cluster.shards"),
        ("CLUSTER__BOUNDARIES__BANK", "account", "cluster.boundaries"),
    ] {
        check(fixture.setup.clone().set(variable, value)).fails(2, key);
    }

    client::expect_success(&mut fixture.node.client(), &client::open("a-1"));
}
