//! Erases the schedules of erased aggregates. A *schedule* is a hidden aggregate that holds a command scheduled for
//! a *target* aggregate, including the command's body and its outcome.
//!
//! A schedule stored in data format 3 is found by its id prefix, and is normally in its target's shard. It can be in
//! another shard if it was stored in data format 2 or `cluster.boundaries` is set, so every shard's leader is called.
//! A leader that has such schedules purges them, and returns the position of its purge record. The target's own purge
//! record lists that position as a dependency.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use phalanx_actors::format::schedule_id;
use phalanx_actors::hidden::SCHEDULE_TYPE;
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_actors::replay::fold::{self, Bound};
use phalanx_actors::request::{Answer, CommandRequest, Failure};
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_base::util::failpoints::crash_point;
use phalanx_cluster::effects::client::unreadable;
use phalanx_cluster::effects::schedule::Schedule;
use phalanx_cluster::routing::calls::internal;
use phalanx_journal::Journal;
use tokio::time::Instant;

use super::awaiting::Awaiting;
use super::client::gather;
use super::listing::Listing;
use super::protocol::Call;
use super::request::{self, RequestCommand, RequestState};
use super::service::{COMMAND_TIMEOUT, Service};

const PAGE_SCHEDULES: usize = 256;
const CONCURRENT_ERASURES: usize = 32;
/// The timeout for a call that makes all shards' leaders scan. If it interrupts a scan, the next call resumes it.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an unused scan stays cached.
pub(super) const SCAN_LIFETIME: Duration = Duration::from_secs(60);

/// A scan for a shard's schedules that are stored in data format 2. During a purge, it is cached to answer the calls of
/// all other shards' leaders.
#[derive(Debug)]
pub(super) struct Scan {
    began: Instant,
    used: Instant,
    after: Option<StreamName>,
    is_complete: bool,
    by_target: BTreeMap<StreamName, Vec<StreamName>>,
}

impl Scan {
    fn new() -> Self {
        Self {
            began: Instant::now(),
            used: Instant::now(),
            after: None,
            is_complete: false,
            by_target: BTreeMap::new(),
        }
    }

    pub(super) fn has_expired(&self) -> bool {
        self.used.elapsed() > SCAN_LIFETIME
    }

    /// Scans the shard's remaining schedules and indexes them by target aggregate. If cancelled, the next call resumes
    /// the scan.
    async fn complete(&mut self, journal: &Journal, shard: ShardId) -> Result<(), Failure> {
        self.used = Instant::now();
        while !self.is_complete {
            let page = list(journal, shard, String::new(), self.after.clone()).await?;
            let is_last = page.len() < PAGE_SCHEDULES;
            for schedule in page {
                if schedule_id::group(&schedule).is_none()
                    && let Some(target) = target_of(journal, shard, &schedule).await?
                {
                    let schedules = self.by_target.entry(target).or_default();
                    schedules.push(schedule.clone());
                }
                self.after = Some(schedule);
            }
            (self.is_complete, self.used) = (is_last, Instant::now());
        }
        Ok(())
    }
}

/// Erases the schedules of the aggregates being purged. Schedules in other shards get purge records there, and the
/// positions of those records are returned. `since` is when this leader learned of the purge.
pub(super) async fn erase_all(
    service: &Service,
    leadership: &Leadership,
    request: &RequestState,
    since: Instant,
) -> Result<Vec<Position>, Failure> {
    leadership.barrier().await?;
    let (shard, mut records) = (leadership.shard(), BTreeMap::new());
    let mut awaiting = Awaiting::new(&service.journal, shard);
    while let Some(mut page) = awaiting.next_page().await? {
        page.retain(|it| request.includes(it) && it.stream.aggregate_type() != SCHEDULE_TYPE);
        let targets: Vec<StreamName> = page.into_iter().map(|it| it.stream).collect();
        if targets.is_empty() {
            continue;
        }
        for target in &targets {
            let schedules = find_by_id(&service.journal, shard, target).await?;
            erase_each(service, &schedules).await?;
        }
        let age = since.elapsed();
        let call = |reply| Call::PurgeSchedules {
            targets,
            age,
            reply,
        };
        let deadline = Instant::now() + CALL_TIMEOUT;
        let answers = gather(&service.router, call, deadline).await?;
        for (other, record) in (0..).zip(answers) {
            if let Some(number) = record.filter(|_| other != shard) {
                records.insert(other, number);
            }
        }
    }
    crash_point!("erasure::schedules_erased");
    let position = |(shard, number)| Position { shard, number };
    Ok(records.into_iter().map(position).collect())
}

/// Answers [`Call::PurgeSchedules`].
pub(super) async fn purge_foreign(
    service: &Service,
    leadership: &Leadership,
    targets: &[StreamName],
    age: Duration,
) -> Result<Option<u64>, Failure> {
    let (shard, requested) = (leadership.shard(), Instant::now().checked_sub(age));
    let mut schedules = {
        let mut kept = service.scans(shard)?.schedules.lock().await;
        // Discard a cached scan that began before the purge. It may be incomplete, because a node that had
        // not learned of the format upgrade may have stored more schedules in data format 2 since.
        kept.take_if(|scan| Some(scan.began) < requested);
        let scan = kept.get_or_insert_with(Scan::new);
        service.has_scans.notify_one();
        leadership.barrier().await?;
        scan.complete(&service.journal, shard).await?;
        let mut schedules = Vec::new();
        for target in targets {
            schedules.extend(scan.by_target.get(target).into_iter().flatten().cloned());
        }
        schedules
    };
    for target in targets {
        if schedule_id::separate_shard(target, service.router.layout()) == Some(shard) {
            schedules.extend(Box::pin(find_by_id(&service.journal, shard, target)).await?);
        }
    }
    if !schedules.is_empty() {
        // Store `has_foreign_schedules` before erasing the schedules. A retry after a failover would no longer find
        // them, and so would never set that flag.
        let start = RequestCommand::Start {
            through: 0,
            has_foreign_schedules: true,
        };
        request::send(service, shard, start).await?;
        erase_each(service, &schedules).await?;
    } else if !request::load(service, shard).await?.has_foreign_schedules {
        return Ok(None);
    }
    let mut listing = Listing::new(service, leadership, Vec::new());
    listing.add_schedules().await?;
    listing.finish().await?;
    Ok(service.journal.last_purge(shard).map(|it| it.position))
}

/// Finds this shard's schedules for `target` by their id prefix. Omits erased schedules, and those stored in data
/// format 2, whose ids lack that prefix.
async fn find_by_id(
    journal: &Journal,
    shard: ShardId,
    target: &StreamName,
) -> Result<Vec<StreamName>, Failure> {
    let (mut schedules, mut after) = (Vec::new(), None);
    loop {
        let page = list(journal, shard, schedule_id::beside(target, ""), after).await?;
        for schedule in &page {
            // A schedule's id holds only a hash of its target, so check the actual target to rule out a collision.
            if target_of(journal, shard, schedule).await?.as_ref() == Some(target) {
                schedules.push(schedule.clone());
            }
        }
        if page.len() < PAGE_SCHEDULES {
            return Ok(schedules);
        }
        after = page.last().cloned();
    }
}

/// The schedules that are not erased and whose ids begin with `prefix`.
async fn list(
    journal: &Journal,
    shard: ShardId,
    prefix: String,
    after: Option<StreamName>,
) -> Result<Vec<StreamName>, Failure> {
    let found = journal.read_blocking(move |journal| {
        journal.list_streams(
            shard,
            SCHEDULE_TYPE,
            &prefix,
            after.as_ref(),
            PAGE_SCHEDULES,
        )
    });
    let found = found.await.map_err(unreadable)?;
    Ok(found.into_iter().map(|(schedule, _)| schedule).collect())
}

/// Returns the aggregate that a schedule's command is for, or `None` if the schedule has been erased meanwhile.
async fn target_of(
    journal: &Journal,
    shard: ShardId,
    schedule: &StreamName,
) -> Result<Option<StreamName>, Failure> {
    let loading = fold::load::<Schedule>(journal, shard, schedule, Bound::NEWEST);
    match Box::pin(loading).await {
        Ok((folded, _)) => Ok(folded.state.command.map(|command| command.target)),
        Err(error) if error.is_erased() => Ok(None),
        Err(error) => Err(unreadable(error)),
    }
}

async fn erase_each(service: &Service, schedules: &[StreamName]) -> Result<(), Failure> {
    for some in schedules.chunks(CONCURRENT_ERASURES) {
        let mut erasures = Vec::new();
        for schedule in some {
            erasures.push(erase(service, schedule));
        }
        try_join_all(erasures).await?;
    }
    Ok(())
}

async fn erase(service: &Service, schedule: &StreamName) -> Result<(), Failure> {
    let command = CommandRequest::new("", "").into_erasure();
    match Box::pin(service.router.submit(schedule, &command, COMMAND_TIMEOUT)).await? {
        Answer::Accepted(_) => Ok(()),
        _ => Err(internal(format!(
            "the schedule {schedule} refused to be erased"
        ))),
    }
}
