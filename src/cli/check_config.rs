//! `phalanx check-config FILE`: prints the effective settings and their origins.
//!
//! It makes the checks of `serve`, and reads the data directory's identity without locking or changing it. It neither
//! listens nor connects.
//!
//! Invariant: the plain output is valid TOML that yields the same settings, so it can be saved, compared and
//! used as a configuration file. The exception is `[app]`: its keys are printed as comments, without their values.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use phalanx_auth::Authenticator;
use phalanx_base::settings::{LoadedSettings, LoopbackMember, Origin, sample_file};
use phalanx_base::telemetry::variables::OtelVariables;
use phalanx_inbox::Inboxes;
use phalanx_net::tls::{Tls, TlsFiles};
use phalanx_projection::StoreAddress;
use serde_json::{Value, json};

use super::output;
use super::settings::{self, problem};
use crate::node::builder::inheritance;
use crate::node::{NodeBuilder, NodeError};

/// The maximum column for the comments that show where each setting came from. Without it, one long value would widen
/// every line.
const MAX_ALIGNED: usize = 60;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Settings file in TOML; without it, only the defaults and the environment apply
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// The same as FILE
    #[arg(long, short, value_name = "FILE", conflicts_with = "file")]
    config: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    /// Print only warnings and errors
    #[arg(long, short, conflicts_with = "json")]
    quiet: bool,
    /// Print the text of config/node.toml, for `make reference`
    #[arg(long, hide = true)]
    sample: bool,
}

impl Arguments {
    pub(super) fn run(self, node: NodeBuilder) -> ExitCode {
        if self.sample {
            return output::result(sample_file().as_bytes());
        }
        let file = self.file.as_deref().or(self.config.as_deref());
        match load(file, node) {
            Ok(_) if self.quiet => ExitCode::SUCCESS,
            Ok(loaded) if self.json => {
                output::result(format!("{:#}\n", as_json(file, &loaded)).as_bytes())
            }
            Ok(loaded) => {
                if let Some(note) = loaded.memory_note() {
                    writeln!(io::stderr().lock(), "phalanx: {note}").ok();
                }
                output::result(as_lines(&loaded).as_bytes())
            }
            Err(error) => output::unusable(&error),
        }
    }
}

/// Warnings about settings that are valid but suspicious.
pub(super) fn warnings(loaded: &LoadedSettings) -> Vec<String> {
    let mut warnings = loaded.warnings().to_vec();
    for (key, url) in loaded.settings.store_urls() {
        warnings.extend(
            StoreAddress::warnings(url)
                .iter()
                .map(|it| format!("{key}: {it}")),
        );
    }
    warnings.extend(OtelVariables::read(&loaded.settings.tracing).warnings);
    warnings
}

/// Makes the checks of `serve`, and also checks that peers would accept the settings.
fn load(file: Option<&Path>, node: NodeBuilder) -> Result<LoadedSettings, NodeError> {
    let loaded = settings::load_for_serving(file)?;
    let settings = &loaded.settings;
    for warning in warnings(&loaded) {
        settings::warn(&warning);
    }
    let node = node.checked(settings, settings.modules.samples != Some(false))?;
    if let Ok(Some(authenticator)) = Authenticator::load(&settings.auth) {
        let warnings = authenticator.warnings(&node.catalog());
        for warning in &warnings {
            settings::warn(warning);
        }
        if !warnings.is_empty() {
            let note = "check-config cannot see the types and views that deployed modules define; run `phalanx doctor` to \
             check the policy against them";
            writeln!(io::stderr().lock(), "phalanx: {note}").ok();
        }
    }
    let of_inboxes = Inboxes::new(node.types.inboxes(), &settings.inboxes).err();
    let mut refused = Vec::from_iter(of_inboxes.map(|it| problem(it.key(), &it)));
    let of_tls = TlsFiles::of(&settings.transport.tls)
        .and_then(|files| Tls::check(settings.node.id, &settings.cluster.name, &files).err());
    refused.extend(of_tls.map(|it| problem(it.key(), &it)));
    match LoopbackMember::find(&settings.cluster) {
        Some(found) if found.is_certain => refused.push(problem(found.key, &found.message)),
        Some(found) => settings::warn(&found.message),
        None => {}
    }
    let conflicts = inheritance::conflicts(settings).into_iter();
    refused.extend(conflicts.map(|(key, message)| problem(key, &message)));
    loaded.refuse_for(refused)?;
    Ok(loaded)
}

fn as_lines(loaded: &LoadedSettings) -> String {
    let entries = loaded.entries();
    let settings: Vec<(String, &Origin)> = entries
        .iter()
        .map(|entry| (format!("{} = {}", entry.key, entry.toml()), &entry.origin))
        .collect();
    let width = settings
        .iter()
        .map(|(text, _)| text.chars().count())
        .max()
        .unwrap_or(0)
        .min(MAX_ALIGNED);
    let hidden = loaded.app_origins().iter().map(|(key, origin)| {
        let text = format!("# {} is set", key.escape_debug());
        (text, origin)
    });
    settings
        .into_iter()
        .chain(hidden)
        .map(|(text, origin)| format!("{text:width$}  # {origin}\n"))
        .collect()
}

fn as_json(file: Option<&Path>, loaded: &LoadedSettings) -> Value {
    let keys: Vec<Value> = loaded
        .entries()
        .into_iter()
        .map(|entry| {
            let origin = origin_as_json(&entry.origin);
            json!({ "key": entry.key, "value": entry.value, "origin": origin })
        })
        .collect();
    let mut report = json!({ "file": file.map(|path| path.display().to_string()), "keys": keys });
    if !loaded.app_origins().is_empty() {
        let hidden = loaded.app_origins().iter();
        report["app"] = hidden
            .map(|(key, origin)| json!({ "key": key, "origin": origin_as_json(origin) }))
            .collect();
    }
    report
}

fn origin_as_json(origin: &Origin) -> Value {
    match origin {
        Origin::Default => json!({ "kind": "default" }),
        Origin::File { path, line } => {
            json!({ "kind": "file", "path": path.display().to_string(), "line": line })
        }
        Origin::Environment { variable } => json!({ "kind": "environment", "variable": variable }),
        Origin::Program => json!({ "kind": "program" }),
    }
}
