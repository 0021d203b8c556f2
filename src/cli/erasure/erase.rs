//! `phalanx erase`: erases one aggregate, now or later, or shows whether it is purged.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use phalanx_actors::format::erasure::REFUSED_CODE;
use phalanx_actors::names::StreamName;
use phalanx_answers::erasure::{Erased, ErasureStatus};
use phalanx_answers::sagas::Waited;
use phalanx_answers::schedules::Scheduled;
use phalanx_base::util::duration;

use super::{Connection, EXIT_CODES, EXIT_NOT_PURGED, obstacles};
use crate::cli::ask::{Failure, Node, Report, encoded};
use crate::cli::entity::{self, aggregate_path};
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

impl Erase {
    pub(crate) fn run(self) -> ExitCode {
        let node = self.connection.node();
        node.finish(self.ask(&node))
    }

    fn ask(&self, node: &Node<'_>) -> Result<Report, Failure> {
        let stream = &self.stream;
        let path = |query: &str| aggregate_path(stream, &format!("/erase?{query}"));
        let at = self.at.clone().map(|time| ("at", time));
        let delay = (self.delay).map(|delay| ("delay", format!("{}ms", delay.as_millis())));
        if self.status {
            let status = node.get::<ErasureStatus>(&aggregate_path(stream, "/erasure"))?;
            if status.waiting_for.is_empty() {
                return Ok(status.report(format!("{stream} is purged\n")));
            }
            let obstacles = obstacles(&status.waiting_for);
            let text = format!("{stream} is erased, and not purged yet; waiting for {obstacles}\n");
            Ok(status.report(text).exit_if(true, EXIT_NOT_PURGED))
        } else if self.dry_run {
            let text = format!("erasing {stream} would succeed; nothing was stored\n");
            Ok(node
                .post::<Erased<'_>>(&path("dry_run=true"), "{}")?
                .report(text))
        } else if let Some((name, time)) = at.or(delay) {
            let path = path(&format!("{name}={}", encoded(time.trim())));
            let scheduled = node.post::<Scheduled>(&path, "{}")?;
            let due = scheduled.due.map(|it| it.to_string()).unwrap_or_default();
            Ok(scheduled.report(format!(
                "{stream} will be erased at {due}, if its type allows it at that time; to cancel, send DELETE \
                 /v1/scheduled/{}\n",
                printable(&scheduled.schedule_id)
            )))
        } else {
            let erased = node.post::<Erased<'_>>(&path(&format!("wait={EFFECTS_WAIT}")), "{}")?;
            let (text, is_refused) = describe(stream, erased.waited.as_ref());
            Ok(erased.report(text).exit_if(is_refused, 1))
        }
    }
}

/// Returns the text for an erasure, and whether an aggregate has refused its cascade.
fn describe(stream: &StreamName, waited: Option<&Waited<'_>>) -> (String, bool) {
    let mut text = format!(
        "{stream} is erased; --status shows whether its data is purged, and `phalanx purge` starts a purge now\n"
    );
    let outcome = waited.and_then(|it| it.outcome.as_ref());
    let is_refused = outcome.is_some_and(|it| it.rejections.iter().any(|it| it == REFUSED_CODE));
    if is_refused {
        text.push_str(
            "but the erasure cascaded to an aggregate that refused it and keeps its data\n",
        );
    }
    if !waited.is_some_and(|it| it.settled) {
        text.push_str(
            "the effects triggered by the erasure are still running; repeat this command to see their outcome\n",
        );
    }
    (text, is_refused)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn render(waited: Value) -> (String, bool) {
        let waited = serde_json::from_value(waited).unwrap();
        describe(&StreamName::new("patient", "p-1").unwrap(), Some(&waited))
    }

    #[test]
    fn a_refused_cascade_fails_and_unsettled_effects_are_named() {
        let settled = |code: &str| {
            let outcome =
                json!({"sequence_number": 2, "events": [], "rejections": [code], "after": "0:2"});
            json!({"settled": true, "outcome": outcome})
        };
        let (text, fails) = render(settled("erasure-refused"));
        assert!(fails && text.contains("keeps its data"), "{text}");
        let (text, fails) = render(settled("aggregate-not-found"));
        assert!(!fails && text.lines().count() == 1, "{text}");
        let (text, fails) = render(json!({"settled": false}));
        assert!(!fails && text.contains("still running"), "{text}");
    }
}
