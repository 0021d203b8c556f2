//! Reports the outcome of each request, effect and parked item to `phalanx dev`.
//!
//! Invariant: these reports bypass the log, so no log level shows them. They quote the messages of modules, which may
//! hold personal data. Without an observer, a report costs one atomic load.

use std::sync::OnceLock;

static OBSERVER: OnceLock<fn(&Activity)> = OnceLock::new();

/// Something that has happened. Its texts come from users, and are not escaped.
#[derive(Debug)]
pub struct Activity {
    /// One word, such as `command` or `timer`.
    pub kind: &'static str,
    /// The aggregate, or else the view, the inbox or the path.
    pub subject: String,
    /// The command, or what else was asked of the subject.
    pub action: String,
    pub outcome: String,
    /// Also true for a rejection that nobody is told of.
    pub is_failure: bool,
}

/// Sets the process's observer, which must not block. Only the first call has an effect.
pub fn observe(observer: fn(&Activity)) {
    OBSERVER.get_or_init(|| observer);
}

/// Whether reports are shown. If so, a warning that says less than a report can be left out.
#[inline]
pub fn is_observed() -> bool {
    OBSERVER.get().is_some()
}

/// Calls `describe` only if there is an observer.
#[inline]
pub fn report(describe: impl FnOnce() -> Activity) {
    if let Some(observer) = OBSERVER.get() {
        observer(&describe());
    }
}

/// The outcome of an accepted command: the types of its events.
pub fn events(types: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let types: Vec<String> = types.into_iter().map(|it| it.as_ref().into()).collect();
    match types.is_empty() {
        true => "no events".to_owned(),
        false => types.join(", "),
    }
}
