//! Caches the cluster's role (serving, standby or sealed), and saves it to a file for the node's next start. The
//! authoritative role is the one in the shards' logs.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use phalanx_actors::format::phase::Phase;
use phalanx_actors::request::Failure;
use phalanx_base::timeline::{ClusterRole, Mode, Timeline};
use phalanx_base::util::log_throttle::LogThrottle;
use phalanx_base::util::{blocking, files};
use phalanx_cluster::routing::Router;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::calls::{Call, Summary, source_of};
use super::gauges;

const FILE: &str = "role";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize, Deserialize)]
struct Saved {
    timeline: u64,
    role: ClusterRole,
}

/// Sets the node's initial role to the saved one. Without a saved role for this timeline, the node starts as a standby
/// if `may_be_standby` is true.
pub fn load_role(data_dir: &Path, timeline: &Timeline, may_be_standby: bool) {
    let bytes = std::fs::read(data_dir.join(FILE)).unwrap_or_default();
    match serde_json::from_slice::<Saved>(&bytes) {
        Ok(saved) if saved.timeline == timeline.start() => timeline.set_role(saved.role),
        _ if may_be_standby => timeline.set_role(ClusterRole {
            mode: Mode::Standby,
            ..ClusterRole::default()
        }),
        _ => {}
    }
}

#[derive(Debug)]
pub(super) struct RoleCache {
    router: Router,
    timeline: Timeline,
    data_dir: PathBuf,
    /// The last saved role, with `current_as_of_us` zeroed so that a change in lag alone does not rewrite the file. The
    /// lock is held during a refresh, so that an older answer cannot overwrite a newer one.
    saved: Mutex<Option<ClusterRole>>,
    throttle: LogThrottle,
}

impl RoleCache {
    pub(super) fn new(router: Router, timeline: Timeline, data_dir: PathBuf) -> Self {
        Self {
            router,
            timeline,
            data_dir,
            saved: Mutex::new(None),
            throttle: LogThrottle::default(),
        }
    }

    /// Fetches the role from the leader of shard 0.
    pub(super) async fn refresh(&self, is_fresh: bool) -> Result<(), Failure> {
        let mut saved = self.saved.lock().await;
        let call = |reply| Call::Summary { is_fresh, reply };
        let summary: Summary = self.router.ask(0, call, ANSWER_TIMEOUT).await?;
        let role = next_role(&self.timeline.role(), &summary);
        self.timeline.set_role(role.clone());
        gauges::show_mode(role.mode);
        let without_lag = Some(ClusterRole {
            current_as_of_us: 0,
            ..role.clone()
        });
        if *saved == without_lag {
            return Ok(());
        }
        // Forget the saved role before writing. The write continues even if this future is dropped, so `saved` could
        // otherwise disagree with the file.
        *saved = None;
        let (data_dir, timeline) = (self.data_dir.clone(), self.timeline.start());
        match blocking::run(move || save(&data_dir, timeline, role)).await {
            Ok(()) => *saved = without_lag,
            Err(error) if self.throttle.should_log(FILE) => {
                phalanx_base::warn!(%error, "failed to save the cluster's role; retrying");
            }
            Err(_) => {}
        }
        Ok(())
    }
}

fn next_role(known: &ClusterRole, summary: &Summary) -> ClusterRole {
    let phase = &summary.phase;
    let mut role = ClusterRole {
        is_confirmed: true,
        promotion: phase.promotion().cloned(),
        is_drill: phase.is_drill(),
        ..ClusterRole::default()
    };
    match phase {
        Phase::Serving { .. } | Phase::Drill(_) => {}
        Phase::Sealed { .. } => role.mode = Mode::Sealed,
        // A promotion is final. So an answer that the cluster is still a standby is stale, from a deposed leader.
        _ if known.promotion.is_some() => return known.clone(),
        Phase::Unfounded | Phase::Standby(_) => {
            role.mode = Mode::Standby;
            role.source = source_of(phase);
            role.has_caught_up = summary.has_caught_up || known.has_caught_up;
            role.current_as_of_us = summary.current_as_of_us.unwrap_or(known.current_as_of_us);
        }
    }
    role
}

/// Writes the role file. If the cluster is serving and was never a standby, removes the file instead.
fn save(data_dir: &Path, timeline: u64, role: ClusterRole) -> io::Result<()> {
    let file = data_dir.join(FILE);
    if role.mode == Mode::Serving && role.promotion.is_none() {
        return files::remove_if_present(&file);
    }
    files::replace_synced(&file, &serde_json::to_vec(&Saved { timeline, role })?)
}

#[cfg(test)]
mod tests {
    use phalanx_actors::format::phase::{Origin, Promotion};

    use super::*;

    fn after(known: &ClusterRole, phase: Phase) -> ClusterRole {
        let summary = Summary {
            phase,
            ..Summary::default()
        };
        next_role(known, &summary)
    }

    #[test]
    fn a_seal_outlasts_a_restart_but_neither_an_unseal_nor_its_timeline() {
        let directory = tempfile::tempdir().unwrap();
        let restart = |timeline, mode| {
            let role = ClusterRole {
                mode,
                ..ClusterRole::default()
            };
            save(directory.path(), timeline, role).unwrap();
            let loaded = Timeline::default();
            load_role(directory.path(), &loaded, false);
            loaded.mode()
        };
        assert_eq!(restart(7, Mode::Sealed), Mode::Serving);
        assert_eq!(restart(0, Mode::Sealed), Mode::Sealed);
        assert_eq!(restart(0, Mode::Serving), Mode::Serving);
        assert!(!directory.path().join(FILE).exists());
    }

    #[test]
    fn a_late_answer_does_not_undo_a_promotion() {
        let origin = Origin {
            source: 3,
            source_shards: 1,
            instance: 1,
        };
        let promotion = Some(Promotion {
            origin,
            time_us: 1,
            predecessors: Vec::new(),
            ends: Vec::new(),
            left_out: Vec::new(),
        });
        let standby = after(&ClusterRole::default(), Phase::Standby(origin));
        assert_eq!((standby.mode, standby.source), (Mode::Standby, Some(3)));
        let promoted = after(&standby, Phase::Serving { seal: 0, promotion });
        assert_eq!(promoted.mode, Mode::Serving);
        assert_eq!(after(&promoted, Phase::Standby(origin)), promoted);
    }
}
