//! What the oracle does to a cluster. Each operation leaves all of its nodes running.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use harness::backup::{Ran, file_url, point, restore};
use harness::cluster::{Cluster, SOON};
use harness::erasure::{erase_and_start_purge, erase_request, wait_for_only};
use harness::http::{Client, Request};
use harness::node::NodeSetup;
use harness::postgres::Postgres;
use harness::{engines, load, views, wait};
use jiff::Timestamp;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::fold::{Skips, VIEWS};
use super::reader::{self, Answer, Reader};
use super::rules::{MODULES, Rules};
use crate::views::bills::{
    UNLUCKY, charge, deploy, join, new_key, put_source, rows, wait_for_holders,
};

type Operation = (&'static str, fn(&mut Run));

/// Each seed runs all of them, in an order of its own.
pub(super) const OPERATIONS: [Operation; 19] = [
    ("edit twice", |run| {
        run.edit();
        run.write();
        run.edit();
    }),
    ("edit and roll back", |run| {
        run.edit();
        run.write();
        run.roll_back();
    }),
    ("edit while paused", Run::edit_while_paused),
    ("write while paused", |run| run.while_paused(|_| ())),
    ("erase while paused", |run| {
        run.while_paused(|run| drop(run.erase()))
    }),
    ("hide a column while paused", Run::hide_while_paused),
    ("edit while engines die", |run| {
        run.kill_engines_during(Run::edit)
    }),
    ("rebuild", Run::rebuild),
    ("rebuild and kill", |run| {
        run.rebuild();
        run.kill();
    }),
    ("skip", Run::skip),
    ("skip and rebuild", |run| {
        run.skip();
        run.rebuild();
    }),
    ("skip and kill", |run| {
        run.skip();
        run.kill();
    }),
    ("erase", |run| drop(run.erase())),
    ("purge", |run| run.purge(|_| ())),
    ("purge and kill", |run| run.purge(Run::kill)),
    ("edit and kill", |run| {
        run.edit();
        run.kill();
    }),
    ("join", Run::join),
    ("edit and restore", |run| {
        run.edit();
        run.restore();
    }),
    ("import", Run::import),
];

/// Additional operations for runs with PostgreSQL.
pub(super) const POSTGRES_OPERATIONS: [Operation; 2] = [
    ("kill a holder", |run| {
        let holder = run.any_holder();
        run.write();
        run.kill_node(holder);
    }),
    ("rebuild and restart PostgreSQL", |run| {
        run.any_holder();
        run.rebuild();
        run.write();
        run.server.iter().for_each(Postgres::down);
        run.write();
        run.server.iter().for_each(Postgres::up);
    }),
];

const PARTITIONS: usize = 8;
const BILLS: usize = 24;
const WRITES: usize = 20;
/// The number of `Pad` commands, of 64 events each. Beyond 1,024 events, a snapshot from another code version is used
/// until it is verified.
const PADS: usize = 17;
const ENGINE_KILLS: usize = 10;
const ENGINE_KILL_INTERVAL: Duration = Duration::from_millis(30);

pub(super) struct Run {
    pub(super) random: StdRng,
    pub(super) cluster: Cluster,
    pub(super) skips: Skips,
    pub(super) has_unpurged: bool,
    pub(super) erased: BTreeSet<String>,
    pub(super) reader: Option<Reader>,
    /// What the current operation has read itself.
    pub(super) answers: Vec<Answer>,
    /// The operations so far.
    pub(super) done: Vec<String>,
    pub(super) rules: Rules,
    /// The upcast amount that an import has stored permanently for the old-version charges.
    pub(super) imported_amount: Option<i64>,
    /// Each activation's module, version and rules.
    activations: Vec<(&'static str, Value, Rules)>,
    verify_sample: u64,
    /// A small buffer makes even short rebuilds use a bulk load.
    rebuild_buffer_bytes: u64,
    /// A small cache holds only a few of the padded states.
    fold_cache_bytes: u64,
    directory: PathBuf,
    server: Option<Postgres>,
    /// The databases of the default store and of `reports`; `None` for SQLite.
    databases: [Option<String>; 2],
    /// Bill `n` is in the partition `n % PARTITIONS`. An erased one is replaced.
    bills: Vec<String>,
}

impl Run {
    /// `change` applies to the first three nodes.
    pub(super) fn start(
        seed: u64,
        directory: &Path,
        server: Option<Postgres>,
        change: impl Fn(NodeSetup) -> NodeSetup,
    ) -> Self {
        let mut run = Self {
            random: StdRng::seed_from_u64(seed),
            cluster: Cluster::new(directory),
            skips: Skips::new(),
            has_unpurged: false,
            erased: BTreeSet::new(),
            reader: None,
            answers: Vec::new(),
            done: Vec::new(),
            rules: Rules::FIRST,
            imported_amount: None,
            activations: Vec::new(),
            rebuild_buffer_bytes: if seed % 5 < 3 { 8192 } else { 256 << 20 },
            fold_cache_bytes: if seed % 4 < 2 { 150_000 } else { 64 << 20 },
            verify_sample: if seed.is_multiple_of(3) { 1000 } else { 0 },
            directory: directory.to_owned(),
            databases: [server.as_ref().filter(|_| seed % 4 == 2), server.as_ref()]
                .map(|it| it.map(Postgres::database)),
            server,
            bills: (0..BILLS)
                .map(|n| format!("p{}!b{n}", n % PARTITIONS))
                .collect(),
        };
        run.cluster.set_up(run.settings());
        run.cluster.set_up(change);
        run.cluster.start_all();
        deploy(&run.cluster, "bills", "");
        for bill in &run.bills {
            run.cluster.store_at(1, &charge(bill, "ada", 1));
        }
        for module in MODULES {
            run.deploy(module);
        }
        for _ in 0..PADS {
            let pad = Request::command("bill", run.long_bill(), "Pad", "{}");
            run.cluster.store_at(1, &pad.key(&new_key()));
        }
        run.cluster.store_at(1, &charge(run.long_bill(), "ada", 1));
        run
    }

    /// The bill with the long stream, which is never erased.
    pub(super) fn long_bill(&self) -> &str {
        &self.bills[0]
    }

    /// The rules of each activation, oldest first. After an import, no upcaster changes an amount.
    pub(super) fn codes(&self) -> Vec<Rules> {
        let effective = |rules: Rules| Rules {
            upcaster: self.imported_amount.unwrap_or(rules.upcaster),
            ..rules
        };
        self.activations.iter().map(|it| effective(it.2)).collect()
    }

    pub(super) fn backup(&self) -> String {
        file_url(&self.directory.join("backup"))
    }

    pub(super) fn settings(&self) -> impl Fn(NodeSetup) -> NodeSetup + use<> {
        let [store, reports] = self.databases.each_ref().map(|database| {
            match self.server.as_ref().zip(database.as_ref()) {
                Some((server, database)) => server.url(database),
                None => "sqlite".to_owned(),
            }
        });
        let backup = self.backup();
        let verify_sample = self.verify_sample;
        let rebuild_buffer_bytes = self.rebuild_buffer_bytes;
        let fold_cache_bytes = self.fold_cache_bytes;
        move |setup| {
            // A restarted node gets shards back, so that the next kill meets a leader too.
            load::patient(setup)
                .balancing()
                .set("MODULES__VERIFY_SAMPLE", verify_sample)
                .set("ACTORS__SNAPSHOT_EVERY_EVENTS", 16)
                .set("ACTORS__FOLD_CACHE_BYTES", fold_cache_bytes)
                .set("PROJECTIONS__STORE", &store)
                .set("PROJECTIONS__REBUILD_BUFFER_BYTES", rebuild_buffer_bytes)
                .with_config(&format!("[stores.reports]\nurl = \"{reports}\"\n"))
                .set("BACKUP__URL", &backup)
                .set("BACKUP__INTERVAL_S", 1)
                // A purge waits until moved replicas are deleted.
                .set("JOURNAL__KEEP_MOVED_REPLICAS_S", 1)
        }
    }

    /// The running nodes.
    pub(super) fn nodes(&self) -> Vec<u64> {
        let running = (1..)
            .zip(&self.cluster.nodes)
            .filter(|(_, it)| it.is_some());
        running.map(|(id, _)| id).collect()
    }

    fn any_node(&mut self) -> u64 {
        *self.nodes().choose(&mut self.random).expect("a node runs")
    }

    pub(super) fn http(&self) -> Client {
        Client::new(self.cluster.address(1))
    }

    pub(super) fn export(&self) -> String {
        Ran::asking(self.cluster.address(1), &["export"]).ok()
    }

    /// Sends random commands and transactions.
    pub(super) fn write(&mut self) {
        for _ in 0..WRITES {
            let (node, at) = (self.any_node(), self.random.random_range(0..BILLS));
            let person = *["ada", "bob", "eve"]
                .choose(&mut self.random)
                .expect("a person");
            let amount = match self.random.random_ratio(1, 25) {
                true => UNLUCKY,
                false => self.random.random_range(-3..=3),
            };
            let item = |at: usize, amount| {
                let body = json!({"person": person, "amount": amount});
                json!({"aggregate_type": "bill", "aggregate_id": self.bills[at % BILLS], "command": "Charge", "body": body})
            };
            let request = match self.random.random_ratio(1, 3) {
                true => {
                    let body =
                        json!({"commands": [item(at, amount), item(at + PARTITIONS, -amount)]});
                    Request::post("/v1/transactions", body.to_string()).key(&new_key())
                }
                false => charge(&self.bills[at], person, amount),
            };
            self.cluster.store_at(node, &request);
        }
    }

    /// Edits `bills`, and half of the time `owned` too. Does not wait for checks or rebuilds.
    pub(super) fn edit(&mut self) {
        for module in &MODULES[..self.random.random_range(1..=2)] {
            self.rules.edit(module, &mut self.random);
            self.deploy(module);
        }
    }

    /// Pausing blocks the rebuild, so each node must answer with outdated rows. After resuming, both the old and the
    /// new view build have events to apply.
    fn edit_while_paused(&mut self) {
        let (module, view, factor) = match self.random.random_ratio(1, 2) {
            true => ("bills", "bill_totals", &mut self.rules.totals_handler),
            false => ("owned", "bill_lines", &mut self.rules.lines_handler),
        };
        *factor = *factor % 5 + 1;
        let action = |name: &str| Request::new("POST", &format!("/v1/projections/{view}/{name}"));
        self.pause(&[view]);
        self.deploy(module);
        self.write();
        let read = Request::get(&reader::target(view));
        for node in self.nodes() {
            let (mut page, asked) = (Value::Null, Timestamp::now());
            let is_outdated = wait::poll(SOON, || {
                page = self.cluster.send(node, &read).json();
                (page["lag"]["outdated"] == true).then_some(())
            });
            assert!(
                is_outdated.is_some(),
                "{}\nnode {node} after {:?}: {page}",
                self.cluster.logs(),
                self.done
            );
            self.answers.push(Answer {
                view,
                node,
                page,
                asked,
                heard: None,
            });
        }
        // The old view build usually reaches these positions first.
        let after = views::present(&mut self.http()).join(",");
        let read = Request::get(&format!("{}&after={after}&wait=9s", reader::target(view)));
        for node in self.nodes() {
            self.cluster.store_at(node, &action("resume"));
            let answer = Answer::read(self, view, node, &read);
            self.answers.push(answer);
        }
    }

    fn deploy(&mut self, module: &'static str) {
        let source = self.rules.source(module);
        self.activate(module, |query| {
            put_source(&format!("{module}{query}"), source.clone())
        });
    }

    /// Takes each module back to a random earlier activation.
    fn roll_back(&mut self) {
        for module in MODULES {
            let mut earlier = self.activations.clone();
            earlier.retain(|it| it.0 == module);
            earlier.pop();
            if let Some((_, version, rules)) = earlier.choose(&mut self.random) {
                self.rules.revert(module, *rules);
                let body = json!({"version": version}).to_string();
                self.activate(module, |query| {
                    Request::post(&format!("/v1/modules/{module}/activate{query}"), &*body)
                });
            }
        }
    }

    /// Adds `refold` to the request's query only if a refusal asks for it.
    fn activate(&mut self, module: &'static str, request: impl Fn(&str) -> Request) {
        let (node, mut query) = (self.any_node(), "");
        let mut answer = self.cluster.send(node, &request(query));
        if answer.status == 409 && answer.text().contains("--refold") {
            query = "?refold=true";
            answer = self.cluster.send(node, &request(query));
        }
        let (done, text) = (&self.done, answer.text());
        assert!(matches!(answer.status, 200 | 201), "after {done:?}: {text}");
        let version = answer.json()["version"].take();
        self.done.push(format!(
            "{module} {version}{query} at {node}: {:?}",
            self.rules
        ));
        self.activations.push((module, version, self.rules));
    }

    /// Kills the engines of all nodes again and again, during an operation and during the writes after it.
    fn kill_engines_during(&mut self, operation: fn(&mut Self)) {
        let nodes = self.cluster.nodes.iter().flatten();
        let processes: Vec<u32> = nodes.map(|it| it.process()).collect();
        for step in [operation, Self::write] {
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    for _ in 0..ENGINE_KILLS {
                        for node in &processes {
                            engines::kill(*node);
                        }
                        wait::let_pass(ENGINE_KILL_INTERVAL);
                    }
                });
                step(self);
            });
        }
    }

    /// Does not wait for the rebuilds.
    fn rebuild(&mut self) {
        for view in &VIEWS {
            let node = self.any_node();
            let rebuild = Request::new("POST", &format!("/v1/projections/{}/rebuild", view.name));
            let answer = self.cluster.send_once(node, &rebuild);
            assert!(
                matches!(answer.status, 200 | 409 | 503),
                "{}",
                answer.text()
            );
        }
    }

    /// Sends a charge that fails, then skips one of that bill's dead letters in each affected view.
    pub(super) fn skip(&mut self) {
        let bill = self.bills.choose(&mut self.random).expect("a bill").clone();
        self.cluster.store_at(1, &charge(&bill, "ada", UNLUCKY));
        self.cluster.store_at(1, &charge(&bill, "ada", 100));
        for view in VIEWS.iter().filter(|it| it.fails) {
            let (node, target) = (
                self.any_node(),
                format!("/v1/projections/{}/dead-letters", view.name),
            );
            rows(&self.cluster, node, view.name);
            let letter = || -> Option<Value> {
                let mut list = self.cluster.store_at(node, &Request::get(&target)).json();
                let mut letters = list["dead_letters"].as_array_mut()?.drain(..);
                letters.find(|it| it["aggregate_id"] == bill)
            };
            let sequence = letter().expect("a dead letter")["sequence_number"].take();
            // A rebuild gives the letter another id, and an attempt without an answer may have taken effect.
            wait::until("a dead letter is skipped", SOON, || {
                let Some(letter) = letter().filter(|it| it["sequence_number"] == sequence) else {
                    return Some(());
                };
                let skip = Request::new("POST", &format!("{target}/{}/skip", letter["id"]));
                let answer = self.cluster.send_once(node, &skip);
                assert!(
                    matches!(answer.status, 200 | 404 | 503 | 504),
                    "{}",
                    answer.text()
                );
                (answer.status == 200).then_some(())
            });
            self.skips.insert((
                view.name,
                bill.clone(),
                sequence.as_u64().expect("a number"),
            ));
        }
    }

    pub(super) fn erase(&mut self) -> String {
        let at = self.random.random_range(1..BILLS);
        let aggregate = format!("bill/{}", self.bills[at]);
        self.cluster.store_at(1, &erase_request(&aggregate));
        self.erased.insert(self.bills[at].clone());
        self.bills[at].push('x');
        self.cluster.store_at(1, &charge(&self.bills[at], "ada", 1));
        self.has_unpurged = true;
        aggregate
    }

    fn purge(&mut self, meanwhile: fn(&mut Self)) {
        let aggregate = self.erase();
        erase_and_start_purge(&mut self.http(), &[&aggregate]);
        meanwhile(self);
        wait_for_only(&mut self.http(), &[&aggregate], &[]);
        self.has_unpurged = false;
    }

    pub(super) fn kill(&mut self) {
        let node = self.any_node();
        self.kill_node(node);
    }

    /// Waits until all nodes share the filling of `bill_lines`, and picks one.
    fn any_holder(&mut self) -> u64 {
        let holders = wait_for_holders(&self.cluster, "bill_lines", &self.nodes());
        *holders.choose(&mut self.random).expect("a shard")
    }

    fn kill_node(&mut self, node: u64) {
        self.cluster.kill(node);
        self.write();
        self.cluster.start(node);
        self.cluster.wait_ready(node);
    }

    fn join(&mut self) {
        let settings = self.settings();
        join(&mut self.cluster, &self.directory, settings);
    }

    fn restore(&mut self) {
        point(&mut self.http(), &new_key());
        let backup = self.backup();
        let timelines = fs::read_dir(self.directory.join("backup")).expect("a backup");
        let timelines: Vec<_> = timelines
            .flatten()
            .map(|it| it.path())
            .filter(|it| it.is_dir())
            .collect();
        self.refound(|setup| restore(setup, &backup, &[]));
        // A purge waits until old timelines are deleted.
        for timeline in timelines {
            fs::remove_dir_all(timeline).expect("the old timeline is deleted");
        }
        self.cluster
            .store_at(1, &Request::new("POST", "/v1/effects/resume"));
    }

    fn import(&mut self) {
        let file = self.directory.join("export.ndjson");
        fs::write(&file, self.export()).expect("the export is written");
        let [bills, owned] = MODULES.map(|module| {
            let path = self.directory.join(format!("{module}.js"));
            fs::write(&path, self.rules.source(module)).expect("the module is written");
            path
        });
        let paths = [file, bills, owned].map(|it| it.display().to_string());
        let arguments = [
            "import", &paths[0], "--module", &paths[1], "--module", &paths[2],
        ];
        let backup = self.directory.join("backup");
        self.refound(|setup| {
            fs::remove_dir_all(&backup).expect("the backup is deleted");
            Ran::of(setup.subcommand(&arguments))
        });
        self.imported_amount.get_or_insert(self.rules.upcaster);
        self.activations = MODULES.map(|module| (module, json!(1), self.rules)).into();
        // An export has neither skips nor erased aggregates.
        self.skips.clear();
        self.has_unpurged = false;
    }

    /// Deletes all data directories, fills the first again, and grows that node to three.
    fn refound(&mut self, fill: impl FnOnce(&NodeSetup) -> Ran) {
        // The reader's positions and answers belong to the history that ends here.
        self.reader = None;
        self.cluster.refound(|setup| {
            // A database belongs to one timeline.
            if let Some(server) = &self.server {
                for database in self.databases.iter().flatten() {
                    server.sql(database, "DROP SCHEMA phalanx CASCADE");
                }
            }
            fill(setup).ok();
        });
    }
}
