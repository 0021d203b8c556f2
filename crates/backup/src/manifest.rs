//! The manifest, which identifies the cluster that owns a timeline's folder.

use jiff::Timestamp;
use phalanx_actors::layout::{Boundaries, Layout};
use phalanx_actors::replay::ports::Feed;
use phalanx_base::cluster_facts::ClusterFacts;
use phalanx_base::timeline;
use serde::{Deserialize, Serialize};

use super::error::BackupError;
use super::objects::{self, ShardFolder, TIMELINE_PREFIX};
use super::store::Store;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) format: u32,
    pub(super) cluster: String,
    pub(super) shards: u32,
    #[serde(default, skip_serializing_if = "Boundaries::is_empty")]
    pub(super) boundaries: Boundaries,
    pub(super) timeline: u64,
    /// When a restore, a recovery or a promotion created the timeline. `None` for timeline 0 and for imports.
    pub(super) started: Option<Timestamp>,
    /// The import time, if an import created the timeline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) imported: Option<Timestamp>,
    /// What a restore and a standby inherit. `None` if release 0.6.0 or an earlier one wrote the manifest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) facts: Option<ClusterFacts>,
}

impl Manifest {
    pub(super) fn new(cluster: &str, layout: &Layout, timeline: u64) -> Self {
        Self {
            format: match layout.has_boundaries() {
                true => objects::BOUNDARIES_FORMAT,
                false => objects::COMPRESSED_FORMAT,
            },
            cluster: cluster.to_owned(),
            shards: layout.shards(),
            boundaries: layout.boundaries().clone(),
            timeline,
            started: None,
            imported: None,
            facts: None,
        }
    }

    pub(super) fn layout(&self) -> Layout {
        Layout::with_boundaries(self.shards, self.boundaries.clone())
    }

    pub(super) fn name(timeline: u64) -> String {
        format!("{TIMELINE_PREFIX}{timeline}/manifest")
    }

    pub(super) async fn read(store: &Store, timeline: u64) -> Result<Self, BackupError> {
        let name = Self::name(timeline);
        let object = store.locate(&name);
        match objects::read::<Self>(store, &name).await? {
            None => Err(BackupError::Missing { object }),
            Some(Self { format: found, .. }) if found > objects::SHORTENED_FORMAT => {
                Err(BackupError::Newer { object, found })
            }
            // The manifest names another timeline, so its folder must have been renamed.
            Some(found) if found.timeline != timeline => Err(BackupError::Damaged {
                object,
                reason: format!("it belongs to timeline {}", found.timeline),
            }),
            Some(manifest) => Ok(manifest),
        }
    }

    /// Describes how the timeline began.
    pub(super) fn origin(&self) -> String {
        match (self.imported, self.started) {
            (Some(time), _) => format!("imported at {time:.0}"),
            (None, Some(time)) => format!("restored at {time:.0}"),
            (None, None) => "the original".to_owned(),
        }
    }

    /// Parses a timeline's folder name.
    pub(super) fn number(folder: &str) -> Option<u64> {
        folder.strip_prefix(TIMELINE_PREFIX)?.parse().ok()
    }

    /// The timelines that have a folder.
    pub(super) async fn list(store: &Store) -> Result<Vec<u64>, BackupError> {
        let number = |name: &String| Self::number(name);
        let mut timelines: Vec<u64> = store.folders().await?.iter().filter_map(number).collect();
        timelines.sort_unstable();
        Ok(timelines)
    }
}

/// Writes the timeline's manifest, or checks the existing one. A promoted standby uses `promoted_us` as the timeline's
/// start time, because the gap record that normally supplies this time was written long before.
pub(super) async fn claim(
    folder: &ShardFolder,
    feed: &dyn Feed,
    cluster: &str,
    layout: &Layout,
    promoted_us: i64,
    facts: ClusterFacts,
) -> Result<(), BackupError> {
    let (store, timeline) = (&folder.store, folder.timeline);
    let name = Manifest::name(timeline);
    if !store.exists(&name).await? {
        let mut manifest = Manifest::new(cluster, layout, timeline);
        manifest.facts = Some(facts);
        if timeline > 0 {
            let gap = timeline::record_at(feed, folder.shard, timeline - 1).await?;
            let time = (gap.as_ref())
                .and_then(|gap| Timestamp::from_microsecond(gap.time_us.max(promoted_us)).ok());
            // Fall back to the current time: a recovery writes no gap record in shards that lost nothing.
            let time = Some(time.unwrap_or_else(Timestamp::now));
            if gap.as_ref().is_some_and(timeline::ends_import) {
                manifest.imported = time;
            } else {
                manifest.started = time;
            }
        }
        store.create(&name, objects::seal(&manifest)).await?;
    }
    let manifest = Manifest::read(store, timeline).await?;
    if manifest.cluster != cluster || manifest.layout() != *layout {
        let object = store.locate(&name);
        return Err(BackupError::Foreign { object });
    }
    Ok(())
}

/// Brings the facts in a timeline's manifest up to date. Call it only once the backup is known to be this cluster's.
pub(super) async fn update_facts(
    store: &Store,
    timeline: u64,
    mut facts: ClusterFacts,
) -> Result<(), BackupError> {
    let mut manifest = Manifest::read(store, timeline).await?;
    facts.has_policy |= manifest.facts.is_some_and(|it| it.has_policy);
    if manifest.facts.replace(facts) == Some(facts) {
        return Ok(());
    }
    let name = Manifest::name(timeline);
    store.replace(&name, objects::seal(&manifest)).await
}
