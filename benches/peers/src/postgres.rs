//! A conventional PostgreSQL service: axum, a pool, prepared statements, one transaction per
//! command.
//!
//! Each command is one statement that checks and updates the balance and inserts the event: one
//! round trip and one commit, cheaper than a multi-statement transaction. A transfer is one
//! function call, at the same cost.

use std::net::SocketAddr;

use deadpool_postgres::{Manager, ManagerConfig, Pool, RecyclingMethod, Runtime};
use tokio_postgres::{NoTls, Row};

use crate::account::{Account, Command, MoveMoney, Outcome, Refusal, record};
use crate::http::{Ledger, Store, ledger_routes, serve_in_runtime};

/// Settings of the PostgreSQL peer.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Where to listen.
    #[arg(long)]
    listen: SocketAddr,
    /// How to connect, such as `host=/tmp/socket user=postgres dbname=postgres`.
    #[arg(long)]
    database: String,
    /// Connections to the database.
    #[arg(long, default_value_t = 32)]
    pool: usize,
}

// The database schema. The Fastify contestant uses the same SQL files.
const SCHEMA: &str = include_str!("../sql/schema.sql");
const OPEN: &str = include_str!("../sql/open.sql");
const CHANGE: &str = include_str!("../sql/change.sql");
const READ: &str = include_str!("../sql/read.sql");
const MOVE_MONEY: &str = include_str!("../sql/move_money.sql");
const TRANSFER: &str = include_str!("../sql/transfer.sql");

/// The exceptions that the SQL function `move_money` raises.
const TRANSFER_REJECTIONS: [&str; 3] = [
    "insufficient-funds",
    "account-not-open",
    "currency-mismatch",
];

struct Postgres {
    pool: Pool,
}

/// Makes the tables and serves.
pub(crate) fn serve(args: Args) -> Result<(), Box<dyn std::error::Error>> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async move {
        let config = args.database.parse::<tokio_postgres::Config>()?;
        let recycling_method = RecyclingMethod::Fast;
        let manager = Manager::from_config(config, NoTls, ManagerConfig { recycling_method });
        let pool = Pool::builder(manager)
            .max_size(args.pool)
            .runtime(Runtime::Tokio1)
            .build()?;
        pool.get().await?.batch_execute(SCHEMA).await?;
        pool.get().await?.batch_execute(MOVE_MONEY).await?;
        serve_in_runtime(args.listen, Postgres { pool }, ledger_routes()).await
    })
}

impl Store for Postgres {
    async fn execute(&self, id: String, command: Command) -> Result<Outcome, Refusal> {
        let event_type = command.event_type();
        let delta = command
            .delta_cents()
            .ok_or(Refusal::Rejected("insufficient-funds"))?;
        // Use 0 as the record's sequence number: the database assigns the real one, and stores it in a column.
        let record = record(&id, event_type, 0, delta);
        let client = self.pool.get().await.map_err(failed)?;
        let row = match command {
            Command::Open(open) => {
                let statement = client.prepare_cached(OPEN).await.map_err(failed)?;
                let row = client
                    .query_opt(&statement, &[&id, &open.owner, &open.currency, &record])
                    .await
                    .map_err(failed)?;
                row.ok_or(Refusal::Rejected("account-already-open"))?
            }
            Command::Deposit(_) | Command::Withdraw(_) => {
                let statement = client.prepare_cached(CHANGE).await.map_err(failed)?;
                let row = client
                    .query_opt(&statement, &[&id, &delta, &event_type, &record])
                    .await
                    .map_err(failed)?;
                drop(client);
                match row {
                    Some(row) => row,
                    None => return Err(self.rejection_reason(&id).await?),
                }
            }
        };
        outcome(&row, event_type)
    }

    async fn read(&self, id: &str) -> Result<Option<Account>, Refusal> {
        let client = self.pool.get().await.map_err(failed)?;
        let statement = client.prepare_cached(READ).await.map_err(failed)?;
        let row = client.query_opt(&statement, &[&id]).await.map_err(failed)?;
        row.map(|row| {
            Ok(Account {
                owner: row.try_get(0).map_err(failed)?,
                currency: row.try_get(1).map_err(failed)?,
                balance_cents: row.try_get(2).map_err(failed)?,
                status: "open",
                sequence_number: row.try_get(3).map_err(failed)?,
            })
        })
        .transpose()
    }
}

impl Ledger for Postgres {
    async fn transfer(&self, transfer: &MoveMoney) -> Result<[Outcome; 2], Refusal> {
        let (from, to, cents) = (&transfer.from, &transfer.to, transfer.amount_cents);
        if cents <= 0 {
            return Err(Refusal::Rejected("amount-not-positive"));
        }
        let withdrawal = record(from, "MoneyWithdrawn", 0, cents);
        let deposit = record(to, "MoneyDeposited", 0, cents);
        let client = self.pool.get().await.map_err(failed)?;
        let statement = client.prepare_cached(TRANSFER).await.map_err(failed)?;
        let rows = client
            .query(&statement, &[from, to, &cents, &withdrawal, &deposit])
            .await
            .map_err(|error| rejected_or_failed(&error))?;
        let [withdrawn, deposited] = rows.as_slice() else {
            return Err(failed("a transfer did not store two events"));
        };
        Ok([
            outcome(withdrawn, "MoneyWithdrawn")?,
            outcome(deposited, "MoneyDeposited")?,
        ])
    }
}

impl Postgres {
    /// Finds out why a deposit or withdrawal updated no row: the account is not open, or its balance is too low.
    async fn rejection_reason(&self, id: &str) -> Result<Refusal, Refusal> {
        Ok(Refusal::Rejected(match self.read(id).await? {
            Some(_) => "insufficient-funds",
            None => "account-not-open",
        }))
    }
}

fn outcome(row: &Row, event_type: &'static str) -> Result<Outcome, Refusal> {
    let position: i64 = row.try_get(1).map_err(failed)?;
    Ok(Outcome {
        event_type,
        sequence_number: row.try_get(0).map_err(failed)?,
        position: position.unsigned_abs(),
    })
}

fn rejected_or_failed(error: &tokio_postgres::Error) -> Refusal {
    let Some(raised) = error.as_db_error() else {
        return failed(error);
    };
    let mut codes = TRANSFER_REJECTIONS.into_iter();
    let code = codes.find(|code| *code == raised.message());
    code.map_or_else(|| failed(raised), Refusal::Rejected)
}

fn failed(error: impl std::fmt::Display) -> Refusal {
    Refusal::Store(error.to_string())
}
