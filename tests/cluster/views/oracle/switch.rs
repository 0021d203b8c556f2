//! The oracle across a planned switch: three nodes with one shard move to three with eight and a boundary, under
//! load, with deployments, skips and a purge.
//!
//! A seed has one crash point while the standby copies, one at the source and one in the promotion. At each, a node
//! of the other cluster is killed too. Any five consecutive seeds visit all points. `PHALANX_SWITCHES` (default 2)
//! says how many seeds run, and `PHALANX_SEED` where they begin.

mod load;

use std::path::Path;
use std::thread;
use std::time::Duration;

use harness::backup::{Ran, file_url};
use harness::cluster::{Cluster, SOON};
use harness::erasure::{erase_and_start_purge, wait_for_only};
use harness::http::{Client, Request};
use harness::standby::traffic::Traffic;
use harness::standby::{self, Postmortem, crashed_node, restart_with, status_when};
use harness::{build, client, measured, number_from_env, report, temp_dir, views, wait};
use rand::RngExt as _;

use super::operations::Run;
use super::{check, fold, wait_for_background_checks};
use crate::views::bills::charge;

const SHARDS: u64 = 8;
const NODES: [u64; 3] = [1, 2, 3];
const SWITCHED_WITHIN: Duration = Duration::from_secs(180);
/// Requests that must succeed between two steps.
const REQUESTS: usize = 20;

/// Crash points, each with the most visits that may pass before it fires.
const WHILE_COPYING: [(&str, u64); 4] = [
    ("standby::registered", 0),
    ("standby::founded", 0),
    ("standby::before_batch", 2 * SHARDS),
    ("standby::after_batch", 2 * SHARDS),
];
const WHILE_PROMOTING: [(&str, u64); 5] = [
    ("switch::drained", 0),
    ("switch::successor_named", 0),
    ("standby::ending", 0),
    ("standby::finished", 0),
    ("switch::shard_promoted", 2),
];

#[test]
fn a_switch_under_kills_keeps_every_command_once_and_the_clusters_never_both_serve() {
    if build::lacks_failpoints("the oracle's switch") {
        return;
    }
    let first = number_from_env("PHALANX_SEED", number_from_env("PHALANX_FIRST_SEED", 1));
    for seed in first..first + number_from_env("PHALANX_SWITCHES", 2) {
        report(&format!(
            "SEED: the oracle's switch: PHALANX_SEED={seed} PHALANX_SWITCHES=1"
        ));
        let directory = temp_dir();
        let mut switch = Switch::start(seed, directory.path());
        let erased = switch.follow();
        if unseals(seed) {
            switch.seal_and_unseal();
        }
        switch.promote();
        switch.check(&erased);
    }
}

/// Whether this seed undoes its first seal. The source then crashes while unsealing instead of sealing.
fn unseals(seed: u64) -> bool {
    seed % 3 == 2
}

struct Switch {
    /// First, so that they are dropped while the nodes run.
    _postmortems: [Postmortem; 2],
    seed: u64,
    traffic: Traffic,
    /// Its cluster is the source, until [`Self::check`] swaps the two.
    run: Run,
    other: Cluster,
    /// Whether the source's and the promotion's crash points have fired.
    has_crashed: [bool; 2],
}

impl Switch {
    /// Starts the source and the traffic.
    fn start(seed: u64, directory: &Path) -> Self {
        let home = directory.join("standby");
        let mut other = standby::backed_up(&home, NODES.len(), SHARDS);
        let failpoint = match unseals(seed) {
            true => "switch::unseal_named=return",
            false => "switch::shard_sealed=return",
        };
        let mut run = Run::start(seed, directory, None, |setup| {
            setup
                .set("CLUSTER__SHARDS", 1)
                .variable("FAILPOINTS", failpoint)
        });
        // Mostly the bills spread over the shards, by their partitions.
        let boundary = match run.random.random_ratio(1, 4) {
            true => "billing = ['bill', 'person']",
            false => "people = ['person']",
        };
        other.set_up(run.settings());
        other.set_up(|setup| {
            standby::follow(setup, &run.backup())
                .set("BACKUP__URL", file_url(&home.join("backup")))
                .with_config(&format!("[cluster.boundaries]\n{boundary}\n"))
        });
        let mut switch = Self {
            _postmortems: [
                Postmortem::of("source", &run.cluster),
                Postmortem::of("standby", &other),
            ],
            seed,
            traffic: load::start(&run.cluster, &other),
            run,
            other,
            has_crashed: [false; 2],
        };
        switch.note(format!("start with {failpoint} and {boundary}"));
        switch
    }

    /// The test runner shows these lines after a failure.
    fn note(&mut self, step: String) {
        eprintln!("{} seed {}: {step}", jiff::Timestamp::now(), self.seed);
        self.run.done.push(step);
    }

    /// This seed's value of `FAILPOINTS`.
    fn choose(&mut self, points: &[(&str, u64)]) -> String {
        let (point, most) = points[self.seed as usize % points.len()];
        let passes = self.run.random.random_range(0..=most);
        format!("{point}={passes}*off->return")
    }

    fn any_node(&mut self) -> u64 {
        self.run.random.random_range(1..=3)
    }

    /// Starts the standby, and kills each of its nodes once while the source changes. Returns an erased aggregate,
    /// whose purge may be unfinished.
    fn follow(&mut self) -> String {
        let copying = self.choose(&WHILE_COPYING);
        let promoting = self.choose(&WHILE_PROMOTING);
        self.note(format!("follow with {copying}, then {promoting}"));
        self.run.write();
        for node in NODES {
            restart_with(&mut self.other, node, &copying);
        }
        self.run.skip();
        let crashed = wait::until(&copying, SOON, || crashed_node(&mut self.other));
        self.note(format!("node {crashed} of the standby has crashed"));
        restart_with(&mut self.other, crashed, &promoting);
        self.run.kill();
        self.run.skip();

        self.note("deploy".to_owned());
        self.run.edit();
        restart_with(&mut self.other, crashed % 3 + 1, &promoting);
        self.run.write();

        self.note("purge".to_owned());
        let erased = self.run.erase();
        erase_and_start_purge(&mut self.run.http(), &[&erased]);
        restart_with(&mut self.other, (crashed + 1) % 3 + 1, &promoting);
        self.traffic.progress(REQUESTS);
        let awaits_purge = self.run.random.random_ratio(1, 2);
        // Six nodes rebuild their views. On a busy machine, they would barely catch up under full traffic.
        self.traffic.slowed(|| {
            if awaits_purge {
                wait_for_only(&mut self.run.http(), &[&erased], &[]);
            }
            status_when(&self.other, standby::is_ready);
        });
        self.traffic.progress(REQUESTS);
        erased
    }

    /// Restarts crashed nodes without their crash point. A cluster's first crash also kills a node of the other.
    fn revive(&mut self) {
        for (side, name) in ["source", "standby"].into_iter().enumerate() {
            let (own, opposite) = match side {
                0 => (&mut self.run.cluster, &mut self.other),
                _ => (&mut self.other, &mut self.run.cluster),
            };
            let Some(node) = crashed_node(own) else {
                continue;
            };
            restart_with(own, node, "");
            let mut step = format!("node {node} of the {name} has crashed");
            let is_first = !std::mem::replace(&mut self.has_crashed[side], true);
            if is_first && crashed_node(opposite).is_none() {
                let victim: u64 = self.run.random.random_range(1..=3);
                opposite.kill(victim);
                opposite.start(victim);
                step += &format!(", and node {victim} of the other cluster is killed");
            }
            self.note(step);
        }
    }

    /// Revives nodes until the condition holds.
    #[track_caller]
    fn revive_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        wait::until(what, SWITCHED_WITHIN, || {
            self.revive();
            holds(self).then_some(())
        });
    }

    fn wait_for_traffic(&mut self) {
        let goal = self.traffic.successes() + REQUESTS;
        self.revive_until("requests succeed", |it| it.traffic.successes() >= goal);
    }

    /// Repeats a command until it succeeds, as an operator would after a crash.
    fn repeat(&mut self, name: &str, command: impl Fn() -> Ran + Sync) {
        self.note(name.to_owned());
        wait::until(name, SWITCHED_WITHIN, || {
            let ran = thread::scope(|scope| {
                let running = scope.spawn(&command);
                self.revive_until("the command ends", |_| running.is_finished());
                running.join().expect("the command has run")
            });
            self.note(format!("{name}: {ran:?}"));
            assert!(matches!(ran.code, Some(0 | 1)), "{ran:?}");
            (ran.code == Some(0)).then_some(())
        });
    }

    fn seal_and_unseal(&mut self) {
        let timeline = status_when(&self.other, |_| true)["timeline"].as_u64();
        let seal = standby::seal_request(timeline.expect("a timeline"));
        client::expect_success(&mut self.run.http(), &seal);
        let node = self.any_node();
        let source = self.run.cluster.address(node);
        self.repeat("unseal", || Ran::asking(source, &["cluster", "unseal"]));
        self.wait_for_traffic();
    }

    fn promote(&mut self) {
        let (from, to) = (self.any_node(), self.any_node());
        let (from, to) = (self.run.cluster.address(from), self.other.address(to));
        self.repeat("promote", || standby::promote(to, from));
        self.wait_for_traffic();
        // A restarted node may be the one that wrongly serves.
        for address in self.run.cluster.addresses() {
            self.revive_until("each node of the source is sealed", |_| {
                let result = Client::new(address).try_send(&charge("late", "ada", 1));
                result.is_ok_and(|response| {
                    assert!(response.status >= 500, "{}", response.text());
                    response.code() == "sealed"
                })
            });
        }
        assert_eq!(self.has_crashed, [true; 2], "a crash point has not fired");
    }

    fn check(&mut self, erased: &str) {
        self.note("check".to_owned());
        let successes = self.traffic.finish();
        let status = status_when(&self.other, |it| it["state"] == "promoted");
        assert_eq!(status["source_lost"], false, "{status}");
        std::mem::swap(&mut self.run.cluster, &mut self.other);
        for node in NODES {
            self.other.kill(node);
            self.run.cluster.wait_ready(node);
        }
        let run = &mut self.run;
        // An edit rebuilds views. The other runs check the rows that the standby filled.
        if run.random.random_ratio(1, 3) {
            run.edit();
        }
        run.write();
        wait_for_only(&mut run.http(), &[erased], &[]);
        run.has_unpurged = false;
        let history = Request::get(&format!("/v1/aggregates/{erased}/events"));
        assert_eq!(run.http().send(&history).status, 410);
        wait_for_background_checks(run);
        load::check_transfers(&mut run.http(), &successes);
        let export = run.export();
        load::check_stored_once(&export, &successes);
        let present = views::present_among(&mut run.http(), SHARDS);
        check(run, &fold::charges(&export), &present);
        let what = format!("requests across the switch of seed {}", self.seed);
        measured(&what, successes.len());
    }
}
