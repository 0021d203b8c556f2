//! When the source cluster is lost, copies the rest of its backup as a restore would, and describes what is left out.
//!
//! The backup store may have been lost together with the source. So a failure of the store is reported, but does not
//! stop the promotion.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::try_join_all;
use phalanx_actors::format::effects::Update;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::StreamName;

use super::error::CopyError;
use super::logs::Logs;
use super::mark::{self, End, Rest, State};
use super::plan::Plan;
use super::rounds::Rounds;
use crate::erasure::{ErasedAggregates, ErasureReport, Erasures, erased_beyond};
use crate::error::BackupError;
use crate::objects::ShardFolder;
use crate::reader::{ReadAhead, ShardReader};
use crate::rewrite;

const LISTING_TIMEOUT: Duration = Duration::from_secs(10);
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// How many times a read is attempted if the store returns errors.
const ATTEMPTS: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The maximum number of names in one line of the report.
const MAX_NAMES: usize = 20;

const STORE_FAILED: &str = "the source's newest events and erasures may be missing, because its backup was \
    unreachable, could not be read or held another history";
const TORN: &str = "some of the newest events may depend on missing records: the standby had applied its last batch \
    to only some shards, and could not read that batch from the backup again";

/// The extra data that a standby writes with its last copied batches when the source cluster is lost.
#[derive(Debug, Default)]
pub(super) struct Loss {
    /// New tombstones for the erasures that could not be copied, and the records that release those aggregates'
    /// claims.
    pub(super) records: Vec<Record>,
    pub(super) updates: Vec<Update>,
    pub(super) left_out: Vec<String>,
}

/// The uncopied part of the backup; `None` if the store fails.
pub(super) async fn find_rest(plan: &Plan, states: &[State]) -> Result<Option<Rest>, CopyError> {
    for attempt in 1..=ATTEMPTS {
        let error = match within(LISTING_TIMEOUT, list_ends(plan)).await {
            Ok(until) => {
                let (from, revision) = (mark::positions(states), mark::revision(states));
                return Ok(Some(Rest {
                    from,
                    revision,
                    until,
                }));
            }
            Err(error) => error,
        };
        if !wait_to_retry(error, attempt).await? {
            break;
        }
    }
    Ok(None)
}

async fn list_ends(plan: &Plan) -> Result<Vec<u64>, CopyError> {
    let mut ends = Vec::new();
    let shards = plan.manifest().await?.shards;
    for shard in 0..shards {
        ends.push(list_end(plan.folder(shard)));
    }
    Ok(try_join_all(ends).await?)
}

/// The last position in a shard's backup. Damaged objects are tolerated here, because `Cut` reports them later.
async fn list_end(folder: ShardFolder) -> Result<u64, BackupError> {
    let head = match folder.head().await {
        Err(error) if error.is_damage() => None,
        read => read?,
    };
    let head = head.unwrap_or_default();
    // The `head` object may be stale, so also look for newer segments.
    let Some(object) = folder.list(head.segment).await?.objects.pop() else {
        return Ok(head.position);
    };
    let last = match folder.read(object).await {
        Err(error) if error.is_damage() => object.last,
        read => read?.records.last().map(Record::last_position),
    };
    Ok(head.position.max(last.unwrap_or(object.first)))
}

/// Copies the remainder of the lost source's backup. If the store keeps failing, clears `end.rest`, so that a retry
/// does not read any further.
pub(super) async fn copy_rest(
    plan: &Plan,
    logs: &mut Logs,
    end: &mut End,
) -> Result<Loss, CopyError> {
    let mut attempt = 0;
    let mut loss = loop {
        let Some(rest) = &end.rest else {
            break Loss::reporting(STORE_FAILED.to_owned());
        };
        attempt += 1;
        let error = match Box::pin(try_copy_rest(plan, logs, rest, end.time_us)).await {
            Ok(loss) => break loss,
            Err(error) => error,
        };
        if !wait_to_retry(error, attempt).await? {
            end.rest = None;
        }
    };
    if mark::is_torn(logs.states()) {
        loss.left_out.insert(0, TORN.to_owned());
    }
    Ok(loss)
}

async fn try_copy_rest(
    plan: &Plan,
    logs: &mut Logs,
    rest: &Rest,
    time_us: i64,
) -> Result<Loss, CopyError> {
    // If any shard has its final batch, the copy is complete. The backup is then reread only to collect the erasures
    // and build the report.
    let is_copied = logs.states().iter().any(State::is_final);
    let mut rounds = within(READ_TIMEOUT, Rounds::of_rest(plan, logs.states(), rest)).await?;
    while let Some(batches) = within(READ_TIMEOUT, rounds.next()).await? {
        if !is_copied {
            logs.append(batches).await?;
        }
    }
    let mut loss = Box::pin(keep_erased(plan, rest, &rounds.tombstones, time_us)).await?;
    loss.left_out.extend(rounds.left_out());
    Ok(loss)
}

/// Finds the aggregates that the source erased after `rest.from` and that are not in `copied`. Returns the records that
/// erase them in the standby too.
pub(super) async fn keep_erased(
    plan: &Plan,
    rest: &Rest,
    copied: &BTreeSet<StreamName>,
    time_us: i64,
) -> Result<Loss, CopyError> {
    let beyond = within(
        READ_TIMEOUT,
        erased_beyond(&plan.store, plan.origin.source, &rest.from),
    );
    let missing: Vec<String> = match beyond.await {
        Err(CopyError::Backup(damage)) if damage.is_damage() => {
            let line = format!(
                "aggregates that the source erased recently may still exist in this cluster, because {damage}"
            );
            return Ok(Loss::reporting(line));
        }
        read => read?.difference(copied).map(ToString::to_string).collect(),
    };
    if missing.is_empty() {
        return Ok(Loss::default());
    }
    let erased = match Box::pin(read_history(plan, rest)).await {
        Err(error) if error.is_store_failure() => {
            let line = format!(
                "the erasures of {} could not be copied from the source, so those aggregates still exist; erase them \
                 again: {error}",
                list(&missing)
            );
            return Ok(Loss::reporting(line));
        }
        read => read?,
    };
    let mut records = Vec::new();
    for record in erased.records(time_us) {
        records.push(rewrite::follow_aggregate(record?, &plan.layout, |_| 1)?);
    }
    Ok(Loss {
        records,
        updates: erased.updates(),
        left_out: describe(erased.report()),
    })
}

/// Rereads the copied history to find the claims and pending effects of erased aggregates.
async fn read_history(plan: &Plan, rest: &Rest) -> Result<ErasedAggregates, CopyError> {
    let erasures = within(
        READ_TIMEOUT,
        Erasures::read(&plan.store, plan.origin.source),
    );
    let mut erased = ErasedAggregates::new(erasures.await?);
    for (shard, end) in (0_u32..).zip(rest.from.clone()) {
        Box::pin(read_shard(plan.folder(shard), end, &mut erased)).await?;
    }
    let until = Some(rest.until.as_slice());
    let mut cut = within(READ_TIMEOUT, plan.cut(&rest.from, rest.revision, until)).await?;
    while let Some((_, records)) = within(READ_TIMEOUT, cut.next(&mut |_| {})).await? {
        for record in &records {
            erased.observe(record)?;
        }
    }
    within(READ_TIMEOUT, erased.carry_hooks(&plan.store)).await?;
    Ok(erased)
}

/// Reads a shard up to `end`. Needs no dependency checks: the standby has all these records.
async fn read_shard(
    folder: ShardFolder,
    end: u64,
    erased: &mut ErasedAggregates,
) -> Result<(), CopyError> {
    let mut reader = within(
        READ_TIMEOUT,
        ShardReader::resume(folder, ReadAhead::shared_by(1), 0),
    )
    .await?;
    let mut position = 0;
    while position < end {
        match reader.take() {
            Some(record) => {
                erased.observe(&record)?;
                position = record.last_position();
            }
            // This fails if the backup ends before `end`.
            None => within(READ_TIMEOUT, load(&mut reader, end)).await?,
        }
    }
    Ok(())
}

async fn load(reader: &mut ShardReader, required: u64) -> Result<(), BackupError> {
    reader.peek(required).await?;
    Ok(())
}

impl Loss {
    /// What is wrong with a copy that just stops, and reads nothing more.
    pub(super) fn of_stopping(states: &[State]) -> Self {
        match mark::is_torn(states) {
            true => Self::reporting(TORN.to_owned()),
            false => Self::default(),
        }
    }

    fn reporting(line: String) -> Self {
        Self {
            left_out: vec![line],
            ..Self::default()
        }
    }
}

fn describe(report: ErasureReport) -> Vec<String> {
    let withheld: Vec<String> = report.withheld.into_iter().map(|it| it.aggregate).collect();
    let held: Vec<String> = report.held_effects.into_iter().map(|it| it.id).collect();
    let findings = [
        (
            "these aggregates have no state, because the source erased them after the last event that the standby \
             copied",
            withheld,
        ),
        (
            "these effects stay parked until you run `phalanx effects reject`, `retry` or `skip`, because the \
             aggregate that sends or receives them was erased after the last event that the standby copied",
            held,
        ),
        (
            "these pending effects cannot be delivered, because their bodies were purged",
            report.lost_effect_ids,
        ),
        (
            "cascading erasures will remove these aggregates once effects are resumed",
            report.cascades,
        ),
        (
            "the erasures of these aggregates will not cascade to other aggregates, because their tombstones cannot \
             be read",
            report.unknown_cascades,
        ),
        (
            "some erasures may be missing, because the backup objects that list them cannot be read",
            report.damaged_notes,
        ),
    ];
    let found = findings.into_iter().filter(|(_, names)| !names.is_empty());
    found
        .map(|(what, names)| format!("{what}: {}", list(&names)))
        .collect()
}

fn list(names: &[String]) -> String {
    let (shown, others) = names.split_at(names.len().min(MAX_NAMES));
    match others.len() {
        0 => shown.join(", "),
        count => format!("{} and {count} more", shown.join(", ")),
    }
}

/// Waits before the next attempt, or returns `false` if it is time to give up on the store. Errors that are not store
/// failures are propagated.
async fn wait_to_retry(error: CopyError, attempt: u32) -> Result<bool, CopyError> {
    if !error.is_store_failure() {
        return Err(error);
    }
    phalanx_base::warn!(attempt, %error, "failed to read the rest of the lost source's backup");
    if attempt >= ATTEMPTS || matches!(error, CopyError::Timeout) {
        return Ok(false);
    }
    tokio::time::sleep(RETRY_PAUSE).await;
    Ok(true)
}

/// Limits the time of a read, and moves its future to the heap.
fn within<T, E: Into<CopyError>>(
    limit: Duration,
    read: impl Future<Output = Result<T, E>>,
) -> impl Future<Output = Result<T, CopyError>> {
    let read = Box::pin(read);
    async move {
        match tokio::time::timeout(limit, read).await {
            Ok(result) => result.map_err(Into::into),
            Err(_) => Err(CopyError::Timeout),
        }
    }
}
