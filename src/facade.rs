//! Re-exports of the internal crates as modules of `phalanx`.
//!
//! An internal crate makes public whatever the crates that depend on it need. Users of `phalanx` get only the items
//! that are listed here.

/// Membership, request routing and the control plane of a cluster.
pub mod cluster {
    #[doc(hidden)]
    pub use phalanx_cluster::{dispatch, membership, protocol, remote};
    #[doc(inline)]
    pub use phalanx_cluster::{manager, routing};

    #[doc(hidden)]
    pub use crate::compat::cluster::*;
}

#[doc(hidden)]
pub mod erasure {
    pub use phalanx_erasure::{Obstacle, Progress, Status, progress, purge_now, status};
}

#[doc(hidden)]
pub mod http {
    pub use phalanx_http::{Caller, Callers, HttpApp, HttpLimits, metrics, serve};

    #[doc(hidden)]
    pub use crate::compat::http::*;
}

#[doc(hidden)]
pub mod journal {
    #[doc(hidden)]
    pub use phalanx_journal::PurgeStep;
    pub use phalanx_journal::{
        Applied, AppliedRecord, Done, EXIT_STORAGE_FAILED, FatalHook, Identity, Journal,
        JournalOptions, LogBounds, LogEntry, LogPayload, MemoryDisk, OpenError, RetainedState,
        Storage, StorageFailure, Survivors,
    };

    #[doc(hidden)]
    pub use crate::compat::journal::*;
}

#[doc(hidden)]
pub mod net {
    pub use phalanx_net::{NodeId, handshake, leader_cache, metrics, rpc, status, tls};
}

/// The read side: projections build SQL read models from committed events, and views query them.
pub mod projection {
    #[doc(inline)]
    pub use phalanx_projection::{
        Activity, ChangeId, ChangeNotification, ChangeSubscription, DeadLetter, FoundRow,
        Freshness, Lag, OperationError, Page, Pairs, ProjectionOptions, ProjectionStatus,
        RebuildStatus, Reset, Retried, RowChanges, ShardStatus, StartError, StoreAddress,
        StoreError, StoreRole, StoreStatus, ViewError, Views,
    };
    #[doc(hidden)]
    pub use phalanx_projection::{ProjectionDeps, Projections};

    #[doc(hidden)]
    pub use crate::compat::projection::*;
}

#[doc(hidden)]
pub mod replication {
    pub use phalanx_replication::{group, network, storage};

    #[doc(hidden)]
    pub use crate::compat::replication::*;
}

/// A node's settings: their sections and defaults, loading from TOML and the environment, and validation.
///
/// [`Settings::load`](settings::Settings::load) returns only settings that have passed validation.
pub mod settings {
    #[doc(inline)]
    pub use phalanx_base::settings::{
        ActorSettings, AppSettings, AppSettingsError, AuthSettings, BackupSettings, CallSettings,
        ClusterSettings, EffectSettings, EndpointSettings, Entry, ErasureSettings,
        ExtraClusterSettings, ExtraHttpSettings, ExtraProjectionSettings, ExtraSettings,
        HttpSettings, HttpTlsSettings, InboxSettings, IssuerSettings, JournalSettings,
        LoadedSettings, LogFormat, LogSettings, ModuleSettings, NodeSettings, Origin, Peer,
        Problem, ProblemKind, ProjectionSettings, PublicUrl, RaftSettings, ReadMode, SaslMechanism,
        Settings, SettingsError, SignatureScheme, SinkKind, SinkSettings, SourceKind,
        SourceSettings, SourceStart, StandbySettings, StoreText, TlsSettings, TracingSettings,
        TransportSettings, values,
    };
}

/// The node's log and metrics. Client data and credentials are never logged, at any level.
pub mod telemetry {
    #[doc(inline)]
    pub use phalanx_base::telemetry::{LoggingError, init, metrics};
}
