//! Re-exports of the internal crates as modules of `phalanx`.
//!
//! An internal crate makes public whatever the crates that depend on it need. Users of `phalanx` get only the items
//! that are listed here.

/// The read side: projections build SQL read models from committed events, and views query them.
pub mod projection {
    #[doc(inline)]
    pub use phalanx_projection::{
        Activity, ChangeId, ChangeNotification, ChangeSubscription, DeadLetter, FoundRow,
        Freshness, Lag, OperationError, Page, Pairs, ProjectionOptions, ProjectionStatus,
        RebuildStatus, Reset, Retried, RowChanges, ShardStatus, StartError, StoreAddress,
        StoreError, StoreRole, StoreStatus, ViewError, Views,
    };
}

/// A node's settings: their sections and defaults, loading from TOML and the environment, and validation.
///
/// [`Settings::load`](settings::Settings::load) returns only settings that have passed validation.
pub mod settings {
    #[doc(inline)]
    pub use phalanx_base::settings::{
        ActorSettings, AppSettings, AppSettingsError, AuthSettings, BackupSettings, CallSettings,
        ClusterSettings, EffectSettings, EndpointSettings, Entry, ErasureSettings, HttpSettings,
        HttpTlsSettings, InboxSettings, IssuerSettings, JournalSettings, LoadedSettings, LogFormat,
        LogSettings, ModuleSettings, NodeSettings, Origin, Peer, Problem, ProblemKind,
        ProjectionSettings, PublicUrl, RaftSettings, ReadMode, SaslMechanism, Settings,
        SettingsError, SignatureScheme, SinkKind, SinkSettings, SourceKind, SourceSettings,
        SourceStart, StandbySettings, StoreSettings, StoreText, TlsSettings, TracingSettings,
        TransportSettings, values,
    };
}

/// The node's log and metrics. Client data and credentials are never logged, at any level.
pub mod telemetry {
    #[doc(inline)]
    pub use phalanx_base::telemetry::{LoggingError, init, metrics};
}
