//! What one seed does: rounds of random commands, each with erasures, one operation on the cluster, and a purge.

use std::fs;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use harness::backup::{Ran, point, restore, resume_effects};
use harness::erasure::{erase_and_start_purge, wait_for_only};
use harness::node::NodeSetup;
use harness::standby::Site;
use harness::{measured, temp_dir, wait};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use super::feed::Feed;
use super::files::Search;
use super::model::{Kind, Person, Role, Value};
use super::people::{Channel, People};

const ROUNDS: usize = 3;
const COMMANDS_PER_ROUND: usize = 24;
const VALUES_PER_KIND: usize = 4;
const KINDS: [Kind; 3] = [Kind::Email, Kind::Handle, Kind::Address];
/// An erased aggregate is replaced by a new one of its role.
const POPULATION: [(Role, usize); 3] = [(Role::User, 7), (Role::Keeper, 1), (Role::Customer, 4)];

/// What happens to the cluster before a purge. A seed draws [`ROUNDS`] of these.
#[derive(Debug, Clone, Copy)]
enum Operation {
    Kill,
    Join,
    StartStandby,
    Restore,
    RestoreIntoOtherShards,
}

pub(super) struct Run {
    seed: u64,
    random: StdRng,
    people: People,
    /// The aggregates that commands are drawn for.
    live: Vec<Person>,
    /// A user with values of its own, who is never erased. Each search must find its traces.
    control: Person,
    /// How many hashes, and how many links, had to be gone.
    searched: [usize; 2],
    shards: u64,
    site: Site,
    /// With its number of shards.
    standby: Option<(Site, u64)>,
}

fn settings(setup: NodeSetup) -> NodeSetup {
    setup
        .set("ACTORS__SNAPSHOT_EVERY_EVENTS", 2)
        // A purge waits until moved replicas are deleted.
        .set("JOURNAL__KEEP_MOVED_REPLICAS_S", 1)
}

fn data_dirs(site: &Site) -> Vec<PathBuf> {
    let setups = site.cluster.setups.iter();
    setups.map(|setup| setup.data_dir.clone()).collect()
}

impl Run {
    pub(super) fn start(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let shards = random.random_range(2..=4_u64);
        let site = Site::new(3, shards).with(settings).serving();
        let mut people = People::new(site.cluster.anywhere());
        people.steps.push(format!("start with {shards} shards"));
        let control = people.create(Role::User);
        for kind in [Kind::Email, Kind::Handle] {
            people.take(control, Value(kind, VALUES_PER_KIND));
        }
        let mut live = Vec::new();
        for (role, count) in POPULATION {
            live.extend((0..count).map(|_| people.create(role)));
        }
        Self {
            seed,
            random,
            people,
            live,
            control,
            searched: [0; 2],
            shards,
            site,
            standby: None,
        }
    }

    pub(super) fn run(mut self) {
        let mut operations = [
            Operation::Kill,
            Operation::Join,
            Operation::StartStandby,
            Operation::Restore,
            Operation::RestoreIntoOtherShards,
        ];
        operations.shuffle(&mut self.random);
        for operation in &operations[..ROUNDS] {
            self.round(*operation);
        }
        self.promote_standby();
        let [hashes, links] = self.searched;
        measured(
            &format!("what the purges of seed {} had to remove", self.seed),
            format!("{hashes} hashes, and {links} links to hashes that stay"),
        );
        assert!(hashes > 0 && links > 0, "the searches were too easy");
    }

    fn note(&mut self, step: impl Into<String>) {
        self.people.steps.push(step.into());
    }

    fn round(&mut self, operation: Operation) {
        for _ in 0..COMMANDS_PER_ROUND {
            self.any_command();
        }
        let mut earlier = None;
        if self.random.random_ratio(1, 2) {
            self.operate(operation);
            // Stream ids and a point from before the erasures.
            earlier = Some((self.read_feed(), self.point()));
        }
        // Nobody asks for the first value again before the purge has ended, and the second is contested during it.
        let mut values = [Kind::Email, self.any_kind()].map(|kind| self.any_value(kind));
        if values[0] == values[1] {
            values[1] = self.any_value(Kind::Handle);
        }
        let claimed = *[Kind::Handle, Kind::Address]
            .choose(&mut self.random)
            .expect("a kind");
        let claimed = self.any_value(claimed);
        self.erase_users_of(&[values[0], values[1], claimed]);
        let (feed, point) = earlier.unwrap_or_else(|| {
            self.operate(operation);
            (self.read_feed(), self.point())
        });

        self.purge(values[1]);
        let percent = self.random.random_range(0..100_usize);
        feed.check(self.site.address(), &self.people.model.erased, percent);
        self.check_backup(&point);
    }

    fn any_kind(&mut self) -> Kind {
        *KINDS.choose(&mut self.random).expect("a kind")
    }

    fn any_value(&mut self, kind: Kind) -> Value {
        Value(kind, self.random.random_range(0..VALUES_PER_KIND))
    }

    /// A live aggregate that can take values of this kind.
    fn any_person(&mut self, kind: Kind) -> Person {
        let mut able = self.live.clone();
        able.retain(|it| it.can_take(kind));
        *able.choose(&mut self.random).expect("a person")
    }

    /// A user, who is now and then an erased one.
    fn any_target(&mut self) -> Person {
        let erased = self.people.model.erased.iter().copied();
        let erased: Vec<Person> = erased.filter(|it| !it.is_customer()).collect();
        match erased.choose(&mut self.random) {
            Some(user) if self.random.random_ratio(1, 5) => *user,
            _ => self.any_person(Kind::Email),
        }
    }

    fn any_command(&mut self) {
        let (user, email) = (self.any_person(Kind::Email), self.any_value(Kind::Email));
        let target = self.any_target();
        let held = self.people.model.values_of(user);
        let held = held.choose(&mut self.random).copied();
        match (self.random.random_range(0..12_u32), held) {
            (0..=2, Some(value)) => self.people.give_up(user, value),
            (3, _) if user != target => self.people.tell(user, target, email),
            (4, _) => (self.people).take_under_lasting_key(Channel::Batch, target, email),
            (5, _) => (self.people).take_under_lasting_key(Channel::Inbox, target, email),
            _ => {
                let kind = self.any_kind();
                let (person, value) = (self.any_person(kind), self.any_value(kind));
                self.people.take(person, value);
            }
        }
    }

    /// Lets somebody ask for each value, and then erases everybody who ever has.
    fn erase_users_of(&mut self, values: &[Value]) {
        for value in values {
            let person = self.any_person(value.0);
            self.people.take(person, *value);
        }
        for person in std::mem::take(&mut self.live) {
            let users = &self.people.model.users;
            if values.iter().any(|it| users[it].contains(&person)) {
                self.people.erase(person);
                self.live.push(self.people.create(person.0));
            } else {
                self.live.push(person);
            }
        }
    }

    /// New aggregates ask for every value, which shows whether each is free or held. They are then erased.
    fn probe_values(&mut self) {
        for role in [Role::User, Role::Customer] {
            let probe = self.people.create(role);
            for kind in KINDS.into_iter().filter(|it| probe.can_take(*it)) {
                for number in 0..VALUES_PER_KIND {
                    self.people.take(probe, Value(kind, number));
                }
            }
            self.people.erase(probe);
        }
    }

    fn operate(&mut self, operation: Operation) {
        self.note(format!("{operation:?}"));
        match operation {
            Operation::Kill => self.kill_during(|run| {
                for _ in 0..6 {
                    run.any_command();
                }
            }),
            Operation::Join => self.join(),
            Operation::StartStandby => {
                let shards = self.shards * self.random.random_range(1..=2_u64);
                let standby = Site::new(1, shards).with(settings).standby_of(&self.site);
                self.standby = Some((standby.following(), shards));
            }
            Operation::Restore => self.restore(self.shards),
            Operation::RestoreIntoOtherShards => {
                let others: Vec<u64> = (1..=5).filter(|it| *it != self.shards).collect();
                let shards = *others.choose(&mut self.random).expect("a count");
                self.restore(shards);
            }
        }
    }

    /// A random moment within half a second, at any order of magnitude.
    fn any_delay(&mut self) -> Duration {
        Duration::from_millis(1_u64 << self.random.random_range(0..10_u32))
    }

    /// Kills a node at a random moment during or soon after `work`, and then starts it again.
    fn kill_during(&mut self, work: impl FnOnce(&mut Self)) {
        let at = self.random.random_range(0..self.site.cluster.nodes.len());
        let (node, delay) = (at as u64 + 1, self.any_delay());
        self.note(format!("kill node {node} in {delay:?}"));
        let mut victim = self.site.cluster.nodes[at].take().expect("the node runs");
        thread::scope(|scope| {
            scope.spawn(move || {
                wait::let_pass(delay);
                victim.kill();
            });
            work(self);
        });
        self.site.cluster.start(node);
        self.site.cluster.wait_ready(node);
    }

    fn join(&mut self) {
        let (shards, backup) = (self.shards, self.site.store_url());
        let node = self.site.start_newcomer(|setup| {
            settings(setup)
                .set("CLUSTER__SHARDS", shards)
                .set("BACKUP__URL", &backup)
                .set("BACKUP__INTERVAL_S", 1)
        });
        self.site.cluster.admit_and_rebalance(node);
        self.people.http = self.site.cluster.anywhere();
    }

    /// Replaces the cluster by a restore of its newest state. Its standby is given up.
    fn restore(&mut self, shards: u64) {
        self.note(format!("restore into {shards} shards"));
        if self.standby.take().is_some() {
            self.site.cli(&["standby", "forget", "standby"]).ok();
        }
        self.point();
        let (store, url, count) = (self.site.store(), self.site.store_url(), shards.to_string());
        let arguments = match shards == self.shards {
            true => vec![],
            false => vec!["--shards", count.as_str()],
        };
        self.shards = shards;
        let cluster = &mut self.site.cluster;
        cluster.set_up(|setup| setup.set("CLUSTER__SHARDS", shards));
        let entries = fs::read_dir(store).expect("a backup").flatten();
        let timelines: Vec<PathBuf> = (entries.map(|it| it.path()))
            .filter(|it| it.is_dir())
            .collect();
        cluster.refound(|setup| {
            restore(setup, &url, &arguments).ok();
        });
        // A purge waits until old timelines are deleted.
        for timeline in timelines {
            fs::remove_dir_all(timeline).expect("the old timeline is deleted");
        }
        self.people.http = cluster.anywhere();
        resume_effects(&mut self.people.http);
        self.people.check_answers();
        self.probe_values();
    }

    /// Switches to the standby, if there is one, and purges there.
    fn promote_standby(&mut self) {
        let Some((standby, shards)) = self.standby.take() else {
            return;
        };
        self.note("promote the standby");
        standby.take_over_from(&self.site);
        let _source = std::mem::replace(&mut self.site, standby);
        self.shards = shards;
        self.people.http = self.site.cluster.anywhere();
        self.people.check_answers();
        self.probe_values();
        let point = self.point();
        let contested = self.any_value(Kind::Email);
        self.purge(contested);
        self.check_backup(&point);
    }

    /// Purges all erased aggregates while two new ones sign up for `contested`, and searches the files.
    fn purge(&mut self, contested: Value) {
        let role = match contested.0 {
            Kind::Address => Role::Customer,
            Kind::Email | Kind::Handle => Role::User,
        };
        let rivals = [role; 2].map(|role| self.people.create(role));
        self.live.extend(rivals);
        let delay = self.any_delay();
        let sign_up = move |run: &mut Self| {
            wait::let_pass(delay);
            for rival in rivals {
                run.people.take(rival, contested);
            }
        };

        self.note(format!("purge, with sign-ups after {delay:?}"));
        erase_and_start_purge(&mut self.people.http, &[]);
        if let Some((standby, _)) = &mut self.standby
            && self.random.random_ratio(1, 3)
        {
            self.people.steps.push("kill the standby".to_owned());
            standby.restart();
        }
        if self.site.cluster.nodes.len() >= 3 && self.random.random_ratio(1, 3) {
            self.kill_during(sign_up);
        } else {
            sign_up(self);
        }
        let erased = self.people.model.erased.iter();
        let erased: Vec<String> = erased.map(|it| it.aggregate()).collect();
        let erased: Vec<&str> = erased.iter().map(String::as_str).collect();
        wait_for_only(&mut self.people.http, &erased, &[]);

        self.search_files();
        // The purge must not have dropped the claim that the first rival made meanwhile.
        self.people.take(rivals[1], contested);
        self.people.check_answers();
    }

    fn search_files(&mut self) {
        self.note("search the files");
        let search = Search::new(&self.people.model, self.control);
        search.check(&data_dirs(&self.site));
        search.check(&[self.site.store()]);
        if let Some((standby, _)) = &self.standby {
            let mut directories = data_dirs(standby);
            directories.push(standby.store());
            search.check(&directories);
        }
        for (total, count) in self.searched.iter_mut().zip(search.counts()) {
            *total += count;
        }
    }

    fn read_feed(&self) -> Feed {
        Feed::read(self.site.address(), self.shards, None)
    }

    /// Makes a backup point, and returns its name.
    fn point(&mut self) -> String {
        let name = format!("point-{}", self.people.next_number());
        point(&mut self.people.http, &name);
        name
    }

    /// Verifies the backup, and restores a point from before the purge into a scratch directory.
    fn check_backup(&mut self, earlier_point: &str) {
        self.note(format!("verify the backup, and restore {earlier_point}"));
        self.point();
        Ran::of(self.site.cluster.setups[0].subcommand(&["backup", "verify"])).ok();
        let directory = temp_dir();
        let setup = NodeSetup::new(directory.path()).set("CLUSTER__SHARDS", self.shards);
        let ran = restore(&setup, &self.site.store_url(), &["--point", earlier_point]);
        // The code is 3 if aggregates were erased after the point.
        assert!(matches!(ran.code, Some(0 | 3)), "{ran:?}");
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if thread::panicking() {
            let steps = self.people.steps.join("\n");
            eprintln!("--- seed {} has failed after:\n{steps}", self.seed);
        }
    }
}
