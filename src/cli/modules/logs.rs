//! `phalanx modules logs`: prints a module's `console` output and failed calls.

use std::io::{self, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use phalanx_answers::modules::logs::ModuleLogEntry;

use super::api::Api;
use crate::cli::ask::{Answer, Failure};
use crate::cli::{output, settings};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(super) struct Logs {
    /// Name of the module
    name: String,
    /// Keep printing new entries
    #[arg(long, short)]
    follow: bool,
}

impl Logs {
    pub(super) fn run(&self, api: &Api<'_>, json: bool) -> ExitCode {
        let (mut after, mut warned) = (None::<String>, Vec::new());
        loop {
            let mut warnings = Vec::new();
            match api.logs(&self.name, after.as_deref()) {
                Ok(Answer { value: logs, body }) => {
                    if logs.truncated {
                        settings::warn("some of the module's earlier log entries are not shown");
                    }
                    let text = match json {
                        true if after.is_none() || !logs.entries.is_empty() => {
                            format!("{}\n", String::from_utf8_lossy(&body))
                        }
                        _ => logs.entries.iter().map(line).collect(),
                    };
                    if let Err(error) = io::stdout().write_all(text.as_bytes()) {
                        return output::finish(Err(error));
                    }
                    warnings.extend(logs.missing.into_iter().map(|it| it.reason));
                    after = Some(logs.next_after);
                }
                // With `--follow`, keep polling after a connection error, because the node may be restarting.
                Err(failure @ Failure::Request(_))
                    if after.is_some() && failure.status().is_none() =>
                {
                    warnings.push(failure.to_string());
                }
                Err(failure) => return api.finish(Err(failure)),
            }
            for warning in warnings.iter().filter(|it| !warned.contains(*it)) {
                settings::warn(&output::printable(&format!(
                    "entries are missing: {warning}"
                )));
            }
            if !self.follow {
                return ExitCode::from(u8::from(!warnings.is_empty()));
            }
            warned = warnings;
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

fn line(entry: &ModuleLogEntry) -> String {
    let line = format!(
        "{:.3} node {} v{} {} {}: {}",
        entry.time, entry.node, entry.version, entry.level, entry.location, entry.text
    );
    output::printable(&line) + "\n"
}
