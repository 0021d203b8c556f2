//! The status of projections, as reported to operators.

use phalanx_actors::names::ShardId;
use phalanx_base::timeline::events_between;
use serde::Serialize;

use crate::query::views::Views;
use crate::state::build::{Build, Progress};
use crate::state::entry::{Entry, Rebuild, Withheld};
use crate::state::lag::{Lag, Reached};
use crate::state::notes::Comparison;
use crate::store::sqlite::alarm::CorruptionAlarm;

/// A projection's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Activity {
    /// The projection applies events as they commit.
    Running,
    /// An operator has paused the projection.
    Paused,
    /// Some of its projectors are failing and being restarted.
    Failing,
    /// The view is being rebuilt, because its rows come from another version or differ from what a replay produces.
    Outdated,
    /// The SQLite file is being checked. Queries are served after at most `projections.check_wait_ms`.
    Checking,
    /// The SQLite file was corrupt. No queries are served until it is rebuilt.
    Repairing,
}

/// A projection as it is on this node.
#[derive(Debug, Clone, Serialize)]
pub struct ProjectionStatus {
    /// The name of the projection and its view.
    pub name: &'static str,
    /// The view's description.
    pub description: &'static str,
    /// The version of the rows that answer queries.
    pub version: u32,
    /// The id of the set of tables that serves queries. It increases with each rebuild.
    pub build: i64,
    /// The projection's state.
    pub state: Activity,
    /// The aggregate types that the projection subscribes to.
    pub aggregate_types: Vec<&'static str>,
    /// How far the projection is behind the log.
    pub lag: Lag,
    /// The number of events handled since the node started.
    pub events_handled: u64,
    /// The recent rate of handled events, including a rebuild's.
    pub events_per_second: f64,
    /// The number of aggregates with a dead letter.
    pub dead_letters: u64,
    /// The number of events that operators have skipped, and that the rows therefore lack.
    pub skipped_events: u64,
    /// The rebuild in progress, if any.
    pub rebuild: Option<RebuildStatus>,
    /// The progress of each shard.
    pub shards: Vec<ShardStatus>,
    /// Whether the view still has rows written by older code, because a deployment skipped the rebuild.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub kept_rows: bool,
    /// Whether a replay with this binary gives other shared rows than the stored ones.
    #[serde(skip)]
    pub differs: bool,
}

/// The progress of a rebuild.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct RebuildStatus {
    /// The version that is being built.
    pub version: u32,
    /// How much of the journal has been read, from 0 to 100.
    pub percent: f64,
    /// The number of events left to read.
    pub events_left: u64,
    /// The rebuild's average read rate.
    pub events_per_second: f64,
    /// The estimated time left; `None` until there is a rate.
    pub seconds_left: Option<f64>,
    /// The error that is stalling the rebuild in a shard, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// The progress of a shard.
#[derive(Debug, Clone, Serialize)]
pub struct ShardStatus {
    /// The shard's id.
    pub shard: ShardId,
    /// The position up to which the view has applied this shard's events.
    pub reached: u64,
    /// The position of this shard's last committed event.
    pub committed: u64,
    /// The node that projects this shard into the view, or that last did so. Applies only to a shared database.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// The error of this shard's projector, if its last attempt failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

#[doc(hidden)]
impl Views {
    /// Counts a status request as a read. Views update less often without readers, so the status would otherwise
    /// overstate the lag.
    pub fn look(&self) {
        self.0.reader_activity.record_read();
    }

    /// Returns the status of every projection.
    #[must_use]
    pub fn statuses(&self) -> Vec<ProjectionStatus> {
        self.0
            .entries
            .all()
            .iter()
            .map(|e| self.status_of(e))
            .collect()
    }

    /// Returns the status of the projection `name`, or `None` if there is no such projection.
    #[must_use]
    pub fn status(&self, name: &str) -> Option<ProjectionStatus> {
        self.0.entries.get(name).map(|entry| self.status_of(&entry))
    }

    fn status_of(&self, entry: &Entry) -> ProjectionStatus {
        // Read `rebuild` before `live`. Otherwise, a rebuild that finishes between the two reads would appear in
        // neither.
        let rebuild = entry.rebuild.lock().clone();
        let live = entry.live();
        let reached = Reached::now(&live);
        let (loan, standing) = (live.sharing.loan(), self.standing());
        let node_of = |shard| -> Option<u64> {
            let holder = loan.as_ref().and_then(|loan| loan.holder(shard));
            let node = holder.map(|it| &it.node).or(standing.writer.as_ref());
            node?.parse().ok()
        };
        let first_code = live.notes.lock().as_ref().map(|it| it.first_code);
        let comparison = live.notes.lock().as_ref().and_then(|it| it.comparison);
        let skipped_events = live.notes.lock().as_ref().map_or(0, |it| it.skipped);
        let shards: Vec<ShardStatus> = live
            .by_shard()
            .map(|(shard, progress)| ShardStatus {
                shard,
                reached: progress.reached(),
                committed: self.0.feed.committed_position(shard),
                node: node_of(shard),
                failure: progress.failure(),
            })
            .collect();
        let state = if let Some(why) = entry.withheld() {
            match why {
                Withheld::Checked => Activity::Checking,
                Withheld::Rebuilt => Activity::Repairing,
            }
        } else if self
            .0
            .alarm
            .as_ref()
            .is_some_and(CorruptionAlarm::is_checking)
        {
            Activity::Checking
        } else if *entry.paused.borrow() {
            Activity::Paused
        } else if live.needs_rebuild() {
            Activity::Outdated
        } else if shards.iter().any(|shard| shard.failure.is_some()) || standing.reason.is_some() {
            Activity::Failing
        } else {
            Activity::Running
        };
        ProjectionStatus {
            name: entry.name,
            description: entry.definition().description,
            version: live.version,
            build: live.id,
            state,
            aggregate_types: entry.definition().aggregate_types().collect(),
            // On a standby cluster, this excludes the cluster's lag behind its source cluster, which has its own status
            // and alerts.
            lag: reached.lag(&live, &*self.0.feed, &*self.0.clock),
            events_handled: live.handled.load(std::sync::atomic::Ordering::Relaxed),
            events_per_second: f64::from_bits(
                entry.rate.load(std::sync::atomic::Ordering::Relaxed),
            ),
            dead_letters: live.letters.load(std::sync::atomic::Ordering::Relaxed),
            skipped_events,
            rebuild: rebuild.map(|rebuild| self.rebuild_status(&rebuild)),
            shards,
            kept_rows: first_code.is_some_and(|code| code < entry.definition().kept_rows()),
            differs: comparison == Some(Comparison::Differs),
        }
    }

    #[expect(
        clippy::cast_precision_loss,
        reason = "a float is precise enough for percentages and rates"
    )]
    fn rebuild_status(&self, rebuild: &Rebuild) -> RebuildStatus {
        let build = &rebuild.build;
        let feed = &*self.0.feed;
        let (mut done, mut since) = (0, 0);
        for ((shard, progress), from) in build.by_shard().zip(&rebuild.from) {
            done += events_between(feed, shard, 0, progress.handled());
            since += events_between(feed, shard, *from, progress.handled());
        }
        let committed = |shard| events_between(feed, shard, 0, feed.committed_position(shard));
        let all: u64 = build.by_shard().map(|(shard, _)| committed(shard)).sum();
        let left = all.saturating_sub(done);
        let seconds = rebuild.since.elapsed().as_secs_f64();
        let rate = if seconds > 0.0 {
            since as f64 / seconds
        } else {
            0.0
        };
        let failure = build.flush_failure.lock().clone();
        RebuildStatus {
            version: build.version,
            percent: if all == 0 {
                100.0
            } else {
                100.0 * (done.min(all) as f64) / (all as f64)
            },
            events_left: left,
            events_per_second: rate,
            seconds_left: (rate > 0.0).then(|| left as f64 / rate),
            failure: failure.or_else(|| build.shards.iter().find_map(Progress::failure)),
        }
    }
}

pub(crate) fn offsets(build: &Build) -> Vec<u64> {
    build.shards.iter().map(Progress::reached).collect()
}
