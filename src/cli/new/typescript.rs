//! The files of a new TypeScript project: the template, and a copy of the SDK's tarball.
//!
//! The SDK is not published to any registry, so the project depends on that copy by its path.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use super::project::Name;

const SDK_FILE: &str = concat!("phalanx-sdk-", env!("CARGO_PKG_VERSION"), ".tgz");
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

const TEMPLATE: [(&str, &str); 8] = [
    (".gitignore", include_str!("typescript/gitignore.in")),
    ("AGENTS.md", include_str!("typescript/AGENTS.md.in")),
    ("README.md", include_str!("typescript/README.md.in")),
    ("package.json", include_str!("typescript/package.json.in")),
    ("policy.toml", include_str!("typescript/policy.toml.in")),
    ("src/{{module}}.ts", include_str!("typescript/module.ts.in")),
    (
        "test/{{module}}.test.ts",
        include_str!("typescript/module.test.ts.in"),
    ),
    ("tsconfig.json", include_str!("typescript/tsconfig.json.in")),
];

/// Why there is no SDK to copy.
#[derive(Debug, thiserror::Error)]
pub(super) enum SdkError {
    #[error(
        "{SDK_FILE} was not found next to this program. Pass it with --sdk FILE. To build it, \
         run `make sdk` in a Phalanx checkout, which writes it to target/packages"
    )]
    Missing,
    #[error("failed to read the SDK {}: {source}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{} is not a packed npm package, such as {SDK_FILE}", .0.display())]
    NoTarball(PathBuf),
}

/// Every file of the project, as its relative path and its content.
pub(super) fn files(name: &Name, sdk: Option<&Path>) -> Result<Vec<(String, Vec<u8>)>, SdkError> {
    let path = sdk.map(Path::to_owned).or_else(find_sdk);
    let path = path.ok_or(SdkError::Missing)?;
    let tarball = match fs::read(&path) {
        Ok(bytes) if bytes.starts_with(&GZIP_MAGIC) => bytes,
        Ok(_) => return Err(SdkError::NoTarball(path)),
        Err(source) => return Err(SdkError::Unreadable { path, source }),
    };
    let copy = format!("vendor/{SDK_FILE}");
    let fill = |text: &str| {
        text.replace("{{name}}", &name.to_string())
            .replace("{{module}}", &name.snake_case())
            .replace("{{sdk}}", &copy)
    };
    let mut files = Vec::from(TEMPLATE.map(|(path, text)| (fill(path), fill(text).into_bytes())));
    files.push((copy, tarball));
    Ok(files)
}

/// Finds the SDK's tarball. It is next to this executable when installed from the npm package, and in
/// `target/packages` when built in a checkout.
fn find_sdk() -> Option<PathBuf> {
    let program = env::current_exe().ok()?;
    let directory = program.parent()?;
    [directory.to_owned(), directory.join("../packages")]
        .map(|directory| directory.join(SDK_FILE))
        .into_iter()
        .find(|path| path.is_file())
}

/// What to do with the new project.
pub(super) fn next_steps(name: &Name) -> String {
    let note = if scripts_find_phalanx() {
        ""
    } else {
        "\nAdd `phalanx` to your PATH: `npm run dev` and `npm run deploy` need it.\n"
    };
    format!(
        "Created {name}. Next:\n\n  cd {name}\n  npm install\n  npm test\n  npm run dev\n{note}"
    )
}

/// Whether npm scripts can find `phalanx`, on the `PATH` or in an ancestor's `node_modules/.bin`.
fn scripts_find_phalanx() -> bool {
    let here = env::current_dir().unwrap_or_default();
    let path = env::var_os("PATH").unwrap_or_default();
    (here.ancestors().map(|it| it.join("node_modules/.bin")))
        .chain(env::split_paths(&path))
        .any(|directory| directory.join("phalanx").is_file())
}
