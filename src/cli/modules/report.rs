//! Renders the responses of `/v1/modules` as text.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use phalanx_answers::modules::check::{CheckState, CheckStatus};
use phalanx_answers::modules::{ActiveModule, Deployed, UniqueStatus};

use super::{plan, printable_lines};
use crate::cli::ask::Problem;
use crate::cli::output::printable;
use crate::cli::table::{table, variant_name};

/// How many of a module's newest activations are printed.
const SHOWN_ACTIVATIONS: usize = 10;

pub(super) fn title(module: &Deployed) -> String {
    format!("{} version {}", printable(&module.name), module.version)
}

/// Renders modules that were deployed in one step. Each of them repeats the shared plan.
pub(super) fn deployment(modules: &[Deployed], is_dry_run: bool) -> String {
    let outcome = match is_dry_run {
        true => "would be accepted; nothing was stored",
        false => "is active",
    };
    let summary = |module: &Deployed| {
        format!(
            "{} {outcome}\n  loads in {} ms, with {:.1} MiB of heap; aggregates replayed by the check: {}\n",
            title(module),
            module.load_ms,
            module.heap_bytes as f64 / f64::from(1 << 20),
            module.sampled,
        )
    };
    let plan = modules.first().and_then(|it| it.plan.as_deref());
    let changes = plan
        .into_iter()
        .flat_map(plan::lines)
        .map(|line| format!("  {line}\n"));
    modules.iter().map(summary).chain(changes).collect()
}

/// Prints the warnings of a deployment. Modules that were deployed together repeat them.
pub(super) fn warn(modules: &[Deployed]) {
    let mut seen = BTreeSet::new();
    for warning in modules.iter().flat_map(|it| &it.warnings) {
        if seen.insert(warning) {
            crate::cli::settings::warn(&printable(warning));
        }
    }
}

pub(super) fn list(modules: &[ActiveModule]) -> String {
    if modules.is_empty() {
        return "no modules\n".to_owned();
    }
    let header = [
        "NAME",
        "ACTIVE",
        "LATEST",
        "DEPLOYED",
        "AGGREGATES",
        "VIEWS",
        "PUBLICATIONS",
    ];
    let mut text = String::new();
    let rows = modules.iter().map(row);
    table(&mut text, &header, rows.collect());
    text
}

fn check_fields(check: &CheckStatus) -> Vec<(&'static str, String)> {
    let report = &check.report;
    let counts = format!(
        "{} aggregates replayed, {} differ",
        report.aggregates, report.differing
    );
    let state = match check.state {
        CheckState::Done => format!("done: {counts}"),
        CheckState::Running => format!("running, {} %: {counts}", check.percent),
        CheckState::Unknown => "unknown".to_owned(),
    };
    let mut fields = vec![("check", state)];
    fields.extend(
        report
            .states
            .iter()
            .flat_map(plan::state_lines)
            .map(|it| ("", it)),
    );
    fields.extend(report.findings.iter().map(|it| ("", it.clone())));
    fields.extend(report.views.iter().map(|it| {
        (
            "",
            format!("the view {it} has different rows with the new code, or could not be compared"),
        )
    }));
    fields
}

fn row(module: &ActiveModule) -> Vec<String> {
    let latest = module.versions.iter().max().unwrap_or(&module.version);
    vec![
        module.name.clone(),
        module.version.to_string(),
        latest.to_string(),
        format!("{:.0}", module.deployed_at),
        joined(&module.aggregates),
        joined(&module.views),
        joined(&module.publications),
    ]
}

pub(super) fn module(module: &ActiveModule) -> String {
    let marked = |version: &u64| match *version == module.version {
        true => format!("{version} (active)"),
        false => version.to_string(),
    };
    let versions: Vec<String> = module.versions.iter().map(marked).collect();
    let deployed = match &module.deployed_by {
        Some(principal) => format!("{:.0} by {principal}", module.deployed_at),
        None => format!("{:.0}", module.deployed_at),
    };
    let mut fields = vec![
        ("name", module.name.clone()),
        ("description", module.description.clone()),
        ("versions", joined(&versions)),
        ("deployed", deployed),
        ("sha256", module.sha256.clone()),
        ("aggregates", joined(&module.aggregates)),
        ("transactions", joined(&module.transactions)),
        ("inboxes", joined(&module.inboxes)),
        ("views", joined(&module.views)),
        ("publications", joined(&module.publications)),
    ];
    let newest = module.activations.iter().rev().take(SHOWN_ACTIVATIONS);
    fields.extend(newest.map(|it| match it.time {
        Some(time) => ("activated", format!("{} at {time:.0}", it.version)),
        None => ("activated", it.version.to_string()),
    }));
    let imports = match module.unbounded {
        true => "everything, because an earlier release has stored this version".to_owned(),
        false => module.imports.join(", "),
    };
    fields.extend([("exports", module.exports.join(", ")), ("imports", imports)]);
    fields.extend(module.check.iter().flat_map(check_fields));
    fields.extend(module.unique.iter().flat_map(unique_fields));
    fields.extend(
        module
            .unique_error
            .iter()
            .map(|it| ("unique", format!("unknown: {it}"))),
    );
    let mut text = String::new();
    for (label, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
        // Writing to a string cannot fail.
        writeln!(text, "{label:14}{}", printable(value)).ok();
    }
    text
}

fn unique_fields(status: &UniqueStatus) -> Vec<(&'static str, String)> {
    let (kind, checked) = (&status.aggregate_type, status.checked);
    let state = match (status.takes_values, status.unfinished_shards.is_empty()) {
        (false, _) => "unfinished, so commands that claim a new unique value get 503",
        (true, false) => "running in the background",
        (true, true) => "done",
    };
    let mut fields = vec![(
        "unique",
        format!("{kind}: {state}; aggregates checked: {checked}"),
    )];
    for duplicate in &status.duplicates {
        let ([a, b], name) = (&duplicate.ids, &duplicate.unique);
        fields.push((
            "",
            format!("{kind}/{a} and {kind}/{b} have the same {name}"),
        ));
    }
    for id in &status.unreadable {
        fields.push((
            "",
            format!("the unique values of {kind}/{id} cannot be computed"),
        ));
    }
    if status.has_more {
        fields.push((
            "",
            "more problems will be listed once these are fixed".to_owned(),
        ));
    }
    fields
}

fn joined(names: &[String]) -> String {
    match names {
        [] => "-".to_owned(),
        _ => names.join(", "),
    }
}

/// Renders a problem response as text: its title and code, a line per reason (or its detail if it has no reasons), and
/// its deployment plan, if any.
pub(super) fn problem(problem: &Problem) -> String {
    let mut lines = vec![printable_lines(&format!(
        "{} ({})",
        problem.title, problem.code
    ))];
    for reason in &problem.reasons {
        lines.push(format!(
            "{}: {}",
            variant_name(reason.code),
            printable_lines(&reason.detail)
        ));
    }
    // The problem's `detail` only summarizes its reasons, so print it only if no reasons were
    // listed.
    if lines.len() == 1 {
        lines.push(printable_lines(&problem.detail));
    }
    lines.extend(problem.plan.iter().flat_map(plan::lines));
    lines.join("\n").replace('\n', "\n  ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_reason_has_a_line_and_cannot_steer_the_terminal() {
        let refusal = json!({
            "title": "It does not fit", "code": "module-incompatible", "detail": "2 reasons",
            "reasons": [
                {"code": "name-taken", "detail": "seat"},
                {"code": "replay-diverged", "detail": "Error: \u{1b}[2J"},
            ],
        });
        assert_eq!(
            problem(&serde_json::from_value(refusal).unwrap()),
            "It does not fit (module-incompatible)\n  name-taken: seat\n  \
             replay-diverged: Error: \\u{1b}[2J"
        );
    }
}
