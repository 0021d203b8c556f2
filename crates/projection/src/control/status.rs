//! The status of projections, as reported to operators.

use phalanx_answers::projections::{Activity, ProjectionStatus, RebuildStatus, ShardStatus};
use phalanx_base::timeline::events_between;

use crate::query::views::Views;
use crate::state::build::{Build, Progress};
use crate::state::coverage::Coverage;
use crate::state::entry::{Entry, Rebuild, Withheld};
use crate::state::lag::Reached;
use crate::state::notes::Comparison;
use crate::store::sqlite::alarm::CorruptionAlarm;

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

    pub(super) fn status_of(&self, entry: &Entry) -> ProjectionStatus {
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
            node: self.0.node,
            name: entry.name.to_owned(),
            description: entry.definition().description.to_owned(),
            version: live.version,
            build: live.id,
            state,
            aggregate_types: entry
                .definition()
                .aggregate_types()
                .map(str::to_owned)
                .collect(),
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
            store: self.0.store.clone(),
            whole: entry.coverage() == Coverage::Whole,
            differs: comparison == Some(Comparison::Differs),
            // The handler sets these two, because they depend on the node's other stores and on its policy.
            moving_to: None,
            skip_refusal: None,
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
