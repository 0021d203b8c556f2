//! Deploys JavaScript modules to a running cluster, and keeps this node at the newest revision.
//!
//! The replicated log is the source of truth (`log`). A deployment first checks the new code (`compatibility`,
//! `search`, `sample`). It then stores a new `index` of the active modules by compare-and-set. Finally, each shard's
//! leader writes a *marker* that names the new revision (`deploy`). Every node installs the newest revision on its
//! own (`follow`), and keeps a local copy of the active code (`directory`). Aggregates outside the sample are checked
//! after the deployment (`background`).
//!
//! Invariant: a leader handles module commands only after installing the revision in its shard's marker.

#![allow(
    missing_docs,
    missing_debug_implementations,
    rustdoc::private_intra_doc_links,
    reason = "items are public only for use by other Phalanx crates"
)]

mod background;
mod comparison;
mod compatibility;
mod contract;
mod deadline;
mod deploy;
mod directory;
mod error;
mod follow;
mod formers;
mod index;
mod loader;
mod log;
pub mod logs;
pub mod offline;
mod sample;
mod schemas;
mod search;
mod service;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Instant;

use phalanx_actors::CommandModel;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::views::ProjectionRegistry;
use tokio::sync::{Mutex, Notify, watch};

use self::background::Checks;
pub use self::contract::ModuleContract;
use self::deploy::access::Section;
pub use self::deploy::contracts::next::NextContract;
pub use self::deploy::{Candidate, DeployOptions, Deployment};
use self::directory::Directory;
pub use self::error::{DeployError, LoadError};
pub use self::follow::ModulesDeps;
use self::loader::Loader;
pub use self::loader::{EngineOptions, Installed};
use phalanx_cluster::routing::Router;
use phalanx_journal::Journal;
use phalanx_net::rpc::peers::Peers;
use phalanx_projection::StartError;

/// Stops and starts this node's views when a new revision changes them.
pub trait ViewRunner: Debug + Send + Sync {
    /// Stops the running views that `next` changes or lacks.
    fn withdraw<'a>(&'a self, next: &'a ProjectionRegistry) -> BoxFuture<'a, ()>;

    /// Starts any of `views` that are not running. Costs nothing unless `withdraw` has stopped a view.
    fn start<'a>(&'a self, views: &'a ProjectionRegistry) -> BoxFuture<'a, Result<(), StartError>>;
}

/// The modules of one node.
#[derive(Debug)]
pub struct Modules {
    router: Router,
    model: CommandModel,
    journal: Journal,
    peers: Arc<dyn Peers>,
    directory: Directory,
    loader: Loader,
    /// The module revision that this node serves, with its views.
    installed: watch::Sender<Arc<Installed>>,
    installed_at: watch::Sender<std::time::Instant>,
    /// Triggers an immediate check for a new revision.
    refresh: Notify,
    /// Held throughout a deployment on this node. Deployments on different nodes are serialized by a compare-and-set on
    /// the head stream, which names the active revision.
    deploying: Mutex<()>,
    /// The last time that this node skipped over revisions, and the revision that it served until then.
    missed: parking_lot::Mutex<Option<(Instant, u64)>>,
    checks: Checks,
    trial: parking_lot::Mutex<Option<loader::trial::Trial>>,
    verify_sample: usize,
    /// The endpoints, inboxes and sources in this node's settings.
    sections: Vec<Section>,
    /// Whether this node has the role `command`.
    may_lead: bool,
    pub allows_deployments: bool,
    pub max_source_bytes: usize,
}

impl Modules {
    /// The active modules of which this node repeats every command, because one has had another result in a fresh
    /// instance.
    pub fn impure(&self) -> Vec<String> {
        self.loader.impure(&self.installed())
    }
}

/// An invalid module name.
#[derive(Debug, thiserror::Error)]
#[error("a module's name must be 1 to 64 characters from a-z, 0-9 and _, not starting with _")]
pub struct InvalidName;

pub fn check_name(name: &str) -> Result<(), InvalidName> {
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
    let is_valid =
        (1..=64).contains(&name.len()) && name.bytes().all(is_allowed) && !name.starts_with('_');
    is_valid.then_some(()).ok_or(InvalidName)
}
