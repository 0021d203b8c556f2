//! `phalanx bench --effects`: measures single deposits, batches, transfers and timers on the stock node. One run
//! covers them all, so their rates are comparable.

use std::fmt::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use phalanx_answers::effects::{EffectPage, Totals};
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until};

use super::args::Args;
use super::connection::{self, Connection, ExchangeError, GetError};
use super::run::BenchError;
use super::target::Target;

const BATCH_COMMANDS: u64 = 100;
/// The size of a connection's read buffer: large enough for the whole reply to a batch.
const REPLY_BYTES: usize = 128 << 10;
const TIMERS_PER_SECOND: u64 = 1000;
const LATENESS_BUCKET: &str = "phalanx_timer_lateness_seconds_bucket{le=\"";
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, thiserror::Error)]
pub enum EffectsBenchError {
    #[error(transparent)]
    Arguments(#[from] BenchError),
    #[error(transparent)]
    Exchange(#[from] ExchangeError),
    #[error(transparent)]
    Request(#[from] GetError),
    #[error("failed to start the load generator: {0}")]
    Runtime(#[from] std::io::Error),
    #[error("a request was answered with {0}")]
    Refused(String),
    #[error("effects are paused or parked; `phalanx effects list` shows them")]
    Stuck,
}

type Result<T> = std::result::Result<T, EffectsBenchError>;

/// When a phase ends.
#[derive(Clone, Copy)]
enum Until {
    Time(Duration),
    Requests(u64),
    /// After this many requests, which are sent at a rate of [`TIMERS_PER_SECOND`].
    Paced(u64),
}

struct Bench<'a> {
    args: &'a Args,
    targets: Vec<Target>,
    /// Keeps this run's aggregates apart from those of earlier ones.
    prefix: String,
}

/// Runs all phases and returns the report. Before the timer phase, creates `idle_timers` extra timers that stay
/// pending throughout.
pub fn measure(args: &Args, idle_timers: u64) -> Result<String> {
    let targets = args.urls.iter().map(|url| Target::parse(url, &args.client));
    let bench = Bench {
        args,
        targets: targets.collect::<std::result::Result<_, _>>()?,
        prefix: format!("{}{}-", args.prefix, jiff::Timestamp::now().as_second()),
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(bench.open_accounts())?;
    let [deposits, batched, transfers] = runtime.block_on(Box::pin(bench.rates()))?;
    runtime.block_on(bench.set_idle_timers(idle_timers))?;
    let before = runtime.block_on(bench.lateness())?;
    let fired = runtime.block_on(bench.fire_timers())?;
    let p99 = quantile(&before, &runtime.block_on(bench.lateness())?, 0.99);
    if args.json {
        let report = json!({
            "deposits_per_second": deposits,
            "batched_commands_per_second": batched,
            "transfers_per_second": transfers,
            "idle_timers": idle_timers,
            "fired_timers": fired,
            "timer_lateness_p99_at_most_seconds": p99,
        });
        return Ok(format!("{report:#}\n"));
    }
    let mut text = format!("single deposits      {deposits:>9.0} /s\n");
    for (name, rate) in [
        ("batches of 100", batched),
        ("completed transfers", transfers),
    ] {
        writeln!(
            text,
            "{name:<20} {rate:>9.0} /s   {:.2} of single deposits",
            rate / deposits
        )
        .ok();
    }
    let p99 = p99.map_or("over 5 s".to_owned(), |p99| {
        format!("at most {} ms", p99 * 1e3)
    });
    writeln!(
        text,
        "timers: {fired} fired while {idle_timers} others were pending; the p99 firing delay was {p99}"
    )
    .ok();
    Ok(text)
}

impl Bench<'_> {
    async fn open_accounts(&self) -> Result<()> {
        let accounts = Until::Requests(self.args.aggregates);
        let open = r#"{"owner":"bench","currency":"EUR"}"#;
        self.drive(accounts, |n| (self.path(n, "OpenAccount"), open.to_owned()))
            .await?;
        let large_deposit = r#"{"amount_cents":1000000000}"#;
        self.drive(accounts, |n| {
            (self.path(n, "Deposit"), large_deposit.to_owned())
        })
        .await?;
        Ok(())
    }

    /// Measures three rates, per second: single deposits, deposits sent in batches, and completed transfers.
    async fn rates(&self) -> Result<[f64; 3]> {
        let time = Until::Time(self.args.duration);
        let deposit = |n| (self.path(n, "Deposit"), r#"{"amount_cents":1}"#.to_owned());
        self.drive(Until::Time(self.args.warmup), deposit).await?;
        let began = Instant::now();
        let deposits = self.drive(time, deposit).await? as f64 / began.elapsed().as_secs_f64();

        let item = |n| {
            item(
                "account",
                &self.account(n),
                "Deposit",
                r#"{"amount_cents":1}"#,
            )
        };
        let began = Instant::now();
        let batches = self.drive(time, |n| batch(n, item)).await?;
        let batched = (batches * BATCH_COMMANDS) as f64 / began.elapsed().as_secs_f64();

        let transfer = |n| {
            let (prefix, from, to) = (&self.prefix, self.account(n), self.account(n * 7 + 1));
            let path = format!("/v1/aggregates/transfer/{prefix}{n}/commands/StartTransfer");
            (
                path,
                format!(r#"{{"from":"{from}","to":"{to}","amount_cents":1}}"#),
            )
        };
        let began = Instant::now();
        let started = self.drive(time, transfer).await?;
        self.wait_for_totals(|totals| totals.commands == 0).await?;
        Ok([
            deposits,
            batched,
            started as f64 / began.elapsed().as_secs_f64(),
        ])
    }

    /// Creates standing orders whose first payment is ten years away.
    async fn set_idle_timers(&self, count: u64) -> Result<()> {
        let body = r#"{"from":"a","to":"b","amount_cents":1,"every_s":315360000}"#;
        let order = |n| {
            item(
                "standing_order",
                &format!("{}{n}", self.prefix),
                "StartStandingOrder",
                body,
            )
        };
        let batches = Until::Requests(count.div_ceil(BATCH_COMMANDS));
        self.drive(batches, |n| batch(n, order)).await.map(drop)
    }

    /// Schedules delayed deposits at a fixed rate, and waits until all their timers have fired. Returns their number.
    async fn fire_timers(&self) -> Result<u64> {
        let before = self.wait_for_totals(|_| true).await?.timers;
        let count = self.args.duration.as_secs().max(1) * TIMERS_PER_SECOND;
        let deposit = |n| {
            (
                self.path(n, "Deposit?delay=1s"),
                r#"{"amount_cents":1}"#.to_owned(),
            )
        };
        self.drive(Until::Paced(count), deposit).await?;
        self.wait_for_totals(|totals| totals.timers <= before)
            .await?;
        Ok(count)
    }

    fn account(&self, number: u64) -> String {
        format!("{}{}", self.prefix, number % self.args.aggregates.max(1))
    }

    fn path(&self, number: u64, command: &str) -> String {
        format!(
            "/v1/aggregates/account/{}/commands/{command}",
            self.account(number)
        )
    }

    /// Posts `make(0)`, `make(1)` and so on, using all connections. Returns the number of requests sent.
    async fn drive(&self, until: Until, make: impl Fn(u64) -> (String, String)) -> Result<u64> {
        let (began, next) = (Instant::now(), AtomicU64::new(0));
        let (next, make) = (&next, &make);
        let work = |target| async move {
            let mut connection = self.connect(target).await?;
            let mut sent = 0;
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                match until {
                    Until::Time(time) if began.elapsed() >= time => return Ok(sent),
                    Until::Requests(count) | Until::Paced(count) if number >= count => {
                        return Ok(sent);
                    }
                    Until::Paced(_) => {
                        let offset_us = number * 1_000_000 / TIMERS_PER_SECOND;
                        sleep_until(began + Duration::from_micros(offset_us)).await;
                    }
                    Until::Time(_) | Until::Requests(_) => {}
                }
                let (path, body) = make(number);
                exchange(&mut connection, target, &format!("POST {path}"), &body).await?;
                sent += 1;
            }
        };
        let clients = self.targets.iter().cycle().take(self.args.clients.max(1));
        let counts: Result<Vec<u64>> = try_join_all(clients.map(work)).await;
        Ok(counts?.into_iter().sum())
    }

    async fn connect(&self, target: &Target) -> Result<Connection> {
        let connection = Connection::open(target, self.args.timeout).await?;
        Ok(connection.with_buffer(REPLY_BYTES))
    }

    /// Polls the cluster's effect counts until they satisfy `holds` twice in a row, and returns them. One poll is
    /// not enough, because it counts the shards at different moments.
    async fn wait_for_totals(&self, holds: impl Fn(Totals) -> bool) -> Result<Totals> {
        let target = self.targets.first().ok_or(EffectsBenchError::Stuck)?;
        let mut connection = self.connect(target).await?;
        let mut held = false;
        loop {
            exchange(
                &mut connection,
                target,
                "GET /v1/effects?state=parked&limit=1",
                "",
            )
            .await?;
            let page = serde_json::from_slice::<EffectPage>(connection.body()).ok();
            let totals = page.filter(|it| it.paused == Some(false));
            let totals = totals.and_then(|it| it.totals).filter(|it| it.parked == 0);
            let totals = totals.ok_or(EffectsBenchError::Stuck)?;
            match (holds(totals), held) {
                (true, true) => return Ok(totals),
                (true, false) => held = true,
                (false, _) => {
                    held = false;
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    /// The bounds and cumulative counts of the lateness histogram, summed over the nodes.
    async fn lateness(&self) -> Result<Vec<(f64, f64)>> {
        let mut sums: Vec<(f64, f64)> = Vec::new();
        for target in &self.targets {
            let page = connection::get(target, "/metrics", self.args.timeout).await?;
            for (bound, count) in String::from_utf8_lossy(&page).lines().filter_map(bucket) {
                match sums
                    .iter_mut()
                    .find(|(known, _)| known.total_cmp(&bound).is_eq())
                {
                    Some((_, sum)) => *sum += count,
                    None => sums.push((bound, count)),
                }
            }
        }
        Ok(sums)
    }
}

async fn exchange(
    connection: &mut Connection,
    target: &Target,
    line: &str,
    body: &str,
) -> Result<()> {
    let (host, common_headers, length) = (&target.host, &target.common_headers, body.len());
    let request = format!(
        "{line} HTTP/1.1\r\nHost: {host}\r\n{common_headers}Content-Type: application/json\r\n\
         Content-Length: {length}\r\n\r\n{body}"
    );
    let head = connection
        .exchange(request.as_bytes(), Instant::now())
        .await?;
    let reply = String::from_utf8_lossy(connection.body());
    // A `code` field means an error, in the reply or in a batch item.
    match (head.status, reply.find("\"code\":")) {
        (200..300, None) => Ok(()),
        (status, at) => {
            let shown: String = reply
                .get(at.unwrap_or(0)..)
                .unwrap_or("")
                .chars()
                .take(200)
                .collect();
            Err(EffectsBenchError::Refused(format!("{status}: {shown}")))
        }
    }
}

fn item(aggregate_type: &str, id: &str, command: &str, body: &str) -> String {
    format!(
        r#"{{"aggregate_type":"{aggregate_type}","aggregate_id":"{id}","command":"{command}","body":{body}}}"#
    )
}

fn batch(number: u64, item: impl Fn(u64) -> String) -> (String, String) {
    let first = number * BATCH_COMMANDS;
    let items: Vec<String> = (first..first + BATCH_COMMANDS).map(item).collect();
    (
        "/v1/commands".to_owned(),
        format!(r#"{{"commands":[{}]}}"#, items.join(",")),
    )
}

fn bucket(line: &str) -> Option<(f64, f64)> {
    let (bound, count) = line.strip_prefix(LATENESS_BUCKET)?.split_once("\"} ")?;
    Some((bound.parse().ok()?, count.parse().ok()?))
}

/// The upper bucket bound of quantile `share`, for the samples added between two histogram snapshots.
fn quantile(before: &[(f64, f64)], after: &[(f64, f64)], share: f64) -> Option<f64> {
    let earlier = |place: usize| before.get(place).map_or(0.0, |(_, count)| *count);
    let added = after
        .iter()
        .enumerate()
        .map(|(place, (bound, count))| (*bound, count - earlier(place)));
    let total = added.clone().next_back()?.1;
    let mut enough = added.filter(|(_, count)| *count >= total * share);
    enough
        .next()
        .map(|(bound, _)| bound)
        .filter(|bound| bound.is_finite())
}
