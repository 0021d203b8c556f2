//! The tour's last part: a switch to a standby with twice the shards, while a client sends commands.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::TourError;
use crate::cli::client::{get, post, post_with};
use crate::cli::cluster::REQUEST_TIMEOUT;
use crate::cli::cluster::local::{LocalCluster, LocalError, ignore_overrides, say};

/// The node id of the standby, which is a single-node cluster.
const NODE: usize = 4;
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);

/// Switches the cluster to a standby with more shards. `source` is a node's URL, and `backup` is its
/// cluster's backup URL.
pub(super) fn grow(cluster: &LocalCluster, source: &str, backup: &str) -> Result<(), TourError> {
    let shards = parse(&get(source, "/v1/cluster", REQUEST_TIMEOUT)?)?["shards"].as_u64();
    let shards = 2 * shards.ok_or(TourError::Answer("the number of shards"))?;
    say(&format!(
        "\nStarting a standby with {shards} shards, which follows the backup ..."
    ));
    let standby = start_standby(cluster, shards, backup)?;
    let timeline = retry(cluster, || {
        let status = parse(&get(&standby, "/v1/standby", REQUEST_TIMEOUT)?)?;
        let is_unblocked = status["blockers"].as_array().is_some_and(Vec::is_empty);
        if status["state"] == "following" && is_unblocked {
            Ok(status["timeline"].clone())
        } else {
            Err(TourError::Standby(status.to_string()))
        }
    })?;

    say(
        "Switching to the standby as `phalanx standby promote` does, while a client keeps sending deposits ...",
    );
    let mut client = Client {
        urls: [source, &standby],
        deposits: 0,
        longest: Duration::ZERO,
    };
    let first = client.deposit(cluster)?;
    std::thread::scope(|scope| {
        let switching = scope.spawn(|| switch(cluster, source, &standby, &timeline));
        while !switching.is_finished() {
            client.deposit(cluster)?;
            std::thread::sleep(PAUSE);
        }
        let outcome = switching.join();
        outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })?;
    let last = client.deposit(cluster)?;
    if last + 1 != first + client.deposits {
        return Err(TourError::Answer("the expected sequence number"));
    }
    say(&format!(
        "Each of the client's {} deposits is stored once; the slowest took {:.1?}.\n",
        client.deposits, client.longest
    ));
    super::status(&standby)
}

/// Starts a single-node standby with `shards` shards that follows `backup`, and returns its URL.
fn start_standby(cluster: &LocalCluster, shards: u64, backup: &str) -> Result<String, LocalError> {
    let (http, member) = free_addresses().map_err(LocalError::Prepare)?;
    let from = toml_edit::Value::from(backup);
    let settings = format!(
        r#"node.id = {NODE}
http.listen = "{http}"
cluster.listen = "{member}"
cluster.shards = {shards}
journal.reserve_free_bytes = 16777216
standby.from = {from}
standby.poll_interval_ms = 100
"#
    );
    let file = cluster.directory().join("standby.toml");
    std::fs::write(&file, settings).map_err(LocalError::Prepare)?;
    let mut command = cluster.command(NODE, &file)?;
    ignore_overrides(&mut command);
    let url = format!("http://{http}");
    let process = cluster.start(NODE, &url, &mut command)?;
    say(&format!("  node {NODE}: process {process}, {url}"));
    Ok(url)
}

fn free_addresses() -> io::Result<(SocketAddr, SocketAddr)> {
    let bind = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let (first, second) = (bind()?, bind()?);
    Ok((first.local_addr()?, second.local_addr()?))
}

fn switch(
    cluster: &LocalCluster,
    source: &str,
    standby: &str,
    timeline: &Value,
) -> Result<(), TourError> {
    let send = |url: &str, path: &str, body: Value| {
        retry(cluster, || {
            parse(&post(url, path, &body.to_string(), STEP_TIMEOUT)?)
        })
    };
    let sealed = send(source, "/v1/cluster/seal", json!({"standby": timeline}))?;
    say("  the source is sealed");
    send(
        standby,
        "/v1/standby/promote",
        json!({"seal": sealed["seal"]}),
    )?;
    say("  the standby is promoted");
    Ok(())
}

/// Sends deposits during the switch. Like the client libraries, it retries a failed command at the other cluster,
/// with the same idempotency key.
#[derive(Debug)]
struct Client<'a> {
    /// Both clusters' URLs, the current one first.
    urls: [&'a str; 2],
    deposits: u64,
    longest: Duration,
}

impl Client<'_> {
    /// Returns the sequence number of the deposit.
    fn deposit(&mut self, cluster: &LocalCluster) -> Result<u64, TourError> {
        let path = "/v1/aggregates/account/tour-0/commands/Deposit";
        let body = r#"{"amount_cents": 1}"#;
        let key = format!("tour-{}", self.deposits);
        let headers = [("Idempotency-Key", key.as_str())];
        let started = Instant::now();
        let answer = retry(cluster, || {
            let answer = post_with(self.urls[0], path, &headers, body, REQUEST_TIMEOUT);
            parse(&answer.inspect_err(|_| self.urls.reverse())?)
        })?;
        self.deposits += 1;
        self.longest = self.longest.max(started.elapsed());
        let number = answer["sequence_number"].as_u64();
        number.ok_or(TourError::Answer("a sequence number"))
    }
}

/// Repeats `attempt` until it succeeds, a node ends, or the time is up.
fn retry(
    cluster: &LocalCluster,
    mut attempt: impl FnMut() -> Result<Value, TourError>,
) -> Result<Value, TourError> {
    let started = Instant::now();
    loop {
        cluster.check_running()?;
        match attempt() {
            Err(_) if started.elapsed() < STEP_TIMEOUT => std::thread::sleep(PAUSE),
            outcome => return outcome,
        }
    }
}

fn parse(answer: &[u8]) -> Result<Value, TourError> {
    serde_json::from_slice(answer).map_err(|_| TourError::Answer("a JSON object"))
}
