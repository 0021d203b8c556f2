//! `phalanx projections ...`: inspects and operates the projections of a running node.
//!
//! It only renders the responses of `/v1/projections`, which cover just the queried node.
//!
//! Invariants: `--json` prints a response verbatim; the exit code is 0 only if the operation is
//! complete or, for a rebuild without `--wait`, has started.

mod parked;
mod rebuild;

use std::fmt::Write as _;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use phalanx_answers::projections::{
    ProjectionList, ProjectionStatus, ShardStatus, UnavailableView,
};

use self::parked::Letter;
use super::ask::{Answer, Failure, Node, Report, Topic, encoded};
use super::client::NodeUrl;
use super::parked::ParkedWork as _;
use super::table::table;

#[derive(Debug, Args)]
#[command(after_help = "Exit codes: 0 done, 1 failed or refused, 2 wrong arguments.")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    _url: NodeUrl,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the node's projections with their state, lag and parked events
    List(Target),
    /// Pause the projection; queries return stale rows
    Pause(Named),
    /// Resume a paused projection
    Resume(Named),
    /// Rebuild the projection; the old rows serve queries until the new ones have caught up
    Rebuild(rebuild::Arguments),
    /// List the parked events and their reasons
    Parked(Named),
    /// Retry one or all parked events, then apply their aggregates' later events
    Retry(Letter),
    /// Skip one or all parked events, then apply their aggregates' later events
    Skip(Letter),
}

#[derive(Debug, Args)]
struct Target {
    #[arg(from_global)]
    url: String,
    /// Forward the request to this member; each member has its own read models
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    node: Option<u64>,
    /// Print the node's response as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct Named {
    /// Name of the projection and of its view
    name: String,
    #[command(flatten)]
    target: Target,
}

impl Arguments {
    pub(super) fn run(self) -> ExitCode {
        let (target, result) = match &self.command {
            Command::List(target) => (target, target.list().map(|it| it.report(listed(&it)))),
            Command::Pause(named) => (&named.target, named.switch("/pause")),
            Command::Resume(named) => (&named.target, named.switch("/resume")),
            Command::Rebuild(rebuild) => (&rebuild.named.target, rebuild.run()),
            Command::Parked(named) => (&named.target, named.list()),
            Command::Retry(it) => (&it.named.target, it.named.retry(&it.selection)),
            Command::Skip(it) => (&it.named.target, it.named.skip(&it.selection)),
        };
        target.node().finish(result)
    }
}

impl Target {
    fn node(&self) -> Node<'_> {
        Node {
            topic: Topic::Projections { node: self.node },
            ..Node::new(&self.url, self.json)
        }
    }

    /// The `--url` and `--node` flags to include in a suggested command, so that it reaches the same node.
    fn node_flags(&self) -> String {
        match self.node {
            Some(node) => format!("--url {} --node {node}", self.url),
            None => format!("--url {}", self.url),
        }
    }

    fn list(&self) -> Result<Answer<ProjectionList>, Failure> {
        self.node().get(&addressed("/v1/projections", self.node))
    }
}

impl Named {
    /// A path under the projection, at the member that `--node` names.
    fn path(&self, rest: &str) -> String {
        self.path_at(rest, self.target.node)
    }

    fn path_at(&self, rest: &str, node: Option<u64>) -> String {
        let name = encoded(&self.name);
        addressed(&format!("/v1/projections/{name}{rest}"), node)
    }

    fn act(&self, action: &str) -> Result<Answer<ProjectionStatus>, Failure> {
        self.target.node().post(&self.path(action), "")
    }

    fn switch(&self, action: &str) -> Result<Report, Failure> {
        let status = self.act(action)?;
        Ok(status.report(format!("{} is {}\n", status.name, status.state)))
    }
}

/// Appends the query parameter `node` to `path`.
fn addressed(path: &str, node: Option<u64>) -> String {
    let Some(node) = node else {
        return path.to_owned();
    };
    let joint = if path.contains('?') { '&' } else { '?' };
    format!("{path}{joint}node={node}")
}

/// The node that writes the projection's store, if it is not the responding node.
fn other_writer(all: &ProjectionList, projection: &ProjectionStatus) -> Option<u64> {
    let store = all.stores.iter().find(|it| it.name == projection.store)?;
    let writer: u64 = store.standing.writer.as_ref()?.parse().ok()?;
    (writer != all.node).then_some(writer)
}

fn listed(all: &ProjectionList) -> String {
    if all.projections.is_empty() && all.unavailable.is_empty() {
        return format!("node {} has no projections\n", all.node);
    }
    let header = [
        "PROJECTION",
        "VERSION",
        "STATE",
        "LAG",
        "SECONDS",
        "EVENTS/S",
        "PARKED",
        "REBUILD",
        "STORE",
    ];
    let row = |projection: &ProjectionStatus| {
        let rebuild = match (&projection.rebuild, other_writer(all, projection)) {
            (None, _) => "-".to_owned(),
            (Some(it), None) => rebuild::progress_text(it),
            (Some(it), Some(writer)) => rebuild::lower_bound(it, writer),
        };
        vec![
            projection.name.clone(),
            projection.version.to_string(),
            projection.state.to_string(),
            projection.lag.events.to_string(),
            format!("{:.1}", projection.lag.seconds),
            format!("{:.0}", projection.events_per_second),
            projection.dead_letters.to_string(),
            rebuild,
            projection.store.clone(),
        ]
    };
    let mut text = String::new();
    table(
        &mut text,
        &header,
        all.projections.iter().map(row).collect(),
    );
    for UnavailableView { name, reason, .. } in &all.unavailable {
        writeln!(text, "{name} is unavailable: {reason}").ok();
    }
    for projection in &all.projections {
        let name = &projection.name;
        if !projection.whole {
            writeln!(text, "{name} has not caught up on node {}", all.node).ok();
        }
        if let Some(store) = &projection.moving_to {
            writeln!(text, "{name} is moving to the store {store}").ok();
        }
        if let skipped @ 1.. = projection.skipped_events {
            writeln!(text, "{name} lacks skipped events: {skipped}").ok();
        }
        if projection.kept_rows {
            writeln!(
                text,
                "{name} still has rows written by earlier code; rebuild it to replace them"
            )
            .ok();
        }
        for ShardStatus { shard, failure, .. } in &projection.shards {
            if let Some(failure) = failure {
                // Writing to a string cannot fail.
                writeln!(text, "{name}, shard {shard}: {failure}").ok();
            }
        }
        let rebuild = projection.rebuild.as_ref();
        if let Some(failure) = rebuild.and_then(|rebuild| rebuild.failure.as_ref()) {
            writeln!(text, "{name}, rebuild: {failure}").ok();
        }
    }
    text
}

#[cfg(test)]
mod tests;
