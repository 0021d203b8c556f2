//! The writer task's part in delegating the projection of shards to other nodes (a *loan*). The node with the writer
//! lock delegates shards, takes them back, and collects progress reports. The other nodes commit the batches of the
//! shards delegated to them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use phalanx_base::util::failpoints::crash_point;
use tokio::sync::oneshot;

use super::{Writer, by_build};
use crate::pipeline::work::{Batch, LoanWork};
use crate::state::build::Build;
use crate::state::error::StoreError;
use crate::state::loan::{Loan, Report};
use crate::state::notes::Note;
use crate::store::postgres::loans::PAGE_REPORTS;

impl Writer {
    pub(super) async fn handle_loans(&mut self, work: LoanWork) {
        match work {
            LoanWork::Offer {
                offer,
                filled,
                reply,
            } => {
                self.ledgers.retain(|build, _| filled.contains(build));
                // Only log a failure here. If the database session is broken, `WriterElection` detects that.
                match self.store.offer(&offer).await {
                    Ok(session) => drop(reply.send(session)),
                    Err(error) => {
                        phalanx_base::debug!(%error, "failed to offer this node's help with updating views to the \
                            node that holds the writer lock")
                    }
                }
            }
            _ if self.store.may_write().is_err() => {}
            LoanWork::Offers { reply } => {
                let offers = self.store.offers().await;
                self.answer(reply, offers).await;
            }
            LoanWork::Lend { build, loan, reply } => {
                let lent = self.lend(build, loan).await;
                self.answer(reply, lent).await;
            }
            LoanWork::Recall { build, reply } => {
                let recalled = self.recall(&build).await;
                self.answer(reply, recalled).await;
            }
            LoanWork::Collect { reply } => {
                let collected = self.collect().await;
                self.answer(reply, collected).await;
            }
        }
    }

    /// Sends the result if it is a success. On failure, gives up the writer lock instead, so that the next writer takes
    /// back all delegated shards.
    async fn answer<T>(&mut self, reply: oneshot::Sender<T>, result: Result<T, StoreError>) {
        match result {
            Ok(done) => drop(reply.send(done)),
            Err(error) => self.give_up(&[], &error).await,
        }
    }

    async fn lend(&mut self, build: Arc<Build>, loan: Loan) -> Result<(), StoreError> {
        if let Some(load) = self.load_of(&build) {
            // Shards cannot be delegated during a bulk load, so flush it. `Lender` will repeat its request later.
            load.is_cut_short = true;
            load.begin_flush();
            return Ok(());
        }
        // Load the build's state before other nodes can change it. Their reports hold only differences, such as the
        // number of new dead letters, which are added to this state.
        self.ledger(&build).await?;
        self.store.lend(build.id, &loan).await?;
        build.sharing.set_loan(Some(loan));
        for (_, progress) in build.by_shard().filter(|(it, _)| !build.sharing.holds(*it)) {
            progress.set_failure(None);
            progress.set_oldest_us(0);
        }
        self.lent.insert(build.id, build);
        Ok(())
    }

    async fn recall(&mut self, build: &Build) -> Result<(), StoreError> {
        self.store.recall(Some(build.id)).await?;
        while self.collect().await? {}
        self.lent.remove(&build.id);
        // Discard the cached state, which lacks the dead letters that the other nodes stored.
        self.ledgers.remove(&build.id);
        build.sharing.set_loan(None);
        Ok(())
    }

    /// Takes back all shards that former writers delegated to other nodes.
    pub(super) async fn recall_all(&mut self) -> Result<(), StoreError> {
        self.store.recall(None).await?;
        while self.collect().await? {}
        Ok(())
    }

    /// Publishes the commits that other nodes have reported for their delegated shards. Returns whether more may
    /// remain.
    async fn collect(&mut self) -> Result<bool, StoreError> {
        let reports = Box::pin(self.store.take_reports()).await?;
        let has_more = reports.len() == PAGE_REPORTS;
        for report in reports {
            if !report.purges.noted.is_empty() {
                self.purge_notice.store(true, Ordering::Release);
            }
            if let Some((build, ledger)) = self
                .lent
                .get(&report.build)
                .zip(self.ledgers.get_mut(&report.build))
            {
                ledger.publish_report(build, report);
            }
        }
        Ok(has_more)
    }

    /// Commits batches for shards delegated to this node. If the writing node has taken a shard back, that shard's
    /// batch gets an error reply and is removed from `batches`.
    pub(super) async fn try_commit_borrowed(
        &mut self,
        batches: &mut Vec<Batch>,
    ) -> Result<(), StoreError> {
        self.store.begin_borrowed().await?;
        for of_build in by_build(batches) {
            let build = Arc::clone(&of_build[0].build);
            match build.sharing.borrowed {
                Some(to) if self.store.is_lent(build.id, to).await? => {
                    let report = self.write_borrowed(&build, of_build).await?;
                    self.store.move_offsets(&report.moves).await?;
                    self.store.put_report(&report).await?;
                }
                _ => build.sharing.is_recalled.store(true, Ordering::Relaxed),
            }
        }
        crash_point!("projection::before_commit");
        self.store.commit().await?;
        crash_point!("projection::after_commit");
        for batch in batches.extract_if(.., |it| {
            it.build.sharing.is_recalled.load(Ordering::Relaxed)
        }) {
            let error = StoreError::Away(
                "this node can no longer update the view for this shard, because the node with the writer lock has \
                 taken the shard back"
                    .to_owned(),
            );
            let _gone = batch.reply.send(Err(Arc::new(error)));
        }
        Ok(())
    }

    async fn write_borrowed(
        &mut self,
        build: &Build,
        batches: &mut [Batch],
    ) -> Result<Report, StoreError> {
        let before = self.ledger(build).await?.0.parked.counts();
        self.write(build, batches).await?;
        let after = self.ledger(build).await?.0.parked.counts();
        let mut report = Report {
            build: build.id,
            letters: [after[0] - before[0], after[1] - before[1]],
            ..Report::default()
        };
        for Batch { update, .. } in batches {
            report.moves.extend(&update.moves);
            for note in update.notes.drain(..) {
                match note {
                    Note::Skipped(events) => report.skipped += events,
                    note => report.notes.push(note),
                }
            }
            report.picks.extend(std::mem::take(&mut update.picks).0);
            report.purges.merge(&update.purges);
            if update.is_out_of_turn {
                report.out_of_turn += 1;
            } else {
                let changes = update.workspace.iter().flat_map(|it| it.changes_by_shard());
                report
                    .rows
                    .extend(build.changes.describe(changes.filter(|it| build.shows(it))));
            }
        }
        Ok(report)
    }
}
