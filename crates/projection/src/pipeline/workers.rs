//! Shares the CPU among projectors whose handlers take a long time.
//!
//! Handlers run in time slices, on blocking threads, and each slice occupies one worker. No single view build may
//! occupy every worker, nor may all rebuilds together. That leaves a worker for live views, and a JavaScript engine for
//! commands.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_actors::names::StreamName;
use phalanx_actors::views::{DecodedEvent, Slice, Workspace};
use phalanx_base::util::blocking;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The length of a time slice. It is checked only between events, so a slow handler can overrun it.
const TURN_TIME: Duration = Duration::from_millis(10);

/// The workers of a node. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Workers {
    all: Arc<Semaphore>,
    rebuilds: Arc<Semaphore>,
    /// The most workers that one view build may use at once.
    share: usize,
}

impl Workers {
    pub(crate) fn new(workers: usize, engines: usize) -> Self {
        let share = workers.min(engines).saturating_sub(1).max(1);
        Self {
            all: Arc::new(Semaphore::new(workers.max(1))),
            rebuilds: Arc::new(Semaphore::new(share)),
            share,
        }
    }

    /// Creates the semaphore that limits how many workers one view build may use at once.
    pub(crate) fn share(&self) -> Arc<Semaphore> {
        Arc::new(Semaphore::new(self.share))
    }

    /// Waits for a worker.
    pub(crate) async fn turn(&self, share: Option<&Arc<Semaphore>>, is_rebuild: bool) -> Turn {
        let mut permits = Vec::new();
        for queue in [share, is_rebuild.then_some(&self.rebuilds), Some(&self.all)]
            .into_iter()
            .flatten()
        {
            // The semaphores are never closed.
            permits.extend(Arc::clone(queue).acquire_owned().await);
        }
        Turn {
            until: Instant::now() + TURN_TIME,
            _permits: permits,
        }
    }
}

/// A time slice on a worker.
#[derive(Debug)]
pub(crate) struct Turn {
    until: Instant,
    _permits: Vec<OwnedSemaphorePermit>,
}

impl Turn {
    pub(crate) fn is_over(&self) -> bool {
        Instant::now() >= self.until
    }

    /// Runs the job for the rest of this time slice.
    pub(crate) async fn run(&self, mut job: Job) -> (Job, Slice) {
        let until = self.until;
        blocking::run(move || {
            let slice = job.run(until);
            (job, slice)
        })
        .await
    }
}

/// A chunk of events, together with the workspace whose rows they are applied to.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) workspace: Box<Workspace>,
    pub(crate) events: Vec<DecodedEvent>,
    /// The index of the next event.
    pub(crate) next: usize,
    /// Aggregates with a dead letter, whose events are skipped.
    pub(crate) parked: HashSet<StreamName>,
    /// Time spent in handlers.
    pub(crate) busy: Duration,
}

impl Job {
    pub(crate) fn new(workspace: Box<Workspace>, events: Vec<DecodedEvent>) -> Self {
        Self {
            workspace,
            events,
            next: 0,
            parked: HashSet::new(),
            busy: Duration::ZERO,
        }
    }

    pub(crate) fn left(&self) -> usize {
        self.events.len().saturating_sub(self.next)
    }

    /// Applies events on the calling thread until `until`, or until a handler cannot proceed.
    pub(crate) fn run(&mut self, until: Instant) -> Slice {
        let (began, parked) = (Instant::now(), &self.parked);
        let skip = |it: &DecodedEvent| {
            !parked.is_empty() && parked.contains(&it.stream) && !it.supersedes_letter()
        };
        let events = self.events.get(self.next..).unwrap_or_default();
        let slice = (self.workspace).run(events, &skip, &|| Instant::now() >= until);
        self.next += slice.applied;
        self.busy += began.elapsed();
        slice
    }
}
