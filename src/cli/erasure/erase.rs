//! `phalanx erase`: erases one aggregate, now or later, or shows whether it is purged.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use phalanx_actors::format::erasure::REFUSED_CODE;
use phalanx_actors::names::StreamName;
use phalanx_base::util::duration;
use serde::Deserialize;

use super::{Connection, EXIT_CODES, EXIT_NOT_PURGED, obstacles};
use crate::cli::entity::{self, aggregate_path, encoded};
use crate::cli::output::printable;

/// How long to wait for an erasure's effects, which may erase further aggregates. Waiting matters because a purge
/// covers only the aggregates that were erased before it started.
const EFFECTS_WAIT: &str = "5s";

#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct Erase {
    /// The aggregate, as in customer/c-1
    #[arg(value_name = "TYPE/ID", value_parser = entity::stream)]
    stream: StreamName,
    /// Only check whether the aggregate's type allows the erasure
    #[arg(long, group = "mode")]
    dry_run: bool,
    /// Erase it at this time (RFC 3339), as in 2036-01-01T00:00:00Z
    #[arg(long, group = "mode", value_name = "TIME")]
    at: Option<String>,
    /// Erase it after this time, as in 30m or 7d
    #[arg(long, group = "mode", value_name = "DURATION", value_parser = duration::parse_argument)]
    delay: Option<Duration>,
    /// Erase nothing; show what the purge of the erased aggregate waits for
    #[arg(long, group = "mode")]
    status: bool,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Deserialize)]
struct Erased {
    #[serde(default)]
    settled: bool,
    outcome: Option<Outcome>,
}

#[derive(Deserialize)]
struct Outcome {
    rejections: Vec<String>,
}

#[derive(Deserialize)]
struct Scheduled {
    schedule_id: String,
    due: String,
}

#[derive(Deserialize)]
struct Status {
    waiting_for: Vec<String>,
}

impl Erase {
    pub(crate) fn run(self) -> ExitCode {
        let (stream, connection) = (&self.stream, &self.connection);
        let erase =
            |query: &str| connection.post(&aggregate_path(stream, &format!("/erase?{query}")));
        let at = self.at.clone().map(|time| ("at", time));
        let delay = (self.delay).map(|delay| ("delay", format!("{}ms", delay.as_millis())));
        if self.status {
            let answer = connection.get(&aggregate_path(stream, "/erasure"));
            connection.show(answer, |status: Status| status.render(stream))
        } else if self.dry_run {
            let text = format!("erasing {stream} would succeed; nothing was stored");
            connection.show(erase("dry_run=true"), |_: Erased| (text, 0))
        } else if let Some((name, time)) = at.or(delay) {
            let answer = erase(&format!("{name}={}", encoded(time.trim())));
            connection.show(answer, |scheduled: Scheduled| scheduled.render(stream))
        } else {
            let answer = erase(&format!("wait={EFFECTS_WAIT}"));
            connection.show(answer, |erased: Erased| erased.render(stream))
        }
    }
}

impl Erased {
    fn render(self, stream: &StreamName) -> (String, u8) {
        let mut text = format!(
            "{stream} is erased; --status shows whether its data is purged, and `phalanx purge` starts a purge now"
        );
        let rejections = self.outcome.map(|it| it.rejections).unwrap_or_default();
        let is_refused = rejections.iter().any(|code| code == REFUSED_CODE);
        if is_refused {
            text.push_str(
                "\nbut the erasure cascaded to an aggregate that refused it and keeps its data",
            );
        }
        if !self.settled {
            text.push_str(
                "\nthe effects triggered by the erasure are still running; repeat this command to see their outcome",
            );
        }
        (text, u8::from(is_refused))
    }
}

impl Scheduled {
    fn render(self, stream: &StreamName) -> (String, u8) {
        let (due, id) = (printable(&self.due), printable(&self.schedule_id));
        let text = format!(
            "{stream} will be erased at {due}, if its type allows it at that time; to cancel, send DELETE \
             /v1/scheduled/{id}"
        );
        (text, 0)
    }
}

impl Status {
    fn render(self, stream: &StreamName) -> (String, u8) {
        if self.waiting_for.is_empty() {
            return (format!("{stream} is purged"), 0);
        }
        let obstacles = obstacles(&self.waiting_for);
        let text = format!("{stream} is erased, and not purged yet; waiting for {obstacles}");
        (text, EXIT_NOT_PURGED)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn render(reply: Value) -> (String, u8) {
        let erased: Erased = serde_json::from_value(reply).unwrap();
        erased.render(&StreamName::new("patient", "p-1").unwrap())
    }

    #[test]
    fn a_refused_cascade_fails_and_unsettled_effects_are_named() {
        let settled = |code: &str| json!({"settled": true, "outcome": {"rejections": [code]}});
        let (text, code) = render(settled("erasure-refused"));
        assert!(code == 1 && text.contains("keeps its data"), "{text}");
        let (text, code) = render(settled("aggregate-not-found"));
        assert!(code == 0 && text.lines().count() == 1, "{text}");
        let (text, code) = render(json!({"settled": false}));
        assert!(code == 0 && text.contains("still running"), "{text}");
    }
}
