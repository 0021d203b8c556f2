//! The two clusters of the operator's model, what they have acknowledged, and the checks.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use harness::backup::{Ran, point, restore};
use harness::cluster::SOON;
use harness::http::Request;
use harness::standby::{Site, is_ready, promote, seal_request};
use harness::store::TestStore;
use harness::{client, inbox, tools, wait};

const SHARDS: u64 = 2;
const LATENCY: Duration = Duration::from_millis(40);
/// Allows for the rounding of times, and for a cluster clock that is not the test's.
const LAG_TOLERANCE: Duration = Duration::from_millis(100);
const OBJECTIONS: [&str; 3] = ["unregistered", "diverged", "source-restored"];

/// Unless its name says otherwise, an action is done to the source. One that is impossible at the moment does nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Kill,
    /// Also restarts a node that runs.
    Start,
    KillStandby,
    StartStandby,
    /// Makes a backup point.
    BackUp,
    /// Puts data and backup back from a snapshot of their disk.
    RollBack,
    /// Puts only the data back, is refused because it no longer fits the backup, and undoes that.
    RollBackData,
    /// Restores the backup to before a command.
    Restore,
    /// Deletes data and backup, and founds a new cluster in their place.
    Refound,
    DeleteBackup,
    /// Restarts with a new, empty `backup.url`.
    ChangeUrl,
    Forget,
    Seal,
    Unseal,
    /// `promote --source`.
    Switch,
    /// `promote --source-lost`.
    TakeOver,
    /// The same, waiving the objections.
    TakeOverAnyway,
    /// `promote --drill`.
    Drill,
}

/// An acknowledged deposit. Its amount is unique, and chooses its account.
#[derive(Debug, Clone, Copy)]
struct Deposit {
    amount: i64,
    acknowledged: Instant,
}

/// What the operator's actions have excused.
#[derive(Debug, Default)]
struct Excuses {
    /// A promotion may be refused.
    refusal: bool,
    /// The source and the standby no longer share a backup, so neither can learn of the other.
    separation: bool,
    /// Both clusters may serve.
    two_serve: bool,
    /// The standby may have copied a seal.
    seal: bool,
}

pub(super) struct World {
    seed: u64,
    source: Site,
    standby: Site,
    store: TestStore,
    /// The source's history.
    history: Vec<Deposit>,
    /// The histories that the operator has abandoned.
    abandoned: Vec<Vec<Deposit>>,
    /// How many deposits of `history` are known to be in the backup that the standby follows.
    backed_up: usize,
    /// Makes amounts and names unique.
    counter: i64,
    source_serves: bool,
    is_promoted: bool,
    is_drill: bool,
    /// Whether the source has had its chance to learn of the promotion.
    knows_successor: bool,
    excuses: Excuses,
}

fn account(amount: i64) -> String {
    client::id_among(SHARDS, amount.unsigned_abs() % SHARDS, "account", "a")
}

fn amounts(history: &[Deposit], id: &str) -> Vec<i64> {
    let amounts = history.iter().map(|it| it.amount);
    amounts.filter(|it| account(*it) == id).collect()
}

fn runs(site: &Site) -> bool {
    site.cluster.nodes[0].is_some()
}

fn deposit(amount: i64) -> Request {
    client::deposit(&account(amount), amount).key(&format!("d-{amount}"))
}

/// Sends a deposit from the moment that the node listens, until it is acknowledged or refused for good.
fn acknowledges(site: &Site, request: &Request) -> bool {
    let mut http = site.http();
    wait::until_closely("a deposit is decided", SOON, || {
        let response = http.try_send(request).ok()?;
        match response.status {
            200 | 201 => Some(true),
            _ => ["sealed", "standby"]
                .contains(&response.code().as_str())
                .then_some(false),
        }
    })
}

/// The store may be writing into the directory meanwhile.
fn delete(directory: &Path) {
    wait::until("a directory is deleted", SOON, || {
        (fs::remove_dir_all(directory).is_ok() || !directory.exists()).then_some(())
    });
}

impl World {
    pub(super) fn start(seed: u64) -> Self {
        let source = Site::new(1, SHARDS);
        let store = TestStore::serve(&source.store());
        let interval_s: u64 = if seed % 5 == 4 { 3600 } else { 1 };
        let source = source
            .with(|setup| setup.set("BACKUP__INTERVAL_S", interval_s))
            .with(|setup| store.reached_by(setup).set("BACKUP__URL", store.url()))
            .serving();
        let standby = Site::new(1, SHARDS * (1 + seed % 2)).standby_of(&source);
        let standby = standby.with(|setup| store.followed_by(setup));
        let mut world = Self {
            seed,
            source,
            standby,
            store,
            history: Vec::new(),
            abandoned: Vec::new(),
            backed_up: 0,
            counter: 0,
            source_serves: true,
            is_promoted: false,
            is_drill: false,
            knows_successor: false,
            excuses: Excuses::default(),
        };
        world.open_accounts();
        world.back_up();
        world.standby.restart();
        world.standby.status_when(is_ready);
        world.store.set_latency(LATENCY);
        world.check();
        world
    }

    pub(super) fn is_promoted(&self) -> bool {
        self.is_promoted
    }

    pub(super) fn act(&mut self, action: Action) {
        eprintln!("{} seed {}: {action:?}", jiff::Timestamp::now(), self.seed);
        let (has_backup, served) = (self.has_backup(), self.source_serves);
        match action {
            Action::Kill => self.source.kill(),
            Action::Start => self.source.restart(),
            Action::KillStandby => self.standby.kill(),
            Action::StartStandby => self.standby.restart(),
            Action::BackUp if has_backup => self.back_up(),
            Action::RollBack if has_backup => {
                self.roll_back(&[self.data_dir(), self.source.store()])
            }
            Action::RollBackData if has_backup => self.try_older_data(),
            Action::Restore if has_backup && !self.excuses.refusal => self.restore(),
            Action::Refound if !self.excuses.separation => self.refound(),
            Action::DeleteBackup => self.delete_backup(),
            Action::ChangeUrl => self.change_url(),
            Action::Forget if runs(&self.source) => {
                self.source.cli(&["standby", "forget", "standby"]);
                self.excuses.refusal = true;
            }
            Action::Seal if has_backup && runs(&self.standby) => {
                self.source.send(&seal_request(self.standby.timeline()));
                self.excuses.seal = true;
            }
            Action::Unseal if runs(&self.source) => {
                self.source.status_when(|_| true);
                let ran = self.source.cli(&["cluster", "unseal"]);
                let may_refuse = self.is_promoted || self.excuses.refusal;
                assert!(ran.code == Some(0) || may_refuse, "{ran:?}");
            }
            Action::Switch if runs(&self.source) => self.switch(),
            Action::TakeOver => self.take_over(&[]),
            Action::TakeOverAnyway => self.take_over(&OBJECTIONS),
            Action::Drill => self.drill(),
            _ => return,
        }
        self.check();
        if self.is_drill && served && runs(&self.source) && action != Action::Seal {
            assert!(self.source_serves, "a drill has stopped its source");
        }
    }

    fn has_backup(&self) -> bool {
        self.source_serves && !self.excuses.separation
    }

    fn next(&mut self) -> i64 {
        self.counter += 1;
        self.counter
    }

    fn open_accounts(&self) {
        for amount in [0, 1] {
            self.source.ok(&client::open(&account(amount)));
        }
    }

    /// Offers the source a deposit for each shard.
    fn write(&mut self) {
        self.source_serves = false;
        for _ in 0..SHARDS {
            let amount = self.next();
            if runs(&self.source) && acknowledges(&self.source, &deposit(amount)) {
                self.source_serves = true;
                self.history.push(Deposit {
                    amount,
                    acknowledged: Instant::now(),
                });
            }
        }
    }

    /// Makes a point, and returns its name.
    fn point(&mut self) -> String {
        let name = format!("p-{}", self.next());
        point(&mut self.source.http(), &name);
        name
    }

    fn back_up(&mut self) {
        self.point();
        self.backed_up = self.history.len();
    }

    /// Writes commands that the operator will abandon, and lets a healthy standby copy them.
    fn write_and_abandon(&mut self) {
        let kept = self.history.len();
        self.write();
        self.back_up();
        if runs(&self.standby) && !self.excuses.refusal {
            self.standby.catch_up_with(&self.source);
        }
        self.source.kill();
        self.abandoned.push(self.history.clone());
        self.history.truncate(kept);
        (self.backed_up, self.excuses.refusal) = (0, true);
    }

    fn data_dir(&self) -> PathBuf {
        self.source.cluster.setups[0].data_dir.clone()
    }

    /// Runs `change` while no request reaches the store's directory.
    fn with_still_store(&mut self, change: impl FnOnce(&mut Self)) {
        let standby = self.standby.cluster.nodes[0].as_ref();
        standby.inspect(|it| it.freeze());
        wait::let_pass(LATENCY * 5);
        change(self);
        let standby = self.standby.cluster.nodes[0].as_ref();
        standby.inspect(|it| it.signal(rustix::process::Signal::CONT));
    }

    fn roll_back(&mut self, disk: &[PathBuf]) {
        let snapshot = |path: &Path| path.with_extension("snapshot");
        self.source.kill();
        self.with_still_store(|_| {
            for path in disk {
                tools::copy_directory(path, &snapshot(path));
            }
        });
        self.source.restart();
        self.write_and_abandon();
        self.with_still_store(|_| {
            for path in disk {
                delete(path);
                fs::rename(snapshot(path), path).expect("the snapshot is put back");
            }
        });
        self.source.restart();
    }

    fn try_older_data(&mut self) {
        let data = self.data_dir();
        let older = data.with_extension("older");
        self.source.kill();
        tools::copy_directory(&data, &older);
        self.source.restart();
        self.write();
        self.back_up();
        self.source.kill();
        let mut refused = self.source.cluster.setups[0]
            .clone()
            .data_in(&older)
            .spawn();
        assert!(refused.wait_ready(SOON).is_err());
        assert!(refused.log().contains("older than its backup"));
        delete(&older);
        self.source.restart();
    }

    fn restore(&mut self) {
        let name = self.point();
        self.write_and_abandon();
        delete(&self.data_dir());
        let setup = &self.source.cluster.setups[0];
        restore(setup, &self.store.url(), &["--point", &name]).ok();
        self.source.restart();
        self.point();
    }

    fn refound(&mut self) {
        self.source.kill();
        self.with_still_store(|world| {
            delete(&world.data_dir());
            delete(&world.source.store());
            world.source.restart();
            world.open_accounts();
        });
        self.abandoned.push(std::mem::take(&mut self.history));
        self.write();
        self.point();
        (self.backed_up, self.excuses.refusal) = (0, true);
    }

    fn delete_backup(&mut self) {
        let is_rewritten = self.has_backup();
        if is_rewritten {
            // A segment that arrived during the deletion would leave a hole, which no leader fills.
            self.point();
        }
        let deleted = self
            .source
            .directory()
            .join(format!("deleted-{}", self.counter));
        if self.source.store().exists() {
            fs::rename(self.source.store(), deleted).expect("the backup can be moved");
        }
        self.separate();
        if is_rewritten {
            self.source.cli(&["backup", "begin"]).ok();
            self.point();
            self.excuses.separation = false;
        }
    }

    fn change_url(&mut self) {
        let url = format!("{}/moved-{}", self.store.url(), self.next());
        (self.source.cluster).set_up(|setup| setup.set("BACKUP__URL", &url));
        self.source.restart();
        self.separate();
    }

    fn separate(&mut self) {
        self.backed_up = 0;
        (self.excuses.refusal, self.excuses.separation) = (true, true);
        self.excuses.two_serve |= self.is_promoted && !self.knows_successor;
    }

    /// Starts the standby if need be. A healthy one gets the time to become ready.
    fn prepare_standby(&mut self) {
        if !runs(&self.standby) {
            self.standby.restart();
        }
        (self.standby).status_when(|it| self.excuses.refusal || is_ready(it));
    }

    fn switch(&mut self) {
        self.prepare_standby();
        let ran = match self.excuses.refusal {
            true => {
                let source = format!("http://{}", self.source.address());
                let arguments = ["standby", "promote", "--source", &source, "--timeout", "5s"];
                self.standby.cli(&arguments)
            }
            false => promote(self.standby.address(), self.source.address()),
        };
        if self.has_promoted(&ran, self.excuses.refusal) {
            self.knows_successor = true;
            self.assert_holds(std::slice::from_ref(&self.history), self.history.len());
        }
    }

    fn take_over(&mut self, waived: &[&str]) {
        self.prepare_standby();
        let mut arguments = vec!["standby", "promote", "--source-lost", "--timeout", "90s"];
        // Only what was objected to is waived, as an operator would do it.
        let mut ran = self.standby.cli(&arguments);
        let objections = waived.iter().filter(|code| ran.err.contains(**code));
        let objections: Vec<&str> = objections.copied().collect();
        for code in &objections {
            arguments.extend(["--ignore", code]);
        }
        if ran.code == Some(1) && !objections.is_empty() {
            ran = self.standby.cli(&arguments);
        }
        let is_stuck = self.excuses.refusal && waived.is_empty();
        if !self.has_promoted(&ran, is_stuck || self.source_serves) {
            return;
        }
        self.knows_successor = runs(&self.source) && !self.source_serves;
        self.excuses.two_serve = self.excuses.separation || !objections.is_empty();
        let mut histories = vec![self.history.clone()];
        if self.excuses.two_serve {
            histories.extend(self.abandoned.clone());
            self.assert_holds(&histories, 0);
        } else {
            assert!(!self.source_serves, "it has replaced a live source");
            self.assert_holds(&histories, self.backed_up);
        }
    }

    fn drill(&mut self) {
        self.prepare_standby();
        let ran = self.standby.cli(&["standby", "promote", "--drill"]);
        let may_refuse = self.excuses.refusal || self.excuses.seal || ran.err.contains("is silent");
        if ran.code == Some(1) && !self.is_drill && may_refuse {
            return;
        }
        assert!(matches!(ran.code, Some(0 | 3)), "{ran:?}");
        if !self.is_drill {
            self.assert_holds(std::slice::from_ref(&self.history), self.backed_up);
        }
        (self.is_drill, self.excuses.refusal) = (true, true);
    }

    fn has_promoted(&mut self, ran: &Ran, may_refuse: bool) -> bool {
        self.is_promoted = matches!(ran.code, Some(0 | 3));
        assert!(!(self.is_promoted && self.is_drill), "{ran:?}");
        let is_refused = ran.code == Some(1) && (may_refuse || self.is_drill);
        assert!(self.is_promoted || is_refused, "{ran:?}");
        self.is_promoted
    }

    /// Asserts that the standby has a prefix of one of these histories, with at least its first `least` deposits.
    fn assert_holds(&self, histories: &[Vec<Deposit>], least: usize) {
        let held = [0, 1].map(|amount| {
            let id = account(amount);
            let held = inbox::amounts(&mut self.standby.http().in_drill(), &id);
            (id, held)
        });
        let fits = |history: &Vec<Deposit>| {
            held.iter().all(|(id, held)| {
                amounts(history, id).starts_with(held)
                    && held.starts_with(&amounts(&history[..least], id))
            })
        };
        let source: Vec<i64> = self.history.iter().map(|it| it.amount).collect();
        assert!(
            histories.iter().any(fits),
            "the standby holds {held:?}; the source has {source:?}, of which {least} must be held"
        );
    }

    fn check(&mut self) {
        self.write();
        if self.is_promoted {
            let amount = self.next();
            assert!(
                acknowledges(&self.standby, &deposit(amount)),
                "no successor serves"
            );
            assert!(
                !self.source_serves || self.excuses.two_serve,
                "both clusters acknowledge commands"
            );
            if runs(&self.source) && !self.excuses.two_serve && !self.knows_successor {
                self.source.status_when(|it| it["retired"] != false);
                self.knows_successor = true;
            }
        } else if runs(&self.standby) {
            let amount = self.next();
            assert!(
                !acknowledges(&self.standby, &deposit(amount)),
                "a standby serves"
            );
            match self.is_drill {
                true => self.check_drill(amount),
                false => self.check_lag(),
            }
        }
    }

    fn check_drill(&self, amount: i64) {
        let request = deposit(amount).header("Phalanx-Drill", "true");
        assert!(acknowledges(&self.standby, &request), "no drill serves");
        let ready = self.standby.http().send_once(&Request::get("/readyz"));
        assert_eq!(ready.status, 503);
        let own = format!("timeline-{}", self.standby.timeline());
        assert!(!self.standby.store().join(own).exists(), "a drill backs up");
    }

    fn check_lag(&self) {
        let asked = Instant::now();
        let Some(lag) = self.standby.status_when(|_| true)["lag_seconds"].as_f64() else {
            return;
        };
        for id in [0, 1].map(account) {
            let target = format!("{}/events?limit=1000", client::account_target(&id));
            let events = self.standby.http().send_once(&Request::get(&target));
            // A standby refuses reads around a switch.
            let events = events.json();
            let Some(events) = events.as_array() else {
                continue;
            };
            let is_held = |amount| events.iter().any(|it| it["data"]["amount_cents"] == amount);
            let mut deposits = self.history.iter().filter(|it| account(it.amount) == id);
            if let Some(lacking) = deposits.find(|it| !is_held(it.amount)) {
                let age = asked.saturating_duration_since(lacking.acknowledged + LAG_TOLERANCE);
                assert!(
                    lag >= age.as_secs_f64(),
                    "the standby reports a lag of {lag} s, and lacks a deposit from {age:?} ago"
                );
            }
        }
    }
}
