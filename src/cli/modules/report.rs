//! Renders the responses of `/v1/modules` as text.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use jiff::Timestamp;
use phalanx_cluster::unique::UniqueStatus;
use phalanx_modules::plan::{DeploymentPlan, StateChanges};
use serde::Deserialize;
use serde_json::Value;

use super::{plan, printable_lines};
use crate::cli::output::printable;
use crate::cli::table::table;

/// How many of a module's newest activations are printed.
const SHOWN_ACTIVATIONS: usize = 10;

/// The answer to a deployment or an activation.
#[derive(Debug, Deserialize)]
pub(super) struct Deployment {
    name: String,
    version: u32,
    load_ms: f64,
    heap_bytes: f64,
    sampled: u64,
    warnings: Vec<String>,
    /// Absent if the version was already active.
    plan: Option<DeploymentPlan>,
}

impl Deployment {
    fn title(&self) -> String {
        format!("{} version {}", printable(&self.name), self.version)
    }

    pub(super) fn text(&self, is_dry_run: bool) -> String {
        self.summary(is_dry_run) + &self.changes()
    }

    fn changes(&self) -> String {
        let lines = self.plan.iter().flat_map(plan::lines);
        lines.map(|line| format!("  {line}\n")).collect()
    }

    fn summary(&self, is_dry_run: bool) -> String {
        let outcome = match is_dry_run {
            true => "would be accepted; nothing was stored",
            false => "is active",
        };
        format!(
            "{} {outcome}\n  loads in {:.0} ms, with {:.1} MiB of heap; aggregates replayed by the check: {}\n",
            self.title(),
            self.load_ms,
            self.heap_bytes / f64::from(1 << 20),
            self.sampled,
        )
    }

    pub(super) fn warn(&self) {
        for warning in &self.warnings {
            crate::cli::settings::warn(&printable(warning));
        }
    }
}

/// The response to deploying several modules. Each entry repeats the shared plan and warnings.
#[derive(Debug, Deserialize)]
pub(super) struct Deployments {
    modules: Vec<Deployment>,
}

impl Deployments {
    /// Reads the answer to the deployment of one module.
    pub(super) fn of_one(answer: &[u8]) -> serde_json::Result<Self> {
        let modules = vec![serde_json::from_slice(answer)?];
        Ok(Self { modules })
    }

    pub(super) fn titles(&self) -> Vec<String> {
        self.modules.iter().map(Deployment::title).collect()
    }

    pub(super) fn text(&self, is_dry_run: bool) -> String {
        let summaries = self.modules.iter().map(|it| it.summary(is_dry_run));
        summaries
            .chain(self.modules.first().map(Deployment::changes))
            .collect()
    }

    pub(super) fn warn(&self) {
        for warning in BTreeSet::from_iter(self.modules.iter().flat_map(|it| &it.warnings)) {
            crate::cli::settings::warn(&printable(warning));
        }
    }
}

#[derive(Debug, Deserialize)]
pub(super) struct Modules {
    modules: Vec<Module>,
}

impl Modules {
    pub(super) fn text(&self) -> String {
        if self.modules.is_empty() {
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
        let rows = self.modules.iter().map(Module::row);
        table(&mut text, &header, rows.collect());
        text
    }
}

/// A module's active version.
#[derive(Debug, Deserialize)]
pub(super) struct Module {
    name: String,
    version: u32,
    sha256: String,
    description: Option<String>,
    deployed_at: Timestamp,
    deployed_by: Option<String>,
    aggregates: Vec<String>,
    #[serde(default)]
    transactions: Vec<String>,
    #[serde(default)]
    inboxes: Vec<String>,
    views: Vec<String>,
    publications: Vec<String>,
    #[serde(default)]
    exports: Vec<String>,
    #[serde(default)]
    imports: Vec<String>,
    #[serde(default)]
    unbounded: bool,
    versions: Vec<u32>,
    #[serde(default)]
    activations: Vec<Activation>,
    check: Option<Check>,
    #[serde(default)]
    unique: Vec<UniqueStatus>,
    unique_error: Option<String>,
}

/// A deployment or a rollback.
#[derive(Debug, Deserialize)]
struct Activation {
    version: u32,
    time: Option<Timestamp>,
}

/// The background check of a deployment.
#[derive(Debug, Deserialize)]
struct Check {
    state: String,
    percent: u64,
    aggregates: u64,
    differing: u64,
    findings: Vec<String>,
    #[serde(default)]
    states: Vec<StateChanges>,
    views: Vec<String>,
}

impl Check {
    fn fields(&self) -> Vec<(&'static str, String)> {
        let counts = format!(
            "{} aggregates replayed, {} differ",
            self.aggregates, self.differing
        );
        let state = match &*self.state {
            "done" => format!("done: {counts}"),
            "running" => format!("running, {} %: {counts}", self.percent),
            other => other.to_owned(),
        };
        let mut fields = vec![("check", state)];
        fields.extend(
            self.states
                .iter()
                .flat_map(plan::state_lines)
                .map(|it| ("", it)),
        );
        fields.extend(self.findings.iter().map(|it| ("", it.clone())));
        fields.extend(self.views.iter().map(|it| {
            (
                "",
                format!(
                    "the view {it} has different rows with the new code, or could not be compared"
                ),
            )
        }));
        fields
    }
}

impl Module {
    fn row(&self) -> Vec<String> {
        let latest = self.versions.iter().max().unwrap_or(&self.version);
        vec![
            self.name.clone(),
            self.version.to_string(),
            latest.to_string(),
            format!("{:.0}", self.deployed_at),
            joined(&self.aggregates),
            joined(&self.views),
            joined(&self.publications),
        ]
    }

    pub(super) fn text(&self) -> String {
        let marked = |version: &u32| match *version == self.version {
            true => format!("{version} (active)"),
            false => version.to_string(),
        };
        let versions: Vec<String> = self.versions.iter().map(marked).collect();
        let deployed = match &self.deployed_by {
            Some(principal) => format!("{:.0} by {principal}", self.deployed_at),
            None => format!("{:.0}", self.deployed_at),
        };
        let mut fields = vec![
            ("name", self.name.clone()),
            ("description", self.description.clone().unwrap_or_default()),
            ("versions", joined(&versions)),
            ("deployed", deployed),
            ("sha256", self.sha256.clone()),
            ("aggregates", joined(&self.aggregates)),
            ("transactions", joined(&self.transactions)),
            ("inboxes", joined(&self.inboxes)),
            ("views", joined(&self.views)),
            ("publications", joined(&self.publications)),
        ];
        let newest = self.activations.iter().rev().take(SHOWN_ACTIVATIONS);
        fields.extend(newest.map(|it| match it.time {
            Some(time) => ("activated", format!("{} at {time:.0}", it.version)),
            None => ("activated", it.version.to_string()),
        }));
        let imports = match self.unbounded {
            true => "everything, because an earlier release has stored this version".to_owned(),
            false => self.imports.join(", "),
        };
        fields.extend([("exports", self.exports.join(", ")), ("imports", imports)]);
        fields.extend(self.check.iter().flat_map(Check::fields));
        fields.extend(self.unique.iter().flat_map(unique_fields));
        fields.extend(
            self.unique_error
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
pub(super) fn problem(problem: &Value) -> String {
    let text = |value: &Value| printable_lines(value.as_str().unwrap_or_default());
    let mut lines = vec![format!(
        "{} ({})",
        text(&problem["title"]),
        text(&problem["code"])
    )];
    let reasons = problem["reasons"].as_array().into_iter().flatten();
    lines.extend(reasons.map(|it| format!("{}: {}", text(&it["code"]), text(&it["detail"]))));
    // The problem's `detail` only summarizes its reasons, so print it only if no reasons were
    // listed.
    if lines.len() == 1 {
        lines.push(text(&problem["detail"]));
    }
    if let Ok(planned) = DeploymentPlan::deserialize(&problem["plan"]) {
        lines.extend(plan::lines(&planned));
    }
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
            problem(&refusal),
            "It does not fit (module-incompatible)\n  name-taken: seat\n  \
             replay-diverged: Error: \\u{1b}[2J"
        );
    }
}
