//! A running node: starts its components and shuts them down in order.
//!
//! It has no request logic. Requests go from `http` through the command model to the actors, and
//! from there through `replication` to the `journal`.

mod access;
pub(crate) mod builder;
mod care;
#[doc(hidden)]
pub mod core;
mod error;
mod format_gate;
mod groups;
mod hidden_types;
mod members;
mod open_files;
mod outbox;
mod process;
mod read_side;
pub(crate) mod recovery;
mod repair;
mod replicas;
mod routing;
pub(crate) mod shapes;
mod standby;
mod starter;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::CommandModel;
use phalanx_actors::replay::ports::Feed;
use phalanx_actors::runtime::shard::ShardHandle;
pub use phalanx_actors::runtime::tasks::TaskPanic;
use phalanx_actors::runtime::tasks::Tasks;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

pub use self::builder::NodeBuilder;
pub use self::builder::application::IntoRoutes;
use self::builder::application::RunningApplication;
pub use self::builder::task::Stop;
pub use self::error::NodeError;
pub(crate) use self::process::reload::SettingsFile;
use phalanx_backup::Backup;
use phalanx_cluster::manager::ClusterManager;
use phalanx_cluster::routing::Router;
use phalanx_journal::Journal;
use phalanx_net::rpc::peers::Peers;
use phalanx_outbox::Outbox;
use phalanx_projection::Views;
use phalanx_replication::group::service::RaftCalls;

use self::read_side::runner::ReadSide;
use self::shapes::{Held, ShapeCheck};
use crate::client::Client;

/// The last part of the shutdown grace period, which is reserved for final responses and flushing. At most a quarter
/// of the grace period is reserved.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a shutdown waits for the Raft groups to stop.
const GROUP_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// A running node.
#[derive(Debug)]
pub struct Node {
    model: CommandModel,
    router: Router,
    client: Client,
    application: RunningApplication,
    manager: Arc<ClusterManager>,
    peers: Arc<dyn Peers>,
    http_address: SocketAddr,
    stop_http: watch::Sender<bool>,
    http: JoinHandle<()>,
    background: Vec<JoinHandle<()>>,
    tasks: Tasks,
    shards: Vec<ShardHandle>,
    groups: Arc<RaftCalls>,
    read_side: Arc<ReadSide>,
    outbox: Arc<Outbox>,
    backup: Arc<Backup>,
    journal: Journal,
    grace: Duration,
    linger: Duration,
    /// Never read. While it is alive, the translations of events that were stored in older shapes stay installed.
    _shapes: Arc<ShapeCheck>,
    /// Receives failures from the startup checks that keep running in the background. A failure stops the node.
    refusals: mpsc::UnboundedReceiver<NodeError>,
}

impl Node {
    /// Returns a builder for a node.
    #[must_use]
    pub fn builder() -> NodeBuilder {
        NodeBuilder::default()
    }

    /// A typed client, which reaches every aggregate and view of the cluster.
    #[must_use]
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// The command model: direct access to aggregates, without HTTP.
    #[doc(hidden)]
    #[must_use]
    pub fn model(&self) -> &CommandModel {
        &self.model
    }

    /// The router, which reaches any aggregate in the cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn router(&self) -> &Router {
        &self.router
    }

    /// The cluster manager: members, shards and leaders.
    #[doc(hidden)]
    #[must_use]
    pub fn manager(&self) -> &Arc<ClusterManager> {
        &self.manager
    }

    /// The views in this node's default store, or `None` if that store has no views yet. Deploying a module may
    /// add some. [`Self::client`] can query the views of every store.
    #[must_use]
    pub fn views(&self) -> Option<&Views> {
        self.read_side.views()
    }

    /// The committed events of the shards with a replica on this node.
    #[doc(hidden)]
    #[must_use]
    pub fn feed(&self) -> Arc<dyn Feed> {
        let feed: Arc<dyn Feed> = Arc::new(self.journal.clone());
        Held::new(&self.model, feed)
    }

    /// The address of the HTTP listener.
    #[must_use]
    pub fn http_address(&self) -> SocketAddr {
        self.http_address
    }

    /// Completes when another process with the same node id has taken this one's place in the cluster, which happens
    /// when both run on copies of one data directory. This process must then exit without transferring leadership,
    /// because the other members ignore it. Cancel-safe.
    pub async fn displaced(&self) -> NodeError {
        self.peers.displaced().await;
        NodeError::Displaced {
            node: self.manager.me(),
        }
    }

    /// Returns when a background task of this node has panicked. `/livez` and `/readyz` fail from then on:
    /// call [`Self::shutdown`] and end the process, as [`cli::run`](crate::cli::run) does. Safe to cancel.
    pub async fn panicked(&self) -> TaskPanic {
        self.tasks.panicked().await
    }

    /// Shuts down gracefully: transfers leadership, stops accepting connections and requests, finishes those
    /// in flight, completes the backup, and flushes and closes the journal. Requests that cannot finish get an error
    /// shortly before the grace period ends. The outcome of such a command is unknown, as after a crash.
    ///
    /// # Errors
    /// [`NodeError::Unfinished`] when requests were still in flight after the grace period. [`NodeError::Panic`]
    /// when a background task has panicked.
    pub async fn shutdown(self) -> Result<(), NodeError> {
        let end = Instant::now() + self.grace;
        let deadline = end - CLOSE_TIMEOUT.min(self.grace / 4);
        tracing::info!(in_flight = self.model.in_flight(), "shutting down");
        self.application.request_stop();
        // Stop the outbox while this node is still the leader and can store its checkpoints. A timeout only means
        // that some messages are delivered twice.
        let stopped = self.outbox.stop_delivery();
        let _late = tokio::time::timeout(CLOSE_TIMEOUT.min(self.grace / 4), stopped).await;
        if self.router.has_peers() {
            // Keep admitting requests until leadership has moved, since no other node can serve them yet. Give up
            // on the transfer before the deadline, to leave time for in-flight requests.
            let until = deadline - self.linger.min(self.grace / 4);
            let drained = tokio::time::timeout_at(until, self.manager.drain_to_stop()).await;
            match drained {
                Ok(drained) => {
                    for kept in &drained.kept {
                        tracing::warn!(shard = kept.shard, reason = %kept.reason, "failed to transfer leadership before shutdown");
                    }
                }
                Err(_) => {
                    tracing::warn!("the grace period ended before all leadership was transferred")
                }
            }
        }
        // Fails only if the server has already stopped.
        let _ended = self.stop_http.send(true);
        // Keep serving while clients learn of the shutdown from their next responses.
        let mut http = self.http;
        let lingered = deadline.min(Instant::now() + self.linger);
        let _ended = tokio::time::timeout_at(lingered, &mut http).await;
        // Wait for the application's handlers and tasks first, because they may still send commands.
        let until = deadline.min(Instant::now() + self.grace / 2);
        self.application.finish(until).await;
        self.model.stop_admitting();
        if !finished_by(&self.model, deadline).await {
            let count = self.model.in_flight();
            tracing::warn!(count, "aborting requests that are still in flight");
            self.router.end();
            for shard in &self.shards {
                shard.step_down();
            }
        }
        let finished = finished_by(&self.model, end).await;
        let unfinished = self.model.in_flight();
        // The server closes idle keep-alive connections itself. Wait only briefly for the other connections.
        if !http.is_finished() {
            let _cut = tokio::time::timeout(Duration::from_millis(500), http).await;
        }
        self.read_side.close().await;
        for task in &self.background {
            task.abort();
        }
        // The backup gets some time even if the deadline has passed.
        let until = deadline.max(Instant::now() + CLOSE_TIMEOUT);
        self.backup.complete(until).await;
        self.read_side.stop().await;
        for shard in &self.shards {
            shard.step_down();
        }
        let groups = async {
            for group in self.groups.all() {
                group.shutdown().await;
            }
        };
        if tokio::time::timeout(GROUP_SHUTDOWN_TIMEOUT, groups)
            .await
            .is_err()
        {
            // A group may be stuck saving its vote on a full disk. Closing the journal stops it.
            tracing::warn!(
                "a Raft group did not stop in time and may be blocked on the disk; shutting down anyway"
            );
        }
        for shard in &self.shards {
            shard.stop();
        }
        let journal = self.journal;
        let closed = tokio::task::spawn_blocking(move || journal.shutdown()).await;
        if closed.is_err() {
            tracing::error!("the journal's shutdown panicked");
        }
        if let Some(tracer) = self.router.tracer() {
            tracer.shutdown().await;
        }
        tracing::info!("stopped");
        match self.tasks.first_panic() {
            Some(panic) => Err(panic.into()),
            None if finished => Ok(()),
            None => Err(NodeError::Unfinished { count: unfinished }),
        }
    }
}

/// Waits until nothing is in flight; `false` when something still is at the deadline.
async fn finished_by(model: &CommandModel, deadline: Instant) -> bool {
    let finished = async {
        let mut poll = tokio::time::interval(Duration::from_millis(5));
        while model.in_flight() > 0 {
            poll.tick().await;
        }
    };
    tokio::time::timeout_at(deadline, finished).await.is_ok()
}

#[cfg(test)]
mod tests;
