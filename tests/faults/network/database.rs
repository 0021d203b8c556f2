//! The views' database is frozen, unreachable or full while commands continue.
//!
//! A *reader* at each node deposits into its own account and reads the row, with and without the
//! deposit's position. The answer must come in time, and must include the deposit, report a lag, or be
//! a valid refusal.

use std::fs::File;
use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use harness::client;
use harness::http::{Client, Request};
use harness::postgres::{self, Postgres};
use harness::scratch_disk::LoopDisk;
use harness::views::{check_accounts, histories};
use harness::{measured, ports, skipped, wait};

use super::net::{NODES, Net};
use super::probers::Observation;
use super::testbed::{Load, Testbed, percentile};

mod changes;

/// The database that a server makes first.
const DATABASE: &str = "test_0";
/// Filters by lock key, because nodes that fill a scoped view hold other advisory locks.
const WRITER_LOCKS: &str = "pg_locks WHERE locktype = 'advisory' AND granted \
                            AND ((classid::bigint << 32) | objid::bigint) = x'7068616c616e7801'::bigint";
const DISK_BYTES: u64 = 256 * 1024 * 1024;
/// Longer than every session timeout except the one-minute limit for a frozen process.
const LASTS: Duration = Duration::from_secs(16);
const CALM: Duration = Duration::from_secs(4);
const BACK_WITHIN: Duration = Duration::from_secs(60);
/// `http.request_timeout_ms` and room for a busy machine.
const ANSWERED_WITHIN: Duration = Duration::from_secs(18);
/// The minimum command rate during a fault, relative to the rate before. It is low to allow for a busy
/// machine; commands blocked by the database would be near zero.
const LEAST_RATE: f64 = 0.3;
/// The share of deposits that must succeed. They are not retried, and a busy machine may cause an
/// election.
const LEAST_SHARE: f64 = 0.9;
/// Replaces `LEAST_RATE` and `LEAST_SHARE` if the machine stalled, which can cause elections.
const LEAST_OF_A_BUSY_MACHINE: (f64, f64) = (0.1, 0.5);

/// What a reader was told.
#[derive(Debug, Clone)]
struct Read {
    began: Instant,
    took: Duration,
    status: u16,
}

struct Readers {
    log: Arc<Mutex<Vec<Read>>>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Readers {
    fn start(testbed: &Testbed) -> Self {
        let (log, stop) = (
            Arc::<Mutex<Vec<Read>>>::default(),
            Arc::<AtomicBool>::default(),
        );
        let threads = NODES.map(|node| {
            let address = testbed.cluster.address(node);
            let (log, stop) = (Arc::clone(&log), Arc::clone(&stop));
            std::thread::spawn(move || read(node, address, &log, &stop))
        });
        Self {
            log,
            stop,
            threads: threads.into(),
        }
    }

    fn since(&self, from: Instant) -> Vec<Read> {
        let log = self.log.lock().expect("no reader panics");
        log.iter()
            .filter(|read| read.began >= from)
            .cloned()
            .collect()
    }

    fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads {
            thread.join().expect("no reader was told a lie");
        }
    }
}

fn read(node: u64, address: SocketAddr, log: &Mutex<Vec<Read>>, stop: &AtomicBool) {
    let mut http = Client::new(address).patient_for(ANSWERED_WITHIN + Duration::from_secs(5));
    let id = format!("reader-{node}");
    let mut stored = |request: &Request| client::store(&mut http, request);
    stored(&client::open(&id));
    let mut views = Client::new(address).patient_for(ANSWERED_WITHIN + Duration::from_secs(5));
    for balance in 1_i64.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let position = stored(&client::deposit(&id, 1).key(&format!("d-{balance}")));
        let (own, after) = (
            format!("accounts/{id}"),
            format!("?after={position}&wait=500ms"),
        );
        // Any node may fill the account's row, but only the writer fills the totals.
        for (path, fresh) in [(&*own, &*after), (&*own, ""), ("account_totals", &*after)] {
            let target = format!("/v1/views/{path}{fresh}");
            let began = Instant::now();
            let answer = views.try_send(&Request::get(&target));
            let answer = answer.unwrap_or_else(|error| panic!("{target}: {error}"));
            let took = began.elapsed();
            assert!(took < ANSWERED_WITHIN, "{target}: {took:?}");
            match answer.status {
                200 if path == "account_totals" => {}
                200 => {
                    let row = answer.json();
                    let shown = row["balance_cents"].as_i64().expect("a balance");
                    // This is the only depositor, so the row must show the full balance or report a
                    // lag.
                    let behind = row["lag"]["events"].as_u64().expect("a lag");
                    let honest = shown == balance || (fresh.is_empty() && behind > 0);
                    assert!(honest, "node {node}, {target}, {balance}: {row}");
                }
                503 => assert!(answer.header("Retry-After").is_some(), "{}", answer.text()),
                504 => assert_eq!(answer.code(), "view-behind", "{}", answer.text()),
                // The row is missing until its first event is projected.
                404 if fresh.is_empty() && answer.code() == "row-not-found" => {}
                status => panic!("{target}: {status} {}", answer.text()),
            }
            let status = answer.status;
            let seen = Read {
                began,
                took,
                status,
            };
            log.lock().expect("no reader panics").push(seen);
        }
        wait::let_pass(Duration::from_millis(40));
    }
}

/// Starts a cluster with its own PostgreSQL server. Also returns the server's port.
fn started(name: &str, data: Option<&Path>) -> Option<(Testbed, Postgres, u16)> {
    let port = ports::free_address().port();
    let testbed = Testbed::start_with(name, |_, setup| {
        let address = Net::outside_of(setup.address, port);
        setup.set("PROJECTIONS__STORE", postgres::url(address, DATABASE))
    })?;
    let address = Net::outside_of(testbed.cluster.address(1), port);
    let server = match Postgres::start_at(data, Some(address)) {
        Ok(server) => server,
        Err(why) => {
            skipped(name, &why);
            return None;
        }
    };
    assert_eq!(server.database(), DATABASE);
    Some((testbed, server, port))
}

/// The node that reports itself as the store's writer.
fn writer_of(testbed: &Testbed) -> u64 {
    wait::until("somebody writes", BACK_WITHIN, || {
        NODES.into_iter().find_map(|node| {
            let mut http = Client::new(testbed.cluster.address(node));
            let told = http.try_send(&Request::get("/v1/projections")).ok()?.json();
            let standing = &told["store"]["standing"];
            (standing["state"] == "writing").then_some(node)
        })
    })
}

/// A cluster on a database of its own.
struct Base {
    name: &'static str,
    testbed: Testbed,
    load: Load,
    readers: Readers,
    server: Postgres,
    port: u16,
}

impl Base {
    fn start(name: &'static str, data: Option<&Path>) -> Option<Self> {
        let (mut testbed, server, port) = started(name, data)?;
        let load = testbed.load();
        let readers = Readers::start(&testbed);
        let base = Self {
            name,
            testbed,
            load,
            readers,
            server,
            port,
        };
        base.wait_back("at first");
        Some(base)
    }

    /// The store's current writer.
    fn writer(&self) -> u64 {
        writer_of(&self.testbed)
    }

    /// The store's writer, according to a node other than `node`.
    fn writer_but(&self, node: u64) -> Option<u64> {
        let other = *Testbed::others(node).first()?;
        let mut http = Client::new(self.testbed.cluster.address(other));
        let told = http.try_send(&Request::get("/v1/projections")).ok()?.json();
        told["store"]["standing"]["writer"].as_str()?.parse().ok()
    }

    /// The lag of the view `accounts` at node 1, in events.
    fn lag(&self) -> Option<u64> {
        let mut http = Client::new(self.testbed.cluster.address(1));
        let told = http
            .try_send(&Request::get("/v1/projections/accounts"))
            .ok()?
            .json();
        told["lag"]["events"].as_u64()
    }

    /// The probers' acknowledged deposits: per second, and as a share of those sent.
    fn writes(&self, from: Instant, to: Instant) -> (f64, f64) {
        let seen = self.load.probers.since(from);
        let asked: Vec<&Observation> = seen
            .iter()
            .filter(|s| s.is_write() && s.began < to)
            .collect();
        let done = asked.iter().filter(|s| s.is_done()).count() as f64;
        (
            done / (to - from).as_secs_f64(),
            done / (asked.len().max(1)) as f64,
        )
    }

    /// Injects a database fault, waits for recovery, and compares throughput during the fault with
    /// that before.
    fn harmed<H>(&mut self, what: &str, harm: impl FnOnce(&mut Self) -> H) {
        let before = Instant::now();
        wait::let_pass(CALM);
        let began = Instant::now();
        let harm = harm(self);
        let left = LASTS.saturating_sub(began.elapsed());
        wait::let_pass(left);
        let ended = Instant::now();
        let (calm, _) = self.writes(before, began);
        let (rate, share) = self.writes(began, ended);
        drop(harm);
        self.testbed.net.mend();
        if !self.server.answers() {
            // PostgreSQL exits when it has no space for its WAL, so restart it.
            self.server.down();
            self.server.up();
        }
        let back = self.wait_back(what);
        let mut reads: Vec<Read> = self.readers.since(began);
        reads.retain(|read| read.began < ended);
        let mut times: Vec<Duration> = reads.iter().map(|read| read.took).collect();
        times.sort_unstable();
        let told = |status| reads.iter().filter(|read| read.status == status).count();
        measured(
            &format!("{}, {what}", self.name),
            format!(
                "{rate:.0} deposits/s after {calm:.0}, {:.1} % of those asked for; reads: {} answered, {} \
                 behind, {} refused, p99 {:?}; views back after {back:?}",
                share * 100.0,
                told(200),
                told(504),
                told(503),
                percentile(&times, 99),
            ),
        );
        let (least_rate, least_share) = match self.testbed.stall_detector.held(before, ended) {
            true => (LEAST_RATE, LEAST_SHARE),
            false => LEAST_OF_A_BUSY_MACHINE,
        };
        assert!(
            rate >= least_rate * calm,
            "{what}: {rate:.0}/s after {calm:.0}/s"
        );
        assert!(
            share > least_share,
            "{what}: {share} of the deposits were acknowledged"
        );
        assert!(told(503) + told(504) > 0, "{what}: nobody noticed");
        self.load.check();
    }

    /// Waits until every node's views have taken in what is stored now.
    fn wait_back(&self, what: &str) -> Duration {
        let began = Instant::now();
        for node in NODES {
            let mut http = Client::new(self.testbed.cluster.address(node));
            let back = wait::poll(BACK_WITHIN, || {
                let told = http.try_send(&Request::get("/v1/projections")).ok()?.json();
                let all = told["projections"].as_array()?;
                let near = |p: &serde_json::Value| p["lag"]["seconds"].as_f64() < Some(1.0);
                let runs = |p: &serde_json::Value| p["state"] == "running";
                let read = http
                    .try_send(&Request::get("/v1/views/account_totals"))
                    .ok()?;
                (read.status == 200 && all.iter().all(|p| runs(p) && near(p))).then_some(())
            });
            assert!(
                back.is_some(),
                "{what}: views of node {node} are not back\n{}",
                self.testbed.logs()
            );
        }
        began.elapsed()
    }

    /// Stops the clients, and checks that every node's views match the histories exactly.
    fn finish(self) {
        self.readers.stop();
        let pens = format!("SELECT count(*) FROM {WRITER_LOCKS}");
        assert_eq!(
            self.server.sql(DATABASE, &pens),
            "1",
            "one node holds the pen"
        );
        self.testbed.finish_and(self.load, |testbed| {
            let addresses = testbed.cluster.addresses();
            let page = Client::new(addresses[0])
                .send(&Request::get("/v1/views/accounts?limit=1000"))
                .json();
            let rows = page["rows"].as_array().expect("rows");
            let id = |row: &serde_json::Value| row["id"].as_str().expect("an id").to_owned();
            let ids: Vec<String> = rows.iter().map(id).collect();
            assert!(ids.iter().any(|id| *id == "reader-3"), "{ids:?}");
            let expected = histories(&mut testbed.cluster.anywhere(), &ids);
            for address in addresses {
                check_accounts(&mut Client::new(address), &expected);
            }
        });
    }
}

#[test]
fn a_database_that_stands_still_holds_up_no_command_and_is_caught_up_with() {
    let _alone = crate::exclusive();
    let Some(mut base) = Base::start("database that stands still", None) else {
        return;
    };
    base.harmed("all of it", |base| base.server.freeze());
    // Freeze the writer's session. It keeps its lock, so no other node can write.
    let session = format!("SELECT pid FROM {WRITER_LOCKS}");
    let session = base.server.sql(DATABASE, &session);
    let session = session.parse().expect("one holds the pen");
    base.harmed("the session that writes", |_| {
        Postgres::freeze_session(session)
    });
    base.finish();
}

#[test]
fn a_node_without_a_way_to_the_database_hands_writing_over_and_comes_back() {
    let _alone = crate::exclusive();
    let Some(mut base) = Base::start("database that cannot be reached", None) else {
        return;
    };
    let writer = base.writer();
    base.harmed("by the node that writes", |base| {
        base.testbed.net.part(&[writer], base.port);
        let next = wait::until("another node writes", BACK_WITHIN, || {
            let writer_now = base.writer_but(writer)?;
            (writer_now != writer).then_some(writer_now)
        });
        measured(
            "database that cannot be reached, writer before and after",
            format!("{writer} {next}"),
        );
    });
    base.harmed("by anybody", |base| {
        base.testbed.net.part(&NODES, base.port)
    });
    base.finish();
}

#[test]
fn a_full_disk_under_the_database_holds_up_no_command_and_is_caught_up_with() {
    let _alone = crate::exclusive();
    let name = "full disk under the database";
    // Not in cargo's target directory, which the server's user may be unable to enter.
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    let open = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(directory.path(), open).expect("it can be opened");
    let disk = match LoopDisk::create(directory.path(), DISK_BYTES) {
        Ok(disk) => disk,
        Err(why) => return skipped(name, &why),
    };
    let data = disk.path().join("data");
    std::fs::create_dir(&data).expect("a directory can be made");
    let Some(mut base) = Base::start(name, Some(&data)) else {
        return;
    };
    let ballast = disk.path().join("ballast");
    base.harmed("to the last byte", |base| Ballast::fill(&ballast, base));
    base.finish();
}

/// A file that fills a disk until dropped.
struct Ballast(std::path::PathBuf);

impl Ballast {
    fn fill(path: &Path, base: &Base) -> Self {
        let ballast = Self(path.to_owned());
        let mut file = File::create(path).expect("a file can be made");
        let zeros = vec![0; 64 * 1024];
        let full = (0..DISK_BYTES / 1024).find(|_| file.write_all(&zeros).is_err());
        assert!(full.is_some(), "the disk does not fill up");
        // PostgreSQL first uses up the free space inside its files.
        let lags = wait::poll(BACK_WITHIN, || base.lag().filter(|lag| *lag > 100));
        measured(
            "full disk under the database, events behind",
            format!("{lags:?}"),
        );
        ballast
    }
}

impl Drop for Ballast {
    fn drop(&mut self) {
        std::fs::remove_file(&self.0).expect("it is there");
    }
}
