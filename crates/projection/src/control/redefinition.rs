//! Adds, changes and removes views for a module deployment, without stopping other views.
//!
//! If a view's version and tables are unchanged, it switches to the new code without stopping. Invariant: builds are
//! planned only while the `Shared::planning` lock is held, so that no tables are populated for a view definition that
//! has been replaced or removed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use phalanx_actors::views::{ProjectionDefinition, ProjectionRegistry};
use phalanx_answers::projections::StoreRole;

use crate::pipeline::plan::Planned;
use crate::pipeline::work::Control;
use crate::query::views::{Shared, Views};
use crate::state::build::Build;
use crate::state::entry::Entry;
use crate::state::error::StoreError;

#[derive(Debug)]
pub(crate) struct Definitions {
    pub(crate) stored: Vec<Arc<ProjectionDefinition>>,
    pub(crate) on_demand: Vec<Arc<ProjectionDefinition>>,
}

impl Definitions {
    /// Splits the views in `registry` into stored and on-demand ones. Views written in Rust have no code id of their
    /// own, so they get `program`, which identifies this binary.
    pub(crate) fn of(registry: &ProjectionRegistry, program: u64) -> Self {
        let all = registry.iter().map(|definition| match definition.code() {
            Some(_) => Arc::clone(definition),
            None => Arc::new(ProjectionDefinition::clone(definition).with_code(program)),
        });
        let (on_demand, stored) = all.partition(|definition| definition.is_on_demand());
        Self { stored, on_demand }
    }
}

/// Whether the view can keep its existing tables when its definition changes to `next`.
fn keeps_builds(entry: &Entry, next: &ProjectionDefinition) -> bool {
    let current = entry.definition();
    let is_same = current.version == next.version && current.tables == next.tables;
    is_same && !next.is_on_demand() && !entry.is_withdrawn.load(Ordering::Relaxed)
}

impl Views {
    /// Stops projecting the views that `next` changes or removes. They still serve queries.
    #[doc(hidden)]
    pub async fn withdraw(&self, next: &ProjectionRegistry) {
        let _alone = self.0.planning.lock().await;
        self.0.withdraw(next).await;
    }

    /// Replaces the set of views with those in `next`. If the call fails, the caller must retry it.
    #[doc(hidden)]
    pub async fn redefine(&self, next: &ProjectionRegistry) -> Result<(), StoreError> {
        let shared = &self.0;
        let mut generation = shared.planning.lock().await;
        let stopped = shared.withdraw(next).await;
        let Definitions { stored, on_demand } = Definitions::of(next, shared.program);
        let is_kept = |it: &Arc<ProjectionDefinition>| {
            shared
                .entries
                .get(it.name)
                .is_some_and(|entry| keeps_builds(&entry, it))
        };
        let (kept, changed): (Vec<_>, Vec<_>) = stored.into_iter().partition(is_kept);
        let mut planned = shared.plan(stopped, changed.clone()).await?;
        *generation += 1;
        if let Some(slots) = &shared.list_slots {
            shared
                .readers
                .grow(slots.connections(kept.len() + changed.len()));
        }
        shared.on_demand.replace(on_demand);
        for definition in kept {
            if let Some(entry) = shared.entries.get(definition.name) {
                entry.redefine(definition);
            }
        }
        for definition in changed {
            let own = planned
                .extract_if(.., |it| it.definition.name == definition.name)
                .next();
            shared.define(definition, own);
        }
        let entries = shared.entries.all().into_iter();
        for gone in entries.filter(|entry| entry.is_withdrawn.load(Ordering::Relaxed)) {
            shared.entries.remove(&gone);
        }
        shared.begin_upkeep();
        Ok(())
    }
}

impl Shared {
    /// Stops projecting the views that `next` changes or removes, and returns their builds.
    async fn withdraw(&self, next: &ProjectionRegistry) -> Vec<Arc<Build>> {
        let mut stopped = Vec::new();
        for entry in self.entries.all() {
            if next
                .get(entry.name)
                .is_none_or(|it| !keeps_builds(&entry, it))
            {
                entry.is_withdrawn.store(true, Ordering::Relaxed);
                if let Some(definition) = next.get(entry.name) {
                    entry.live().narrow_to(definition);
                }
                stopped.extend(entry.builds());
                entry.abandon_rebuild();
            }
        }
        for build in &stopped {
            self.stop_projectors(build.id).await;
        }
        stopped
    }

    /// Asks the writer task to choose or create the builds for `definitions`. Returns an empty list if this node is not
    /// the store's writer.
    async fn plan(
        &self,
        stopped: Vec<Arc<Build>>,
        definitions: Vec<Arc<ProjectionDefinition>>,
    ) -> Result<Vec<Planned>, StoreError> {
        if !self.standing.is(StoreRole::Writing) || (stopped.is_empty() && definitions.is_empty()) {
            return Ok(Vec::new());
        }
        let planned = self.writer.ask(|reply| Control::Plan {
            stopped,
            definitions,
            reply,
        });
        match planned.await.unwrap_or(Err(StoreError::Stopping)) {
            // This node has lost the writer lock. The node that acquires it next sets up all views.
            Err(_) if self.lock_demand.is_some() => Ok(Vec::new()),
            planned => planned,
        }
    }

    /// Starts serving a new or changed view, and starts projecting events into the tables in `planned`.
    fn define(self: &Arc<Self>, definition: Arc<ProjectionDefinition>, planned: Option<Planned>) {
        let known = self.entries.get(definition.name);
        let live = match (&planned, &known) {
            (Some(planned), _) => Arc::clone(&planned.live),
            (None, Some(entry)) => Arc::new(entry.live().redefined(&definition)),
            (None, None) => Arc::new(Build::unknown(&definition, self.shards)),
        };
        let is_paused = planned.as_ref().is_some_and(|planned| planned.paused);
        let new = || {
            Arc::new(Entry::new(
                Arc::clone(&definition),
                Arc::clone(&live),
                is_paused,
            ))
        };
        let entry = known.clone().unwrap_or_else(new);
        let next = planned.as_ref().and_then(|planned| planned.next.clone());
        // Register the rebuild before publishing `live`. If `live` has stopped being updated, `Entry::coverage` relies
        // on the registered rebuild to report its rows as stale.
        if let Some(next) = &next {
            Self::reserve(&entry, next);
        }
        if known.is_some() {
            entry.redefine(definition);
            entry.show_redefined(Arc::clone(&live));
            entry.is_withdrawn.store(false, Ordering::Relaxed);
        } else {
            if self.tracks_coverage.load(Ordering::Relaxed) {
                entry.track_coverage();
            }
            self.entries.insert(Arc::clone(&entry));
        }
        if planned.is_some() {
            self.fill(&entry, &live);
        }
        if let Some(next) = next {
            self.spawn_rebuild(&entry, next);
        }
    }
}
