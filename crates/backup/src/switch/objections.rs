//! Finds the objections to a promotion: the reasons why its result would be wrong. The monitor shows them all the time,
//! and each promotion looks for them again.

use std::time::Duration;

use futures_util::future::{join, try_join4};
use phalanx_actors::format::phase::Origin;
use phalanx_answers::standby::{FindingKind, SwitchFinding};
use tokio::time::{sleep, timeout};

use super::context::Context;
use super::lag::Heartbeats;
use crate::error::BackupError;
use crate::follower::{FollowError, Follower};
use crate::manifest::Manifest;
use crate::standbys::{CurrentSeal, SourceFolder, Standby};

/// The codes of the objections that a promotion after a lost source can waive.
pub const WAIVABLE: [&str; 5] = [
    "source-alive",
    "unregistered",
    "source-restored",
    "diverged",
    "code-unusable",
];

/// The bounds of the time for which a source must be silent to count as lost.
const MIN_SILENCE: Duration = Duration::from_secs(5);
const MAX_SILENCE: Duration = Duration::from_secs(25);
const HEARTBEAT_POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum Objection {
    #[error(
        "the source is alive: it is not sealed, and still writes to its backup. Switch with `--source URL`, which \
         loses nothing, or stop the source first"
    )]
    SourceAlive,
    #[error(
        "the source's backup has no registration of this standby; check standby.from and standby.name. If the \
         standby was removed with `phalanx standby forget`, empty its data directories and start it again"
    )]
    Unregistered,
    #[error(
        "another standby owns the name `{0}`. Empty this standby's data directories, and start it with another \
         standby.name. If the other standby is gone, you can run `phalanx standby forget {0}` and reuse the name"
    )]
    NameTaken(String),
    #[error(
        "the source has another successor: the standby with timeline {0} has taken over from it. Start a new \
         standby that follows the successor"
    )]
    Succeeded(u64),
    #[error(
        "timeline {0} has begun in the source's backup, so the source may have been restored or recovered. Start \
         a new standby with standby.timeline set to that timeline, or delete the timeline if it is unused"
    )]
    NewTimeline(u64),
    #[error("{0}")]
    Diverged(String),
    #[error(
        "the source and its backup have different histories, so the standby gets none of its new events. The \
         source's data directory may have been put back from a snapshot; see `phalanx backup status` there"
    )]
    BackupAbandoned,
    #[error("the standby's code cannot serve the source's data: {0}")]
    CodeUnusable(String),
}

impl Objection {
    pub(super) fn code(&self) -> &'static str {
        match self {
            Self::SourceAlive => "source-alive",
            Self::Unregistered | Self::NameTaken(_) => "unregistered",
            Self::Succeeded(_) => "has-successor",
            Self::NewTimeline(_) => "source-restored",
            Self::Diverged(_) | Self::BackupAbandoned => "diverged",
            Self::CodeUnusable(_) => "code-unusable",
        }
    }

    pub(super) fn finding(&self) -> SwitchFinding {
        SwitchFinding {
            kind: FindingKind::Objection,
            code: self.code().to_owned(),
            detail: self.to_string(),
        }
    }
}

/// What the source's backup says about this standby.
#[derive(Debug)]
pub(super) struct Inspection {
    /// `None` unless this cluster owns a registration. The folder may then belong to any cluster.
    pub(super) standby: Option<Standby>,
    pub(super) seal: CurrentSeal,
    pub(super) objections: Vec<Objection>,
}

/// Reads this standby's registration from the source cluster's backup folder.
pub(super) async fn registered(
    context: &Context,
    folder: &SourceFolder,
) -> Result<Option<Standby>, BackupError> {
    let standby = folder.standby(&context.settings.name).await?;
    Ok(standby.filter(|it| it.registration.timeline == context.timeline.start()))
}

/// Fails if the backup is unreachable or gone.
pub(super) async fn inspect(context: &Context, origin: Origin) -> Result<Inspection, BackupError> {
    let folder = context.folder(origin);
    let (owned, seal, timelines, pulse) = try_join4(
        Box::pin(owned_registration(context, origin)),
        Box::pin(folder.current_seal()),
        Box::pin(other_timelines(context, origin)),
        Box::pin(folder.pulse()),
    )
    .await?;
    let mut objections = Vec::from_iter(owned.clone().err());
    if let Ok(standby) = &owned {
        let me = context.as_successor(origin);
        let other = seal.successor.as_ref().filter(|it| **it != me);
        objections.extend(other.map(|it| Objection::Succeeded(it.timeline)));
        let since = Some(standby.registration.time);
        let newer = timelines.iter().find(|it| it.started > since);
        objections.extend(newer.map(|it| Objection::NewTimeline(it.timeline)));
        if pulse.is_some_and(|it| it.has_diverged) {
            objections.push(Objection::BackupAbandoned);
        }
    }
    Ok(Inspection {
        standby: owned.ok(),
        seal,
        objections,
    })
}

/// Like [`inspect`], and also compares the copied history with the backup's.
pub(super) async fn inspect_with_history(
    context: &Context,
    origin: Origin,
    follower: &Follower,
) -> Result<Inspection, FollowError> {
    let history = Box::pin(follower.check_history());
    let (inspection, history) = join(Box::pin(inspect(context, origin)), history).await;
    let mut inspection = inspection?;
    match history {
        Err(FollowError::Diverged(text)) => inspection.objections.push(Objection::Diverged(text)),
        other => other?,
    }
    Ok(inspection)
}

pub(super) async fn owned_registration(
    context: &Context,
    origin: Origin,
) -> Result<Result<Standby, Objection>, BackupError> {
    let (folder, name) = (context.folder(origin), &context.settings.name);
    let Some(standby) = registered(context, &folder).await? else {
        // A backup that was lost with its source is no objection.
        Manifest::read(&folder.store, folder.timeline).await?;
        return Ok(Err(Objection::Unregistered));
    };
    Ok(match folder.claim(name, origin.instance).await? {
        true => Ok(standby),
        false => Err(Objection::NameTaken(name.clone())),
    })
}

async fn other_timelines(context: &Context, origin: Origin) -> Result<Vec<Manifest>, BackupError> {
    let mut manifests = Vec::new();
    for timeline in Manifest::list(&context.store).await? {
        if ![origin.source, context.timeline.start()].contains(&timeline) {
            manifests.extend(Manifest::read(&context.store, timeline).await.ok());
        }
    }
    Ok(manifests)
}

/// Watches the source's heartbeats, and returns whether one advances. Silence that the monitor has already seen
/// shortens the watch.
pub(super) async fn is_source_alive(context: &Context, origin: Origin) -> bool {
    let read = || Heartbeats::read(context, origin);
    let Ok(Ok(first)) = timeout(MAX_SILENCE, read()).await else {
        return false;
    };
    let silence = context.read(|it| it.lag.silence(&first));
    let advance = async {
        while !(read().await).is_ok_and(|now| now.new_since(&first).is_some()) {
            sleep(HEARTBEAT_POLL_INTERVAL).await;
        }
    };
    let watch = required_silence(first.pulse.map(|it| it.interval_s)).saturating_sub(silence);
    timeout(watch, advance).await.is_ok()
}

/// Whether a source that had a pulse has been silent for so long that it may be lost. Does not wait.
pub(super) fn has_fallen_silent(context: &Context) -> bool {
    context.read(|it| {
        let (pulse, silence) = (it.lag.heartbeats.pulse, it.lag.silence(&it.lag.heartbeats));
        pulse.is_some_and(|pulse| silence > required_silence(Some(pulse.interval_s)))
    })
}

/// Two and a half intervals of the source's pulse, within bounds.
fn required_silence(interval_s: Option<u64>) -> Duration {
    let silence = interval_s.map(|it| Duration::from_millis(it.saturating_mul(2500)));
    silence.map_or(MAX_SILENCE, |it| it.clamp(MIN_SILENCE, MAX_SILENCE))
}
