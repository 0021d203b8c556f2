//! The demo's three nodes: their ports and settings, and their restart after a kill.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::Command;
use std::time::{Duration, Instant};

use super::DemoError;
use super::local::{LocalCluster, LocalError, say};
use super::traffic::PRINCIPAL_HEADER;

/// How long an exited node stays down: long enough for the user to see it missing in the console.
pub(super) const RESTART_DELAY: Duration = Duration::from_secs(15);
const PREFERRED_PORT: u16 = 8080;

#[derive(Debug)]
pub(super) struct DemoNode {
    pub(super) number: usize,
    pub(super) url: String,
    /// The pid of the node's latest process.
    pub(super) process: u32,
    command: Command,
    ended_at: Option<Instant>,
}

impl DemoNode {
    pub(super) fn start(&mut self, cluster: &LocalCluster) -> Result<(), LocalError> {
        let (number, url) = (self.number, &self.url);
        let process = cluster.start(number, url, &mut self.command)?;
        say(&format!("  node {number}: process {process}, {url}"));
        self.process = process;
        self.ended_at = None;
        Ok(())
    }
}

/// Chooses free ports and writes the settings files. `port` is the first node's HTTP port.
pub(super) fn prepare(
    cluster: &LocalCluster,
    port: Option<u16>,
) -> Result<[DemoNode; 3], DemoError> {
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    let console = match port {
        Some(port) => bind(port).map_err(|source| DemoError::Port { port, source })?,
        None => bind(PREFERRED_PORT)
            .or_else(|_| bind(0))
            .map_err(LocalError::Prepare)?,
    };
    // Keep every listener open until all ports are chosen, so they differ.
    let listeners = std::iter::once(Ok(console)).chain((0..5).map(|_| bind(0)));
    let addresses: Vec<SocketAddr> = listeners
        .collect::<io::Result<Vec<_>>>()
        .and_then(|listeners| listeners.iter().map(TcpListener::local_addr).collect())
        .map_err(LocalError::Prepare)?;
    let (http, members) = addresses.split_at(3);
    let backup = cluster.create_backup_store()?;

    let node = |number: usize| -> Result<DemoNode, LocalError> {
        let http = http[number - 1];
        let file = cluster.directory().join(format!("node-{number}.toml"));
        let text = settings(number, http, members, &backup);
        std::fs::write(&file, text).map_err(LocalError::Prepare)?;
        let command = cluster.command(number, &file)?;
        Ok(DemoNode {
            number,
            url: format!("http://{http}"),
            process: 0,
            command,
            ended_at: None,
        })
    };
    Ok([node(1)?, node(2)?, node(3)?])
}

fn settings(number: usize, http: SocketAddr, members: &[SocketAddr], backup: &str) -> String {
    let listen = members[number - 1];
    let backup = toml_edit::Value::from(backup);
    let peer = |(id, address)| format!("{{ id = {id}, address = \"{address}\" }}");
    let peers: Vec<String> = (1_usize..).zip(members).map(peer).collect();
    let peers = peers.join(", ");
    // The journal's sizes are small, because the temporary directory may be in memory.
    format!(
        r#"node.id = {number}
http.listen = "{http}"
http.principal_header = "{PRINCIPAL_HEADER}"
cluster.name = "demo"
cluster.listen = "{listen}"
cluster.peers = [{peers}]
cluster.shards = 8
modules.samples = true
journal.reserve_free_bytes = 16777216
journal.write_buffer_bytes = 4194304
journal.index_write_buffer_bytes = 4194304
journal.block_cache_bytes = 33554432
backup.url = {backup}
"#
    )
}

/// Restarts the nodes that exited [`RESTART_DELAY`] ago.
pub(super) fn restart_ended(
    cluster: &LocalCluster,
    nodes: &mut [DemoNode],
) -> Result<(), LocalError> {
    let ended = cluster.take_ended();
    for node in nodes {
        if let Some((number, status)) = ended.filter(|(number, _)| *number == node.number) {
            let log = cluster.directory().join(format!("node-{number}.log"));
            say(&format!(
                "\nNode {number} ended ({status}), and will restart in {RESTART_DELAY:?}. Its log is {}",
                log.display()
            ));
            node.ended_at = Some(Instant::now());
        }
        let is_due = |ended_at: Instant| ended_at.elapsed() >= RESTART_DELAY;
        if node.ended_at.is_some_and(is_due) {
            node.start(cluster)?;
        }
    }
    Ok(())
}
