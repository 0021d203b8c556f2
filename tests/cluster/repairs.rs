//! Bits flip in the files of one of three nodes under load, before it starts or while it runs. The node reports the
//! damage and rebuilds its replicas from the others, unaided. Nothing acknowledged is lost, no corrupt data is
//! served, and its views resume from their offsets.
//!
//! Also covers a crash at each step of the repair, and that nothing is discarded while the others lack a majority.

mod copied;
mod index;
mod limits;
mod merges;
mod quorum;
mod recover;
mod salvage;
mod scrub;
mod whole;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use harness::audit::audit_by;
use harness::client;
use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request};
use harness::node::{NodeSetup, was_killed};
use harness::tables::{Block, damage, log_blocks};
use harness::workload::Workload;
use harness::{build, measured, ports, seeded, temp_dir, wait};
use rand::rngs::StdRng;
use serde_json::Value;

const SHARDS: usize = 4;
const ACCOUNTS: usize = 12;
const WRITERS: i64 = 3;
/// The guarantee is 60 s; the rest allows for a busy machine.
const REPAIRED_WITHIN: Duration = Duration::from_secs(120);
/// The node whose files are damaged.
const ILL: u64 = 3;
/// An account that no writer uses, with old events.
const QUIET: &str = "quiet-account";

struct LoadedCluster {
    cluster: Cluster,
    accounts: Arc<[String]>,
    writers: Workload,
}

impl LoadedCluster {
    /// Starts a cluster with old and new events in every shard.
    fn start(directory: &Path, rng: &mut StdRng) -> Self {
        Self::start_with(directory, rng, 0)
    }

    /// Also gives the account `QUIET` this many deposit and withdrawal pairs.
    fn start_with(directory: &Path, rng: &mut StdRng, pairs: u32) -> Self {
        let cluster = Cluster::started_with(directory, quick_elections);
        let mut http = cluster.anywhere();
        client::store(&mut http, &client::open(QUIET));
        for amount in 1..=5 {
            let deposit = client::deposit(QUIET, amount).key(&amount.to_string());
            client::store(&mut http, &deposit);
        }
        for n in 0..pairs {
            for command in ["Deposit", "Withdraw"] {
                let request = Request::command("account", QUIET, command, r#"{"amount_cents":1}"#);
                client::store(&mut http, &request.key(&format!("{command}-{n}")));
            }
        }
        let opened = cluster.open_accounts(ACCOUNTS);
        let accounts: Arc<[String]> = opened.into_iter().map(|(id, _)| id).collect();
        let pace = Duration::from_millis(4);
        let addresses = cluster.addresses();
        let mut writers =
            Workload::start_on_damaged_files(WRITERS, &addresses, &accounts, pace, rng);
        writers.progress(400);
        Self {
            cluster,
            accounts,
            writers,
        }
    }

    /// Stops node `ILL` gracefully, which flushes its data to table files.
    fn stop_ill(&mut self) {
        let mut node = self.cluster.nodes[2].take().expect("the node runs");
        node.stop();
    }

    /// Waits until node `ILL` is ready, has made `repairs` repairs, and votes in every shard again.
    fn wait_repaired(&mut self, repairs: u32, since: Instant) {
        let mut last = String::new();
        let repaired = wait::poll(REPAIRED_WITHIN, || {
            let seen = self.cluster.shards(1)?;
            let mut http = Client::new(self.cluster.address(ILL));
            let ready = http.try_send(&Request::get("/readyz")).ok()?.status == 200;
            let node = self.cluster.node(ILL);
            let done = node.metric("phalanx_replica_repairs_total").unwrap_or(0.0);
            last = format!("ready: {ready}, {done} repairs, {seen:?}");
            let whole = |shard: &Value| shard["voters"] == serde_json::json!([1, 2, 3]);
            (ready && done >= f64::from(repairs) && seen.iter().all(whole)).then_some(())
        });
        assert!(repaired.is_some(), "{last}\n{}", self.cluster.logs());
        measured(
            "a replica was repaired within",
            format!("{:?}", since.elapsed()),
        );
    }

    /// Checks that every node has every acknowledged command.
    fn audit(mut self) {
        self.writers.progress(200);
        let reply_logs = self.writers.stop();
        let checked = audit_by(self.cluster.anywhere(), &self.accounts, &reply_logs);
        assert!(checked.acks > 400, "too little happened: {checked:?}");
        self.cluster.wait_same_logs();
        let quiet = [QUIET.to_owned()];
        let told = self.accounts.iter().chain(&quiet);
        self.cluster.assert_copies_agree(SHARDS, told);
        // The repaired node's views must have resumed without a rebuild.
        let all: Vec<String> = self.accounts.iter().chain(&quiet).cloned().collect();
        let histories = harness::views::histories(&mut self.cluster.anywhere(), &all);
        let mut http = Client::new(self.cluster.address(ILL));
        harness::views::check_accounts(&mut http, &histories);
        let log = self.cluster.node(ILL).log();
        assert!(!log.contains("building them again"), "{log}");
        assert_eq!(client::balances(&histories[QUIET]).last(), Some(&15));
    }
}

/// Production timers without balancing, for tests that wait for elections or rule them out.
fn quick_elections(setup: NodeSetup) -> NodeSetup {
    setup
        .production_timers()
        .set("CLUSTER__BALANCE_INTERVAL_MS", 0)
}

/// For [`damage_old_event`]. After a restart, a view bisects the log for its offset. It could meet the damage first,
/// or bring the intact block into the cache, where it hides the damage from every later read.
fn without_views(setup: NodeSetup) -> NodeSetup {
    setup.set("PROJECTIONS__ENABLED", false)
}

/// Waits until 30 checks in a row succeed, 100 ms apart, which spans several [quick elections](quick_elections).
/// Unlike with one long sleep, a stall of the machine does not count.
fn wait_lasting(what: &str, holds: impl Fn() -> bool) {
    let check = |_| {
        wait::let_pass(Duration::from_millis(100));
        holds()
    };
    wait::until(what, SOON, || (0..30).all(check).then_some(()));
}

/// Nodes 1 to `count` with this many shards, not started yet. Leaders move only when a test asks for it.
fn cluster_of(directory: &Path, count: u64, shards: u32) -> Cluster {
    let members: Vec<_> = (1..=count).map(|id| (id, ports::free_address())).collect();
    let setup = |id| {
        harness::load::patient(NodeSetup::member(directory, id, &members))
            .set("CLUSTER__SHARDS", shards)
    };
    Cluster {
        setups: (1..=count).map(setup).collect(),
        nodes: (1..=count).map(|_| None).collect(),
    }
}

/// Starts these nodes and waits until they are ready.
fn start_ready(cluster: &mut Cluster, nodes: &[u64]) {
    nodes.iter().for_each(|node| cluster.start(*node));
    nodes.iter().for_each(|node| cluster.wait_ready(*node));
}

/// Starts a node with the next id and lets it join through `member`.
fn join_new_node(cluster: &mut Cluster, directory: &Path, member: u64, shards: u32) {
    let id = u64::try_from(cluster.setups.len()).expect("fits") + 1;
    let known = cluster.setups[usize::try_from(member - 1).expect("fits")].cluster_address;
    let address = ports::free_address();
    let setup = NodeSetup::member(directory, id, &[(member, known), (id, address)]);
    let setup = harness::load::patient(setup)
        .set("CLUSTER__SHARDS", shards)
        .set("CLUSTER__BOOTSTRAP", false);
    cluster.setups.push(setup);
    cluster.nodes.push(None);
    cluster.start(id);
    let body = serde_json::json!({"id": id, "address": address}).to_string();
    change_members(cluster, member, &Request::post("/v1/nodes", body));
}

fn change_members(cluster: &Cluster, at: u64, request: &Request) {
    let answer = cluster.send(at, request);
    assert!(matches!(answer.status, 200 | 202), "{}", answer.text());
}

/// Waits until a node sees exactly these voters in every shard.
fn wait_voters(cluster: &Cluster, at: u64, voters: &[u64]) {
    let settled = wait::poll(REPAIRED_WITHIN, || {
        let is_settled = |shard: &Value| shard["voters"] == serde_json::json!(voters);
        cluster.shards(at)?.iter().all(is_settled).then_some(())
    });
    assert!(
        settled.is_some(),
        "{:?}\n{}",
        cluster.shards(at),
        cluster.logs()
    );
}

/// Opens the account `QUIET`, then stores enough that startup does not read its first event.
fn store_old_events(http: &mut Client) {
    client::store(http, &client::open("first"));
    for n in 0..8 {
        client::store(
            http,
            &client::deposit("first", 1).key(&format!("early-{n}")),
        );
    }
    fill_block(http, "before");
    client::store(http, &client::open(QUIET));
    fill_block(http, "behind");
    for n in 0..40 {
        client::store(http, &client::deposit("first", 1).key(&format!("late-{n}")));
    }
}

/// Stores more than a block of events that nothing reads, if there is one shard.
fn fill_block(http: &mut Client, name: &str) {
    for n in 0..48 {
        client::store(http, &client::open(&format!("{name}-{n:0>140}")));
    }
}

/// Flips a bit in the quiet account's first event, in the files of a node.
fn damage_old_event(data_dir: &Path) {
    let (_, blocks) = quiet_blocks(&log_blocks(data_dir));
    damage(&blocks[0]);
}

/// The shard of the quiet account, and which of its blocks lie in these files.
fn quiet_blocks(blocks: &[Block]) -> (u32, Vec<Block>) {
    let found: Vec<Block> = blocks
        .iter()
        .filter(|block| block.mentions(QUIET))
        .cloned()
        .collect();
    let first = found.first().expect("the quiet account has blocks");
    (first.shard, found)
}

/// The newest block of a shard: damage to it is found at the start.
fn newest(blocks: &[Block], shard: u32) -> Block {
    let of_shard = blocks.iter().filter(|block| block.shard == shard);
    let newest = of_shard.max_by_key(|block| block.index);
    newest.expect("the shard has blocks").clone()
}

/// Whether a node says that it refuses this shard because it is damaged.
fn refuses(cluster: &Cluster, shard: u32) -> bool {
    let mut http = Client::new(cluster.address(ILL));
    let Ok(answer) = http.try_send(&Request::get("/readyz?verbose")) else {
        return false;
    };
    let named = format!("\"shard {shard}\"");
    answer.status == 503 && answer.text().contains("damaged") && answer.text().contains(&named)
}

#[test]
fn a_copy_that_is_found_damaged_at_the_start_is_built_again() {
    let directory = temp_dir();
    let mut site = LoadedCluster::start(directory.path(), &mut seeded("repairs at the start"));
    site.stop_ill();
    site.writers.progress(200);
    let data = site.cluster.setups[2].data_dir.clone();
    let blocks = log_blocks(&data);
    damage(&newest(&blocks, 1));
    let since = Instant::now();
    site.cluster.start(ILL);
    site.cluster
        .wait_log(ILL, "replica of the shard out of service");
    site.cluster.wait_log(ILL, "the replica is damaged");
    site.wait_repaired(1, since);
    site.cluster.wait_log(ILL, "the replica is repaired");
    site.audit();
}

#[test]
fn copies_of_all_shards_that_are_damaged_at_once_are_built_again() {
    let directory = temp_dir();
    let mut site = LoadedCluster::start(directory.path(), &mut seeded("repairs of all shards"));
    site.stop_ill();
    site.writers.progress(200);
    let blocks = log_blocks(&site.cluster.setups[2].data_dir);
    for shard in 0..4 {
        damage(&newest(&blocks, shard));
    }
    let since = Instant::now();
    site.cluster.start(ILL);
    site.wait_repaired(4, since);
    site.audit();
}

#[test]
fn a_leader_that_comes_upon_damage_steps_down_and_its_copy_is_built_again() {
    let directory = temp_dir();
    // Enough for a block that no other account brings into the cache.
    let mut site =
        LoadedCluster::start_with(directory.path(), &mut seeded("repairs of a leader"), 150);
    site.stop_ill();
    site.cluster.start(ILL);
    site.cluster.wait_ready(ILL);
    let blocks = log_blocks(&site.cluster.setups[2].data_dir);
    let (shard, quiet) = quiet_blocks(&blocks);
    site.cluster
        .transfer(usize::try_from(shard).expect("fits"), ILL);
    // The node leads the shard and has not read these blocks recently.
    for block in &quiet {
        damage(block);
    }
    let since = Instant::now();
    let history = format!("{}/events", client::account_target(QUIET));
    let mut http = Client::new(site.cluster.address(ILL));
    wait::until("a leader comes upon the damage", REPAIRED_WITHIN, || {
        let told = http.try_send(&Request::get(&history)).ok()?;
        // Either the next leader answers, or the error is retryable.
        let text = told.text();
        match told.status {
            200 => assert!(text.contains("AccountOpened"), "{text}"),
            504 => {}
            status => {
                assert_eq!(status, 503, "{text}");
                assert!(told.header("retry-after").is_some(), "{text}");
            }
        }
        let log = site.cluster.node(ILL).log();
        let found = log.contains("replica of the shard out of service");
        if !found {
            // Another one may lead by now, after an election on a busy machine.
            site.cluster
                .try_transfer(usize::try_from(shard).expect("fits"), ILL);
        }
        found.then_some(())
    });
    site.wait_repaired(1, since);
    site.audit();
}

#[test]
fn killed_at_each_step_of_a_repair_it_goes_on_at_the_next_start() {
    let steps = [
        "journal::discard_marked",
        "journal::discard_files_deleted",
        "journal::discard_written",
        "journal::discard_synced",
        "journal::discard_done",
    ];
    if build::lacks_failpoints("killed at each step of a repair") {
        return;
    }
    let directory = temp_dir();
    let mut site = LoadedCluster::start(directory.path(), &mut seeded("kills in repairs"));
    for step in steps {
        site.stop_ill();
        let blocks = log_blocks(&site.cluster.setups[2].data_dir);
        damage(&newest(&blocks, 2));
        let setup = site.cluster.setups[2].clone();
        let action = format!("{step}=return");
        let mut node = setup.variable("FAILPOINTS", &action).spawn();
        let status = node.wait_end(REPAIRED_WITHIN);
        assert!(
            status.is_some_and(was_killed),
            "{step}: {status:?}\n{}",
            node.log()
        );
        let since = Instant::now();
        site.cluster.start(ILL);
        let blank = step == "journal::discard_done";
        site.wait_repaired(u32::from(!blank), since);
        let log = site.cluster.node(ILL).log();
        assert_eq!(
            log.contains("while deleting the replica"),
            !blank,
            "{step}:\n{log}"
        );
        site.writers.check();
    }
    site.audit();
}

#[test]
fn nothing_is_thrown_away_while_the_others_are_no_majority() {
    let directory = temp_dir();
    let mut site = LoadedCluster::start(directory.path(), &mut seeded("no majority for a repair"));
    site.stop_ill();
    site.writers.progress(100);
    let blocks = log_blocks(&site.cluster.setups[2].data_dir);
    damage(&newest(&blocks, 0));
    site.cluster.kill(2);
    site.cluster.start(ILL);
    site.cluster.wait_log(ILL, "the replica is damaged");
    // Long enough for a repair, if one were possible.
    site.cluster.node(ILL).let_run(Duration::from_secs(15));
    let refused = wait::poll(SOON, || refuses(&site.cluster, 0).then_some(()));
    assert!(refused.is_some(), "{}", site.cluster.node(ILL).log());
    let log = site.cluster.node(ILL).log();
    assert!(!log.contains("discarded the damaged replica"), "{log}");
    let since = Instant::now();
    site.cluster.start(2);
    site.wait_repaired(1, since);
    site.audit();
}
