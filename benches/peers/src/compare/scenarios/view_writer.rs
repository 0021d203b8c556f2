//! Measures the view writer's peak throughput as it catches up on a backlog of deposits.
//!
//! A writer that lags behind live traffic does the same work: it writes full batches into existing tables. So if events
//! arrive faster than the measured rate, the lag grows without bound. A rebuild is different: it fills new tables.

use std::time::{Duration, Instant};

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::rounds::{Results, interleaved};
use super::{Outcome, prepared};
use crate::compare::client::{Client, Request};
use crate::compare::measure::{Load, account_id};
use crate::compare::running::Running;
use crate::compare::usage::processor_time;
use crate::compare::variant::Variant;
use crate::compare::{Args, CompareError, batches};

const BATCH_COMMANDS: u64 = 100;
const CLIENTS: u64 = 16;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The views count as stalled if `accounts` applies no event for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Serialize)]
struct Turn {
    events_per_second: f64,
    /// CPU time per event, including PostgreSQL's.
    processor_us: f64,
}

#[derive(Debug, Deserialize)]
struct Views {
    projections: Vec<View>,
}

#[derive(Debug, Deserialize)]
struct View {
    name: String,
    events_handled: u64,
    lag: Lag,
}

#[derive(Debug, Deserialize)]
struct Lag {
    events: u64,
}

impl Views {
    async fn read(client: &mut Client) -> Result<Self, CompareError> {
        client.json(Request::get("/v1/projections")).await
    }

    /// The events that the view `accounts` has folded.
    fn folded(&self) -> u64 {
        let accounts = self.projections.iter().find(|view| view.name == "accounts");
        accounts.map_or(0, |view| view.events_handled)
    }
}

/// Measures every variant.
pub(super) async fn compare(args: &Args, variants: &[Variant], outcome: &mut Outcome) {
    let (events, rounds) = (args.scenarios.view_events, args.rounds);
    let one = async |variant: &Variant, _: usize| turn(args, variant).await;
    let results = interleaved("view writer", rounds, variants, &mut outcome.failures, one).await;
    let mut text = format!(
        "\nview writer: catching up on {events} deposits; medians of {rounds} rounds\n  \
         events/s   vs. 1st row   cpu us\n"
    );
    text.extend(results.iter().filter_map(|one| line(one, results.first()?)));
    let samples = json!({"events": events, "variants": results});
    outcome.add("view_writer", &text, samples);
}

fn line(results: &Results<Turn>, first: &Results<Turn>) -> Option<String> {
    Some(format!(
        "{:>10.0}{:>14}{:>9.1}  {}\n",
        results.median(|turn| turn.events_per_second)?,
        results.ratio(first, |turn| turn.events_per_second),
        results.median(|turn| turn.processor_us)?,
        results.name,
    ))
}

async fn turn(args: &Args, variant: &Variant) -> Result<Turn, CompareError> {
    let (events, load) = (args.scenarios.view_events, Load::of_variant(args, variant));
    let mut running = prepared(args, variant, load).await?;
    let views = caught_up(running.client(0), load.aggregates).await?;
    operate(&running, &views, "pause").await?;
    deposit(&running, events, load.aggregates).await?;
    let folded = Views::read(&mut running.client(0)).await?.folded();

    let (before, began) = (processor_time(&running.processes)?, Instant::now());
    operate(&running, &views, "resume").await?;
    caught_up(running.client(0), folded + events).await?;
    let seconds = began.elapsed().as_secs_f64();
    let used = processor_time(&running.processes)?.saturating_sub(before);
    running.check_healthy().await?;
    Ok(Turn {
        events_per_second: events as f64 / seconds,
        processor_us: 1e6 * used.as_secs_f64() / events as f64,
    })
}

/// Waits until `accounts` has folded `events`, and no view lags.
async fn caught_up(mut client: Client, events: u64) -> Result<Views, CompareError> {
    let (mut folded, mut changed) = (0, Instant::now());
    loop {
        let views = Views::read(&mut client).await?;
        if views.folded() != folded {
            (folded, changed) = (views.folded(), Instant::now());
        }
        let lag: u64 = views.projections.iter().map(|view| view.lag.events).sum();
        if folded >= events && lag == 0 {
            return Ok(views);
        }
        if changed.elapsed() > STALL_TIMEOUT {
            let why = format!(
                "the views stalled after {folded} of {events} events, with a total lag of {lag}"
            );
            return Err(CompareError::Measure(why));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Pauses or resumes all views. The requests are sent concurrently, because each one waits for the view writer's
/// current transaction.
async fn operate(running: &Running, views: &Views, action: &str) -> Result<(), CompareError> {
    let mut requests = JoinSet::new();
    for view in &views.projections {
        let path = format!("/v1/projections/{}/{action}", view.name);
        let mut client = running.client(0);
        requests.spawn(async move { client.json::<IgnoredAny>(Request::post(&path, "")).await });
    }
    for reply in requests.join_all().await {
        reply?;
    }
    Ok(())
}

/// Stores `events` deposits. They go round-robin over the accounts, so that the writer can rarely merge updates.
async fn deposit(running: &Running, events: u64, aggregates: u64) -> Result<(), CompareError> {
    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        clients.spawn(send_batches(running.client(0), number, events, aggregates));
    }
    clients.join_all().await.into_iter().collect()
}

/// Sends client `number`'s share of the deposits.
async fn send_batches(
    mut client: Client,
    number: u64,
    events: u64,
    aggregates: u64,
) -> Result<(), CompareError> {
    let mut first = number * BATCH_COMMANDS;
    while first < events {
        let end = events.min(first + BATCH_COMMANDS);
        let commands: Vec<Value> = (first..end).map(|n| command(n % aggregates)).collect();
        let body = json!({"commands": commands}).to_string();
        batches::send(&mut client, &body, commands.len()).await?;
        first += CLIENTS * BATCH_COMMANDS;
    }
    Ok(())
}

fn command(account: u64) -> Value {
    json!({
        "aggregate_type": "account",
        "aggregate_id": account_id(account),
        "command": "Deposit",
        "body": {"amount_cents": 1},
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_is_compared_with_the_first() {
        let [sqlite, postgres] = [("sqlite", 800.0), ("postgres", 200.0)].map(|(name, rate)| {
            let turn = Turn {
                events_per_second: rate,
                processor_us: 7.0,
            };
            Results::of(name, 1, [turn])
        });
        let text = line(&postgres, &sqlite).unwrap();
        let cells: Vec<&str> = text.split_whitespace().collect();
        assert_eq!(cells, ["200", "0.25", "7.0", "postgres"]);
        assert_eq!(line(&Results::of("failed", 1, []), &sqlite), None);
    }
}
