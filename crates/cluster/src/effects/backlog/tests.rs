use phalanx_actors::format::effects::{Delivery, JsonCommand, Timer};
use phalanx_actors::hidden::SCHEDULE_TYPE;
use phalanx_actors::names::StreamName;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

const SHARDS: u32 = 4;
const MAX_IN_FLIGHT: usize = 32;

/// The `n`th account of a shard.
fn account(shard: ShardId, n: usize) -> StreamName {
    StreamName::in_shard("account", &n.to_string(), shard, SHARDS).unwrap()
}

/// A backlog, with an index that it reads as the dispatcher does.
struct Shard {
    backlog: Backlog,
    index: BTreeMap<Vec<u8>, PendingEffect>,
    added: u64,
}

impl Shard {
    fn new(capacity: usize) -> Self {
        let backlog = Backlog {
            capacity,
            ..Backlog::new(0, Layout::new(SHARDS), MAX_IN_FLIGHT)
        };
        Self {
            backlog,
            index: BTreeMap::new(),
            added: 0,
        }
    }

    /// An effect whose sequence number counts all effects.
    fn effect(&mut self, source: StreamName, target: StreamName, cause: &str) -> PendingEffect {
        self.added += 1;
        let (name, body) = ("Note".to_owned(), "{}".to_owned());
        PendingEffect {
            id: EffectId {
                source,
                sequence: self.added,
                number: 0,
            },
            position: self.added,
            time_us: 100,
            delivery: Delivery::new(target, JsonCommand { name, body }),
            correlation_id: cause.to_owned(),
            principal: String::new(),
            traceparent: String::new(),
            depth: 1,
            parked: None,
            resend: 0,
            metadata: Default::default(),
        }
    }

    fn add(&mut self, source: usize, target: StreamName, cause: &str) -> u64 {
        let source = StreamName::new("saga", &source.to_string()).unwrap();
        let effect = self.effect(source, target, cause);
        self.store(effect)
    }

    fn store(&mut self, effect: PendingEffect) -> u64 {
        self.backlog.offer(std::slice::from_ref(&effect), |_, _| {});
        self.index.insert(queue_key(0, &effect), effect);
        self.added
    }

    /// Reads one page of skipped effects; false if there is none to read.
    fn catch_up(&mut self) -> bool {
        let Some(from) = self.backlog.skipped_from().map(<[u8]>::to_vec) else {
            return false;
        };
        let mut rows = self.index.range(from..);
        let page: Vec<_> = rows.by_ref().take(50).map(|(_, it)| it.clone()).collect();
        let next = rows.next().map(|(key, _)| &key[..]);
        self.backlog.offer_again(&page, next, |_, _| {});
        true
    }

    fn start_all(&mut self) -> Vec<Entry> {
        std::iter::from_fn(|| self.backlog.start()).collect()
    }

    fn complete(&mut self, entry: &Entry) -> PendingEffect {
        self.backlog.finish(entry);
        self.backlog.advance(entry);
        self.backlog.release(entry);
        let row = self.index.iter().find(|(_, effect)| effect.id == entry.id);
        let key = row.expect("it is delivered once").0.clone();
        self.index.remove(&key).unwrap()
    }
}

fn sequences(entries: &[Entry]) -> Vec<u64> {
    entries.iter().map(|entry| entry.id.sequence).collect()
}

#[test]
fn a_dead_shard_that_fills_the_backlog_holds_up_no_other() {
    let mut shard = Shard::new(100);
    for n in 0..1000 {
        shard.add(n, account(1, n), &n.to_string());
    }
    assert_eq!(shard.start_all().len(), MAX_IN_FLIGHT);
    assert_eq!(shard.backlog.known.len(), 100);
    for n in 0..500 {
        shard.add(n, account(2, n), "healthy");
    }
    for _ in 0..500 {
        while shard.catch_up() {}
        let entry = shard.backlog.start().expect("the reserve is free");
        assert_eq!(shard.complete(&entry).delivery.target.shard(SHARDS), 2);
    }
}

#[test]
fn a_stuck_aggregate_holds_up_no_neighbour() {
    let mut shard = Shard::new(CAPACITY);
    for n in 0..1000 {
        shard.add(n, account(1, 0), &n.to_string());
    }
    assert_eq!(shard.start_all().len(), MAX_IN_FLIGHT / TARGET_SHARE);
    let other = shard.add(0, account(1, 1), "other");
    assert_eq!(sequences(&shard.start_all()), [other]);
}

#[test]
fn deliveries_that_last_leave_the_reserve_up_to_a_limit() {
    let mut shard = Shard::new(CAPACITY);
    for n in 0..100 {
        shard.add(n, account(1, n), "dead");
    }
    shard.start_all();
    for n in 0..100 {
        shard.add(n, account(2, n), "stuck");
    }
    for started in [RESERVED_DELIVERIES, RESERVED_DELIVERIES, 0] {
        assert_eq!(shard.start_all().len(), started);
        shard.backlog.age();
    }
}

#[test]
fn causes_take_turns() {
    let mut shard = Shard::new(CAPACITY);
    for n in 0..1000 {
        shard.add(n, account(1, n), "wide");
    }
    let running = shard.start_all();
    let other = shard.add(0, account(1, 1000), "other");
    for entry in &running[..2] {
        shard.complete(entry);
    }
    assert!(sequences(&shard.start_all()).contains(&other));
}

#[test]
fn the_timers_of_a_targets_schedules_fire_one_by_one_in_due_order() {
    let mut shard = Shard::new(CAPACITY);
    for (n, due_us) in [30, 10, 20, 10].into_iter().enumerate() {
        let id = schedule_id::beside(&account(0, 0), &n.to_string());
        let source = StreamName::new(SCHEDULE_TYPE, &id).unwrap();
        let mut effect = shard.effect(source.clone(), source, &id);
        let name = "due".to_owned();
        effect.delivery.timer = Some(Timer { name, due_us });
        shard.store(effect);
    }
    for expected in [2, 4, 3, 1] {
        let started = shard.start_all();
        assert_eq!(sequences(&started), [expected]);
        shard.complete(&started[0]);
    }
}

#[test]
fn every_effect_starts_once_and_in_its_lanes_order_however_small_the_backlog() {
    for seed in 0..20 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut shard = Shard::new(rng.random_range(1..300));
        let (mut running, mut last) = (Vec::new(), HashMap::new());
        for step in 0..100_000 {
            for _ in (0..rng.random_range(0..8)).filter(|_| step < 400) {
                let target = account(rng.random_range(0..SHARDS), rng.random_range(0..3));
                let cause = rng.random_range(0..5).to_string();
                shard.add(rng.random_range(0..4), target, &cause);
            }
            if rng.random_bool(0.3) {
                shard.catch_up();
            }
            running.extend(shard.start_all());
            if running.is_empty() {
                if step >= 400 && !shard.catch_up() {
                    break;
                }
                continue;
            }
            let entry = running.swap_remove(rng.random_range(0..running.len()));
            let effect = shard.complete(&entry);
            let before = last.insert((effect.id.source, effect.delivery.target), effect.position);
            assert!(before < Some(effect.position), "seed {seed}");
        }
        assert!(shard.index.is_empty(), "seed {seed}");
        assert!(shard.backlog.queues.is_empty() && shard.backlog.known.is_empty());
    }
}

#[test]
fn the_calls_of_each_name_have_a_window_of_their_own() {
    let mut shard = Shard::new(CAPACITY);
    for name in ["charge", "mail"] {
        for n in 0..100 {
            let source = StreamName::new("saga", &n.to_string()).unwrap();
            let target = StreamName::new("_call", &format!("{name}.{n}")).unwrap();
            let mut call = shard.effect(source, target, &n.to_string());
            call.delivery.command.name = name.to_owned();
            shard.store(call);
        }
        assert_eq!(shard.start_all().len(), MAX_IN_FLIGHT);
    }
    for n in 0..100 {
        shard.add(n, account(1, n), &n.to_string());
    }
    assert_eq!(shard.start_all().len(), MAX_IN_FLIGHT);
}
