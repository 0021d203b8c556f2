//! The part of a purge that needs the unique functions or the passes.

use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::fold::{self, Bound};
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_journal::Journal;

use super::claims::Claim;
use super::lookup::require_readable;
use super::progress::{self, Pass, PassChange, PassLog};
use super::unavailable;
use crate::routing::Router;
use crate::routing::calls::internal;

/// Removes erased aggregates from a claim's current holders, so that no later record points to them. Returns the
/// generation up to which its records with their ids may be removed.
///
/// A claim lists ids without their type. So if an aggregate of another type with such an id has the value, the id stays,
/// and is taken out of `erased`.
///
/// # Errors
/// When a leader does not answer, a command may be taking the value, or such an aggregate cannot be read.
pub async fn remove_holders(
    router: &Router,
    leadership: &Leadership,
    stream: &StreamName,
    erased: &mut Vec<&StreamName>,
) -> Result<u64, Failure> {
    let codes = leadership.unique_values().codes()?;
    loop {
        let mut claim = Claim::read(router, stream).await?;
        let (generation, count) = (claim.generation, claim.holders.len());
        for code in &codes {
            let others = erased
                .iter()
                .filter(|it| it.aggregate_type() != code.aggregate_type);
            let mut namesakes = Claim::default();
            namesakes
                .holders
                .extend(others.map(|it| it.id().to_owned()));
            let having = namesakes.ask_holders(router, stream, code, &[]).await?;
            require_readable(router, code, &having).await?;
            erased.retain(|it| having.iter().all(|id| id != it.id()));
            if namesakes.has_undecided {
                return Err(unavailable(
                    "a command may be claiming a value that the purge has freed",
                ));
            }
        }
        claim
            .holders
            .retain(|id| erased.iter().all(|it| it.id() != id));
        if claim.holders.len() == count {
            return Ok(generation);
        }
        if claim.store(router, stream).await?.is_some() {
            return Ok(generation + 1);
        }
    }
}

/// The aggregates of which a record of the passes says that they share a value.
///
/// # Errors
/// When the record is damaged.
pub fn duplicates_in(record: &Record) -> Result<Vec<StreamName>, CodecError> {
    Ok(match fold::last_event::<PassLog>(record)? {
        PassChange::Advanced {
            aggregate_type,
            pass,
            ..
        } => duplicates(&aggregate_type, &pass).collect(),
        _ => Vec::new(),
    })
}

/// Like [`duplicates_in`], for the passes' current state. Call this on the leader of their shard.
///
/// # Errors
/// When the journal cannot be read.
pub async fn current_duplicates(
    journal: &Journal,
    shard: ShardId,
) -> Result<Vec<StreamName>, Failure> {
    let stream = progress::stream();
    let loading = fold::load::<PassLog>(journal, shard, &stream, Bound::NEWEST);
    let (passes, _) = Box::pin(loading).await.map_err(internal)?;
    let of_types = passes.state.iter().flat_map(|(aggregate_type, all)| {
        (all.shards.values()).flat_map(|pass| duplicates(aggregate_type, pass))
    });
    Ok(of_types.collect())
}

fn duplicates(aggregate_type: &str, pass: &Pass) -> impl Iterator<Item = StreamName> {
    let findings = pass.findings.iter();
    let pairs = findings.filter_map(|it| Some([&it.id, &it.duplicate.as_ref()?.1]));
    (pairs.flatten()).filter_map(move |id| StreamName::new(aggregate_type, id).ok())
}
