//! Errors of node startup and shutdown.

use std::net::SocketAddr;

use phalanx_actors::modules::contracts::UnknownExport;
use phalanx_actors::projection::ProjectionError;
use phalanx_actors::runtime::inboxes::InboxError;
use phalanx_actors::runtime::publications::PublicationError;
use phalanx_actors::runtime::tasks::TaskPanic;
use phalanx_actors::runtime::types::{
    CallSetupError, RegistrationError, SchemaError, TransactionSetupError,
};
use phalanx_auth::AuthError;
use phalanx_backup::BackupError;
use phalanx_backup::switch::StandbyError;
use phalanx_base::settings::SettingsError;
use phalanx_inbox::InboxSetupError;
use phalanx_journal::OpenError;
use phalanx_modules::LoadError;
use phalanx_net::NodeId;
use phalanx_net::otlp::OtlpError;
use phalanx_net::tls::TlsError;
use phalanx_outbox::SinkError;
use phalanx_outbox::endpoints::EndpointError;
use phalanx_projection::StartError;

use super::builder::application::ApplicationError;
use super::builder::exposure::Exposure;
use super::members::other_clusters::OtherCluster;
use super::shapes::ShapeFailure;

/// Why a node failed to start, to keep running or to shut down cleanly.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The settings break a rule.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// A port would be open to the network without protection.
    #[error(transparent)]
    Exposure(#[from] Exposure),
    /// An aggregate type cannot be served.
    #[error(transparent)]
    Registration(#[from] RegistrationError),
    /// A projection cannot be run.
    #[error(transparent)]
    Projection(#[from] ProjectionError),
    /// A transaction cannot be served.
    #[error(transparent)]
    Transaction(#[from] TransactionSetupError),
    /// A call's handler or its `[calls.NAME]` section cannot be used.
    #[error(transparent)]
    Call(#[from] CallSetupError),
    /// A publication cannot be served.
    #[error(transparent)]
    Publication(#[from] PublicationError),
    /// An inbox cannot be served.
    #[error(transparent)]
    Inbox(#[from] InboxError),
    /// An `[inboxes.NAME]` section cannot be used.
    #[error(transparent)]
    InboxSetup(#[from] InboxSetupError),
    /// A command's JSON Schema cannot be used for validation.
    #[error(transparent)]
    Schema(#[from] SchemaError),
    /// The application's routes, tasks or `[app]` settings cannot be used.
    #[error(transparent)]
    Application(#[from] ApplicationError),
    /// This build must not read the stored events.
    #[error(transparent)]
    Shapes(#[from] ShapeFailure),
    /// The stored modules cannot be loaded.
    #[error(transparent)]
    Modules(#[from] LoadError),
    /// A `[sinks.NAME]` or `[sources.NAME]` section cannot be used.
    #[error(transparent)]
    Sink(#[from] SinkError),
    /// An `[endpoints.NAME]` section cannot be used.
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    /// The export of traces cannot be set up.
    #[error(transparent)]
    Tracing(#[from] OtlpError),
    /// The backup store cannot be used.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The node cannot start as a standby.
    #[error(transparent)]
    Standby(#[from] StandbyError),
    /// Authentication cannot be set up.
    #[error(transparent)]
    Auth(#[from] AuthError),
    /// The read side could not be started.
    #[error(transparent)]
    ReadSide(#[from] StartError),
    /// The program exports something that it does not have.
    #[error(transparent)]
    Export(#[from] UnknownExport),
    /// There is nothing to serve.
    #[error("no aggregate types are registered; call NodeBuilder::aggregate")]
    NoTypes,
    /// The cluster address is in use or not local.
    #[error("failed to listen for members on cluster.listen = {address}: {source}")]
    ListenForMembers {
        /// The address.
        address: SocketAddr,
        /// The OS error.
        #[source]
        source: std::io::Error,
    },
    /// The stored ids of other members' data directories cannot be read.
    #[error("failed to read the known members: {0}")]
    KnownMembers(#[source] std::io::Error),
    /// A joining node has no configured peers. It refuses connections from unknown peers, so it would wait
    /// forever.
    #[error(
        "cluster.bootstrap = false makes this node wait to be added to a cluster, but it knows no member: \
         list at least one in [[cluster.peers]]"
    )]
    NobodyToJoin,
    /// A joining node's data directory already holds a separate cluster. If the node started, it would appear to be
    /// a member while writing its own history.
    #[error(
        "cluster.bootstrap = false makes this node wait to be added to a cluster, but its data directory already \
         holds a cluster of its own, because the node was once started alone. To join its peers, set node.data_dir \
         to an empty directory; to keep this data and have the peers join this node, set cluster.bootstrap = true"
    )]
    FoundedAlone,
    /// A peer belongs to another cluster.
    #[error(transparent)]
    OtherCluster(#[from] OtherCluster),
    /// A TLS certificate or its key cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The data directory cannot be used.
    #[error("failed to open the data directory: {0}")]
    Journal(#[from] OpenError),
    /// The HTTP address is in use or not local.
    #[error("failed to listen on http.listen = {address}: {source}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The OS error.
        #[source]
        source: std::io::Error,
    },
    /// The data directory's file `facts` and its spare cannot be read.
    #[error(
        "failed to read the cluster's facts: {0}. Put the file back, or delete it and its spare, and check [auth] and \
         modules.samples"
    )]
    Facts(#[source] std::io::Error),
    /// The runtime could not be started.
    #[error("failed to start the runtime: {0}")]
    Runtime(#[source] std::io::Error),
    /// The metrics could not be set up.
    #[error("failed to set up metrics: {0}")]
    Metrics(String),
    /// A shard's actor could not be started.
    #[error("failed to start the actor of shard {shard}: {reason}")]
    Shard {
        /// The shard.
        shard: u32,
        /// The cause.
        reason: String,
    },
    /// Two processes run on copies of one data directory.
    #[error(
        "another process of node {node} is connected to the cluster already: two processes were started on copies of \
         one data directory. Do not start this process again; to add a member, give it a new node.id and an empty \
         data directory, and let it join"
    )]
    Displaced {
        /// This node.
        node: NodeId,
    },
    /// The node holds replicas, but lacks the role `command`.
    #[error(
        "node.roles lacks `command`, but {what}; let the node leave the cluster first (phalanx \
         cluster leave) and start a new one under a new node.id, or give it the role back"
    )]
    HoldsCopies {
        /// The evidence that it holds replicas.
        what: String,
    },
    /// A background task has panicked.
    #[error(transparent)]
    Panic(#[from] TaskPanic),
    /// Requests were still in flight when the shutdown's grace period ended.
    #[error("{count} requests were still in flight after node.shutdown_grace_ms")]
    Unfinished {
        /// The number of unfinished requests.
        count: usize,
    },
}
