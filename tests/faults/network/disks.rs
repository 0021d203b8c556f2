//! One node with a disk that is slow, hangs or is full.

use std::cell::OnceCell;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use harness::fault::run;
use harness::http::{Client, Request};
use harness::scratch_disk::{LoopDisk, MemoryDisk};
use harness::{client, measured, skipped, temp_dir, wait};

use super::net::NODES;
use super::probers::{Observation, ProbeResult};
use super::testbed::{FaultTime, Load, SHARDS, Testbed, assert_short, assert_within, spread};

/// The node with the faulty disk.
const ILL: u64 = 2;
const MIB: u64 = 1024 * 1024;
const LOOP_BYTES: u64 = 1024 * MIB;
const DISK_BYTES: u64 = 192 * MIB;
const RESERVE_BYTES: u64 = 16 * MIB;
/// Writes per second of a disk that is slow; a sync needs two, so it takes near half a second.
const SLOW_WRITES: u32 = 5;
const LASTS: Duration = Duration::from_secs(4);
const PROGRESS_WITHIN: Duration = Duration::from_secs(6);
/// How long a disk is full to the last byte.
const WITHOUT_SPACE: Duration = Duration::from_secs(10);
const BACK_WITHIN: Duration = Duration::from_secs(10);
/// The timeout for anything that must happen eventually, even on a busy machine.
const IN_THE_END: Duration = Duration::from_secs(60);

/// Throttles some processes' writes to one device, using cgroup v1.
#[derive(Debug)]
struct DiskThrottle {
    group: PathBuf,
    device: String,
}

impl DiskThrottle {
    const ROOT: &str = "/sys/fs/cgroup/blkio";

    fn create(device: &str) -> Result<Self, String> {
        let text = |error: std::io::Error| format!("control groups cannot slow a disk: {error}");
        let root = Path::new(Self::ROOT);
        if !root.join("cgroup.procs").exists() {
            return Err(format!("{} is not mounted", Self::ROOT));
        }
        let name = device.trim_start_matches("/dev/");
        let number = fs::read_to_string(format!("/sys/block/{name}/dev")).map_err(text)?;
        let group = root.join(format!("phx-{}", std::process::id()));
        fs::create_dir_all(&group).map_err(text)?;
        let throttle = Self {
            group,
            device: number.trim().to_owned(),
        };
        throttle.writes_per_second(0).map_err(text)?;
        Ok(throttle)
    }

    /// 0 takes the limit away.
    fn writes_per_second(&self, count: u32) -> std::io::Result<()> {
        let file = self.group.join("blkio.throttle.write_iops_device");
        fs::write(file, format!("{} {count}", self.device))
    }

    /// A wrapper that joins the cgroup and execs its arguments.
    fn wrapper(&self) -> [String; 4] {
        let enter = format!(
            "echo $$ > {}/cgroup.procs && exec \"$@\"",
            self.group.display()
        );
        ["sh".to_owned(), "-c".to_owned(), enter, "sh".to_owned()]
    }
}

impl Drop for DiskThrottle {
    fn drop(&mut self) {
        drop(self.writes_per_second(0));
        // Its processes may take a moment to be gone.
        wait::poll(Duration::from_secs(30), || fs::remove_dir(&self.group).ok());
    }
}

/// Slows the disk for a while, and compares performance with the time before.
fn slow_down(what: &str, testbed: &mut Testbed, load: &mut Load, throttle: &DiskThrottle) {
    let all: Vec<usize> = (0..SHARDS).collect();
    let before = Instant::now();
    wait::let_pass(Duration::from_secs(1));
    let slowed = || throttle.writes_per_second(SLOW_WRITES);
    let mut moments = vec![FaultTime::of(|| slowed().expect("the limit can be set"))];
    for _ in 0..4 {
        wait::let_pass(LASTS / 4);
        moments.push(FaultTime::now());
    }
    let outages: Vec<_> = moments
        .iter()
        .flat_map(|moment| testbed.outages(load, &all, &NODES, *moment))
        .collect();
    throttle
        .writes_per_second(0)
        .expect("the limit can be taken away");
    let writes = |from: Instant, to: Instant| {
        let seen = load.probers.since(from);
        let done = seen
            .iter()
            .filter(|s| s.began < to && s.is_write() && s.is_done());
        let mut times: Vec<Duration> = done.map(Observation::took).collect();
        times.sort_unstable();
        spread(&times)
    };
    let first = moments[0].done;
    measured(
        &format!("{what}, writes"),
        format!(
            "before {}; meanwhile {}",
            writes(before, first),
            writes(first, Instant::now())
        ),
    );
    assert_within(what, &outages, PROGRESS_WITHIN);
    load.check();
    testbed.mend();
}

#[test]
fn a_slow_disk_of_one_node_does_not_stop_the_others() {
    let _alone = crate::exclusive();
    let test = "slow disk";
    let directory = temp_dir();
    let made = LoopDisk::create(directory.path(), LOOP_BYTES)
        .and_then(|disk| DiskThrottle::create(disk.device()).map(|throttle| (disk, throttle)));
    let (disk, throttle) = match made {
        Ok(made) => made,
        Err(why) => return skipped(test, &why),
    };
    let testbed = Testbed::start_with(test, |node, setup| {
        // Only the test moves leaders.
        let setup = setup.set("CLUSTER__BALANCE_INTERVAL_MS", 0);
        if node != ILL {
            return setup;
        }
        let setup = setup.set("JOURNAL__RESERVE_FREE_BYTES", RESERVE_BYTES);
        setup
            .data_in(&disk.path().join("data"))
            .also_wrapped_by(&throttle.wrapper())
    });
    let Some(mut testbed) = testbed else {
        return;
    };
    let mut load = testbed.load();
    for shard in 0..SHARDS {
        testbed.transfer(shard, if shard % 2 == 0 { 1 } else { 3 });
    }
    slow_down(
        "slow disk of a follower",
        &mut testbed,
        &mut load,
        &throttle,
    );
    for shard in 0..SHARDS {
        testbed.transfer(shard, ILL);
    }
    slow_down("slow disk of a leader", &mut testbed, &mut load, &throttle);
    testbed.finish(load);
}

/// Which sync of node `ILL` fails: well after startup, but soon under load.
const FAILING_SYNC: u32 = 500;
const FAILS_WITHIN: Duration = Duration::from_secs(180);

#[test]
fn a_leader_whose_sync_fails_ends_is_replaced_and_rejoins() {
    let _alone = crate::exclusive();
    let test = "sync error of a leader";
    let inject = format!("inject=fdatasync,fsync:error=EIO:when={FAILING_SYNC}");
    let tried = ["-f", "-o", "/dev/null", "-e", &inject, "true"];
    if let Err(why) = run("strace", &tried) {
        return skipped(test, &why);
    }
    // -D keeps the node itself as the child that is waited for.
    let tracer = [
        "strace",
        "-D",
        "-f",
        "--seccomp-bpf",
        "-qqq",
        "-o",
        "/dev/null",
    ];
    let filter = ["-e", "trace=fdatasync,fsync", "-e", &inject];
    let tracer: Vec<String> = tracer
        .iter()
        .chain(&filter)
        .map(|s| (*s).to_owned())
        .collect();
    let healthy = OnceCell::new();
    let testbed = Testbed::start_with(test, |node, setup| {
        // Only the test moves leaders.
        let setup = setup.set("CLUSTER__BALANCE_INTERVAL_MS", 0);
        if node != ILL {
            return setup;
        }
        healthy.get_or_init(|| setup.clone());
        setup.also_wrapped_by(&tracer)
    });
    let Some(mut testbed) = testbed else {
        return;
    };
    for shard in 0..SHARDS {
        testbed.transfer(shard, ILL);
    }
    let mut load = testbed.load();
    let at = usize::try_from(ILL - 1).expect("fits");
    let mut ill = testbed.cluster.nodes[at].take().expect("it runs");
    let status = ill.wait_end(FAILS_WITHIN);
    let ended = FaultTime::now();
    let log = ill.log();
    assert_eq!(status.and_then(|status| status.code()), Some(70), "{log}");
    assert!(log.contains("Input/output error"), "{log}");
    let all: Vec<usize> = (0..SHARDS).collect();
    let outages = testbed.outages(&load, &all, &Testbed::others(ILL), ended);
    assert_short(test, &outages);
    load.check();
    testbed.cluster.setups[at] = healthy.into_inner().expect("it was set up");
    testbed.cluster.start(ILL);
    testbed.wait_whole();
    load.check();
    testbed.wait_served(&load);
    testbed.finish(load);
}

/// Writes other data onto the disk until no more than this is free.
fn fill(disk: &MemoryDisk, ballast: &Path, leave: u64) {
    let mut file = File::options()
        .create(true)
        .append(true)
        .open(ballast)
        .expect("a file can be made");
    let zeros = vec![0; 64 * 1024];
    while disk.free_bytes() > leave {
        if file.write_all(&zeros).is_err() {
            assert_eq!(leave, 0, "there is room");
            return;
        }
    }
}

/// The shard led by the node with the full disk. Other nodes lead `REST`.
const LED: usize = 0;
const REST: [usize; 3] = [1, 2, 3];

fn testbed_with_small_disk(test: &str, disk: &MemoryDisk) -> Option<Testbed> {
    let testbed = Testbed::start_with(test, |node, setup| {
        // Only the test moves leaders.
        let setup = setup.set("CLUSTER__BALANCE_INTERVAL_MS", 0);
        if node != ILL {
            return setup;
        }
        setup
            .data_in(&disk.path().join("data"))
            .set("JOURNAL__RESERVE_FREE_BYTES", RESERVE_BYTES)
            .set("JOURNAL__WRITE_BUFFER_BYTES", MIB)
            .set("JOURNAL__INDEX_WRITE_BUFFER_BYTES", MIB)
    })?;
    testbed.transfer(LED, ILL);
    for shard in REST {
        testbed.transfer(shard, if shard == 1 { 1 } else { 3 });
    }
    Some(testbed)
}

fn is_full(seen: &Observation) -> bool {
    matches!(&seen.said, ProbeResult::Refused { status: 507, .. })
}

/// Whether each node's disk is full, as a node sees it.
fn full_disks(testbed: &Testbed, at: u64) -> Option<Vec<bool>> {
    let mut http = Client::new(testbed.cluster.address(at));
    let view = http.try_send(&Request::get("/v1/cluster")).ok()?.json();
    let members = view["members"].as_array()?.iter();
    members
        .map(|member| member["disk_full"].as_bool())
        .collect()
}

/// With its disk full up to the reserve, the node hands over its shards, and cannot lead again until it has
/// space.
fn hands_over_what_it_leads(testbed: &Testbed, load: &Load, disk: &MemoryDisk, ballast: &Path) {
    let filled = FaultTime::of(|| fill(disk, ballast, RESERVE_BYTES / 2));
    wait::until("the full node hands over", IN_THE_END, || {
        (testbed.leaders()[LED] != ILL).then_some(())
    });
    let handed = FaultTime {
        began: filled.began,
        done: Instant::now(),
    };
    let elsewhere = testbed.outages(load, &[LED], &NODES, handed);
    assert_within("a shard that left the full disk", &elsewhere, BACK_WITHIN);
    // For the other shards, measure from when the disk was full, not from the handover.
    let full = FaultTime {
        began: filled.done,
        ..filled
    };
    let rest = testbed.outages(load, &REST, &NODES, full);
    assert_short("shards led elsewhere, while one disk is full", &rest);
    let back = Request::post(
        &format!("/v1/shards/{LED}/transfer"),
        format!("{{\"to\":{ILL}}}"),
    );
    let refused = testbed.cluster.send(1, &back);
    assert_eq!(refused.status, 409, "{}", refused.text());
    assert!(
        refused.text().contains("too little disk space"),
        "{}",
        refused.text()
    );
    wait::until("a node sees whose disk is full", IN_THE_END, || {
        (full_disks(testbed, 1)? == [false, true, false]).then_some(())
    });
    testbed.wait_served(load);
    for seen in load.probers.since(filled.done) {
        assert!(!is_full(&seen) || seen.shard == LED, "{seen:?}");
        assert!(!is_full(&seen) || seen.began < handed.done, "{seen:?}");
    }
    fs::remove_file(ballast).expect("the ballast goes");
    let freed = FaultTime::of(|| testbed.transfer(LED, ILL));
    let back = testbed.outages(load, &[LED], &NODES, freed);
    assert_within("a disk that has space again", &back, BACK_WITHIN);
    wait::until("a node sees that no disk is full", IN_THE_END, || {
        (full_disks(testbed, 1)? == [false; 3]).then_some(())
    });
}

/// Waits until the full node has stopped following.
fn wait_lagging(testbed: &Testbed) {
    const LAG: u64 = 50;
    testbed
        .cluster
        .wait_log(ILL, "most of the reserve is used up");
    wait::until("it lacks what the others store", IN_THE_END, || {
        let shards = testbed.shards(1)?;
        let led_by_1 = shards.iter().filter(|shard| shard["leader"] == 1);
        let followers =
            led_by_1.flat_map(|shard| shard["followers"].as_array().into_iter().flatten());
        let mut lags = followers.filter(|follower| follower["node"] == ILL);
        lags.any(|follower| follower["lag"].as_u64() >= Some(LAG))
            .then_some(())
    });
}

/// With most of the reserve gone too, the node stops replicating to save the rest. It recovers without a
/// restart.
fn spares_what_is_left(testbed: &mut Testbed, disk: &MemoryDisk, ballast: &Path) {
    fill(disk, ballast, RESERVE_BYTES / 8);
    let at = usize::try_from(ILL - 1).expect("fits");
    wait_lagging(testbed);
    fs::remove_file(ballast).expect("the ballast goes");
    testbed.wait_whole();
    let ill = testbed.cluster.nodes[at].as_mut().expect("it runs");
    let ended = ill.wait_end(Duration::ZERO);
    assert!(ended.is_none(), "{ended:?}: {}", ill.log());
}

/// With no space even for Raft, the other nodes continue. The full node may use its log's preallocated space,
/// wait for space to flush, or exit.
fn goes_without_any_space(testbed: &mut Testbed, load: &Load, disk: &MemoryDisk, ballast: &Path) {
    let filled = FaultTime::of(|| fill(disk, ballast, 0));
    let at = usize::try_from(ILL - 1).expect("fits");
    let mut ill = testbed.cluster.nodes[at].take().expect("it runs");
    let status = ill.wait_end(WITHOUT_SPACE);
    if let Some(status) = status {
        assert_eq!(status.code(), Some(70), "{}", ill.log());
    } else {
        testbed.cluster.nodes[at] = Some(ill);
    }
    measured(
        "a node without any space ends",
        format!("{}", status.is_some()),
    );
    let taken_over = testbed.outages(load, &[LED], &Testbed::others(ILL), filled);
    assert_short("a member without any space", &taken_over);
    fs::remove_file(ballast).expect("the ballast goes");
    if status.is_some() {
        testbed.cluster.start(ILL);
    }
    testbed.wait_whole();
}

#[test]
fn what_a_node_with_a_full_disk_leads_goes_to_those_with_space() {
    let _alone = crate::exclusive();
    let test = "full disk of one node";
    let directory = temp_dir();
    let disk = match MemoryDisk::create(directory.path(), DISK_BYTES) {
        Ok(disk) => disk,
        Err(why) => return skipped(test, &why),
    };
    let Some(mut testbed) = testbed_with_small_disk(test, &disk) else {
        return;
    };
    let mut load = testbed.load();
    testbed.wait_served(&load);
    let ballast = disk.path().join("ballast");
    hands_over_what_it_leads(&testbed, &load, &disk, &ballast);
    load.check();
    spares_what_is_left(&mut testbed, &disk, &ballast);
    load.check();
    goes_without_any_space(&mut testbed, &load, &disk, &ballast);
    load.check();
    testbed.finish(load);
}

/// The full node has stopped replicating, but the next leader needs it for a quorum.
#[test]
fn a_node_that_spares_its_disk_follows_again_when_a_leader_dies() {
    let _alone = crate::exclusive();
    let test = "full disk and a dead leader";
    let directory = temp_dir();
    let disk = match MemoryDisk::create(directory.path(), DISK_BYTES) {
        Ok(disk) => disk,
        Err(why) => return skipped(test, &why),
    };
    let Some(mut testbed) = testbed_with_small_disk(test, &disk) else {
        return;
    };
    let load = testbed.load();
    let ballast = disk.path().join("ballast");
    fill(&disk, &ballast, RESERVE_BYTES / 5);
    testbed.cluster.wait_log(ILL, "handed shards over");
    wait_lagging(&testbed);
    let killed = FaultTime::of(|| testbed.cluster.kill(3));
    assert_within(
        test,
        &testbed.outages(&load, &REST, &[1], killed),
        PROGRESS_WITHIN,
    );
    fs::remove_file(ballast).expect("the ballast goes");
    testbed.cluster.start(3);
    testbed.finish(load);
}

/// Delays every `fdatasync` of a process until dropped.
struct SyncDelay(Child);

impl SyncDelay {
    const TRACE: [&str; 4] = ["-f", "-o/dev/null", "-e", "trace=fdatasync"];

    /// Whether `strace` works here. If not, reports the test as skipped.
    fn is_possible(test: &str) -> bool {
        let tried = run("strace", &[&Self::TRACE[..], &["true"]].concat());
        tried.map_err(|why| skipped(test, &why)).is_ok()
    }

    fn of(process: u32, delay: Duration) -> Self {
        let inject = format!("-einject=fdatasync:delay_enter={}ms", delay.as_millis());
        let mut tracer = Command::new("strace");
        tracer.args(Self::TRACE).arg(inject);
        tracer.arg(format!("-qp{process}"));
        Self(tracer.spawn().expect("strace starts"))
    }
}

impl Drop for SyncDelay {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

#[test]
fn a_leader_whose_disk_hangs_hands_over() {
    let _alone = crate::exclusive();
    let test = "hanging disk of a leader";
    if !SyncDelay::is_possible(test) {
        return;
    }
    let Some(mut testbed) = Testbed::start(test) else {
        return;
    };
    let load = testbed.load();
    let (ill, _) = testbed.busiest();
    let hang = SyncDelay::of(testbed.cluster.node(ill).process(), IN_THE_END * 2);
    let began = Instant::now();
    wait::until("others lead", IN_THE_END, || {
        let shards = testbed.shards(Testbed::others(ill)[0])?;
        shards
            .iter()
            .all(|shard| shard["leader"] != ill)
            .then_some(())
    });
    measured(
        &format!("{test}, others lead after"),
        format!("{:?}", began.elapsed()),
    );
    // Each new account must be loaded, which the node with the hung disk could not do.
    for (number, node) in (0..24).zip(NODES.into_iter().cycle()) {
        testbed
            .cluster
            .store_at(node, &client::open(&format!("new-{number}")));
    }
    measured(
        &format!("{test}, all nodes take commands after"),
        format!("{:?}", began.elapsed()),
    );
    testbed.cluster.wait_log(ill, "a disk sync is hanging");
    drop(hang);
    testbed.finish(load);
}

/// A vote takes longer than the shortest election timeout.
#[test]
fn a_leader_is_elected_by_nodes_whose_disks_are_slow() {
    let _alone = crate::exclusive();
    const SYNC: Duration = Duration::from_millis(500);
    let test = "slow disks and a dead leader";
    if !SyncDelay::is_possible(test) {
        return;
    }
    let Some(mut testbed) = Testbed::start(test) else {
        return;
    };
    let load = testbed.load();
    let (dead, led) = testbed.busiest();
    let others = Testbed::others(dead);
    let slow = |node: &u64| SyncDelay::of(testbed.cluster.node(*node).process(), SYNC);
    let hangs: Vec<SyncDelay> = others.iter().map(slow).collect();
    wait::let_pass(SYNC);
    let killed = Instant::now();
    testbed.cluster.kill(dead);
    wait::until("the others serve", IN_THE_END, || {
        let views: Vec<_> = others.iter().filter_map(|at| testbed.shards(*at)).collect();
        let is_served = |shard: &usize| views.iter().any(|view| view[*shard]["serving"] == true);
        led.iter().all(is_served).then_some(())
    });
    let served = killed.elapsed();
    for number in 0..4 {
        let new = client::open(&format!("new-{number}"));
        testbed.cluster.store_at(others[number % 2], &new);
    }
    measured(
        test,
        format!(
            "served after {served:?}, four commands after {:?}",
            killed.elapsed()
        ),
    );
    drop(hangs);
    testbed.cluster.start(dead);
    testbed.wait_whole();
    // Let the average rate recover, because `finish` requires a minimum.
    wait::let_pass(LASTS);
    testbed.finish(load);
}

#[test]
fn a_disk_that_takes_longer_for_a_vote_than_the_lease_is_named_in_the_log() {
    let _alone = crate::exclusive();
    let test = "a slow vote";
    if !SyncDelay::is_possible(test) {
        return;
    }
    // Only the test moves leaders.
    let testbed = Testbed::start_with(test, |_, setup| {
        setup.set("CLUSTER__BALANCE_INTERVAL_MS", 0)
    });
    let Some(testbed) = testbed else {
        return;
    };
    let others = Testbed::others(ILL);
    testbed.transfer(0, others[0]);
    let _hang = SyncDelay::of(testbed.cluster.node(ILL).process(), Duration::from_secs(2));
    let mut turns = others.iter().rev().cycle();
    wait::until("the log says what to do", IN_THE_END, || {
        testbed.transfer(0, *turns.next()?);
        wait::let_pass(Duration::from_secs(1));
        let log = testbed.cluster.node(ILL).log();
        log.contains("takes so long to sync a vote").then_some(())
    });
}
