//! `phalanx cluster tour`: a half-minute demo of a local three-node cluster, with a failover and a
//! switch to more shards.
//!
//! Runs this executable three times with `config/node-1.toml` to `node-3.toml` and a temporary data
//! directory.

mod growing;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use phalanx_base::settings::{Settings, SettingsError};
use serde_json::{Value, json};

use super::REQUEST_TIMEOUT;
use super::local::{LocalCluster, LocalError, say};
use crate::cli::client::{RequestError, get, post};
use crate::cli::output;

/// How long a command may take after a leader has died.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Directory with node-1.toml, node-2.toml and node-3.toml
    #[arg(long, value_name = "DIR", default_value = "config")]
    config: PathBuf,
}

/// Why the tour ended early.
#[derive(Debug, thiserror::Error)]
enum TourError {
    #[error("{} does not exist; set --config to the directory with node-1.toml to node-3.toml", .0.display())]
    Missing(PathBuf),
    #[error(transparent)]
    Settings(SettingsError),
    #[error(transparent)]
    Local(#[from] LocalError),
    #[error(
        "node {node} cannot listen at {address} ({setting}): {source}. Stop the process that is using it, or \
         change the address in a copy of the config files (--config)"
    )]
    Taken {
        node: usize,
        address: String,
        setting: &'static str,
        #[source]
        source: std::io::Error,
    },
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("the standby is not ready for a switch: {0}")]
    Standby(String),
    #[error("an answer lacks {0}")]
    Answer(&'static str),
}

impl Arguments {
    pub(super) fn run(self) -> ExitCode {
        match LocalCluster::run("tour", move |cluster| tour(&self.config, cluster)) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => output::failed(&error),
        }
    }
}

fn tour(config: &Path, cluster: &LocalCluster) -> Result<(), TourError> {
    (1..=3).try_for_each(|number| is_free(config, number))?;
    say("Starting three nodes ...");
    let backup = cluster.create_backup_store()?;
    for number in 1..=3 {
        start(config, cluster, number, &backup)?;
    }
    let started = Instant::now();
    for number in 1..=3 {
        cluster.wait_until_ready(number)?;
        let took = started.elapsed();
        say(&format!("  node {number} is ready after {took:.1?}"));
    }
    let urls = cluster.urls();
    say("\nWhere shards live, as `phalanx cluster status` shows it:\n");
    let first = urls.first().ok_or(TourError::Answer("a node"))?;
    status(first)?;
    say("Commands, each sent to a different node than the previous one:");
    for (n, url) in urls.iter().cycle().take(6).enumerate() {
        let id = format!("tour-{}", n / 3);
        let (name, fields) = if n % 3 == 0 {
            ("OpenAccount", json!({"owner": "ada", "currency": "EUR"}))
        } else {
            ("Deposit", json!({"amount_cents": 100 * n}))
        };
        command(url, &id, name, &fields)?;
    }
    let killed = fail_over(cluster, &urls)?;
    say(&format!("Starting node {killed} again ..."));
    start(config, cluster, killed, &backup)?;
    cluster.wait_until_ready(killed)?;
    growing::grow(cluster, first, &backup)?;
    say("\nStopping the nodes ...");
    cluster.stop();
    say("Done. Nothing is left behind.");
    Ok(())
}

fn start(
    config: &Path,
    cluster: &LocalCluster,
    number: usize,
    backup: &str,
) -> Result<(), TourError> {
    let file = config.join(format!("node-{number}.toml"));
    let settings = Settings::load(Some(&file))?.settings;
    let url = format!("http://{}", settings.http.listen);
    let mut serve = cluster.command(number, &file)?;
    serve.env("PHALANX__BACKUP__URL", backup);
    serve.env("PHALANX__BACKUP__INTERVAL_S", "1");
    let process = cluster.start(number, &url, &mut serve)?;
    say(&format!("  node {number}: process {process}, {url}"));
    Ok(())
}

impl From<SettingsError> for TourError {
    fn from(error: SettingsError) -> Self {
        match error {
            SettingsError::Missing { path } => Self::Missing(path),
            other => Self::Settings(other),
        }
    }
}

/// Checks that a node's addresses are free. Otherwise the tour's commands could reach another node, perhaps one with
/// real data.
fn is_free(config: &Path, number: usize) -> Result<(), TourError> {
    let file = config.join(format!("node-{number}.toml"));
    let settings = Settings::load(Some(&file))?.settings;
    for (setting, address) in [
        ("http.listen", settings.http.listen.to_string()),
        ("cluster.listen", settings.cluster.listen.to_string()),
    ] {
        let bound = std::net::TcpListener::bind(&address);
        drop(bound.map_err(|source| TourError::Taken {
            node: number,
            address,
            setting,
            source,
        })?);
    }
    Ok(())
}

fn status(url: &str) -> Result<(), TourError> {
    let cluster = get(url, "/v1/cluster", REQUEST_TIMEOUT)?;
    let shards = get(url, "/v1/shards", REQUEST_TIMEOUT)?;
    let text = super::show(&cluster, &shards, false);
    say(&text.map_err(|_| TourError::Answer("the cluster's status"))?);
    Ok(())
}

/// Sends a command, prints a summary, and returns the response.
fn command(url: &str, id: &str, name: &str, fields: &Value) -> Result<Value, TourError> {
    let path = format!("/v1/aggregates/account/{id}/commands/{name}");
    let started = Instant::now();
    let answer = post(url, &path, &fields.to_string(), FAILOVER_TIMEOUT)?;
    let took = started.elapsed();
    let answer: Value =
        serde_json::from_slice(&answer).map_err(|_| TourError::Answer("a JSON object"))?;
    let number = &answer["sequence_number"];
    say(&format!(
        "  {url} {name} {id}: event {number} at {} in {took:.1?}",
        answer["position"]
    ));
    Ok(answer)
}

/// Kills the leader of an account's shard, then sends that account a command through another node.
/// Returns the killed node's number.
fn fail_over(cluster: &LocalCluster, urls: &[String]) -> Result<usize, TourError> {
    let any = urls.first().ok_or(TourError::Answer("a node"))?;
    let answer = command(any, "tour-0", "Deposit", &json!({"amount_cents": 1}))?;
    let position = answer["position"]
        .as_str()
        .ok_or(TourError::Answer("a position"))?;
    let path = format!("/v1/aggregates/account/tour-0?after={position}");
    let state = get(any, &path, REQUEST_TIMEOUT)?;
    let state: Value =
        serde_json::from_slice(&state).map_err(|_| TourError::Answer("a JSON object"))?;
    let leader = state["served_by"]["node"].as_u64();
    let leader = leader.and_then(|node| usize::try_from(node).ok());
    let leader = leader.ok_or(TourError::Answer("the node that served it"))?;
    let shard = &state["served_by"]["shard"];
    say(&format!(
        "\nKilling node {leader} (kill -9), which leads shard {shard} ..."
    ));
    cluster.kill(leader)?;
    let other = urls.get(leader % 3).ok_or(TourError::Answer("a node"))?;
    let died = Instant::now();
    command(other, "tour-0", "Deposit", &json!({"amount_cents": 1}))?;
    let first = died.elapsed();
    let again = Instant::now();
    command(other, "tour-0", "Deposit", &json!({"amount_cents": 1}))?;
    say(&format!(
        "The command after the kill took {first:.1?}, election included; the next one {:.1?}.\n",
        again.elapsed()
    ));
    status(other)?;
    Ok(leader)
}
