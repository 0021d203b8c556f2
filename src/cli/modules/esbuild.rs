//! Bundles a module and its imports with the project's esbuild.

use std::collections::BTreeMap;
use std::env::consts::{ARCH, OS};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Component, Path, PathBuf};
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::bundle::{Bundle, BundleError, is_typescript};
use super::tool;

const OPTIONS: [&str; 11] = [
    "--bundle",
    "--format=esm",
    // The engine is neither Node.js nor a browser. The `neutral` platform has no default for
    // `--main-fields`, so that is set too.
    "--platform=neutral",
    "--main-fields=module,main",
    "--define:process.env.NODE_ENV=\"production\"",
    "--target=es2022",
    "--charset=utf8",
    "--sourcemap=external",
    "--sources-content=false",
    "--log-level=warning",
    "--color=false",
];

// The names of the files in the temporary directory. esbuild writes its output there rather than to standard output,
// because only then does it produce the metafile that lists its inputs.
const STDIN: &str = "stdin";
const CODE: &str = "module.js";
const MAP: &str = "module.js.map";
const METAFILE: &str = "meta.json";

#[derive(Debug, Deserialize)]
struct Metafile {
    inputs: BTreeMap<PathBuf, IgnoredAny>,
}

/// Bundles a file. `replacement`, if given, is used in place of the file's content. It is for files that had to be
/// decoded first, because esbuild reads only UTF-8.
pub(super) fn bundle(
    file: &Path,
    replacement: Option<&str>,
    keeps_names: bool,
) -> Result<Bundle, BundleError> {
    let entry = file.canonicalize();
    let entry = entry.map_err(|source| BundleError::Unreadable {
        file: file.into(),
        source,
    })?;
    let purpose = "a module in TypeScript or with imports";
    let program = tool::find("esbuild", "--save-dev", purpose, &[&entry])?;
    let temporary = tempfile::tempdir().map_err(BundleError::Temporary)?;
    let scratch = temporary.path().canonicalize();
    let scratch = scratch.map_err(BundleError::Temporary)?;
    // Run esbuild in the entry file's directory. Its output contains paths relative to its working directory, and must
    // not depend on where the user runs this command.
    let directory = entry.parent().unwrap_or(&entry);
    let mut command = Command::new(native_binary(&program).unwrap_or(program));
    command.current_dir(directory).args(OPTIONS);
    command.args(keeps_names.then_some("--keep-names"));
    command.arg(option("--outfile=", &scratch.join(CODE)));
    command.arg(option("--metafile=", &scratch.join(METAFILE)));
    add_entry(&mut command, &entry, replacement, &scratch).map_err(BundleError::Temporary)?;

    let output = tool::run(&mut command)?;
    let messages = tool::messages(&output);
    if !output.status.success() {
        let (file, messages) = (file.into(), with_hints(messages));
        return Err(BundleError::Refused { file, messages });
    }
    Ok(Bundle {
        text: code_with_map(&scratch, directory).map_err(BundleError::Temporary)?,
        inputs: own_inputs(&scratch, directory).map_err(BundleError::Temporary)?,
        warnings: messages,
    })
}

fn option(name: &str, value: &Path) -> OsString {
    [name.as_ref(), value.as_os_str()].into_iter().collect()
}

fn add_entry(
    command: &mut Command,
    entry: &Path,
    replacement: Option<&str>,
    scratch: &Path,
) -> io::Result<()> {
    let Some(text) = replacement else {
        command.arg(entry);
        return Ok(());
    };
    fs::write(scratch.join(STDIN), text)?;
    command.stdin(File::open(scratch.join(STDIN))?);
    command.arg(option("--sourcefile=", entry));
    if is_typescript(entry) {
        command.arg("--loader=ts");
    }
    // esbuild does not look for `tsconfig.json` when it reads from standard input.
    let mut candidates = entry.ancestors().map(|it| it.join("tsconfig.json"));
    if let Some(config) = candidates.find(|it| it.is_file()) {
        command.arg(option("--tsconfig=", &config));
    }
    Ok(())
}

/// Finds the native esbuild binary. npm's launcher can be a Node.js script, which adds 100 ms to
/// each save.
fn native_binary(launcher: &Path) -> Option<PathBuf> {
    let os = if OS == "macos" { "darwin" } else { OS };
    let arch = match ARCH {
        "x86_64" => "x64",
        "aarch64" => "arm64",
        _ => return None,
    };
    let package = launcher.parent()?.join("../esbuild").canonicalize().ok()?;
    let binary = format!("@esbuild/{os}-{arch}/bin/esbuild");
    let nested = package.join("node_modules").join(&binary);
    let candidates = [nested, package.parent()?.join(&binary)];
    candidates.into_iter().find(|binary| binary.is_file())
}

/// Adds advice where esbuild's own is missing or does not apply to modules.
fn with_hints(mut messages: String) -> String {
    if messages.contains("built into node") {
        let kept = messages
            .lines()
            .filter(|it| !it.contains("--platform=node"));
        messages = kept.collect::<Vec<_>>().join("\n");
        messages += "\nA Phalanx module cannot do I/O or import Node.js built-in modules. For random values, `decide` \
            has `context.uuid()` and `context.randomHex(bytes)`.";
    }
    if messages.contains(r#"Unexpected "\xf"#) {
        messages += "\nThat file seems to be UTF-16. Save imported files as UTF-8.";
    }
    messages
}

/// The code with an inline source map, whose paths are relative to `directory`.
fn code_with_map(scratch: &Path, directory: &Path) -> io::Result<String> {
    let code = fs::read_to_string(scratch.join(CODE))?;
    let mut map: Value = serde_json::from_slice(&fs::read(scratch.join(MAP))?)?;
    let sources = map.get_mut("sources").and_then(Value::as_array_mut);
    for source in sources.into_iter().flatten() {
        if let Some(url) = source.as_str().filter(|url| url.starts_with("../")) {
            let path = percent_decode_str(url).decode_utf8_lossy();
            let path = rebase(Path::new(&*path), scratch, directory);
            *source = path.to_string_lossy().into();
        }
    }
    let map = STANDARD.encode(map.to_string());
    Ok(format!(
        "{code}//# sourceMappingURL=data:application/json;base64,{map}\n"
    ))
}

/// Converts a path relative to `from` into one relative to `to`. Both directories are canonical.
fn rebase(path: &Path, from: &Path, to: &Path) -> PathBuf {
    let mut absolute = from.to_owned();
    for component in path.components() {
        if component == Component::ParentDir {
            absolute.pop();
        } else {
            absolute.push(component);
        }
    }
    let mut upwards = PathBuf::new();
    for ancestor in to.ancestors() {
        if let Ok(below) = absolute.strip_prefix(ancestor) {
            return upwards.join(below);
        }
        upwards.push(Component::ParentDir);
    }
    absolute
}

fn own_inputs(scratch: &Path, directory: &Path) -> io::Result<Vec<PathBuf>> {
    let metafile: Metafile = serde_json::from_slice(&fs::read(scratch.join(METAFILE))?)?;
    let is_own = |input: &PathBuf| input.iter().all(|part| part != "node_modules");
    let inputs = metafile.inputs.into_keys().filter(is_own);
    // Skip inputs that are not files, such as `data:` URLs.
    let files = inputs.flat_map(|input| directory.join(input).canonicalize());
    Ok(files.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_rebased_wherever_the_temporary_directory_is() {
        for (path, from, rebased) in [
            ("../../app/src/seats.ts", "/tmp/x", "seats.ts"),
            ("../../src/lib/a.ts", "/app/tmp/x", "lib/a.ts"),
            ("../node_modules/z.js", "/app/x", "../node_modules/z.js"),
            ("../../app/src2/a.ts", "/tmp/x", "../src2/a.ts"),
        ] {
            let found = rebase(Path::new(path), Path::new(from), Path::new("/app/src"));
            assert_eq!(found, Path::new(rebased));
        }
    }
}
