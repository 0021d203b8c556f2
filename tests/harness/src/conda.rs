//! Finds a third-party program, or installs conda-forge's build of it.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, io};

/// `program` from the `PATH`, or else from `package`, which micromamba installs below `cache`.
///
/// # Errors
/// When there is neither, which is a reason to skip a test.
pub fn find_or_install(cache: &Path, package: &str, program: &str) -> io::Result<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let mut candidates = env::split_paths(&path).map(|folder| folder.join(program));
    if let Some(found) = candidates.find(|candidate| candidate.is_file()) {
        return Ok(found);
    }
    fs::create_dir_all(cache)?;
    let lock = File::create(cache.join(format!("{package}.lock")))?;
    lock.lock()?;
    let home = cache.join(package);
    let installed = home.join("bin").join(program);
    if installed.exists() {
        return Ok(installed);
    }
    let output = Command::new("micromamba")
        .args([
            "create",
            "--yes",
            "--quiet",
            "--override-channels",
            "--channel",
            "conda-forge",
        ])
        .arg("--prefix")
        .arg(&home)
        .arg(package)
        .output()
        .map_err(|_| io::Error::other(format!("neither {program} nor micromamba is installed")))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr).replace('\n', " ");
        return Err(io::Error::other(format!(
            "failed to install {package}: {said}"
        )));
    }
    Ok(installed)
}
