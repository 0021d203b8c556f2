//! The verdict on a cluster's health, which the console and `phalanx doctor` show.

use std::cmp::Reverse;

use phalanx_answers::doctor::{Finding, Reason, Verdict};
use phalanx_base::timeline::Mode;

use crate::finding;

/// The verdict that one reason alone gives.
fn verdict_of(found: &Finding) -> Verdict {
    let is_any = |kinds: &[finding::Kind]| kinds.iter().any(|kind| kind.matches(found));
    if is_any(&[finding::QUORUM_LOST, finding::NO_LEADER, finding::NOT_READY]) {
        Verdict::Unavailable
    } else if is_any(&[finding::MEMBERS_CHANGING, finding::VIEW_REBUILDING]) {
        Verdict::Healthy
    } else {
        Verdict::Degraded
    }
}

/// Whether `found` follows from `cause`, and so tells an operator nothing more. It never gives a worse verdict.
fn follows_from(found: &Finding, cause: &Finding) -> bool {
    let is_unchecked = finding::UNCHECKED.matches(found);
    if finding::MEMBER_DOWN.matches(cause) {
        return is_unchecked && found.nodes == cause.nodes;
    }
    // These cannot be checked, or cannot keep up, while a shard has no leader.
    let lagging = [
        finding::NOT_READY,
        finding::VIEW_BEHIND,
        finding::SUBSCRIPTION_BEHIND,
    ];
    let needs_leaders =
        (is_unchecked && found.nodes.is_empty()) || lagging.iter().any(|it| it.matches(found));
    match finding::QUORUM_LOST.matches(cause) {
        true => needs_leaders || finding::NO_LEADER.matches(found),
        false => needs_leaders && finding::NO_LEADER.matches(cause),
    }
}

/// Returns the verdict and its reasons, one for each cause, the worst first.
pub(crate) fn judge(mode: Mode, mut found: Vec<Finding>) -> (Verdict, Vec<Reason>) {
    let causes = found.clone();
    found.retain(|it| !causes.iter().any(|cause| follows_from(it, cause)));
    let reason = |found| Reason {
        verdict: verdict_of(&found),
        found,
    };
    let mut reasons = Vec::from_iter(finding::merged(found).into_iter().map(reason));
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
    use super::*;
    use crate::finding::{MEMBERS_CHANGING, NO_LEADER, VIEW_BEHIND};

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
