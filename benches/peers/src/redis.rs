//! The load generator for Redis, built on the `redis` crate. Each command runs one Lua script, which checks the balance
//! and appends the event.
//!
//! It talks to Redis directly, which favours Redis: unlike the HTTP peers, it does not pay for a web server.

mod client;

use std::net::SocketAddr;

use redis::{RedisResult, Script};
use tokio::task::JoinSet;

use crate::driver::{Choices, ClientStats, Report, Window};
use client::{Client, connect};

/// Settings of the Redis driver.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Args {
    /// Where Redis listens.
    #[arg(long)]
    address: SocketAddr,
    /// Connections, each with one command in flight.
    #[arg(long, default_value_t = 64)]
    clients: usize,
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

/// Checks and updates a balance, and appends the event. Keys: account, events. Arguments: amount (signed),
/// record.
const CHANGE: &str = "
local balance = redis.call('HGET', KEYS[1], 'balance')
if not balance then return redis.error_reply('account-not-open') end
if balance + ARGV[1] < 0 then return redis.error_reply('insufficient-funds') end
redis.call('HINCRBY', KEYS[1], 'balance', ARGV[1])
redis.call('RPUSH', KEYS[2], ARGV[2])
return redis.call('HINCRBY', KEYS[1], 'sequence', 1)";

/// Measures and prints JSON.
pub(crate) fn run(args: &Args) -> Result<(), Box<dyn std::error::Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(measure(args))?.print()
}

async fn measure(args: &Args) -> Result<Report, Box<dyn std::error::Error>> {
    let script = prepare(args).await?;
    let window = Window::new(args.warmup, args.duration);
    let mut tasks = JoinSet::new();
    for number in 0..args.clients {
        let connection = connect(args.address).await?;
        let choices = Choices::new(args.aggregates, args.reads, number as u64);
        let client = Client::new(connection, script.clone(), choices);
        tasks.spawn(client.run(window));
    }
    let mut all = ClientStats::new()?;
    while let Some(seen) = tasks.join_next().await {
        all.merge(seen??)?;
    }
    Ok(Report::new(&all, args.duration))
}

/// Loads the script and opens the accounts; returns the script's hash.
async fn prepare(args: &Args) -> RedisResult<String> {
    let mut connection = connect(args.address).await?;
    let script = Script::new(CHANGE).load_async(&mut connection).await?;
    if !args.skip_setup {
        let owner = "x".repeat(16);
        let fields = [
            ("owner", owner.as_str()),
            ("currency", "EUR"),
            ("balance", "1000"),
            ("sequence", "2"),
        ];
        for number in 0..args.aggregates {
            let mut open = redis::cmd("HSET");
            open.arg(client::account_key(number)).arg(&fields[..]);
            open.exec_async(&mut connection).await?;
        }
    }
    Ok(script)
}
