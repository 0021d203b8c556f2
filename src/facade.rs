//! Re-exports of the internal crates as modules of `phalanx`.
//!
//! An internal crate makes public whatever the crates that depend on it need. Users of `phalanx` get only the items
//! that are listed here.

/// What [`Node::views`](crate::node::Node::views) returns, and the types of its queries.
pub mod projection {
    #[doc(inline)]
    pub use phalanx_answers::projections::Lag;
    #[doc(inline)]
    pub use phalanx_projection::{FoundRow, Freshness, Page, Pairs, ViewError, Views};
}

/// A node's settings: their sections and defaults, loading from TOML and the environment, and validation.
///
/// [`Settings::load`](settings::Settings::load) returns only settings that have passed validation.
pub mod settings {
    #[doc(inline)]
    pub use phalanx_base::settings::values::roles::Role;
    #[doc(inline)]
    pub use phalanx_base::settings::{
        ActorSettings, AppSettings, AppSettingsError, AuthSettings, BackupSettings, CallSettings,
        ClusterSettings, EffectSettings, EndpointSettings, ErasureSettings, HttpSettings,
        HttpTlsSettings, InboxSettings, IssuerSettings, JournalSettings, LoadedSettings, LogFormat,
        LogSettings, ModuleSettings, NodeSettings, Peer, Problem, ProblemKind, ProjectionSettings,
        RaftSettings, ReadMode, SaslMechanism, Settings, SettingsError, SignatureScheme, SinkKind,
        SinkSettings, SourceKind, SourceSettings, SourceStart, StandbySettings, StoreSettings,
        StoreText, TlsSettings, TracingSettings, TransportSettings,
    };
}
