//! Checks standbys and unfinished switches. Runs on both a standby and its source.

use std::time::Duration;

use phalanx_answers::doctor::Finding;
use phalanx_answers::standby::{StandbyState, SwitchFinding, SwitchStatus};
use phalanx_backup::switch::BOUNDARIES;

use crate::Doctor;
use crate::finding::{self, unchecked};

/// A standby that lags by more than this is reported. The bundled Prometheus alerts use the same limit.
const MAX_LAG_S: f64 = 300.0;
const MAX_SILENCE_S: f64 = 300.0;

pub(crate) async fn check(doctor: &Doctor, within: Duration) -> Vec<Finding> {
    if doctor.timeline.is_in_doubt() {
        let detail = "this node waits to learn from its backup whether a standby has taken over";
        return vec![finding::CLUSTER_HELD.found(detail)];
    }
    let applies = doctor.settings.standby.is_on() || doctor.has_backup() || !doctor.is_serving();
    if !applies {
        return Vec::new();
    }
    match Box::pin(doctor.switch.status(within)).await {
        Ok(status) => of_status(&status),
        Err(failure) => vec![unchecked("the standbys", failure)],
    }
}

fn of_status(status: &SwitchStatus) -> Vec<Finding> {
    let cause = status.cause.as_deref();
    let own = of_progress("this standby", status.state, cause, status.lag_seconds);
    let mut findings = Vec::from_iter(own);
    findings.extend(of_findings("this standby", &status.findings, cause));
    findings.extend(of_switch(status));
    // Skip the standby that has taken over, because it stops reporting once it is promoted.
    let standbys = status.standbys.iter();
    for standby in standbys.filter(|it| Some(it.timeline) != status.successor) {
        let what = format!("the standby `{}`", standby.name);
        if standby.silent_seconds > MAX_SILENCE_S {
            let detail = format!("{what} has not reported for over five minutes");
            findings.push(finding::STANDBY_SILENT.found(detail));
        } else {
            let cause = standby.cause.as_deref();
            findings.extend(of_findings(&what, &standby.findings, cause));
            findings.extend(of_progress(
                &what,
                standby.state,
                cause,
                standby.lag_seconds,
            ));
        }
    }
    findings
}

fn of_progress(
    what: &str,
    state: StandbyState,
    cause: Option<&str>,
    lag_seconds: Option<f64>,
) -> Option<Finding> {
    match state {
        StandbyState::Off | StandbyState::Promoted => None,
        StandbyState::Failing => {
            let cause = cause.unwrap_or("see its log");
            Some(finding::STANDBY_FAILING.found(format!("{what} is failing: {cause}")))
        }
        StandbyState::Copying | StandbyState::Following => {
            let detail = format!("{what} is over five minutes behind its source");
            (lag_seconds? > MAX_LAG_S).then(|| finding::STANDBY_BEHIND.found(detail))
        }
    }
}

/// Leaves out the finding that is reported as the `cause` of a failure, and the one that an operator cannot end.
fn of_findings(what: &str, findings: &[SwitchFinding], cause: Option<&str>) -> Vec<Finding> {
    let is_new = |it: &&SwitchFinding| it.code != BOUNDARIES && Some(it.detail.as_str()) != cause;
    let found = |it: &SwitchFinding| finding::STANDBY_UNFIT.found(format!("{what}: {}", it.detail));
    findings.iter().filter(is_new).map(found).collect()
}

fn of_switch(status: &SwitchStatus) -> Option<Finding> {
    let (kind, state) = match (status.seal, status.successor) {
        (None, None) => return None,
        (Some(_), _) => (finding::CLUSTER_SEALED, "is sealed"),
        (None, Some(_)) => (finding::SUCCESSOR_EXISTS, "still serves"),
    };
    Some(kind.found(match status.successor {
        Some(timeline) => {
            format!(
                "a standby (timeline {timeline}) has taken over from this cluster, which {state}"
            )
        }
        None if status.retired => {
            format!("a standby has taken over from this cluster, which {state}")
        }
        None => format!("this cluster {state}, and knows of no standby that has taken over"),
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The finding codes for a default status with `changes` applied.
    fn codes(changes: &Value) -> Vec<String> {
        let mut status = json!({
            "state": "off", "timeline": 0, "positions": [], "blockers": [], "source_lost": false,
            "left_out": [], "standbys": [],
            "node": {"time": "2030-01-01T00:00:00Z", "auth": false, "sinks": [], "endpoints": []},
        });
        for (name, value) in changes.as_object().unwrap() {
            status[name] = value.clone();
        }
        let findings = of_status(&serde_json::from_value(status).unwrap());
        findings.into_iter().map(|it| it.code).collect()
    }

    fn standby(state: &str, lag: u32, silence: u32) -> Value {
        json!({"name": "b", "timeline": 9, "state": state, "lag_seconds": lag, "silent_seconds": silence})
    }

    #[test]
    fn both_ends_find_a_failing_or_lagging_standby() {
        for (state, lag, expected) in [
            ("following", 300, ""),
            ("following", 301, "standby-behind"),
            ("failing", 301, "standby-failing"),
            ("promoted", 301, ""),
        ] {
            let own = json!({"state": state, "lag_seconds": lag});
            assert_eq!(codes(&own).concat(), expected);
            let source = json!({"standbys": [standby(state, lag, 1)]});
            assert_eq!(codes(&source).concat(), expected);
        }
    }

    #[test]
    fn silence_is_a_finding_unless_the_standby_has_taken_over() {
        let mut source = json!({"standbys": [standby("following", 400, 400)]});
        assert_eq!(codes(&source), ["standby-silent"]);
        source["successor"] = json!(9);
        assert_eq!(codes(&source), ["successor-exists"]);
        source["seal"] = json!(1);
        assert_eq!(codes(&source), ["cluster-sealed"]);
    }
}
