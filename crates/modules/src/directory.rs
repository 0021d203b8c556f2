//! A node's copy of the active modules, in `data_dir/modules`. The file `head` names the active revision. The other
//! files hold sources, manifests and indexes, and are named by their hashes.
//!
//! The copy lets a node serve modules from startup, even if it has no replica of the shard that stores them.

use std::path::{Path, PathBuf};
use std::{fs, io};

use phalanx_actors::format::modules::{self, Content};
use phalanx_actors::modules::manifest::Manifest;
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::ports::{Journal as _, JournalError};
use phalanx_base::util::files::{remove_if_present, replace_synced};
use phalanx_journal::Journal;

use super::index::{Entry, Index, Texts, sha256};
use super::loader::Installed;

const HEAD_FILE: &str = "head";

/// A revision with its index, sources and manifests.
#[derive(Debug)]
pub struct Stored {
    pub(super) head: Content,
    pub(super) texts: Texts,
}

impl Stored {
    /// Collects the index, sources and manifests of the revision that `head` names. Returns `None` if the index, or an
    /// active source or manifest, is missing or damaged.
    pub(super) fn gather(
        head: Content,
        mut text: impl FnMut(&str) -> Option<String>,
    ) -> Option<Self> {
        let mut intact = |hash: &String| {
            Some((
                hash.clone(),
                text(hash).filter(|it| sha256(it) == *hash)?.into(),
            ))
        };
        let mut texts = Texts::from([intact(&head.text)?]);
        let index: Index = serde_json::from_str(texts.get(&head.text)?).ok()?;
        texts.extend(index.former_texts().into_iter().filter_map(&mut intact));
        texts.extend(
            index
                .active_texts()
                .map(intact)
                .collect::<Option<Texts>>()?,
        );
        Some(Self { head, texts })
    }

    /// The names of the active modules' aggregate types. It runs no code.
    pub fn aggregate_types(&self) -> Vec<String> {
        let index = self.texts.get(&self.head.text);
        let index = index.and_then(|it| serde_json::from_str::<Index>(it).ok());
        let entries = index.iter().flat_map(|it| it.modules.values());
        let manifests = entries.filter_map(Entry::active).filter_map(|version| {
            serde_json::from_str::<Manifest>(self.texts.get(&version.manifest)?).ok()
        });
        let aggregates = manifests.flat_map(|it| it.aggregates);
        aggregates.map(|it| it.name).collect()
    }

    /// Reads the revision in `data_dir/modules`. Does blocking I/O.
    pub fn copied_in(data_dir: &Path) -> Option<Self> {
        Directory::new(data_dir).read()
    }

    /// Reads the newest revision that is stored in `data_dir/modules` or in the journal. Does blocking I/O.
    pub fn in_directory(data_dir: &Path, journal: &Journal, shards: u32) -> Option<Self> {
        let copied = Self::copied_in(data_dir);
        // Ignore read errors. A damaged replica is reported elsewhere, and the node then gets the modules from other
        // members.
        let content = |stream| newest_content(journal, shards, &stream).ok().flatten();
        let logged = content(modules::head_stream())
            .filter(|head| {
                copied
                    .as_ref()
                    .is_none_or(|it| it.head.revision < head.revision)
            })
            .and_then(|head| {
                Self::gather(head, |hash| {
                    Some(content(modules::text_stream(hash).ok()?)?.text)
                })
            });
        logged.or(copied)
    }
}

fn newest_content(
    journal: &Journal,
    shards: u32,
    stream: &StreamName,
) -> Result<Option<Content>, JournalError> {
    let (mut newest, mut next) = (None, 1);
    while let Some(last) = journal
        .peek_stream(stream.shard(shards), stream, next, 256)?
        .pop()
    {
        next = last.next_sequence();
        newest = Some(last);
    }
    Ok(newest.as_ref().and_then(modules::content_of))
}

#[derive(Debug, Clone)]
pub(super) struct Directory(PathBuf);

impl Directory {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self(data_dir.join("modules"))
    }

    fn read(&self) -> Option<Stored> {
        let head = fs::read(self.0.join(HEAD_FILE)).ok()?;
        let text = |hash: &str| fs::read_to_string(self.0.join(hash)).ok();
        let stored =
            (serde_json::from_slice(&head).ok()).and_then(|head| Stored::gather(head, text));
        if stored.is_none() {
            phalanx_base::warn!(
                "the module files in the data directory are damaged; loading the modules from the log"
            );
        }
        stored
    }

    /// Writes the revision's files, then the `head` file that names the revision, and only then removes obsolete
    /// files.
    pub(super) fn write(&self, installed: &Installed) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        for (hash, text) in installed.texts.iter().chain(&installed.former_texts) {
            let path = self.0.join(hash);
            if !fs::read(&path).is_ok_and(|stored| stored == text.as_bytes()) {
                replace_synced(&path, text.as_bytes())?;
            }
        }
        let head = Content::new(installed.index.revision, installed.sha256.clone());
        replace_synced(&self.0.join(HEAD_FILE), &serde_json::to_vec(&head)?)?;
        for entry in fs::read_dir(&self.0)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.len() == installed.sha256.len() && installed.any_text(&name).is_none() {
                remove_if_present(&entry.path())?;
            }
        }
        Ok(())
    }
}
