//! A projector's cached rows, and the changes and dead letters that it has not stored yet.
//!
//! The working set runs handlers and loads their rows on demand. Invariant: the cache equals the stored rows plus the
//! pending changes. So if those changes are discarded, the cache is discarded too.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use phalanx_actors::names::StreamName;
use phalanx_actors::projection::Key;
use phalanx_actors::views::{
    DecodedEvent, Halt, ProjectionDefinition, Scan, StoredForm, Workspace,
};
use tokio::sync::Semaphore;

use super::projector::{ProjectorContext, ProjectorError};
use super::work::{Outcome, Read, Update};
use super::workers::{Job, Turn};
use crate::state::build::Build;
use crate::state::error::StoreError;
use crate::state::notes::Note;
use crate::store::dead_letters::StoredDeadLetter;
use crate::store::postgres::as_stored;
use crate::store::postgres::indexes::MAX_BYTES;

/// A chunk of events within these limits runs on the projector's own task, without queueing for a worker. This favours
/// views that have caught up, whose chunks are small.
const QUICK_EVENTS: usize = 64;
const QUICK_TIME: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(super) struct WorkingSet {
    pub(super) context: ProjectorContext,
    pub(super) build: Arc<Build>,
    pub(super) definition: Arc<ProjectionDefinition>,
    /// Limits how many workers the projectors of this view build may use at once.
    share: Arc<Semaphore>,
    cache_rows: usize,
    /// The pending changes. `workspace` is `None` while the cache is empty or in use.
    pub(super) update: Update,
    /// Time spent in handlers for the last chunk.
    pub(super) busy: Duration,
}

impl WorkingSet {
    pub(super) fn new(
        context: ProjectorContext,
        build: Arc<Build>,
        definition: Arc<ProjectionDefinition>,
        share: Arc<Semaphore>,
    ) -> Self {
        let projectors = if definition.is_scoped() {
            build.shards.len()
        } else {
            1
        };
        Self {
            cache_rows: context.cache_rows.div_ceil(projectors.max(1)),
            context,
            build,
            definition,
            share,
            update: Update::default(),
            busy: Duration::ZERO,
        }
    }

    /// An upper bound on the number of changed rows and dead letters that are not stored yet.
    pub(super) fn changed(&self) -> usize {
        let rows = self.update.workspace.as_ref().map_or(0, |it| it.changed());
        rows + self.update.letters.len()
    }

    fn job(&mut self, mut events: Vec<DecodedEvent>) -> Job {
        let workspace = self.update.workspace.take().unwrap_or_else(|| {
            let workspace = Workspace::new(self.build.tables.clone(), self.cache_rows)
                .with_journal(Arc::clone(&self.context.journal));
            Box::new(match self.context.is_shared {
                true => workspace.with_stored_form(StoredForm {
                    most_key_bytes: MAX_BYTES,
                    of: as_stored,
                }),
                false => workspace,
            })
        });
        self.definition.coalesce(&mut events);
        Job::new(workspace, events)
    }

    /// Runs the view's handlers on `events`. An event that fails becomes a dead letter, which holds back its
    /// aggregate's later events.
    pub(super) async fn handle_events(
        &mut self,
        events: Vec<DecodedEvent>,
    ) -> Result<(), ProjectorError> {
        if events.is_empty() {
            return Ok(());
        }
        self.update.events += events.len() as u64;
        if !self.definition.compiled_sources().is_empty() {
            let erasures = events.iter().filter(|it| it.is_erasure());
            (self.update.notes).extend(erasures.map(|it| Note::Forget(it.stream.clone())));
        }
        let mut job = self.job(events);
        job.parked = self
            .parked_among(job.events.iter().map(|it| &it.stream))
            .await?;
        while job.left() > 0 {
            let (from, refusal);
            from = job.next;
            (job, refusal) = self.run(job).await?;
            let applied = job
                .events
                .get(from..job.next)
                .filter(|_| !job.parked.is_empty());
            for event in applied.unwrap_or_default() {
                if event.supersedes_letter() && job.parked.remove(&event.stream) {
                    self.update.letters.push((event.stream.clone(), None));
                }
            }
            if let Some((event, reason)) = job.events.get(job.next).zip(refusal) {
                // If an erasure fails for an aggregate that already has a dead letter, delete that dead letter. The one
                // created below replaces it.
                if !job.parked.insert(event.stream.clone()) && event.is_erasure() {
                    self.update.letters.push((event.stream.clone(), None));
                }
                let letter = StoredDeadLetter::new(
                    event,
                    reason,
                    1,
                    self.context.clock.now().as_microsecond(),
                );
                self.update
                    .letters
                    .push((event.stream.clone(), Some(letter)));
                job.next += 1;
            }
        }
        self.busy = job.busy;
        self.update.workspace = Some(job.workspace);
        Ok(())
    }

    /// Handles events, even those of aggregates that have a dead letter, until one fails. Returns the number of events
    /// handled, and the failed event with its reason, if any.
    pub(super) async fn attempt(
        &mut self,
        events: Vec<DecodedEvent>,
    ) -> Result<(usize, Option<(DecodedEvent, String)>), ProjectorError> {
        let (count, job) = (events.len(), self.job(events));
        let (job, refusal) = self.run(job).await?;
        self.update.workspace = Some(job.workspace);
        let refused = job.events.into_iter().nth(job.next).zip(refusal);
        Ok((if refused.is_some() { job.next } else { count }, refused))
    }

    /// Runs a job until it ends or an event fails. If one fails, also returns the reason.
    async fn run(&self, mut job: Job) -> Result<(Job, Option<String>), ProjectorError> {
        let is_slow = self.busy > QUICK_TIME || job.left() > QUICK_EVENTS;
        let mut turn: Option<Turn> = None;
        let mut wanted: (Vec<(usize, Key)>, Vec<Scan>) = Default::default();
        while job.left() > 0 {
            if (is_slow || job.busy > QUICK_TIME) && turn.as_ref().is_none_or(Turn::is_over) {
                drop(turn.take());
                turn = Some(
                    (self.context.workers)
                        .turn(Some(&self.share), self.build.is_rebuild())
                        .await,
                );
            }
            let slice;
            match &turn {
                Some(_) if self.build.is_stopping.load(Ordering::Relaxed) => {
                    return Err(ProjectorError::NotRunning);
                }
                Some(turn) => (job, slice) = turn.run(job).await,
                None => slice = job.run(Instant::now() + QUICK_TIME),
            }
            let keys = match slice.halt {
                None => continue,
                Some(Halt::Refused(reason)) => return Ok((job, Some(reason))),
                Some(Halt::Unavailable(reason)) => return Err(ProjectorError::Unavailable(reason)),
                Some(Halt::Wants(keys)) => keys,
            };
            let wants = (keys, job.workspace.take_scans());
            if slice.applied == 0 && wants == wanted {
                let rows = format!("{wants:?}");
                return Err(Arc::new(StoreError::Unread { rows }).into());
            }
            wanted = wants.clone();
            let (keys, scans) = wants;
            if self.build.is_rebuild() {
                // Release the worker: the read may wait for a bulk load's flush.
                drop(turn.take());
            }
            let read =
                self.context
                    .writer
                    .read(&self.build, |reply| Read::Rows { keys, scans, reply });
            let (loaded, scanned) = read.await?;
            job.workspace.insert(loaded);
            for (scan, rows) in wanted.1.iter().zip(scanned) {
                job.workspace.insert_scanned(scan, rows);
            }
        }
        Ok((job, None))
    }

    /// Finds which of `streams` have a dead letter, stored or pending.
    pub(super) async fn parked_among(
        &self,
        streams: impl Iterator<Item = &StreamName>,
    ) -> Outcome<HashSet<StreamName>> {
        let mut parked = HashSet::new();
        if self.build.letters.load(Ordering::Relaxed) > 0 {
            let streams = streams.cloned().collect();
            parked = (self
                .context
                .writer
                .read(&self.build, |reply| Read::Parked { streams, reply }))
            .await?;
        }
        for (stream, letter) in &self.update.letters {
            match letter {
                Some(_) => parked.insert(stream.clone()),
                None => parked.remove(stream),
            };
        }
        Ok(parked)
    }

    /// The stored dead letter of an aggregate.
    pub(super) async fn letter_of(&self, stream: &StreamName) -> Outcome<Option<StoredDeadLetter>> {
        let stream = stream.clone();
        (self
            .context
            .writer
            .read(&self.build, |reply| Read::Letter { stream, reply }))
        .await
    }

    /// Waits until the writer has stored or buffered the update.
    pub(super) async fn commit(&mut self) -> Outcome<()> {
        let update = std::mem::take(&mut self.update);
        self.update.workspace = self.context.writer.store(&self.build, update).await?;
        self.update.workspace.iter_mut().for_each(|it| it.stored());
        Ok(())
    }

    /// Discards the pending changes and the cached rows.
    pub(super) fn discard(&mut self) {
        self.update = Update::default();
    }
}
