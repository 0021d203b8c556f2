//! Initializes process-wide logging once: text or JSON, and the filter.
//!
//! Logs go only to standard error; files and rotation are left to the process supervisor.

mod printable;

use std::io::{self, IsTerminal};
use std::sync::OnceLock;

use thiserror::Error;
use tracing::level_filters::LevelFilter;
use tracing::{Level, Metadata, Subscriber};
use tracing_subscriber::filter::{EnvFilter, FilterExt, FilterFn, ParseError, filter_fn};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};
use tracing_subscriber::{Layer, Registry, fmt, reload};

use super::panics;
use crate::settings::{LogFormat, LogSettings};

/// Libraries that log request lines, headers or bodies at verbose levels.
const SEES_REQUESTS: [&str; 10] = [
    "async_nats",
    "rskafka",
    "axum",
    "axum_core",
    "h2",
    "hyper",
    "hyper_util",
    "tower",
    "serde_json",
    "httparse",
];

type FilterHandle = reload::Handle<EnvFilter, Registry>;

/// The filter of the log that [`init`] started.
static FILTER: OnceLock<FilterHandle> = OnceLock::new();

/// Why the log could not be set up.
#[derive(Debug, Error)]
pub enum LoggingError {
    /// The level has invalid directive syntax.
    #[error("`log.level` = {level:?} is not a level or a list of directives: {source}")]
    Level {
        /// The level as it was set.
        level: String,
        /// The parse error.
        source: ParseError,
    },
    /// Logging is already initialized.
    #[error("logging is already initialized in this process: {0}")]
    SetUpBefore(#[from] TryInitError),
}

/// Starts logging to standard error: by default as text on a terminal, and as JSON otherwise. Also logs panics, except
/// in cargo tests.
///
/// # Errors
/// The level is malformed (validated settings never are), or the process has a log already.
pub fn init(settings: &LogSettings) -> Result<(), LoggingError> {
    let terminal = io::stderr().is_terminal();
    let plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let style = Style {
        json: match settings.format {
            LogFormat::Auto => !terminal,
            LogFormat::Human => false,
            LogFormat::Json => true,
        },
        colours: terminal && !plain,
    };
    let (subscriber, filter) = subscriber(&settings.level, style, io::stderr)?;
    subscriber.try_init()?;
    FILTER.get_or_init(|| filter);
    panics::log();
    Ok(())
}

/// Changes the level of the log that [`init`] started.
pub fn set_level(level: &str) -> Result<(), LoggingError> {
    let filter = filter(level)?;
    if let Some(handle) = FILTER.get() {
        // Reloading fails only without a subscriber, and the global one is never dropped.
        handle.reload(filter).ok();
    }
    Ok(())
}

/// Default log levels for noisy libraries.
///
/// openraft logs every election step at `info`, and every message to an unreachable node at `warn`; Phalanx
/// logs the important cases itself.
///
/// At `info`, ractor keeps a span for each aggregate in memory and enters it for every message, although the
/// span adds only the actor's id.
///
/// The Kafka and NATS clients log every retry, although the outbox already reports their failures.
const QUIET: &str = "openraft=error,ractor=warn,rskafka=off,async_nats=off";
/// The fallback when `log.level` has only module directives, so fatal errors still appear.
const BASE_LEVEL: &str = "error";

#[derive(Debug, Clone, Copy)]
struct Style {
    json: bool,
    colours: bool,
}

fn filter(level: &str) -> Result<EnvFilter, LoggingError> {
    // The last directive for a target wins, so the configured level goes last.
    let directives = format!("{BASE_LEVEL},{QUIET},{level}");
    EnvFilter::try_new(directives).map_err(|source| LoggingError::Level {
        level: level.to_owned(),
        source,
    })
}

fn subscriber<W>(
    level: &str,
    style: Style,
    writer: W,
) -> Result<(impl Subscriber + Send + Sync, FilterHandle), LoggingError>
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let (filter, handle) = reload::Layer::new(filter(level)?);
    // Turn off `log_internal_errors`: it reports a failed write with `eprintln!`, which panics when standard
    // error is closed.
    let lines = fmt::layer()
        .with_writer(writer)
        .with_ansi(style.colours)
        .log_internal_errors(false);
    let lines: Box<dyn Layer<Registry> + Send + Sync> = if style.json {
        lines
            .json()
            .flatten_event(true)
            .with_current_span(true)
            .with_span_list(false)
            .boxed()
    } else {
        lines.fmt_fields(printable::fields()).boxed()
    };
    let lines = lines.with_filter(filter.and(cap()));
    Ok((Registry::default().with(lines), handle))
}

/// Drops `debug` and `trace` output from libraries that would log the contents of requests.
fn cap() -> FilterFn<impl Fn(&Metadata<'_>) -> bool> {
    filter_fn(|metadata| *metadata.level() <= Level::INFO || !sees_requests(metadata.target()))
        .with_max_level_hint(LevelFilter::TRACE)
}

fn sees_requests(target: &str) -> bool {
    let library = target.split("::").next().unwrap_or(target);
    SEES_REQUESTS.contains(&library)
}

#[cfg(test)]
mod tests;
