//! A closed-loop load generator that sends deposits or reads to Restate. `phalanx bench` does not support Restate's
//! routes.

use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::CompareError;
use super::client::{Client, Request};
use super::measure::{Load, Measured, Sample, account_id};
use super::running::Running;
use crate::driver::{Choices, Next};

const OPENING: &str = r#"{"owner":"xxxxxxxxxxxxxxxx","currency":"EUR"}"#;
const DEPOSIT: &str = r#"{"amount_cents":345}"#;
const OPENING_CLIENTS: u64 = 64;

/// Opens the accounts.
pub(super) async fn prepare(running: &Running, aggregates: u64) -> Result<(), CompareError> {
    let mut clients = JoinSet::new();
    for first in 0..OPENING_CLIENTS {
        let mut client = running.client(0);
        clients.spawn(async move {
            for number in (first..aggregates).step_by(OPENING_CLIENTS as usize) {
                call(&mut client, number, "OpenAccount", OPENING).await?;
            }
            Ok(())
        });
    }
    clients.join_all().await.into_iter().collect()
}

/// Runs a warm-up and then one measurement.
pub(super) async fn measure(running: &Running, load: Load<'_>) -> Result<Measured, CompareError> {
    let warmup = run(running, load, load.warmup_seconds.into()).await?;
    let began = Instant::now();
    let latencies = run(running, load, load.seconds).await?;
    Ok(Measured {
        requests: (warmup.len() + latencies.len()) as u64,
        sample: Sample::of(latencies, began.elapsed())?,
    })
}

/// Returns the latency of each request.
async fn run(
    running: &Running,
    load: Load<'_>,
    seconds: f64,
) -> Result<Vec<Duration>, CompareError> {
    let end = Instant::now() + Duration::from_secs_f64(seconds);
    let mut clients = JoinSet::new();
    for number in 0..load.clients {
        let choices = Choices::new(load.aggregates, load.reads, number as u64);
        clients.spawn(send_until(running.client(0), choices, end));
    }
    let mut latencies = Vec::new();
    for of_client in clients.join_all().await {
        latencies.extend(of_client?);
    }
    Ok(latencies)
}

async fn send_until(
    mut client: Client,
    mut choices: Choices,
    end: Instant,
) -> Result<Vec<Duration>, CompareError> {
    let mut latencies = Vec::new();
    while Instant::now() < end {
        let began = Instant::now();
        match choices.next() {
            Next::Read(number) => call(&mut client, number, "read", "").await?,
            Next::Change(number, _) => call(&mut client, number, "Deposit", DEPOSIT).await?,
        }
        latencies.push(began.elapsed());
    }
    Ok(latencies)
}

async fn call(
    client: &mut Client,
    number: u64,
    handler: &str,
    body: &str,
) -> Result<(), CompareError> {
    let path = format!("/account/{}/{handler}", account_id(number));
    let request = Request::post(&path, body);
    client.send(request).await?.success(request).map(drop)
}
