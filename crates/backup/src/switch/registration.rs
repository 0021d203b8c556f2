//! Registers a new standby cluster in its source's backup. All initial members of the standby read that registration,
//! so they agree on the standby's timeline. Also reads what a standby inherits from its source.

use std::io;
use std::time::Duration;

use jiff::Timestamp;
use phalanx_actors::layout::{Layout, describe};
use phalanx_base::cluster_facts::Inheritance;
use phalanx_base::settings::StandbySettings;
use phalanx_base::timeline::{STANDBY_GAP, choose_start};
use phalanx_base::util::failpoints::crash_point;
use phalanx_base::util::log_throttle::LogThrottle;

use crate::catalog::{self, Listed};
use crate::error::BackupError;
use crate::manifest::Manifest;
use crate::objects::ShardFolder;
use crate::standbys::{Registration, SourceFolder};
use crate::store::Store;

/// How long an initial member of a standby waits if the source's backup store is empty or unreachable.
const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Why a node cannot start as a standby.
#[derive(Debug, thiserror::Error)]
pub enum StandbyError {
    #[error("standby.from cannot be used: {}", StandbySettings::rename_keys(.0))]
    Store(#[from] BackupError),
    #[error("the store in standby.from is not responding")]
    Timeout,
    #[error(
        "the backup in standby.from contains several timelines, {0:?}; set standby.timeline to the source cluster's \
         current timeline"
    )]
    Ambiguous(Vec<u64>),
    #[error(
        "a standby's cluster.shards must be a multiple of the source's shard count ({shards}), and \
         cluster.boundaries must match the source's ({boundaries}). Correct them and empty the data directory, or use \
         `phalanx restore --shards`"
    )]
    Layout { shards: u32, boundaries: String },
    #[error("failed to prepare the data directory of a standby: {0}")]
    Directory(#[from] io::Error),
}

/// Creates or reads the registration, and returns the standby's timeline.
pub async fn register(
    store: &Store,
    settings: &StandbySettings,
    layout: &Layout,
) -> Result<u64, StandbyError> {
    retrying(|| attempt(store, settings, layout)).await
}

/// The source's shard count and facts.
pub async fn inheritance(
    store: &Store,
    settings: &StandbySettings,
) -> Result<Inheritance, StandbyError> {
    let manifest = retrying(|| source_manifest(store, settings)).await?;
    Ok(Inheritance {
        shards: manifest.shards,
        facts: manifest.facts.unwrap_or(Inheritance::FORMER_DEFAULTS.facts),
    })
}

/// Whether the source has a policy. A source of release 0.6.0 says so only in the settings that it publishes.
pub(super) async fn source_has_policy(
    store: &Store,
    settings: &StandbySettings,
) -> Result<bool, BackupError> {
    for listed in catalog::timelines(store, u64::try_from(settings.timeline).ok()).await? {
        let has_policy = match listed.manifest.ok().and_then(|it| it.facts) {
            Some(facts) => facts.has_policy,
            None => {
                let published = SourceFolder::new(store, listed.timeline).facts().await?;
                published.is_some_and(|it| it.auth)
            }
        };
        if has_policy {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn retrying<T, F>(attempt: impl Fn() -> F) -> Result<T, StandbyError>
where
    F: Future<Output = Result<T, StandbyError>>,
{
    let (mut last, throttle) = (StandbyError::Timeout, LogThrottle::default());
    let attempts = async {
        loop {
            match Box::pin(attempt()).await {
                Err(StandbyError::Store(error)) if is_transient(&error) => {
                    if throttle.should_log("waiting") {
                        phalanx_base::warn!(%error, "waiting for the backup in standby.from");
                    }
                    last = error.into();
                }
                result => return result,
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    };
    let result = tokio::time::timeout(TIMEOUT, attempts).await;
    result.unwrap_or(Err(last))
}

fn is_transient(error: &BackupError) -> bool {
    matches!(
        error,
        BackupError::Empty { .. }
            | BackupError::UnknownTimeline { .. }
            | BackupError::Store { .. }
            | BackupError::Conflict { .. }
            | BackupError::Unmounted { .. }
    )
}

async fn source_manifest(
    store: &Store,
    settings: &StandbySettings,
) -> Result<Manifest, StandbyError> {
    let listed = catalog::timelines(store, u64::try_from(settings.timeline).ok()).await?;
    match <[Listed; 1]>::try_from(listed) {
        Ok([only]) => Ok(only.manifest?),
        Err(several) => {
            let timelines = several.iter().map(|it| it.timeline).collect();
            Err(StandbyError::Ambiguous(timelines))
        }
    }
}

async fn attempt(
    store: &Store,
    settings: &StandbySettings,
    layout: &Layout,
) -> Result<u64, StandbyError> {
    let manifest = source_manifest(store, settings).await?;
    if !layout.refines(&manifest.layout()) {
        return Err(StandbyError::Layout {
            shards: manifest.shards,
            boundaries: describe(&manifest.boundaries),
        });
    }
    let folder = SourceFolder::new(store, manifest.timeline);
    // If this standby has already been promoted, return its timeline. A node that has lost its data can then rejoin,
    // even if the standby's registration was deleted.
    let successor = folder.current_seal().await?.successor;
    if let Some(own) = successor.filter(|it| it.name == settings.name) {
        return Ok(own.timeline);
    }
    let mut highest = manifest.timeline;
    for shard in 0..manifest.shards {
        let folder = ShardFolder {
            store: store.clone(),
            timeline: manifest.timeline,
            shard,
        };
        let head = folder.head().await?.unwrap_or_default();
        highest = highest.max(head.position).max(head.first_copy_end);
    }
    let wanted = Registration {
        timeline: choose_start(highest + STANDBY_GAP),
        time: Timestamp::now(),
    };
    let registration = folder.register(&settings.name, wanted).await?;
    crash_point!("standby::registered");
    Ok(registration.timeline)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects;
    use crate::standbys::Successor;

    #[tokio::test]
    async fn founders_get_one_timeline_if_the_source_is_clear_and_the_layout_fits() {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = StandbySettings::default();
        settings.from = format!("file://{}", directory.path().display());
        let store = Store::open(&settings.store()).unwrap();
        for timeline in [0, STANDBY_GAP] {
            let manifest = objects::seal(&Manifest::new("c", &Layout::new(2), timeline));
            let name = Manifest::name(timeline);
            store.replace(&name, manifest).await.unwrap();
        }
        let (fitting, odd) = (Layout::new(4), Layout::new(3));
        let unclear = register(&store, &settings, &fitting).await;
        assert!(matches!(unclear, Err(StandbyError::Ambiguous(_))));

        settings.timeline = i64::try_from(STANDBY_GAP).unwrap();
        let unfit = register(&store, &settings, &odd).await;
        assert!(matches!(unfit, Err(StandbyError::Layout { shards: 2, .. })));
        let folder = SourceFolder::new(&store, STANDBY_GAP);
        assert!(folder.standbys().await.unwrap().is_empty());

        let first = register(&store, &settings, &fitting).await.unwrap();
        assert!(first > 2 * STANDBY_GAP);
        assert_eq!(register(&store, &settings, &fitting).await.unwrap(), first);

        let successor = Successor {
            name: settings.name.clone(),
            timeline: first,
            instance: 1,
        };
        folder.take_over(&successor).await.unwrap();
        folder.forget(&settings.name).await.unwrap();
        assert_eq!(register(&store, &settings, &fitting).await.unwrap(), first);
        assert!(folder.standbys().await.unwrap().is_empty());
    }
}
