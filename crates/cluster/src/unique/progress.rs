//! Tracks each shard's progress in claiming the unique values of existing aggregates (the backfill). The progress
//! determines whether commands may claim new values. One hidden aggregate stores it.
//!
//! These types are stored: never reorder their fields or variants.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::format::phase::Promotion;
use phalanx_actors::hidden::PASSES_TYPE;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::request::{Answer, Failure, Precondition};
use phalanx_actors::runtime::model::CommandModel;
use phalanx_actors::runtime::unique::UniqueCode;
use phalanx_actors::{Aggregate, Context};
use phalanx_base::timeline::Timeline;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::CLAIM_TIMEOUT;
use crate::listing;
use crate::routing::Router;
use crate::routing::calls::internal;

/// One shard's progress in backfilling a type's claims.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Pass {
    /// The timeline in which this backfill ran. A restore or a recovery starts a new timeline and may lose claims
    /// on unique values, so the backfill must then run again.
    pub(super) timeline: u64,
    pub(super) signature: u64,
    pub(super) version: u64,
    /// The last id that was checked.
    pub(super) after: Option<String>,
    pub(super) checked: u64,
    pub(super) is_done: bool,
    /// Whether a backfill pass has ever completed for this `timeline` and `signature`.
    pub(super) is_covered: bool,
    pub(super) findings: Vec<Finding>,
    /// Whether more aggregates need fixing than `findings` can list.
    pub(super) has_more: bool,
}

/// An aggregate whose unique values are duplicated or cannot be computed. An operator must fix it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(super) struct Finding {
    pub(super) id: String,
    /// The name of the function that computed the duplicate value, and the id of another aggregate that has it.
    /// `None` if this aggregate's unique values cannot be computed.
    pub(super) duplicate: Option<(String, String)>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct TypePasses {
    pub(super) shards: BTreeMap<ShardId, Pass>,
    /// Set if new code computes different unique values even though `signature`, the hash of the unique-value
    /// functions, is unchanged. Cleared once all shards have finished the backfill with the same code version.
    has_changed: bool,
}

impl TypePasses {
    /// Whether each of the cluster's `shards` shards has backfill progress that was made in `timeline`.
    fn is_of(&self, timeline: u64, shards: u32) -> bool {
        let has_pass = |shard: ShardId| {
            self.shards
                .get(&shard)
                .is_some_and(|it| it.timeline == timeline)
        };
        shards > 0 && (0..shards).all(has_pass)
    }

    /// Carries the backfill progress over from the source cluster, which has `from_shards` shards. Each
    /// shard copies the progress of its parent there, which is shard `shard % from_shards`.
    fn inherit(&mut self, from_shards: u32, timeline: u64, shards: u32) {
        let parents = std::mem::take(&mut self.shards);
        for shard in 0..shards {
            let Some(parent) = parents.get(&(shard % from_shards)) else {
                continue;
            };
            // Repeat the backfill if it found duplicates or unreadable aggregates, because those aggregates may
            // belong to another shard now.
            let is_done = parent.is_done && parent.findings.is_empty() && !parent.has_more;
            // The status report sums `checked` over all shards. When a shard is split, only one of the new
            // shards inherits the count, so that no aggregate is counted twice.
            let keeps_count = is_done && shard < from_shards;
            let pass = Pass {
                timeline,
                signature: parent.signature,
                version: parent.version,
                checked: if keeps_count { parent.checked } else { 0 },
                is_done,
                is_covered: parent.is_covered,
                ..Pass::default()
            };
            self.shards.insert(shard, pass);
        }
    }
}

/// Backfill progress by aggregate type.
pub(super) type Passes = BTreeMap<String, TypePasses>;

/// The command and the event of [`PassLog`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum PassChange {
    Advanced {
        aggregate_type: String,
        shard: ShardId,
        shards: u32,
        pass: Pass,
        /// Whether the backfill found an unclaimed unique value although an earlier backfill had finished.
        has_changed: bool,
    },
    /// Removes a shard's backfill progress, because the code on its leader declares no unique values for the type.
    Dropped {
        aggregate_type: String,
        shard: ShardId,
    },
    /// Carries the backfill progress over from the source cluster, whose timeline is `from`. This is valid after a
    /// planned switch to a standby, which copies every claim on a unique value.
    Inherited {
        from: u64,
        from_shards: u32,
        timeline: u64,
        shards: u32,
    },
}

#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema, thiserror::Error)]
pub enum PassRejection {
    #[error("the cluster has no such shard")]
    UnknownShard {},
}

#[derive(Debug)]
pub struct PassLog;

impl Aggregate for PassLog {
    const TYPE: &'static str = PASSES_TYPE;
    const DESCRIPTION: &'static str =
        "Progress in claiming the unique values of existing aggregates.";

    type State = Passes;
    type Command = PassChange;
    type Event = PassChange;
    type Rejection = PassRejection;

    fn decide(
        state: &Passes,
        change: PassChange,
        _: &Context<'_>,
    ) -> Result<Vec<PassChange>, PassRejection> {
        match change {
            PassChange::Advanced { shard, shards, .. } if shard >= shards => {
                Err(PassRejection::UnknownShard {})
            }
            PassChange::Inherited {
                from, from_shards, ..
            } if !state.values().any(|all| all.is_of(from, from_shards)) => Ok(Vec::new()),
            change => Ok(vec![change]),
        }
    }

    fn evolve(state: &mut Passes, change: &PassChange) {
        match change {
            PassChange::Advanced {
                aggregate_type,
                shard,
                shards,
                pass,
                has_changed,
            } => {
                let all = state.entry(aggregate_type.clone()).or_default();
                all.shards.retain(|other, _| other < shards);
                let former = all.shards.insert(*shard, pass.clone());
                // A new `signature` means that the unique-value functions have changed. That alone stops commands from
                // claiming new values until the backfill ends, so `has_changed` can be cleared.
                let is_new = former.is_some_and(|it| it.signature != pass.signature);
                let is_settled = all
                    .shards
                    .values()
                    .all(|it| it.is_done && it.version == pass.version);
                all.has_changed = (all.has_changed || *has_changed) && !is_settled && !is_new;
            }
            PassChange::Dropped {
                aggregate_type,
                shard,
            } => {
                if let Some(all) = state.get_mut(aggregate_type) {
                    all.shards.remove(shard);
                }
                state.retain(|_, all| !all.shards.is_empty());
            }
            PassChange::Inherited {
                from,
                from_shards,
                timeline,
                shards,
            } => {
                for all in state.values_mut() {
                    if all.is_of(*from, *from_shards) {
                        all.inherit(*from_shards, *timeline, *shards);
                    }
                }
            }
        }
    }
}

/// Whether all existing unique values of a type are claimed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Coverage {
    Complete,
    /// At least one shard has not yet reported backfill progress for this version of the type's code.
    Starting,
    Incomplete,
}

pub(super) fn stream() -> StreamName {
    StreamName::new(PASSES_TYPE, "all").expect("a valid id")
}

/// A node's cache of [`PassLog`].
#[derive(Debug)]
pub(super) struct Progress {
    router: Router,
    model: CommandModel,
    timeline: Timeline,
    last_read: parking_lot::Mutex<Arc<Passes>>,
    /// When the fetch of `last_read` began. Locked during a fetch, so that concurrent callers share it.
    read_at: tokio::sync::Mutex<Option<Instant>>,
}

impl Progress {
    pub(super) fn new(router: Router, model: CommandModel, timeline: Timeline) -> Self {
        Self {
            router,
            model,
            timeline,
            last_read: parking_lot::Mutex::default(),
            read_at: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn shards(&self) -> u32 {
        self.router.shards()
    }

    pub(super) fn last_read(&self) -> Arc<Passes> {
        Arc::clone(&self.last_read.lock())
    }

    /// Whether any backfill progress was ever stored. Unlike `read`, this starts no actor.
    pub(super) async fn exists(&self) -> Result<bool, Failure> {
        Ok(
            listing::last_sequence(&self.router, &stream(), CLAIM_TIMEOUT)
                .await?
                .is_some(),
        )
    }

    pub(super) async fn read(&self, max_age: Duration) -> Result<Arc<Passes>, Failure> {
        let asked_at = Instant::now();
        let mut read_at = self.read_at.lock().await;
        if read_at.is_none_or(|at| at + max_age <= asked_at) {
            let began = Instant::now();
            let (answer, _) = Box::pin(self.router.read_fresh(&stream(), CLAIM_TIMEOUT)).await;
            let passes = match answer? {
                Answer::State(view) => serde_json::from_str(view.state.get()).map_err(internal)?,
                _ => Passes::new(),
            };
            *self.last_read.lock() = Arc::new(passes);
            *read_at = Some(began);
        }
        Ok(self.last_read())
    }

    pub(super) async fn write(&self, change: &PassChange) -> Result<(), Failure> {
        self.router
            .send(&stream(), change, Precondition::Any, CLAIM_TIMEOUT)
            .await?;
        self.read(Duration::ZERO).await.map(drop)
    }

    /// Adopts the source cluster's backfill progress after a planned switch. Safe to repeat.
    pub(super) async fn inherit(&self, promotion: &Promotion) -> Result<(), Failure> {
        let timeline = self.timeline.start();
        // If the current timeline starts after the end of the log copied from the source cluster, this
        // cluster went through a recovery after its promotion. The recovery may have lost claims on unique
        // values, so the backfill must run again.
        let may_lack_claims =
            promotion.predecessors.is_empty() || promotion.ends.iter().any(|end| *end < timeline);
        if may_lack_claims || !self.exists().await? {
            return Ok(());
        }
        let change = PassChange::Inherited {
            from: promotion.origin.source,
            from_shards: promotion.origin.source_shards,
            timeline,
            shards: self.shards(),
        };
        self.write(&change).await
    }

    /// The shard's stored backfill progress, if it was made in the current timeline and with the same unique-value
    /// functions as `code` has.
    pub(super) fn pass<'a>(
        &self,
        passes: &'a Passes,
        code: &UniqueCode,
        shard: ShardId,
    ) -> Option<&'a Pass> {
        let pass = passes.get(code.aggregate_type)?.shards.get(&shard)?;
        (pass.timeline == self.timeline.start() && pass.signature == code.signature).then_some(pass)
    }

    /// Returns the progress of a new backfill, which has checked no aggregate yet.
    pub(super) fn begin(&self, code: &UniqueCode, is_covered: bool) -> Pass {
        Pass {
            timeline: self.timeline.start(),
            signature: code.signature,
            version: code.version,
            is_covered,
            ..Pass::default()
        }
    }

    pub(super) fn coverage(&self, passes: &Passes, code: &UniqueCode) -> Coverage {
        let mut is_starting = false;
        for shard in 0..self.shards() {
            let is_led_here = || self.model.serving_term(shard).is_some();
            match self.pass(passes, code, shard) {
                Some(pass) if !pass.is_covered => return Coverage::Incomplete,
                Some(pass) if code.is_module => is_starting |= pass.version < code.version,
                // Compare code versions only for shards that this node leads, because other nodes may run a
                // different binary during an upgrade.
                Some(pass) => is_starting |= pass.version != code.version && is_led_here(),
                None => is_starting = true,
            }
        }
        if is_starting {
            Coverage::Starting
        } else if passes
            .get(code.aggregate_type)
            .is_some_and(|it| it.has_changed)
        {
            Coverage::Incomplete
        } else {
            Coverage::Complete
        }
    }
}
