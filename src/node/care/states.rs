//! Replays a sample of the Rust types' aggregates, to notice an `evolve` that has changed or is not deterministic.
//!
//! A round runs at startup, and afterwards only if there are new events. Each goes on where the last one stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use phalanx_actors::CommandModel;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::determinism::NOT_DETERMINISTIC;
use phalanx_actors::replay::refresh::{RefreshError, count_state_difference};
use phalanx_base::util::aligned_interval::AlignedInterval;
use phalanx_journal::Journal;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A round is followed by a pause of this many times its duration, so the task takes at most 1 % of a thread.
const PAUSE_FACTOR: u32 = 100;
/// Caps the pause. A very slow round was probably blocked, rather than busy.
const MAX_PAUSE: Duration = Duration::from_secs(600);
/// The streams of one round, for each type and shard.
const SAMPLED_STREAMS: usize = 32;
const SAMPLED_RECORDS: u64 = 256;

/// Runs until cancelled.
pub(crate) async fn run(journal: Journal, model: CommandModel) {
    model.compiled_types().shapes().released().await;
    let (mut ticks, mut sampled) = (AlignedInterval::every(POLL_INTERVAL), 0);
    let mut cursors: BTreeMap<(ShardId, &str), Option<StreamName>> = BTreeMap::new();
    loop {
        let indexed: u64 = (0..model.shards())
            .map(|shard| journal.indexed(shard))
            .sum();
        // Waiting in between lets an `evolve` that reads the clock see another time.
        ticks.next().await;
        if std::mem::replace(&mut sampled, indexed) == indexed {
            continue;
        }
        let began = Instant::now();
        for shard in 0..model.shards() {
            for kind in model.compiled_types().iter().map(|it| it.name) {
                let cursor = cursors.entry((shard, kind)).or_default();
                let (model, after) = (model.clone(), cursor.take());
                let check = move |journal: &Journal| sample(journal, &model, shard, kind, after);
                *cursor = journal.read_uncached(check).await;
            }
        }
        sleep((began.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE)).await;
    }
}

/// Checks the streams of one type that follow `after`, unless the type has a difference already. Returns where to go on;
/// `None` is the beginning. Damage is left to the scrub.
fn sample(
    journal: &Journal,
    model: &CommandModel,
    shard: ShardId,
    kind: &str,
    after: Option<StreamName>,
) -> Option<StreamName> {
    if model.state_differences().contains(kind) {
        return None;
    }
    let streams = journal
        .list_streams(shard, kind, "", after.as_ref(), SAMPLED_STREAMS)
        .ok()?;
    let is_enough = |records| records >= SAMPLED_RECORDS;
    for (stream, _) in &streams {
        let Some(Ok(check)) = model
            .compiled_types()
            .verify_until(journal, shard, stream, &is_enough)
        else {
            continue;
        };
        if let Some(sequence) = check.nondeterministic_at {
            count_state_difference();
            tracing::error!(%stream, sequence, "{NOT_DETERMINISTIC}");
            model.state_differences().add(stream, NOT_DETERMINISTIC);
            return None;
        }
        if let Some(divergence) = check.divergence {
            report_divergence(model, stream, divergence.sequence_number);
            return None;
        }
    }
    streams
        .get(SAMPLED_STREAMS - 1)
        .map(|(last, _)| last.clone())
}

/// Reports that a replay does not give the state that was recorded with the event `sequence`.
pub(super) fn report_divergence(model: &CommandModel, stream: &StreamName, sequence: u64) {
    count_state_difference();
    let error = RefreshError::Diverged { sequence };
    tracing::warn!(%stream, %error, "an aggregate's replayed state differs from the one that earlier code recorded; serving the new state");
    if model
        .compiled_types()
        .get(stream.aggregate_type())
        .is_some()
    {
        let what =
            format!("the state after event {sequence} differs from the one recorded with it");
        model.state_differences().add(stream, &what);
    }
}
