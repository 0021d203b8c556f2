//! Stops one principal from exhausting a node's shared resources.
//!
//! Concurrency and rate limits follow one rule: the more a principal holds, the more must stay free for others. So a
//! busy principal gets most of an idle node, and a principal that holds nothing is admitted while any capacity remains.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_base::settings::{Settings, max_waiting_pulls};
use phalanx_base::util::rate_limit::Bucket;

/// The minimum number of idempotent replays (retries answered with the original reply) per second that are
/// exempt from a caller's rate limit. It is enough to retry a batch of the maximum size.
const MIN_FREE_REPLAYS: u32 = 1000;
/// The limit of unexpired stream tickets per node.
const MAX_TICKETS: usize = 10_000;

/// A limited resource shared by callers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    Streams,
    Pulls,
    /// Requests other than reads.
    Requests,
    Reads,
    ForwardedQueries,
    Tickets,
}

const RESOURCES: usize = Resource::Tickets as usize + 1;

impl Resource {
    fn name(self) -> &'static str {
        match self {
            Self::Streams => "open streams",
            Self::Pulls => "waiting pulls",
            Self::Requests => "requests in flight",
            Self::Reads => "read requests in flight",
            Self::ForwardedQueries => "forwarded queries in flight",
            Self::Tickets => "unexpired stream tickets",
        }
    }
}

/// One principal's usage on this node, across all its tokens.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    requests: Bucket,
    replays: Bucket,
    held: [AtomicUsize; RESOURCES],
}

impl Usage {
    /// Counts a request against a rate limit, or returns the time to wait.
    pub(super) fn count(&self, rate: u32, now_ns: u64) -> Result<(), Duration> {
        self.requests.take(rate, now_ns)
    }

    /// Counts `count` further requests against the rate limit, even if that exceeds it.
    pub(super) fn charge(&self, rate: u32, count: usize, now_ns: u64) {
        self.requests.overdraw(rate, count as u64, now_ns);
    }

    /// Refunds the rate limit's charge for an idempotent replay. Returns `false`, and refunds nothing, if the
    /// principal has used up its allowance of free replays.
    pub(super) fn refund(&self, rate: u32, now_ns: u64) -> bool {
        let is_free = self
            .replays
            .take(rate.max(MIN_FREE_REPLAYS), now_ns)
            .is_ok();
        if is_free {
            self.requests.give_back(rate);
        }
        is_free
    }

    fn held(&self, resource: Resource) -> &AtomicUsize {
        &self.held[resource as usize]
    }
}

/// What is needed to compute a caller's fair share of the node's resources: its principal, usage and limits.
#[derive(Debug, Clone, Copy)]
pub struct Holder<'a> {
    pub(super) principal: &'a str,
    pub(super) usage: &'a Arc<Usage>,
    /// Whether the caller's grants use `{subject}` or a claim, marking it as one customer among many.
    pub(super) is_personal: bool,
    /// The limit on open streams that the caller's roles set. If present, it applies instead of the fair share.
    pub(super) max_streams: Option<u32>,
}

impl Holder<'_> {
    /// How much capacity must stay free for other callers when this caller, which already has `held` units, takes one
    /// more. On an idle node, an `is_personal` caller can thus use a third of the capacity, and any other caller four
    /// fifths.
    fn reserve(self, held: usize) -> usize {
        match self.is_personal {
            true => held.saturating_mul(2),
            false => held.div_ceil(4),
        }
    }
}

/// Why a caller gets no more of a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Exhausted {
    #[error("the caller's roles allow at most {0} open streams on this node (max_streams)")]
    MaxStreams(u32),
    #[error("the caller has {held} {} on this node; the remaining capacity is reserved for other callers", .resource.name())]
    Share { resource: Resource, held: usize },
    #[error("this node has too many {}", .0.name())]
    Full(Resource),
}

#[derive(Debug)]
struct Pool {
    capacity: usize,
    used: AtomicUsize,
}

/// Each resource's capacity and usage, from which fair shares are computed. The total capacity is enforced here only
/// for stream tickets; other code enforces it for the other resources.
#[derive(Debug)]
pub struct Pools([Arc<Pool>; RESOURCES]);

impl Pools {
    pub fn new(settings: &Settings) -> Self {
        // In the order of `Resource`.
        let capacities = [
            settings.http.max_event_streams,
            max_waiting_pulls(settings.cluster.shards),
            settings.actors.max_in_flight,
            settings.actors.max_in_flight,
            settings.transport.max_calls_in_flight / 2,
            MAX_TICKETS,
        ];
        Self(capacities.map(|capacity| {
            let used = AtomicUsize::new(0);
            Arc::new(Pool { capacity, used })
        }))
    }

    /// Takes one unit, for as long as the permit lives.
    pub fn take(&self, resource: Resource, holder: Holder<'_>) -> Result<Permit, Exhausted> {
        let pool = &self.0[resource as usize];
        let used = pool.used.fetch_add(1, Ordering::Relaxed);
        let held = holder.usage.held(resource).fetch_add(1, Ordering::Relaxed);
        // On refusal, dropping the permit undoes both increments.
        let permit = Permit {
            resource,
            pool: Arc::clone(pool),
            usage: Arc::clone(holder.usage),
        };
        let own_limit = holder.max_streams.filter(|_| resource == Resource::Streams);
        match (own_limit, pool.capacity.checked_sub(used + 1)) {
            (Some(most), _) if held >= most as usize => Err(Exhausted::MaxStreams(most)),
            (None, Some(left)) if left < holder.reserve(held) => {
                Err(Exhausted::Share { resource, held })
            }
            (None, None) if held > 0 || resource == Resource::Tickets => {
                Err(Exhausted::Full(resource))
            }
            _ => Ok(permit),
        }
    }
}

/// One unit of a resource.
#[derive(Debug)]
pub struct Permit {
    resource: Resource,
    pool: Arc<Pool>,
    usage: Arc<Usage>,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.pool.used.fetch_sub(1, Ordering::Relaxed);
        let held = self.usage.held(self.resource);
        held.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A rate limit shared by all callers. Fair shares are based on roughly the last second's usage.
#[derive(Debug, Default)]
pub struct SharedRate {
    bucket: Bucket,
    recent: Mutex<HashMap<String, DecayingCount>>,
}

/// An exponentially decaying count. With its one-second time constant, it converges to the rate per second.
#[derive(Debug, Clone, Copy)]
struct DecayingCount {
    count: f64,
    at_ns: u64,
}

impl DecayingCount {
    /// A principal is no longer tracked once its count has decayed below this.
    const NEGLIGIBLE: f64 = 0.1;

    fn at(self, now_ns: u64) -> f64 {
        let elapsed = Duration::from_nanos(now_ns.saturating_sub(self.at_ns));
        self.count * (-elapsed.as_secs_f64()).exp()
    }
}

impl SharedRate {
    /// Admits one request, or returns an upper bound on the time to wait. `holder` is `None` if `[auth]` is not
    /// configured.
    pub fn take(&self, rate: u32, holder: Option<Holder<'_>>, now_ns: u64) -> Result<(), Duration> {
        let Some(holder) = holder else {
            return self.bucket.take(rate, now_ns);
        };
        let mut recent = self.recent.lock();
        let held = recent.get(holder.principal).map_or(0.0, |it| it.at(now_ns));
        let reserve = holder.reserve(held as usize) as u64;
        self.bucket.take_leaving(rate, reserve, now_ns)?;
        let taken = DecayingCount {
            count: held + 1.0,
            at_ns: now_ns,
        };
        if let Some(known) = recent.get_mut(holder.principal) {
            *known = taken;
            return Ok(());
        }
        if recent.len() == recent.capacity() {
            recent.retain(|_, it| it.at(now_ns) >= DecayingCount::NEGLIGIBLE);
        }
        recent.insert(holder.principal.to_owned(), taken);
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    const MILLISECOND_NS: u64 = 1_000_000;

    pub(crate) fn backend(usage: &Arc<Usage>) -> Holder<'_> {
        Holder {
            principal: "backend",
            usage,
            is_personal: false,
            max_streams: None,
        }
    }

    fn customer(usage: &Arc<Usage>) -> Holder<'_> {
        Holder {
            principal: "customer",
            is_personal: true,
            ..backend(usage)
        }
    }

    fn streams(capacity: usize) -> Pools {
        let mut settings = Settings::default();
        settings.http.max_event_streams = capacity;
        Pools::new(&settings)
    }

    fn take_all(pools: &Pools, holder: Holder<'_>) -> Vec<Permit> {
        let permits = (0..5000).map_while(|_| pools.take(Resource::Streams, holder).ok());
        permits.collect()
    }

    #[test]
    fn a_customer_reaches_a_third_and_a_backend_four_fifths() {
        let (pools, usage) = (streams(2000), Arc::default());
        assert_eq!(take_all(&pools, customer(&usage)).len(), 667);
        assert_eq!(take_all(&pools, backend(&usage)).len(), 1600);
        let stated = Holder {
            max_streams: Some(1990),
            ..customer(&usage)
        };
        assert_eq!(take_all(&pools, stated).len(), 1990);
    }

    #[test]
    fn nobody_takes_the_last_slot_as_a_second_one() {
        for capacity in 2..40 {
            let (pools, usage) = (streams(capacity), Arc::default());
            let held = take_all(&pools, backend(&usage));
            assert!((1..capacity).contains(&held.len()), "{capacity}");
        }
    }

    /// Simulates ten seconds under a shared limit of 100 requests a second, and returns how many of each caller's
    /// requests were admitted. Each caller is paired with the interval between its requests, in milliseconds.
    fn admitted<const N: usize>(callers: [(Holder<'_>, u64); N]) -> [u32; N] {
        let shared = SharedRate::default();
        let mut counts = [0; N];
        for now in 0..10_000_u64 {
            for ((holder, interval), count) in callers.iter().zip(&mut counts) {
                if now.is_multiple_of(*interval) {
                    let taken = shared.take(100, Some(*holder), now * MILLISECOND_NS);
                    *count += u32::from(taken.is_ok());
                }
            }
        }
        counts
    }

    #[test]
    fn a_flood_gets_only_the_rate_that_others_leave() {
        let usage = Arc::default();
        let [flood, teller] = admitted([(customer(&usage), 1), (backend(&usage), 20)]);
        assert_eq!(teller, 500);
        assert!((400..=600).contains(&flood), "{flood}");
        let [flood, quiet] = admitted([(backend(&usage), 1), (customer(&usage), 250)]);
        assert_eq!(quiet, 40);
        assert!((960..=1060).contains(&flood), "{flood}");
        let [alone] = admitted([(backend(&usage), 10)]);
        assert_eq!(alone, 1000);
    }

    #[test]
    fn replays_are_free_up_to_a_rate_of_their_own() {
        let usage = Usage::default();
        let replay = |_: &u32| usage.count(5, 0).map(|()| usage.refund(5, 0)).is_ok();
        assert_eq!((0..5000).take_while(replay).count(), 1005);
    }
}
