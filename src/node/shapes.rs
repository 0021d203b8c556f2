//! Prevents a node from decoding events with a different shape (fields and types) than they were stored with.
//!
//! The catalog of shapes is replicated (module `log`) and cached on each node (module `file`). A node serves at once
//! if the cached catalog has all of its binary's shapes. Otherwise it first checks them against the replicated catalog.
//!
//! Invariant: once a catalog exists, a binary's shapes are recorded in it before that binary stores an event.
//!
//! Invariant: an unreadable cache file is ignored only if the log has a catalog. Until then the file is the only copy,
//! whatever the directory's format.

mod file;
mod held;
mod log;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_actors::format::catalog::Catalog;
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::modules::revision_of;
use phalanx_actors::replay::ports::{Journal as _, JournalError};
use phalanx_actors::request::FailureKind;
use phalanx_actors::runtime::shapes::{Admitted, Installed, ShapeError, Shapes};

pub(super) use self::held::Held;
use self::log::LogError;
pub(super) use self::log::ShapeLog;
pub(crate) use self::log::{catalog_of, stream};
use phalanx_base::settings::Settings;
use phalanx_base::timeline::{ClusterRole, Mode, Timeline};
use phalanx_base::util::Backoff;
use phalanx_cluster::routing::Router;
use phalanx_journal::Journal;

const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(500);
/// How long a start waits for [`ShapeCheck::record_first`].
const FIRST_RECORD_TIMEOUT: Duration = Duration::from_secs(5);
const WAITING: &str = "waiting to check this binary's event shapes (fields and types) against those recorded in \
    the cluster";

/// Why this binary must not read the stored events.
#[derive(Debug, thiserror::Error)]
pub enum ShapeFailure {
    #[error(transparent)]
    Refused(#[from] ShapeError),
    #[error("failed to read the recorded event shapes: {0}")]
    File(#[from] std::io::Error),
    #[error(
        "failed to read the recorded event shapes: {0}. The log has no copy of them. Put the file back, or delete it \
         and its spare and start the binary that last ran here"
    )]
    OnlyCopyUnreadable(Arc<std::io::Error>),
    #[error("failed to read the recorded event shapes: {0}")]
    Journal(#[from] JournalError),
    #[error("failed to read the recorded event shapes: {0}")]
    Record(#[from] CodecError),
    #[error(
        "the event shapes recorded in the cluster differ from those this node started with; restart the node to \
         load the cluster's shapes"
    )]
    Overtaken,
    #[error(
        "the aggregate type `{0}` has events, but this binary does not define it. Start a build that has the type, or \
         add `.retired(\"{0}\")` to the node's builder to stop serving its aggregates"
    )]
    Forgotten(String),
}

/// Checks this binary's event shapes against the catalog.
#[derive(Debug)]
pub(super) struct ShapeCheck {
    data_dir: PathBuf,
    journal: Journal,
    /// The catalog read from the cache file at startup.
    cached: Catalog,
    /// Why the cache file could not be read.
    file_error: Option<Arc<std::io::Error>>,
    /// Whether the replicated catalog must be checked.
    is_shared: bool,
    /// Whether this is a node without peers that must record its first catalog in the log.
    needs_first_record: bool,
    /// The catalog in use, once the node serves.
    serving: Mutex<Option<(Catalog, Installed)>>,
}

impl ShapeCheck {
    /// Checks this binary's event shapes against the cached catalog. If the cache lacks some of them and the
    /// replicated catalog must decide, the compiled-in aggregate types are blocked until `run` has checked that.
    ///
    /// A new node with no peers and no backup writes only the cache file, so that it serves at once and its first
    /// events get the first positions. Its next start records the catalog in the log.
    pub(super) fn begin(
        settings: &Settings,
        shapes: &Shapes,
        journal: &Journal,
        is_alone: bool,
    ) -> Result<Arc<Self>, ShapeFailure> {
        let data_dir = settings.node.data_dir.clone();
        let (cached, file_error) = match file::read(&data_dir) {
            Ok(cached) => (cached, None),
            Err(error) => {
                tracing::warn!(%error, "failed to read the cached event shapes; reading them from the log instead");
                (Catalog::default(), Some(Arc::new(error)))
            }
        };
        let admitted = shapes.admit(&cached)?;
        check_none_forgotten(shapes, &cached, journal)?;
        let has_backup = !settings.backup.url.trim().is_empty();
        let is_new = journal.blank_check(settings.cluster.shards)();
        let stream = stream();
        let first = journal.peek_stream(stream.shard(settings.cluster.shards), &stream, 1, 1);
        let check = Self {
            needs_first_record: is_alone && !is_new && first.is_ok_and(|it| it.is_empty()),
            data_dir,
            journal: journal.clone(),
            is_shared: !is_alone || has_backup || !is_new,
            cached,
            file_error,
            serving: Mutex::default(),
        };
        if check.is_shared && *admitted.catalog() != check.cached {
            shapes.hold(WAITING.to_owned());
        } else {
            check.serve(shapes, &admitted)?;
        }
        Ok(Arc::new(check))
    }

    /// Lets a node without peers record its first catalog before it takes requests, so that the position of that record
    /// does not depend on timing. [`Self::run`] repeats a failed attempt, and reports its error.
    pub(super) async fn record_first(&self, router: &Router, role: &ClusterRole) {
        let record = async {
            while let Ok(Err(LogError::Request(failure))) = self.attempt(router, role).await
                && failure.kind == FailureKind::NoLeader
            {
                tokio::time::sleep(MIN_PAUSE).await;
            }
        };
        if self.needs_first_record {
            let _repeated = tokio::time::timeout(FIRST_RECORD_TIMEOUT, Box::pin(record)).await;
        }
    }

    /// Records this binary's event shapes in the cluster's catalog. A standby instead waits until it has copied
    /// them from its source. On failure, the aggregate types stay blocked.
    pub(super) async fn run(
        self: Arc<Self>,
        router: Router,
        timeline: Timeline,
    ) -> Result<(), ShapeFailure> {
        let shapes = router.compiled_types().shapes();
        let mut backoff = Backoff::new(MIN_PAUSE, MAX_PAUSE);
        if !self.is_shared {
            return Ok(());
        }
        loop {
            // Read the cluster's role before `attempt` reads the catalog. If the role says that a standby has
            // caught up, the catalog then includes what the standby copied.
            let role = timeline.role();
            match self.attempt(&router, &role).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(error)) if self.serving.lock().is_none() => {
                    shapes.hold(format!("{WAITING}: {error}"));
                }
                Ok(Err(error)) => tracing::debug!(%error, "failed to record the event shapes"),
                Err(failure) => {
                    shapes.hold(failure.to_string());
                    return Err(failure);
                }
            }
            tokio::time::sleep(backoff.next()).await;
        }
    }

    /// Makes one attempt to check and record the shapes. The inner error can be retried, but the outer one is
    /// fatal.
    async fn attempt(
        &self,
        router: &Router,
        role: &ClusterRole,
    ) -> Result<Result<(), LogError>, ShapeFailure> {
        let (sequence, recorded) = match log::read(router).await {
            Ok(found) => found,
            Err(error) => return Ok(Err(error)),
        };
        let is_standby = role.mode == Mode::Standby;
        // A standby records nothing itself, so its file holds no shapes that its source lacks.
        if sequence == 0
            && !is_standby
            && let Some(error) = &self.file_error
        {
            return Err(ShapeFailure::OnlyCopyUnreadable(Arc::clone(error)));
        }
        let shapes = router.compiled_types().shapes();
        let mut known = recorded.clone();
        known.extend(&self.cached);
        let admitted = match shapes.admit(&known) {
            // The mismatch may be temporary: the standby may not have copied the source cluster's latest event shapes
            // yet.
            Err(_) if is_standby && !role.has_caught_up => return Ok(Err(LogError::NotCopied)),
            admitted => admitted?,
        };
        check_none_forgotten(shapes, &known, &self.journal)?;
        let written = match *admitted.catalog() == recorded {
            true => Ok(()),
            false if is_standby => Err(LogError::NotCopied),
            false => (log::write(router, sequence, admitted.catalog()).await).inspect(|()| {
                tracing::info!("recorded this binary's event shapes in the cluster's log")
            }),
        };
        // The node may serve without first recording its event shapes if the cluster has recorded none yet, and stored
        // events need no translation.
        let needs_none = sequence == 0 && admitted.is_native() && self.serving.lock().is_none();
        let may_serve = match &written {
            Ok(()) => true,
            Err(LogError::Outdated) => false,
            Err(LogError::NotCopied) => needs_none && role.has_caught_up,
            Err(_) => needs_none,
        };
        if may_serve {
            self.serve(shapes, &admitted)?;
        }
        Ok(written)
    }

    fn serve(&self, shapes: &Shapes, admitted: &Admitted) -> Result<(), ShapeFailure> {
        let catalog = admitted.catalog();
        if *catalog != self.cached
            && let Err(error) = file::write(&self.data_dir, catalog)
        {
            // A full disk must not keep a node from starting.
            tracing::warn!(%error, "failed to write the event shapes");
        }
        let mut serving = self.serving.lock();
        match &*serving {
            Some((used, _)) if catalog.includes(used) => {}
            Some(_) => return Err(ShapeFailure::Overtaken),
            None => *serving = Some((catalog.clone(), admitted.install()?)),
        }
        shapes.release();
        Ok(())
    }
}

/// Reads a node's cached catalog of event shapes.
pub(super) fn cached_in(data_dir: &Path) -> Result<Catalog, ShapeFailure> {
    Ok(file::read(data_dir)?)
}

/// Fails if this node has events of a Rust type that the binary neither defines nor retires. A module may have taken the
/// name of a type that never had any. A shard that cannot be read here is left to the other members.
fn check_none_forgotten(
    shapes: &Shapes,
    catalog: &Catalog,
    journal: &Journal,
) -> Result<(), ShapeFailure> {
    let first_record = |shard, name| {
        let (stream, _) = journal.list_streams(shard, name, "", None, 1).ok()?.pop()?;
        journal.peek_stream(shard, &stream, 1, 1).ok()?.pop()
    };
    for name in shapes.missing(catalog) {
        let mut records =
            (0..journal.layout().shards()).filter_map(|shard| first_record(shard, name));
        if records.any(|record| revision_of(&record).is_none()) {
            return Err(ShapeFailure::Forgotten(name.to_owned()));
        }
    }
    Ok(())
}

/// Reads a stopped node's catalog of event shapes. It merges the catalog in the log, if any, with the cache file.
pub(crate) fn in_directory(
    data_dir: &Path,
    journal: &Journal,
    shards: u32,
) -> Result<Catalog, ShapeFailure> {
    let stream = stream();
    let (mut catalog, mut next) = (Catalog::default(), 1);
    while let Some(last) = journal
        .read_stream(stream.shard(shards), &stream, next, 64)?
        .pop()
    {
        catalog = catalog_of(&last)?;
        next = last.next_sequence();
    }
    catalog.extend(&file::read(data_dir)?);
    Ok(catalog)
}

/// Like [`in_directory`], but falls back to the cache file if the log cannot be read.
pub(crate) fn in_damaged_directory(
    data_dir: &Path,
    journal: &Journal,
    shards: u32,
) -> Result<Catalog, ShapeFailure> {
    in_directory(data_dir, journal, shards).or_else(|_| cached_in(data_dir))
}

/// Makes this process decode events using `catalog`, for offline commands.
pub(crate) fn install(shapes: &Shapes, catalog: &Catalog) -> Result<Installed, ShapeFailure> {
    Ok(shapes.admit(catalog)?.install()?)
}
