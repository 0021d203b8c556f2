//! The revisions that a node has installed: numbered sets of active modules.
//!
//! Invariant: no reader or command gets past an event that was written by a revision that this node has not
//! installed. The operation waits, or fails as not ready. The event is never skipped or made a dead letter, and
//! its aggregate is not quarantined.

mod conflicts;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::ready;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};

use tokio::sync::{Notify, Semaphore, SemaphorePermit, watch};

pub use self::conflicts::Conflict;
use super::calls::Endpoints;
use super::contracts::listings::{Listing, Resource};
use super::contracts::{self, Contracts, Item};
use super::fences::Fences;
use super::formers::Formers;
use super::module::Module;
use super::readers::view::{CodeSource, ViewCode};

use crate::api::request::{Failure, FailureKind};
use crate::format::erasure;
use crate::format::modules::revision_of;
use crate::format::record::Record;
use crate::hidden;
use crate::views::{ProjectionDefinition, ProjectionRegistry};

use crate::runtime::publications::PublicationRegistry;
use crate::runtime::types::TypeRegistry;

/// How long a running node still reports ready while it loads modules. All nodes load a deployment at the same time,
/// so without this delay they would all become unready together.
const LOADING_GRACE: Duration = Duration::from_secs(5);

/// The definitions that a node serves: the active modules' and the compiled-in ones.
#[derive(Debug)]
#[non_exhaustive]
pub struct Revision {
    /// The revision's number. The first revision is 1.
    pub number: u64,
    /// The aggregate types in this revision.
    pub types: Arc<TypeRegistry>,
    /// The views in this revision.
    pub projections: ProjectionRegistry,
    /// The publications in this revision.
    pub publications: PublicationRegistry,
    /// The earlier revisions whose code built the views' existing rows.
    pub formers: Formers,
    pub(super) views: BTreeMap<&'static str, Arc<ViewCode>>,
}

impl Revision {
    /// A view bound to this revision's code, even if another revision is installed.
    #[must_use]
    pub fn fixed_view(self: &Arc<Self>, name: &str) -> Option<Arc<ProjectionDefinition>> {
        let (code, version) = (self.views.get(name)?, self.projections.get(name)?.version);
        Some(Arc::new(code.definition(
            CodeSource::Fixed(Arc::clone(self)),
            version,
            &self.types,
        )))
    }
}

/// The version of a module's view in a revision.
#[derive(Debug, Clone, Copy)]
pub struct ViewVersion {
    /// The version of the view's rows.
    pub version: u32,
    /// The last revision that changed the view's code without rebuilding its rows, if any.
    pub kept: Option<u64>,
}

/// The definitions compiled into the binary.
#[derive(Debug)]
struct Program {
    types: Arc<TypeRegistry>,
    projections: ProjectionRegistry,
    publications: PublicationRegistry,
    exports: Vec<Item>,
    /// One permit per JavaScript engine, so that actors can wait for a free engine without blocking a thread.
    turns: Semaphore,
    /// The same for clients' reads. They leave one engine to commands, unless there is only one.
    reader_turns: Semaphore,
}

/// Tracks which revision (numbered set of deployed modules) this node has installed.
#[derive(Debug, Default)]
pub struct Revisions {
    /// Unset if this process does not track module deployments.
    program: OnceLock<Program>,
    /// The installed revision. One that has been replaced is freed when its last user drops it.
    current: RwLock<Option<Arc<Revision>>>,
    /// The number of the revision in `current`, readable without a lock. Written only while `current` is locked.
    number: AtomicU64,
    installed: watch::Sender<u64>,
    /// The newest revision that is known to exist.
    wanted: AtomicU64,
    /// Since when this node has known of a revision that it has not installed. This lock also guards writes to
    /// `wanted`.
    behind_since: Mutex<Option<Instant>>,
    /// Whether this node has reached the newest revision at least once since starting.
    has_caught_up: AtomicBool,
    /// Aggregate types that this node does not know, and has found in erased records. Such records do not say
    /// which revision wrote them, so readers must wait until this node is known to have the newest revision.
    /// The type's entry is `false` until then, and `true` afterwards.
    unknown_types: Mutex<BTreeMap<String, bool>>,
    behind: Notify,
    /// Blocks events that a pending deployment cannot read.
    pub fences: Fences,
    /// The HTTP endpoints for outgoing calls. Set before a revision is assembled.
    pub endpoints: OnceLock<Endpoints>,
    /// Which modules may use the endpoints and inboxes. Set before a revision is assembled.
    pub listings: OnceLock<Vec<Listing>>,
}

impl Revisions {
    pub(crate) fn follow(
        &self,
        types: Arc<TypeRegistry>,
        projections: ProjectionRegistry,
        publications: PublicationRegistry,
        engines: usize,
    ) {
        let turns = Semaphore::new(engines.max(1));
        self.program.get_or_init(|| Program {
            exports: contracts::of_program(&types, &projections),
            types,
            projections,
            publications,
            turns,
            reader_turns: Semaphore::new(engines.saturating_sub(1).max(1)),
        });
    }

    /// Revisions for a CLI command that runs no node.
    #[must_use]
    pub fn offline(types: Arc<TypeRegistry>) -> Arc<Self> {
        let revisions = Arc::<Self>::default();
        revisions.follow(
            types,
            ProjectionRegistry::default(),
            PublicationRegistry::default(),
            1,
        );
        revisions
    }

    pub(crate) fn is_followed(&self) -> bool {
        self.program.get().is_some()
    }

    /// What the Rust program exports.
    pub fn program_exports(&self) -> &[Item] {
        self.program
            .get()
            .map(|it| &it.exports[..])
            .unwrap_or_default()
    }

    /// The newest installed revision.
    pub fn current(&self) -> Option<Arc<Revision>> {
        if self.number() == 0 {
            return None;
        }
        self.current.read().clone()
    }

    /// The current revision's number; 0 before the first.
    pub fn number(&self) -> u64 {
        self.number.load(Ordering::Acquire)
    }

    /// A section may be newer than the module that it excludes. That module then lacks the resource, so its messages
    /// and calls wait.
    fn allows(&self, module: &str, resource: Resource, name: &str) -> bool {
        let mut listings = self.listings.get().into_iter().flatten();
        !listings.any(|it| it.is_of(resource, name) && it.excludes(module))
    }

    /// Combines modules and compiled-in definitions into a revision.
    ///
    /// # Errors
    /// All conflicts.
    pub fn assemble(
        self: &Arc<Self>,
        number: u64,
        modules: &[Arc<Module>],
        version_of: impl Fn(&str) -> ViewVersion,
    ) -> Result<Revision, Vec<Conflict>> {
        let Some(program) = self.program.get() else {
            return Err(Vec::new());
        };
        let mut owners = Contracts::default();
        let subjects = contracts::program_subjects(&program.types, &program.projections);
        owners.add(None, &subjects, &program.exports);
        for module in modules {
            let subjects = Vec::from_iter(module.manifest().subjects());
            owners.add(Some(module.code.name.as_str()), &subjects, module.exports());
        }
        let deployed = modules.iter().flat_map(|module| &module.types);
        let mut types = program.types.with_modules(deployed, owners);
        for module in modules {
            let mut inboxes = module.inboxes.clone();
            inboxes.retain(|it| self.allows(&module.code.name, Resource::Inbox, it.name));
            types.inboxes_mut().extend(&inboxes);
            types.add_deployed_transactions(&module.transactions);
        }
        let calls = modules.iter().flat_map(|module| &module.calls);
        let types = types.with_calls(calls.map(|call| {
            let is_allowed = self.allows(&call.code.name, Resource::Endpoint, call.endpoint_name());
            call.bound(self.endpoints.get().filter(|_| is_allowed))
        }));
        let conflicts = conflicts::find(program, modules, &types);
        if !conflicts.is_empty() {
            return Err(conflicts);
        }
        let (mut projections, mut publications) =
            (program.projections.clone(), program.publications.clone());
        let mut views = BTreeMap::new();
        for module in modules {
            for view in &module.views {
                let ViewVersion { version, kept } = version_of(view.name());
                let definition =
                    view.definition(CodeSource::Installed(Arc::downgrade(self)), version, &types);
                projections.insert(definition.with_kept_rows(kept));
                views.insert(view.name(), Arc::clone(view));
            }
            for publication in &module.publications {
                publications.insert(publication.definition(&types));
            }
        }
        Ok(Revision {
            number,
            types: Arc::new(types),
            projections,
            publications,
            formers: Formers::default(),
            views,
        })
    }

    /// Makes a revision the current one. Calls must not overlap.
    pub fn install(&self, revision: Revision) {
        let number = revision.number;
        let mut current = self.current.write();
        let _retired = current.replace(Arc::new(revision));
        self.number.store(number, Ordering::Release);
        drop(current);
        self.installed.send_replace(number);
    }

    /// Waits until a revision newer than `number` is installed.
    pub async fn passed(&self, number: u64) {
        // The wait cannot fail, because the channel's sender lives as long as `self`.
        drop(self.installed.subscribe().wait_for(|it| *it > number).await);
    }

    /// Records that a revision exists. Returns whether it is installed.
    pub fn has(&self, number: u64) -> bool {
        if number <= self.number() {
            return true;
        }
        let mut behind_since = self.behind_since.lock();
        let known = self.wanted.fetch_max(number, Ordering::Relaxed);
        if known <= self.number() {
            *behind_since = Some(Instant::now());
        }
        if known < number {
            self.behind.notify_one();
        }
        false
    }

    /// The highest revision that [`Self::has`] found missing.
    pub fn newest_known(&self) -> u64 {
        self.wanted.load(Ordering::Relaxed)
    }

    /// Waits until this node encounters a module revision that it has not installed, or an unknown aggregate type.
    pub async fn fell_behind(&self) {
        self.behind.notified().await;
    }

    /// Fails while a known revision is not yet installed.
    ///
    /// # Errors
    /// [`FailureKind::NotReady`].
    pub fn check(&self) -> Result<(), Failure> {
        if self.newest_known() <= self.number() {
            Ok(())
        } else {
            Err(not_installed())
        }
    }

    /// Whether this node should get traffic. It should not if it has been loading modules for longer than
    /// `LOADING_GRACE`, or is loading them for the first time since it started.
    ///
    /// `waiting_term` is when the oldest of this node's leadership terms that cannot serve modules yet began.
    pub(crate) fn is_ready(&self, waiting_term: Option<Instant>, now: Instant) -> bool {
        let behind = self.behind_since.lock().filter(|_| self.check().is_err());
        let waiting = waiting_term.filter(|_| self.number() > 0);
        behind
            .into_iter()
            .chain(waiting)
            .all(|since| self.has_caught_up.load(Ordering::Relaxed) && now < since + LOADING_GRACE)
    }

    /// Whether this node has the code for a committed record. If not, the reader must wait.
    pub fn can_read(&self, record: &Record) -> bool {
        let kind = record.stream.aggregate_type();
        let is_compiled = |program: &Program| program.types.get(kind).is_some();
        if hidden::is_hidden(kind) || self.program.get().is_none_or(is_compiled) {
            return true;
        }
        if let Some(revision) = revision_of(record) {
            return self.has(revision);
        }
        if !erasure::is_erased(record)
            || self
                .current()
                .is_some_and(|it| it.types.get(kind).is_some())
        {
            return true;
        }
        *(self.unknown_types.lock().entry(kind.to_owned())).or_insert_with(|| {
            self.behind.notify_one();
            false
        })
    }

    /// Returns the unknown aggregate types that a newer module revision might declare. [`Self::can_read`] refuses their
    /// records until this node is known to have the newest revision.
    pub fn types_in_doubt(&self) -> Vec<String> {
        let unknown = self.unknown_types.lock();
        let in_doubt = unknown.iter().filter(|(_, is_settled)| !**is_settled);
        in_doubt.map(|(name, _)| name.clone()).collect()
    }

    /// Stops readers from waiting for the code of these unknown aggregate types. The caller must have confirmed, after
    /// the types were encountered, that the newest revision is installed.
    pub fn settle(&self, types: Vec<String>) {
        self.has_caught_up.store(true, Ordering::Relaxed);
        (self.unknown_types.lock()).extend(types.into_iter().map(|name| (name, true)));
    }

    /// Waits until an engine is likely to be free.
    pub(crate) async fn turn(&self) -> Option<SemaphorePermit<'_>> {
        self.program.get()?.turns.acquire().await.ok()
    }

    /// Waits until a client's read may call an engine. Hold the turn only while running, never across an `await`.
    pub async fn reader_turn(&self) -> Option<SemaphorePermit<'_>> {
        let program = self.program.get().filter(|_| self.number() > 0)?;
        program.reader_turns.acquire().await.ok()
    }

    /// Takes a [turn](Self::reader_turn) for each poll of a read that may call engines anywhere. So a long read lets
    /// others pass whenever it yields, and one that waits for the disk holds no turn. The read must take no turn itself.
    pub async fn in_reader_turns<T>(&self, mut read: Pin<&mut impl Future<Output = T>>) -> T {
        let mut next = pin!(self.reader_turn());
        poll_fn(|context| {
            let _turn = ready!(next.as_mut().poll(context));
            next.set(self.reader_turn());
            read.as_mut().poll(context)
        })
        .await
    }
}

pub(crate) fn not_installed() -> Failure {
    let detail = "this node has yet to load the cluster's modules; nothing was stored";
    Failure::new(FailureKind::NotReady, detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_has_caught_up_stays_ready_while_it_loads_and_not_for_long() {
        let revisions = Revisions::default();
        let began = Instant::now();
        assert!(!revisions.has(1));
        assert!(!revisions.is_ready(None, began));

        revisions.number.store(1, Ordering::Release);
        assert!(revisions.is_ready(None, began));
        assert!(!revisions.is_ready(Some(began), began));
        revisions.settle(Vec::new());
        assert!(revisions.is_ready(Some(began), began));
        assert!(!revisions.is_ready(Some(began), began + LOADING_GRACE));

        assert!(!revisions.has(2));
        assert!(revisions.is_ready(None, began));
        let deadline = Instant::now() + LOADING_GRACE;
        assert!(!revisions.has(3));
        assert!(!revisions.is_ready(None, deadline));
    }
}
