//! `phalanx serve`: loads the settings, sets up logging and runs the node.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use phalanx_base::settings::LoopbackMember;
use phalanx_base::telemetry;
use phalanx_base::util::{cgroup, failpoints};

use super::{build_info, output, settings};
use crate::node::SettingsFile;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Settings file in TOML; without it, only the defaults and the environment apply
    #[arg(long, short, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The data directory was restored from a volume snapshot: do not vote before catching up
    #[arg(long)]
    restored: bool,
    /// Drop the journal's index and rebuild it from the log
    #[arg(long)]
    rebuild_index: bool,
}

impl Arguments {
    pub(super) fn run(self, serve: impl FnOnce(SettingsFile) -> ExitCode) -> ExitCode {
        let _armed = match failpoints::arm() {
            Ok(armed) => armed,
            Err(error) => return output::unusable(&error),
        };
        let loaded = match settings::load_for_serving(self.config.as_deref()) {
            Ok(loaded) => loaded,
            Err(error) => return output::unusable(&error),
        };
        if let Err(error) = telemetry::init(&loaded.settings.log) {
            return output::failed(&error);
        }
        let loopback = LoopbackMember::find(&loaded.settings.cluster).map(|found| found.message);
        for warning in loaded.warnings().iter().chain(&loopback) {
            // If the log level hides warnings, print them to standard error instead. They must be seen, because
            // they can mean that the node will start without its data.
            if tracing::enabled!(tracing::Level::WARN) {
                tracing::warn!("{warning}");
            } else {
                settings::warn(warning);
            }
        }
        if let Some(slowness) = build_info::slowness() {
            tracing::warn!("{slowness}");
        }
        if let Some(note) = loaded.memory_note() {
            tracing::info!("{note}");
        }
        if let Err(error) = cgroup::avoid_huge_pages() {
            tracing::warn!(%error, "failed to turn off transparent huge pages under the memory limit");
        }
        let data_dir = &loaded.settings.node.data_dir;
        if let Err(error) = self.mark(data_dir) {
            let data_dir = data_dir.display();
            return output::failed(&format_args!("failed to prepare {data_dir}: {error}"));
        }
        serve(SettingsFile {
            path: self.config,
            loaded,
        })
    }

    /// Records `--restored` and `--rebuild-index` in the data directory, so that they still apply
    /// after a crash.
    fn mark(&self, data_dir: &Path) -> io::Result<()> {
        if (self.restored || self.rebuild_index) && !phalanx_journal::is_data_dir(data_dir) {
            let reason =
                "--restored and --rebuild-index require an existing data directory of a node";
            return Err(io::Error::new(io::ErrorKind::NotFound, reason));
        }
        if self.restored || self.rebuild_index {
            phalanx_journal::check_unused(data_dir)?;
        }
        if self.restored {
            phalanx_journal::mark_as_copy(data_dir)?;
        }
        if self.rebuild_index {
            phalanx_journal::request_index_rebuild(data_dir)?;
        }
        Ok(())
    }
}
