//! Detects that a new binary produces different rows for an unchanged view version.
//!
//! The old binary cannot be run for comparison. So the writing node projects a sample of the view's events in memory,
//! and stores digests of the result. After an upgrade, the new binary projects the same events, and rebuilds the view
//! if the digests differ. The view's existing rows are not updated during the comparison, or after it finds a
//! difference. A sample can miss a change, so [all rows](comparison) are compared afterwards.
//!
//! Invariant: a sample taken by another binary is replaced only in the write that stores the comparison's result.

mod comparison;

use std::collections::HashMap;
use std::sync::Arc;

use phalanx_actors::format::record::Record;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::{FeedCursor, JournalError};
use phalanx_actors::request::Failure;
use phalanx_actors::views::{Preview, ProjectionDefinition};
use phalanx_base::telemetry::without_panic_log;
use phalanx_base::util::blocking;
use tokio::time::Instant;

use crate::pipeline::projector::ProjectorError;
use crate::query::views::Shared;
use crate::state::build::Build;
use crate::state::metrics;
use crate::state::notes::{BuildNotes, Comparison, Note};
use crate::state::sample::{Digests, Pick, Picks, Probe, Sample};

/// Limits on the stream prefix replayed before a sampled record. Changing them invalidates stored digests.
const HEAD_RECORDS: usize = 32;
const HEAD_BYTES: usize = 64 << 10;

/// A digest that differs from the stored one counts only if this many further runs reproduce it. This rules out
/// nondeterminism such as `HashSet` order.
const CONFIRMATIONS: usize = 24;

/// If a view has rows but no stored sample, this many bytes of each shard's log are searched for events to sample.
const SEED_BYTES: usize = 256 << 10;

#[derive(Debug, thiserror::Error)]
pub(super) enum SampleError {
    #[error("failed to read a sampled stream: {reason}")]
    Unreadable { reason: String },
    #[error("an aggregate was erased while the sample was taken")]
    ConcurrentErasure,
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error("the view's code cannot be run now: {0}")]
    Unavailable(#[from] Failure),
    #[error(transparent)]
    Projector(#[from] ProjectorError),
}

type Records = Vec<(ShardId, Record)>;

impl Shared {
    pub(crate) fn needs_sample(&self, build: &Build, definition: &ProjectionDefinition) -> bool {
        let is_due = |sample: &Sample| {
            (sample.program, sample.code) != (self.program, definition.code())
                || build.candidates.lock().is_due(sample)
        };
        !build.is_outdated()
            && !definition.compiled_sources().is_empty()
            && (build.notes.lock().as_ref())
                .is_some_and(|it| it.sample.as_deref().is_none_or(is_due))
    }

    /// Takes and stores a new sample of the view's output. If another binary took the previous sample, first checks
    /// whether this binary produces the same rows from it.
    pub(super) async fn sample(
        &self,
        build: &Build,
        definition: Arc<ProjectionDefinition>,
    ) -> Result<(), SampleError> {
        let (began, notes) = (
            Instant::now(),
            build.notes.lock().clone().unwrap_or_default(),
        );
        // Compare only with a sample from another binary. If a module's code has changed, skip the comparison, because
        // the deployment checks that change.
        let former = notes.sample.as_deref().filter(|it| {
            it.program != self.program
                && (!definition.is_of_module() || it.code == definition.code())
        });
        let mut sampler = Sampler {
            shared: self,
            build,
            definition,
            heads: HashMap::new(),
        };
        let differs = match former {
            Some(former) => sampler.differs(former).await?,
            None => false,
        };
        if differs {
            self.distrust_rebuild(build).await?;
        }
        let mut picks = sampler.earlier_picks(&notes).await?;
        let candidates = build.candidates.lock().clone();
        picks.merge(candidates.picks.clone());
        let mut changes = vec![Note::Sample {
            sample: Arc::new(sampler.take(picks).await?),
            erasures: notes.erasures,
        }];
        let is_of_other_binary = match &notes.sample {
            Some(sample) => sample.program != self.program,
            None => notes.first_code != sampler.definition.code(),
        };
        if is_of_other_binary {
            changes.push(Note::Comparison(Some(Comparison::Pending)));
        }
        if differs {
            // Stop updating these tables only if they are the ones that serve queries. A rebuild in progress must keep
            // going, or it would never finish.
            let is_live =
                (self.entries.get(&build.name)).is_some_and(|it| it.live().id == build.id);
            changes.push(if is_live {
                Note::Frozen
            } else {
                Note::NeedsRebuild
            });
        }
        self.store_notes(build, changes).await?;
        if differs {
            metrics::differences(sampler.definition.name).increment(1);
            phalanx_base::warn!(
                projection = build.name,
                version = build.version,
                "this binary produces different rows for a view whose version is unchanged; rebuilding the view"
            );
        }
        if (build.notes.lock().as_ref()).is_some_and(|it| it.erasures != notes.erasures) {
            return Err(SampleError::ConcurrentErasure);
        }
        build
            .candidates
            .lock()
            .sampled(&candidates, began.elapsed());
        Ok(())
    }

    /// Called when this binary produces different rows than those in `differing`. If another binary started a rebuild
    /// of the same view, marks that rebuild to be redone. Its rows may differ too, even if its own sample matches.
    async fn distrust_rebuild(&self, differing: &Build) -> Result<(), ProjectorError> {
        let builds = self.entries.get(&differing.name).map(|it| it.builds());
        for next in builds.unwrap_or_default() {
            let sample = next.notes.lock().clone().and_then(|it| it.sample);
            if next.id > differing.id && sample.is_some_and(|it| it.program != self.program) {
                self.store_notes(&next, vec![Note::NeedsRebuild]).await?;
            }
        }
        Ok(())
    }
}

/// Reads and runs the sampled records of one build.
struct Sampler<'a> {
    shared: &'a Shared,
    build: &'a Build,
    definition: Arc<ProjectionDefinition>,
    heads: HashMap<StreamName, Records>,
}

impl Sampler<'_> {
    async fn differs(&mut self, former: &Sample) -> Result<bool, SampleError> {
        if former.types != self.types() {
            return Ok(true);
        }
        let (mut all, mut joint) = (Vec::new(), former.joint);
        for probe in &former.probes {
            match self.records(&probe.pick).await? {
                Some(records) if self.contradicts(&records, probe.digests).await? => {
                    return Ok(true);
                }
                Some(records) => all.extend(records),
                None => joint = None,
            }
        }
        match joint {
            Some(digests) => self.contradicts(&self.joined(all), digests).await,
            None => Ok(false),
        }
    }

    /// Projects `records`, and returns whether a digest of the result differs from `former`. A difference counts only
    /// if repeated runs give the same digest.
    async fn contradicts(&self, records: &Records, former: Digests) -> Result<bool, SampleError> {
        let first = self.run(records).await?;
        let mut differing: Vec<_> = (0..first.len())
            .filter(|at| first[*at] != former[*at])
            .collect();
        for _ in 0..CONFIRMATIONS {
            if differing.is_empty() {
                break;
            }
            let again = self.run(records).await?;
            differing.retain(|at| again[*at] == first[*at]);
        }
        Ok(!differing.is_empty())
    }

    /// Returns records to sample from before this process started: those of the stored sample, or, if the build has
    /// neither a sample nor a recorded `first_code`, records from the start of each shard's log.
    async fn earlier_picks(&self, notes: &BuildNotes) -> Result<Picks, SampleError> {
        let mut picks = Picks::default();
        if let Some(sample) = &notes.sample {
            (picks.0).extend(sample.probes.iter().map(|it| (it.slot, it.pick.clone())));
        } else if notes.first_code.is_none() {
            let sources = self.definition.compiled_sources();
            let types: Vec<_> = sources.names().collect();
            for shard in 0..self.shared.shards {
                let mut cursor = FeedCursor::after(shard, 0);
                for record in self
                    .shared
                    .feed
                    .fetch_types(&mut cursor, &types, SEED_BYTES)
                    .await?
                {
                    picks.offer(sources, &record);
                }
            }
        }
        Ok(picks)
    }

    async fn take(&mut self, picks: Picks) -> Result<Sample, SampleError> {
        let (mut probes, mut all) = (Vec::new(), Vec::new());
        for (slot, pick) in picks.0 {
            let Some(records) = self.records(&pick).await? else {
                // The picked record was erased or cannot be decoded. Remove it from the candidates, so that the next
                // event of the same kind can take its place.
                self.build
                    .candidates
                    .lock()
                    .picks
                    .0
                    .retain(|_, it| *it != pick);
                continue;
            };
            let digests = self.run(&records).await?;
            probes.push(Probe {
                slot,
                pick,
                digests,
            });
            all.extend(records);
        }
        Ok(Sample {
            program: self.shared.program,
            code: self.definition.code(),
            types: self.types(),
            probes,
            joint: Some(self.run(&self.joined(all)).await?),
        })
    }

    fn types(&self) -> Vec<String> {
        self.definition
            .compiled_sources()
            .names()
            .map(str::to_owned)
            .collect()
    }

    /// Sorts the sampled records by time and removes duplicates. Returns no records for a scoped view, whose aggregates
    /// share no rows.
    fn joined(&self, mut all: Records) -> Records {
        // Check the stored tables, not the view's definition, which may have become scoped since the sample was taken.
        if self.build.tables.first().is_some_and(|it| it.is_scoped()) {
            return Vec::new();
        }
        all.sort_by_key(|(shard, it)| (it.time_us, *shard, it.first_position));
        all.dedup_by_key(|(shard, it)| (*shard, it.first_position));
        all
    }

    /// Returns the stream's first records, followed by the picked record. Returns `None` if the stream was erased or
    /// this binary cannot decode it.
    async fn records(
        &mut self,
        Pick { stream, sequence }: &Pick,
    ) -> Result<Option<Records>, SampleError> {
        if !self.heads.contains_key(stream) {
            let head = self.read(stream, 1, HEAD_RECORDS).await?;
            self.heads.insert(stream.clone(), head);
        }
        let mut records = self.heads[stream].clone();
        records.retain(|(_, it)| it.first_sequence <= *sequence);
        let Some(next) = records.last().map(|(_, it)| it.next_sequence()) else {
            return Ok(None);
        };
        if next <= *sequence {
            let Some((shard, mut picked)) = self.read(stream, *sequence, 1).await?.pop() else {
                return Ok(None);
            };
            // The records between the stream's first ones and the picked one are left out. Renumber the picked
            // record, because replay rejects gaps in sequence numbers.
            if self.definition.is_of_state() {
                picked.first_sequence = next;
            }
            records.push((shard, picked));
        }
        let sources = self.definition.compiled_sources();
        Ok(Some(records).filter(|all| all.iter().all(|(_, it)| sources.can_decode(it))))
    }

    /// Reads up to `most` records of a stream. The result does not depend on page boundaries, and comes from a replica
    /// that has applied at least the erasures that the view has applied.
    async fn read(
        &self,
        stream: &StreamName,
        mut from: u64,
        most: usize,
    ) -> Result<Records, SampleError> {
        let shard = stream.shard_in(&self.shared.layout);
        let reached = self.build.progress(shard).map_or(0, |it| it.reached());
        let until = reached.max(self.build.horizon().get(shard));
        let (mut records, mut bytes) = (Vec::new(), 0);
        loop {
            let page = self.shared.streams.read(shard, stream, from, until).await;
            let mut page = page.map_err(|reason| SampleError::Unreadable { reason })?;
            page.retain(|it| it.next_sequence() > from);
            if page.is_empty() {
                return Ok(records);
            }
            for record in page {
                (from, bytes) = (record.next_sequence(), bytes + record.bytes.len());
                records.push((shard, record));
                if records.len() == most || bytes >= HEAD_BYTES {
                    return Ok(records);
                }
            }
        }
    }

    /// Projects `records` in memory. Panics are not logged, since handlers see only part of the history.
    async fn run(&self, records: &Records) -> Result<Digests, Failure> {
        let (definition, records) = (Arc::clone(&self.definition), records.clone());
        let run = move || {
            let mut preview = Preview::new(definition);
            preview.apply(&records)?;
            let [exact, unordered] = preview.state_digests();
            Ok([preview.digest(), exact, unordered])
        };
        blocking::run(move || without_panic_log(run)).await
    }
}
