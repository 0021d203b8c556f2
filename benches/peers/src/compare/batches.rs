//! A closed-loop load generator that sends deposits or transfers in batches, to `POST /v1/commands`.

use std::time::{Duration, Instant};

use serde::Deserialize;
use tokio::task::JoinSet;

use super::CompareError;
use super::client::{Client, Request};
use super::measure::{LEDGER_PREFIX, Load, Measured, Sample, account_id};
use super::running::Running;
use crate::driver::Choices;

/// What each request holds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Batch {
    /// The number of items.
    pub(super) depth: u16,
    /// Whether the items are transfers instead of deposits.
    pub(super) transfers: bool,
    /// Whether every transfer is to or from the same account.
    pub(super) hot: bool,
}

#[derive(Debug, Deserialize)]
struct BatchReply {
    results: Vec<ItemResult>,
}

#[derive(Debug, Deserialize)]
struct ItemResult {
    status: u16,
}

impl Batch {
    fn body(self, choices: &mut Choices) -> String {
        let items: Vec<String> = (0..self.depth).map(|_| self.item(choices)).collect();
        let list = if self.transfers {
            "transactions"
        } else {
            "commands"
        };
        format!(r#"{{"{list}":[{}]}}"#, items.join(","))
    }

    fn item(self, choices: &mut Choices) -> String {
        if self.transfers {
            let [from, to] = choices
                .pair(self.hot)
                .map(|number| format!("{LEDGER_PREFIX}{number:08}"));
            format!(
                r#"{{"name":"MoveMoney","body":{{"from":"{from}","to":"{to}","amount_cents":345}}}}"#
            )
        } else {
            let id = account_id(choices.account());
            format!(
                r#"{{"aggregate_type":"account","aggregate_id":"{id}","command":"Deposit","body":{{"amount_cents":345}}}}"#
            )
        }
    }
}

impl BatchReply {
    fn require_accepted(&self, items: usize) -> Result<(), CompareError> {
        let why = match self.results.iter().find(|result| result.status != 200) {
            Some(result) => format!("an item of a batch was answered with {}", result.status),
            None if self.results.len() == items => return Ok(()),
            None => format!("a batch of {items} got {} results", self.results.len()),
        };
        Err(CompareError::Measure(why))
    }
}

/// Sends one batch, and fails unless all of its `items` are accepted.
pub(super) async fn send(
    client: &mut Client,
    body: &str,
    items: usize,
) -> Result<(), CompareError> {
    let reply: BatchReply = client.json(Request::post("/v1/commands", body)).await?;
    reply.require_accepted(items)
}

/// Runs a warm-up and then one measurement. The rate and the count are of items; the latencies are of whole batches.
pub(super) async fn measure(
    running: &Running,
    batch: Batch,
    load: Load<'_>,
) -> Result<Measured, CompareError> {
    let warmup = run(running, batch, load, load.warmup_seconds.into()).await?;
    let began = Instant::now();
    let latencies = run(running, batch, load, load.seconds).await?;
    let requests = (warmup.len() + latencies.len()) as u64 * u64::from(batch.depth);
    let mut sample = Sample::of(latencies, began.elapsed())?;
    sample.per_second *= f64::from(batch.depth);
    Ok(Measured { sample, requests })
}

/// Returns the latency of each batch.
async fn run(
    running: &Running,
    batch: Batch,
    load: Load<'_>,
    seconds: f64,
) -> Result<Vec<Duration>, CompareError> {
    let end = Instant::now() + Duration::from_secs_f64(seconds);
    let mut clients = JoinSet::new();
    for number in 0..load.clients {
        let choices = Choices::new(load.aggregates, 0.0, number as u64);
        clients.spawn(send_until(running.client(number), batch, choices, end));
    }
    let mut latencies = Vec::new();
    for of_client in clients.join_all().await {
        latencies.extend(of_client?);
    }
    Ok(latencies)
}

async fn send_until(
    mut client: Client,
    batch: Batch,
    mut choices: Choices,
    end: Instant,
) -> Result<Vec<Duration>, CompareError> {
    let mut latencies = Vec::new();
    while Instant::now() < end {
        let body = batch.body(&mut choices);
        let began = Instant::now();
        send(&mut client, &body, batch.depth.into()).await?;
        latencies.push(began.elapsed());
    }
    Ok(latencies)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_fails_unless_every_item_is_accepted() {
        let passes = |statuses: &[u16]| {
            let results = statuses
                .iter()
                .map(|&status| ItemResult { status })
                .collect();
            BatchReply { results }.require_accepted(2).is_ok()
        };
        assert!(passes(&[200, 200]));
        assert!(!passes(&[200, 422]));
        assert!(!passes(&[200]));
    }
}
