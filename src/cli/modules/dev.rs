//! `phalanx dev`: runs a development node in this process, and deploys modules to it on every save.
//!
//! Invariant: deployment waits until this node is listening, so it cannot reach another node on that
//! port.

mod client_types;
mod contracts;
mod data;
mod printer;
mod reload;
mod seed;
mod watch;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::net::{AddrParseError, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, ValueHint};
use phalanx_base::settings::{LoadedSettings, Settings, SettingsError, VARIABLE_PREFIX};
use phalanx_base::telemetry;
use phalanx_base::util::text_file;
use tokio::signal::unix::{SignalKind, signal};

use self::client_types::{ClientTypes, ClientTypesError};
use self::data::DATA_DIR;
use self::printer::say;
use self::reload::Reloader;
use self::seed::Seed;
use super::ModuleFile;
use super::bundle::{self, BundleError};
use crate::cli::client::ClientOptions;
use crate::cli::{build_info, output, settings, token};
use crate::node::{NodeBuilder, NodeError};

/// Prefixes of the settings that environment variables may override. Any other setting could point the node at a real
/// database or backup store.
const OVERRIDABLE: [&str; 5] = [
    "MODULES__",
    "LOG__",
    "APP__",
    "HTTP__ALLOWED_ORIGINS",
    "HTTP__PRINCIPAL_HEADER",
];
/// The sections allowed in `--config`. Others could point at a real database or backup store.
const SECTIONS: [&str; 3] = ["endpoints", "inboxes", "calls"];
/// The usual ports of front-end development servers, from which browsers may call the node. They are listed one by one
/// because `http.allowed_origins` takes no wildcard.
const FRONT_END_PORTS: [u16; 11] = [
    3000, 3001, 4173, 4200, 4321, 5173, 5174, 5500, 8000, 8080, 8081,
];

#[derive(Debug, Args)]
#[command(
    after_help = "The data is kept in .phalanx/dev below the working directory.\n\
    Pages on localhost may call the node from the usual ports of development servers, such as 3000 \
    and 5173;\nPHALANX__HTTP__ALLOWED_ORIGINS replaces that list. PHALANX__MODULES__* and \
    PHALANX__LOG__* apply as well."
)]
pub(crate) struct Arguments {
    #[command(flatten)]
    module: ModuleFile,
    /// Further modules; each save deploys them together, and rewrites their NAME.contract.ts
    #[arg(value_hint = ValueHint::FilePath, conflicts_with = "name")]
    more: Vec<PathBuf>,
    /// Loopback address or port of the HTTP API and the console; port 0 picks a free one
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:8080")]
    #[arg(value_parser = loopback_address)]
    listen: SocketAddr,
    /// Delete the data of earlier runs first
    #[arg(long)]
    reset: bool,
    /// If there is no data yet, first import these events, in the format of `phalanx export`
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    seed: Option<PathBuf>,
    /// Of the requests, effects and timers, print only those that fail
    #[arg(long, short)]
    quiet: bool,
    /// After each deployment, write client types to this file with openapi-typescript
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    types: Option<PathBuf>,
    /// Settings file with sections of endpoints, inboxes and calls, and no others
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    config: Option<PathBuf>,
    /// Require tokens, using the roles in this policy file; deploying on save is always allowed
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    policy: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
enum AddressError {
    #[error("expected a port, or an address such as 127.0.0.1:8081")]
    Malformed(#[from] AddrParseError),
    #[error("a development node runs any code without a token, so it listens only on loopback")]
    NotLoopback,
}

/// Why the arguments cannot be used.
#[derive(Debug, thiserror::Error)]
enum SetupError {
    #[error(transparent)]
    Module(#[from] BundleError),
    #[error("two files have the same module name `{0}`")]
    SameName(String),
    #[error(transparent)]
    Types(#[from] ClientTypesError),
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error(
        "{} has `{section}`, but a development node takes only [endpoints.NAME], [inboxes.NAME] and \
         [calls.NAME] from --config; give a policy with --policy",
        file.display()
    )]
    Section { file: PathBuf, section: String },
}

/// Why the node does not run.
#[derive(Debug, thiserror::Error)]
enum DevError {
    #[error("cannot listen at {address}: {source}; choose another port with --listen")]
    Listen {
        address: SocketAddr,
        source: io::Error,
    },
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error("failed to start the runtime: {0}")]
    Runtime(#[from] io::Error),
}

impl Arguments {
    pub(in crate::cli) fn run(self, node: NodeBuilder) -> ExitCode {
        let (reloader, loaded) = match self.set_up() {
            Ok(parts) => parts,
            Err(error) => return output::unusable(&error),
        };
        if let Err(error) = telemetry::init(&loaded.settings.log) {
            return output::failed(&error);
        }
        if let Some(slowness) = build_info::slowness() {
            settings::warn(&slowness);
        }
        let token = match token::generate() {
            Ok(token) => token,
            Err(error) => return output::failed(&error),
        };
        // Connect with the generated token only. Ignore any token file or CA certificate set in the environment, since
        // those belong to another cluster.
        ClientOptions::with_token(&token).install();
        let node = node.for_development(&token);
        if let Err(error) = printer::start(self.quiet) {
            return output::failed(&error);
        }
        let served = self.prepare(&node, &loaded.settings).and_then(|()| {
            serve(node, loaded.settings, reloader).map_err(|error| output::failed(&error))
        });
        printer::flush();
        served.err().unwrap_or(ExitCode::SUCCESS)
    }

    /// Each module's file, after its name unless that is the default.
    fn files(&self) -> Vec<(Option<&str>, &Path)> {
        let mut files = vec![(self.module.name.as_deref(), self.module.file.as_path())];
        files.extend(self.more.iter().map(|it| (None, it.as_path())));
        files
    }

    fn set_up(&self) -> Result<(Reloader, LoadedSettings), SetupError> {
        let mut modules = BTreeMap::new();
        for (name, file) in self.files() {
            let (name, file) = (bundle::name_of(file, name)?, file.to_owned());
            // Check now that the file is readable, so that a mistyped path is reported before `--reset` deletes anything.
            if let Err(source) = std::fs::read(&file) {
                return Err(BundleError::Unreadable { file, source }.into());
            }
            if modules.insert(name.clone(), file).is_some() {
                return Err(SetupError::SameName(name));
            }
        }
        let types = self.types.as_deref();
        let types = types.map(|target| ClientTypes::new(target, &self.module.file));
        let reloader = Reloader::new(modules, types.transpose()?);
        if let Some(file) = &self.config {
            check_sections(file)?;
        }
        let mut variables = variables(self.listen);
        if let Some(file) = &self.policy {
            let name = format!("{VARIABLE_PREFIX}AUTH__POLICY_FILE");
            variables.push((name.into(), file.into()));
        }
        let mut loaded = Settings::load_with(self.config.as_deref(), variables)?;
        loaded.settings.modules.samples = Some(false);
        Ok((reloader, settings::check_files(loaded)?))
    }

    /// Resets and seeds the data directory, once it is known that the port is free.
    fn prepare(&self, node: &NodeBuilder, settings: &Settings) -> Result<(), ExitCode> {
        let address = self.listen;
        std::net::TcpListener::bind(address)
            .map_err(|source| output::failed(&DevError::Listen { address, source }))?;
        let seed = match &self.seed {
            Some(file) => Seed::open(file, &self.files(), node, &settings.modules, self.reset)?,
            None => None,
        };
        data::prepare(self.reset && seed.is_none()).map_err(|error| output::failed(&error))?;
        seed.map_or(Ok(()), |seed| seed.import(settings, self.reset))
    }
}

fn serve(node: NodeBuilder, settings: Settings, reloader: Reloader) -> Result<(), DevError> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .on_thread_start(phalanx_journal::mark_runtime_thread)
        .build()?;
    let outcome = runtime.block_on(until_stopped(node, settings, reloader));
    runtime.shutdown_background();
    phalanx_journal::prepare_for_exit();
    outcome
}

async fn until_stopped(
    node: NodeBuilder,
    settings: Settings,
    reloader: Reloader,
) -> Result<(), DevError> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let node = Box::pin(node.start(settings)).await?;
    let url = format!("http://{}", node.http_address());
    say(&format!(
        "The API and the console are at {url}/ and the data is in {DATA_DIR}. Ctrl-C stops."
    ));
    let reloading = tokio::task::spawn_blocking(move || reloader.run(&url));
    let ended = tokio::select! {
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
        _ = hangup.recv() => Ok(()),
        // `Ok`, because `node.shutdown()` below reports the panic.
        _ = node.panicked() => Ok(()),
        panicked = reloading => panicked.map_err(io::Error::from),
    };
    Box::pin(node.shutdown()).await?;
    Ok(ended?)
}

fn loopback_address(text: &str) -> Result<SocketAddr, AddressError> {
    let port = text.trim_start_matches("localhost").trim_start_matches(':');
    let address: SocketAddr = match port.parse::<u16>() {
        Ok(port) => (Ipv4Addr::LOCALHOST, port).into(),
        Err(_) => text.parse()?,
    };
    match address.ip().is_loopback() {
        true => Ok(address),
        false => Err(AddressError::NotLoopback),
    }
}

/// Rejects sections that are not in `SECTIONS`. Unreadable or invalid TOML is ignored here, because
/// loading the settings reports it with a line number.
fn check_sections(file: &Path) -> Result<(), SetupError> {
    let text = text_file::read(file).unwrap_or_default();
    let document: toml_edit::DocumentMut = text.parse().unwrap_or_default();
    let other = document.iter().find(|(name, _)| !SECTIONS.contains(name));
    other.map_or(Ok(()), |(section, _)| {
        let (file, section) = (file.into(), section.into());
        Err(SetupError::Section { file, section })
    })
}

/// The node's settings, as environment variables.
fn variables(listen: SocketAddr) -> Vec<(OsString, OsString)> {
    let origins =
        FRONT_END_PORTS.map(|port| format!("http://localhost:{port},http://127.0.0.1:{port}"));
    let (listen, origins) = (listen.to_string(), origins.join(","));
    let own = [
        ("NODE__DATA_DIR", DATA_DIR),
        ("NODE__SHUTDOWN_GRACE_MS", "2000"),
        ("HTTP__LISTEN", &listen),
        ("HTTP__SHUTDOWN_LINGER_MS", "0"),
        ("HTTP__ALLOWED_HOSTS", "localhost"),
        ("HTTP__ALLOWED_ORIGINS", &origins),
        ("CLUSTER__NAME", "dev"),
        ("CLUSTER__LISTEN", "127.0.0.1:0"),
        ("CLUSTER__SHARDS", "1"),
        // Small sizes, since the journal reserves this disk space inside the user's project.
        ("JOURNAL__RESERVE_FREE_BYTES", "16777216"),
        ("JOURNAL__WRITE_BUFFER_BYTES", "4194304"),
        ("JOURNAL__INDEX_WRITE_BUFFER_BYTES", "4194304"),
        ("LOG__LEVEL", "warn"),
        ("LOG__FORMAT", "human"),
    ];
    let own = own.map(|(key, value)| (format!("{VARIABLE_PREFIX}{key}").into(), value.into()));
    let overrides = std::env::vars_os().filter(|(name, _)| {
        let key = name
            .to_str()
            .and_then(|it| it.strip_prefix(VARIABLE_PREFIX));
        key.is_some_and(|key| OVERRIDABLE.iter().any(|start| key.starts_with(start)))
    });
    let merged: BTreeMap<_, _> = own.into_iter().chain(overrides).collect();
    merged.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_port_or_on_loopback() {
        for text in ["8081", ":8081", "localhost:8081", "127.0.0.1:8081"] {
            let address = loopback_address(text).unwrap();
            assert_eq!(address.to_string(), "127.0.0.1:8081");
        }
        assert!(loopback_address("[::1]:0").is_ok());
        let refused = loopback_address("0.0.0.0:8081").unwrap_err();
        assert!(matches!(refused, AddressError::NotLoopback));
        let refused = loopback_address("localhost").unwrap_err();
        assert!(matches!(refused, AddressError::Malformed(_)));
    }
}
