//! Automatically repairs views whose rows may differ from what a replay would produce. A *build* is one set of a
//! view's tables.
//!
//! | if the live build | it gets |
//! |---|---|
//! | has new code or a newer module runtime | a retry of all dead letters, and a rebuild if a retry skipped or reordered events |
//! | has dead letters for events that an older binary could not read | a retry of those |
//! | has applied a shard's events out of time order | a rebuild |
//! | has merged events on a standby whose source has several shards | a rebuild after the promotion |
//! | has just begun a long [initial backfill](super::first_fill) | a rebuild, which loads in bulk |
//! | has new events, or its [output sample](super::sampling) was taken by another binary | a new sample, and a rebuild if the binaries' rows differ. Rebuilds are sampled too |
//! | has passed that sample | a comparison of all rows with a replay, and a rebuild if scoped rows differ |
//!
//! The work is derived from the stored `BuildNotes`, so it survives a crash or a change of writer.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use phalanx_answers::projections::StoreRole;
use phalanx_base::util::Backoff;

use super::sampling::SampleError;
use crate::pipeline::projector::{ProjectorError, ProjectorMessage};
use crate::query::views::{Shared, Views};
use crate::state::build::Build;
use crate::state::entry::Entry;
use crate::state::error::OperationError;
use crate::state::notes::{BuildNotes, Note};

/// How many dead letters are read at a time.
const PAGE_LETTERS: u32 = 256;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));

#[derive(Debug, thiserror::Error)]
enum UpkeepError {
    #[error(transparent)]
    Projector(#[from] ProjectorError),
    #[error(transparent)]
    Operation(#[from] OperationError),
    #[error(transparent)]
    Sample(#[from] SampleError),
}

enum Need {
    RetryAll { code: u64 },
    RetryTooNew,
    MarkOutdated,
    Rebuild,
    BulkFill,
    Sample,
}

impl Shared {
    /// Spawns a maintenance task for each view that needs one and has none running.
    pub(crate) fn begin_upkeep(self: &Arc<Self>) {
        self.begin_comparison();
        for entry in self.entries.all() {
            self.update_suspension(&entry);
            if entry.live().is_frozen() {
                // The view's current tables are no longer updated, so queries depend on the rebuild. Stop treating it
                // as background work.
                for build in entry.builds() {
                    build.background.store(false, Ordering::Relaxed);
                }
            }
            if self.need(&entry).is_none() || entry.is_in_upkeep.swap(true, Ordering::AcqRel) {
                continue;
            }
            let shared = Arc::downgrade(self);
            self.tasks.spawn("view-upkeep", async move {
                let mut backoff = BACKOFF;
                while let Some(shared) = shared.upgrade()
                    && let Some((build, need)) = shared.need(&entry)
                {
                    if let Err(error) = Box::pin(Views(shared).serve(&entry, build, need)).await {
                        phalanx_base::debug!(projection = entry.name, %error, "failed to bring a view up to date");
                        tokio::time::sleep(backoff.next()).await;
                    }
                }
                entry.is_in_upkeep.store(false, Ordering::Release);
            });
        }
    }

    fn need(&self, entry: &Entry) -> Option<(Arc<Build>, Need)> {
        let is_filled = self.standing.is(StoreRole::Writing)
            && !self.writer.is_closed()
            && !entry.is_paused()
            && !entry.is_withdrawn.load(Ordering::Relaxed);
        if !is_filled {
            return None;
        }
        // First check that this binary produces the same rows as the previous one. Retrying dead letters before that
        // would change the rows with unverified code.
        let live = entry.live();
        if live.awaits_comparison(self.program) {
            return Some((live, Need::Sample));
        }
        if self.needs_bulk_fill(entry) {
            return Some((live, Need::BulkFill));
        }
        self.need_of_live(entry).or_else(|| {
            let (definition, mut builds) = (entry.definition(), entry.builds().into_iter());
            Some((
                builds.find(|it| self.needs_sample(it, &definition))?,
                Need::Sample,
            ))
        })
    }

    /// Whether this cluster is a promoted standby whose source cluster had several shards. The source backed up each
    /// shard independently, so events may have reached the standby out of time order.
    fn is_promoted_from_several_shards(&self) -> bool {
        let role = self.timeline.role();
        let promotion = role.promotion.as_ref();
        promotion.is_some_and(|it| it.origin.source_shards > 1)
    }

    fn need_of_live(&self, entry: &Entry) -> Option<(Arc<Build>, Need)> {
        let build = Some(entry.live()).filter(|live| live.definition.is_some())?;
        let notes = build.notes.lock().clone()?;
        if notes.has_merged_on_standby
            && !build.needs_rebuild()
            && self.is_promoted_from_several_shards()
        {
            return Some((build, Need::MarkOutdated));
        }
        let definition = entry.definition();
        let needs_rebuild =
            notes.needs_rebuild || (definition.has_zones() && notes.has_older_zones());
        // Do not retry the dead letters of an outdated view. Its rebuild handles their events with the current code.
        let may_retry = !build.is_outdated();
        // Dead letters from an older module runtime deserve a retry: a handler may have failed by calling a function
        // that only the current runtime has.
        let has_older_letters =
            notes.runtime.is_older() && build.letters.load(Ordering::Relaxed) > 0;
        let need = match definition.code() {
            Some(code) if may_retry && (notes.code != Some(code) || has_older_letters) => {
                Need::RetryAll { code }
            }
            _ if may_retry
                && build.has_too_new_letters()
                && !build.too_new.is_retried.load(Ordering::Relaxed) =>
            {
                Need::RetryTooNew
            }
            _ if needs_rebuild && entry.rebuild.lock().is_none() => Need::Rebuild,
            _ => return None,
        };
        Some((build, need))
    }

    /// Stores changes to `BuildNotes`. A projector task performs the write, so that it cannot race with a deployment
    /// that drops the view's tables.
    pub(super) async fn store_notes(
        &self,
        build: &Build,
        notes: Vec<Note>,
    ) -> Result<(), ProjectorError> {
        (self.ask_projector(build, 0, |reply| ProjectorMessage::Note { notes, reply })).await
    }

    /// Retries each dead letter once.
    async fn retry_letters(&self, build: &Build, only_too_new: bool) -> Result<(), UpkeepError> {
        // Flush the projectors first. A batch in flight may have been decoded with the old code, and could still add
        // dead letters.
        let is_scoped = build.definition.as_ref().is_some_and(|it| it.is_scoped());
        for shard in 0..if is_scoped { self.shards } else { 1 } {
            (self.ask_projector(build, shard, |reply| ProjectorMessage::Flush { reply })).await?;
        }
        let mut after = 0;
        loop {
            let page = self.letters(build, after, PAGE_LETTERS).await;
            let page = page.map_err(OperationError::Store)?;
            let Some(last) = page.last() else {
                build.too_new.is_retried.store(true, Ordering::Relaxed);
                return Ok(());
            };
            after = last.id;
            for letter in page.iter().filter(|it| !only_too_new || it.is_too_new()) {
                self.attempt(build, letter, false).await?;
            }
        }
    }
}

impl Views {
    async fn serve(
        self,
        entry: &Arc<Entry>,
        build: Arc<Build>,
        need: Need,
    ) -> Result<(), UpkeepError> {
        match need {
            Need::RetryAll { code } => {
                self.0.retry_letters(&build, false).await?;
                // Do not rebuild a view written by release 0.3.0, whose notes have no `code`. That release did not
                // record which dead letters were skipped, so a rebuild would bring them back.
                let is_marked = |notes: &BuildNotes| notes.has_retries && notes.code.is_some();
                let rebuild = build.notes.lock().as_ref().is_some_and(is_marked);
                let keeps_rows = entry.definition().kept_rows() >= Some(code);
                let mut notes = vec![Note::Code(code)];
                notes.extend((rebuild && !keeps_rows).then_some(Note::NeedsRebuild));
                self.0.store_notes(&build, notes).await?;
            }
            Need::RetryTooNew => self.0.retry_letters(&build, true).await?,
            Need::MarkOutdated => self.0.store_notes(&build, vec![Note::NeedsRebuild]).await?,
            Need::Sample => self.0.sample(&build, entry.definition()).await?,
            Need::BulkFill => {
                self.replace(entry, Some(build.id), false).await?;
                self.0.update_suspension(entry);
            }
            Need::Rebuild => {
                phalanx_base::info!(
                    projection = entry.name,
                    "rebuilding a view because replaying its events would produce different rows"
                );
                self.replace(entry, Some(build.id), false).await?;
            }
        }
        Ok(())
    }
}
