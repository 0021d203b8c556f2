//! Offers to project shards for the node that is the shared database's [writer](super::lender), and projects the
//! shards that the writer delegates to this node.
//!
//! It is harmless if this node notices late that a shard was taken back, because each commit checks that the shard is
//! still delegated to this node.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::Instant;

use super::polling::PolledMetadata;
use crate::pipeline::work::LoanWork;
use crate::query::views::Shared;
use crate::state::build::Build;
use crate::state::entry::Entry;
use crate::state::loan::{Borrowed, Loan, SessionId, ViewCode};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Borrower {
    /// The database session in which this node last offered to project shards.
    session: Option<SessionId>,
    next_offer: Instant,
    filled: Vec<Filled>,
}

struct Filled {
    /// The `Build` instance that queries use. A deployment that stops the projectors replaces this instance.
    shown: Weak<Build>,
    /// A separate instance of the same build, which this node's projectors use.
    copy: Arc<Build>,
}

impl Borrower {
    pub(super) fn new() -> Self {
        Self {
            session: None,
            next_offer: Instant::now(),
            filled: Vec::new(),
        }
    }

    /// Periodically tells the writing node that this node can project shards for it. Does so only while this node
    /// receives the events of all shards.
    pub(super) async fn offer(&mut self, shared: &Shared, node: &str) {
        let is_informed =
            shared.missing.load(Ordering::Relaxed) == 0 && shared.feed.isolated_for().is_zero();
        if Instant::now() < self.next_offer || !is_informed {
            return;
        }
        self.next_offer = Instant::now() + HEARTBEAT_INTERVAL;
        let offer = shared.offer(node);
        if !offer.views.is_empty() {
            let filled = self.filled.iter().map(|it| it.copy.id).collect();
            self.session = shared
                .writer
                .loans(|reply| LoanWork::Offer {
                    offer,
                    filled,
                    reply,
                })
                .await
                .flatten();
        }
    }

    /// Starts and stops projectors to match the shards that the writing node currently delegates to this node.
    pub(super) async fn follow(&mut self, shared: &Shared, seen: &PolledMetadata) {
        // Skip this round if a deployment holds the lock. Waiting would delay the next poll of the database, and
        // queries wait for that poll.
        let Ok(_alone) = shared.planning.try_lock() else {
            return;
        };
        let mut lent = self.lent(shared, seen);
        for filled in std::mem::take(&mut self.filled) {
            if let Some(shown) = filled.shown.upgrade() {
                shown.handled.fetch_add(
                    filled.copy.handled.swap(0, Ordering::Relaxed),
                    Ordering::Relaxed,
                );
            }
            let same = lent.iter().position(|(_, shown, _, borrowed)| {
                Arc::as_ptr(shown) == filled.shown.as_ptr()
                    && filled.copy.sharing.borrowed == Some(*borrowed)
            });
            if let Some(at) = same {
                lent.swap_remove(at);
                self.filled.push(filled);
            } else {
                shared.stop_projectors(filled.copy.id).await;
            }
        }
        for (entry, shown, loan, borrowed) in lent {
            let mut copy = shown.redefined(&entry.definition());
            copy.rebuild
                .store(shown.id != entry.live().id, Ordering::Relaxed);
            copy.changes.track(&loan.tracked);
            copy.sharing.borrowed = Some(borrowed);
            copy.sharing.set_loan(Some(loan));
            let (shown, copy) = (Arc::downgrade(&shown), Arc::new(copy));
            shared.fill(&entry, &copy);
            self.filled.push(Filled { shown, copy });
        }
    }

    /// Returns the view builds in which the writing node has delegated shards to this node's database session. Omits a
    /// build if this node's code for the view differs from the writing node's.
    fn lent(
        &self,
        shared: &Shared,
        seen: &PolledMetadata,
    ) -> Vec<(Arc<Entry>, Arc<Build>, Loan, Borrowed)> {
        let mut lent = Vec::new();
        for entry in shared.entries.all() {
            let mut builds = entry.builds();
            // A just-promoted rebuild may be listed twice.
            builds.dedup_by_key(|build| build.id);
            for build in builds {
                if let Some((session, loan)) = self.session.zip(seen.loan(build.id))
                    && loan.holders.iter().any(|it| it.session == session)
                    && loan.code == ViewCode::of(&entry.definition(), shared.program)
                    && !build.is_outdated()
                    && !entry.is_withdrawn.load(Ordering::Relaxed)
                {
                    let borrowed = Borrowed {
                        loan: loan.id,
                        session,
                    };
                    lent.push((Arc::clone(&entry), build, loan, borrowed));
                }
            }
        }
        lent
    }

    pub(super) async fn stop(&mut self, shared: &Shared) {
        for filled in std::mem::take(&mut self.filled) {
            shared.stop_projectors(filled.copy.id).await;
        }
    }
}
