//! Secrets in files, which are read again when they change.
//!
//! Invariant: nothing that a file holds appears in an error, in a log or in `Debug`.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How often a file is read again while its secret is in use.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// Why a file holds no usable secret.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    #[error("failed to read {}: {source}", file.display())]
    Unreadable { file: PathBuf, source: io::Error },
    #[error("{} is empty", .0.display())]
    Empty(PathBuf),
    #[error("{} must hold {}", file.display(), expected.0)]
    Malformed { file: PathBuf, expected: Expected },
}

/// Describes a secret file's expected format, completing the message "FILE must hold ...". It never quotes the
/// file's contents.
#[derive(Debug)]
pub struct Expected(pub String);

/// A secret read from a file. If the file becomes unusable, the last valid secret stays in use.
pub struct SecretFile<T = String> {
    file: PathBuf,
    parse: fn(&str) -> Result<T, Expected>,
    state: Mutex<State<T>>,
}

struct State<T> {
    text: String,
    secret: Arc<T>,
    read_at: Instant,
    /// Whether the last read failed. Only the first of consecutive failures is logged.
    is_failing: bool,
}

impl<T> fmt::Debug for SecretFile<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SecretFile").field(&self.file).finish()
    }
}

impl SecretFile {
    /// Reads a password or a token.
    pub fn text(file: &Path) -> Result<Self, SecretError> {
        Self::parsed(file, |text| Ok(text.to_owned()))
    }
}

impl<T> SecretFile<T> {
    /// Reads a file. `parse` gets its text without a byte order mark or surrounding white space.
    pub fn parsed(
        file: &Path,
        parse: fn(&str) -> Result<T, Expected>,
    ) -> Result<Self, SecretError> {
        let text = read(file)?;
        let secret = parse(&text).map_err(|expected| malformed(file, expected))?;
        Ok(Self {
            file: file.to_owned(),
            parse,
            state: Mutex::new(State {
                text,
                secret: Arc::new(secret),
                read_at: Instant::now(),
                is_failing: false,
            }),
        })
    }

    /// Returns the current secret. The `Arc` stays the same until the file's text changes, so callers can use
    /// `Arc::ptr_eq` to decide when to log in again. If the file becomes unusable, returns the previous
    /// secret.
    pub fn current(&self) -> Arc<T> {
        let mut state = self.state.lock();
        if state.read_at.elapsed() >= RELOAD_INTERVAL {
            let reloaded = self.reload(&mut state);
            if let (Err(error), false) = (&reloaded, state.is_failing) {
                crate::warn!(%error, "failed to reload a secret file; keeping the previous secret");
            }
            state.is_failing = reloaded.is_err();
            state.read_at = Instant::now();
        }
        Arc::clone(&state.secret)
    }

    fn reload(&self, state: &mut State<T>) -> Result<(), SecretError> {
        let text = read(&self.file)?;
        if text != state.text {
            let secret = (self.parse)(&text).map_err(|expected| malformed(&self.file, expected))?;
            (state.text, state.secret) = (text, Arc::new(secret));
            crate::info!(file = %self.file.display(), "reloaded a secret");
        }
        Ok(())
    }
}

fn malformed(file: &Path, expected: Expected) -> SecretError {
    let file = file.to_owned();
    SecretError::Malformed { file, expected }
}

fn read(file: &Path) -> Result<String, SecretError> {
    let text = super::text_file::read(file).map_err(|source| SecretError::Unreadable {
        file: file.to_owned(),
        source,
    })?;
    match text.trim() {
        "" => Err(SecretError::Empty(file.to_owned())),
        secret => Ok(secret.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_the_interval<T>(secret: &SecretFile<T>) -> Arc<T> {
        secret.state.lock().read_at -= RELOAD_INTERVAL;
        secret.current()
    }

    #[test]
    fn a_secret_is_the_same_however_an_editor_saved_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let utf16 = b"\xff\xfep\0w\0\r\0\n\0";
        for saved in [&b"pw"[..], b" pw\r\n", b"\xef\xbb\xbfpw\n", utf16] {
            std::fs::write(&file, saved).unwrap();
            assert_eq!(*SecretFile::text(file.path()).unwrap().current(), "pw");
        }
    }

    #[test]
    fn a_change_is_taken_and_an_unusable_file_is_not() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "1").unwrap();
        let number = |text: &str| text.parse::<u8>().map_err(|_| Expected("a number".into()));
        let secret = SecretFile::parsed(file.path(), number).unwrap();
        let first = secret.current();

        for same_or_unusable in ["1\n", "", "hunter2"] {
            std::fs::write(&file, same_or_unusable).unwrap();
            assert!(Arc::ptr_eq(&first, &after_the_interval(&secret)));
        }
        let error = SecretFile::parsed(file.path(), number).unwrap_err();
        assert!(error.to_string().ends_with(" must hold a number"));
        assert!(!format!("{error:?}").contains("hunter2"));

        std::fs::write(&file, "2").unwrap();
        assert_eq!(*after_the_interval(&secret), 2);
    }
}
