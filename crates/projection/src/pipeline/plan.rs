//! Decides for each view which build serves queries, and which one, if any, is filled as a rebuild. Runs on the node
//! that writes the store. Obsolete builds are dropped, or retired for later removal if other nodes may still read them.

use std::sync::Arc;

use phalanx_actors::views::ProjectionDefinition;

use super::writer::parked::Parked;
use crate::state::build::Build;
use crate::state::error::StoreError;
use crate::state::stored::{BuildState, STAGED_TABLE, StoredBuild};
use crate::store::Store;
use crate::store::terms::variants::lacks_variants;

#[derive(Debug)]
pub(crate) struct Planned {
    pub(crate) definition: Arc<ProjectionDefinition>,
    /// The build that serves queries.
    pub(crate) live: Arc<Build>,
    /// The rebuild that will replace `live`.
    pub(crate) next: Option<Arc<Build>>,
    pub(crate) paused: bool,
}

/// Chooses each view's live build and any rebuild.
pub(crate) async fn plan<'d>(
    store: &mut Store,
    definitions: impl IntoIterator<Item = &'d Arc<ProjectionDefinition>>,
) -> Result<Vec<Planned>, StoreError> {
    let stored = store.builds().await?;
    plan_builds(store, stored, definitions).await
}

/// Like `plan`, but only for the views in `definitions`. Other views' builds are left alone, since queries may be
/// using them. `served` names the views whose projectors the deployment has stopped.
pub(crate) async fn plan_some(
    store: &mut Store,
    definitions: &[Arc<ProjectionDefinition>],
    served: &[String],
) -> Result<Vec<Planned>, StoreError> {
    store.may_write()?;
    for name in served {
        // Drop the SQL view of a removed projection. Its rows are no longer updated, and users of SQL tools would
        // mistake them for current data.
        if !definitions.iter().any(|it| it.name == name.as_str()) {
            store.hide(name).await?;
        }
    }
    let mut stored = store.builds().await?;
    stored.retain(|build| definitions.iter().any(|it| it.name == build.name));
    for definition in definitions
        .iter()
        .filter(|it| !served.iter().any(|name| name == it.name))
    {
        // A view that was removed earlier may have left its tables behind. If the view is now added again with a
        // different version, drop those tables, because the new version cannot update them.
        let is_own = |build: &StoredBuild| build.name == definition.name;
        if !stored
            .iter()
            .any(|it| is_own(it) && it.version == definition.version)
        {
            let own = stored.iter_mut().filter(|build| is_own(build));
            own.for_each(|build| build.state = BuildState::Dropped);
        }
    }
    plan_builds(store, stored, definitions).await
}

async fn plan_builds<'d>(
    store: &mut Store,
    mut stored: Vec<StoredBuild>,
    definitions: impl IntoIterator<Item = &'d Arc<ProjectionDefinition>>,
) -> Result<Vec<Planned>, StoreError> {
    for build in &mut stored {
        if build.state != BuildState::Dropped && !store.has_all_tables(build).await? {
            phalanx_base::warn!(
                projection = build.name,
                "some of the view's tables are missing; rebuilding the view"
            );
            build.state = BuildState::Dropped;
        }
    }
    let paused = store.paused().await?;
    let mut planned = Vec::new();
    let mut obsolete: Vec<_> = extract(&mut stored, |b| b.state == BuildState::Dropped);
    for definition in definitions {
        let mut own = extract(&mut stored, |build| build.name == definition.name);
        let live = own
            .iter()
            .rposition(|build| build.state == BuildState::Live);
        let live = match live.map(|at| own.remove(at)) {
            Some(build) => store.load(build, definition).await?,
            None => store.create(definition, BuildState::Live).await?,
        };
        // Make sure that the SQL view exists. The previous writer may have postponed its creation, or dropped it.
        store.ensure_shown(&live).await?;
        // The table definitions can differ even at the same view version, in the parts generated for search, spelling
        // variants, links or per-aggregate scope. That also needs a rebuild, but the current tables keep receiving
        // updates while it runs.
        let outdated = live.is_outdated() || live.tables != definition.tables;
        let (mut next, mut was_rebuilding) = (None, false);
        for build in own {
            let fits = build.version == definition.version
                && build
                    .tables
                    .iter()
                    .filter(|it| it.name != STAGED_TABLE)
                    .eq(&definition.tables);
            let is_rebuild = build.state == BuildState::Building && fits;
            was_rebuilding |= is_rebuild;
            // If release 0.4.0 began a rebuild, start a new rebuild instead of just dropping that one. Release 0.4.0
            // does not maintain the spelling variants used by search, so the live build's variants are stale too.
            was_rebuilding |= build.state == BuildState::Building && lacks_variants(&build.tables);
            if is_rebuild && next.is_none() && can_resume(store, &build, definition).await? {
                next = Some(store.load(build, definition).await?);
            } else {
                obsolete.push(build);
            }
        }
        if (outdated || was_rebuilding) && next.is_none() {
            next = Some(store.create(definition, BuildState::Building).await?);
        }
        for build in next.iter().chain([&live]) {
            if store.count_letters(build.id).await? > 0 {
                Parked::load(store, build.id).await?.publish(build);
            }
        }
        planned.push(Planned {
            definition: Arc::clone(definition),
            live: Arc::new(live),
            next: next.map(Arc::new),
            paused: paused.iter().any(|name| name == definition.name),
        });
    }
    for build in obsolete {
        store.begin().await?;
        store.drop_build(build.id, &build.tables).await?;
        store.commit().await?;
    }
    Ok(planned)
}

/// Whether an interrupted rebuild can be resumed. If the binary has changed, a Rust view starts over, because its
/// handlers may differ. A module's view can still resume if it has a stored sample, because comparing the sample
/// detects changes in the Rust aggregates that the view reads.
async fn can_resume(
    store: &mut Store,
    build: &StoredBuild,
    definition: &ProjectionDefinition,
) -> Result<bool, StoreError> {
    let notes = store.build_notes(build.id).await?;
    let is_sampled = notes.sample.is_some_and(|it| !it.probes.is_empty());
    Ok((is_sampled && definition.is_of_module())
        || notes.code == definition.code()
        || definition.compiled_sources().is_empty())
}

/// Removes and returns the matching items.
fn extract<T>(items: &mut Vec<T>, wanted: impl Fn(&T) -> bool) -> Vec<T> {
    let (taken, kept) = std::mem::take(items)
        .into_iter()
        .partition(|item| wanted(item));
    *items = kept;
    taken
}
