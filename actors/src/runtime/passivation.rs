//! The task, one per node, that limits the number and size of aggregates in memory, and passivates idle ones.
//!
//! When the node is over a limit, the task scans all aggregates in memory and passivates a batch, least
//! recently used first. Otherwise it looks for idle aggregates in a few shards per second, and covers all
//! shards within an eighth of the idle timeout. A full scan every second would be too costly with many
//! aggregates. An aggregate with work in flight is never passivated.
//!
//! After a deployment, the task passivates actors that still hold replaced code, to free that code.

use std::collections::BinaryHeap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::admission::Occupancy;
use super::shard::ShardHandle;
use super::shard_term::{Services, ShardTerm};
use crate::api::names::StreamName;

const IDLE_SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The sweep interval while the node is over a limit. It is short, because busy aggregates may soon become idle.
const OVER_LIMIT_SWEEP_INTERVAL: Duration = Duration::from_millis(20);

/// An idle aggregate is passivated at most `idle timeout / IDLE_SHARE` after its idle timeout has expired.
const IDLE_SHARE: u64 = 8;

/// How many actors with replaced code are passivated at a time after a deployment. The task pauses between
/// batches, so that commands do not queue up.
const RELEASE_BATCH: usize = 128;
const RELEASE_PAUSE: Duration = Duration::from_millis(5);

/// Runs until the task is aborted.
pub async fn run(services: Arc<Services>, shards: Vec<ShardHandle>) {
    tokio::join!(
        enforce_limits(&services, &shards),
        follow_deployments(&services, &shards)
    );
}

async fn follow_deployments(services: &Services, shards: &[ShardHandle]) {
    let mut revision = 0;
    loop {
        services.revisions.passed(revision).await;
        revision = services.revisions.number();
        for term in serving(shards) {
            release_replaced_code(&term).await;
        }
    }
}

/// Passivates idle actors whose code a deployment has replaced. A busy actor keeps the old code until its next message,
/// the idle timeout or the next deployment.
async fn release_replaced_code(term: &ShardTerm) {
    for batch in with_replaced_code(term).chunks(RELEASE_BATCH) {
        for (stream, occupancy) in batch {
            // A request may have switched the aggregate to the new code during a pause between batches.
            if term.holds_replaced_code(stream, occupancy) {
                term.passivate(stream);
            }
        }
        tokio::time::sleep(RELEASE_PAUSE).await;
        // Spare actors still hold their last aggregate's code.
        term.spares.stop_all();
    }
}

fn with_replaced_code(term: &ShardTerm) -> Vec<(StreamName, Arc<Occupancy>)> {
    (term.registry.iter())
        .filter(|it| term.holds_replaced_code(it.key(), &it.occupancy))
        .map(|it| (it.key().clone(), Arc::clone(&it.occupancy)))
        .collect()
}

async fn enforce_limits(services: &Services, shards: &[ShardHandle]) {
    let share = shards_per_sweep(services.limits.idle_ns, shards.len());
    let mut turns = shards.chunks(share).cycle();
    let mut pause = IDLE_SWEEP_INTERVAL;
    loop {
        let is_quiet = tokio::select! {
            () = services.over_limit.notified() => false,
            () = tokio::time::sleep(pause) => pause == IDLE_SWEEP_INTERVAL,
        };
        if is_quiet {
            for term in serving(shards) {
                term.spares.stop_all();
            }
        }
        pause = IDLE_SWEEP_INTERVAL;
        if services.is_over_resident_bytes() {
            shed_bytes(services, &serving(shards));
            pause = OVER_LIMIT_SWEEP_INTERVAL;
        }
        let excess = excess(services);
        if excess > 0 {
            sweep(services, &serving(shards), excess);
            pause = OVER_LIMIT_SWEEP_INTERVAL;
        } else {
            sweep(services, &serving(turns.next().unwrap_or_default()), 0);
        }
    }
}

/// How many shards each idle sweep must scan, so that every shard is scanned within `idle_ns / IDLE_SHARE`.
fn shards_per_sweep(idle_ns: u64, shards: usize) -> usize {
    let sweeps = idle_ns / IDLE_SHARE / IDLE_SWEEP_INTERVAL.as_nanos() as u64;
    shards
        .div_ceil(sweeps.clamp(1, shards.max(1) as u64) as usize)
        .max(1)
}

fn serving(shards: &[ShardHandle]) -> Vec<Arc<ShardTerm>> {
    shards.iter().filter_map(ShardHandle::serving).collect()
}

/// Passivates the `excess` least recently used aggregates of these shards, and all that are past the idle
/// timeout.
fn sweep(services: &Services, terms: &[Arc<ShardTerm>], excess: usize) {
    let now_ns = services.clock.monotonic_ns();
    let idle_since = now_ns.saturating_sub(services.limits.idle_ns);
    // The aggregates to passivate, in a max-heap by time of last use. Most aggregates were used more recently
    // than the heap's top, so one comparison rules them out.
    let mut oldest: BinaryHeap<(u64, usize, StreamName)> = BinaryHeap::new();
    for (place, term) in terms.iter().enumerate() {
        for entry in &term.registry {
            let occupancy = &entry.value().occupancy;
            let used = occupancy.last_used_ns();
            let is_wanted = used < idle_since
                || oldest.len() < excess
                || oldest.peek().is_some_and(|(newest, ..)| used < *newest);
            if !is_wanted || !occupancy.is_idle() {
                continue;
            }
            oldest.push((used, place, entry.key().clone()));
            let is_recent = |(newest, ..): &(u64, usize, StreamName)| *newest >= idle_since;
            if oldest.len() > excess && oldest.peek().is_some_and(is_recent) {
                oldest.pop();
            }
        }
    }
    for (_, place, stream) in oldest.into_sorted_vec() {
        terms[place].passivate(&stream);
    }
}

/// Passivates aggregates with large states or Bloom filters, least recently used first, until the rest fit in
/// `max_resident_bytes`. The most recently used large state always stays. Otherwise a state that exceeds the limit on
/// its own would be reloaded for every command.
fn shed_bytes(services: &Services, terms: &[Arc<ShardTerm>]) {
    let mut large = Vec::new();
    for term in terms {
        for entry in &term.registry {
            let occupancy = &entry.value().occupancy;
            let bytes = occupancy.large_bytes.load(Ordering::Relaxed);
            if bytes > 0 {
                let is_state = occupancy.has_large_state.load(Ordering::Relaxed);
                let stream = entry.key().clone();
                large.push((occupancy.last_used_ns(), bytes, term, stream, is_state));
            }
        }
    }
    let mut total: usize = large.iter().map(|(_, bytes, ..)| bytes).sum();
    let max = services.max_resident_bytes;
    if total <= max {
        // The bytes over the limit belong to actors that are already being passivated.
        return;
    }
    large.sort_unstable_by_key(|(used, ..)| *used);
    if let Some(newest) = large.iter().rposition(|(.., is_state)| *is_state) {
        large.remove(newest);
    }
    for (_, bytes, term, stream, _) in large {
        if total > max - max / 32 && term.passivate(&stream) {
            total -= bytes;
        }
    }
}

/// How many aggregates to passivate to get a little below `max_resident`; 0 if the node is within that limit.
fn excess(services: &Services) -> usize {
    let max = services.limits.max_resident;
    let resident = services.resident();
    if resident <= max {
        return 0;
    }
    resident - max + max / 32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shard_is_looked_at_within_an_eighth_of_the_idle_time() {
        let second = 1_000_000_000;
        assert_eq!(shards_per_sweep(120 * second, 8), 1);
        assert_eq!(shards_per_sweep(120 * second, 32), 3);
        assert_eq!(shards_per_sweep(1, 8), 8);
        assert_eq!(shards_per_sweep(120 * second, 0), 1);
        for idle_s in 1..200 {
            for shards in 1..70_usize {
                let sweeps = shards.div_ceil(shards_per_sweep(idle_s * second, shards)) as u64;
                assert!(
                    sweeps <= (idle_s / IDLE_SHARE).max(1),
                    "{idle_s} s, {shards} shards"
                );
            }
        }
    }
}
