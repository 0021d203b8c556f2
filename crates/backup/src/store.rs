//! The few operations that a backup needs of an object store. The only user of `object_store`.

mod azure;
mod client;
mod credentials;
mod directory;
mod outage;
mod refusal;
mod s3;
mod sas_expiry;
pub(crate) mod url_mark;
mod version_list;
mod web_identity;

use std::fmt::Display;
use std::future::ready;
use std::io;
use std::path::Component;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{
    Error, GetOptions, GetResult, ObjectMeta, ObjectStore, ObjectStoreExt as _, PutMode,
    PutPayload, PutResult,
};
use tokio::sync::OnceCell;

pub(crate) use self::azure::RetainedCopy;
pub(crate) use self::credentials::CredentialsError;
use phalanx_base::settings::BackupSettings;
use phalanx_base::settings::values::backup_url::BackupUrl;
use phalanx_base::util::blocking;

use self::azure::Container;
use self::directory::Directory;
use self::outage::{Outage, RetryPolicy};
use self::refusal::{Refusal, cause};
use self::version_list::VersionList;
use self::web_identity::ExchangeError;
use super::error::BackupError;

/// The version id that S3 gives an object which was written while versioning was off.
pub(super) const NULL_VERSION: &str = "null";
/// Takes the place of an object's name in the error of a failed listing.
const RETAINED_COPIES: &str = " (listing its versions, snapshots and soft-deleted blobs)";
const WRITE_CHECK: &str = "write-check";
const WRITE_CHECK_TEXT: &str = "Phalanx tests If-None-Match with this object. It holds no data.\n";

#[derive(Debug, thiserror::Error)]
#[error(
    "it ignores `If-None-Match: *`, so one node could overwrite another's segment. No backup is written until this \
     is fixed. Upgrade the server, make sure that any proxy forwards that header, or set another backup.url"
)]
struct Unconditional;

/// How long a store may delay the start of a node.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(3);

/// Tells an object from another of the same name, without reading it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    size: u64,
    e_tag: Option<String>,
}

/// A directory, or a prefix in S3 or Azure. Objects are named relative to it, with `/` between folders.
#[derive(Debug, Clone)]
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    url: Arc<str>,
    directory: Option<Arc<Directory>>,
    versions: Option<Arc<VersionList>>,
    container: Option<Arc<Container>>,
    /// Set once the conditional-write check has passed.
    write_check: Arc<OnceCell<()>>,
    /// How to retry during an outage of the store. `None` in a running node, which reports the outage instead.
    retries: Option<Arc<RetryPolicy>>,
}

impl Store {
    /// The store of a node; `None` if it has no `backup.url`.
    pub fn configured(settings: &BackupSettings) -> Result<Option<Self>, BackupError> {
        let is_on = !settings.url.trim().is_empty();
        is_on.then(|| Self::open(settings)).transpose()
    }

    /// Checks the settings and the files that they name, but does not contact the store.
    pub fn open(settings: &BackupSettings) -> Result<Self, BackupError> {
        let url = BackupUrl::parse(&settings.url)?;
        let (mut versions, mut container) = (None, None);
        let parse_prefix = |prefix: &str| {
            Path::parse(prefix).map_err(|error| BackupError::Store {
                object: url.to_string(),
                source: Box::new(error),
            })
        };
        let objects: Arc<dyn ObjectStore> = match &url {
            BackupUrl::Directory(path) => {
                let prefix = directory_prefix(path).map_err(|source| BackupError::Directory {
                    path: path.clone(),
                    source,
                })?;
                // Without fsync, a power cut could lose a segment that a restore point needs.
                let files = LocalFileSystem::new().with_fsync(true);
                Arc::new(PrefixStore::new(files, prefix))
            }
            BackupUrl::S3 { bucket, prefix } => {
                let prefix = parse_prefix(prefix)?;
                let (objects, list) = s3::open(settings, bucket, prefix.as_ref())?;
                versions = Some(Arc::new(list));
                Arc::new(PrefixStore::new(objects, prefix))
            }
            BackupUrl::Azure(location) => {
                let prefix = parse_prefix(&location.prefix)?;
                let (objects, opened) = azure::open(settings, location)?;
                container = Some(Arc::new(opened));
                Arc::new(PrefixStore::new(objects, prefix))
            }
        };
        let directory = match &url {
            BackupUrl::Directory(path) => Some(Arc::new(Directory::new(path))),
            BackupUrl::S3 { .. } | BackupUrl::Azure(_) => None,
        };
        let url = url.to_string().into();
        Ok(Self {
            objects,
            url,
            directory,
            versions,
            container,
            write_check: Arc::default(),
            retries: None,
        })
    }

    /// Makes reads retry through an outage, reporting it to `notify`.
    pub fn waiting(mut self, notify: fn(&dyn Display)) -> Self {
        self.retries = Some(Arc::new(RetryPolicy::new(notify)));
        self
    }

    /// From now on, a directory that is absent or empty is an error.
    pub(super) fn require_directory(&self) {
        if let Some(directory) = &self.directory {
            directory.require();
        }
    }

    /// The underlying object store. Fails if the backup directory is unmounted or has vanished.
    async fn objects(&self) -> Result<&dyn ObjectStore, BackupError> {
        if let Some(directory) = self.directory.clone() {
            // A hung mount must not block a runtime thread.
            let (url, is_node) = (Arc::clone(&self.url), self.retries.is_none());
            blocking::run(move || {
                if is_node {
                    directory.close_timelines();
                }
                directory.check(&url)
            })
            .await?;
        }
        Ok(&*self.objects)
    }

    /// Lets objects be written in `folder` although the directory has vanished. S3 and Azure need no folders.
    pub(super) async fn create_folder(&self, folder: String) -> Result<(), BackupError> {
        let Some(directory) = self.directory.clone() else {
            return Ok(());
        };
        let url = Arc::clone(&self.url);
        blocking::run(move || directory.create_folder(&folder, &url)).await
    }

    pub(super) fn vanished(&self) -> BackupError {
        let url = self.url().to_owned();
        BackupError::Vanished { url }
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    /// The full URL of an object, for messages.
    pub(super) fn locate(&self, name: &str) -> String {
        format!("{}/{name}", self.url)
    }

    pub(super) async fn get(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        let (objects, path) = (self.objects().await?, &Path::from(name));
        let get = || async move { found(objects.get(path).and_then(GetResult::bytes).await) };
        self.read(name, get).await
    }

    pub(super) async fn exists(&self, name: &str) -> Result<bool, BackupError> {
        Ok(self.head(name, None).await?.is_some())
    }

    /// `None` if there is no such object.
    pub(super) async fn stamp(&self, name: &str) -> Result<Option<Stamp>, BackupError> {
        let meta = self.head(name, None).await?;
        Ok(meta.map(|ObjectMeta { size, e_tag, .. }| Stamp { size, e_tag }))
    }

    async fn head(
        &self,
        name: &str,
        version: Option<&str>,
    ) -> Result<Option<ObjectMeta>, BackupError> {
        let (objects, path) = (self.objects().await?, &Path::from(name));
        let head = || async move {
            let options = |head| GetOptions {
                head,
                version: version.map(str::to_owned),
                ..GetOptions::default()
            };
            let refusal = match objects.get_opts(path, options(true)).await {
                Ok(result) => return Ok(Some(result.meta)),
                Err(error) => error,
            };
            if cause::<Refusal>(&refusal).is_none() {
                return found(Err(refusal));
            }
            // A `HEAD` response has no body, and so no error code. Repeat the request as a `GET` to learn the code.
            let got = objects.get_opts(path, options(false)).await;
            found(got.map(|result| result.meta))
        };
        self.read(name, head).await
    }

    /// Writes an object durably, unless it already exists. Returns whether it was written.
    pub(super) async fn create(&self, name: &str, bytes: Vec<u8>) -> Result<bool, BackupError> {
        Ok(self.create_stamped(name, bytes).await?.is_some())
    }

    /// Like [`Self::create`]. Returns the stamp of the object, if it was written.
    pub(super) async fn create_stamped(
        &self,
        name: &str,
        bytes: Vec<u8>,
    ) -> Result<Option<Stamp>, BackupError> {
        self.check_conditional_writes().await?;
        self.put_if_absent(name, bytes.into()).await
    }

    pub(super) async fn replace(&self, name: &str, bytes: Vec<u8>) -> Result<(), BackupError> {
        self.put(name, bytes).await.map(drop)
    }

    pub(super) async fn check_writable(&self) -> Result<(), BackupError> {
        self.replace(WRITE_CHECK, WRITE_CHECK_TEXT.as_bytes().to_vec())
            .await
    }

    /// Like [`Self::replace`]. Returns the id of the new version, if the store keeps versions.
    pub(super) async fn put(
        &self,
        name: &str,
        bytes: Vec<u8>,
    ) -> Result<Option<String>, BackupError> {
        self.check_conditional_writes().await?;
        let written = self
            .objects()
            .await?
            .put(&Path::from(name), bytes.into())
            .await;
        let written = written.map_err(|error| self.failed(name, error))?;
        Ok(written.version.filter(|id| id != NULL_VERSION))
    }

    /// Returns an object's current version id, or `None` if the store would not keep that version after an overwrite.
    pub(super) async fn version(&self, name: &str) -> Result<Option<String>, BackupError> {
        let version = self.head(name, None).await?.and_then(|meta| meta.version);
        Ok(version.filter(|id| id != NULL_VERSION))
    }

    pub(super) async fn has_version(&self, name: &str, id: &str) -> Result<bool, BackupError> {
        Ok(self.head(name, Some(id)).await?.is_some())
    }

    /// Whether a purge finds old data with [`Self::retained_copies`] instead of by version ids.
    pub(super) fn lists_retained_copies(&self) -> bool {
        self.container.is_some()
    }

    /// Visits Azure's versions, snapshots and soft-deleted copies of the objects whose names start with `prefix`.
    pub(super) async fn retained_copies(
        &self,
        prefix: &str,
        visit: impl FnMut(RetainedCopy) + Send,
    ) -> Result<(), BackupError> {
        let Some(container) = &self.container else {
            return Ok(());
        };
        let listed = container.retained_copies(prefix, visit).await;
        listed.map_err(|error| self.failed(RETAINED_COPIES, error))
    }

    /// Removes the temporary files that killed writers left behind for objects matching `is_wanted`. Listings do not
    /// show these files. Does nothing on S3 and Azure, which have no such files.
    pub(super) async fn remove_partial_writes(
        &self,
        folder: &str,
        is_wanted: impl Fn(&str) -> bool + Send + 'static,
    ) -> Result<(), BackupError> {
        let Some(directory) = self.directory.clone() else {
            return Ok(());
        };
        let name = folder.to_owned();
        let removed = blocking::run(move || directory.remove_partial_writes(&name, is_wanted));
        removed.await.map_err(|error| BackupError::Store {
            object: self.locate(folder),
            source: Box::new(error),
        })
    }

    /// Deletes an object if it exists. Returns false if the store's policy forbids deletes.
    pub(super) async fn delete(&self, name: &str) -> Result<bool, BackupError> {
        let is_forbidden = |error: &Error| match cause::<Refusal>(error) {
            Some(refusal) => !refusal.is_transient(),
            None => cause::<io::Error>(error)
                .is_some_and(|error| error.kind() == io::ErrorKind::PermissionDenied),
        };
        let path = Path::from(name);
        let deleted = match &self.container {
            Some(container) => Box::pin(container.delete(&path)).await,
            None => self.objects().await?.delete(&path).await,
        };
        match found(deleted) {
            Ok(_) => Ok(true),
            Err(error) if is_forbidden(&error) => Ok(false),
            Err(error) => Err(self.failed(name, error)),
        }
    }

    /// Calls `visit` with each object's file name, in no particular order. Skips objects whose full name sorts at or
    /// before `after`.
    pub(super) async fn list(
        &self,
        folder: &str,
        after: Option<&str>,
        mut visit: impl FnMut(&str) + Send,
    ) -> Result<(), BackupError> {
        self.list_sized(folder, after, |name, _| visit(name)).await
    }

    /// Like [`Self::list`], with each object's size in bytes.
    pub(super) async fn list_sized(
        &self,
        folder: &str,
        after: Option<&str>,
        mut visit: impl FnMut(&str, u64) + Send,
    ) -> Result<(), BackupError> {
        let visit = |path: &Path, size: u64| visit(path.filename().unwrap_or_default(), size);
        self.list_paths(folder, after, visit).await
    }

    /// The full names of the objects that [`Self::list`] visits, sorted.
    pub(super) async fn names(
        &self,
        folder: &str,
        after: Option<&str>,
    ) -> Result<Vec<String>, BackupError> {
        let mut names = Vec::new();
        let visit = |path: &Path, _: u64| names.push(path.to_string());
        self.list_paths(folder, after, visit).await?;
        names.sort_unstable();
        Ok(names)
    }

    async fn list_paths(
        &self,
        folder: &str,
        after: Option<&str>,
        mut visit: impl FnMut(&Path, u64) + Send,
    ) -> Result<(), BackupError> {
        let (prefix, mut after) = (Path::from(folder), after.map(Path::from));
        let mut outage = None;
        loop {
            let mut objects = match &after {
                Some(after) => list_after(self.objects().await?, &prefix, after),
                None => self.objects().await?.list(Some(&prefix)),
            };
            let error = loop {
                match objects.try_next().await {
                    Ok(Some(object)) => {
                        visit(&object.location, object.size);
                        // A retry resumes after this object. That skips nothing, because only S3 and Azure are
                        // retried, and they list in sorted order.
                        (after, outage) = (Some(object.location), None);
                    }
                    Ok(None) => return Ok(()),
                    Err(error) => break error,
                }
            };
            self.wait_out(folder, error, &mut outage).await?;
        }
    }

    /// The top-level folder names.
    pub(super) async fn folders(&self) -> Result<Vec<String>, BackupError> {
        let objects = self.objects().await?;
        let listed = self.read("", || objects.list_with_delimiter(None)).await?;
        let names = listed.common_prefixes.iter().filter_map(Path::filename);
        Ok(names.map(str::to_owned).collect())
    }

    /// Lists the top-level folders that match `is_wanted` and still hold any object version, including deleted folders.
    /// If S3 refuses to list versions but the bucket is unversioned, returns an empty list. `recent` names a
    /// recently written object, which shows whether versioning is on.
    pub(super) async fn folders_with_versions(
        &self,
        recent: &str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<String>, BackupError> {
        if let Some(container) = &self.container {
            let listed = container.folders().await;
            let mut folders = listed.map_err(|error| self.failed(RETAINED_COPIES, error))?;
            folders.retain(|folder| is_wanted(folder));
            return Ok(folders);
        }
        let Some(versions) = &self.versions else {
            return Ok(Vec::new());
        };
        let source = match versions.folders(is_wanted).await {
            Ok(folders) => return Ok(folders),
            Err(source) => source,
        };
        let is_refused = source
            .downcast_ref::<Refusal>()
            .is_some_and(|it| !it.is_transient());
        if is_refused && self.version(recent).await?.is_none() {
            return Ok(Vec::new());
        }
        let object = format!("the versions of {} (s3:ListBucketVersions)", self.url);
        Err(BackupError::Store { object, source })
    }

    async fn put_if_absent(
        &self,
        name: &str,
        bytes: PutPayload,
    ) -> Result<Option<Stamp>, BackupError> {
        let (path, options) = (Path::from(name), PutMode::Create.into());
        let size = bytes.content_length() as u64;
        match self.objects().await?.put_opts(&path, bytes, options).await {
            Ok(PutResult { e_tag, .. }) => Ok(Some(Stamp { size, e_tag })),
            Err(Error::AlreadyExists { .. }) => Ok(None),
            Err(error) => Err(self.failed(name, error)),
        }
    }

    /// Tests conditional writes before the first real write, by creating the same object twice. If both attempts
    /// succeed, a deposed leader could overwrite a segment. On Azure, also checks that the account has a flat
    /// namespace.
    async fn check_conditional_writes(&self) -> Result<(), BackupError> {
        if self.directory.is_some() {
            return Ok(());
        }
        let create = || self.put_if_absent(WRITE_CHECK, WRITE_CHECK_TEXT.into());
        let check = || async move {
            if create().await?.is_some() && create().await?.is_some() {
                return Err(BackupError::Store {
                    object: self.locate(WRITE_CHECK),
                    source: Box::new(Unconditional),
                });
            }
            if let Some(container) = &self.container {
                let checked = Box::pin(container.check_flat_namespace(WRITE_CHECK)).await;
                checked.map_err(|error| self.failed(WRITE_CHECK, error))?;
            }
            Ok(())
        };
        self.write_check.get_or_try_init(check).await.copied()
    }

    async fn read<T, F>(&self, name: &str, attempt: impl Fn() -> F) -> Result<T, BackupError>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut outage = None;
        loop {
            let error = match attempt().await {
                Ok(value) => {
                    if let Some(retries) = &self.retries {
                        retries.note_answer();
                    }
                    return Ok(value);
                }
                Err(error) => error,
            };
            self.wait_out(name, error, &mut outage).await?;
        }
    }

    /// Sleeps until the next retry, or returns the error if it is final.
    async fn wait_out(
        &self,
        name: &str,
        error: Error,
        outage: &mut Option<Outage>,
    ) -> Result<(), BackupError> {
        let error = self.failed(name, error);
        let retries = self.retries.as_ref();
        let pause = retries.and_then(|retries| retries.pause_after(&error, outage));
        tokio::time::sleep(pause.ok_or(error)?).await;
        Ok(())
    }

    /// Converts an error about the object `name`. If its cause is a `Refusal` or an `ExchangeError`, which is clear by
    /// itself, strips `object_store`'s wrappers from it.
    fn failed(&self, name: &str, error: Error) -> BackupError {
        let source = match (cause::<Refusal>(&error).cloned(), error) {
            (_, Error::Generic { source, .. }) if source.is::<ExchangeError>() => source,
            (Some(refusal), error) if cause::<ExchangeError>(&error).is_none() => refusal.into(),
            (_, error) => error.into(),
        };
        let object = self.locate(name);
        BackupError::Store { object, source }
    }
}

/// Lists the objects that sort after `after`. Also filters the result here, because some servers, such as Azurite,
/// ignore the requested offset.
fn list_after(
    objects: &dyn ObjectStore,
    prefix: &Path,
    after: &Path,
) -> BoxStream<'static, Result<ObjectMeta, Error>> {
    let listed = objects.list_with_offset(Some(prefix), after);
    let after = after.clone();
    listed
        .try_filter(move |object| ready(object.location > after))
        .boxed()
}

fn found<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::NotFound { .. }) => Ok(None),
        result => result.map(Some),
    }
}

/// Converts a directory's path to an object prefix. The directory need not exist, unless the path contains `..`.
fn directory_prefix(path: &std::path::Path) -> io::Result<Path> {
    let absolute = if path.components().any(|part| part == Component::ParentDir) {
        path.canonicalize()?
    } else {
        std::path::absolute(path)?
    };
    Path::from_absolute_path(absolute).map_err(io::Error::other)
}
