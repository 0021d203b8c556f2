//! The load generator for etcd, built on `etcd-client`. Each command writes its state and event in one transaction.
//!
//! It talks gRPC directly to the leader, which favours etcd by saving a web server and a network hop. Using etcd's JSON
//! gateway instead would be unfair to etcd, because the gateway adds more overhead than Phalanx's HTTP layer does.
//! Reads are linearizable, which is etcd's default.

mod client;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use etcd_client::ConnectOptions;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::driver::{Choices, ClientStats, Report, Window};
use client::{AccountCache, Client, ClientError};

/// How long the members may take to agree on a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long connecting or a call may take.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Settings of the etcd driver.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Args {
    /// Where the members listen for clients.
    #[arg(long, value_delimiter = ',', required = true)]
    addresses: Vec<SocketAddr>,
    /// Clients, each with one request in flight.
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// HTTP/2 connections that the clients share.
    #[arg(long, default_value_t = 8)]
    connections: usize,
    /// Seconds to measure.
    #[arg(long, default_value_t = 10.0)]
    duration: f64,
    /// Seconds before measuring.
    #[arg(long, default_value_t = 2.0)]
    warmup: f64,
    /// Accounts.
    #[arg(long, default_value_t = 10_000)]
    aggregates: u64,
    /// The share of reads, 0 to 1.
    #[arg(long, default_value_t = 0.0)]
    reads: f64,
    /// The accounts are open already.
    #[arg(long)]
    skip_setup: bool,
}

/// Measures and prints JSON.
pub(crate) fn run(args: &Args) -> Result<(), Box<dyn std::error::Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(measure(args))?.print()
}

async fn measure(args: &Args) -> Result<Report, Box<dyn std::error::Error>> {
    let leader = find_leader(&args.addresses).await?;
    let mut channels = Vec::new();
    for _ in 0..args.connections.clamp(1, args.clients.max(1)) {
        channels.push(connect(leader).await?.kv_client());
    }
    let known = Arc::new(AccountCache::new(usize::try_from(args.aggregates)?));
    let client = |number: usize| {
        let channel = channels.get(number % channels.len())?.clone();
        let choices = Choices::new(args.aggregates, args.reads, number as u64);
        Some(Client::new(channel, Arc::clone(&known), choices))
    };
    let clients = || (0..args.clients).filter_map(client);
    if !args.skip_setup {
        open_accounts(clients(), args.aggregates).await?;
    }
    let mut channel = channels.first().ok_or("no connection")?.clone();
    let learned = client::learn_all(&mut channel, &known).await?;
    if learned != args.aggregates {
        return Err(format!(
            "etcd holds {learned} accounts, but {} were expected",
            args.aggregates
        )
        .into());
    }
    let window = Window::new(args.warmup, args.duration);
    let mut tasks = JoinSet::new();
    for client in clients() {
        tasks.spawn(client.run(window));
    }
    let mut all = ClientStats::new()?;
    while let Some(seen) = tasks.join_next().await {
        all.merge(seen??)?;
    }
    let mut report = Report::new(&all, args.duration);
    if find_leader(&args.addresses).await? != leader {
        report.add_unexpected("the leader changed during the run".to_owned());
    }
    Ok(report)
}

/// Opens all accounts, from all clients at once.
async fn open_accounts(
    clients: impl Iterator<Item = Client>,
    accounts: u64,
) -> Result<(), Box<dyn std::error::Error>> {
    let next = Arc::new(AtomicU64::new(0));
    let mut tasks = JoinSet::new();
    for mut client in clients {
        let next = Arc::clone(&next);
        tasks.spawn(async move {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= accounts {
                    return Ok::<(), ClientError>(());
                }
                client.open(number).await?;
            }
        });
    }
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    Ok(())
}

/// Polls the etcd members until one reports that it is the leader, and returns its address.
async fn find_leader(addresses: &[SocketAddr]) -> Result<SocketAddr, Box<dyn std::error::Error>> {
    let give_up = Instant::now() + ELECTION_TIMEOUT;
    loop {
        for &address in addresses {
            if Box::pin(leads(address)).await.is_ok_and(|leads| leads) {
                return Ok(address);
            }
        }
        if Instant::now() >= give_up {
            return Err("no etcd member became leader in time".into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn leads(address: SocketAddr) -> Result<bool, ClientError> {
    let status = Box::pin(connect(address).await?.status()).await?;
    let member = status.header().map(etcd_client::ResponseHeader::member_id);
    Ok(status.leader() != 0 && Some(status.leader()) == member)
}

/// One HTTP/2 connection to one member, made at the first call. Clones share it.
async fn connect(address: SocketAddr) -> Result<etcd_client::Client, ClientError> {
    let options = ConnectOptions::new()
        .with_connect_timeout(CALL_TIMEOUT)
        .with_timeout(CALL_TIMEOUT);
    let connecting = etcd_client::Client::connect([address.to_string()], Some(options));
    Ok(Box::pin(connecting).await?)
}
