//! Turns a JavaScript or TypeScript file into what a node needs to deploy it: a module name and a single source text.
//!
//! Invariant: the text depends on the sources and the version of esbuild, but not on the working
//! directory, nor on the file's byte order mark, Unicode encoding or line endings.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use phalanx_actors::text::{self, NotText};
use phalanx_engine::{EngineError, Engines, Limits, Program};
use phalanx_modules::{InvalidName, check_name};

use super::tool::ToolError;
use super::{esbuild, imports};

const TYPESCRIPT_EXTENSIONS: [&str; 4] = ["ts", "mts", "cts", "tsx"];

/// Limits for running a bundle to read its `api` version. They exceed a node's defaults.
pub(super) const PROBE_LIMITS: Limits = Limits {
    cpu: Duration::from_millis(500),
    heap_bytes: 1 << 30,
    max_state_bytes: usize::MAX,
    is_development: false,
};

/// A module as it is deployed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ModuleSource {
    pub(crate) name: String,
    pub(crate) text: String,
}

/// A module's deployable source text, with the files that it was built from.
#[derive(Debug)]
pub(super) struct Bundle {
    pub(super) text: String,
    /// The imported files, except those in `node_modules`.
    pub(super) inputs: Vec<PathBuf>,
    /// What esbuild has warned of; usually empty.
    pub(super) warnings: String,
}

/// Why a file could not be bundled into a module.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BundleError {
    #[error("`{}` cannot be used: {source}", name.escape_debug())]
    Name { name: String, source: InvalidName },
    #[error(
        "no module name can be derived from {}: rename it, using only ASCII letters, digits, \
         hyphens and underscores, or give --name",
        file.display()
    )]
    FileName { file: PathBuf },
    #[error("failed to read {}: {source}", file.display())]
    Unreadable { file: PathBuf, source: io::Error },
    #[error("{} is empty", file.display())]
    Empty { file: PathBuf },
    #[error("{}:{line} is not valid UTF-8: save the file as UTF-8", file.display())]
    Encoding { file: PathBuf, line: usize },
    #[error(transparent)]
    Tool(#[from] ToolError),
    #[error("failed to bundle {}:\n{messages}", file.display())]
    Refused { file: PathBuf, messages: String },
    #[error("failed to use a temporary directory for esbuild (set TMPDIR to choose another): {0}")]
    Temporary(#[source] io::Error),
    #[error("failed to read the module's `api`: {0}")]
    Engine(#[source] EngineError),
}

/// Reads a module, and bundles it if it is TypeScript or has imports. `name` defaults to the file's
/// stem in `snake_case`. The warnings of esbuild go to standard error.
pub(crate) fn source_of(file: &Path, name: Option<&str>) -> Result<ModuleSource, BundleError> {
    let name = name_of(file, name)?;
    let bundle = build(file)?;
    bundle.warn();
    let text = bundle.text;
    Ok(ModuleSource { name, text })
}

impl Bundle {
    pub(super) fn warn(&self) {
        if !self.warnings.is_empty() {
            crate::cli::settings::warn(&format!("from esbuild:\n{}", self.warnings));
        }
    }
}

pub(super) fn name_of(file: &Path, name: Option<&str>) -> Result<String, BundleError> {
    match name {
        Some(name) => match check_name(name) {
            Ok(()) => Ok(name.to_owned()),
            Err(source) => Err(BundleError::Name {
                name: name.into(),
                source,
            }),
        },
        None => (file.file_stem())
            .map(|stem| snake_case(&stem.to_string_lossy()))
            .filter(|name| check_name(name).is_ok())
            .ok_or_else(|| BundleError::FileName { file: file.into() }),
    }
}

fn snake_case(stem: &str) -> String {
    let mut name = String::new();
    let mut follows_lower_case = false;
    for character in stem.chars() {
        if follows_lower_case && character.is_ascii_uppercase() {
            name.push('_');
        }
        follows_lower_case = character.is_ascii_lowercase();
        name.push(match character {
            '-' | '.' | ' ' => '_',
            other => other.to_ascii_lowercase(),
        });
    }
    name
}

pub(super) fn build(file: &Path) -> Result<Bundle, BundleError> {
    let bytes = read(file)?;
    let decoded = decode(file, &bytes)?;
    if decoded.trim().is_empty() {
        return Err(BundleError::Empty { file: file.into() });
    }
    if !is_typescript(file) && !imports::has_any(&decoded) {
        return Ok(Bundle {
            // Normalizing line endings is safe: JavaScript treats CRLF, CR and LF alike, even in template literals.
            text: decoded.replace("\r\n", "\n").replace('\r', "\n"),
            inputs: Vec::new(),
            warnings: String::new(),
        });
    }
    let replacement = (decoded.as_bytes() != bytes).then_some(decoded.as_str());
    let mut bundle = esbuild::bundle(file, replacement, false)?;
    // `--keep-names` makes a class or function keep its `name` when esbuild renames it. Use it only for `api: 2` and
    // later: an `api: 1` module may have stored the changed names in its events, so they must stay as they are.
    if api_of(&bundle.text)? > 1 {
        bundle = esbuild::bundle(file, replacement, true)?;
    }
    // Check the imports' encoding: esbuild silently replaces invalid UTF-8 in strings.
    for input in &bundle.inputs {
        decode(input, &read(input)?)?;
    }
    Ok(bundle)
}

/// Runs a bundle's top level to read its `api`. Script errors are left for the node to report.
fn api_of(text: &str) -> Result<u8, BundleError> {
    let engines = Engines::new(crate::cli::this_program_as_engine(), 1, PROBE_LIMITS);
    match engines.load(&Program::new(0, "module", text.into()).of_first_runtime()) {
        Ok(loaded) => Ok(loaded.api),
        Err(EngineError::Script(failure)) => Ok(failure.api.unwrap_or(1)),
        Err(error) => Err(BundleError::Engine(error)),
    }
}

pub(super) fn is_typescript(file: &Path) -> bool {
    let extension = file.extension().unwrap_or_default();
    (TYPESCRIPT_EXTENSIONS.iter()).any(|known| extension.eq_ignore_ascii_case(known))
}

fn read(file: &Path) -> Result<Vec<u8>, BundleError> {
    fs::read(file).map_err(|source| BundleError::Unreadable {
        file: file.into(),
        source,
    })
}

fn decode(file: &Path, bytes: &[u8]) -> Result<String, BundleError> {
    let decoded = match bytes {
        // UTF-16 without a byte order mark would pass as UTF-8.
        [0, ..] | [_, 0, ..] => Err(NotText { line: 1 }),
        _ => text::decode(bytes),
    };
    decoded.map_err(|NotText { line }| BundleError::Encoding {
        file: file.into(),
        line,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn built(bytes: &[u8]) -> Result<String, BundleError> {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("seats.js");
        fs::write(&file, bytes).unwrap();
        Ok(source_of(&file, None)?.text)
    }

    #[test]
    fn a_name_is_the_stem_in_snake_case() {
        for (file, name) in [
            ("src/guest-list.ts", "guest_list"),
            ("GuestList.js", "guest_list"),
            ("SEATS.JS", "seats"),
            ("seats.module.ts", "seats_module"),
            ("shop/index.ts", "index"),
        ] {
            assert_eq!(name_of(Path::new(file), None).unwrap(), name);
        }
        for file in ["seats (1).js", "plätze.js", "_seats.js", ".."] {
            let refused = name_of(Path::new(file), None).unwrap_err();
            assert!(matches!(refused, BundleError::FileName { .. }), "{file}");
        }
        let file = Path::new("plätze.js");
        assert_eq!(name_of(file, Some("seats")).unwrap(), "seats");
        for name in ["", "guest-list", "../x", &"a".repeat(65)] {
            let refused = name_of(file, Some(name)).unwrap_err();
            assert!(matches!(refused, BundleError::Name { .. }), "{name}");
        }
    }

    #[test]
    fn encodings_and_line_endings_give_the_same_text() {
        let text = "// Zoë 🎟\nexport default {};\n";
        let marked = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        for bytes in [
            text.replace('\n', "\r").into_bytes(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            marked.clone().into_bytes(),
        ] {
            assert_eq!(built(&bytes).unwrap(), text);
        }
    }

    #[test]
    fn another_encoding_is_refused_with_its_line() {
        for (bytes, place) in [
            (&b"// a\n// Zo\xEB\n"[..], "seats.js:2 "),
            (b"e\0x\0", "seats.js:1 "),
            (b"\xFF\xFE\n\0\n\0\x3C\xD8", "seats.js:3 "),
            (b"\xFF\xFEe\0x", "seats.js:1 "),
        ] {
            let message = built(bytes).unwrap_err().to_string();
            assert!(message.contains(place), "{message}");
        }
        let refused = built(b"\xEF\xBB\xBF\r\n").unwrap_err();
        assert!(matches!(refused, BundleError::Empty { .. }));
    }
}
