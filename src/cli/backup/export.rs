//! `phalanx export`: prints events as CloudEvents, one to a line, from a running cluster, a backup or a
//! data directory.

mod salvage;

use std::io::{self, IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use bytes::BytesMut;
use clap::Args;
use http::Method;
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::erasure;
use phalanx_actors::replay::history::EventForm;
use phalanx_actors::replay::ports::JournalError;
use phalanx_actors::runtime::shapes::Shapes;
use phalanx_backup::{BackupError, Cut, LeftOut, Store};
use phalanx_base::settings::PublicUrl;
use phalanx_base::util::{Backoff, privacy};
use phalanx_http::{ExportError, Exporter, Omitted, OmittedCounter};
use phalanx_journal::{Journal, LogPayload, OpenError};
use phalanx_modules::LoadError;
use phalanx_modules::offline::Stored;

use super::code;
use super::offline::{self, Stopped, TargetArguments};
use crate::cli::ask::{Failure, Node, encoded};
use crate::cli::client::{NodeUrl, Page};
use crate::cli::progress::{ProgressLine, WithoutTerminal};
use crate::cli::{output, settings};
use crate::node::NodeBuilder;
use crate::node::shapes::{self, ShapeFailure};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Attempts per page on retryable errors.
const MAX_ATTEMPTS: u32 = 10;
/// Bytes that are read or printed at once.
const CHUNK_BYTES: usize = 256 << 10;

#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 complete, 1 failed and the output is incomplete, 2 wrong arguments, 3 events were left out to keep the export consistent (--from) or because of damage (--allow-loss)."
)]
pub(crate) struct Arguments {
    #[command(flatten)]
    node: NodeUrl,
    /// Read a backup instead of a node: file:///directory, s3://bucket/prefix or an Azure container's URL
    #[arg(long, value_name = "URL", conflicts_with_all = ["url", "data_dir"])]
    from: Option<String>,
    /// Settings file, for the module limits of --from or --data-dir, and for S3 or Azure credentials
    // This option also works with --data-dir: clap waives `requires = "from"` there, because --data-dir conflicts with
    // --from.
    #[arg(long, short, value_name = "FILE", requires = "from")]
    config: Option<PathBuf>,
    #[command(flatten)]
    target: TargetArguments,
    /// Read the data directory of a stopped node
    #[arg(long, value_name = "DIR", conflicts_with = "url")]
    data_dir: Option<PathBuf>,
    /// With --data-dir: export every readable event despite damage, and list the aggregates with missing events
    #[arg(long, requires = "data_dir", conflicts_with_all = ["url", "from"])]
    allow_loss: bool,
    /// Export only this aggregate type; repeatable
    #[arg(long = "type", value_name = "TYPE")]
    types: Vec<String>,
    /// Export the events as they were written, without upcasting; `import` refuses such a file
    #[arg(long)]
    stored: bool,
}

#[derive(Debug, thiserror::Error)]
enum Failed {
    #[error(transparent)]
    Request(#[from] Failure),
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error(transparent)]
    Export(#[from] ExportError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error(transparent)]
    Shapes(#[from] ShapeFailure),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error(transparent)]
    Modules(#[from] LoadError),
    #[error(
        "this directory has no replica of shard {0}; export from the running cluster or a backup"
    )]
    NoReplica(u32),
    #[error("the link to the next page cannot be read")]
    Link,
    #[error("standard output cannot be written: {0}")]
    Output(#[from] io::Error),
}

impl Failed {
    fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Open(OpenError::Damaged { .. })
                | Self::Journal(_)
                | Self::Shapes(ShapeFailure::Journal(_))
        )
    }
}

/// What a finished export lacks.
#[derive(Default)]
struct Missing {
    /// Counts of unexported timers, claims and the like. `None` if the caller may read only some ids.
    omitted: Option<Omitted>,
    left_out: Vec<LeftOut>,
    /// One line for each loss caused by damage.
    losses: Vec<String>,
}

impl Missing {
    fn report(&self) -> ExitCode {
        const DROPPED: &str = "an export holds only events, so an import of it will lack";
        const ADVICE: &str = "use a backup to keep this data";
        const REUSABLE: &str = "so the erased ids can be used again";
        match self.omitted {
            Some(it) if (it.claims, it.timers, it.commands) == (0, 0, 0) => {}
            Some(Omitted {
                claims,
                timers,
                commands,
                ..
            }) => settings::warn(&format!(
                "{DROPPED} {timers} timers and scheduled commands, {claims} claims of unique values and \
                 {commands} pending or rejected commands of effects; {ADVICE}"
            )),
            None => settings::warn(&format!(
                "{DROPPED} any timers, claims and pending effects (they are counted only for a caller who may \
                 read all ids); {ADVICE}"
            )),
        }
        let omitted = self.omitted.unwrap_or_default();
        if omitted.erasures > 0 {
            let count = omitted.erasures;
            settings::warn(&format!("{DROPPED} {count} erasures, {REUSABLE}; {ADVICE}"));
        }
        if omitted.inbox_keys > 0 {
            let count = omitted.inbox_keys;
            settings::warn(&format!(
                "{DROPPED} the idempotency keys of {count} commands from inboxes, so redelivered webhooks apply again; {ADVICE}"
            ));
        }
        if self.losses.is_empty() {
            return offline::report_left_out(&self.left_out);
        }
        let losses =
            Vec::from_iter(self.losses.iter().map(|it| output::printable(it))).join("\n  ");
        output::message(&format_args!("the export is NOT COMPLETE:\n  {losses}"));
        ExitCode::from(offline::EXIT_INCOMPLETE)
    }
}

impl Arguments {
    pub(crate) fn run(self, node: NodeBuilder) -> ExitCode {
        if self.from.is_none() && self.target.is_given() {
            return output::unusable(&"--to, --point and --timeline need --from");
        }
        let mut out = Output::new();
        let wanted = self.types.join(",");
        let done = if self.from.is_some() || self.data_dir.is_some() {
            match self.read_offline(node, &wanted, &mut out) {
                Ok(done) => done,
                Err(code) => return code,
            }
        } else {
            from_node(&self.node.url, &wanted, self.stored, &mut out).map_err(Stopped::Failed)
        };
        out.finish();
        match done {
            Ok(missing) => missing.report(),
            Err(Stopped::Failed(Failed::Output(error)))
                if error.kind() == io::ErrorKind::BrokenPipe =>
            {
                ExitCode::SUCCESS
            }
            Err(Stopped::Failed(Failed::Request(error))) => {
                Node::new(&self.node.url, false).fail(&error)
            }
            Err(Stopped::Failed(error)) if error.is_damage() && !self.allow_loss => output::failed(
                &format_args!("{error}\n--allow-loss exports what can still be read"),
            ),
            Err(error) => output::failed(&error),
        }
    }

    fn read_offline(
        &self,
        node: NodeBuilder,
        wanted: &str,
        out: &mut Output,
    ) -> Result<Result<Missing, Stopped<Failed>>, ExitCode> {
        let stored = match &self.data_dir {
            Some(data_dir) => code::stored_in(data_dir),
            None => match offline::run(modules_in(&self.open_store()?, &self.target)) {
                Ok(stored) => stored,
                Err(stopped) => return Ok(Err(stopped)),
            },
        };
        let limits = match self.from {
            Some(_) => offline::load_settings(self.config.as_deref())?.modules,
            None => code::limits_in(self.config.as_deref())?,
        };
        let (types, _) = code::load(node, &limits, stored, &[])?;
        let (url, shapes) = (PublicUrl::default(), types.get().shapes());
        let form = match self.stored {
            true => EventForm::Stored,
            false => EventForm::Upcast,
        };
        let exporter = Exporter::new(types.get(), wanted, url.as_str(), form);
        let exporter = exporter.map_err(|error| output::unusable(&error))?;
        if let Some(data_dir) = &self.data_dir {
            let export = match self.allow_loss {
                true => salvage::export,
                false => from_directory,
            };
            return Ok(export(data_dir, shapes, &exporter, out).map_err(Stopped::Failed));
        }
        let store = self.open_store()?;
        Ok(offline::run(from_backup(
            &store,
            &self.target,
            shapes,
            &exporter,
            out,
        )))
    }

    /// Opens the backup store. Call this anew for each `offline::run`: a store's client is tied to one Tokio runtime.
    fn open_store(&self) -> Result<Store, ExitCode> {
        let settings = offline::load_settings(self.config.as_deref())?;
        offline::open_store(&settings, self.from.as_deref())
    }
}

/// Loads the modules that were active at the target, so that a later deployment does not change its export.
async fn modules_in(store: &Store, target: &TargetArguments) -> Result<Option<Stored>, Failed> {
    let cut = Cut::open(store, &target.target(), target.timeline).await?;
    Ok(Stored::of_records(&cut.code(store).await?)?)
}

fn from_node(
    url: &str,
    wanted: &str,
    is_stored: bool,
    out: &mut Output,
) -> Result<Missing, Failed> {
    let mut omitted = Some(Omitted::default());
    let wanted = encoded(wanted);
    let stored = if is_stored { "&stored=true" } else { "" };
    let mut query = format!("aggregate_type={wanted}{stored}");
    loop {
        let page = get_page(url, &format!("/v1/export?{query}"))?;
        out.write(&page.body)?;
        let header = page.headers.get(Omitted::HEADER);
        let of_page = header.and_then(|value| Omitted::parse(value.to_str().ok()?));
        omitted = omitted.zip(of_page).map(|(sum, of_page)| sum + of_page);
        let Some(link) = page.link else {
            return Ok(Missing {
                omitted,
                ..Missing::default()
            });
        };
        let next = link
            .split_once('?')
            .and_then(|(_, rest)| rest.split_once('>'));
        next.ok_or(Failed::Link)?.0.clone_into(&mut query);
    }
}

/// Fetches one page from a node. Retryable errors are retried for long enough to outlast a leader election.
pub(crate) fn get_page(url: &str, path: &str) -> Result<Page, Failure> {
    let node = Node {
        timeout: REQUEST_TIMEOUT,
        ..Node::new(url, false)
    };
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
    loop {
        let page = node.send(Method::GET, path, None);
        let problem = page.as_ref().err().and_then(Failure::problem);
        let is_retryable = problem.is_some_and(|it| it.retryable);
        if !is_retryable || backoff.failures() + 1 >= MAX_ATTEMPTS {
            return page;
        }
        std::thread::sleep(backoff.next());
    }
}

async fn from_backup(
    store: &Store,
    target: &TargetArguments,
    shapes: &Shapes,
    exporter: &Exporter<'_>,
    out: &mut Output,
) -> Result<Missing, Failed> {
    let mut cut = Cut::open(store, &target.target(), target.timeline).await?;
    let erasures = cut.erasures(store).await?;
    let stream = shapes::stream();
    let recorded = cut
        .records_in_shard_of(store, &stream, |it| it.stream == stream)
        .await?;
    let catalog = recorded.last().map(shapes::catalog_of).transpose();
    let catalog = catalog.map_err(ShapeFailure::from)?.unwrap_or_default();
    let _installed = shapes::install(shapes, &catalog)?;
    let (mut lines, mut omitted) = (BytesMut::new(), OmittedCounter::default());
    while let Some((shard, records)) = cut.next(&mut |_| {}).await? {
        for record in &records {
            omitted.observe(record)?;
            if erasure::is_erased(record) || erasures.contains(&record.stream) {
                omitted.observe_erased(record);
            } else {
                exporter.put(&mut lines, shard, record)?;
            }
        }
        if lines.len() >= CHUNK_BYTES {
            out.write(&lines.split())?;
            // Yield, so that a signal can interrupt the export.
            tokio::task::yield_now().await;
        }
    }
    out.write(&lines)?;
    Ok(Missing {
        omitted: Some(omitted.total()),
        left_out: cut.left_out(),
        ..Missing::default()
    })
}

fn from_directory(
    data_dir: &Path,
    shapes: &Shapes,
    exporter: &Exporter<'_>,
    out: &mut Output,
) -> Result<Missing, Failed> {
    let (journal, identity) = Journal::open_read_only(data_dir)?;
    let catalog = shapes::in_directory(data_dir, &journal, identity.shards)?;
    let _installed = shapes::install(shapes, &catalog)?;
    let (mut lines, mut omitted) = (BytesMut::new(), OmittedCounter::default());
    for shard in 0..identity.shards {
        let bounds = journal.log_bounds(shard)?.ok_or(Failed::NoReplica(shard))?;
        let mut unread = bounds.first_index..bounds.last_index + 1;
        loop {
            let entries = journal.read_log(shard, unread.clone(), CHUNK_BYTES)?;
            let Some(last) = entries.last() else {
                break;
            };
            unread.start = last.index + 1;
            for entry in &entries {
                if let LogPayload::Records(records) = &entry.payload {
                    for record in records.iter() {
                        omitted.observe(record)?;
                        if erasure::is_erased(record) || journal.is_hidden(shard, &record.stream) {
                            omitted.observe_erased(record);
                        } else {
                            exporter.put(&mut lines, shard, record)?;
                        }
                    }
                }
            }
            out.write(&lines.split())?;
        }
    }
    Ok(Missing {
        omitted: Some(omitted.total()),
        ..Missing::default()
    })
}

/// Writes events to standard output, and shows a running count on the terminal.
struct Output {
    /// The progress display. `None` if standard output is a terminal, since the events are printed there.
    progress: Option<ProgressLine>,
    events: usize,
}

impl Output {
    fn new() -> Self {
        privacy::close_redirected_output();
        let is_redirected = !io::stdout().is_terminal();
        Self {
            progress: is_redirected.then(|| ProgressLine::new(WithoutTerminal::Nothing)),
            events: 0,
        }
    }

    fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        let mut out = io::stdout().lock();
        out.write_all(lines).and_then(|()| out.flush())?;
        if let Some(progress) = self.progress.as_mut().filter(|line| line.is_terminal()) {
            self.events += lines.iter().filter(|byte| **byte == b'\n').count();
            progress.show(&format!("{} events", self.events));
        }
        Ok(())
    }

    fn finish(self) {
        if let Some(progress) = self.progress {
            progress.finish();
        }
    }
}
