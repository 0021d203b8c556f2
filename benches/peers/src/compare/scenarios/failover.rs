//! Measures the slowest command while a leader is killed with `kill -9`. A light open-loop load is sent to a
//! surviving node.
//!
//! Latency runs from a command's scheduled send time until it succeeds, including retries.

use std::time::Duration;

use serde::Serialize;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::rounds::{Results, interleaved};
use super::{Outcome, prepared};
use crate::compare::client::{Client, Request};
use crate::compare::measure::{Load, account_id};
use crate::compare::variant::Variant;
use crate::compare::{Args, CompareError};

/// Deposits a second.
const RATE: u32 = 200;
/// The leader is killed after this many deposits.
const KILL_AT: u32 = RATE;
const DEPOSITS: u32 = 4 * RATE;
/// Enough accounts to cover every shard.
const MAX_ACCOUNTS: u64 = 1_000;
const RETRY_BACKOFF: Duration = Duration::from_millis(10);
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Default, Serialize)]
struct Kill {
    slowest_ms: f64,
    /// Commands that had to be sent again.
    retried: u32,
}

/// Measures every variant.
pub(super) async fn compare(args: &Args, variants: &[Variant], outcome: &mut Outcome) {
    let kills = args.scenarios.kills;
    let one = async |variant: &Variant, round: usize| turn(args, variant, round).await;
    let results = interleaved("failover", kills, variants, &mut outcome.failures, one).await;
    let mut text = format!(
        "\nfailover: the slowest deposit in each of {kills} leader kills, at {RATE} deposits per second\n \
         median ms    max ms   vs. 1st row  retried\n"
    );
    text.extend(results.iter().filter_map(|one| line(one, results.first()?)));
    let samples = json!({"rate": RATE, "variants": results});
    outcome.add("failover", &text, samples);
}

fn line(results: &Results<Kill>, first: &Results<Kill>) -> Option<String> {
    let kills = || results.turns.values();
    Some(format!(
        "{:>10.0}{:>10.0}{:>14}{:>9}  {}\n",
        results.median(|kill| kill.slowest_ms)?,
        kills().map(|kill| kill.slowest_ms).reduce(f64::max)?,
        results.ratio(first, |kill| kill.slowest_ms),
        kills().map(|kill| kill.retried).sum::<u32>(),
        results.name,
    ))
}

async fn turn(args: &Args, variant: &Variant, round: usize) -> Result<Kill, CompareError> {
    let mut load = Load::of_variant(args, variant);
    load.aggregates = load.aggregates.min(MAX_ACCOUNTS);
    let running = prepared(args, variant, load).await?;
    // Each round kills a different shard's leader.
    let shards = running.shards().await?;
    let shard = shards.iter().cycle().nth(round);
    let leader = shard.and_then(|shard| shard.leader).unwrap_or(0);
    let victim = leader.checked_sub(1).and_then(|at| running.nodes().get(at));
    let victim = victim.ok_or_else(|| CompareError::Measure("a shard has no leader".to_owned()))?;

    let mut deposits = JoinSet::new();
    let began = Instant::now();
    for number in 0..DEPOSITS {
        let due = began + Duration::from_secs(number.into()) / RATE;
        sleep_until(due).await;
        let account = u64::from(number) % load.aggregates;
        // `leader` is a node id, which counts from 1, but `client` takes an index, which counts from 0. So this sends
        // to the node after the leader, which survives.
        deposits.spawn(deposit(running.client(leader), account, number, due));
        if number == KILL_AT {
            victim.kill()?;
        }
    }
    let mut kill = Kill::default();
    for done in deposits.join_all().await {
        let (latency, is_retried) = done?;
        kill.slowest_ms = kill.slowest_ms.max(1e3 * latency.as_secs_f64());
        kill.retried += u32::from(is_retried);
    }
    eprintln!("compare:   killed node {leader}: {:.0} ms", kill.slowest_ms);
    Ok(kill)
}

/// Sends a deposit under one idempotency key until it succeeds. Returns its latency, and whether it was retried.
async fn deposit(
    mut client: Client,
    account: u64,
    number: u32,
    due: Instant,
) -> Result<(Duration, bool), CompareError> {
    let (id, key) = (account_id(account), format!("failover-{number}"));
    let path = format!("/v1/aggregates/account/{id}/commands/Deposit");
    let request = Request::post(&path, r#"{"amount_cents":1}"#).with_key(Some(key.as_str()));
    let mut is_retried = false;
    loop {
        let reply = client.send(request).await?;
        if !matches!(reply.status, 409 | 503 | 504) || due.elapsed() > RETRY_TIMEOUT {
            reply.success(request)?;
            return Ok((due.elapsed(), is_retried));
        }
        is_retried = true;
        sleep(RETRY_BACKOFF).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_the_median_and_the_worst_kill() {
        let kill = |slowest_ms: f64| Kill {
            slowest_ms,
            retried: 1,
        };
        let before = Results::of("before", 3, [1200.0, 1000.0, 1400.0].map(kill));
        let after = Results::of("after", 3, [600.0, 900.0, 560.0].map(kill));
        let text = line(&after, &before).unwrap();
        let cells: Vec<&str> = text.split_whitespace().collect();
        assert_eq!(cells, ["600", "900", "0.50", "3", "after"]);
    }
}
