//! Keeps a source that has a successor from ever serving again.
//!
//! A starting node looks for a successor before it leads any shard. If it knows of a standby and gets no answer, or
//! that standby has fallen silent, it is *held*: its shards act as sealed. A source that has found a successor in its own backup
//! *retires*: it seals its shards with a number that no unseal reaches, so the backup is no longer needed.

use std::path::Path;
use std::time::Duration;

use futures_util::future::join;
use phalanx_actors::format::phase::{Phase, PhaseChange};
use phalanx_actors::replay::ports::JournalError;
use phalanx_base::timeline::{Mode, STANDBY_GAP, Timeline};
use phalanx_base::util::blocking;
use phalanx_journal::{Journal, LogPayload};
use tokio::time::timeout;

use super::monitor::MAX_REPORT_INTERVAL;
use super::source::describe;
use crate::error::BackupError;
use crate::follower::{LastCopied, first_copied};
use crate::manifest::Manifest;
use crate::standbys::{CurrentSeal, RETIRED, SourceFolder, Standby};
use crate::store::url_mark::{FOLLOWED, UrlMark};
use crate::store::{START_TIMEOUT, Store};

/// Why a node is held, and the way on.
pub const HELD: &str = "a standby may have taken over, so this node serves nothing until its backup or a running member \
                        says that none has. Mount or repair the backup's store; or make sure that no standby serves, and run \
                        `phalanx cluster unseal --standby-lost`";

/// A standby that has not reported for so long may have taken over without reaching the store.
const MAX_SILENCE: Duration = MAX_REPORT_INTERVAL.saturating_add(Duration::from_secs(5));
const LOG_PAGE_BYTES: usize = 1 << 20;

/// Looks for this cluster's successor in its own backup, and in the backup that `standby.from` names. If there is one,
/// notes it in `timeline`, so that this process serves no shard. Holds the node if a standby is registered in its own
/// backup, and that does not answer or the standby is silent.
pub async fn look_for_successor(
    data_dir: &Path,
    own: Option<&Store>,
    followed: Option<&Store>,
    timeline: &Timeline,
    journal: &Journal,
) {
    if timeline.is_drill() || timeline.mode() == Mode::Standby {
        return;
    }
    let start = timeline.start();
    let named = async {
        let folder = SourceFolder::new(own?, start);
        let has_standby = UrlMark::open(data_dir, FOLLOWED, &folder.store).is_set();
        let named = in_time(Box::pin(find_named(&folder, has_standby))).await;
        let is_following = || async {
            let standbys = in_time(Box::pin(folder.standbys())).await;
            let is_heard = |it: &Standby| {
                describe(it, journal.time_of_day()).silent_seconds <= MAX_SILENCE.as_secs_f64()
            };
            standbys.is_some_and(|all| all.iter().all(is_heard))
        };
        if has_standby && (named.is_none() || !is_following().await) {
            phalanx_base::warn!("{HELD}");
            timeline.hold();
        }
        named?
    };
    let descended = async { in_time(Box::pin(find_descendant(followed?, start, journal))).await? };
    let (named, descended) = join(named, descended).await;
    if let Some(successor) = named.or(descended) {
        phalanx_base::error!(
            successor,
            "a standby has taken over; this node serves nothing"
        );
        timeline.set_successor(successor);
    }
}

async fn in_time<T>(read: impl Future<Output = Result<T, BackupError>>) -> Option<T> {
    let error = match timeout(START_TIMEOUT, read).await {
        Ok(Ok(found)) => return Some(found),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "the store did not answer in time".to_owned(),
    };
    phalanx_base::warn!(%error, "failed to check whether a standby has taken over");
    None
}

/// The timeline of the successor that the backup names.
async fn find_named(folder: &SourceFolder, has_standby: bool) -> Result<Option<u64>, BackupError> {
    let successor = folder.current_seal().await?.successor;
    if successor.is_none() && has_standby && !folder.has_manifest().await? {
        return Err(folder.store.vanished());
    }
    Ok(successor.map(|it| it.timeline))
}

/// Finds a timeline in `store` that began as a standby of timeline `start`. Many clusters are on timeline 0, so one
/// that has copied another record than this node has is ruled out.
async fn find_descendant(
    store: &Store,
    start: u64,
    journal: &Journal,
) -> Result<Option<u64>, BackupError> {
    let later = Manifest::list(store).await?.into_iter();
    for candidate in later.filter(|it| it.saturating_sub(start) >= STANDBY_GAP) {
        let Some((origin, copied)) = first_copied(store, candidate).await? else {
            continue;
        };
        if origin.source == start {
            let journal = journal.clone();
            let read = move || Journal::on_blocking_thread(|| may_have(&journal, copied));
            if blocking::run(read).await? {
                return Ok(Some(candidate));
            }
        }
    }
    Ok(None)
}

/// Whether shard 0 has this record, or this node has no replica to tell. Reads the Raft log, because the index may lack
/// the record until the shard has started.
fn may_have(journal: &Journal, copied: LastCopied) -> Result<bool, JournalError> {
    let mut entries = journal.read_log(0, 0..u64::MAX, LOG_PAGE_BYTES)?;
    if entries.is_empty() {
        return Ok(true);
    }
    while let Some(last) = entries.last() {
        for entry in &entries {
            if let LogPayload::Records(records) = &entry.payload
                && let Some(own) = (records.iter()).find(|it| it.last_position() >= copied.position)
            {
                return Ok(own.time_us == copied.time_us);
            }
        }
        entries = journal.read_log(0, last.index + 1..u64::MAX, LOG_PAGE_BYTES)?;
    }
    Ok(false)
}

/// Returns the change, if any, that makes a shard's phase match the seal recorded in the backup store. Unless the
/// backup `is_own`, a successor there leads only to a seal, which an operator can undo after correcting `backup.url`.
pub(super) fn due_change(
    phase: &Phase,
    current: &CurrentSeal,
    is_own: bool,
) -> Option<PhaseChange> {
    let is_undone = seal_of(phase).is_some_and(|seal| seal < current.number);
    let seal = current.number.max(next_seal(phase));
    match current.successor {
        _ if is_retired(phase) => None,
        Some(_) if is_own => Some(PhaseChange::Seal(RETIRED + seal)),
        Some(_) if phase.is_serving() || is_undone => Some(PhaseChange::Seal(seal)),
        None if is_undone => Some(PhaseChange::Unseal(current.number - 1)),
        _ => None,
    }
}

pub(super) fn is_retired(phase: &Phase) -> bool {
    matches!(phase, Phase::Sealed { seal, .. } if *seal >= RETIRED)
}

pub(super) fn seal_of(phase: &Phase) -> Option<u64> {
    match phase {
        Phase::Sealed { seal, .. } => Some(seal % RETIRED),
        _ => None,
    }
}

/// Returns the shard's seal number if it is sealed, and otherwise the lowest seal number that it has not used.
pub(super) fn next_seal(phase: &Phase) -> u64 {
    match phase {
        Phase::Serving { seal, .. } => seal + 1,
        _ => seal_of(phase).unwrap_or(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::standbys::Successor;

    const SEALS: u64 = 4;

    fn store(number: u64, has_successor: bool) -> CurrentSeal {
        let successor = has_successor.then(|| Successor {
            name: "a".to_owned(),
            timeline: 7,
            instance: 1,
        });
        CurrentSeal { number, successor }
    }

    fn phases() -> Vec<Phase> {
        let serving = (0..=SEALS).map(|seal| Phase::Serving {
            seal,
            promotion: None,
        });
        let sealed = (1..=SEALS).flat_map(|seal| [seal, RETIRED + seal]);
        let sealed = sealed.map(|seal| Phase::Sealed {
            seal,
            promotion: None,
        });
        serving.chain(sealed).collect()
    }

    fn settled(phase: &Phase, current: &CurrentSeal, is_own: bool) -> Phase {
        let Some(change) = due_change(phase, current, is_own) else {
            return phase.clone();
        };
        let next = phase.after(&change).expect("a due change applies");
        assert_eq!(due_change(&next, current, is_own), None, "{phase:?}");
        next
    }

    #[test]
    fn a_successor_seals_every_shard_and_only_an_undone_seal_is_lifted() {
        for (phase, number) in phases()
            .iter()
            .flat_map(|it| (1..=SEALS).map(move |n| (it, n)))
        {
            assert!(is_retired(&settled(phase, &store(number, true), true)));
            let doubted = settled(phase, &store(number, true), false);
            assert!(!doubted.is_serving() && is_retired(&doubted) == is_retired(phase));
            let stays_sealed = is_retired(phase) || seal_of(phase) >= Some(number);
            let without = settled(phase, &store(number, false), true);
            assert_eq!(without.is_serving(), !stays_sealed, "{phase:?} {number}");
        }
    }

    /// A standby is named at the seal that it has copied, and the store has then undone only earlier ones.
    #[test]
    fn no_late_request_or_stale_read_lifts_the_seal_of_a_successor() {
        for phase in phases().iter().filter(|it| !it.is_serving()) {
            let named = seal_of(phase).unwrap();
            // A retired shard holds whatever the store says later.
            let undone = if is_retired(phase) { SEALS } else { named - 1 };
            let mut changes: Vec<PhaseChange> = (1..=SEALS).map(PhaseChange::Seal).collect();
            changes.extend((1..=undone).map(PhaseChange::Unseal));
            for (seen, number) in phases()
                .iter()
                .flat_map(|it| (0..=undone).map(move |n| (it, n)))
            {
                changes.extend(due_change(seen, &store(number + 1, false), true));
                changes.extend(due_change(seen, &store(named, true), true));
            }
            for next in changes.iter().filter_map(|it| phase.after(it)) {
                assert!(!next.is_serving(), "{phase:?} became {next:?}");
                assert!(is_retired(&next) || !is_retired(phase));
            }
        }
    }
}
