//! The verdict on a cluster's health, which the console and `phalanx doctor` show.

use std::cmp::Reverse;

use phalanx_base::timeline::Mode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::finding::{self, Finding};

/// A cluster's health. Of several that apply, the last one counts.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
#[non_exhaustive]
pub enum Verdict {
    Healthy,
    Standby,
    Degraded,
    Unavailable,
    Sealed,
}

impl Verdict {
    /// The verdict as the API spells it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Standby => "standby",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
            Self::Sealed => "sealed",
        }
    }

    fn of(found: &Finding) -> Self {
        let is_any = |kinds: &[finding::Kind]| kinds.iter().any(|kind| found.is(kind));
        if is_any(&[finding::QUORUM_LOST, finding::NO_LEADER, finding::NOT_READY]) {
            Self::Unavailable
        } else if is_any(&[finding::MEMBERS_CHANGING, finding::VIEW_REBUILDING]) {
            Self::Healthy
        } else {
            Self::Degraded
        }
    }
}

/// One reason for the verdict.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
#[non_exhaustive]
pub struct Reason {
    #[serde(flatten)]
    pub found: Finding,
    /// The verdict that this reason alone would give: `healthy` for a change in progress that is no fault.
    pub verdict: Verdict,
}

/// Whether `found` follows from `cause`, and so tells an operator nothing more. It never gives a worse verdict.
fn follows_from(found: &Finding, cause: &Finding) -> bool {
    let is_unchecked = found.is(&finding::UNCHECKED);
    if cause.is(&finding::MEMBER_DOWN) {
        return is_unchecked && found.nodes == cause.nodes;
    }
    // These cannot be checked, or cannot keep up, while a shard has no leader.
    let lagging = [
        finding::NOT_READY,
        finding::VIEW_BEHIND,
        finding::SUBSCRIPTION_BEHIND,
    ];
    let needs_leaders =
        (is_unchecked && found.nodes.is_empty()) || lagging.iter().any(|it| found.is(it));
    match cause.is(&finding::QUORUM_LOST) {
        true => needs_leaders || found.is(&finding::NO_LEADER),
        false => needs_leaders && cause.is(&finding::NO_LEADER),
    }
}

/// Returns the verdict and its reasons, one for each cause, the worst first.
pub(super) fn judge(mode: Mode, mut found: Vec<Finding>) -> (Verdict, Vec<Reason>) {
    let causes = found.clone();
    found.retain(|it| !causes.iter().any(|cause| follows_from(it, cause)));
    let reason = |found| Reason {
        verdict: Verdict::of(&found),
        found,
    };
    let mut reasons = Vec::from_iter(Finding::merged(found).into_iter().map(reason));
    reasons.sort_by_key(|it| Reverse(it.verdict));
    let of_mode = match mode {
        Mode::Serving => Verdict::Healthy,
        Mode::Standby => Verdict::Standby,
        Mode::Sealed => Verdict::Sealed,
    };
    let verdicts = reasons.iter().map(|it| it.verdict);
    (verdicts.fold(of_mode, Verdict::max), reasons)
}

#[cfg(test)]
mod tests {
    use super::finding::{MEMBERS_CHANGING, NO_LEADER, VIEW_BEHIND};
    use super::*;

    #[test]
    fn the_worst_reason_decides_unless_the_cluster_is_sealed() {
        for (mode, kinds, expected) in [
            (Mode::Serving, vec![], "healthy"),
            (Mode::Serving, vec![MEMBERS_CHANGING], "healthy"),
            (
                Mode::Serving,
                vec![MEMBERS_CHANGING, VIEW_BEHIND],
                "degraded",
            ),
            (Mode::Serving, vec![VIEW_BEHIND, NO_LEADER], "unavailable"),
            (Mode::Standby, vec![MEMBERS_CHANGING], "standby"),
            (Mode::Standby, vec![VIEW_BEHIND], "degraded"),
            (Mode::Sealed, vec![NO_LEADER], "sealed"),
        ] {
            let (verdict, reasons) = judge(mode, kinds.iter().map(|it| it.found("")).collect());
            assert_eq!(verdict.name(), expected);
            assert_eq!(serde_json::json!(verdict), expected);
            assert!(reasons.is_sorted_by_key(|it| Reverse(it.verdict)));
        }
    }
}
