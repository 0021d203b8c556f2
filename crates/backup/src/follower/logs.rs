//! Reads and appends to the standby's logs through their leaders, and tracks how far each shard has copied.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use phalanx_actors::names::ShardId;
use phalanx_base::util::failpoints::crash_point;
use phalanx_cluster::routing::Router;
use phalanx_cluster::routing::calls::Reply;
use phalanx_outbox::restore::Mirror;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::batch::Batch;
use super::error::{CopyError, is_transient};
use super::mark::{self, End, State};
use super::service::{Call, Locations, Records};

phalanx_actors::declare_metrics! {
    /// Events that this node has copied from the source's backup into the standby.
    fn copied_events() -> Counter = "phalanx_standby_events_total";
}

/// How long a call is retried during elections and overload.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Tracks how far each shard of the standby has copied, according to its newest known `Mark` record.
#[derive(Debug)]
pub(super) struct Logs {
    router: Router,
    source_shards: u32,
    states: Vec<State>,
    numbers: Vec<u64>,
    positions: Vec<u64>,
}

impl Logs {
    /// Creates a tracker that shows no progress until [`Self::reload`] has read the logs.
    pub(super) fn new(router: Router, source_shards: u32) -> Self {
        copied_events().increment(0);
        let shards = router.shards() as usize;
        Self {
            router,
            source_shards,
            states: vec![State::empty(source_shards); shards],
            numbers: vec![0; shards],
            positions: vec![0; shards],
        }
    }

    pub(super) fn states(&self) -> &[State] {
        &self.states
    }

    /// The log position of each standby shard's newest `Mark`.
    pub(super) fn positions(&self) -> &[u64] {
        &self.positions
    }

    /// How the standby's promotion will finish copying the backup, as recorded in shard 0.
    pub(super) fn end(&self) -> Option<&End> {
        self.states.first()?.end.as_ref()
    }

    pub(super) async fn reload(&mut self) -> Result<(), CopyError> {
        let mut calls = Vec::new();
        for shard in 0..self.router.shards() {
            calls.push(ask(self.router.clone(), shard, Call::NewestMark));
        }
        let marks = try_join_all(calls).await?;
        for (shard, newest) in marks.into_iter().enumerate() {
            if let Some(newest) = newest {
                self.states[shard] = mark::decode(&newest.content)?.0;
                self.numbers[shard] = newest.number;
                self.positions[shard] = newest.position;
            }
        }
        Ok(())
    }

    /// Appends the batches concurrently, skipping no-op batches and finished shards.
    pub(super) async fn append(&mut self, batches: Vec<Batch>) -> Result<(), CopyError> {
        let mut calls = Vec::new();
        for batch in batches {
            let shard = batch.shard as usize;
            let stored = &self.states[shard];
            if batch.state != *stored && !stored.is_final() {
                calls.push(append(self.router.clone(), self.numbers[shard], batch));
            }
        }
        let mut result = Ok(());
        for appended in join_all(calls).await {
            match appended {
                Ok((batch, position)) => {
                    let shard = batch.shard as usize;
                    self.states[shard] = batch.state;
                    self.numbers[shard] += 1;
                    self.positions[shard] = position;
                }
                Err(error) => result = Err(error),
            }
        }
        result
    }

    /// Like [`Self::append`] with a batch for every shard, but shard 0 goes first.
    pub(super) async fn append_decision(
        &mut self,
        mut batches: Vec<Batch>,
    ) -> Result<(), CopyError> {
        let others = batches.split_off(1);
        self.append(batches).await?;
        self.append(others).await
    }

    /// Returns the subscription state that each standby shard has copied from the source cluster.
    pub(super) async fn mirrors(&self) -> Result<Vec<Mirror>, CopyError> {
        let mut calls = Vec::new();
        for (shard, state) in (0..).zip(&self.states) {
            let generation = state.generation;
            let call = move |reply| Call::Subscriptions { generation, reply };
            calls.push(ask(self.router.clone(), shard, call));
        }
        try_join_all(calls).await
    }

    /// Translates source positions into each standby shard's positions.
    pub(super) async fn locate(
        &self,
        wanted: Vec<BTreeSet<u64>>,
    ) -> Result<Vec<Locations>, CopyError> {
        let mut calls = Vec::new();
        for (shard, positions) in (0_u32..).zip(wanted) {
            let parent = shard % self.source_shards;
            let call = move |reply| Call::Locate {
                parent,
                positions: positions.clone(),
                reply,
            };
            calls.push(ask(self.router.clone(), shard, call));
        }
        try_join_all(calls).await
    }
}

/// Appends `batch` to its shard, provided that the shard's newest `Mark` has the number `after`. Returns the batch,
/// and the log position of the new mark that ends it.
async fn append(router: Router, after: u64, batch: Batch) -> Result<(Batch, u64), CopyError> {
    let records = Records::join(&batch.contents.records);
    let content = mark::encode(&batch.state, &batch.contents.moves)?;
    let call = move |reply| Call::Append {
        after,
        records: records.clone(),
        content: content.clone(),
        reply,
    };
    crash_point!("standby::before_batch");
    let Some(position) = ask(router, batch.shard, call).await? else {
        return Err(CopyError::Overtaken(batch.shard));
    };
    crash_point!("standby::after_batch");
    copied_events().increment(batch.contents.visible_events);
    Ok((batch, position))
}

async fn ask<T: DeserializeOwned>(
    router: Router,
    shard: ShardId,
    call: impl Fn(Reply<T>) -> Call,
) -> Result<T, CopyError> {
    let deadline = Instant::now() + CALL_TIMEOUT;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let asking = router.ask(shard, &call, left);
        let failure = match asking.await {
            Ok(answer) => return Ok(answer),
            Err(failure) => failure,
        };
        if !is_transient(&failure) || Instant::now() + RETRY_PAUSE >= deadline {
            return Err(CopyError::Leader { shard, failure });
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
