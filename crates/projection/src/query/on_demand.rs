//! Views that store no rows. Each row is computed from its aggregate's events when it is read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::projection::{Key, Value};
use phalanx_actors::replay::ports::Streams;
use phalanx_actors::views::{Halt, Loaded, ProjectionDefinition, Workspace, owner_of};
use phalanx_answers::projections::Lag;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout_at};

use super::json::Layout;
use super::live::Offsets;
use super::lookup_batcher::LookedUp;
use super::views::{Freshness, Views};
use crate::pipeline::retry::StreamPage;
use crate::pipeline::workers::{Job, Workers};
use crate::state::error::ViewError;
use crate::state::lag::HeldBack;
use crate::state::reader_activity::CATCH_UP_TIMEOUT;

#[derive(Debug)]
pub(crate) struct OnDemand {
    views: RwLock<BTreeMap<&'static str, Arc<ProjectionDefinition>>>,
    /// A value that is unique to this node and changes with each deployment.
    epoch: AtomicU64,
    /// The position in each shard that a replay must read up to, at least. A lagging local replica's own commit
    /// position may be lower. `None` until the positions are known.
    ends: watch::Sender<Option<Vec<u64>>>,
    streams: Arc<dyn Streams>,
    workers: Workers,
    /// Leaves workers, and so engines, for views and commands.
    share: Arc<Semaphore>,
}

impl OnDemand {
    pub(crate) fn new(streams: Arc<dyn Streams>, workers: Workers) -> Self {
        Self {
            views: RwLock::default(),
            epoch: AtomicU64::new(rand::random()),
            ends: watch::Sender::new(Some(Vec::new())),
            streams,
            share: workers.share(),
            workers,
        }
    }

    pub(crate) fn get(&self, view: &str) -> Option<Arc<ProjectionDefinition>> {
        self.views.read().get(view).cloned()
    }

    pub(crate) fn replace(&self, views: Vec<Arc<ProjectionDefinition>>) {
        *self.views.write() = views.into_iter().map(|it| (it.name, it)).collect();
        self.epoch.fetch_add(1, Ordering::Release);
    }

    pub(super) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    pub(crate) fn require(&self, ends: Option<&[u64]>) {
        self.ends.send_replace(ends.map(<[u64]>::to_vec));
    }

    /// Subscribes to the positions passed to [`Self::require`].
    pub(crate) fn ends(&self) -> watch::Receiver<Option<Vec<u64>>> {
        self.ends.subscribe()
    }

    /// Computes an aggregate's rows by replaying its events up to `until`. Starts again if a deployment changes the
    /// code meanwhile.
    pub(super) async fn fold(
        &self,
        definition: &ProjectionDefinition,
        stream: &StreamName,
        until: Position,
    ) -> Result<Box<Workspace>, ViewError> {
        loop {
            let revision = definition.revision();
            let folded = Box::pin(self.fold_once(definition, stream, until)).await;
            if definition.revision() == revision {
                return folded;
            }
        }
    }

    /// One replay, which may mix code revisions if a deployment intervenes.
    async fn fold_once(
        &self,
        definition: &ProjectionDefinition,
        stream: &StreamName,
        Position { shard, number }: Position,
    ) -> Result<Box<Workspace>, ViewError> {
        let mut workspace = Box::new(Workspace::new(definition.tables.clone(), 0));
        let (mut sequence, mut failure) = (1, None);
        loop {
            let page = StreamPage::read(&*self.streams, (shard, stream), sequence, number);
            let page = page.await.map_err(|reason| ViewError::Away { reason })?;
            let mut events = Vec::new();
            for record in &page.records {
                definition.decode(shard, record, sequence, &mut events);
            }
            definition.coalesce(&mut events);
            let mut job = Job::new(workspace, events);
            while job.left() > 0 && (failure.is_none() || definition.is_of_state()) {
                (job, failure) = self.run(job).await?;
            }
            (workspace, sequence) = (job.workspace, page.next_sequence);
            // A state view continues after a failure: a later state may give a valid row.
            if page.is_last || (failure.is_some() && !definition.is_of_state()) {
                return failure.map_or(Ok(workspace), |failure| Err(ViewError::Store(failure)));
            }
        }
    }

    /// Runs `job` for one time slice. If an event fails, advances the job past it and also returns the error message.
    async fn run(&self, job: Job) -> Result<(Job, Option<String>), ViewError> {
        let (mut job, slice) = self
            .workers
            .turn(Some(&self.share), false)
            .await
            .run(job)
            .await;
        match slice.halt {
            None => {}
            Some(Halt::Wants(keys)) => {
                let absent = |(table, key)| Loaded {
                    table,
                    key,
                    values: None,
                };
                job.workspace.insert(keys.into_iter().map(absent));
                for scan in job.workspace.take_scans() {
                    job.workspace.insert_scanned(&scan, Vec::new());
                }
            }
            Some(Halt::Unavailable(reason)) => return Err(ViewError::Away { reason }),
            Some(Halt::Refused(reason)) => {
                let event = job.events.get(job.next).map_or(0, |it| it.sequence_number);
                job.next += 1;
                return Ok((
                    job,
                    Some(format!(
                        "the view failed at event {event} of this aggregate: {reason}"
                    )),
                ));
            }
        }
        Ok((job, None))
    }
}

impl Views {
    pub(super) async fn fold_row(
        &self,
        definition: &ProjectionDefinition,
        key: &str,
        fresh: &Freshness,
    ) -> Result<LookedUp, ViewError> {
        fresh
            .after
            .iter()
            .try_for_each(|after| self.check_shard(*after))?;
        let lag = self.lag_of_log();
        let (values, _) = self.fold_values(definition, key, fresh).await?;
        let found = values.zip(definition.tables.first());
        let members = found.map(|(values, table)| {
            let mut members = Vec::with_capacity(256);
            Layout::of(table).append_members(&mut members, &values);
            members
        });
        Ok(LookedUp {
            members,
            lag,
            held: HeldBack::default(),
            is_outdated: false,
            offsets: Offsets::default(),
        })
    }

    /// Computes the row with this key by replaying its aggregate. Returns the row's values, if it exists, and the
    /// position that the replay read up to. Both are `None` if the key does not contain a valid aggregate id.
    pub(super) async fn fold_values(
        &self,
        definition: &ProjectionDefinition,
        key: &str,
        fresh: &Freshness,
    ) -> Result<(Option<Vec<Value>>, Option<Position>), ViewError> {
        let kind = definition.aggregate_types().next().unwrap_or_default();
        let Ok(stream) = StreamName::new(kind, owner_of(key)) else {
            return Ok((None, None));
        };
        let until = self.end_for(&stream, fresh, self.lag_of_log()).await?;
        let workspace = self.0.on_demand.fold(definition, &stream, until).await?;
        let key = Key::from(key);
        let found = workspace
            .changes()
            .find(|it| it.table == 0 && *it.key == key);
        Ok((found.and_then(|it| it.values).map(Vec::from), Some(until)))
    }

    /// Returns the position up to which `stream` must be replayed for a query. First waits for the positions in
    /// `fresh.after` that are in the stream's shard, and ignores the others.
    async fn end_for(
        &self,
        stream: &StreamName,
        fresh: &Freshness,
        lag: Lag,
    ) -> Result<Position, ViewError> {
        let (feed, shard) = (&*self.0.feed, stream.shard_in(&self.0.layout));
        let deadline = Instant::now() + fresh.wait;
        let mut ends = self.0.on_demand.ends.subscribe();
        let end = async {
            Some(
                ends.wait_for(Option::is_some)
                    .await
                    .ok()?
                    .as_ref()?
                    .get(shard as usize)
                    .copied(),
            )
        };
        let end = timeout_at(deadline.max(Instant::now() + CATCH_UP_TIMEOUT), end).await;
        let mut number = end
            .ok()
            .flatten()
            .ok_or_else(|| ViewError::Away {
                reason:
                    "the node is waiting for the shards' leaders to confirm their last positions"
                        .to_owned(),
            })?
            .unwrap_or(0);
        for position in fresh
            .after
            .iter()
            .copied()
            .filter(|it| it.shard == shard && it.number > 0)
        {
            let reached = timeout_at(deadline, feed.wait_committed(shard, position.number - 1));
            reached
                .await
                .map_err(|_| ViewError::Behind { position, lag })?;
            number = number.max(position.number);
        }
        let number = number.max(feed.committed_position(shard));
        Ok(Position { shard, number })
    }
}
