//! Writes the purge records of a shard.
//!
//! Invariant: an aggregate is listed in a purge record only after its effects have finished. The commands scheduled
//! for it, and its records in claims, are never listed later than the aggregate itself.

use phalanx_actors::format::erasure::MAX_PURGE_STREAMS;
use phalanx_actors::hidden::SCHEDULE_TYPE;
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_base::util::failpoints::crash_point;

use super::awaiting::{Awaiting, has_effects};
use super::forgetting;
use super::request::RequestState;
use super::service::Service;

/// Batches streams into purge records.
#[derive(Debug)]
pub(super) struct Listing<'a> {
    service: &'a Service,
    leadership: &'a Leadership,
    /// The positions of the purge records in other shards that cover the commands scheduled for the
    /// aggregates listed here.
    dependencies: Vec<Position>,
    streams: Vec<StreamName>,
    /// The number of streams written so far.
    listed: usize,
}

impl<'a> Listing<'a> {
    pub(super) fn new(
        service: &'a Service,
        leadership: &'a Leadership,
        dependencies: Vec<Position>,
    ) -> Self {
        Self {
            service,
            leadership,
            dependencies,
            streams: Vec::new(),
            listed: 0,
        }
    }

    /// Adds all erased schedules (the aggregates that store scheduled commands). There is no need to wait
    /// for their effects, because the aggregates that those commands would go to are erased too.
    pub(super) async fn add_schedules(&mut self) -> Result<(), Failure> {
        self.leadership.barrier().await?;
        let mut awaiting = Awaiting::new(&self.service.journal, self.leadership.shard());
        while let Some(page) = awaiting.next_page().await? {
            for erased in page {
                if erased.stream.aggregate_type() == SCHEDULE_TYPE {
                    self.add(erased.stream).await?;
                }
            }
        }
        Ok(())
    }

    /// Adds the erased aggregates that `request` covers. Returns how many were skipped because they have
    /// unfinished effects.
    pub(super) async fn add_aggregates(&mut self, request: &RequestState) -> Result<u64, Failure> {
        let (service, shard) = (self.service, self.leadership.shard());
        let (mut awaiting, mut blocked) = (Awaiting::new(&service.journal, shard), 0);
        while let Some(page) = awaiting.next_page().await? {
            for erased in page {
                if !request.includes(&erased) || erased.stream.aggregate_type() == SCHEDULE_TYPE {
                    continue;
                }
                if has_effects(&service.journal, shard, &erased.stream).await? {
                    blocked += 1;
                } else {
                    self.add(erased.stream).await?;
                }
            }
        }
        Ok(blocked)
    }

    /// Writes the remaining streams, and returns the total listed.
    pub(super) async fn finish(mut self) -> Result<usize, Failure> {
        if !self.streams.is_empty() {
            self.write().await?;
        }
        Ok(self.listed)
    }

    async fn add(&mut self, stream: StreamName) -> Result<(), Failure> {
        self.streams.push(stream);
        if self.streams.len() == MAX_PURGE_STREAMS {
            self.write().await?;
        }
        Ok(())
    }

    async fn write(&mut self) -> Result<(), Failure> {
        if self.listed == 0 {
            let shard = self.leadership.shard();
            Box::pin(phalanx_outbox::prepare_purge(&self.service.router, shard)).await?;
        }
        let streams = std::mem::take(&mut self.streams);
        let count = streams.len();
        let mut dependencies = Box::pin(forgetting::everywhere(self.service, &streams)).await?;
        // This shard's earlier purge records are carried out first anyway.
        dependencies.retain(|it| it.shard != self.leadership.shard());
        dependencies.extend(&self.dependencies);
        crash_point!("erasure::before_record");
        self.leadership.purge(streams.into(), dependencies).await?;
        crash_point!("erasure::after_record");
        self.listed += count;
        Ok(())
    }
}
