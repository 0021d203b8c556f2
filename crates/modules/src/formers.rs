//! Tracks which revision's code built each view's rows, so that no query result mixes rows from two code versions.
//!
//! See [`phalanx_actors::modules::Formers`] for how views use this information.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::modules::manifest::ViewManifest;
use phalanx_actors::modules::{Revision, Revisions};
use phalanx_actors::request::Failure;
use phalanx_base::util::Backoff;

use super::Modules;
use super::error::LoadError;
use super::index::{Former, Index};
use super::loader::{Installed, Loader};
use super::log::{self, REQUEST_TIMEOUT};

/// The maximum number of earlier revisions whose code is kept, so that it can go on updating the view rows that it
/// built. Rows built by an even older revision are no longer updated.
const MAX_FORMERS: usize = 10;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

impl Loader {
    /// Assembles a revision for this node to serve. Attaches loaders for the earlier revisions whose code built view
    /// rows that are still in use.
    pub(super) fn assemble_with_formers(
        &self,
        installed: &Installed,
        revisions: &Arc<Revisions>,
    ) -> Result<Revision, LoadError> {
        let mut revision = installed.assemble(revisions)?;
        for Former { index, views, .. } in installed.index.formers.clone() {
            let (loader, revisions) = (self.for_former_code(), Arc::downgrade(revisions));
            let texts = installed.former_texts.clone();
            revision.formers.add(views, move || {
                let former = loader.load(&index, &texts, &Installed::default()).ok()?;
                former.assemble(&revisions.upgrade()?).ok().map(Arc::new)
            });
        }
        Ok(revision)
    }
}

impl Modules {
    /// Before a deployment, records in the new `index` which views still hold rows built by the code being replaced.
    pub(super) async fn record_formers(
        &self,
        index: &mut Index,
        [before, next]: [&Installed; 2],
        keeps_rows: bool,
    ) -> Result<(), Failure> {
        let is_checked = self.has_checked(before).await?;
        let mut views = BTreeMap::new();
        for (_, view) in before.views() {
            let name = &view.reader.name;
            let version = before.index.view_version(name).version;
            let is_rebuilt = index.view_version(name).version != version;
            let takes_new_code = !is_rebuilt
                && ((keeps_rows && before.can_keep_rows(name))
                    || folds_new_events(view, before, next));
            let is_maker = |it: &Former| it.views.get(name) == Some(&version);
            if is_checked || takes_new_code {
                for former in index.formers.iter_mut().filter(|it| is_maker(it)) {
                    former.views.remove(name);
                }
            }
            let has_changed = is_rebuilt || next.view_code_revision(name) == index.revision;
            if has_changed && !takes_new_code && !index.formers.iter().any(is_maker) {
                views.insert(name.clone(), version);
            }
        }
        index.formers.push(Former {
            index: before.sha256.clone(),
            texts: before.index.active_texts().cloned().collect(),
            views,
        });
        index.formers.retain(|it| !it.views.is_empty());
        let excess = index.formers.len().saturating_sub(MAX_FORMERS);
        index.formers.drain(..excess);
        Ok(())
    }

    /// After each deployment, rebuilds any view for which the old and the new code produce different rows on this node.
    /// The comparison ends when the deployment's background check has finished. Runs until dropped.
    pub(super) async fn run_cross_checks(&self) {
        let mut installed = self.installed.subscribe();
        loop {
            let active = Arc::clone(&installed.borrow_and_update());
            let current = self.model.revisions().current();
            let current = current.filter(|it| it.number == active.index.revision);
            if let Some(current) = current.filter(|_| !active.index.formers.is_empty()) {
                Box::pin(self.cross_check(&active, &current)).await;
            }
            // This cannot fail, because the channel's sender lives as long as `self`.
            drop(installed.changed().await);
        }
    }

    async fn cross_check(&self, active: &Installed, revision: &Revision) {
        let (mut differing, mut backoff) = (revision.formers.differing(), BACKOFF);
        while self.model.revisions().number() == revision.number {
            let views = differing.borrow_and_update().clone();
            match Box::pin(self.confirm_or_rebuild(active, views)).await {
                Ok(true) => return revision.formers.mark_checked(),
                Ok(false) => {}
                Err(failure) => {
                    phalanx_base::debug!(%failure, "failed to check view rows against the new revision; retrying")
                }
            }
            drop(tokio::time::timeout(backoff.next(), differing.changed()).await);
        }
    }

    /// Returns `true` if the background check has finished and the existing view rows are valid for this revision. If
    /// the check is still running, starts a rebuild of the `differing` views.
    async fn confirm_or_rebuild(
        &self,
        active: &Installed,
        differing: BTreeSet<String>,
    ) -> Result<bool, Failure> {
        if self.has_checked(active).await? {
            // If the background check found a difference, it wrote a new revision before it ended. So an unchanged
            // revision confirms the rows.
            let (_, head) = log::read_head(&self.router, REQUEST_TIMEOUT).await?;
            return Ok(head.revision == active.index.revision);
        }
        self.rebuild_views(differing, active).await?;
        Ok(false)
    }
}

/// Whether `view` is built from aggregate states, and `next` adds events that the active code cannot apply to those
/// states. Such a view would stall if the active code kept running on it for comparison with the new code.
fn folds_new_events(view: &ViewManifest, before: &Installed, next: &Installed) -> bool {
    let sources = view.reader.sources.iter().filter(|_| view.is_of_state);
    let mut types =
        sources.filter_map(|it| before.aggregate(&it.name).zip(next.aggregate(&it.name)));
    types.any(|((_, old), (_, new))| new.events.iter().any(|it| old.event(&it.name).is_none()))
}
