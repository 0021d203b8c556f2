//! Lists the schedules that have not ended.
//!
//! Each such schedule has a pending effect, so a shard's leader finds them in its effect queues: ready, timers and
//! parked. The requesting node merges the results in order of *place*: the effect's key in those queues, without the
//! shard prefix.

use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use phalanx_actors::format::effects::{EffectId, PendingEffect};
use phalanx_actors::format::schedule_id;
use phalanx_actors::hidden::SCHEDULE_TYPE;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::fold::{self, Bound};
use phalanx_actors::request::Failure;
use phalanx_journal::{EffectRange, Journal, queue_key};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Schedule;
use crate::effects::client::{Call, Cursor, EffectsClient, unreadable};
use crate::effects::delivery;

/// How many effects are read from the journal's index at once.
const PAGE_ROWS: usize = 256;
/// A leader returns a partial result once the command bodies that it has found total this many bytes.
const PAGE_BYTES: usize = 256 << 10;
/// How many target aggregates one listing reads concurrently, to check whether they are erased.
const CONCURRENT_READS: usize = 16;
/// A leader returns a partial result after this time.
const SEARCH_TIME: Duration = Duration::from_secs(2);

/// Which schedules to list. This type and those below are sent between nodes in bincode.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Filter {
    pub aggregate_type: Option<String>,
    pub aggregate_id: Option<String>,
    pub principal: Option<String>,
}

/// The request to one leader.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Search {
    filter: Filter,
    from: Vec<u8>,
    limit: usize,
}

/// A schedule that has not ended.
#[derive(Debug, Serialize, Deserialize)]
pub struct Scheduled {
    pub schedule: StreamName,
    pub target: StreamName,
    pub command: String,
    /// The command's fields, as JSON text.
    pub body: String,
    pub due_us: i64,
    pub principal: Option<String>,
    pub is_parked: bool,
}

/// One leader's schedules, each with its queue key.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Found {
    schedules: Vec<(Vec<u8>, Scheduled)>,
    /// The first queue key not yet searched, if any.
    next: Option<Vec<u8>>,
}

/// At most `limit` schedules from `cursor` on, and the next cursor. Fails rather than omit a shard.
pub async fn list(
    client: EffectsClient<'_>,
    filter: &Filter,
    cursor: &Cursor,
    limit: usize,
) -> Result<(Vec<Scheduled>, Option<Cursor>), Failure> {
    let ask = |shard| {
        let mut from = cursor.key.clone();
        // Entries are ordered by key, then by shard. Shards before the cursor's have already listed this key, so
        // they resume just after it.
        from.extend((shard < cursor.shard).then_some(0));
        let search = Search {
            filter: filter.clone(),
            from,
            limit: limit + 1,
        };
        let call = |reply| Call::Scheduled(search, reply);
        client.router.ask(shard, call, client.within)
    };
    let answers = try_join_all((0..client.router.shards()).map(ask)).await?;
    // A `None` entry marks where a leader stopped searching. The page must end at the first one, or it could skip
    // schedules of that shard.
    let mut merged = Vec::new();
    for (shard, Found { schedules, next }) in (0..).zip(answers) {
        merged.extend((schedules.into_iter()).map(|(place, it)| ((place, shard), Some(it))));
        merged.extend(next.map(|place| ((place, shard), None)));
    }
    merged.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    let (mut page, mut next) = (Vec::new(), None);
    for ((key, shard), scheduled) in merged {
        let Some(scheduled) = scheduled.filter(|_| page.len() < limit) else {
            next = Some(Cursor { shard, key });
            break;
        };
        page.push(scheduled);
    }
    let checks = stream::iter(page).map(|scheduled| unless_erased(client, scheduled));
    let page: Vec<Option<Scheduled>> = checks.buffered(CONCURRENT_READS).try_collect().await?;
    Ok((page.into_iter().flatten().collect(), next))
}

/// Omits a schedule whose target is erased. The schedule's leader sees only erasures in its own shard. The target
/// may be in another shard if it is in a boundary, or if the schedule was stored in format 2.
async fn unless_erased(
    client: EffectsClient<'_>,
    scheduled: Scheduled,
) -> Result<Option<Scheduled>, Failure> {
    if schedule_id::group(&scheduled.schedule).is_some()
        && schedule_id::separate_shard(&scheduled.target, client.router.layout()).is_none()
    {
        return Ok(Some(scheduled));
    }
    let (answer, _) = Box::pin(client.router.read_fresh(&scheduled.target, client.within)).await;
    match answer {
        Err(error) if error.is_erased() => Ok(None),
        Err(error) if delivery::is_transient(error.kind) => Err(error),
        Ok(_) | Err(_) => Ok(Some(scheduled)),
    }
}

/// Searches the queues of a shard that this node leads.
pub(crate) async fn find(
    journal: &Journal,
    shard: ShardId,
    search: &Search,
) -> Result<Found, Failure> {
    let deadline = Instant::now() + SEARCH_TIME;
    let prefix = shard.to_be_bytes();
    let place = |key: &[u8]| key.strip_prefix(&prefix[..]).unwrap_or_default().to_vec();
    let queues = EffectRange {
        to: EffectRange::parked_under(shard, &format!("{SCHEDULE_TYPE}\0")).to,
        ..EffectRange::pending(shard)
    };
    let mut from = [&prefix[..], &search.from[..]].concat();
    let (mut found, mut bytes) = (Found::default(), 0);
    loop {
        let range = queues.clone().starting_at(&from);
        let is_other = |id: &EffectId| id.source.aggregate_type() != SCHEDULE_TYPE;
        let page = journal.read(move |journal| journal.effects(&range, PAGE_ROWS, is_other));
        let page = page.await.map_err(unreadable)?;
        for effect in page.effects {
            let key = queue_key(shard, &effect);
            if found.schedules.len() >= search.limit || bytes >= PAGE_BYTES {
                found.next = Some(place(&key));
                return Ok(found);
            }
            let scheduled = matching(journal, shard, &effect, &search.filter).await?;
            bytes += scheduled.as_ref().map_or(0, |it| it.body.len());
            (found.schedules).extend(scheduled.map(|scheduled| (place(&key), scheduled)));
        }
        match page.next {
            Some(next) if page.has_more => from = next,
            _ => return Ok(found),
        }
        // When filtering by principal, do not time out among the parked effects. Their keys contain schedule ids,
        // so the cursor could reveal another principal's schedule.
        let may_stop = search.filter.principal.is_none() || from < EffectRange::parked(shard).from;
        if may_stop && Instant::now() >= deadline {
            found.next = Some(place(&from));
            return Ok(found);
        }
        tokio::task::yield_now().await;
    }
}

/// The schedule that owns `effect`, if it matches the filter.
async fn matching(
    journal: &Journal,
    shard: ShardId,
    effect: &PendingEffect,
    filter: &Filter,
) -> Result<Option<Scheduled>, Failure> {
    let passes =
        |wanted: &Option<String>, value: &str| wanted.as_ref().is_none_or(|it| it == value);
    let schedule = &effect.id.source;
    if !passes(&filter.principal, &effect.principal) || is_for_another(schedule, filter) {
        return Ok(None);
    }
    let loaded = fold::load::<Schedule>(journal, shard, schedule, Bound::NEWEST).await;
    let state = match loaded {
        Ok((folded, _)) => folded.state,
        Err(error) if error.is_erased() => return Ok(None),
        Err(error) => return Err(unreadable(error)),
    };
    // Skip stale effects: the timer stays in the index briefly after the command is sent, and so does the
    // command's effect after the schedule ends.
    if state.has_ended() || state.is_sent == effect.delivery.timer.is_some() {
        return Ok(None);
    }
    let command = state.command.filter(|it| {
        passes(&filter.aggregate_type, it.target.aggregate_type())
            && passes(&filter.aggregate_id, it.target.id())
    });
    let Some(command) = command else {
        return Ok(None);
    };
    let target = command.target.clone();
    let is_erased = journal.read(move |it| it.is_erased(shard, &target)).await;
    Ok((!is_erased.map_err(unreadable)?).then(|| Scheduled {
        schedule: schedule.clone(),
        target: command.target,
        command: command.command,
        body: command.body,
        due_us: state.due_us,
        principal: command.principal,
        is_parked: effect.parked.is_some(),
    }))
}

/// Whether the schedule's id alone shows that its target is not the aggregate that the filter names.
fn is_for_another(schedule: &StreamName, filter: &Filter) -> bool {
    let names = filter
        .aggregate_type
        .as_ref()
        .zip(filter.aggregate_id.as_ref());
    let target = names.and_then(|(kind, id)| StreamName::new(kind, id).ok());
    let start = target.map(|target| schedule_id::beside(&target, ""));
    schedule_id::group(schedule).is_some()
        && start.is_some_and(|start| !schedule.id().starts_with(&start))
}
