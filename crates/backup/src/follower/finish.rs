//! Finishes a standby's copy: stores the promotion's decisions (`End`), then appends a final batch to each shard, with
//! that shard's subscriptions and purge request.
//!
//! Invariant: every decision is stored in shard 0 before another shard acts on it, so a retry completes the same promotion.

use jiff::Timestamp;
use phalanx_actors::format::effects::Update;
use phalanx_actors::format::phase::{Predecessor, Promotion};
use phalanx_base::util::failpoints::crash_point;
use phalanx_outbox::restore::Handover;

use super::batch::Batch;
use super::error::CopyError;
use super::logs::Logs;
use super::lost::{self, Loss};
use super::mark::{self, End, Ending, State};
use super::plan::Plan;

const MAX_LEFT_OUT: usize = 100;

pub(super) async fn run(
    plan: &Plan,
    logs: &mut Logs,
    ending: Ending,
) -> Result<Promotion, CopyError> {
    let mut end = match logs.end() {
        Some(stored) => stored.clone(),
        None => Box::pin(decide(plan, logs.states(), ending)).await?,
    };
    // Store the promotion's decisions in the logs. This also makes the next append of any concurrent `Follower` fail.
    let mut batches = Batch::all(plan, logs.states())?;
    for batch in &mut batches {
        batch.state.end = Some(end.clone());
    }
    logs.append_decision(batches).await?;
    crash_point!("standby::ending");
    if !logs.states().iter().all(State::is_final) {
        // The standby has all of the source's records up to these positions. Later records may be left out.
        let complete = match &end.rest {
            Some(rest) => rest.from.clone(),
            None => mark::positions(logs.states()),
        };
        let loss = match end.ending {
            Ending::Sealed => Loss::default(),
            Ending::Drill => Loss::of_stopping(logs.states()),
            Ending::Lost => Box::pin(lost::copy_rest(plan, logs, &mut end)).await?,
        };
        let batches = Box::pin(final_batches(plan, logs, &end, &complete, loss)).await?;
        logs.append_decision(batches).await?;
    }
    crash_point!("standby::finished");
    Ok(Promotion {
        origin: plan.origin,
        time_us: end.time_us,
        predecessors: match end.ending {
            Ending::Sealed => predecessors(plan, logs.states())?,
            Ending::Lost | Ending::Drill => Vec::new(),
        },
        ends: logs.positions().to_vec(),
        left_out: left_out(logs.states()),
    })
}

async fn decide(plan: &Plan, states: &[State], ending: Ending) -> Result<End, CopyError> {
    let rest = match ending {
        Ending::Sealed if states.iter().all(|it| it.seal.is_some()) => None,
        Ending::Sealed => return Err(CopyError::NotSealed),
        // The backup still grows, so an event whose cause it lacks is not lost, only late.
        Ending::Drill => None,
        Ending::Lost => Box::pin(lost::find_rest(plan, states)).await?,
    };
    let time_us = Timestamp::now().as_microsecond();
    Ok(End {
        ending,
        time_us,
        rest,
    })
}

async fn final_batches(
    plan: &Plan,
    logs: &Logs,
    end: &End,
    complete: &[u64],
    mut loss: Loss,
) -> Result<Vec<Batch>, CopyError> {
    let mut subscriptions = Handover::new(logs.mirrors().await?, plan.origin.source_shards)?;
    if end.ending != Ending::Sealed {
        // Pause subscriptions and effects, because the source may still be running and delivering them too.
        let reason = match end.ending {
            Ending::Drill => "promoted for a drill",
            _ => "promoted after the source was lost",
        };
        subscriptions.pause(reason, complete);
        loss.updates.push(Update::Pause(true));
    }
    let mut batches = Batch::all(plan, logs.states())?;
    let mut wanted = Vec::new();
    for batch in &batches {
        let mut positions = subscriptions.positions(batch.shard);
        positions.extend(batch.state.purge.map(|request| request.through));
        wanted.push(positions);
    }
    let locations = logs.locate(wanted).await?;
    for (batch, draft) in batches
        .iter_mut()
        .zip(subscriptions.finish(&locations, end.time_us)?)
    {
        batch.push_draft(draft);
    }
    for record in &loss.records {
        batches[plan.layout.shard_of(&record.stream) as usize].push(record)?;
    }
    loss.left_out.truncate(MAX_LEFT_OUT);
    for (batch, locations) in batches.iter_mut().zip(&locations) {
        batch.push_updates(end.time_us, &loss.updates)?;
        if let Some(mut request) = batch.state.purge {
            request.through = locations.get(&request.through).map_or(0, |it| it.position);
            // If the shard has no erased aggregates, mark the purge request as not running. Its purge task sleeps in
            // that case, so the request would never finish.
            request.is_running &= batch.state.has_tombstone;
            let draft = request.draft(batch.shard, plan.layout.shards(), end.time_us)?;
            batch.push_draft(draft);
        }
        batch.state.end = Some(end.clone());
        batch.state.left_out = Some(loss.left_out.clone());
    }
    Ok(batches)
}

/// Lists the clusters that this standby succeeds, oldest first: those that its source took over from, and then the
/// source itself.
fn predecessors(plan: &Plan, states: &[State]) -> Result<Vec<Predecessor>, CopyError> {
    let mut seals = Vec::new();
    for state in mark::slowest_children(states) {
        seals.push(state.seal.ok_or(CopyError::NotSealed)?.position);
    }
    let mut all = states[0].predecessors.clone();
    let timeline = plan.origin.source;
    all.push(Predecessor { timeline, seals });
    Ok(all)
}

/// Merges the shards' descriptions of the data that the promotion left out. The descriptions can differ if the
/// backup store failed between two attempts to promote.
fn left_out(states: &[State]) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for line in states.iter().flat_map(|it| it.left_out.iter().flatten()) {
        if lines.len() < MAX_LEFT_OUT && !lines.contains(line) {
            lines.push(line.clone());
        }
    }
    lines
}
