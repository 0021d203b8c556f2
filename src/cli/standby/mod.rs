//! `phalanx standby status|promote|forget`, and `phalanx cluster unseal`.

mod differences;
mod node;
mod promote;
mod status;
mod wait;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use phalanx_backup::is_point_name;
use phalanx_backup::switch::SwitchStatus;
use serde_json::json;

use self::node::Node;
use super::client::{NodeUrl, RequestError};
use super::{output, refusal};

/// Exit code for a failing standby, and for a promotion that succeeded but left out some of the source's data.
const EXIT_NEEDS_ATTENTION: u8 = 3;

#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 done, 1 failed or refused, 2 wrong arguments, 3 a standby is \
                  failing (`status`), or the promotion succeeded but left out some data or made no backup point (`promote`)."
)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    _url: NodeUrl,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show a standby's state and lag; on a source cluster, list its standbys
    Status(Target),
    /// Make the standby at --url serve in place of its source; safe to repeat
    Promote(promote::Promotion),
    /// Make the source at --url forget a standby that is gone for good, so that purges no longer wait for it
    Forget {
        /// The standby's `standby.name`. If a purge is waiting for `standby-TIMELINE`, look up the name with `phalanx
        /// standby status`
        name: String,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(Debug, Args)]
struct Target {
    #[arg(from_global)]
    url: String,
    /// Print the node's response as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub(super) struct Unseal {
    /// Unseal although the backup is gone, and cannot show whether a standby has taken over; make sure that none serves
    #[arg(long)]
    standby_lost: bool,
    #[command(flatten)]
    target: Target,
}

impl Unseal {
    pub(super) fn run(&self) -> ExitCode {
        let target = &self.target;
        match Node::new(&target.url).unseal(self.standby_lost) {
            Ok(found) => target.print(&found, "done: the cluster is unsealed\n", false),
            Err(error) => target.refused(&target.url, &error),
        }
    }
}

impl Arguments {
    pub(super) fn run(self) -> ExitCode {
        match self.command {
            Command::Status(target) => target.show_status(),
            Command::Promote(arguments) => arguments.run(),
            Command::Forget { name, target } => target.forget(name.trim()),
        }
    }
}

impl Target {
    fn show_status(&self) -> ExitCode {
        match Node::new(&self.url).status() {
            Ok(found) => self.print(
                &found,
                &status::describe(&found),
                status::is_failing(&found),
            ),
            Err(error) => self.refused(&self.url, &error),
        }
    }

    fn forget(&self, name: &str) -> ExitCode {
        if !is_point_name(name) {
            return output::unusable(
                &"a standby's name is 1 to 100 characters from A-Z a-z 0-9 . _ : - and starts with a letter or digit",
            );
        }
        match Node::new(&self.url).forget(name) {
            Ok(found) => self.print(&found, &format!("the standby {name} is forgotten\n"), false),
            Err(error) => self.refused(&self.url, &error),
        }
    }

    fn print(&self, status: &SwitchStatus, words: &str, needs_attention: bool) -> ExitCode {
        let written = match self.json {
            true => output::result(format!("{}\n", json!(status)).as_bytes()),
            false => output::result(words.as_bytes()),
        };
        match needs_attention {
            true => ExitCode::from(EXIT_NEEDS_ATTENTION),
            false => written,
        }
    }

    /// Prints the error of a request to `url`.
    fn refused(&self, url: &str, error: &RequestError) -> ExitCode {
        refusal::show(error, refusal::Subject::Node(url), self.json)
    }
}
