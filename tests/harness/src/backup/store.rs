//! An object store on loopback, with latency and faults on demand. It is either a proxy in front of Azurite, or a mock
//! whose bucket is a directory. The mocks check no signatures; Azurite and [`crate::s3`] do.

mod azure;
mod bucket;
mod proxy;
pub mod server;

use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::Duration;

use self::bucket::Bucket;
use self::proxy::Proxy;
use self::server::{Received, Reply, Server};
use super::azurite::{self, Azurite};
use crate::node::NodeSetup;
use crate::s3::BUCKET;
use crate::temp_dir;

/// What answers the requests to a [`TestStore`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Cloud {
    #[default]
    S3,
    Azurite,
    /// A mock of Azure, which is only for the features that Azurite lacks.
    Azure,
}

impl Cloud {
    /// Installs the server if necessary. If that fails, reports the test as skipped.
    pub fn is_available(self, test: &str) -> bool {
        self != Self::Azurite || azurite::install(test).is_some()
    }
}

/// Makes the tests `NAME::on_s3` and `NAME::on_azurite` from the function `NAME(cloud: Cloud)`. Further arguments,
/// such as `on_azure_mock: Azure`, replace these two.
#[macro_export]
macro_rules! on_each_cloud {
    ($name:ident) => {
        $crate::on_each_cloud!($name, on_s3: S3, on_azurite: Azurite);
    };
    ($name:ident, $($test:ident: $cloud:ident),+) => {
        mod $name {
            $(
                #[test]
                fn $test() {
                    let cloud = $crate::store::Cloud::$cloud;
                    if cloud.is_available(stringify!($name)) {
                        super::$name(cloud);
                    }
                }
            )+
        }
    };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// 503 `SlowDown`.
    Unavailable,
    /// No response until [`TestStore::set_fault`] is called again.
    Hang,
    /// 403 `AccessDenied` for `DELETE`.
    RefusesDeletes,
    IgnoresIfNoneMatch,
    /// 400 `InvalidRequest` for a `PUT` without a checksum, as with Object Lock.
    NeedsChecksum,
    /// Azure lists each blob with a resource type.
    HierarchicalNamespace,
    /// Azurite lists 1,000 blobs per page, as the mocks always do, instead of 5,000.
    ShortPages,
    /// This status and error code.
    Refuses(u16, &'static str),
}

type Hook = dyn Fn(&str, &str) -> Option<Fault> + Send + Sync;

#[derive(Default)]
struct State {
    cloud: Cloud,
    latency: Duration,
    fault: Option<Fault>,
    /// Counts the calls of `set_fault`.
    generation: u64,
    hook: Option<Arc<Hook>>,
    requests: Vec<String>,
    session_token: Option<String>,
    concurrent: usize,
    most_concurrent: usize,
    /// The version ids that exist, if the bucket keeps versions.
    versions: Option<HashSet<String>>,
    /// The latest version id of each key that ever had one.
    versioned_keys: BTreeMap<String, String>,
    version_requests: usize,
    /// The copies that Azure retains of overwritten and deleted blobs, oldest first.
    copies: Vec<azure::Blob>,
}

/// Dropping it stops the server, and leaves the directory.
pub struct TestStore {
    server: Server,
    state: Arc<Mutex<State>>,
    keys: tempfile::TempDir,
    directory: PathBuf,
    azurite: Option<Arc<Azurite>>,
}

impl TestStore {
    /// The directory need not exist. `file://` with its path names the same backup as [`Self::url`].
    pub fn serve(directory: &Path) -> Self {
        Self::serve_as(Cloud::S3, directory)
    }

    /// Azurite starts with a copy of the directory, and does not write to it.
    pub fn serve_as(cloud: Cloud, directory: &Path) -> Self {
        let azurite = (cloud == Cloud::Azurite).then(|| {
            let started = Azurite::start_with_scheme("a store on Azurite", "http");
            Arc::new(started.expect("Azurite is installed"))
        });
        let store = Self::start(cloud, directory, azurite);
        if directory.exists() {
            store.uploader()();
        }
        store
    }

    /// Serves the same objects at another address, which has its own faults and request log.
    pub fn second_endpoint(&self) -> Self {
        let cloud = lock(&self.state).cloud;
        Self::start(cloud, &self.directory, self.azurite.clone())
    }

    fn start(cloud: Cloud, directory: &Path, azurite: Option<Arc<Azurite>>) -> Self {
        let keys = temp_dir();
        let text = match cloud {
            Cloud::S3 => "aws_access_key_id = test-key\naws_secret_access_key = test-secret\n",
            Cloud::Azurite | Cloud::Azure => azurite::KEY,
        };
        fs::write(keys.path().join("keys"), text).expect("the keys can be written");
        let state = Arc::new(Mutex::new(State {
            cloud,
            ..State::default()
        }));
        let (shared, bucket) = (Arc::clone(&state), Bucket::new(directory));
        let proxy = azurite.as_deref().map(Proxy::new);
        let server =
            Server::start(move |request| answer(&shared, &bucket, proxy.as_ref(), request));
        Self {
            server,
            state,
            keys,
            directory: directory.to_owned(),
            azurite,
        }
    }

    /// Returns a function that makes the store's objects match the directory. Call it after changing the files.
    pub fn uploader(&self) -> impl Fn() + Send + Sync + use<> {
        // A hook may outlive the store, and must not keep Azurite running.
        let azurite = self.azurite.as_ref().map(Arc::downgrade);
        let directory = self.directory.display().to_string();
        move || {
            if let Some(azurite) = azurite.as_ref().and_then(Weak::upgrade) {
                azurite.administer(&["mirror", directory.as_str()]);
            }
        }
    }

    /// Counts the objects whose keys contain `text`.
    pub fn count_objects(&self, text: &str) -> usize {
        let keys = match &self.azurite {
            Some(azurite) => azurite.administer(&["list"]),
            None => Bucket::new(&self.directory).keys("").join("\n"),
        };
        keys.lines().filter(|key| key.contains(text)).count()
    }

    pub fn url(&self) -> String {
        match lock(&self.state).cloud {
            Cloud::S3 => format!("s3://{BUCKET}"),
            Cloud::Azurite | Cloud::Azure => azurite::CONTAINER.to_owned(),
        }
    }

    pub fn credentials_file(&self) -> PathBuf {
        self.keys.path().join("keys")
    }

    pub fn address(&self) -> SocketAddr {
        self.server.address
    }

    fn endpoint(&self) -> String {
        let account = self.azurite.as_ref().map_or("", |_| "/phalanx");
        format!("http://{}{account}", self.address())
    }

    /// Gives a node the server's address and a file with keys.
    pub fn reached_by(&self, setup: NodeSetup) -> NodeSetup {
        let keys = self.credentials_file();
        setup
            .set("BACKUP__ENDPOINT", self.endpoint())
            .set("BACKUP__CREDENTIALS_FILE", keys.display())
    }

    /// Makes a node a standby of the backup in this store.
    pub fn followed_by(&self, setup: NodeSetup) -> NodeSetup {
        let keys = self.credentials_file();
        crate::standby::follow(setup, &self.url())
            .set("STANDBY__ENDPOINT", self.endpoint())
            .set("STANDBY__CREDENTIALS_FILE", keys.display())
    }

    /// Delays each request; concurrent ones wait side by side.
    pub fn set_latency(&self, latency: Duration) {
        lock(&self.state).latency = latency;
    }

    pub fn set_fault(&self, fault: Option<Fault>) {
        let mut state = lock(&self.state);
        state.fault = fault;
        state.generation += 1;
    }

    /// Turns versioning on in a mock. A version has an id, but only the current one has content.
    pub fn keep_versions(&self) {
        lock(&self.state).versions.get_or_insert_default();
    }

    /// Removes the old versions, as a lifecycle rule does.
    pub fn expire_versions(&self) {
        let mut state = lock(&self.state);
        state.versions = Some(HashSet::new());
        state.copies.clear();
    }

    /// Removes one of Azure's retained copies. The oldest has index 0.
    pub fn expire_copy(&self, index: usize) {
        lock(&self.state).copies.remove(index);
    }

    /// How many requests have named a version, or listed the copies of one segment.
    pub fn version_requests(&self) -> usize {
        lock(&self.state).version_requests
    }

    /// Calls `hook` with the method and the key before each request, or with `LIST` or `VERSIONS` and the prefix.
    /// It may block, and a fault that it returns applies to that request.
    pub fn before_each(&self, hook: impl Fn(&str, &str) -> Option<Fault> + Send + Sync + 'static) {
        lock(&self.state).hook = Some(Arc::new(hook));
    }

    /// All requests so far, such as `GET timeline-0/manifest` and `LIST timeline-0/points/`.
    pub fn requests(&self) -> Vec<String> {
        lock(&self.state).requests.clone()
    }

    pub fn most_concurrent(&self) -> usize {
        lock(&self.state).most_concurrent
    }

    /// The session token of the latest request.
    pub fn session_token(&self) -> Option<String> {
        lock(&self.state).session_token.clone()
    }
}

impl Drop for TestStore {
    fn drop(&mut self) {
        // Releases hanging requests, without letting them write.
        self.set_fault(Some(Fault::Unavailable));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn with_version(state: &Mutex<State>, bucket: &Bucket, key: &str, reply: Reply) -> Reply {
    let mut state = lock(state);
    if let Some(versions) = &mut state.versions
        && let Some(id) = bucket.version(key)
    {
        versions.insert(id.clone());
        state.versioned_keys.insert(key.to_owned(), id.clone());
        let header = match state.cloud {
            Cloud::S3 => "x-amz-version-id",
            Cloud::Azurite | Cloud::Azure => "x-ms-version-id",
        };
        return reply.with_header(header, &id);
    }
    reply
}

fn get_version(state: &Mutex<State>, id: &str) -> Reply {
    let mut state = lock(state);
    state.version_requests += 1;
    match &state.versions {
        Some(versions) if versions.contains(id) => Reply::new(200, ""),
        _ => Reply::error(404, "NoSuchVersion"),
    }
}

/// A deleted object leaves a delete marker, also when its versions have expired.
fn list_versions(state: &Mutex<State>, bucket: &Bucket, prefix: &str, request: &Received) -> Reply {
    let (state, mut entries) = (lock(state), Vec::new());
    for (key, id) in &state.versioned_keys {
        let Some(rest) = key.strip_prefix(prefix) else {
            continue;
        };
        if let Some((folder, _)) = request.parameter("delimiter").and(rest.split_once('/')) {
            entries.push(format!(
                "<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>"
            ));
            continue;
        }
        let exists = bucket.version(key).is_some();
        if !exists {
            entries.push(format!("<DeleteMarker><Key>{key}</Key></DeleteMarker>"));
        }
        if exists || state.versions.as_ref().is_some_and(|it| it.contains(id)) {
            entries.push(format!(
                "<Version><Key>{key}</Key><VersionId>{id}</VersionId></Version>"
            ));
        }
    }
    entries.dedup();
    let start = "<ListVersionsResult><KeyMarker/><IsTruncated>false</IsTruncated>";
    Reply::new(
        200,
        format!("{start}{}</ListVersionsResult>", entries.concat()),
    )
}

fn answer(
    state: &Mutex<State>,
    bucket: &Bucket,
    proxy: Option<&Proxy>,
    request: &Received,
) -> Reply {
    let path = request.path.trim_start_matches('/');
    let path = path.strip_prefix("phalanx/").unwrap_or(path);
    let (name, key) = path.split_once('/').unwrap_or((path, ""));
    let prefix = request.parameter("prefix").unwrap_or_default();
    let (method, key) = match request.parameter("list-type").or(request.parameter("comp")) {
        Some(_) if request.parameter("include").is_some() => ("VERSIONS", prefix),
        Some(_) => ("LIST", prefix),
        None if request.parameter("versions").is_some() => ("VERSIONS", prefix),
        None => (request.method.as_str(), key),
    };
    let (latency, hook, generation, standing) = {
        let mut state = lock(state);
        state.requests.push(format!("{method} {key}"));
        state.session_token = request.header("x-amz-security-token").map(str::to_owned);
        state.concurrent += 1;
        state.most_concurrent = state.most_concurrent.max(state.concurrent);
        let hook = state.hook.clone();
        (state.latency, hook, state.generation, state.fault)
    };
    thread::sleep(latency);
    let mut fault = hook.and_then(|hook| hook(method, key)).or(standing);
    while fault == Some(Fault::Hang) {
        thread::sleep(Duration::from_millis(20));
        let state = lock(state);
        if state.generation != generation {
            fault = state.fault;
        }
    }
    let has_checksum = ["content-md5", "x-amz-checksum-sha256"]
        .iter()
        .any(|name| request.header(name).is_some());
    let cloud = lock(state).cloud;
    let reply = match (fault, method) {
        (Some(Fault::Unavailable), _) => Reply::error(503, "SlowDown"),
        (Some(Fault::Refuses(status, code)), _) => Reply::error(status, code),
        (Some(Fault::RefusesDeletes), "DELETE") => Reply::error(403, "AccessDenied"),
        (Some(Fault::NeedsChecksum), "PUT") if !has_checksum => Reply::error(400, "InvalidRequest"),
        _ if cloud == Cloud::Azurite => proxy
            .expect("Azurite has a proxy")
            .forward(method, request, fault),
        _ if name != BUCKET => Reply::error(404, "NoSuchBucket"),
        _ if cloud == Cloud::Azure => azure::answer(state, bucket, method, key, request, fault),
        (_, "LIST") => bucket.list(key, request),
        (_, "VERSIONS") => list_versions(state, bucket, key, request),
        (_, "GET" | "HEAD") => match request.parameter("versionId") {
            Some(id) => get_version(state, id),
            None => with_version(state, bucket, key, bucket.get(key)),
        },
        (_, "PUT") => {
            let is_conditional = request.header("if-none-match").is_some()
                && fault != Some(Fault::IgnoresIfNoneMatch);
            let reply = bucket.put(key, &request.body, is_conditional);
            with_version(state, bucket, key, reply)
        }
        (_, "DELETE") => bucket.delete(key),
        _ => Reply::error(501, "NotImplemented"),
    };
    lock(state).concurrent -= 1;
    match cloud {
        Cloud::S3 => reply,
        Cloud::Azurite | Cloud::Azure => reply.with_azure_error_code(),
    }
}
