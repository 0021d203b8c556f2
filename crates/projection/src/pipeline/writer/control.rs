//! The writer's control operations, each in its own transaction.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use phalanx_actors::replay::ports::Feed;
use phalanx_actors::views::ProjectionDefinition;

use super::Writer;
use super::bulk_load::BulkLoad;
use crate::pipeline::plan::{Planned, plan, plan_some};
use crate::pipeline::work::Control;
use crate::state::build::{Build, Progress};
use crate::state::error::StoreError;
use crate::state::stored::BuildState;
use crate::store::postgres::server::{ShardEnd, WriterLock};

impl Writer {
    pub(super) async fn control(&mut self, control: Control) {
        // The caller may be gone; the operation still takes effect.
        match control {
            Control::Create {
                definition,
                original: None,
                reply,
            } => {
                let made = self.store.create(&definition, BuildState::Building).await;
                let _gone = reply.send(made);
            }
            Control::Create {
                definition,
                original: Some(original),
                reply,
            } => {
                let copied = Box::pin(self.store.copy(&original, &definition)).await;
                if let Err(error) = &copied {
                    self.give_up(&[], error).await;
                }
                let _gone = reply.send(copied);
            }
            Control::Swap { new, old, reply } => {
                let swapped = self.swap(&new, &old).await;
                if let Err(error) = &swapped {
                    self.store.report(error);
                }
                let _gone = reply.send(swapped);
            }
            Control::Drop { build } => {
                self.ledgers.remove(&build.id);
                self.loads.retain(|it| it.build.id != build.id);
                if let Err(error) = self.drop_build(&build).await {
                    self.store.roll_back().await;
                    phalanx_base::warn!(%error, "failed to drop a view's old tables; retrying at the next start");
                }
            }
            Control::Offsets { build, reply } => {
                let offsets = self.load_offsets(&build).await;
                if let Err(error) = &offsets {
                    self.store.report(error);
                }
                let _gone = reply.send(offsets);
            }
            Control::Pause {
                name,
                paused,
                reply,
            } => {
                let _gone = reply.send(self.store.set_paused(name, paused).await);
            }
            Control::Plan {
                stopped,
                definitions,
                reply,
            } => {
                let ids: Vec<_> = stopped.iter().map(|build| build.id).collect();
                let served: Vec<_> = stopped.iter().map(|build| build.name.to_string()).collect();
                // Drop the bulk loads of these views. Match by view name rather than build id, because `stopped` omits
                // rebuilds that were abandoned earlier.
                self.loads.retain(|it| !served.contains(&it.build.name));
                Box::pin(self.flush_offsets(stopped)).await;
                self.ledgers.retain(|build, _| !ids.contains(build));
                let planned = Box::pin(plan_some(&mut self.store, &definitions, &served)).await;
                if let Err(error) = &planned {
                    self.give_up(&[], error).await;
                }
                let _gone = reply.send(planned);
            }
            Control::Checkpoint { truncate, reply } => {
                let done = self.store.checkpoint(truncate).await;
                if let Err(error) = &done {
                    phalanx_base::warn!(%error, "failed to checkpoint the WAL of the read models");
                    self.store.report(error);
                }
                let _gone = reply.send(done.unwrap_or(false));
            }
            Control::StartOver { definitions, reply } => {
                self.loads.clear();
                self.ledgers.clear();
                let _gone = reply.send(Box::pin(self.start_over(&definitions)).await);
            }
            lock @ (Control::AcquireLock { .. }
            | Control::ReleaseLock { .. }
            | Control::RequestLock { .. }
            | Control::Ping { .. }) => Box::pin(self.handle_lock(lock)).await,
            Control::Purge(work) => Box::pin(self.handle_purge(work)).await,
            Control::Loans(work) => Box::pin(self.handle_loans(work)).await,
            // Handled in `run`.
            Control::Close { .. } => {}
        }
    }

    /// Loads the build's metadata, and returns its projectors' starting offsets.
    async fn load_offsets(&mut self, build: &Arc<Build>) -> Result<Vec<u64>, StoreError> {
        if build.awaits_recovery.load(Ordering::Relaxed)
            && build.sharing.borrowed.is_none()
            && self.load_of(build).is_none()
        {
            self.loads
                .push(BulkLoad::recover(build, self.store.dialect()));
        }
        let (ledger, _) = self.ledger(build).await?;
        build.bounds.horizon.lock().clone_from(&ledger.horizon);
        *build.notes.lock() = Some(ledger.notes.clone());
        ledger.parked.publish(build);
        let mut offsets = ledger.offsets.clone();
        if let Some(load) = self.load_of(build) {
            for (offset, moved) in offsets.iter_mut().zip(&load.moves) {
                *offset = moved.to;
            }
        }
        Ok(offsets)
    }

    /// Replaces the SQLite file with an empty one.
    async fn start_over(
        &mut self,
        definitions: &[Arc<ProjectionDefinition>],
    ) -> Result<Vec<Planned>, StoreError> {
        self.store.start_over().await?;
        Box::pin(plan(&mut self.store, definitions)).await
    }

    /// Handles writer-lock requests. Discards the builds' cached state when the lock is acquired or lost, because
    /// another writer may change the store in between.
    pub(super) async fn handle_lock(&mut self, work: Control) {
        match work {
            Control::AcquireLock {
                feed,
                ends,
                definitions,
                allow_older_version,
                reply,
            } => {
                self.ledgers.retain(|_, it| it.borrowed.is_some());
                self.lent.clear();
                self.loads.clear();
                let taken = self.acquire_lock(&*feed, &ends, &definitions, allow_older_version);
                let taken = Box::pin(taken).await;
                if taken.is_err() {
                    self.store.disconnect();
                }
                let _gone = reply.send(taken);
            }
            Control::ReleaseLock { reply } => {
                Box::pin(self.stage_loads()).await;
                self.ledgers.clear();
                self.store.release_writer_lock().await;
                let _gone = reply.send(());
            }
            Control::RequestLock { reply } => {
                let _gone = reply.send(self.store.request_writer_lock().await);
            }
            Control::Ping { ends, reply } => {
                let good = match self.store.ping().await {
                    Ok(()) => self.store.store_first_fingerprints(&ends).await,
                    Err(error) => Err(error),
                };
                if good.is_err() {
                    self.ledgers.clear();
                    self.store.disconnect();
                }
                let _gone = reply.send(good);
            }
            _ => {}
        }
    }

    async fn acquire_lock(
        &mut self,
        feed: &dyn Feed,
        ends: &[ShardEnd],
        definitions: &[Arc<ProjectionDefinition>],
        allow_older_version: bool,
    ) -> Result<(WriterLock, Vec<Planned>), StoreError> {
        let wanted = definitions.iter().map(|definition| &**definition);
        let lock = self
            .store
            .try_acquire_writer_lock(feed, ends, wanted, allow_older_version);
        let lock = lock.await?;
        let planned = match lock {
            WriterLock::Held => {
                self.recall_all().await?;
                Box::pin(plan(&mut self.store, definitions)).await?
            }
            WriterLock::Elsewhere | WriterLock::NotYet(_) => Vec::new(),
        };
        Ok((lock, planned))
    }

    async fn drop_build(&mut self, build: &Build) -> Result<(), StoreError> {
        self.store.begin().await?;
        self.store.drop_build(build.id, &build.tables).await?;
        self.store.commit().await
    }

    /// Replaces `old` with `new`, but only if `new` has caught up with it in every shard, so that the view never goes
    /// back in time.
    async fn swap(&mut self, new: &Build, old: &Build) -> Result<bool, StoreError> {
        self.store.may_write()?;
        let behind = |(new, old): (&Progress, &Progress)| new.reached() < old.reached();
        if new.shards.iter().zip(&old.shards).any(behind) {
            return Ok(false);
        }
        self.store.begin().await?;
        let swapped = async {
            self.store.swap(new, old).await?;
            self.store.commit().await
        };
        match swapped.await {
            Ok(()) => Ok(true),
            Err(error) => {
                self.store.roll_back().await;
                Err(error)
            }
        }
    }
}
