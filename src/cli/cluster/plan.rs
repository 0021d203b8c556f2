//! `phalanx cluster plan`: prints the boundaries that the cluster's transactions need with another shard count.
//!
//! Invariant: the plain output can be pasted into a node's settings file. Notes and warnings are TOML comments.

mod standby_file;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, ValueHint};
use phalanx_actors::layout::{self, Layout};
use phalanx_answers::backup;
use phalanx_base::util::text_file;
use phalanx_cluster::membership::advice::ClusterStatus;
use phalanx_cluster::survey::{SurveyPage, TypeSummary};
use serde::de::DeserializeOwned;
use serde_json::json;
use toml_edit::DocumentMut;

use crate::cli::ask::{Failure, Node, Report};
use crate::cli::backup::export::get_page;
use crate::cli::output;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The new number of shards
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=4096))]
    shards: u32,
    #[arg(from_global)]
    url: String,
    /// Settings file of a node of this cluster; print the whole file for a node of its standby instead
    #[arg(long, conflicts_with = "json", value_name = "FILE", value_hint = ValueHint::FilePath)]
    config: Option<PathBuf>,
    /// Print the plan as JSON
    #[arg(long)]
    json: bool,
}

impl Arguments {
    pub(super) fn run(self) -> ExitCode {
        match self.config.as_deref().map(read_settings).transpose() {
            Ok(old_file) => Node::new(&self.url, self.json).finish(self.plan(old_file)),
            Err(code) => code,
        }
    }

    fn plan(&self, old_file: Option<DocumentMut>) -> Result<Report, Failure> {
        let status: ClusterStatus = self.get("/v1/cluster")?;
        let current = Layout::with_boundaries(status.view.shards, status.boundaries);
        let (summary, deployed) = self.survey()?;
        let planned = choose(self.shards, &current, &summary);
        let warnings = warnings(&planned, &current, &summary);
        let mut text = match old_file {
            Some(file) => self.standby_file(file, &planned)?,
            None => settings(&planned, &summary),
        };
        for warning in &warnings {
            writeln!(text, "# warning: {}", output::printable(warning)).ok();
        }
        if self.shards > 1 && !deployed.is_empty() {
            text += "# A transaction that has not run yet may need another boundary.\n";
            let names =
                output::printable(&Vec::from_iter(deployed.iter().map(String::as_str)).join(", "));
            writeln!(text, "# Check these deployed transactions: {names}").ok();
        }
        let boundaries = planned.boundaries();
        let shares = boundaries
            .iter()
            .map(|(name, types)| (name, summary.share(types)));
        let shares: BTreeMap<_, _> = shares.collect();
        let plan = json!({
            "shards": self.shards, "boundaries": boundaries, "shares": shares, "warnings": warnings,
            "events": summary.events, "transactions": summary.transactions, "deployed": deployed,
        });
        Ok(Report::new(text, format!("{plan:#}")))
    }

    fn standby_file(&self, old: DocumentMut, planned: &Layout) -> Result<String, Failure> {
        let backup: backup::Status = self.get("/v1/backup")?;
        let Some(url) = &backup.url else {
            let why = "this cluster writes no backup for a standby to follow; set backup.url on all members first";
            return Err(Failure::Incomplete {
                why: why.to_owned(),
                body: None,
            });
        };
        let timeline = backup.timeline;
        Ok(standby_file::derive(
            old,
            planned,
            &standby_file::Source { url, timeline },
        ))
    }

    /// Returns a summary of the cluster's events and transactions, and the deployed transactions' names.
    fn survey(&self) -> Result<(TypeSummary, BTreeSet<String>), Failure> {
        let mut deployed = BTreeSet::new();
        let (mut summary, mut next) = (TypeSummary::default(), Some(String::new()));
        while let Some(cursor) = next {
            let page: SurveyPage = self.get(&format!("/v1/cluster/survey?cursor={cursor}"))?;
            summary.merge(page.summary);
            deployed.extend(page.deployed);
            next = page.next_cursor;
            if io::stderr().is_terminal() {
                let end = if next.is_some() { '\r' } else { '\n' };
                write!(io::stderr(), "{} events read{end}", summary.events).ok();
            }
        }
        Ok((summary, deployed))
    }

    fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        let page = get_page(&self.url, path)?;
        Ok(Node::new(&self.url, self.json).parse(page.body)?.value)
    }
}

fn read_settings(file: &Path) -> Result<DocumentMut, ExitCode> {
    let unusable = |cause: &str| output::unusable(&format_args!("{}: {cause}", file.display()));
    let text = text_file::read(file).map_err(|error| unusable(&error.to_string()))?;
    // The error's own text would quote the line, which may hold a password.
    let settings: DocumentMut =
        (text.parse()).map_err(|error: toml_edit::TomlError| unusable(error.message()))?;
    for section in ["cluster", "backup"] {
        if settings.get(section).is_some_and(|it| !it.is_table_like()) {
            return Err(unusable(&format!("`{section}` must be a section")));
        }
    }
    Ok(settings)
}

fn choose(shards: u32, current: &Layout, summary: &TypeSummary) -> Layout {
    if shards == 1 {
        return Layout::new(1);
    }
    let (needed, present) = (summary.boundaries(), current.boundaries());
    // If the same sets of types are needed as now, keep the current boundary names. A boundary's name determines its
    // shard, so a standby must use the same names as its source.
    if needed.values().collect::<BTreeSet<_>>() == present.values().collect::<BTreeSet<_>>() {
        return Layout::with_boundaries(shards, present.clone());
    }
    Layout::with_boundaries(shards, needed)
}

fn warnings(planned: &Layout, current: &Layout, summary: &TypeSummary) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, types) in planned.boundaries() {
        if summary.share(types) > 0.5 {
            warnings.push(format!(
                "the boundary `{name}` keeps most of the load in one shard, so adding shards will not help much"
            ));
        }
    }
    for name in &summary.unresolved {
        warnings.push(format!(
            "the plan omits a pending `{name}` transaction, because the deployed code cannot determine which \
             aggregates it involves; see `phalanx effects list`"
        ));
    }
    if !planned.refines(current) {
        warnings.push(format!(
            "this layout requires `phalanx restore --shards {}`. Switching to a standby is possible only if \
             the shard count is a multiple of {} and the boundaries stay the same (currently {})",
            planned.shards(),
            current.shards(),
            layout::describe(current.boundaries())
        ));
    }
    warnings
}

fn settings(planned: &Layout, summary: &TypeSummary) -> String {
    let mut text = format!("[cluster]\nshards = {}\n\n", planned.shards());
    text += match planned.has_boundaries() {
        true => "[cluster.boundaries]\n",
        false => "# No stored or pending transaction needs a boundary.\n",
    };
    for (name, types) in planned.boundaries() {
        let percent = 100.0 * summary.share(types);
        let types: Vec<&String> = types.iter().collect();
        let name = output::printable(name);
        writeln!(
            text,
            "{name} = {types:?}  # {percent:.0} % of recent events"
        )
        .ok();
    }
    text
}
