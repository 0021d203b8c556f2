//! Installs the pinned generators once, below cargo's target directory, and runs programs.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::{cache_dir, repository, skipped, temp_dir, wait};

const PROGRAMS: &str = "tests/clients";
/// For one installation or one program, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The `bin` directory of a virtual environment with `requirements.txt`; `None` skips the test.
pub fn python(test: &str) -> Option<PathBuf> {
    let home = installed(test, "python3", "requirements.txt", |home| {
        let mut venv = Command::new("python3");
        try_run(venv.args(["-m", "venv", "venv"]).current_dir(home))?;
        let mut pip = Command::new(home.join("venv/bin/pip"));
        pip.args(["install", "--retries=1", "--requirement=requirements.txt"]);
        try_run(pip.current_dir(home))
    })?;
    Some(home.join("venv/bin"))
}

/// The `node_modules` of `package-lock.json`; `None` skips the test.
pub fn node_modules(test: &str) -> Option<PathBuf> {
    let home = installed(test, "node", "package-lock.json", |home| {
        let mut npm = Command::new("npm");
        npm.args(["ci", "--ignore-scripts", "--no-audit", "--fetch-retries=1"]);
        try_run(npm.current_dir(home))
    })?;
    Some(home.join("node_modules"))
}

/// The directory in which `install` has succeeded for this version of the interpreter and the present
/// content of the file `pins`.
pub fn installed(
    test: &str,
    interpreter: &str,
    pins: &str,
    install: impl FnOnce(&Path) -> std::io::Result<()>,
) -> Option<PathBuf> {
    let Ok(version) = Command::new(interpreter).arg("--version").output() else {
        skipped(test, &format!("no {interpreter}"));
        return None;
    };
    let cache = cache_dir().join("clients");
    fs::create_dir_all(&cache).expect("the cache can be made");
    let name = pins.replace('/', "-");
    let lock = File::create(cache.join(format!("{name}.lock"))).expect("a lock file");
    lock.lock().expect("the lock can be taken");
    let home = cache.join(format!("{name}.d"));
    let mut wanted = fs::read(repository().join(PROGRAMS).join(pins)).expect("the pins");
    wanted.extend(version.stdout);
    let marker = home.join("installed");
    if fs::read(&marker).is_ok_and(|found| found == wanted) {
        return Some(home);
    }
    if home.exists() {
        fs::remove_dir_all(&home).expect("the outdated installation can be removed");
    }
    fs::create_dir(&home).expect("the directory can be made");
    copy_programs(&home);
    if let Err(error) = install(&home) {
        let error = error.to_string().replace('\n', " ");
        skipped(test, &format!("failed to install {pins}: {error}"));
        return None;
    }
    fs::write(marker, wanted).expect("the marker can be written");
    Some(home)
}

/// Copies the files of `tests/clients`.
pub fn copy_programs(to: &Path) {
    for entry in fs::read_dir(repository().join(PROGRAMS)).expect("tests/clients") {
        let entry = entry.expect("an entry");
        if entry.path().is_file() {
            fs::copy(entry.path(), to.join(entry.file_name())).expect("a copy");
        }
    }
}

/// Copies a directory with its files' times and modes. `to` must not exist.
pub fn copy_directory(from: &Path, to: &Path) {
    run(Command::new("cp").arg("-a").args([from, to]));
}

/// Runs a program that must succeed.
pub fn run(command: &mut Command) {
    try_run(command).unwrap_or_else(|error| panic!("{error}"));
}

/// The error holds the command and all that it printed.
pub fn try_run(command: &mut Command) -> std::io::Result<()> {
    let directory = temp_dir();
    let path = directory.path().join("output");
    let output = File::create(&path)?;
    command.stdin(Stdio::null());
    command.stdout(output.try_clone()?).stderr(output);
    let outcome = match command.spawn() {
        Err(error) => error.to_string(),
        Ok(mut child) => match wait::poll(TIMEOUT, || child.try_wait().ok().flatten()) {
            Some(status) if status.success() => return Ok(()),
            Some(status) => status.to_string(),
            None => {
                child.kill()?;
                child.wait()?;
                format!("not finished after {TIMEOUT:?}")
            }
        },
    };
    let printed = fs::read_to_string(path)?;
    let message = format!("{command:?}: {outcome}\n{printed}");
    Err(std::io::Error::other(message))
}
