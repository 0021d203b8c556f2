//! `phalanx demo`: three temporary nodes with sample traffic, for trying the console.

mod local;
mod nodes;
mod stories;
mod traffic;

use std::io;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;

use self::local::{LocalCluster, LocalError, say};
use self::nodes::{DemoNode, RESTART_DELAY};
use self::traffic::Traffic;
use crate::cli::ask::{Failure, encoded};
use crate::cli::client::ClientOptions;
use crate::cli::output;
use crate::node::NodeBuilder;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Port of the console, 0 for any free port; defaults to 8080 if that is free
    #[arg(long)]
    port: Option<u16>,
}

/// Why the demo ended.
#[derive(Debug, thiserror::Error)]
enum DemoError {
    #[error(transparent)]
    Local(#[from] LocalError),
    #[error("cannot listen at 127.0.0.1:{port}: {source}; leave out --port to get a free one")]
    Port { port: u16, source: io::Error },
    #[error("failed to store the sample data: {0}")]
    Seed(#[from] Failure),
}

impl Arguments {
    pub(in crate::cli) fn run(self, node: NodeBuilder) -> ExitCode {
        let types = match node.types_for_reading() {
            Ok(types) => types,
            Err(error) => return output::failed(&error),
        };
        let is_missing = |name: &&str| types.get(name).is_none();
        let missing: Vec<&str> = stories::TYPES.into_iter().filter(is_missing).collect();
        if !missing.is_empty() {
            return output::unusable(&format_args!(
                "the demo needs the sample aggregates, and this program lacks {}. Run the stock \
                 `phalanx demo`, or add `.samples()` to this program's node builder. To see your own \
                 aggregates in the console, run `serve` and open its address",
                missing.join(", ")
            ));
        }
        // Ignore any token file or CA set in the environment: they are meant for another cluster.
        ClientOptions::default().install();
        match LocalCluster::run(move |cluster| demo(cluster, self.port)) {
            Ok(()) | Err(DemoError::Local(LocalError::Interrupted)) => {
                say("\nStopped. The demo's data is deleted.");
                ExitCode::SUCCESS
            }
            Err(error) => output::failed(&error),
        }
    }
}

/// Runs until it fails or is interrupted.
fn demo(cluster: &LocalCluster, port: Option<u16>) -> Result<(), DemoError> {
    let mut nodes = nodes::prepare(cluster, port)?;
    let directory = cluster.directory().display();
    say(&format!("Starting three nodes in {directory} ..."));
    for node in &mut nodes {
        node.start(cluster)?;
    }
    for node in &nodes {
        cluster.wait_until_ready(node.number)?;
    }
    let [first, _, last] = &nodes;
    let mut traffic = Traffic::seed(&first.url)?;
    // Deploying may fail, because a custom binary may already define a name that the sample module uses.
    if let Err(error) = traffic::deploy(&first.url) {
        say(&format!("The demo runs without its module: {error}"));
    }
    say(&guide(first, last));
    let started = Instant::now();
    loop {
        std::thread::sleep(pause(started.elapsed()));
        nodes::restart_ended(cluster, &mut nodes)?;
        traffic.step(&cluster.urls());
    }
}

/// The time between commands. It varies from 60 to 180 ms, so that the charts are not flat.
fn pause(elapsed: Duration) -> Duration {
    Duration::from_secs_f64(0.12 + 0.06 * (elapsed.as_secs_f64() / 8.0).sin())
}

/// The console's address, and what to try there.
fn guide(console: &DemoNode, victim: &DemoNode) -> String {
    let url = &console.url;
    let insert = encoded(stories::LATE_PAYMENT);
    format!(
        "
The console is at {url}/

Things to try:
  Move through an account's history
    {url}/#/aggregates/account/ada
  See what it would hold if a payment of 100.00 had been booked three months ago
    {url}/#/aggregates/account/ada/what-if?insert={insert}
  Follow a transfer that had to be refunded
    {url}/#/aggregates/transfer/refunded/causes
  See both sides of a transaction
    {url}/#/aggregates/account/acme!savings/causes
  Read a JavaScript module, and watch its timers free the seats that it holds
    {url}/#/modules/seats
    {url}/#/views/seats
  Purge the data of a customer who was erased
    {url}/#/aggregates/customer/otto/erasure
  Deposit 1000000 cents or more: the subscription `billing` parks a message that you can retry
    {url}/#/aggregates/account/grace/commands?command=Deposit
  Watch a failover in the overview; the node is back after {RESTART_DELAY:?}
    kill -9 {}

Ctrl-C stops the nodes and deletes their data.",
        victim.process
    )
}
