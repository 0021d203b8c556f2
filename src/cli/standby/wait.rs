//! The steps that `phalanx standby promote --wait` adds before and after a planned switch.

use std::time::{Duration, Instant};

use phalanx_answers::standby::{FindingKind, PromoteRequest, StandbyState, SwitchStatus};

use super::retrying::Retrying;
use crate::cli::ask::{Failure, Node};
use crate::cli::backup::create_point;
use crate::cli::output::printable;
use crate::cli::progress::{ProgressLine, WithoutTerminal};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Repeats a dry run until the standby is ready. Gives up at an objection, or after `timeout`, which does not count the
/// first copy.
pub(super) fn until_ready(
    standby: &Retrying<'_>,
    request: &PromoteRequest,
    timeout: Duration,
) -> Result<SwitchStatus, Failure> {
    let (mut line, mut since) = (
        ProgressLine::new(WithoutTerminal::EachChange),
        Instant::now(),
    );
    let answer = loop {
        let answer = standby.promote(request);
        let problem = answer.as_ref().err().and_then(Failure::problem);
        let Some(problem) = problem.filter(|it| it.rejection == "standby-not-ready") else {
            break answer;
        };
        let status = standby.status().ok();
        let mut findings = status.iter().flat_map(|it| &it.findings);
        if status.as_ref().map(|it| it.state) == Some(StandbyState::Copying) {
            since = Instant::now();
        } else if since.elapsed() >= timeout || findings.any(|it| it.kind == FindingKind::Objection)
        {
            break answer;
        }
        line.show(&printable(&problem.detail));
        std::thread::sleep(POLL_INTERVAL);
    };
    line.erase();
    answer
}

/// Makes the first restore point of a promoted standby, and returns the steps that retire the old cluster.
pub(super) fn secure(node: Node<'_>, timeline: u64) -> Result<String, Failure> {
    let name = format!("promoted-{timeline}");
    if let Err(error) = create_point(node, &name) {
        match error.problem().unwrap_or_default().rejection.as_str() {
            // An earlier run has made it.
            "name-taken" => {}
            "backup-off" => {
                return Ok(
                    "This cluster has no backup. Set backup.url before you delete the old one.\n"
                        .to_owned(),
                );
            }
            _ => return Err(error),
        }
    }
    Ok(format!(
        "The new backup has the restore point {name}.\n\
         Next: check it with `phalanx backup verify --timeline {timeline} --config FILE`, where FILE has a new node's \
         settings. Then stop the old nodes, delete their data directories and their views in PostgreSQL, and remove \
         [standby] from the new nodes' settings.\n"
    ))
}
