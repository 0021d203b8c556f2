//! Clients contend for a few unique values on three nodes with eight shards, under kills, deployments and a restore.
//!
//! `PHALANX_CLUSTER_KILLS` (default 10) makes a longer run; `PHALANX_SEED` repeats its choices.

mod checker;
mod contender;
mod holders;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};

use harness::backup::{file_url, point, restore};
use harness::client::expect_success;
use harness::cluster::{Cluster, SOON};
use harness::http::Client;
use harness::unique::history::{self, Verdict};
use harness::unique::{USERS, deployment, edited};
use harness::{load, measured, number_from_env, seeded, temp_dir, wait};
use rand::RngExt as _;

use self::contender::{Contender, SharedHistory};

const CONTENDERS: usize = 4;

/// Contenders at work in one timeline.
struct Contenders {
    ledger: Arc<SharedHistory>,
    threads: Vec<JoinHandle<Contender>>,
}

impl Contenders {
    fn start(contenders: Vec<Contender>, addresses: &[SocketAddr]) -> Self {
        let (ledger, mut threads) = (Arc::<SharedHistory>::default(), Vec::new());
        let mut addresses = addresses.to_vec();
        for contender in contenders {
            addresses.rotate_left(1);
            let (http, ledger) = (Client::anywhere(&addresses), Arc::clone(&ledger));
            threads.push(thread::spawn(move || contender.run(http, &ledger)));
        }
        Self { ledger, threads }
    }

    #[track_caller]
    fn wait_until(&self, what: &str, is_reached: impl Fn() -> bool) {
        wait::until(what, SOON, || {
            assert!(
                !self.threads.iter().any(JoinHandle::is_finished),
                "a client has failed"
            );
            is_reached().then_some(())
        });
    }

    /// Waits until values have changed hands some more.
    #[track_caller]
    fn progress(&self) {
        let takeovers = || self.ledger.takeovers.load(Ordering::SeqCst);
        let wanted = takeovers() + 8;
        self.wait_until("values change hands", || takeovers() >= wanted);
    }

    fn finish(mut self) -> Vec<Contender> {
        let ledger = Arc::clone(&self.ledger);
        self.wait_until("values are swapped, refused and erased", || {
            let counts = [&ledger.swaps, &ledger.rejections, &ledger.erased_holders];
            counts.iter().all(|it| it.load(Ordering::SeqCst) >= 3)
        });
        self.progress();
        ledger.is_closing.store(true, Ordering::SeqCst);
        let joined = self
            .threads
            .drain(..)
            .map(|it| it.join().expect("a client ends"));
        let contenders: Vec<Contender> = joined.collect();
        let verdict = history::check(&ledger.operations.lock(), &ledger.streams.lock());
        let Verdict {
            violations,
            takeovers,
            moves,
            rejections,
        } = verdict;
        assert!(violations.is_empty(), "{violations:#?}");
        let counts = format!("{takeovers} takeovers, {moves} moves, {rejections} rejections");
        assert!(takeovers >= 4 && moves > 0 && rejections > 0, "{counts}");
        measured("unique values", counts);
        contenders
    }
}

impl Drop for Contenders {
    fn drop(&mut self) {
        self.ledger.is_closing.store(true, Ordering::SeqCst);
    }
}

#[test]
fn no_two_states_share_a_value_under_kills_deployments_and_a_restore() {
    let (directory, mut random) = (temp_dir(), seeded("unique values"));
    let url = file_url(&directory.path().join("store"));
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        load::patient(setup.production_timers())
            .set("CLUSTER__SHARDS", 8)
            .set("BACKUP__URL", &url)
            .set("BACKUP__INTERVAL_S", 1)
    });
    let mut http = Client::anywhere(&cluster.addresses());
    expect_success(&mut http, &deployment(USERS));
    let contenders = (0..CONTENDERS).map(|number| Contender::new(number, random.random()));
    let contest = Contenders::start(contenders.collect(), &cluster.addresses());
    for round in 0..number_from_env("PHALANX_CLUSTER_KILLS", 10) {
        contest.progress();
        // Two of three kills follow a deployment: one changes the function's text, the next only other code.
        if round % 3 != 2 {
            let function = format!("state.handles.slice(0, {})", 16 + round / 3);
            let source = format!("{} // {round}", edited("state.handles", &function));
            expect_success(&mut http, &deployment(&source));
        }
        let node = random.random_range(1..=3);
        cluster.kill(node);
        contest.progress();
        cluster.start(node);
        cluster.wait_ready(node);
    }
    // Taken under load, so the restore point ends each shard at a different moment.
    point(&mut http, "contested");
    let contenders = contest.finish();

    for node in 1..=3 {
        cluster.kill(node);
    }
    std::fs::remove_dir_all(&cluster.setups[0].data_dir).unwrap();
    let restored = restore(&cluster.setups[0], &url, &["--point", "contested"]);
    assert!(matches!(restored.code, Some(0 | 3)), "{restored:?}");
    cluster.start(1);
    cluster.wait_ready(1);
    Contenders::start(contenders, &[cluster.address(1)]).finish();
}
