//! `phalanx import`: fills a node's empty data directory from CloudEvents.

use std::collections::BTreeSet;
use std::fmt::{Display, Write as _};
use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use phalanx_actors::layout::Layout;
use phalanx_backup::{Imported, Progress};
use phalanx_base::settings::Settings;
use tokio::runtime::Builder;

use super::{code, offline};
use crate::cli::output;
use crate::node::NodeBuilder;

#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 imported, 1 failed and nothing was left behind, 2 wrong arguments or settings."
)]
pub(crate) struct Arguments {
    /// CloudEvents in JSON, one after the other or in arrays; `-` reads standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Settings file of the new node, for its id, cluster name and shard count
    #[arg(long, short, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Empty directory to import into; defaults to node.data_dir
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// A module that defines the events' types; it is deployed in the new cluster; repeatable
    #[arg(long = "module", value_name = "[NAME=]FILE")]
    modules: Vec<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

impl Arguments {
    pub(crate) fn run(self, node: NodeBuilder) -> ExitCode {
        self.import(node).unwrap_or_else(|code| code)
    }

    fn import(self, node: NodeBuilder) -> Result<ExitCode, ExitCode> {
        let mut settings = offline::load_settings(self.config.as_deref())?;
        let layout = Layout::with_boundaries(
            settings.cluster.shards.max(1),
            settings.cluster.boundaries.clone(),
        );
        if let Some(data_dir) = self.data_dir {
            settings.node.data_dir = data_dir;
        }
        let unreadable = |error: &dyn Display| {
            let name = self.file.display();
            output::unusable(&format_args!("failed to read {name}: {error}"))
        };
        let mut file = open(&self.file).map_err(|error| unreadable(&error))?;
        let mut old_types = BTreeSet::new();
        if !self.modules.is_empty() {
            (file, old_types) = look_ahead(file, &settings).map_err(|error| unreadable(&error))?;
        }
        let files = Vec::from_iter(self.modules.iter().map(|it| code::named(it)));
        let (types, modules) = code::load_named(node, &settings.modules, None, &files, &old_types)?;
        // The length is 0 for a pipe, so progress is then shown without a percentage.
        let length = file.metadata().map_or(0, |metadata| metadata.len());
        let input = tokio::fs::File::from_std(file);
        let mut line = offline::progress_line();
        let mut show = |bytes: u64, events: u64| match (100 * bytes).checked_div(length) {
            Some(percent) => {
                let percent = usize::try_from(percent.min(100)).unwrap_or(100);
                offline::show(&mut line, Progress { percent, events });
            }
            None => line.show(&format!("{events} events")),
        };
        let imported = offline::run(phalanx_backup::import(
            input,
            &settings,
            &layout,
            types.get(),
            modules.streams(),
            &mut show,
        ));
        line.erase();
        let imported = imported.map_err(|error| {
            let reason = output::printable(&error.to_string());
            let hint = match &error {
                offline::Stopped::Failed(it) if it.is_unknown_type() => {
                    "; if a module defines it, pass that with --module FILE"
                }
                _ => "",
            };
            output::failed(&format_args!("nothing was imported: {reason}{hint}"))
        })?;
        let data_dir = &settings.node.data_dir;
        Ok(offline::print(&imported, self.json, |imported| {
            describe(imported, data_dir)
        }))
    }
}

/// Reads the input for the types that were exported under the first runtime, and returns it unread. A pipe is copied to
/// a temporary file.
fn look_ahead(mut file: File, settings: &Settings) -> io::Result<(File, BTreeSet<String>)> {
    if !file.metadata()?.is_file() {
        let mut copy = tempfile::tempfile()?;
        io::copy(&mut file, &mut copy)?;
        copy.rewind()?;
        file = copy;
    }
    let start = file.stream_position()?;
    let input = tokio::fs::File::from_std(file.try_clone()?);
    let scan = phalanx_backup::types_of_first_runtime(input, settings);
    let types = Builder::new_current_thread().build()?.block_on(scan)?;
    file.seek(SeekFrom::Start(start))?;
    Ok((file, types))
}

fn open(file: &Path) -> io::Result<File> {
    if file == Path::new("-") {
        let input = io::stdin();
        return Ok(std::os::fd::AsFd::as_fd(&input)
            .try_clone_to_owned()?
            .into());
    }
    File::open(file)
}

pub(in crate::cli) fn describe(imported: &Imported, data_dir: &Path) -> String {
    let Imported {
        events,
        aggregates,
        renumbered,
        retimed,
        nudged,
        unsorted,
        undated,
        overtaken,
        duplicates,
        nonconforming,
        timeline,
    } = imported;
    let data_dir = data_dir.display();
    let mut text = format!(
        "imported {events} events of {aggregates} aggregates into {data_dir}, on timeline {timeline}\n"
    );
    if *duplicates > 0 {
        let why = "each has the same `source` and `id` as an earlier event";
        writeln!(text, "{duplicates} events were skipped: {why}").ok();
    }
    if *nonconforming > 0 {
        let what = "violate their current schema, and were kept as they were exported";
        writeln!(text, "{nonconforming} events {what}").ok();
    }
    if *renumbered > 0 {
        let why = "their aggregates' sequence numbers were not consecutive from 1";
        writeln!(
            text,
            "{renumbered} events have a new sequence number: {why}"
        )
        .ok();
    }
    if *retimed > 0 {
        let what = "were older than their predecessor, so the predecessor's time was used instead";
        writeln!(text, "{retimed} events {what}").ok();
    }
    if *nudged > 0 {
        let why = "to keep the order of events with equal times";
        writeln!(
            text,
            "{nudged} events were moved a few microseconds later, {why}"
        )
        .ok();
    }
    if *undated > 0 {
        let what = "have no `time`; the import time was used";
        writeln!(text, "{undated} events {what}").ok();
    }
    // Report either `overtaken` or `unsorted`, but not both. Events without a time inflate `unsorted`, and
    // sorting the file would not fix them.
    if *overtaken > 0 {
        let what = "precede dated events in the file, but now have a later time. Views whose rows are shared by \
            several aggregates may process the dated events first; if that matters, give each undated event a `time` \
            no later than the next event's, and import the file again";
        writeln!(text, "{overtaken} of them {what}").ok();
    } else if *unsorted > 0 {
        let what = "follow newer ones in the file, so views whose rows are shared by several aggregates process them \
                    out of time order; if that matters, sort the file by `time` and import it again";
        writeln!(text, "{unsorted} events {what}").ok();
    }
    text
}
