//! Resolves path settings: where a relative path starts, and unexpanded shell syntax (quotes, `~` and variables).
//!
//! If the data directory were resolved to another place, the node would create it and start without its data.
//!
//! Invariant: a path that exists as written is used as written, because a node may already keep its
//! data there.

use std::path::{Path, PathBuf};

use thiserror::Error;

use super::environment::unquoted;

pub(super) const DATA_DIR: &str = "node.data_dir";
/// The file that every data directory has.
const DATA_DIR_MARKER: &str = "format";

/// Why a path is ambiguous.
#[derive(Debug, Error)]
pub(super) enum Ambiguous {
    #[error("starts or ends with a stray quote; remove it")]
    Quote,
    #[error("holds a variable, but variables are not expanded; write the full path")]
    Variable,
    #[error("starts with `~`, but HOME is not set; write the full path")]
    NoHome,
    #[error("starts with `~name`, which is not expanded; write the full path")]
    OtherHome,
    #[error(
        "starts at the settings file, and so means {meant:?}; but {what} is at {former:?}, below the working \
         directory. To keep using it, set the key to {former:?}, or move it"
    )]
    Elsewhere {
        what: &'static str,
        meant: PathBuf,
        former: PathBuf,
    },
    #[error(
        "starts at the settings file, and so means {meant:?}; but {former:?}, below the working directory, has data \
         too. Set the key to the full path of the right one"
    )]
    TwoDirectories { meant: PathBuf, former: PathBuf },
}

/// The directory at which the relative paths of a settings file start. `None` if that is the working directory, as it
/// is for `/dev/stdin` or a pipe.
pub(super) fn directory_of(file: &Path) -> Option<PathBuf> {
    let directory = std::path::absolute(file.parent()?).ok()?;
    (file.is_file() && directory != Path::new("/dev")).then_some(directory)
}

/// Makes a relative path start at `directory`. Releases up to 0.6.0 started it at the working directory, so this refuses
/// if that place has data, or if only it has the file. Returns a warning if both have the file.
pub(super) fn start_at(
    directory: &Path,
    key: &str,
    path: &mut PathBuf,
) -> Result<Option<String>, Ambiguous> {
    if path.is_absolute() || path.as_os_str().is_empty() {
        return Ok(None);
    }
    let found = |place: &Path| match key {
        DATA_DIR => place.join(DATA_DIR_MARKER).canonicalize().ok(),
        _ => place.canonicalize().ok(),
    };
    let former = std::path::absolute(&path).unwrap_or_else(|_| path.clone());
    let meant = directory.join(&path);
    path.clone_from(&meant);
    match (found(&meant), found(&former)) {
        (None, Some(_)) => Err(Ambiguous::Elsewhere {
            what: if key == DATA_DIR {
                "the data"
            } else {
                "the file"
            },
            meant,
            former,
        }),
        (Some(one), Some(other)) if one != other && key == DATA_DIR => {
            Err(Ambiguous::TwoDirectories { meant, former })
        }
        (Some(one), Some(other)) if one != other => Ok(Some(format!(
            "starts at the settings file, and so means {meant:?}, not {former:?}, which also exists; write the full path"
        ))),
        _ => Ok(None),
    }
}

/// Resolves shell syntax in a path that starts at `directory`, and returns a warning if it had any.
pub(crate) fn resolve(
    path: &mut PathBuf,
    directory: Option<&Path>,
    home: Option<&Path>,
) -> Result<Option<String>, Ambiguous> {
    let Some(written) = path.to_str() else {
        return Ok(None);
    };
    let meant = meant(written, home);
    if meant.as_ref().is_ok_and(|meant| meant == path) {
        return Ok(None);
    }
    // If it is unknown whether the path exists, assume that it does: it may hold data.
    let mut places = directory
        .map(|it| it.join(&path))
        .into_iter()
        .chain([path.clone()]);
    if let Some(literal) = places.find(|it| it.try_exists().unwrap_or(true)) {
        let literal = std::path::absolute(&literal).unwrap_or(literal);
        return Ok(Some(format!(
            "is taken literally, without shell expansion, because {literal:?} exists; if you meant another path, \
             stop the node, move the contents there and set the full path"
        )));
    }
    *path = meant?;
    Ok(Some(format!("is read as {path:?}")))
}

fn meant(written: &str, home: Option<&Path>) -> Result<PathBuf, Ambiguous> {
    const QUOTES: [char; 7] = [
        '"', '\'', '`', '\u{201c}', '\u{201d}', '\u{2018}', '\u{2019}',
    ];
    let text = unquoted(written);
    let unpaired = text.ends_with(QUOTES) && text.matches(QUOTES).count() % 2 == 1;
    if text.starts_with(QUOTES) || unpaired {
        return Err(Ambiguous::Quote);
    }
    if text.starts_with('$') || ["/$", "${", "$("].iter().any(|s| text.contains(s)) {
        return Err(Ambiguous::Variable);
    }
    match Path::new(text).strip_prefix("~") {
        Ok(rest) => Ok(home.ok_or(Ambiguous::NoHome)?.join(rest)),
        Err(_) if text.starts_with('~') => Err(Ambiguous::OtherHome),
        Err(_) => Ok(PathBuf::from(text)),
    }
}
