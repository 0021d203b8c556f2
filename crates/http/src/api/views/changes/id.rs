//! The checksum in the ids of a change stream.
//!
//! A subscriber's id ends with a list of positions: `1.1.0/2:40,6:12`. One checksum covers the records at all of them.
//! It is written as an extra entry in front, for the same shard as the first position: `1.1.0/2:483920,2:40,6:12`. If
//! a shard appears twice, [`ChangeId::parse`] keeps the last entry. So nodes without checksum support ignore the
//! checksum, and can still resume from the id.

use phalanx_actors::names::Position;
#[cfg(doc)]
use phalanx_projection::ChangeId;
use tokio::time::Instant;

use crate::api::app::App;
use crate::api::positions::{Checksum, Checksums, require_reached, require_resumable};
use crate::response::code::Code;
use crate::response::problem::Problem;

/// Adds the checksum to a subscriber's id, if the records can be read by the deadline.
pub(crate) async fn with_checksum(
    id: String,
    checksums: &mut Checksums,
    deadline: Instant,
) -> String {
    let (_, positions) = split(&id);
    let (Some((build, list)), Some(first)) = (id.split_once('/'), positions.first()) else {
        return id;
    };
    match checksum(&positions, checksums, deadline).await {
        Ok(checksum) => format!("{build}/{}:{checksum},{list}", first.shard),
        Err(_) => id,
    }
}

/// Whether a well-formed id matches this cluster's log.
///
/// # Errors
/// 503 if that cannot be determined yet.
pub(crate) async fn is_known(
    app: &App,
    id: &str,
    checksums: &mut Checksums,
    deadline: Instant,
) -> Result<bool, Problem> {
    let (claimed, positions) = split(id);
    for position in &positions {
        let checked = match claimed {
            Some(_) => require_resumable(app, *position, deadline).await,
            None => require_reached(app, *position, deadline).await,
        };
        match checked {
            Err(problem) if problem.code() == Code::PositionUnknown => return Ok(false),
            other => other?,
        }
    }
    match claimed {
        Some(claimed) => Ok(claimed.matches(checksum(&positions, checksums, deadline).await?)),
        None => Ok(true),
    }
}

/// Whether the id has a checksum and names a shard that does not exist here, and so comes from another cluster.
pub(crate) fn has_unknown_shard(id: &str, shards: u32) -> bool {
    let (checksum, positions) = split(id);
    checksum.is_some() && positions.iter().any(|position| position.shard >= shards)
}

async fn checksum(
    positions: &[Position],
    checksums: &mut Checksums,
    deadline: Instant,
) -> Result<Checksum, Problem> {
    let mut all = Vec::with_capacity(positions.len());
    for position in positions {
        all.push(checksums.at(*position, deadline).await?);
    }
    Ok(Checksum::combine(&all))
}

/// Splits an id into its optional checksum and its non-zero positions.
fn split(id: &str) -> (Option<Checksum>, Vec<Position>) {
    let list = id.split_once('/').map_or("", |(_, list)| list);
    let mut positions: Vec<Position> = list.split(',').filter_map(|p| p.parse().ok()).collect();
    let checksum = match positions[..] {
        [first, second, ..] if first.shard == second.shard => {
            Checksum::parse(&positions.remove(0).number.to_string())
        }
        _ => None,
    };
    positions.retain(|position| position.number > 0);
    (checksum, positions)
}
