//! `phalanx standby promote`: makes a standby serve clients, in a planned switch, after its source is lost, or for a
//! drill.
//!
//! The command keeps no state outside the two clusters, so running it again resumes the switch. Invariant: the source
//! is sealed only after a dry run has passed on both clusters, and this command never unseals it.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{ArgGroup, Args, ValueHint};
use phalanx_answers::standby::{PromoteRequest, StandbyState, SwitchStatus};
use phalanx_backup::switch::WAIVABLE;
use phalanx_base::util::duration;
use serde_json::json;

use super::retrying::Retrying;
use super::{EXIT_NEEDS_ATTENTION, differences, status, wait};
use crate::cli::ask::{Connection, Failure, Node, Report};
use crate::cli::client::authorization_from;
use crate::cli::output;

/// If a dry run finishes within this time, the standby will have little left to copy once the source is sealed.
const QUICK_DRY_RUN: Duration = Duration::from_secs(1);
const MAX_DRY_RUNS: usize = 5;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("kind").required(true)))]
pub(super) struct Promotion {
    /// HTTP address of a node of the source, which is sealed first; nothing is lost
    #[arg(long, group = "kind", value_name = "URL", value_hint = ValueHint::Url)]
    source: Option<String>,
    /// File with the source's bearer token, if it is not the standby's
    #[arg(long, conflicts_with_all = ["source_lost", "drill"], value_name = "FILE", value_hint = ValueHint::FilePath)]
    source_token_file: Option<PathBuf>,
    /// The source is gone for good; data that is not in its backup is lost, and effects, subscriptions and `[sources]` are paused
    #[arg(long, group = "kind")]
    source_lost: bool,
    /// Practise a takeover and leave the source alone; the standby is used up, and must be deleted afterwards
    #[arg(long, group = "kind")]
    drill: bool,
    /// With --source-lost: promote in spite of this objection; may be repeated
    #[arg(long, conflicts_with_all = ["source", "drill"], value_name = "CODE", value_parser = WAIVABLE)]
    ignore: Vec<String>,
    /// Switch even if the standby's clock differs, or it lacks the source's authentication, sinks, endpoints or `[sources]`
    #[arg(long, conflicts_with_all = ["source_lost", "drill"])]
    accept_differences: bool,
    /// Wait until the standby is ready, and after the switch make a backup point and list what can be deleted
    #[arg(long, conflicts_with_all = ["source_lost", "drill"])]
    wait: bool,
    /// Give up once a step of the promotion has been retried for this long
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration::parse_argument)]
    timeout: Duration,
    #[command(flatten)]
    target: Connection,
}

/// These methods print their errors before returning them.
impl Promotion {
    pub(super) fn run(&self) -> ExitCode {
        let (done, is_repeat) = match self.promote() {
            Ok(promoted) => promoted,
            Err(code) => return code,
        };
        let mut words = status::describe_promotion(&done, is_repeat);
        let node = self.target.node();
        let secured = self.wait.then(|| wait::secure(node, done.timeline));
        if let Some(Ok(steps)) = &secured {
            words += steps;
        }
        let report = Report::new(words, json!(done).to_string());
        let code = node.finish(Ok(
            report.exit_if(!done.left_out.is_empty(), EXIT_NEEDS_ATTENTION)
        ));
        let Some(Err(error)) = secured else {
            return code;
        };
        output::message(&format_args!(
            "the standby is promoted, but has no backup point yet: {error}\n\
             Next: check `phalanx backup status`, and repeat this command."
        ));
        ExitCode::from(EXIT_NEEDS_ATTENTION)
    }

    /// Returns the final status, and whether the standby was already promoted.
    fn promote(&self) -> Result<(SwitchStatus, bool), ExitCode> {
        let token = self.source_token_file.as_deref();
        let token = token.map_or(Ok(None), authorization_from);
        let token = token.map_err(|error| output::unusable(&error))?;
        let standby = Retrying::new(&self.target.url, None, self.timeout);
        if self.wait {
            standby.expect_start();
        }
        let started = Instant::now();
        let found = self.checked(&standby, standby.status())?;
        let is_promoted = found.state == StandbyState::Promoted;
        if is_promoted && found.drill == self.drill {
            return Ok((found, true));
        }
        if let Some(url) = self.source.as_ref().filter(|_| !is_promoted) {
            let source = Retrying::new(url, token, self.timeout);
            return Ok((self.switch(&source, &standby, found, started)?, false));
        }
        // A cluster that was promoted in another way refuses this, and says why.
        let request = PromoteRequest {
            source_lost: !self.drill,
            drill: self.drill,
            ignore: self.ignore.clone(),
            ..PromoteRequest::default()
        };
        let mut done = self.checked(&standby, standby.promote(&request))?;
        (done.complete_until, done.findings) = (found.complete_until, found.findings);
        Ok((done, false))
    }

    fn switch(
        &self,
        source: &Retrying<'_>,
        standby: &Retrying<'_>,
        mut found: SwitchStatus,
        started: Instant,
    ) -> Result<SwitchStatus, ExitCode> {
        if found.source_timeline.is_none() {
            // The standby does not know its source's timeline yet. A dry run either returns it, or fails
            // with the reason.
            found = self.dry_run(standby, Vec::new())?;
        }
        let of_source = self.checked(source, source.status())?;
        if found.source_timeline != Some(of_source.timeline) {
            return Err(output::failed(&format_args!(
                "{} is not the source of this standby: it is on timeline {}, and the standby follows timeline {}",
                source.url(),
                of_source.timeline,
                found.source_timeline.unwrap_or_default()
            )));
        }
        if of_source.seal.is_none() {
            let lines = differences::find(&found.node, &of_source.node, started.elapsed());
            if !lines.is_empty() && !self.accept_differences {
                return Err(output::failed(&format_args!(
                    "the standby differs from its source, so the switch was not started\n{}\
                     Next: correct these differences and retry, or pass --accept-differences if they are deliberate.",
                    status::lines("not ready for a switch", &lines)
                )));
            }
            self.catch_up(source, standby, &mut found)?;
        }
        let sealed = source.seal(found.timeline, false);
        let sealed = sealed.map_err(|error| self.interrupted(source, source, &error))?;
        let request = PromoteRequest {
            seal: Some(sealed.seal),
            ..PromoteRequest::default()
        };
        let promoted = standby.promote(&request);
        let mut done = promoted.map_err(|error| self.interrupted(source, standby, &error))?;
        done.findings = found.findings;
        Ok(done)
    }

    /// Lets the standby catch up before the source is sealed. Neither cluster serves during the switch, so
    /// little should be left to copy by then. Updates `found`, the standby's status.
    fn catch_up(
        &self,
        source: &Retrying<'_>,
        standby: &Retrying<'_>,
        found: &mut SwitchStatus,
    ) -> Result<(), ExitCode> {
        for _ in 0..MAX_DRY_RUNS {
            let started = Instant::now();
            let heads = self.checked(source, source.seal(found.timeline, true))?;
            *found = self.dry_run(standby, heads.positions)?;
            if started.elapsed() < QUICK_DRY_RUN {
                break;
            }
        }
        Ok(())
    }

    fn dry_run(
        &self,
        standby: &Retrying<'_>,
        positions: Vec<u64>,
    ) -> Result<SwitchStatus, ExitCode> {
        let request = PromoteRequest {
            dry_run: true,
            positions,
            ..PromoteRequest::default()
        };
        let answer = match self.wait {
            true => wait::until_ready(standby, &request, self.timeout),
            false => standby.promote(&request),
        };
        self.checked(standby, answer)
    }

    fn checked<T>(&self, asked: &Retrying<'_>, answer: Result<T, Failure>) -> Result<T, ExitCode> {
        answer.map_err(|error| self.refused(asked, &error))
    }

    fn refused(&self, asked: &Retrying<'_>, error: &Failure) -> ExitCode {
        let url = asked.url();
        if error
            .problem()
            .is_some_and(|it| matches!(it.status, 401 | 403))
        {
            let (cluster, flag) = match url == self.target.url {
                true => ("standby", "--token-file"),
                false => ("source", "--source-token-file"),
            };
            let _same_code = output::failed(&format_args!(
                "the {cluster} at {url} denied access; give its token with {flag}"
            ));
        }
        Node::new(url, self.target.json).fail(error)
    }

    /// Reports a failure during or after sealing the source, and tells the user how to finish or cancel the switch.
    fn interrupted(
        &self,
        source: &Retrying<'_>,
        asked: &Retrying<'_>,
        error: &Failure,
    ) -> ExitCode {
        let code = self.refused(asked, error);
        let problem = error.problem().unwrap_or_default();
        if matches!(problem.rejection.as_str(), "unsealed" | "has-successor") {
            return code;
        }
        output::failed(&format_args!(
            "the source may be sealed, in which case neither cluster is serving. Repeat this `phalanx standby \
             promote` to finish the switch, or cancel it with `phalanx cluster unseal --url {}`",
            source.url()
        ))
    }
}

#[cfg(test)]
mod tests;
