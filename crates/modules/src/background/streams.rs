//! A shard's part of the background check: the states and the scoped views of all its streams.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::Feed as _;
use phalanx_actors::replay::refresh::{SHORT_STREAM_EVENTS, count_state_difference};
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_answers::modules::check::Report;
use phalanx_journal::Journal;

use super::pace::paced;
use super::progress::Progress;
use super::{BACKOFF, PendingCheck};
use crate::Modules;
use crate::comparison::Comparison;
use crate::error::not_ready;

const PAGE_STREAMS: usize = 128;

/// Streams with their lengths.
type Page = Vec<(StreamName, u64)>;

impl Modules {
    pub(super) async fn check_streams(&self, due: PendingCheck) -> Result<(), Failure> {
        let PendingCheck {
            term,
            active,
            baselines,
            ..
        } = &due;
        let (_turn, shard) = (self.checks.turn.lock().await, term.shard());
        term.decided().await;
        term.barrier().await?;
        let end = self.journal.committed_position(shard);
        let mut progress = Progress {
            revision: active.index.deployed(),
            ..Progress::default()
        };
        let (mut events, all_events) = (0, end.max(1) * baselines.len() as u64);
        for baseline in baselines {
            // Get the installed revision again, to skip views that were rebuilt after another shard's check.
            let active = self.installed();
            let Some(mut comparison) = self.compare_with(baseline, &active).await? else {
                continue;
            };
            comparison.views.retain(|it| it.is_scoped);
            let (comparison, mut views) = (Arc::new(comparison), BTreeSet::new());
            let mut reports = BTreeMap::<&str, Report>::new();
            for kind in comparison.kinds() {
                let module = active
                    .aggregate(&kind)
                    .filter(|_| comparison.has_changed(&kind));
                let mut page = self.list(shard, &kind, None).await?;
                while let Some((last, _)) = page.last().cloned() {
                    let report = self
                        .compare_page(&comparison, shard, &page, &mut views)
                        .await?;
                    progress.add_differing_views(views.clone(), baseline.keeps_rows, &active);
                    events += page.iter().map(|(_, length)| length).sum::<u64>();
                    progress.percent = 100.min(100 * events / all_events);
                    if let Some((module, _)) = module {
                        let so_far = reports.entry(module).or_default();
                        so_far.add(&report);
                        progress
                            .modules
                            .entry(module.to_owned())
                            .or_default()
                            .overlay(so_far);
                    }
                    self.checks.publish(Some(shard), &progress);
                    replace_snapshots(term, page).await?;
                    page = self.list(shard, &kind, Some(last)).await?;
                }
            }
        }
        (progress.percent, progress.end) = (100, Some(end));
        self.checks.publish(Some(shard), &progress);
        Ok(())
    }

    async fn list(
        &self,
        shard: ShardId,
        kind: &str,
        after: Option<StreamName>,
    ) -> Result<Page, Failure> {
        let kind = kind.to_owned();
        let list = move |journal: &Journal| {
            journal.list_streams(shard, &kind, "", after.as_ref(), PAGE_STREAMS)
        };
        self.journal.read_blocking(list).await.map_err(not_ready)
    }

    async fn compare_page(
        &self,
        comparison: &Arc<Comparison>,
        shard: ShardId,
        page: &Page,
        views: &mut BTreeSet<String>,
    ) -> Result<Report, Failure> {
        let (comparison, journal, page, mut differing) = (
            Arc::clone(comparison),
            self.journal.clone(),
            page.clone(),
            views.clone(),
        );
        let compare = paced(&self.model, move |should_continue| {
            let mut report = Report::default();
            for listed @ (stream, _) in &page {
                if !should_continue() {
                    break;
                }
                report.aggregates += 1;
                let verdict =
                    comparison.stream(&journal, shard, listed, &mut differing, should_continue)?;
                let states = verdict.changes.counts(stream.aggregate_type(), None);
                let unexpected = verdict.differs_at.filter(|_| !comparison.expects(&states));
                report.differing += u64::from(states.changed > 0 || verdict.failure.is_some());
                states.add_to(&mut report.states);
                report.findings.push(match (verdict.failure, unexpected) {
                    (Some((sequence, _)), _) => format!("{stream} no longer replays: event {sequence} fails"),
                    (None, Some(sequence)) => format!("{stream} replays to a different state after event {sequence} than with the previous code"),
                    (None, None) => continue,
                });
                count_state_difference();
            }
            Ok::<_, Failure>((report, differing))
        });
        let (report, differing) = compare.await?;
        *views = differing;
        Ok(report)
    }
}

/// Waits until none of these streams would be loaded from a snapshot that the old code wrote.
async fn replace_snapshots(term: &Leadership, mut page: Page) -> Result<(), Failure> {
    page.retain(|(_, length)| *length > SHORT_STREAM_EVENTS);
    let mut backoff = BACKOFF;
    loop {
        for listed in std::mem::take(&mut page) {
            if !term.verify(&listed.0).await.map_err(not_ready)? {
                page.push(listed);
            }
        }
        if page.is_empty() {
            return Ok(());
        }
        tokio::time::sleep(backoff.next()).await;
    }
}
