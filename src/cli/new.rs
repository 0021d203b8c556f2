//! `phalanx new NAME`: writes a project in Rust or TypeScript from a template.

mod project;
mod typescript;

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::{fs, io};

use clap::Args;
use clap::builder::NonEmptyStringValueParser;

use self::project::{Name, SETUP_SCRIPT, Source};
use super::output;

#[derive(Debug, Args)]
#[command(
    after_help = "Without an option, the project is in Rust and depends on the checkout that this program was \
                  built from. If micromamba or conda is installed, a prebuilt RocksDB is \
                  downloaded to ~/.cache/phalanx; ROCKSDB_COMPILE=1 prevents that."
)]
pub(crate) struct Arguments {
    /// The name of the package and of its new directory
    name: Name,
    /// Depend on Phalanx in this git repository
    #[arg(long, value_name = "URL", group = "source", value_parser = NonEmptyStringValueParser::new())]
    git: Option<String>,
    /// The commit or tag to use from the --git repository
    #[arg(long, requires = "git", conflicts_with_all = ["path", "crate_version"], value_parser = NonEmptyStringValueParser::new())]
    rev: Option<String>,
    /// Depend on this checkout of Phalanx
    #[arg(long, value_name = "DIR", group = "source")]
    path: Option<PathBuf>,
    /// Depend on this version in a registry that has `phalanx` and `phalanx-actors`
    #[arg(long, value_name = "REQ", group = "source", value_parser = NonEmptyStringValueParser::new())]
    crate_version: Option<String>,
    /// Write a module in TypeScript, which needs Node.js and no Rust
    #[arg(long, group = "source", conflicts_with = "rev")]
    typescript: bool,
    /// The SDK's tarball for a TypeScript project; defaults to the one that comes with this program
    #[arg(long, value_name = "FILE", requires = "typescript", conflicts_with_all = ["git", "path", "crate_version"])]
    sdk: Option<PathBuf>,
}

/// Why no project was written.
#[derive(Debug, thiserror::Error)]
enum NewError {
    #[error("`{0}` already exists: choose another name or remove it")]
    Exists(Name),
    #[error("`{name}` is the name of {owner}: choose another")]
    Reserved { name: Name, owner: &'static str },
    #[error(transparent)]
    Sdk(#[from] typescript::SdkError),
    #[error("--path {}: {source}", path.display())]
    Path { path: PathBuf, source: io::Error },
    #[error(
        "the checkout that this program was built from is not available: pass --git URL, --path DIR or \
         --crate-version REQ"
    )]
    NoSource,
    #[error("failed to write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
}

impl Arguments {
    pub(super) fn run(self) -> ExitCode {
        let created = if self.typescript {
            self.create_in_typescript()
        } else {
            self.create_in_rust()
        };
        match created {
            Ok(next_steps) => output::result(next_steps.as_bytes()),
            Err(error @ NewError::Write { .. }) => output::failed(&error),
            Err(error) => output::unusable(&error),
        }
    }

    /// Creates a TypeScript project, and returns the text that tells the user what to do next.
    fn create_in_typescript(&self) -> Result<String, NewError> {
        let files = typescript::files(&self.name, self.sdk.as_deref())?;
        create(&self.name, files)?;
        Ok(typescript::next_steps(&self.name))
    }

    /// Creates a Rust project, and returns the text that tells the user what to do next.
    fn create_in_rust(&self) -> Result<String, NewError> {
        let name = &self.name;
        if let Some(owner) = name.clash_in_rust() {
            let name = name.clone();
            return Err(NewError::Reserved { name, owner });
        }
        let source = self.source()?;
        create(name, project::files(name, &source))?;
        let setup = if set_up_rocksdb(name) {
            String::new()
        } else {
            format!("./{SETUP_SCRIPT}\n  ")
        };
        Ok(format!(
            "Created {name}, which depends on Phalanx with {source}. Next:\n\n  \
             cd {name}\n  \
             {setup}cargo test\n  \
             cargo run --features server -- serve --config node.toml\n"
        ))
    }

    fn source(&self) -> Result<Source, NewError> {
        if let Some(url) = self.git.clone() {
            let rev = self.rev.clone();
            Ok(Source::Git { url, rev })
        } else if let Some(requirement) = self.crate_version.clone() {
            Ok(Source::Registry(requirement))
        } else if let Some(path) = self.path.clone() {
            checkout(&path).map_err(|source| NewError::Path { path, source })
        } else {
            checkout(Path::new(env!("CARGO_MANIFEST_DIR"))).map_err(|_| NewError::NoSource)
        }
    }
}

/// The checkout at `path`, made absolute because Cargo resolves it from the new directory.
fn checkout(path: &Path) -> io::Result<Source> {
    let path = path.canonicalize()?;
    if !path.join("Cargo.toml").is_file() || !path.join("actors/Cargo.toml").is_file() {
        return Err(io::Error::other(
            "not a checkout of Phalanx: expected Cargo.toml and actors/Cargo.toml in it",
        ));
    }
    let path = path.into_os_string().into_string();
    path.map(Source::Path)
        .map_err(|_| io::Error::other("Cargo needs a path that is valid UTF-8"))
}

/// Writes the project into a new directory, and removes the directory again if that fails.
fn create(
    name: &Name,
    files: impl IntoIterator<Item = (impl AsRef<Path>, impl AsRef<[u8]>)>,
) -> Result<(), NewError> {
    let root = PathBuf::from(name.to_string());
    fs::create_dir(&root).map_err(|source| match source.kind() {
        io::ErrorKind::AlreadyExists => NewError::Exists(name.clone()),
        _ => NewError::Write {
            path: root.clone(),
            source,
        },
    })?;
    for (file, content) in files {
        let path = root.join(file);
        let is_script = content.as_ref().starts_with(b"#!/");
        let mode = if is_script { 0o777 } else { 0o666 };
        let written = fs::create_dir_all(path.parent().unwrap_or(&root))
            .and_then(|()| {
                fs::File::options()
                    .write(true)
                    .create_new(true)
                    .mode(mode)
                    .open(&path)
            })
            .and_then(|mut file| file.write_all(content.as_ref()));
        if let Err(source) = written {
            // Ignore a failed cleanup, so that the original write error is reported.
            fs::remove_dir_all(&root).ok();
            return Err(NewError::Write { path, source });
        }
    }
    Ok(())
}

/// Runs the new project's RocksDB setup script, and returns whether it succeeded. The script prints its own errors. A
/// failure is not fatal, because the user can run the script later.
fn set_up_rocksdb(name: &Name) -> bool {
    Command::new("sh")
        .arg(format!("./{SETUP_SCRIPT}"))
        .current_dir(name.to_string())
        .stdin(Stdio::null())
        .status()
        .is_ok_and(|status| status.success())
}
