//! The backfill pass: a leader scans a type's existing aggregates and claims their unique values.
//!
//! Every step starts from the stored progress, so a new leader can continue the pass. A late progress report from a
//! deposed leader only causes some work to be repeated.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use phalanx_actors::names::StreamName;
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_actors::runtime::unique::UniqueCode;
use tokio::time::{Instant, sleep};

use super::progress::{Coverage, Finding, Pass, PassChange};
use super::{Service, claims};
use crate::routing::calls::internal;

/// The time between progress reports. After a code change, commands that claim new values wait for the first
/// report.
const STEP_DURATION: Duration = Duration::from_secs(1);
/// How often a leader polls the stored progress while idle.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between backfill steps while no command is waiting.
const BACKGROUND_PAUSE: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The error is logged only after this many consecutive failures, since a few are normal during an election.
const QUIET_FAILURES: u32 = 20;
/// How many aggregates are checked concurrently across all shards. Each shard gets at least `MIN_PAGE`.
const CONCURRENT_AGGREGATES: usize = 256;
const MIN_PAGE: usize = 8;
/// The maximum number of aggregates with duplicate or unreadable values that are listed per shard and type.
const MAX_FINDINGS: usize = 50;

/// Runs a shard's backfill passes for one term, restarting them on each new module revision.
pub(super) async fn lead(service: &Service, leadership: Leadership) {
    if let Some(promotion) = leadership.phase().promotion() {
        while Box::pin(service.progress.inherit(promotion)).await.is_err() {
            sleep(RETRY_PAUSE).await;
        }
    }
    let revisions = service.router.revisions();
    loop {
        let revision = revisions.number();
        let Ok(codes) = leadership.unique_values().codes() else {
            sleep(RETRY_PAUSE).await;
            continue;
        };
        let mut passes = Vec::new();
        for code in &codes {
            passes.push(Box::pin(
                Runner {
                    service,
                    leadership: &leadership,
                    code,
                }
                .run(),
            ));
        }
        let work = async {
            while drop_others(service, &leadership, &codes).await.is_err() {
                sleep(RETRY_PAUSE).await;
            }
            join_all(passes).await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = revisions.passed(revision) => {}
            () = work => {}
        }
    }
}

/// Discards the backfill progress of types that no longer declare unique values.
async fn drop_others(
    service: &Service,
    leadership: &Leadership,
    codes: &[UniqueCode],
) -> Result<(), Failure> {
    let (progress, shard) = (&service.progress, leadership.shard());
    if codes.is_empty() && !progress.exists().await? {
        return Ok(());
    }
    let passes = progress.read(Duration::ZERO).await?;
    for (kind, all) in &*passes {
        if all.shards.contains_key(&shard) && codes.iter().all(|it| it.aggregate_type != kind) {
            let aggregate_type = kind.clone();
            progress
                .write(&PassChange::Dropped {
                    aggregate_type,
                    shard,
                })
                .await?;
        }
    }
    Ok(())
}

struct Runner<'a> {
    service: &'a Service,
    leadership: &'a Leadership,
    code: &'a UniqueCode,
}

#[derive(Default)]
struct Checked {
    lacked_claim: bool,
    findings: Vec<Finding>,
}

impl Runner<'_> {
    async fn run(self) {
        let mut failures = 0_u32;
        loop {
            match Box::pin(self.step()).await {
                Ok(pause) => {
                    failures = 0;
                    sleep(pause).await;
                }
                Err(failure) => {
                    failures = failures.saturating_add(1);
                    if failures == QUIET_FAILURES {
                        let (shard, kind) = (self.leadership.shard(), self.code.aggregate_type);
                        phalanx_base::warn!(shard, kind, error = %failure.detail, "failed to index unique values; trying again");
                    }
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Runs one backfill step, and returns the pause before the next.
    async fn step(&self) -> Result<Duration, Failure> {
        let (progress, shard) = (&self.service.progress, self.leadership.shard());
        let passes = progress.read(POLL_INTERVAL).await?;
        let stored = progress.pass(&passes, self.code, shard);
        let mut pass = match stored {
            Some(pass) if pass.version == self.code.version => pass.clone(),
            former => progress.begin(self.code, former.is_some_and(|it| it.is_covered)),
        };
        let mut has_changed = false;
        if !pass.is_done {
            let was_covered = pass.is_covered;
            has_changed = self.advance(&mut pass).await? && was_covered;
        } else if pass.has_more && pass.findings.len() < MAX_FINDINGS / 2 {
            pass = progress.begin(self.code, true);
        } else {
            self.check_findings_again(&mut pass).await?;
        }
        let (is_done, has_findings) = (pass.is_done, !pass.findings.is_empty());
        if stored != Some(&pass) {
            let (aggregate_type, shards) = (self.code.aggregate_type.to_owned(), progress.shards());
            progress
                .write(&PassChange::Advanced {
                    aggregate_type,
                    shard,
                    shards,
                    pass,
                    has_changed,
                })
                .await?;
        }
        Ok(match progress.coverage(&progress.last_read(), self.code) {
            _ if is_done && !has_findings => POLL_INTERVAL,
            Coverage::Starting | Coverage::Incomplete if !is_done => Duration::ZERO,
            _ => BACKGROUND_PAUSE,
        })
    }

    /// Checks the next aggregates of the backfill. Returns whether any of them had a unique value that was not
    /// claimed yet.
    async fn advance(&self, pass: &mut Pass) -> Result<bool, Failure> {
        let (kind, shard) = (self.code.aggregate_type, self.leadership.shard());
        self.leadership
            .unique_values()
            .replaced_code_drained(kind)
            .await;
        self.leadership.reserved_barrier().await?;
        let limit = MIN_PAGE.max(CONCURRENT_AGGREGATES / self.service.progress.shards() as usize);
        let (began, mut lacked_claim) = (Instant::now(), false);
        while !pass.is_done && began.elapsed() < STEP_DURATION {
            let after = pass.after.as_ref().map(|id| StreamName::new(kind, id));
            let after = after.transpose().map_err(internal)?;
            let listed = (self.service.journal).read_blocking(move |journal| {
                journal.list_streams(shard, kind, "", after.as_ref(), limit)
            });
            let page = Vec::from_iter(
                listed
                    .await
                    .map_err(internal)?
                    .into_iter()
                    .map(|(stream, _)| stream),
            );
            let checked = self.check_all(&page, true).await?;
            lacked_claim |= checked.lacked_claim;
            keep_findings(pass, checked.findings);
            pass.checked += page.len() as u64;
            pass.after = page.last().map(|it| it.id().to_owned());
            pass.is_done = page.len() < limit;
        }
        pass.is_covered |= pass.is_done;
        Ok(lacked_claim)
    }

    /// Rechecks the aggregates that had duplicate or unreadable values, and stops listing those that have been
    /// fixed.
    async fn check_findings_again(&self, pass: &mut Pass) -> Result<(), Failure> {
        let mut streams = BTreeSet::new();
        for finding in pass.findings.drain(..) {
            streams
                .insert(StreamName::new(self.code.aggregate_type, &finding.id).map_err(internal)?);
        }
        // Check one aggregate at a time, since each check may query many other holders of the same value.
        for stream in streams {
            let checked = self.check_all(&[stream], false).await?;
            keep_findings(pass, checked.findings);
        }
        Ok(())
    }

    async fn check_all(
        &self,
        streams: &[StreamName],
        trusts_full_list: bool,
    ) -> Result<Checked, Failure> {
        let mut checks = Vec::new();
        for stream in streams {
            checks.push(Box::pin(self.check(stream, trusts_full_list)));
        }
        let mut all = Checked::default();
        for checked in try_join_all(checks).await? {
            all.lacked_claim |= checked.lacked_claim;
            all.findings.extend(checked.findings);
        }
        Ok(all)
    }

    async fn check(&self, stream: &StreamName, trusts_full_list: bool) -> Result<Checked, Failure> {
        let shard = self.leadership.unique_values();
        let finding = |duplicate| Finding {
            id: stream.id().to_owned(),
            duplicate,
        };
        let mut checked = Checked::default();
        let Some(values) = Box::pin(shard.stored(stream)).await?.values else {
            checked.findings.push(finding(None));
            return Ok(checked);
        };
        for value in values {
            let registered = claims::register(
                &self.service.router,
                &value.claim,
                stream,
                self.code,
                trusts_full_list,
            )
            .await?;
            if registered.is_new || !registered.duplicates.is_empty() {
                // The value may have moved to another aggregate since the state was read.
                self.leadership.released_indexed().await?;
                let now = Box::pin(shard.stored(stream)).await?.values;
                if now.is_some_and(|it| it.contains(&value)) {
                    checked.lacked_claim |= registered.is_new;
                    let other = registered.duplicates.into_iter().min();
                    checked
                        .findings
                        .extend(other.map(|id| finding(Some((value.name, id)))));
                }
            }
        }
        Ok(checked)
    }
}

fn keep_findings(pass: &mut Pass, findings: Vec<Finding>) {
    pass.findings.extend(findings);
    pass.has_more |= pass.findings.len() > MAX_FINDINGS;
    pass.findings.truncate(MAX_FINDINGS);
}
