//! Runs the new and changed views of a deployment on sampled aggregates, and warns of those that fail.
//!
//! A failure is no reason to refuse the deployment, because the view sets the event aside as a dead letter.

use std::sync::Arc;
use std::time::Instant;

use phalanx_actors::format::erasure::is_erased;
use phalanx_actors::format::record::Record;
use phalanx_actors::modules::manifest::ViewManifest;
use phalanx_actors::modules::{Replay, Revision};
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::Journal as _;
use phalanx_actors::request::Failure;
use phalanx_actors::views::Preview;

use super::{DETAILED_RECORDS, DETAILED_STREAMS, Sampler};
use crate::deadline::Deadline;
use crate::error::not_ready;

impl Sampler<'_> {
    /// Checks each view that the deployment adds or rebuilds. After `until`, only one aggregate is tried per view.
    pub(super) fn check_views(&mut self, until: Instant) -> Result<(), Failure> {
        let (before, next) = (self.before, self.next);
        for (_, view) in next.views() {
            let name = &view.reader.name;
            let is_unchanged = before.views().any(|(_, it)| it.reader.name == *name)
                && before.index.view_version(name).version == next.index.view_version(name).version
                && !self.found.views.contains(name);
            if is_unchanged {
                continue;
            }
            let check = || self.view_warning(view, until);
            match Deadline::enforce(self.comparison.deadline.as_deref(), check)? {
                Some(Some(warning)) => {
                    self.survey.warnings.insert(format!("view {name}"), warning);
                }
                Some(None) => {}
                None => break,
            }
        }
        Ok(())
    }

    fn view_warning(&self, view: &ViewManifest, until: Instant) -> Result<Option<String>, Failure> {
        let name = &view.reader.name;
        for source in &view.reader.sources {
            let streams = self.choose(&source.name, DETAILED_STREAMS);
            for (stream, _) in streams.map_err(not_ready)? {
                if let Some((sequence, reason)) = self.new_failure(name, &stream)? {
                    // A handler of shared rows may rely on a row that another aggregate writes.
                    let condition = match view.is_scoped || view.is_of_state {
                        true => "",
                        false => ", tried without the rows of other aggregates,",
                    };
                    return Ok(Some(format!(
                        "the view `{name}`{condition} fails on event {sequence} of {stream}, which would become a \
                         dead letter: {reason}"
                    )));
                }
                if Instant::now() > until {
                    return Ok(None);
                }
            }
        }
        Ok(None)
    }

    /// Returns the sequence number and the error if only the new code of `view` fails on the stream's first records.
    fn new_failure(
        &self,
        view: &str,
        stream: &StreamName,
    ) -> Result<Option<(u64, String)>, Failure> {
        let records = self
            .journal
            .peek_stream(self.shard, stream, 1, DETAILED_RECORDS);
        let records = records.map_err(not_ready)?.into_iter();
        let records = records.take_while(|it| !is_erased(it));
        let records = Vec::from_iter(records.map(|it| (self.shard, it)));
        let [active, candidate] = &self.comparison.revisions;
        let Some(found) = failure(candidate, view, &records)? else {
            return Ok(None);
        };
        let is_new = failure(active, view, &records)?.is_none()
            && !self.fails_in_other_code(stream, records)?;
        Ok(is_new.then_some(found))
    }

    /// Whether code that is not being deployed fails on a stream's records. Its error may quote its private data.
    fn fails_in_other_code(
        &self,
        stream: &StreamName,
        records: Vec<(ShardId, Record)>,
    ) -> Result<bool, Failure> {
        let kind = stream.aggregate_type();
        let is_deployed =
            (self.next.aggregate(kind)).is_some_and(|(it, _)| self.next.is_deployed(it));
        let Some(mut replay) = Replay::new(self.candidate, kind).filter(|_| !is_deployed) else {
            return Ok(false);
        };
        replay.fold(&Vec::from_iter(records.into_iter().map(|(_, it)| it)))?;
        Ok(replay.failure().is_some())
    }
}

/// Runs `records` through a revision's view. Returns `None` if that succeeds, or if the revision has no such view.
fn failure(
    revision: &Arc<Revision>,
    view: &str,
    records: &[(ShardId, Record)],
) -> Result<Option<(u64, String)>, Failure> {
    let Some(mut preview) = revision.fixed_view(view).map(Preview::new) else {
        return Ok(None);
    };
    preview.apply(records)?;
    Ok(preview.into_failure())
}
