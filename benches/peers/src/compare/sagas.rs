//! Runs transfer sagas between the prepared accounts in a closed loop, and counts the completed ones.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde::Deserialize;
use tokio::task::JoinSet;

use super::CompareError;
use super::client::{Client, Request};
use super::measure::{Load, Measured, Sample, account_id};
use super::running::Running;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The sagas count as stuck if the number of pending effects does not change for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const REJECTED_STEPS: &str = r#"phalanx_effects_delivered_total{outcome="rejected"}"#;

/// Global, so that transfer ids stay unique across measurements.
static NEXT_TRANSFER: AtomicU64 = AtomicU64::new(0);

/// When a client starts its next saga.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sagas {
    /// The client starts its next saga once the previous saga's first command is stored.
    Unawaited,
    /// The client starts its next saga once the previous one has finished, using `?wait=`.
    Awaited,
}

#[derive(Debug, Deserialize)]
struct Started {
    settled: Option<bool>,
}

#[derive(Debug, Deserialize)]
struct Effects {
    totals: Totals,
}

#[derive(Debug, Deserialize)]
struct Totals {
    commands: u64,
    parked: u64,
}

/// The parameters that all clients share during one phase: the warm-up or the measurement.
#[derive(Debug, Clone, Copy)]
struct Phase {
    sagas: Sagas,
    aggregates: u64,
    keys: bool,
    end: Instant,
}

/// Measures sagas per second, counting the time until the last saga completes, and the latency of the requests that
/// start them.
pub(super) async fn measure(
    running: &Running,
    sagas: Sagas,
    load: Load<'_>,
) -> Result<Measured, CompareError> {
    let warmup = run(running, sagas, load, load.warmup_seconds.into()).await?;
    let began = Instant::now();
    let latencies = run(running, sagas, load, load.seconds).await?;
    let elapsed = began.elapsed();
    for node in 0..running.addresses.len() {
        let [rejected] = running.client(node).counters([REJECTED_STEPS]).await?;
        if rejected > 0 {
            let why = format!("{rejected} steps of sagas were rejected");
            return Err(CompareError::Measure(why));
        }
    }
    Ok(Measured {
        requests: (warmup.len() + latencies.len()) as u64,
        sample: Sample::of(latencies, elapsed)?,
    })
}

/// Starts sagas for `seconds` and waits for their end. Returns the latency of each request.
async fn run(
    running: &Running,
    sagas: Sagas,
    load: Load<'_>,
    seconds: f64,
) -> Result<Vec<Duration>, CompareError> {
    let phase = Phase {
        sagas,
        aggregates: load.aggregates,
        keys: load.keys,
        end: Instant::now() + Duration::from_secs_f64(seconds),
    };
    let mut clients = JoinSet::new();
    for number in 0..load.clients {
        clients.spawn(start_sagas(running.client(number), phase));
    }
    let mut latencies = Vec::new();
    for of_client in clients.join_all().await {
        latencies.extend(of_client?);
    }
    if sagas == Sagas::Unawaited {
        wait_for_effects(running.client(0)).await?;
    }
    Ok(latencies)
}

async fn start_sagas(mut client: Client, phase: Phase) -> Result<Vec<Duration>, CompareError> {
    let is_awaited = phase.sagas == Sagas::Awaited;
    let query = if is_awaited { "?wait=10s" } else { "" };
    let mut latencies = Vec::new();
    while Instant::now() < phase.end {
        let number = NEXT_TRANSFER.fetch_add(1, Ordering::Relaxed);
        let id = format!("saga-{number}");
        let path = format!("/v1/aggregates/transfer/{id}/commands/StartTransfer{query}");
        let from = account_id(number % phase.aggregates);
        let to = account_id((7 * number + 1) % phase.aggregates);
        let body = format!(r#"{{"from":"{from}","to":"{to}","amount_cents":1}}"#);
        let request = Request::post(&path, &body).with_key(phase.keys.then_some(id.as_str()));
        let began = Instant::now();
        let started: Started = client.json(request).await?;
        if is_awaited && started.settled != Some(true) {
            return Err(CompareError::Measure(format!(
                "the transfer {id} did not finish in time"
            )));
        }
        latencies.push(began.elapsed());
    }
    Ok(latencies)
}

/// Waits until two consecutive polls show no pending effects. One poll is not enough: it counts the shards at different
/// moments, so it can miss a saga that is moving from one shard to another.
async fn wait_for_effects(mut client: Client) -> Result<(), CompareError> {
    let request = Request::get("/v1/effects?state=parked&limit=1");
    let (mut before, mut changed) = (None, Instant::now());
    loop {
        let Totals { commands, parked } = client.json::<Effects>(request).await?.totals;
        if before != Some(commands) {
            (before, changed) = (Some(commands), Instant::now());
        } else if commands == 0 && parked == 0 {
            return Ok(());
        }
        if parked > 0 || changed.elapsed() > STALL_TIMEOUT {
            let why = format!("sagas are stuck: {commands} steps are pending and {parked} parked");
            return Err(CompareError::Measure(why));
        }
        if commands > 0 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
