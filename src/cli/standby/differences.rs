//! Finds the differences between two nodes that refuse a planned switch. The clocks can be compared only here.

use std::time::Duration;

use phalanx_answers::standby::NodeFacts;
use phalanx_backup::switch::{Facts, missing_settings};

const MAX_CLOCK_SKEW_S: f64 = 5.0;

/// Returns one line of advice per difference. `source` was fetched at most `elapsed` after `standby`, so a standby
/// clock that seems behind by that much is not reported as skew.
pub(super) fn find(standby: &NodeFacts, source: &NodeFacts, elapsed: Duration) -> Vec<String> {
    let mut found = Vec::new();
    let ahead_s = standby.time.duration_since(source.time).as_secs_f64();
    let behind_s = -ahead_s - elapsed.as_secs_f64();
    for (skew_s, direction) in [(ahead_s, "ahead of"), (behind_s, "behind")] {
        if skew_s > MAX_CLOCK_SKEW_S {
            found.push(format!(
                "its clock is {skew_s:.0} s {direction} the source's, so timers would fire at different times: \
                 synchronize the clocks"
            ));
        }
    }
    let missing = missing_settings(&settings(standby), &settings(source));
    found.extend(missing.into_iter().map(|it| it.detail));
    found
}

fn settings(node: &NodeFacts) -> Facts {
    Facts {
        auth: node.auth,
        sinks: node.sinks.clone(),
        endpoints: node.endpoints.clone(),
        sources: node.sources.clone(),
        ..Facts::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_clock_is_a_difference_and_a_slow_call_is_not() {
        let at = |second| NodeFacts {
            time: jiff::Timestamp::from_second(second).unwrap(),
            ..NodeFacts::default()
        };
        let compare = |standby, source, elapsed| {
            find(&at(standby), &at(source), Duration::from_secs(elapsed)).concat()
        };
        assert!(compare(7200, 0, 60).contains("7200 s ahead"));
        assert!(compare(0, 7200, 60).contains("7140 s behind"));
        assert_eq!(compare(0, 60, 60), "");
        assert_eq!(compare(3, 0, 60), "");
    }
}
