//! Searches decompressed files for what a purge must have removed.

use std::fmt::Write as _;
use std::path::PathBuf;

use harness::cluster::SOON;
use harness::erasure::{Content, contents};
use harness::wait;

use super::model::{Model, Person, Value};

/// A failure prints at most this many findings.
const MAX_FINDINGS: usize = 40;

/// Something that a file may hold.
#[derive(Debug)]
enum Trace {
    /// A payload or an ordinary key.
    Marker(String),
    Hash(Value),
    /// A record or another stored value with both the aggregate's id and the value's hash.
    Link(Person, Value),
}

impl Trace {
    /// An excerpt of the content that shows the trace.
    fn find(&self, content: &Content) -> Option<String> {
        match self {
            Self::Marker(text) => content.find(text.as_bytes()),
            Self::Hash(value) => hash_forms(*value).iter().find_map(|it| content.find(it)),
            Self::Link(person, value) => hash_forms(*value)
                .iter()
                .find_map(|it| content.find_together(it, person.id().as_bytes())),
        }
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("a string can grow");
        text
    })
}

/// A hash as bytes and as text, and each of these as RocksDB prints a key in its own log. The first bytes are left out,
/// because a table does not repeat the prefix that a key shares with the one before it.
fn hash_forms(value: Value) -> [Vec<u8>; 4] {
    let bytes = value.hash().split_off(8);
    let text = hex(&bytes);
    let printed = |key: &[u8]| hex(key).to_uppercase().into_bytes();
    let (printed_bytes, printed_text) = (printed(&bytes), printed(text.as_bytes()));
    [bytes, text.into_bytes(), printed_bytes, printed_text]
}

/// What to search for once all erased aggregates are purged.
pub(super) struct Search {
    forbidden: Vec<Trace>,
    /// The traces of a live aggregate, which show that the search can see into the files.
    required: Vec<Trace>,
}

impl Search {
    /// `control` is a live aggregate that holds values, and all of whose commands were stored.
    pub(super) fn new(model: &Model, control: Person) -> Self {
        let (mut forbidden, mut required) = (Vec::new(), Vec::new());
        for (text, owners) in &model.markers {
            if owners.iter().all(|it| model.erased.contains(it)) {
                forbidden.push(Trace::Marker(text.clone()));
            } else if owners.contains(&control) {
                required.push(Trace::Marker(text.clone()));
            }
        }
        for (value, users) in &model.users {
            if model.is_abandoned(*value) {
                forbidden.push(Trace::Hash(*value));
            } else {
                let purged = users.intersection(&model.erased);
                forbidden.extend(purged.map(|person| Trace::Link(*person, *value)));
            }
        }
        for value in model.values_of(control) {
            required.extend([Trace::Hash(value), Trace::Link(control, value)]);
        }
        // Hashes and links first, so that the limit on findings does not hide them.
        forbidden.sort_by_key(|trace| matches!(trace, Trace::Marker(_)));
        Self {
            forbidden,
            required,
        }
    }

    /// How many hashes, and how many links, must be gone.
    pub(super) fn counts(&self) -> [usize; 2] {
        let traces = || self.forbidden.iter();
        [
            traces().filter(|it| matches!(it, Trace::Hash(_))).count(),
            traces().filter(|it| matches!(it, Trace::Link(..))).count(),
        ]
    }

    /// Asserts that these directories hold no forbidden trace, and that together they hold each required one.
    pub(super) fn check(&self, directories: &[PathBuf]) {
        let mut missing: Vec<&Trace> = Vec::new();
        // A running node may move rows to a new file during the search, which is then repeated.
        let is_complete = wait::poll(SOON, || {
            let files: Vec<Content> = directories.iter().flat_map(|it| contents(it)).collect();
            self.assert_none_forbidden(&files);
            let is_missing = |trace: &&Trace| files.iter().all(|it| trace.find(it).is_none());
            missing = self.required.iter().filter(is_missing).collect();
            missing.is_empty().then_some(())
        });
        assert!(
            is_complete.is_some(),
            "the search does not find {missing:?} of a live aggregate in {directories:?}"
        );
    }

    fn assert_none_forbidden(&self, files: &[Content]) {
        let mut findings = Vec::new();
        for trace in &self.forbidden {
            let found = files
                .iter()
                .filter_map(|file| Some((file.place.as_str(), trace.find(file)?)));
            let (places, excerpts): (Vec<&str>, Vec<String>) = found.unzip();
            if let Some(excerpt) = excerpts.first() {
                let places = places.join("\n    ");
                findings.push(format!("{trace:?} in\n    {places}\n  first as: {excerpt}"));
            }
        }
        assert!(
            findings.is_empty(),
            "{} traces are left after the purge:\n{}",
            findings.len(),
            findings[..findings.len().min(MAX_FINDINGS)].join("\n")
        );
    }
}
