//! The doctor's checks of the sources that feed inboxes.

use std::time::Duration;

use phalanx_answers::doctor::Finding;
use phalanx_answers::sources::{SourceState, SourceStatus};
use tokio::time::timeout;

use crate::Doctor;
use crate::finding::{self, unchecked};

/// A source that lags by more messages is reported. The alert rules use the same limit.
const MAX_LAG_MESSAGES: u64 = 10_000;

/// Finds the sources that cannot make progress.
pub(crate) async fn check_health(doctor: &Doctor, within: Duration) -> Vec<Finding> {
    check_each(doctor, within, |source| {
        let (kind, state) = match source.state {
            SourceState::Failing => (finding::SOURCE_FAILING, "is failing"),
            SourceState::Stopped => (finding::SOURCE_STOPPED, "has stopped"),
            _ => return Vec::new(),
        };
        let name = &source.name;
        let reason = source.reason.as_deref().unwrap_or("the reason is unknown");
        vec![kind.found(format!("the source `{name}` {state}: {reason}"))]
    })
    .await
}

/// Finds the sources that are paused, are far behind, or have parked messages.
pub(crate) async fn check_backlog(doctor: &Doctor, within: Duration) -> Vec<Finding> {
    check_each(doctor, within, |source| {
        let (what, mut findings) = (format!("the source `{}`", source.name), Vec::new());
        let is_paused = source.state == SourceState::Paused;
        if is_paused && !doctor.is_drill() {
            // The reason also names the messages that the broker has dropped meanwhile.
            let reason = source.reason.as_deref().unwrap_or("the reason is unknown");
            findings.push(finding::SOURCE_PAUSED.found(format!("{what} is paused ({reason})")));
        }
        if let Some(lag) = source.lag.filter(|it| !is_paused && *it > MAX_LAG_MESSAGES) {
            let detail = format!("{what} is {lag} messages behind");
            findings.push(finding::SOURCE_BEHIND.found(detail));
        }
        if source.parked > 0 {
            let mut detail = format!("parked messages of {what}: {}", source.parked);
            if source.blocked > 0 {
                detail = format!("{detail}, and {} more wait for them", source.blocked);
            }
            findings.push(finding::SOURCE_PARKED.found(detail));
        }
        findings
    })
    .await
}

async fn check_each(
    doctor: &Doctor,
    within: Duration,
    check: impl Fn(&SourceStatus) -> Vec<Finding>,
) -> Vec<Finding> {
    if !doctor.is_serving() {
        return Vec::new();
    }
    let named = |source: &SourceStatus| {
        Vec::from_iter(check(source).into_iter().map(|it| it.about(&source.name)))
    };
    match timeout(within, Box::pin(doctor.outbox.sources.list())).await {
        Ok(Ok(sources)) => sources.iter().flat_map(named).collect(),
        Ok(Err(error)) => vec![unchecked("the sources", error)],
        Err(_) => vec![unchecked("the sources", "timed out")],
    }
}
