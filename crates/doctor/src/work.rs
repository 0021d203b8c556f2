//! The checks of effects, calls, subscriptions and sources for work that is stuck or slow.

use std::time::Duration;

use phalanx_answers::doctor::Finding;
use phalanx_answers::effects::Breaker;
use phalanx_cluster::effects::calls::status;
use phalanx_cluster::effects::client::EffectsClient;
use tokio::time::timeout;

use crate::finding::{self, unchecked};
use crate::{Doctor, sources};

const MAX_DELIVERY_LAG_S: f64 = 60.0;

/// Both lists are reasons for the verdict.
#[derive(Default)]
pub(crate) struct Work {
    /// These are findings too, but not with `health_only`, because they need not page an operator.
    pub(crate) stuck: Vec<Finding>,
    /// These are never findings.
    pub(crate) slow: Vec<Finding>,
}

pub(crate) async fn check(doctor: &Doctor, within: Duration) -> Work {
    if !doctor.is_serving() {
        return Work::default();
    }
    let (mut work, effects, backlog, calls) = tokio::join!(
        Box::pin(of_subscriptions(doctor, within)),
        Box::pin(of_effects(doctor, within)),
        Box::pin(sources::check_backlog(doctor, within)),
        Box::pin(of_calls(doctor, within)),
    );
    work.stuck.extend([effects, backlog].concat());
    work.slow.extend(calls);
    work
}

async fn of_effects(doctor: &Doctor, within: Duration) -> Vec<Finding> {
    let router = &doctor.router;
    let counts = match (EffectsClient { router, within }).counts().await {
        Ok(counts) => counts,
        Err(failure) => return vec![unchecked("the effects", failure)],
    };
    let mut findings = Vec::new();
    if counts.paused && !doctor.is_drill() {
        findings.push(
            finding::EFFECTS_PAUSED
                .found("effects are paused, so no saga, timer or schedule advances"),
        );
    }
    if counts.parked > 0 {
        findings.push(finding::EFFECTS_PARKED.found(format!("parked effects: {}", counts.parked)));
    }
    if counts.rejected > 0 {
        let detail = format!(
            "rejected effects whose sender was not told: {}",
            counts.rejected
        );
        findings.push(finding::EFFECTS_REJECTED.found(detail));
    }
    findings
}

async fn of_calls(doctor: &Doctor, within: Duration) -> Vec<Finding> {
    let router = &doctor.router;
    let status = status::of_cluster(EffectsClient { router, within }).await;
    let mut found = Vec::new();
    for call in &status.calls {
        let what = format!("the call `{}`", call.name);
        if !call.has_handler {
            found.push(finding::CALL_WAITING.found(format!("{what} has no handler")));
        } else if call.breaker != Breaker::Closed {
            found.push(finding::CALL_WAITING.found(format!("the breaker of {what} is open")));
        }
    }
    if !status.complete && !status.calls.is_empty() {
        found.push(unchecked("the calls", "a shard did not answer"));
    }
    found
}

async fn of_subscriptions(doctor: &Doctor, within: Duration) -> Work {
    let mut work = Work::default();
    let subscriptions = match timeout(within, Box::pin(doctor.outbox.operations.list(None))).await {
        Ok(Ok(subscriptions)) => subscriptions,
        Ok(Err(error)) => {
            work.stuck.push(unchecked("the subscriptions", error));
            return work;
        }
        Err(_) => {
            work.stuck.push(unchecked("the subscriptions", "timed out"));
            return work;
        }
    };
    for subscription in subscriptions {
        let name = &subscription.name;
        let what = format!("the subscription `{name}`");
        let found = |kind: finding::Kind, detail: String| kind.found(detail).about(name);
        if subscription.is_paused() {
            let paused = found(finding::SUBSCRIPTION_PAUSED, format!("{what} is paused"));
            work.stuck.extend((!doctor.is_drill()).then_some(paused));
        } else if !subscription.is_breaker_closed() {
            let detail = format!("the breaker of {what} is open");
            work.slow.push(found(finding::SUBSCRIPTION_BEHIND, detail));
        } else if subscription.lag_seconds() > MAX_DELIVERY_LAG_S {
            let detail = format!("{what} is over a minute behind");
            work.slow.push(found(finding::SUBSCRIPTION_BEHIND, detail));
        }
        match subscription.dead_letters() {
            Some(0) => {}
            Some(count) => {
                let detail = format!("parked messages of {what}: {count}");
                work.stuck
                    .push(found(finding::SUBSCRIPTION_DEAD_LETTERS, detail));
            }
            None => work.stuck.push(unchecked(what, "a shard did not answer")),
        }
    }
    work
}
