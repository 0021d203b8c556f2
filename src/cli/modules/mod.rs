//! `phalanx deploy`, `phalanx modules` and `phalanx dev`: the commands for JavaScript and TypeScript
//! modules.

mod api;
pub(super) mod bundle;
mod contract;
pub(super) mod dev;
mod esbuild;
mod imports;
mod logs;
mod plan;
mod report;
mod tool;

use std::path::PathBuf;
use std::process::ExitCode;
use std::slice;

use clap::{Args, Subcommand, ValueHint};
use phalanx_answers::modules::Deployed;

use self::api::{Api, DeployFlags};
use self::bundle::{BundleError, ModuleSource};
use super::client::NodeUrl;
use super::output;

const EXIT_CODES: &str = "Exit codes: 0 done, 1 failed or refused, 2 wrong arguments.";

/// The module's file and name.
#[derive(Debug, Args)]
#[command(about = None, long_about = None)]
struct ModuleFile {
    /// The module in JavaScript or TypeScript; TypeScript and imports need the project's esbuild
    #[arg(value_hint = ValueHint::FilePath)]
    file: PathBuf,
    /// Name of the module; defaults to the file's stem in snake_case
    #[arg(long)]
    name: Option<String>,
}

/// The node to ask, and the form of the output.
#[derive(Debug, Args)]
#[command(about = None, long_about = None)]
struct Connection {
    /// Print the node's response as JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    node: NodeUrl,
}

#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct Deploy {
    #[command(flatten)]
    module: ModuleFile,
    /// Further modules to activate in the same step; types and views may move between them
    #[arg(value_hint = ValueHint::FilePath, conflicts_with = "name")]
    more: Vec<PathBuf>,
    #[command(flatten)]
    flags: DeployFlags,
    #[command(flatten)]
    connection: Connection,
}

impl Deploy {
    pub(super) fn run(self) -> ExitCode {
        let mut modules: Vec<ModuleSource> = Vec::new();
        for file in std::iter::once(&self.module.file).chain(&self.more) {
            let module = match bundle::source_of(file, self.module.name.as_deref()) {
                Ok(module) => module,
                Err(
                    error @ (BundleError::Name { .. }
                    | BundleError::FileName { .. }
                    | BundleError::Unreadable { .. }),
                ) => return output::unusable(&error),
                Err(error) => return output::failed(&error),
            };
            if modules.iter().any(|it| it.name == module.name) {
                return output::unusable(&format_args!(
                    "two files have the same module name `{}`",
                    module.name
                ));
            }
            modules.push(module);
        }
        let (api, flags) = (self.connection.api(), self.flags);
        api.finish(match &modules[..] {
            [module] => api
                .deploy(module, flags)
                .map(|it| it.report(self.connection.deployed(slice::from_ref(&*it), flags))),
            _ => api
                .deploy_all(&modules, flags)
                .map(|it| it.report(self.connection.deployed(&it.modules, flags))),
        })
    }
}

#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the modules with their active versions and what those define
    List,
    /// Print a module's console output and failed calls, from all nodes
    Logs(logs::Logs),
    /// Show one module with its versions, and the background check of its deployment
    Show {
        /// Name of the module
        name: String,
    },
    /// Print what a module exports, as a TypeScript file for the modules that import from it
    Contract(contract::Arguments),
    /// Activate a stored version, as for a rollback; it is checked like a deployment
    Activate {
        /// Name of the module
        name: String,
        /// Number of the version
        version: u64,
        #[command(flatten)]
        flags: DeployFlags,
    },
}

impl Arguments {
    pub(super) fn run(self) -> ExitCode {
        let (api, json) = (self.connection.api(), self.connection.json);
        api.finish(match &self.command {
            Command::Logs(logs) => return logs.run(&api, json),
            Command::Contract(contract) => return contract.run(&api),
            Command::List => api.list().map(|it| it.report(report::list(&it.modules))),
            Command::Show { name } => api.show(name).map(|it| it.report(report::module(&it))),
            Command::Activate {
                name,
                version,
                flags,
            } => {
                let answer = api.activate(name, *version, *flags);
                answer.map(|it| it.report(self.connection.deployed(slice::from_ref(&*it), *flags)))
            }
        })
    }
}

impl Connection {
    fn api(&self) -> Api<'_> {
        Api::new(&self.node.url, self.json)
    }

    /// Renders a deployment, and prints its warnings unless the JSON shows them.
    fn deployed(&self, modules: &[Deployed], flags: DeployFlags) -> String {
        if !self.json {
            report::warn(modules);
        }
        report::deployment(modules, flags.dry_run)
    }
}

/// [`output::printable`] for text of several lines.
pub(super) fn printable_lines(text: &str) -> String {
    let lines: Vec<String> = text.lines().map(output::printable).collect();
    lines.join("\n")
}
