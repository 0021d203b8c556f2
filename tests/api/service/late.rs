//! An address and a volume that appear after the node's start, in namespaces of the test's own.

use std::fs;
use std::os::unix::fs::symlink;

use harness::node::{Node, NodeSetup};
use harness::{backup, client, fault, temp_dir};

use super::systemd::Supervisor;
use super::wait_log;
use crate::deploy::{has_namespaces, has_programs};

/// Runs a command in the node's namespace. `namespace` is an `nsenter` flag.
fn run_beside(node: &Node, namespace: &str, command: &[&str]) {
    let process = node.process().to_string();
    let arguments = [&["--target", &process, namespace], command].concat();
    fault::run("nsenter", &arguments).unwrap();
}

fn without_network(setup: NodeSetup) -> NodeSetup {
    let script = r#"ip link set lo up && exec "$@""#;
    setup.wrapped_by(&["unshare", "--net", "sh", "-c", script, "sh"])
}

#[test]
fn listen_addresses_that_appear_late_are_waited_for() {
    let test = "a late address";
    if !has_namespaces(test) || !has_programs(test, &["ip", "nsenter"]) {
        return;
    }
    let (directory, mut systemd) = (temp_dir(), Supervisor::new());
    let setup = without_network(systemd.watching(NodeSetup::new(directory.path())))
        .with_config("[[cluster.peers]]\nid = 2\naddress = \"10.0.0.3:7080\"\n")
        .set("AUTH__OPEN", true)
        .set("TRANSPORT__PLAINTEXT", true)
        .set("HTTP__LISTEN", "10.0.0.1:8080")
        .set("CLUSTER__LISTEN", "10.0.0.2:7080");

    let mut impatient = setup.spawn();
    wait_log(&mut impatient, "waiting for http.listen");
    impatient.stop();
    assert!(!setup.data_dir.exists());

    let mut node = setup.spawn();
    for (key, ip) in [("http.listen", "10.0.0.1"), ("cluster.listen", "10.0.0.2")] {
        let reason = format!("waiting for {key} = {ip}");
        wait_log(&mut node, &reason);
        systemd.wait_for(&reason);
        assert!(!systemd.has_heard("READY=1"));
        run_beside(&node, "--net", &["ip", "address", "add", ip, "dev", "lo"]);
    }
    wait_log(&mut node, "listening on http://10.0.0.1:8080");
    node.stop();
}

#[test]
fn a_node_starts_with_cluster_addresses_that_releases_started_with() {
    let test = "odd cluster addresses";
    if !has_namespaces(test) || !has_programs(test, &["ip"]) {
        return;
    }
    let (one, other) = (temp_dir(), temp_dir());
    let alone = without_network(NodeSetup::new(one.path())).set("CLUSTER__LISTEN", "10.0.0.2:7080");
    wait_log(&mut alone.spawn(), "listening on");

    let mut on_loopback = without_network(NodeSetup::new(other.path()))
        .with_config("[[cluster.peers]]\nid = 2\naddress = \"10.0.0.3:7080\"\n")
        .spawn();
    wait_log(&mut on_loopback, "listening on");
    wait_log(&mut on_loopback, "is on loopback, which node 2");
}

#[test]
fn a_volume_that_is_mounted_late_is_waited_for() {
    let test = "a late volume";
    if !has_namespaces(test) || !has_programs(test, &["nsenter"]) {
        return;
    }
    let directory = temp_dir();
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let (volume, point, fstab) = (path("volume"), path("mount point"), path("fstab"));
    let before = NodeSetup::new(directory.path()).data_in(path("volume/data").as_ref());
    let mut node = before.start();
    client::expect_success(&mut node.client(), &client::open("kept"));
    node.stop();
    fs::create_dir(&point).unwrap();
    symlink(path("mount point/data"), path("link")).unwrap();
    let listing = |point: &str| {
        let line = format!(
            "LABEL=data {} ext4 nofail 0 2\n",
            point.replace(' ', "\\040")
        );
        fs::write(&fstab, line).unwrap();
    };
    listing(&point);
    let script = r#"mount --bind "$0" /etc/fstab && exec "$@""#;
    let booted = before.wrapped_by(&["unshare", "--mount", "sh", "-c", script, &fstab]);

    for data_dir in [path("mount point/data"), path("link")] {
        let mut node = booted.clone().data_in(data_dir.as_ref()).spawn();
        wait_log(&mut node, "mount point to be mounted");
        run_beside(&node, "--mount", &["mount", "--bind", &volume, &point]);
        node.wait_ready(harness::cluster::SOON).unwrap();
        assert_eq!(node.send(&client::fresh("kept")).status, 200);
        node.stop();
        assert_eq!(fs::read_dir(&point).unwrap().count(), 0);
    }

    // A stale fstab entry does not stop a node from using its existing data.
    listing(&volume);
    wait_log(&mut booted.start(), "that is not mounted; starting anyway");
}

#[test]
fn neither_a_backup_nor_a_restore_is_written_below_a_missing_volume() {
    let test = "a backup on a late volume";
    if !has_namespaces(test) || !has_programs(test, &["nsenter"]) {
        return;
    }
    let directory = temp_dir();
    let path = |name: &str| directory.path().join(name);
    let [volume, point, fstab] =
        ["volume", "point", "fstab"].map(|it| path(it).display().to_string());
    for made in [&volume, &point] {
        fs::create_dir(made).unwrap();
    }
    fs::write(&fstab, format!("LABEL=data {point} ext4 nofail 0 2\n")).unwrap();
    let script = r#"mount --bind "$0" /etc/fstab && exec "$@""#;
    let booted = NodeSetup::new(directory.path());
    let booted = booted.wrapped_by(&["unshare", "--mount", "sh", "-c", script, &fstab]);

    // Bootstrap without a backup, since an empty node would wait for the backup store.
    booted.start().stop();
    let url = backup::file_url(&path("point/backup"));
    let mut node = booted.clone().set("BACKUP__URL", url).start();
    let http = &mut node.client();
    client::expect_success(http, &client::open("kept"));
    backup::status_when(http, |status| status.to_string().contains("is not mounted"));
    run_beside(&node, "--mount", &["mount", "--bind", &volume, &point]);
    backup::point(http, "late");
    node.stop();

    let url = backup::file_url(&path("volume/backup"));
    let below = booted.clone().data_in(&path("point/data"));
    backup::restore(&below, &url, &["--point", "late"]).fails(1, "is not mounted");
    assert_eq!(fs::read_dir(&point).unwrap().count(), 0);
    let beside = booted.data_in(&path("restored"));
    backup::restore(&beside, &url, &["--point", "late"]).ok();
    assert_eq!(beside.start().send(&client::fresh("kept")).status, 200);
}
