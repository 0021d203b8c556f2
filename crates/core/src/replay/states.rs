//! An aggregate's states before and after committed events, for publications whose mappings need the state.

use std::sync::Arc;

use serde_json::value::RawValue;

use super::cache::{self, FoldCache, SharedState};
use super::fold::{self, Bound, LoadError};
use super::ports::Journal;
use super::rules::Rules;
use crate::api::names::ShardId;
use crate::format::record::{Record, RecordView};

/// The state of the stream of `record` just before that record.
pub async fn before(
    rules: &dyn Rules,
    journal: &dyn Journal,
    shard: ShardId,
    record: &Record,
) -> Result<Arc<SharedState>, LoadError> {
    let (stream, sequence) = (&record.stream, record.first_sequence.saturating_sub(1));
    let mut folded = cache::state_at(rules, journal, shard, stream, sequence).await?;
    if folded.sequence < sequence {
        // The journal's index does not cover the earlier records yet. Wait for it only in this case, because
        // waiting forces an index write.
        journal.wait_indexed(shard, record.first_position).await?;
        folded = cache::state_at(rules, journal, shard, stream, sequence).await?;
    }
    // Other code has made the snapshot. A read may use that until it is verified, but a message cannot be taken back.
    if folded.is_unverified {
        let bound = Bound {
            sequence,
            ..Bound::NEWEST
        };
        let replayed = fold::replay_from_start(rules, journal, shard, stream, bound).await?;
        folded = journal.folds().insert(rules, stream, replayed);
    }
    if folded.sequence != sequence {
        return Err(LoadError::Fold {
            sequence: record.first_sequence,
            reason: format!("event {} is missing", folded.sequence + 1),
        });
    }
    Ok(folded)
}

/// The states after each of a record's events. The events are upcast first, which may change their number.
#[derive(Debug)]
pub struct StatesAfter {
    /// The JSON of all but the last.
    pub earlier: Vec<Box<RawValue>>,
    /// Only this one is shared with other readers. An engine may keep it.
    pub last: Arc<SharedState>,
}

/// Advances `folded` past `record`.
pub fn after_each(
    rules: &dyn Rules,
    cache: &FoldCache,
    folded: &mut Arc<SharedState>,
    record: &Record,
) -> Result<StatesAfter, LoadError> {
    let after = cache.advance(rules, &record.stream, folded, std::slice::from_ref(record))?;
    let before = std::mem::replace(folded, after);
    let states = fold::guarded_rules(|| {
        let events = rules.decode_all(&RecordView::open(&record.bytes)?)?;
        let mut events = events.iter().flat_map(|upcast| upcast.events());
        events.next_back();
        let (mut state, mut states) = (before.state.clone(), Vec::new());
        for event in events {
            rules.evolve(&mut state, std::slice::from_ref(event))?;
            states.push(rules.state_json(&state)?);
        }
        Ok(StatesAfter {
            earlier: states,
            last: Arc::clone(folded),
        })
    });
    states.map_err(|error| LoadError::of_code(record.first_sequence, error))
}
