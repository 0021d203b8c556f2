//! Settings errors, which report all problems at once.
//!
//! Invariant: each message names the key, its origin (file and line, or variable) and the fix.
//! The operator who reads it has a node that will not start, and needs all three.

use std::fmt;
use std::io;
use std::path::PathBuf;

use thiserror::Error;

use super::origin::Origin;

/// Why the settings could not be loaded; the process exits with code 2.
#[derive(Debug, Error)]
pub enum SettingsError {
    /// The file does not exist.
    #[error(
        "{path}: there is no such file; specify an existing file, or start without a file to use \
         the embedded defaults",
        path = .path.display()
    )]
    Missing {
        /// The file's path, as given by the caller.
        path: PathBuf,
    },
    /// The file cannot be read as text.
    #[error("{path}: the file cannot be read: {source}", path = .path.display())]
    Unreadable {
        /// The file's path, as given by the caller.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The file is not TOML.
    #[error(
        "{path}:{line}:{column}: not valid TOML{at}: {message}",
        path = .path.display(),
        at = .key.as_ref().map(|key| format!(" at `{key}`")).unwrap_or_default(),
    )]
    Syntax {
        /// The file's path, as given by the caller.
        path: PathBuf,
        /// Line of the first mistake, from 1.
        line: usize,
        /// Column of the first mistake in characters, from 1.
        column: usize,
        /// The key on that line, if any.
        key: Option<String>,
        /// What the parser expected.
        message: String,
    },
    /// Every unknown key and invalid value.
    #[error("{}", list(.0))]
    Invalid(Vec<Problem>),
    /// The built-in defaults do not match their types, which is a bug.
    #[error("the embedded defaults are invalid; please report this bug: {0}")]
    BrokenDefaults(#[source] Box<figment::Error>),
}

impl SettingsError {
    /// The individual problems; empty if the file could not be read.
    #[must_use]
    pub fn problems(&self) -> &[Problem] {
        match self {
            Self::Invalid(problems) => problems,
            Self::Missing { .. }
            | Self::Unreadable { .. }
            | Self::Syntax { .. }
            | Self::BrokenDefaults(_) => &[],
        }
    }
}

/// One key that is unknown or has a value that is not allowed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The key with its section, such as `http.listen` or `cluster.peers[1].address`.
    pub key: String,
    /// Where it was set.
    pub origin: Origin,
    /// What is wrong with it.
    pub kind: ProblemKind,
}

/// What is wrong with a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProblemKind {
    /// No such key.
    UnknownKey {
        /// The most similar known key.
        nearest: String,
    },
    /// No such variable.
    UnknownVariable {
        /// The most similar known variable.
        nearest: String,
    },
    /// A section was expected and a value found, or the other way round.
    WrongShape {
        /// What was expected.
        expected: &'static str,
    },
    /// A `[[...]]` block lacks a key that has no default.
    MissingKey,
    /// The value has the wrong type or form.
    BadValue {
        /// The value as it was given.
        found: String,
        /// Why it is invalid.
        reason: String,
        /// The default as an example of the right form, if there is one.
        default: Option<String>,
    },
    /// The value has the right form but breaks a rule.
    BrokenRule {
        /// The rule and the values that break it.
        rule: String,
    },
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, origin, kind } = self;
        match kind {
            ProblemKind::UnknownKey { nearest } => {
                write!(
                    f,
                    "{origin}: unknown key `{key}`; the nearest known key is `{nearest}`"
                )
            }
            ProblemKind::UnknownVariable { nearest } => {
                write!(
                    f,
                    "{origin}: does not match any setting; the nearest known variable is \
                     {nearest} for `{key}`"
                )
            }
            ProblemKind::WrongShape { expected } => {
                write!(f, "{origin}: `{key}` must be {expected}")
            }
            ProblemKind::MissingKey => write!(f, "{origin}: `{key}` is missing and has no default"),
            ProblemKind::BadValue {
                found,
                reason,
                default,
            } => {
                write!(f, "{origin}: bad value {found} for `{key}`: {reason}")?;
                match default {
                    Some(default) => write!(f, " (the default is {default})"),
                    None => Ok(()),
                }
            }
            ProblemKind::BrokenRule { rule } => write!(f, "{origin}: {rule}"),
        }
    }
}

fn list(problems: &[Problem]) -> String {
    let mut text = match problems.len() {
        1 => "1 problem in the settings".to_owned(),
        count => format!("{count} problems in the settings"),
    };
    for problem in problems {
        text.push_str("\n  ");
        text.push_str(&problem.to_string());
    }
    text
}
