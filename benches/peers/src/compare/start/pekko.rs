//! Apache Pekko over PostgreSQL: one node over one server, or three nodes over a primary with two
//! synchronous standbys. The Java program is in `benches/peers/pekko`.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;

use super::postgres;
use crate::compare::process::{Process, free_addresses};
use crate::compare::running::Running;
use crate::compare::variant::Variant;
use crate::compare::{Args, CompareError};

/// JVM options: the garbage collector with the best throughput, and a fixed-size heap, so that it never has to grow.
const JVM: [&str; 3] = ["-XX:+UseParallelGC", "-Xms1g", "-Xmx1g"];

/// Whether `scripts/pekko` has finished in this directory.
pub(in crate::compare) fn is_built(directory: &Path) -> bool {
    directory.join("classes/application.conf").is_file()
}

/// Starts one node or three, and as many database servers.
pub(super) async fn start(
    args: &Args,
    variant: &Variant,
    path: &Path,
    nodes: usize,
    running: &mut Running,
) -> Result<(), CompareError> {
    let database = postgres::start_database(path, nodes - 1, running).await?;
    let clients: [SocketAddr; 3] = free_addresses()?;
    let members @ [seed, ..]: [SocketAddr; 3] = free_addresses()?;
    for (node, (client, member)) in (1..=nodes).zip(clients.into_iter().zip(members)) {
        let mut command = Command::new("java");
        command
            .envs(variant.environment(node))
            .args(JVM)
            .arg(format!("-Dpeer.nodes={nodes}"))
            .arg(format!("-Dpeer.http-port={}", client.port()))
            .arg(format!("-Dpeer.cluster-port={}", member.port()))
            .arg(format!("-Dpeer.seed-port={}", seed.port()))
            .arg(format!("-Dpeer.database-port={database}"))
            .arg("-cp")
            .arg(format!("{0}/classes:{0}/lib/*", args.pekko.display()))
            .arg("peer.Main");
        let process = Process::start(&format!("pekko-{node}"), &mut command, path, Signal::TERM)?;
        running.processes.push(process);
        running.addresses.push(client);
    }
    Ok(())
}
