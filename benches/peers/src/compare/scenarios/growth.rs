//! Measures how much work each node does under the same rate of deposits, on clusters of several sizes.
//!
//! It never queries a view or `/v1/projections`, because a node commits its views more often while they are being read.

use std::time::Duration;

use serde::Serialize;
use serde_json::json;

use super::rounds::{Results, interleaved};
use super::traffic::Sockets;
use super::{Outcome, prepared};
use crate::compare::measure::{self, Load};
use crate::compare::running::Running;
use crate::compare::start::data_dir;
use crate::compare::usage::{directory_bytes, processor_time, written_bytes};
use crate::compare::variant::Variant;
use crate::compare::{Args, CompareError};

/// The shard count, unless the variant sets `cluster.shards`.
const SHARDS: &str = "24";
/// The number of clients, chosen to divide evenly over 3, 6 and 9 nodes.
const CLIENTS: usize = 72;
/// Longer than `projections.unread_interval_ms`, so that views have folded the last events.
const SETTLE_TIME: Duration = Duration::from_millis(1_500);
/// The run fails if a smaller fraction of the scheduled deposits is sent.
const MIN_SENT: f64 = 0.95;

/// Counts events applied to the `accounts` view: one per deposit.
const FOLDED: &str = r#"phalanx_projection_events_total{projection="accounts"}"#;
const FETCHED: &str = "phalanx_feed_remote_events_total";

/// One node's resource usage, divided by the number of deposits sent to the whole cluster.
#[derive(Debug, Clone, Copy, Default, Serialize)]
struct Work {
    processor_us: f64,
    packets_sent: f64,
    bytes_sent: f64,
    bytes_written: f64,
    journal_bytes: f64,
    events_fetched: f64,
    events_folded: f64,
}

type Figure = fn(&Work) -> f64;
type Summary = fn(&[Work], Figure) -> f64;

const FIGURES: [(&str, Figure); 7] = [
    ("processor us", |work| work.processor_us),
    ("packets to nodes", |work| work.packets_sent),
    ("bytes to nodes", |work| work.bytes_sent),
    ("bytes to disk", |work| work.bytes_written),
    ("journal bytes", |work| work.journal_bytes),
    ("events fetched", |work| work.events_fetched),
    ("events folded", |work| work.events_folded),
];
const SUMMARIES: [(&str, Summary); 2] = [("busiest", busiest), ("mean", mean)];

/// One node's totals since its start.
#[derive(Debug)]
struct Totals {
    process: u32,
    processor: Duration,
    written_bytes: u64,
    journal_bytes: u64,
    fetched: u64,
    folded: u64,
}

/// Measures every variant at every size.
pub(super) async fn compare(args: &Args, variants: &[Variant], outcome: &mut Outcome) {
    let options = &args.scenarios;
    let mut clusters = Vec::new();
    for variant in variants {
        for &nodes in &options.growth_nodes {
            let mut cluster = variant.clone();
            cluster.nodes = nodes.into();
            cluster.set_default("cluster.shards", SHARDS, Vec::new());
            clusters.push(cluster);
        }
    }
    let one = async |cluster: &Variant, _: usize| turn(args, cluster).await;
    let results = interleaved("growth", args.rounds, &clusters, &mut outcome.failures, one).await;
    let (rate, seconds, rounds) = (options.growth_rate, options.growth_seconds, args.rounds);
    let mut text = format!(
        "\ngrowth: a node's work for each deposit, at {rate} a second for {seconds} s; medians of \
         {rounds} rounds (in parentheses: relative to the first cluster size)\n"
    );
    text.extend(results.chunks(options.growth_nodes.len()).map(table));
    let samples = json!({"rate": rate, "seconds": seconds, "variants": results});
    outcome.add("growth", &text, samples);
}

async fn turn(args: &Args, cluster: &Variant) -> Result<Vec<Work>, CompareError> {
    let rate = f64::from(args.scenarios.growth_rate);
    let mut load = Load::of_variant(args, cluster);
    (load.clients, load.rate) = (CLIENTS, Some(rate));
    (load.seconds, load.warmup_seconds) = (args.scenarios.growth_seconds.into(), 0);
    let mut running = prepared(args, cluster, load).await?;
    tokio::time::sleep(SETTLE_TIME).await;

    let sockets_before = Sockets::read(&running.members).await?;
    let before = totals(&running).await?;
    let deposits = measure::measure(args, &running, load).await?.requests as f64;
    tokio::time::sleep(SETTLE_TIME).await;
    let after = totals(&running).await?;
    let sockets = Sockets::read(&running.members).await?;
    running.ready().await?;

    let scheduled = rate * load.seconds;
    if deposits < MIN_SENT * scheduled {
        let why = format!("only {deposits} of {scheduled} deposits were sent; lower --growth-rate");
        return Err(CompareError::Measure(why));
    }
    if let closed @ 1.. = sockets.closed_since(&sockets_before) {
        eprintln!("compare: {closed} sockets between nodes closed; their traffic is not counted");
    }
    let each = |now: u64, then: u64| now.saturating_sub(then) as f64 / deposits;
    let work = std::iter::zip(before, after).map(|(then, now)| {
        let [packets, bytes] = sockets.sent_since(&sockets_before, now.process);
        let processor = now.processor.saturating_sub(then.processor);
        Work {
            processor_us: 1e6 * processor.as_secs_f64() / deposits,
            packets_sent: each(packets, 0),
            bytes_sent: each(bytes, 0),
            bytes_written: each(now.written_bytes, then.written_bytes),
            journal_bytes: each(now.journal_bytes, then.journal_bytes),
            events_fetched: each(now.fetched, then.fetched),
            events_folded: each(now.folded, then.folded),
        }
    });
    Ok(work.collect())
}

async fn totals(running: &Running) -> Result<Vec<Totals>, CompareError> {
    let mut all = Vec::new();
    for (at, process) in running.nodes().iter().enumerate() {
        let [fetched, folded] = running.client(at).counters([FETCHED, FOLDED]).await?;
        let journal = data_dir(running.directory.path(), at).join("db");
        all.push(Totals {
            process: process.id(),
            processor: processor_time(std::slice::from_ref(process))?,
            written_bytes: written_bytes(process)?,
            journal_bytes: directory_bytes(&journal)?,
            fetched,
            folded,
        });
    }
    Ok(all)
}

/// The maximum of `figure` across nodes.
fn busiest(nodes: &[Work], figure: Figure) -> f64 {
    nodes.iter().map(figure).fold(0.0, f64::max)
}

fn mean(nodes: &[Work], figure: Figure) -> f64 {
    nodes.iter().map(figure).sum::<f64>() / nodes.len() as f64
}

/// One variant's table, with a column per cluster size.
fn table(sizes: &[Results<Vec<Work>>]) -> String {
    let Some(first) = sizes.first() else {
        return String::new();
    };
    let mut text = format!("\n{}\n{:26}", first.name, "");
    text.extend(sizes.iter().map(|size| format!("{:>13} nodes", size.nodes)));
    for (name, figure) in FIGURES {
        for (node, summary) in SUMMARIES {
            text += &format!("\n{name:<18}{node:<8}");
            for size in sizes {
                let median = size.median(|nodes| summary(nodes, figure));
                let ratio = size.ratio(first, |nodes| summary(nodes, figure));
                let cell = median.map(|median| format!("{median:.2} ({ratio})"));
                text += &format!("{:>19}", cell.as_deref().unwrap_or("-"));
            }
        }
    }
    text.push('\n');
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(processor_us: &[f64]) -> Results<Vec<Work>> {
        let node = |&processor_us: &f64| Work {
            processor_us,
            ..Work::default()
        };
        let nodes: Vec<Work> = processor_us.iter().map(node).collect();
        Results::of("x", nodes.len(), [nodes])
    }

    #[test]
    fn the_busiest_and_the_mean_node_are_compared_with_the_first_size() {
        let text = table(&[
            cluster(&[40.0, 10.0, 10.0]),
            cluster(&[30.0, 6.0, 2.0, 2.0]),
            Results::of("x", 9, []),
        ]);
        let lines: Vec<String> = text
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        let expected = [
            "3 nodes 4 nodes 9 nodes",
            "processor us busiest 40.00 (1.00) 30.00 (0.75) -",
            "processor us mean 20.00 (1.00) 10.00 (0.50) -",
            "packets to nodes busiest 0.00 (-) 0.00 (-) -",
        ];
        assert_eq!(lines[2..6], expected);
    }
}
