//! `phalanx standby status|promote|forget`, and `phalanx cluster unseal`.

mod differences;
mod promote;
mod retrying;
mod status;
mod wait;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use phalanx_answers::standby::SwitchStatus;
use phalanx_backup::is_point_name;

use super::ask::Connection;
use super::client::NodeUrl;
use super::output;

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
    Status(Connection),
    /// Make the standby at --url serve in place of its source; safe to repeat
    Promote(promote::Promotion),
    /// Make the source at --url forget a standby that is gone for good, so that purges no longer wait for it
    Forget {
        /// The standby's `standby.name`. If a purge is waiting for `standby-TIMELINE`, look up the name with `phalanx
        /// standby status`
        name: String,
        #[command(flatten)]
        connection: Connection,
    },
}

#[derive(Debug, Args)]
pub(super) struct Unseal {
    /// Unseal although the backup is gone, and cannot show whether a standby has taken over; make sure that none serves
    #[arg(long)]
    standby_lost: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Unseal {
    pub(super) fn run(&self) -> ExitCode {
        let node = self.connection.node();
        let query = if self.standby_lost {
            "?standby_lost=true"
        } else {
            ""
        };
        let answer = node.post::<SwitchStatus>(&format!("/v1/cluster/unseal{query}"), "{}");
        node.finish(answer.map(|it| it.report("done: the cluster is unsealed\n")))
    }
}

impl Arguments {
    pub(super) fn run(self) -> ExitCode {
        match self.command {
            Command::Status(connection) => show_status(&connection),
            Command::Promote(arguments) => arguments.run(),
            Command::Forget { name, connection } => forget(&connection, name.trim()),
        }
    }
}

fn show_status(connection: &Connection) -> ExitCode {
    let node = connection.node();
    node.finish(node.get::<SwitchStatus>("/v1/standby").map(|found| {
        let report = found.report(status::describe(&found));
        report.exit_if(status::is_failing(&found), EXIT_NEEDS_ATTENTION)
    }))
}

fn forget(connection: &Connection, name: &str) -> ExitCode {
    if !is_point_name(name) {
        return output::unusable(
            &"a standby's name is 1 to 100 characters from A-Z a-z 0-9 . _ : - and starts with a letter or digit",
        );
    }
    let node = connection.node();
    let answer = node.delete::<SwitchStatus>(&format!("/v1/backup/standbys/{name}"));
    node.finish(answer.map(|it| it.report(format!("the standby {name} is forgotten\n"))))
}
