//! Finds and runs the npm programs of the user's project. It installs nothing.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// Why a program did not run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ToolError {
    #[error(
        "{purpose} needs {name}, which is neither in a node_modules/.bin above {} nor on the PATH; \
         install it with `npm install {install_flag} {name}`",
        file.display()
    )]
    Missing {
        name: &'static str,
        install_flag: &'static str,
        purpose: &'static str,
        file: PathBuf,
    },
    #[error("failed to run {}: {source}", program.display())]
    Start { program: PathBuf, source: io::Error },
}

/// The program in the nearest `node_modules/.bin` above one of the files, or else on the `PATH`.
pub(super) fn find(
    name: &'static str,
    install_flag: &'static str,
    purpose: &'static str,
    files: &[&Path],
) -> Result<PathBuf, ToolError> {
    let absolute = |path: &Path| path.canonicalize().or_else(|_| std::path::absolute(path));
    let files: Vec<PathBuf> = files.iter().flat_map(|file| absolute(file)).collect();
    let above = files.iter().flat_map(|file| file.ancestors().skip(1));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = above
        .map(|directory| directory.join("node_modules/.bin"))
        .chain(std::env::split_paths(&path))
        .flat_map(|directory| std::path::absolute(directory.join(name)))
        .find(|program| program.is_file());
    found.ok_or_else(|| ToolError::Missing {
        name,
        install_flag,
        purpose,
        file: files.first().cloned().unwrap_or_default(),
    })
}

pub(super) fn run(command: &mut Command) -> Result<Output, ToolError> {
    command.output().map_err(|source| ToolError::Start {
        program: command.get_program().into(),
        source,
    })
}

/// A program's standard error, or its exit status if it failed silently.
pub(super) fn messages(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr);
    match text.trim() {
        "" if !output.status.success() => format!("it exited with {}", output.status),
        text => super::printable_lines(text),
    }
}
