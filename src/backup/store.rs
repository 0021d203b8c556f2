//! The few operations that a backup needs of an object store. The only user of `object_store`.

mod credentials;
mod s3;

use std::io;
use std::path::Component;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Error, ObjectStore, ObjectStoreExt as _, PutMode};

pub(crate) use self::credentials::CredentialsError;
use super::error::BackupError;
use crate::settings::BackupSettings;
use crate::settings::values::backup_url::BackupUrl;
use crate::util::mounts;

/// A directory or an S3 prefix. Objects are named relative to it, with `/` between folders.
#[derive(Debug, Clone)]
pub(crate) struct Store {
    objects: Arc<dyn ObjectStore>,
    url: Arc<str>,
    directory: Option<Arc<std::path::Path>>,
}

impl Store {
    /// The store of a node; `None` if it has no `backup.url`.
    pub(crate) fn configured(settings: &BackupSettings) -> Result<Option<Self>, BackupError> {
        let is_on = !settings.url.trim().is_empty();
        is_on.then(|| Self::open(settings)).transpose()
    }

    /// Checks the settings and the files that they name, but does not contact the store.
    pub(crate) fn open(settings: &BackupSettings) -> Result<Self, BackupError> {
        let url = BackupUrl::parse(&settings.url)?;
        let objects: Arc<dyn ObjectStore> = match &url {
            BackupUrl::Directory(path) => {
                let prefix = directory_prefix(path).map_err(|source| BackupError::Directory {
                    path: path.clone(),
                    source,
                })?;
                // Without it, a power cut could lose a segment that a point relies on.
                let files = LocalFileSystem::new().with_fsync(true);
                Arc::new(PrefixStore::new(files, prefix))
            }
            BackupUrl::S3 { bucket, prefix } => {
                let prefix = Path::parse(prefix).map_err(|error| BackupError::Store {
                    object: url.to_string(),
                    source: Box::new(error.into()),
                })?;
                Arc::new(PrefixStore::new(s3::open(settings, bucket)?, prefix))
            }
        };
        let directory = match &url {
            BackupUrl::Directory(path) => Some(path.as_path().into()),
            BackupUrl::S3 { .. } => None,
        };
        let url = url.to_string().into();
        Ok(Self {
            objects,
            url,
            directory,
        })
    }

    /// An error while the directory's volume is missing: mounting it would hide what was written. A directory
    /// with content is used, because the line in fstab may be obsolete.
    fn objects(&self) -> Result<&dyn ObjectStore, BackupError> {
        let is_unused =
            |path: &&std::path::Path| !path.read_dir().is_ok_and(|mut it| it.next().is_some());
        let unused = self.directory.as_deref().filter(is_unused);
        match unused.and_then(mounts::unmounted_above) {
            Some(point) => Err(BackupError::Unmounted { point }),
            None => Ok(&*self.objects),
        }
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// The full URL of an object, for messages.
    pub(super) fn locate(&self, name: &str) -> String {
        format!("{}/{name}", self.url)
    }

    pub(super) async fn get(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        let path = Path::from(name);
        let objects = self.objects()?;
        match async { objects.get(&path).await?.bytes().await }.await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed(name, error)),
        }
    }

    pub(super) async fn exists(&self, name: &str) -> Result<bool, BackupError> {
        match self.objects()?.head(&Path::from(name)).await {
            Ok(_) => Ok(true),
            Err(Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(self.failed(name, error)),
        }
    }

    /// Writes an object durably, unless it exists; returns whether it did.
    pub(super) async fn create(&self, name: &str, bytes: Vec<u8>) -> Result<bool, BackupError> {
        let (path, options) = (Path::from(name), PutMode::Create.into());
        match self.objects()?.put_opts(&path, bytes.into(), options).await {
            Ok(_) => Ok(true),
            Err(Error::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(self.failed(name, error)),
        }
    }

    pub(super) async fn replace(&self, name: &str, bytes: Vec<u8>) -> Result<(), BackupError> {
        let written = self.objects()?.put(&Path::from(name), bytes.into()).await;
        written.map(drop).map_err(|error| self.failed(name, error))
    }

    /// Calls `visit` with the last part of the name of each object in a folder, in no particular order.
    /// With `after`, only for objects whose full name sorts behind it.
    pub(super) async fn list(
        &self,
        folder: &str,
        after: Option<&str>,
        mut visit: impl FnMut(&str) + Send,
    ) -> Result<(), BackupError> {
        let prefix = Path::from(folder);
        let mut objects = match after.map(Path::from) {
            Some(after) => self.objects()?.list_with_offset(Some(&prefix), &after),
            None => self.objects()?.list(Some(&prefix)),
        };
        let failed = |error| self.failed(folder, error);
        while let Some(object) = objects.try_next().await.map_err(failed)? {
            visit(object.location.filename().unwrap_or_default());
        }
        Ok(())
    }

    /// The names of the folders at the top.
    pub(super) async fn folders(&self) -> Result<Vec<String>, BackupError> {
        let listed = self.objects()?.list_with_delimiter(None).await;
        let folders = listed.map_err(|e| self.failed("", e))?.common_prefixes;
        let names = folders.iter().filter_map(Path::filename);
        Ok(names.map(str::to_owned).collect())
    }

    fn failed(&self, name: &str, source: Error) -> BackupError {
        BackupError::Store {
            object: self.locate(name),
            source: Box::new(source),
        }
    }
}

/// The directory need not exist yet, unless its path has to be resolved for a `..`.
fn directory_prefix(path: &std::path::Path) -> io::Result<Path> {
    let absolute = if path.components().any(|part| part == Component::ParentDir) {
        path.canonicalize()?
    } else {
        std::path::absolute(path)?
    };
    Path::from_absolute_path(absolute).map_err(io::Error::other)
}
