//! An aggregate's states before and after committed events, for publications whose mappings need the state.

use serde_json::value::RawValue;

use super::fold::{self, Bound, LoadError, Replayed};
use super::ports::Journal;
use super::rules::Rules;
use crate::api::names::ShardId;
use crate::format::record::{Record, RecordView};

/// Replays the stream of `record` from the journal, and returns the state just before that record.
pub(crate) async fn before(
    rules: &dyn Rules,
    journal: &dyn Journal,
    shard: ShardId,
    record: &Record,
) -> Result<Replayed, LoadError> {
    let sequence = record.first_sequence.saturating_sub(1);
    let bound = Bound {
        sequence,
        ..Bound::NEWEST
    };
    let (mut folded, _) = fold::replay(rules, journal, shard, &record.stream, bound).await?;
    if folded.sequence < sequence {
        // The journal's index does not cover the earlier records yet. Wait for it only in this case, because
        // waiting forces an index write.
        journal.wait_indexed(shard, record.first_position).await?;
        (folded, _) = fold::replay(rules, journal, shard, &record.stream, bound).await?;
    }
    if folded.sequence != sequence {
        return Err(LoadError::Fold {
            sequence: record.first_sequence,
            reason: format!("event {} is missing", folded.sequence + 1),
        });
    }
    Ok(folded)
}

/// Applies `record` to `folded`, and returns the state as JSON after each of its events. The events are
/// upcast first, which may change their number.
pub(crate) fn after_each(
    rules: &dyn Rules,
    folded: &mut Replayed,
    record: &Record,
) -> Result<Vec<Box<RawValue>>, LoadError> {
    let states = fold::guarded_rules(|| {
        let events = rules.decode_all(&RecordView::open(&record.bytes)?)?;
        let mut states = Vec::new();
        for event in events.iter().flat_map(|upcast| upcast.events()) {
            rules.evolve(&mut folded.state, std::slice::from_ref(event))?;
            states.push(rules.state_json(&folded.state)?);
        }
        Ok(states)
    });
    folded.sequence += u64::from(record.event_count);
    states.map_err(|error| LoadError::of_code(record.first_sequence, error))
}
