//! The command line: its commands, its help and its exit codes.
//!
//! The caller supplies the node's builder, so a program with its own aggregates has the same command line. A new
//! command needs a variant of `Command`, a module and an arm in `run_with`.
//!
//! Exit codes: 0 done, 1 failed, 2 wrong arguments or settings. The meaning of 3 depends on the command:
//!
//! - `entity`: not found, or some aggregates rejected the command.
//! - `erase` and `purge`: not yet purged.
//! - `claims`: not all claims were released.
//! - `doctor`: there are findings.
//! - `standby`: failing or incomplete.
//! - `export`: events were left out.
//! - `restore`: events were left out, or erasures or effects need attention.
//!
//! Invariant: results go to standard output and messages to standard error; a broken pipe is not an error.

mod ask;
mod backup;
mod bench;
mod build_info;
mod check_config;
mod client;
mod cluster;
mod completions;
mod effects;
mod entity;
mod erasure;
mod messaging;
mod modules;
mod new;
mod output;
mod parked;
mod progress;
mod projections;
mod recover;
mod serve;
mod settings;
mod standby;
mod table;
mod token;
mod verify;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use phalanx_base::settings::Settings;
use phalanx_base::util::privacy;
use phalanx_engine::Host;

use self::client::ClientOptions;
use crate::node::NodeBuilder;

/// Exit code for arguments or settings that cannot be used.
const EXIT_UNUSABLE: u8 = 2;

/// A replicated event store that runs your business rules, with an HTTP API.
#[derive(Debug, Parser)]
#[command(
    name = "phalanx",
    version,
    long_version = build_info::long_version(),
    arg_required_else_help = true,
    after_help = "Environment variables override settings: \
                  PHALANX__HTTP__LISTEN sets http.listen."
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    client: ClientOptions,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a project with an aggregate, a projection, tests and a server
    New(new::Arguments),
    /// Run a node until SIGTERM or Ctrl-C
    Serve(serve::Arguments),
    /// Run a module on a local node, and deploy it again on each save
    Dev(modules::dev::Arguments),
    /// Check a JavaScript or TypeScript module, and activate it in a running cluster
    Deploy(modules::Deploy),
    /// List a cluster's modules, and activate an earlier version
    Modules(modules::Arguments),
    /// Try the console on a temporary cluster with sample traffic, until Ctrl-C
    Demo(cluster::demo::Arguments),
    /// Validate the settings, and print each key with its value and source
    CheckConfig(check_config::Arguments),
    /// Ask a running cluster whether it is fit for production
    Doctor(cluster::doctor::Arguments),
    /// Check that this binary replays a data directory's events to the recorded states
    Verify(verify::Arguments),
    /// Make a stopped survivor the only voter, after a permanent loss of quorum
    Recover(recover::Arguments),
    /// Show a cluster's status, move leaders, and add or remove members
    Cluster(cluster::Arguments),
    /// Inspect, pause and rebuild a running node's projections
    Projections(projections::Arguments),
    /// Create, inspect and operate the subscriptions that deliver public events
    Subscriptions(messaging::subscriptions::Arguments),
    /// Inspect and operate the sources that feed inboxes from Kafka and NATS
    Sources(messaging::sources::Arguments),
    /// Inspect, retry and pause effects: the commands and timers that aggregates issue
    Effects(effects::Arguments),
    /// Query an aggregate's state, history and what-if scenarios, or send a command to all
    Entity(entity::Arguments),
    /// Erase one aggregate for ever, or show whether its data is purged
    Erase(erasure::Erase),
    /// Remove the data of all erased aggregates now, or show the purge's progress
    Purge(erasure::Purge),
    /// Free the unique values that erased aggregates still hold
    Claims(erasure::Claims),
    /// Create API tokens for the policy file
    Token(token::Arguments),
    /// Show the backup's status, create a restore point, or verify a backup
    Backup(backup::Arguments),
    /// Show a standby's state and lag, promote it, or forget it
    Standby(standby::Arguments),
    /// Restore a backup into an empty data directory
    Restore(backup::restore::Arguments),
    /// Print the events of a node, a backup or a data directory as CloudEvents, one per line
    Export(backup::export::Arguments),
    /// Import CloudEvents into an empty data directory
    Import(backup::import::Arguments),
    /// Load a server with commands and reads, and measure throughput and latency
    Bench(Box<bench::Arguments>),
    /// Print a completion script for a shell
    Completions(completions::Arguments),
    /// Run modules for the node that has started this process
    #[command(hide = true)]
    Engine,
}

/// Runs the command that the arguments name. The first argument is the name of the program.
///
/// `node` supplies the node's builder: `serve` runs it, and `verify` reads a journal with its types.
pub fn run<I, T>(arguments: I, node: impl FnOnce() -> NodeBuilder) -> ExitCode
where
    I: IntoIterator<Item = T>,
    T: Into<OsString> + Clone,
{
    run_with(arguments, node, NodeBuilder::run)
}

/// Like [`run`], but `phalanx serve` calls the `serve` argument to run the node. By then the settings are validated and
/// logging is set up. `serve` returns the exit code.
fn run_with<I, T>(
    arguments: I,
    node: impl FnOnce() -> NodeBuilder,
    serve: impl FnOnce(NodeBuilder, Settings) -> ExitCode,
) -> ExitCode
where
    I: IntoIterator<Item = T>,
    T: Into<OsString> + Clone,
{
    let cli = match Cli::try_parse_from(arguments) {
        Ok(cli) => cli,
        Err(answer) => return output::answer(&answer),
    };
    cli.client.install();
    if matches!(
        cli.command,
        Command::Serve(_) | Command::Restore(_) | Command::Import(_) | Command::Recover(_)
    ) {
        privacy::tighten_umask();
    }
    let node = || {
        let mut node = node();
        node.engines.host = this_program_as_engine();
        node
    };
    match cli.command {
        Command::New(arguments) => arguments.run(),
        Command::Serve(arguments) => arguments.run(|file| {
            let settings = file.loaded.settings.clone();
            let mut node = node();
            node.settings_warnings = check_config::warnings(&file.loaded);
            serve(node.settings_file(file), settings)
        }),
        Command::Dev(arguments) => arguments.run(node()),
        Command::Deploy(arguments) => arguments.run(),
        Command::Modules(arguments) => arguments.run(),
        Command::Demo(arguments) => arguments.run(node()),
        Command::CheckConfig(arguments) => arguments.run(node()),
        Command::Doctor(arguments) => arguments.run(),
        Command::Verify(arguments) => arguments.run(node()),
        Command::Recover(arguments) => arguments.run(),
        Command::Cluster(arguments) => arguments.run(),
        Command::Projections(arguments) => arguments.run(),
        Command::Subscriptions(arguments) => arguments.run(),
        Command::Sources(arguments) => arguments.run(),
        Command::Effects(arguments) => arguments.run(),
        Command::Entity(arguments) => arguments.run(),
        Command::Erase(arguments) => arguments.run(),
        Command::Purge(arguments) => arguments.run(),
        Command::Claims(arguments) => arguments.run(),
        Command::Token(arguments) => arguments.run(),
        Command::Bench(arguments) => arguments.run(),
        Command::Backup(arguments) => arguments.run(),
        Command::Standby(arguments) => arguments.run(),
        Command::Restore(arguments) => arguments.run(),
        Command::Export(arguments) => arguments.run(node()),
        Command::Import(arguments) => arguments.run(node()),
        Command::Completions(arguments) => arguments.run::<Cli>(),
        Command::Engine => match phalanx_engine::serve_parent() {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => output::unusable(&format_args!(
                "the `engine` command is internal, and only a node may run it: {error}"
            )),
        },
    }
}

fn this_program_as_engine() -> Host {
    // This path still names the running program after an upgrade replaces its file.
    let running = Path::new("/proc/self/exe");
    let program = match running.exists() {
        true => Ok(running.to_owned()),
        false => std::env::current_exe(),
    };
    let arguments = vec!["engine".into()];
    program.map_or(Host::Threads, |program| Host::Processes {
        program,
        arguments,
    })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn serve_gets_the_settings_and_decides_the_exit_code() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("node.toml");
        // The log outlives this test, and the runner does not capture it.
        let text =
            "node.id = 7\nnode.data_dir = 'unused'\nmodules.engines = 3\nlog.level = 'error'\n";
        std::fs::write(&file, text).unwrap();
        let mut seen = None;

        let code = run_with(
            ["phalanx", "serve", "--config", file.to_str().unwrap()],
            NodeBuilder::default,
            |_, settings| {
                seen = Some((settings.node.id, settings.modules.engines));
                ExitCode::from(9)
            },
        );
        // Outside cargo, `serve` cannot tell that this is a test, and installs its panic hook.
        drop(std::panic::take_hook());

        assert_eq!(seen, Some((7, 3)));
        assert_eq!(format!("{code:?}"), format!("{:?}", ExitCode::from(9)));
    }
}
