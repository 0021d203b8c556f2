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

use clap::{Args, Subcommand, ValueHint};
use serde::de::DeserializeOwned;

use self::api::{Api, DeployFlags, Failure};
use self::bundle::{BundleError, ModuleSource};
use self::report::{Deployment, Deployments, Module, Modules};
use super::client::NodeUrl;
use super::{output, refusal, settings};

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
        let (api, flags) = (Api(&self.connection.node.url), self.flags);
        match &modules[..] {
            [module] => self
                .connection
                .show_deployment(api.deploy(module, flags), flags.dry_run),
            _ => self
                .connection
                .show(api.deploy_all(&modules, flags), |all: &Deployments| {
                    all.warn();
                    all.text(flags.dry_run)
                }),
        }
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
        version: u32,
        #[command(flatten)]
        flags: DeployFlags,
    },
}

impl Arguments {
    pub(super) fn run(self) -> ExitCode {
        let connection = &self.connection;
        let api = Api(&connection.node.url);
        match &self.command {
            Command::Logs(logs) => logs.run(connection),
            Command::Contract(contract) => contract.run(connection),
            Command::List => connection.show(api.list(), Modules::text),
            Command::Show { name } => connection.show(api.show(name), Module::text),
            Command::Activate {
                name,
                version,
                flags,
            } => connection.show_deployment(api.activate(name, *version, *flags), flags.dry_run),
        }
    }
}

impl Connection {
    fn show_deployment(&self, answer: Result<Vec<u8>, Failure>, is_dry_run: bool) -> ExitCode {
        self.show(answer, |deployment: &Deployment| {
            deployment.warn();
            deployment.text(is_dry_run)
        })
    }

    fn show<T: DeserializeOwned>(
        &self,
        answer: Result<Vec<u8>, Failure>,
        text: impl FnOnce(&T) -> String,
    ) -> ExitCode {
        let answer = match answer {
            Ok(answer) => answer,
            Err(failure) => return self.show_failure(&failure),
        };
        match serde_json::from_slice::<T>(&answer) {
            Ok(_) if self.json => output::result(&[answer.as_slice(), b"\n"].concat()),
            Ok(answer) => output::result(text(&answer).as_bytes()),
            Err(error) => output::failed(&format_args!(
                "failed to parse the response from {}: {error}",
                self.node.url
            )),
        }
    }

    fn show_failure(&self, failure: &Failure) -> ExitCode {
        let url = &self.node.url;
        let problem = refusal::problem(&failure.last).filter(|_| !self.json);
        let explained = problem.and_then(|problem| {
            let next = advice(problem["code"].as_str()?, url)?;
            Some(format!("{}\nNext: {next}", report::problem(&problem)))
        });
        let code = match explained {
            Some(text) => output::failed(&text),
            None => refusal::show(&failure.last, refusal::Subject::Node(url), self.json),
        };
        if failure.may_have_applied {
            settings::warn(
                "the module version may be active despite the error; repeating the command is safe",
            );
        }
        code
    }
}

/// Advice on what to do about the module-related problem `code`. `None` for any other code.
fn advice(code: &str, url: &str) -> Option<String> {
    let list = format!("`phalanx modules list --url {url}`");
    Some(match code {
        "module-invalid" => "correct the module and deploy it again.".to_owned(),
        "module-incompatible" => format!("{url}/problems/{code} explains the reasons."),
        "unknown-module" => format!("{list} shows the modules and their latest versions."),
        "outcome-unknown" => format!("{list} shows the active versions."),
        "content-too-large" => {
            "make the module or its imports smaller, or raise `modules.max_source_bytes` on every node.".to_owned()
        }
        _ => return None,
    })
}

/// [`output::printable`] for text of several lines.
pub(super) fn printable_lines(text: &str) -> String {
    let lines: Vec<String> = text.lines().map(output::printable).collect();
    lines.join("\n")
}
