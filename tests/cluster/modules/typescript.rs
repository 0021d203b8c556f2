//! From npm's tarballs to a restored backup, as a user without Rust: a TypeScript saga with a view is tested,
//! deployed to three nodes, and changed with an upcaster under load while nodes are killed.

mod teams;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::{env, fs, thread};

use harness::backup::{self, Ran};
use harness::client::expect_success;
use harness::cluster::SOON;
use harness::http::{Client, Request};
use harness::node::NodeSetup;
use harness::{repository, skipped, temp_dir, wait};
use serde_json::{Value, json};

const WALLETS: usize = 8;
const OPENING_CENTS: i64 = 1_000_000;
const CLIENTS: usize = 3;
/// The payments that are acknowledged between two steps.
const PAYMENTS_PER_STEP: usize = 60;

/// The only programs on the user's `PATH`, apart from the installed packages.
const PROGRAMS: [&str; 6] = ["node", "npm", "sh", "readlink", "tr", "uname"];

/// Version 2 of `Started` has `amount` in place of `cents`.
const UPGRADE: [(&str, &str); 3] = [
    (
        r#"{ type: "Started", data: body }"#,
        r#"{ type: "Started", data: { from: body.from, to: body.to, amount: body.cents } }"#,
    ),
    (
        "Started: {\n      schema: order,",
        "Started: {
      version: 2,
      upcast: { 1: ({ cents: amount, ...rest }) => ({ ...rest, amount }) },
      schema: order.omit({ cents: true }).extend({ amount: cents }),",
    ),
    ("started.cents", "started.amount"),
];

fn program(name: &str) -> Option<PathBuf> {
    env::split_paths(&env::var_os("PATH")?)
        .map(|directory| directory.join(name))
        .find(|it| it.is_file())
}

/// A machine with Node.js and without Rust.
struct Machine {
    home: PathBuf,
    path: String,
}

impl Machine {
    /// `None` if the host lacks one of `PROGRAMS`.
    fn new(home: &Path) -> Option<Self> {
        let bin = home.join("bin");
        fs::create_dir_all(&bin).unwrap();
        for name in PROGRAMS {
            std::os::unix::fs::symlink(program(name)?, bin.join(name)).unwrap();
        }
        let (home, path) = (home.to_owned(), bin.display().to_string());
        Some(Self { home, path })
    }

    fn run(&self, directory: &str, script: &str) -> Ran {
        let mut command = Command::new(self.home.join("bin/sh"));
        command
            .args(["-ec", script])
            .current_dir(self.home.join(directory));
        command
            .env("PATH", &self.path)
            .env("npm_config_audit", "false");
        Ran::of(command)
    }

    fn phalanx(&self) -> String {
        format!("{}/phalanx", self.path)
    }

    fn installed(&self, setup: NodeSetup) -> NodeSetup {
        setup.built_as(&self.phalanx()).variable("PATH", &self.path)
    }

    /// Retries the deployment, as the manual advises, because nodes are being killed.
    fn deploy(&self, node: SocketAddr, version: u32) {
        let script = format!("npm run deploy -- --url http://{node}");
        let printed = wait::until("a deployment succeeds", SOON, || {
            let ran = self.run("bank", &script);
            let is_refused = ran.err.contains("module-in");
            assert!(!is_refused, "{ran:?}");
            (ran.code == Some(0)).then_some(ran.out)
        });
        assert!(
            printed.contains(&format!("bank version {version} is active")),
            "{printed}"
        );
    }
}

/// Leaves the tarballs in `packages`.
fn install_server(machine: &Machine) {
    let mut pack = Command::new(repository().join("scripts/npm"));
    pack.arg("--allow-shared-rocksdb")
        .arg(machine.home.join("packages"));
    pack.arg(harness::node::binary());
    Ran::of(pack).ok();
    // Offline, so that no Phalanx package can come from a registry.
    let script =
        r#"npm install --offline --global --prefix "$PWD" ./packages/phalanx-server-*.tgz"#;
    machine.run(".", script).ok();
}

/// Installs the packages and writes the project `bank`.
fn install(machine: &Machine) {
    install_server(machine);
    fs::remove_dir_all(machine.home.join("packages")).unwrap();
    machine.run(".", "phalanx new bank --typescript").ok();
    let installed = machine.run("bank", "npm install --loglevel=http");
    let is_fetch = |line: &&str| line.contains("://") && line.contains("/phalanx");
    assert_eq!(installed.err.lines().find(is_fetch), None);
    installed.ok();
    for (file, to) in [("bank.ts", "src"), ("bank.test.ts", "test")] {
        let text = super::source(&format!("tests/cluster/modules/typescript/{file}"));
        fs::write(machine.home.join("bank").join(to).join(file), text).unwrap();
    }
}

fn upgrade_source(machine: &Machine) {
    let path = machine.home.join("bank/src/bank.ts");
    let mut text = fs::read_to_string(&path).unwrap();
    for (old, new) in UPGRADE {
        assert!(text.contains(old), "{old}");
        text = text.replace(old, new);
    }
    fs::write(path, text).unwrap();
}

/// Payment number `n`. Every tenth exceeds any balance.
struct Payment(usize);

impl Payment {
    fn id(&self) -> String {
        format!("p-{}", self.0)
    }

    fn wallets(&self) -> [String; 2] {
        [self.0, self.0 / WALLETS].map(|n| format!("w-{}", n % WALLETS))
    }

    fn fails(&self) -> bool {
        self.0.is_multiple_of(10)
    }

    fn cents(&self) -> i64 {
        let cents = i64::try_from(self.0 % 97).unwrap() + 1;
        cents + if self.fails() { 100 * OPENING_CENTS } else { 0 }
    }

    fn start(&self, http: &mut Client) {
        let [from, to] = self.wallets();
        let body = json!({"from": from, "to": to, "cents": self.cents()});
        let request = Request::command("payment", &self.id(), "Start", body.to_string());
        let answer = http.send(&request.key("start"));
        assert_eq!(answer.status, 201, "{}", answer.text());
    }
}

/// Stops the clients on drop, also after a panic.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Sends payments while `steps` runs; its callback waits for further payments. Returns their number; all are
/// acknowledged.
fn under_load(addresses: &[SocketAddr], steps: impl FnOnce(&dyn Fn())) -> usize {
    let (next, is_over) = (AtomicUsize::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        let _stop = StopOnDrop(&is_over);
        for _ in 0..CLIENTS {
            scope.spawn(|| {
                let mut http = Client::anywhere(addresses);
                while !is_over.load(Ordering::Relaxed) {
                    Payment(next.fetch_add(1, Ordering::Relaxed)).start(&mut http);
                    // Keeps the audit short on a fast machine.
                    wait::let_pass(std::time::Duration::from_millis(20));
                }
            });
        }
        steps(&|| {
            let wanted = next.load(Ordering::Relaxed) + PAYMENTS_PER_STEP;
            let has_enough = || (next.load(Ordering::Relaxed) >= wanted).then_some(());
            wait::until("payments go on", SOON, has_enough);
        });
    });
    next.into_inner()
}

/// Asserts that each payment has run once to its end, and that the wallets and every node's view agree.
fn audit(addresses: &[SocketAddr], payments: usize) {
    let mut http = Client::anywhere(addresses);
    let wallets = (0..WALLETS).map(|n| (format!("w-{n}"), OPENING_CENTS));
    let mut ledger: BTreeMap<String, i64> = wallets.collect();
    for payment in (0..payments).map(Payment) {
        let expected = match payment.fails() {
            true => &["Started", "Failed"][..],
            false => &["Started", "Debited", "Completed"],
        };
        let history = Request::get(&format!("/v1/aggregates/payment/{}/events", payment.id()));
        let events = wait::until("a payment ends", SOON, || {
            let events: Vec<Value> =
                serde_json::from_value(expect_success(&mut http, &history).json()).unwrap();
            (events.len() >= expected.len()).then_some(events)
        });
        let types: Vec<_> = events
            .iter()
            .map(|event| event["type"].as_str().unwrap())
            .collect();
        assert_eq!(types, expected, "{}", payment.id());
        assert_eq!(
            events[0]["data"]["amount"],
            payment.cents(),
            "{}",
            events[0]
        );
        ledger.insert(payment.id(), payment.cents());
        if !payment.fails() {
            let [from, to] = payment.wallets();
            *ledger.get_mut(&from).unwrap() -= payment.cents();
            *ledger.get_mut(&to).unwrap() += payment.cents();
        }
    }
    for (id, cents) in ledger.iter().filter(|(id, _)| id.starts_with("w-")) {
        assert_eq!(
            backup::state(&mut http, "wallet", id),
            Some(json!({"balance": cents})),
            "{id}"
        );
    }
    for address in addresses {
        let mut found = BTreeMap::new();
        wait::poll(SOON, || {
            found = rows(&mut Client::new(*address));
            (found == ledger).then_some(())
        });
        assert_eq!(found, ledger, "the view at {address}");
    }
}

fn rows(http: &mut Client) -> BTreeMap<String, i64> {
    let (mut rows, mut cursor) = (BTreeMap::new(), String::new());
    loop {
        let page = expect_success(
            http,
            &Request::get(&format!("/v1/views/ledger?limit=500{cursor}")),
        )
        .json();
        for row in page["rows"].as_array().unwrap() {
            rows.insert(
                row["id"].as_str().unwrap().to_owned(),
                row["cents"].as_i64().unwrap(),
            );
        }
        match page["next_cursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return rows,
        }
    }
}

#[test]
fn a_saga_is_installed_tested_deployed_upcast_under_kills_and_restored() {
    let directory = temp_dir();
    let Some(machine) = Machine::new(&directory.path().join("machine")) else {
        skipped("modules in TypeScript", "no node or npm");
        return;
    };
    install(&machine);
    machine.run("bank", "npm test && npm run check").ok();

    let store = backup::file_url(&directory.path().join("backup"));
    let mut cluster = super::three(directory.path());
    cluster.set_up(|setup| machine.installed(setup).set("BACKUP__URL", &store));
    cluster.start_all();
    let addresses = cluster.addresses();
    machine.deploy(addresses[0], 1);
    for n in 0..WALLETS {
        let body = json!({"cents": OPENING_CENTS}).to_string();
        cluster.store_at(
            1,
            &Request::command("wallet", &format!("w-{n}"), "Credit", body).key("open"),
        );
    }
    upgrade_source(&machine);
    machine.run("bank", "npm test && npm run check").ok();

    let payments = under_load(&addresses, |progress| {
        progress();
        // Node 3 dies with sagas in flight, and misses the deployment.
        cluster.kill(3);
        machine.deploy(addresses[0], 2);
        progress();
        cluster.start(3);
        cluster.wait_ready(3);
        cluster.kill(1);
        progress();
        cluster.start(1);
        cluster.wait_ready(1);
        progress();
    });
    audit(&addresses, payments);

    backup::point(&mut cluster.anywhere(), "end");
    (1..=3).for_each(|node| cluster.kill(node));
    let elsewhere = temp_dir();
    let restored = NodeSetup::new(elsewhere.path()).set("CLUSTER__SHARDS", super::SHARDS);
    let restored = machine.installed(restored);
    backup::restore(&restored, &store, &["--point", "end"]).ok();
    let mut node = restored.start();
    let mut http = node.client();
    backup::resume_effects(&mut http);
    // A retry is recognised, and a new payment runs on the restored code.
    Payment(1).start(&mut http);
    Payment(payments).start(&mut http);
    audit(&[restored.address], payments + 1);
    node.stop();
}
