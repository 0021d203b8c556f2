//! A node's systemd notifications, received on a test socket.

use std::fs;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Command;
use std::time::Duration;

use harness::backup::Ran;
use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::node::{NodeSetup, binary};
use harness::{client, repository, temp_dir, wait};

use super::unit_values;
use crate::deploy::has_programs;

/// Longer than a new node waits for its peers' answers.
const A_NEWCOMERS_WAIT: Duration = Duration::from_secs(3);

/// A stand-in for systemd.
pub(super) struct Supervisor {
    socket: UnixDatagram,
    name: String,
    heard: String,
    /// Outside the build directory, because socket paths have a length limit.
    _directory: tempfile::TempDir,
}

impl Supervisor {
    pub(super) fn new() -> Self {
        Self::bound(|path| (SocketAddr::from_pathname(path).unwrap(), path.to_owned()))
    }

    fn in_abstract_namespace() -> Self {
        Self::bound(|path| {
            (
                SocketAddr::from_abstract_name(path).unwrap(),
                format!("@{path}"),
            )
        })
    }

    fn bound(address: fn(&str) -> (SocketAddr, String)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (address, name) = address(directory.path().join("notify").to_str().unwrap());
        let socket = UnixDatagram::bind_addr(&address).unwrap();
        socket.set_nonblocking(true).unwrap();
        Self {
            socket,
            name,
            heard: String::new(),
            _directory: directory,
        }
    }

    pub(super) fn watching(&self, setup: NodeSetup) -> NodeSetup {
        setup.variable("NOTIFY_SOCKET", &self.name)
    }

    /// Starts a member under a new supervisor.
    fn start(cluster: &mut Cluster, node: u64) -> Self {
        let supervisor = Self::new();
        let setup = &mut cluster.setups[usize::try_from(node).unwrap() - 1];
        *setup = supervisor.watching(setup.clone());
        cluster.start(node);
        supervisor
    }

    pub(super) fn has_heard(&mut self, words: &str) -> bool {
        let mut message = [0; 4096];
        while let Ok(length) = self.socket.recv(&mut message) {
            self.heard += str::from_utf8(&message[..length]).unwrap();
        }
        self.heard.contains(words)
    }

    #[track_caller]
    pub(super) fn wait_for(&mut self, words: &str) {
        let heard = wait::poll(SOON, || self.has_heard(words).then_some(()));
        assert!(heard.is_some(), "no {words:?} in\n{}", self.heard);
    }
}

#[test]
fn the_unit_is_valid_and_waits_for_the_notification() {
    assert_eq!(unit_values("Type"), ["notify"]);
    if !has_programs("the unit", &["systemd-analyze"]) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let (unit, program) = ["phalanx.service", "phalanx"]
        .map(|it| directory.path().join(it))
        .into();
    std::os::unix::fs::symlink(binary(), &program).unwrap();
    let shipped = repository().join("config/systemd/phalanx.service");
    let text = fs::read_to_string(shipped).unwrap();
    fs::write(
        &unit,
        text.replace("/usr/local/bin/phalanx", program.to_str().unwrap()),
    )
    .unwrap();
    let mut verify = Command::new("systemd-analyze");
    verify.arg("verify").arg(&unit);
    let ran = Ran::of(verify);
    // Check stderr too, since a misspelt key only causes a warning.
    assert!(
        ran.code == Some(0) && !ran.err.contains("phalanx"),
        "{ran:?}"
    );
}

#[test]
fn a_node_is_started_when_it_serves_and_never_with_bad_settings() {
    for mut systemd in [Supervisor::new(), Supervisor::in_abstract_namespace()] {
        let directory = temp_dir();
        let setup = systemd.watching(NodeSetup::new(directory.path()));
        Ran::of(setup.clone().set("NODE__ID", 0).command()).fails(2, "node.id");
        assert!(!systemd.has_heard("READY=1"));

        let mut node = setup.set("NODE__SHUTDOWN_GRACE_MS", 60_000).spawn();
        systemd.wait_for("READY=1\nSTATUS=ready\n");
        assert_eq!(node.send_once(&Request::get("/readyz")).status, 200);
        assert_eq!(node.send_once(&client::open("a")).status, 201);
        node.stop();
        systemd.wait_for("STOPPING=1\n");
        systemd.wait_for("EXTEND_TIMEOUT_USEC=65000000\n");
    }
}

#[test]
fn founders_start_one_by_one_and_a_member_is_started_only_when_it_is_ready() {
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    // With these timers, an election would finish within the wait below if the wiped node voted.
    cluster.set_up(NodeSetup::production_timers);
    let mut first = Supervisor::start(&mut cluster, 1);
    first.wait_for("READY=1\nSTATUS=not ready, waiting for nodes [2, 3]");
    let mut others = [2, 3].map(|node| Supervisor::start(&mut cluster, node));
    for systemd in others.iter_mut().chain([&mut first]) {
        systemd.wait_for("READY=1");
        systemd.wait_for("STATUS=ready");
    }
    for setup in &cluster.setups {
        wait::until("the members are stored", SOON, || {
            // Look for addresses: at first, the file holds only the initial members' ids.
            let stored = fs::read(setup.data_dir.join("members")).ok()?;
            let stored = String::from_utf8_lossy(&stored);
            let is_stored =
                |member: &NodeSetup| stored.contains(&member.cluster_address.to_string());
            cluster.setups.iter().all(is_stored).then_some(())
        });
    }
    for node in 1..=3 {
        cluster.kill(node);
    }

    let mut restarted = Supervisor::start(&mut cluster, 1);
    restarted.wait_for("STATUS=not ready, waiting for nodes [2, 3]");
    // Wiped node 2 looks new to itself. It must not restore the quorum, or let a rolling restart continue.
    fs::remove_dir_all(&cluster.setups[1].data_dir).unwrap();
    let mut emptied = Supervisor::start(&mut cluster, 2);
    emptied.wait_for("was emptied or replaced");
    cluster.node(2).let_run(A_NEWCOMERS_WAIT);
    assert!(!restarted.has_heard("READY=1"), "{}", restarted.heard);
    assert!(!emptied.has_heard("READY=1"), "{}", emptied.heard);

    cluster.start(3);
    restarted.wait_for("READY=1\nSTATUS=ready\n");
}

#[test]
fn a_node_that_waits_to_be_added_is_started() {
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(|setup| setup.set("CLUSTER__BOOTSTRAP", false));
    let mut systemd = Supervisor::start(&mut cluster, 3);
    systemd.wait_for("READY=1");
    systemd.wait_for("phalanx cluster join --id 3");
}
