//! Distributes the projection of scoped views, shard by shard, among the nodes that share a database. Runs while this
//! node is the database's writer.
//!
//! ```text
//! non-writer --offer--> writer --loan--> non-writer, now a holder --rows, offsets and a report--> database --report--> writer
//! ```
//!
//! A *loan* delegates shards of a view build to non-writers, which are then
//! called *holders*. Holders only project events. Before any other operation on the build, the writer's supervisor
//! takes the shards back, so swaps, purges, retries and deployments work as they do with one node. Afterwards this
//! module delegates the shards again.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use phalanx_actors::names::ShardId;
use phalanx_answers::projections::StoreRole;
use tokio::time::Instant;

use crate::pipeline::supervisor::SupervisorMessage;
use crate::pipeline::work::LoanWork;
use crate::query::views::Shared;
use crate::state::build::{Build, BuildId};
use crate::state::entry::Entry;
use crate::state::loan::{Holder, Loan, Offer, SessionId, ViewCode};

/// How often the writer reconsiders which nodes should project which shards.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// How often the writer polls for other nodes' commits while a delegated shard lags. A different interval applies
/// while a query is waiting.
const COLLECT_INTERVAL: Duration = Duration::from_millis(25);

/// If a delegated shard makes no progress for this many checks, its node is temporarily barred from projecting the
/// view. If the shard stalls on every node, it returns to the writer, whose status then shows the failure.
const STALL_ROUNDS: u32 = 20;
const EXCLUSION_TIME: Duration = Duration::from_secs(300);

pub(super) struct Lender {
    shared: Arc<Shared>,
    node: String,
    stalls: Stalls,
    /// When each exclusion ends, by view and node.
    excluded: HashMap<(&'static str, String), Instant>,
}

/// Counts how many checks found a delegated shard lagging at the same offset. Keyed by view build, shard and offset,
/// and then by the node that projects the shard.
type Stalls = HashMap<(BuildId, ShardId, u64), HashMap<String, u32>>;

impl Lender {
    /// Runs until dropped. While a query is waiting, polls for other nodes' commits every `interval`.
    pub(super) async fn run(shared: Arc<Shared>, node: String, interval: Duration) {
        let mut lender = Self {
            shared: Arc::clone(&shared),
            node,
            stalls: Stalls::new(),
            excluded: HashMap::new(),
        };
        let rounds = async {
            loop {
                tokio::time::sleep(ROUND_INTERVAL).await;
                lender.round().await;
            }
        };
        tokio::join!(rounds, collect(&shared, interval));
    }

    async fn round(&mut self) {
        let shared = Arc::clone(&self.shared);
        let stalls = std::mem::take(&mut self.stalls);
        if !shared.standing.is(StoreRole::Writing) || shared.offer(&self.node).views.is_empty() {
            return;
        }
        // Poll for other nodes' commits here too. `collect` polls only when a shard lags, so it would miss a
        // dead-letter retry, which changes rows without advancing an offset.
        shared
            .writer
            .loans(|reply| LoanWork::Collect { reply })
            .await;
        let Some(mut offers) = shared
            .writer
            .loans(|reply| LoanWork::Offers { reply })
            .await
        else {
            return;
        };
        // If two nodes have the same name, one may belong to a clone of this cluster. Delegate nothing then, so that
        // the clone's events cannot end up in the views.
        let mut names = BTreeSet::from([&self.node]);
        if !offers.values().all(|offer| names.insert(&offer.node)) {
            offers.clear();
        }
        self.excluded.retain(|_, until| *until > Instant::now());
        let _alone = shared.planning.lock().await;
        let own = shared.offer(&self.node);
        for entry in shared.entries.all() {
            for build in entry.builds() {
                self.exclude_stalled(&entry, &build, &stalls);
                let wanted = self.wanted(&entry, &build, &own, &offers);
                let terms = |it: &Loan| Loan {
                    id: 0,
                    ..it.clone()
                };
                if wanted.as_ref().map(terms) != build.sharing.loan().as_deref().map(terms) {
                    shared.lend(build.id, wanted).await;
                }
            }
        }
    }

    fn exclude_stalled(&mut self, entry: &Entry, build: &Build, before: &Stalls) {
        let Some(loan) = build.sharing.loan() else {
            return;
        };
        for (shard, progress) in build.by_shard() {
            let is_behind = progress.reached() < self.shared.feed.committed_position(shard);
            let Some(holder) = loan.holder(shard).filter(|_| is_behind) else {
                continue;
            };
            let stall = (build.id, shard, progress.reached());
            let by_holder = self
                .stalls
                .entry(stall)
                .or_insert_with(|| before.get(&stall).cloned().unwrap_or_default());
            let rounds = by_holder.entry(holder.node.clone()).or_default();
            *rounds += 1;
            if rounds.is_multiple_of(STALL_ROUNDS) {
                phalanx_base::warn!(
                    projection = entry.name,
                    shard,
                    holder = holder.node,
                    "a node is making no progress projecting a shard into this view; reassigning its share of the \
                     work to other nodes"
                );
                self.excluded.insert(
                    (entry.name, holder.node.clone()),
                    Instant::now() + EXCLUSION_TIME,
                );
            }
        }
    }

    /// Decides which shards of `build` other nodes should project. Returns `None` if this node should keep them all.
    fn wanted(
        &self,
        entry: &Entry,
        build: &Build,
        own: &Offer,
        offers: &BTreeMap<SessionId, Offer>,
    ) -> Option<Loan> {
        let code = *own.views.get(entry.name)?;
        if entry.is_paused() || !build.definition.as_ref()?.is_scoped() {
            return None;
        }
        // Do not delegate a suspended build, or a rebuild that needs a bulk load. Only the database's writer node
        // supports suspension and bulk loading.
        if (build.is_rebuild() && self.shared.is_far_behind(build, 0))
            || build.is_suspended.load(Ordering::Relaxed)
        {
            return None;
        }
        // Other nodes would run the view's current code, so delegate only if that code is known to have written the
        // existing rows.
        let has_notes = build.notes.lock().is_some();
        if !has_notes || build.awaits_comparison(self.shared.program) || build.is_outdated() {
            return None;
        }
        let can_fill = |offer: &Offer| {
            offer.views.get(entry.name) == Some(&code)
                && !self
                    .excluded
                    .contains_key(&(entry.name, offer.node.clone()))
        };
        let mut non_writers: Vec<(&SessionId, &Offer)> =
            offers.iter().filter(|(_, it)| can_fill(it)).collect();
        non_writers.sort_by_key(|(_, it)| &it.node);
        let mut replicas = vec![&own.replicas];
        replicas.extend(non_writers.iter().map(|(_, it)| &it.replicas));
        let shares = assign(self.shared.shards, &replicas).into_iter().skip(1);
        let holders: Vec<Holder> = (non_writers.into_iter().zip(shares))
            .filter(|(_, shards)| !shards.is_empty())
            .map(|((session, offer), shards)| Holder {
                node: offer.node.clone(),
                session: *session,
                shards,
            })
            .collect();
        (!holders.is_empty()).then(|| Loan {
            id: rand::random(),
            code,
            tracked: build.changes.tracked(),
            holders,
        })
    }
}

/// Divides the shards evenly among the nodes, round-robin. `replicas` lists the shards that each node has a replica
/// of. A node prefers those shards, starting with the least replicated. The first node is the database's writer, and
/// always gets shard 0, whose projector stores `BuildNotes`.
fn assign(shards: u32, replicas: &[&BTreeSet<ShardId>]) -> Vec<BTreeSet<ShardId>> {
    let mut shares = vec![BTreeSet::new(); replicas.len()];
    shares[0].insert(0);
    let mut free: Vec<ShardId> = (1..shards).collect();
    free.sort_by_cached_key(|shard| replicas.iter().filter(|it| it.contains(shard)).count());
    for node in (0..replicas.len()).cycle().skip(1).take(free.len()) {
        let local = free.iter().position(|shard| replicas[node].contains(shard));
        shares[node].insert(free.remove(local.unwrap_or(0)));
    }
    shares
}

/// Makes the writer poll for the commits of other nodes whenever their delegated shards are expected to advance.
async fn collect(shared: &Shared, interval: Duration) {
    let lent = || {
        let builds = shared
            .entries
            .all()
            .into_iter()
            .flat_map(|entry| entry.builds());
        builds.filter(|it| it.sharing.loan().is_some() && shared.standing.is(StoreRole::Writing))
    };
    let is_behind = |build: Arc<Build>| {
        let mut shards = build.by_shard();
        shards.any(|(shard, it)| {
            it.reached() < shared.feed.committed_position(shard) && !build.sharing.holds(shard)
        })
    };
    loop {
        let pause = if lent().next().is_some() {
            COLLECT_INTERVAL
        } else {
            ROUND_INTERVAL
        };
        let hurried = async {
            shared.writer.hurried().await;
            tokio::time::sleep(interval).await;
        };
        let is_awaited = tokio::time::timeout(pause, hurried).await.is_ok();
        if lent().any(|build| is_awaited || is_behind(build)) {
            while shared
                .writer
                .loans(|reply| LoanWork::Collect { reply })
                .await
                == Some(true)
            {}
        }
    }
}

impl Shared {
    pub(super) fn offer(&self, node: &str) -> Offer {
        let entries = self.entries.all().into_iter();
        let definitions = entries
            .filter(|it| !it.is_withdrawn.load(Ordering::Relaxed))
            .map(|it| it.definition());
        Offer {
            node: node.to_owned(),
            replicas: (0..self.shards)
                .filter(|shard| self.feed.has_replica(*shard))
                .collect(),
            views: (definitions.filter(|it| it.is_scoped()))
                .map(|it| (it.name.to_owned(), ViewCode::of(&it, self.program)))
                .collect(),
        }
    }

    /// Takes back the shards of `build` that other nodes project, and then delegates those in `loan`. Nothing is
    /// delegated while an operation needs the build's projectors to run on this node. The caller must hold the
    /// `planning` lock.
    pub(super) async fn lend(&self, build: BuildId, loan: Option<Loan>) {
        let (reply, done) = tokio::sync::oneshot::channel();
        // If the supervisor has stopped, the send fails and drops `reply`, so the wait below ends at once.
        let _gone = self
            .supervisor
            .send_message(SupervisorMessage::Lend { build, loan, reply });
        let _stopping = done.await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_even_and_follow_the_replicas() {
        let replicas = [[0, 5], [3, 4], [1, 2]].map(BTreeSet::from);
        assert_eq!(assign(6, &replicas.each_ref()), replicas);
        let (all, none): (BTreeSet<ShardId>, _) = ((0..8).collect(), BTreeSet::new());
        let shares = assign(8, &[&none, &all, &none]);
        assert_eq!(Vec::from_iter(shares.iter().map(BTreeSet::len)), [3, 3, 2]);
        assert_eq!(BTreeSet::from_iter(shares.into_iter().flatten()), all);
        assert_eq!(assign(1, &[&none, &all]), [BTreeSet::from([0]), none]);
    }
}
