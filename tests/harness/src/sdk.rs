//! The pinned packages of `modules/sdk`, with which the manual's examples in TypeScript run.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use crate::tools::{run, try_run};
use crate::{cache_dir, repository, skipped, temp_dir};

/// Lets the files in `directory` import the SDK and zod, and gives them esbuild. `None` skips the test.
pub fn link_packages(test: &str, directory: &Path) -> Option<()> {
    let tools = cache_dir().join("sdk");
    let mut install = Command::new(repository().join("scripts/sdk"));
    if let Err(error) = try_run(install.arg("install").env("SDK_TOOLS", &tools)) {
        skipped(test, &error.to_string());
        return None;
    }
    let packages = directory.join("node_modules");
    fs::create_dir_all(&packages).unwrap();
    for name in [".bin", "zod"] {
        symlink(tools.join("node_modules").join(name), packages.join(name)).unwrap();
    }
    // Not the copy in `tools`, which an installation may delete and write again.
    let sdk = repository().join("modules/sdk");
    symlink(sdk, packages.join("phalanx-sdk")).unwrap();
    Some(())
}

/// A module in TypeScript, as the one text that a node takes. `None` skips the test.
pub fn bundled(test: &str, source: &str) -> Option<String> {
    let home = temp_dir();
    link_packages(test, home.path())?;
    fs::write(home.path().join("module.ts"), source).unwrap();
    let mut esbuild = Command::new(home.path().join("node_modules/.bin/esbuild"));
    esbuild.args(["module.ts", "--bundle", "--outfile=bundle.js"]);
    esbuild.args(["--format=esm", "--platform=neutral", "--target=es2022"]);
    run(esbuild.current_dir(home.path()));
    Some(fs::read_to_string(home.path().join("bundle.js")).unwrap())
}
