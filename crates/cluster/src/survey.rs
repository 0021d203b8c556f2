//! Reads which aggregate types have shared a transaction, for `phalanx cluster plan`.
//!
//! Each shard's leader scans its pending effects and its whole log. It returns the results in pages, and spends a
//! limited time on each. Leaders keep no state between pages, so a survey can continue after an election.

mod summary;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_actors::format::group;
use phalanx_actors::layout::Layout;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{FeedCursor, JournalError};
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_actors::runtime::types::{InvalidTransaction, TypeRegistry};
use phalanx_journal::{EffectRange, Journal, peeking};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

pub use self::summary::{SurveyPage, TypeSummary};
use super::routing::calls::{Bincode, Reply, Replying, ServiceCall, internal};
use super::routing::{LeaderService, Router};

/// How long a leader may read for one page. It checks the time only between steps, so the last step may overrun.
const PAGE_TIME: Duration = Duration::from_secs(1);
const STEP_BYTES: usize = 1 << 20;
/// Effects per step. Small, because each may run module code.
const STEP_EFFECTS: usize = 16;

/// Where a survey resumes. The default cursor starts a survey from the beginning.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Cursor {
    pub shard: ShardId,
    part: Part,
}

/// The data being scanned, with the index key or position to resume from. Logs are scanned last, so that a pending
/// transaction is still found if it is delivered during the survey.
#[derive(Debug, Clone, Serialize, Deserialize)]
enum Part {
    Pending(Vec<u8>),
    Parked(Vec<u8>),
    Log(u64),
}

impl Default for Part {
    fn default() -> Self {
        Self::Pending(Vec::new())
    }
}

impl Cursor {
    /// Returns the cursor for the same `Part` of the next shard. After the last shard, moves on to the next `Part`
    /// of shard 0.
    fn after_part(&self, shards: u32) -> Option<Self> {
        let shard = (self.shard + 1) % shards;
        let part = match (&self.part, shard == 0) {
            (Part::Pending(_), false) => Part::default(),
            (Part::Pending(_), true) | (Part::Parked(_), false) => Part::Parked(Vec::new()),
            (Part::Parked(_), true) | (Part::Log(_), false) => Part::Log(0),
            (Part::Log(_), true) => return None,
        };
        Some(Self { shard, part })
    }
}

/// The summary of one page, and where to resume if the `Part` has more data.
type Found = (TypeSummary, Option<Part>);

#[derive(Debug, Serialize, Deserialize)]
struct Call(Part, Duration, Reply<Found>);

impl ServiceCall for Call {
    const SERVICE: &str = "survey";
    type Codec = Bincode;
}

#[derive(Debug)]
struct Service {
    router: Router,
    journal: Journal,
}

/// Answers survey requests for the shards that this node leads, until the future is dropped.
pub fn serve(router: &Router, journal: Journal) -> impl Future<Output = ()> + use<> {
    let service = Arc::new(Service {
        router: router.clone(),
        journal,
    });
    router.serve_leader_calls(Call::SERVICE, Arc::<Service>::downgrade(&service));
    async move {
        let _service = service;
        std::future::pending::<()>().await;
    }
}

/// Reads one page of the survey. Returns its summary and the next page's cursor, which is `None` after the last page.
pub async fn page(
    router: &Router,
    cursor: &Cursor,
    within: Duration,
) -> Result<(TypeSummary, Option<Cursor>), Failure> {
    let (shard, time) = (cursor.shard, PAGE_TIME.min(within / 4));
    let asked = router.ask(
        shard,
        |reply| Call(cursor.part.clone(), time, reply),
        within,
    );
    let (summary, rest) = asked.await?;
    let next = match rest {
        Some(part) => Some(Cursor { shard, part }),
        None => cursor.after_part(router.shards()),
    };
    Ok((summary, next))
}

impl LeaderService for Service {
    fn call(&self, leadership: Leadership, request: Bytes) -> Replying<'_> {
        Box::pin(async move {
            let Call(mut part, time, reply) = Call::decode(&request)?;
            let (shard, deadline) = (leadership.shard(), Instant::now() + time);
            leadership.barrier().await?;
            let mut summary = TypeSummary::default();
            loop {
                self.router.revisions().check()?;
                let types = self.router.current_types();
                let step = move |journal: &Journal| read_step(journal, &types, shard, part);
                let (found, rest) = peeking(self.journal.read_blocking(step)).await?;
                summary.merge(found);
                match rest {
                    Some(rest) if Instant::now() < deadline => part = rest,
                    rest => return reply.with((summary, rest)),
                }
            }
        })
    }
}

fn read_step(
    journal: &Journal,
    types: &TypeRegistry,
    shard: ShardId,
    part: Part,
) -> Result<Found, Failure> {
    let mut summary = TypeSummary::default();
    let rest = match part {
        Part::Pending(key) => {
            let range = EffectRange::pending(shard).starting_at(&key);
            read_effects(journal, types, &range, &mut summary)?.map(Part::Pending)
        }
        Part::Parked(key) => {
            let range = EffectRange::parked(shard).starting_at(&key);
            read_effects(journal, types, &range, &mut summary)?.map(Part::Parked)
        }
        Part::Log(after) => read_log(journal, shard, after, &mut summary)?.map(Part::Log),
    };
    Ok((summary, rest))
}

/// Adds pending transactions to `summary`. Their participants are not stored, so the deployed code computes them from
/// each transaction's body.
fn read_effects(
    journal: &Journal,
    types: &TypeRegistry,
    range: &EffectRange,
    summary: &mut TypeSummary,
) -> Result<Option<Vec<u8>>, Failure> {
    let page = journal
        .effects(range, STEP_EFFECTS, |_| false)
        .map_err(not_ready)?;
    for effect in &page.effects {
        let command = &effect.delivery.command;
        let Some(name) = command.transaction() else {
            continue;
        };
        match types.participants(Some(name), command.body.as_bytes(), &Layout::new(1)) {
            Ok(mut participants) => {
                // The effect's target, such as a timer's owner, participates too.
                participants.push(effect.delivery.target.clone());
                summary.add_transaction(&participants);
            }
            Err(InvalidTransaction::Failed { failure, .. })
                if failure.kind == FailureKind::Overloaded =>
            {
                return Err(failure);
            }
            Err(_) => {
                summary.unresolved.insert(name.to_owned());
            }
        }
    }
    Ok(page.next.filter(|_| page.has_more))
}

/// Adds log records to `summary`, including erased ones. A transaction's header lists its participants even after a
/// purge.
fn read_log(
    journal: &Journal,
    shard: ShardId,
    after: u64,
    summary: &mut TypeSummary,
) -> Result<Option<u64>, Failure> {
    let feed = journal.unhidden_feed();
    let end = feed.committed_position(shard);
    let mut cursor = FeedCursor::after(shard, after);
    let records = feed
        .read_committed(&mut cursor, STEP_BYTES)
        .map_err(not_ready)?;
    for record in &records {
        let participants = group::participants(record).map_err(internal)?;
        if !participants.is_empty() {
            summary.add_transaction(&participants);
        }
    }
    summary.add_events(&records);
    Ok((cursor.position() < end).then_some(cursor.position()))
}

fn not_ready(error: JournalError) -> Failure {
    Failure::new(FailureKind::NotReady, error.to_string())
}
