//! The S3 operations, on the files of a directory.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::fs;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use super::lock;
use super::server::{Received, Reply};

pub(super) const PAGE_KEYS: usize = 1000;

pub(super) struct Bucket {
    root: PathBuf,
    /// Sorted keys by prefix, cached at a listing's first page so that later pages need not read the directory.
    listings: Mutex<HashMap<String, Arc<Vec<String>>>>,
}

impl Bucket {
    pub(super) fn new(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            listings: Mutex::default(),
        }
    }

    pub(super) fn get(&self, key: &str) -> Reply {
        match fs::read(self.root.join(key)) {
            Ok(bytes) => Reply::new(200, bytes),
            Err(_) => Reply::error(404, "NoSuchKey"),
        }
    }

    /// An id for an object's current content.
    pub(super) fn version(&self, key: &str) -> Option<String> {
        let bytes = fs::read(self.root.join(key)).ok()?;
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one((key, bytes));
        Some(format!("{hash:016x}"))
    }

    pub(super) fn put(&self, key: &str, bytes: &[u8], is_conditional: bool) -> Reply {
        let path = self.root.join(key);
        let write = || -> io::Result<()> {
            fs::create_dir_all(path.with_file_name(""))?;
            // Outside the bucket, where no listing sees it.
            let mut draft = tempfile::NamedTempFile::new_in(self.root.with_file_name(""))?;
            draft.write_all(bytes)?;
            if is_conditional {
                draft.persist_noclobber(&path)?;
            } else {
                draft.persist(&path)?;
            }
            Ok(())
        };
        match write() {
            Ok(()) => Reply::new(200, ""),
            Err(_) if is_conditional && path.is_file() => Reply::error(412, "PreconditionFailed"),
            Err(_) => Reply::error(500, "InternalError"),
        }
    }

    pub(super) fn delete(&self, key: &str) -> Reply {
        fs::remove_file(self.root.join(key)).ok();
        Reply::new(204, "")
    }

    /// `prefix` is empty or ends with a slash.
    pub(super) fn list(&self, prefix: &str, request: &Received) -> Reply {
        let mut xml = "<ListBucketResult>".to_owned();
        if request.parameter("delimiter").is_some() {
            for (name, _) in self.entries(prefix).filter(|(_, is_folder)| *is_folder) {
                write!(
                    xml,
                    "<CommonPrefixes><Prefix>{name}/</Prefix></CommonPrefixes>"
                )
                .ok();
            }
            return Reply::new(200, xml + "</ListBucketResult>");
        }
        let token = request.parameter("continuation-token");
        let known = token.and_then(|_| lock(&self.listings).get(prefix).cloned());
        let keys = known.unwrap_or_else(|| {
            let mut keys = self.keys(prefix);
            keys.sort();
            let keys = Arc::new(keys);
            lock(&self.listings).insert(prefix.to_owned(), Arc::clone(&keys));
            keys
        });
        let after = token.or(request.parameter("start-after"));
        let rest = &keys[keys.partition_point(|key| Some(key.as_str()) <= after)..];
        for key in rest.iter().take(PAGE_KEYS) {
            let Ok(file) = fs::metadata(self.root.join(key)) else {
                continue;
            };
            write!(
                xml,
                "<Contents><Key>{key}</Key><Size>{}</Size>\
                 <LastModified>2020-01-01T00:00:00Z</LastModified></Contents>",
                file.len()
            )
            .ok();
        }
        if rest.len() > PAGE_KEYS {
            let last = &rest[PAGE_KEYS - 1];
            write!(xml, "<NextContinuationToken>{last}</NextContinuationToken>").ok();
        }
        Reply::new(200, xml + "</ListBucketResult>")
    }

    pub(super) fn size(&self, key: &str) -> Option<u64> {
        fs::metadata(self.root.join(key)).ok().map(|it| it.len())
    }

    pub(super) fn keys(&self, prefix: &str) -> Vec<String> {
        let below = |(name, is_folder): (String, bool)| {
            if is_folder {
                self.keys(&format!("{name}/"))
            } else {
                vec![name]
            }
        };
        self.entries(prefix).flat_map(below).collect()
    }

    /// Full names, and whether each is a folder.
    fn entries(&self, prefix: &str) -> impl Iterator<Item = (String, bool)> {
        let entries = fs::read_dir(self.root.join(prefix)).into_iter().flatten();
        entries.flatten().map(move |entry| {
            let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
            let name = format!("{prefix}{}", entry.file_name().display());
            (name, is_folder)
        })
    }
}
