//! Waits for the findings of the doctor.

use std::time::Duration;

use serde_json::Value;

use crate::backup::Ran;
use crate::cluster::SOON;
use crate::wait;

/// Repeats a run of `phalanx doctor --json` until its findings have just these codes, and returns them.
#[track_caller]
pub fn wait_findings(run: impl Fn() -> Ran, codes: &[&str]) -> Vec<Value> {
    let mut last = None;
    let found = wait::poll(SOON, || {
        if last.is_some() {
            wait::let_pass(Duration::from_millis(100));
        }
        let ran = last.insert(run());
        let report: Value = serde_json::from_str(&ran.out).ok()?;
        let findings = report["findings"].as_array()?;
        assert_eq!(ran.code, Some(if findings.is_empty() { 0 } else { 3 }));
        let mut found: Vec<&str> = findings
            .iter()
            .filter_map(|it| it["code"].as_str())
            .collect();
        found.dedup();
        (found == codes).then(|| findings.clone())
    });
    found.unwrap_or_else(|| panic!("expected {codes:?}: {last:?}"))
}

/// Asserts that a finding's detail has these words.
#[track_caller]
pub fn assert_says(finding: &Value, words: &str) {
    let detail = finding["detail"].as_str().unwrap_or_default();
    assert!(detail.contains(words), "no {words:?} in {finding}");
}
