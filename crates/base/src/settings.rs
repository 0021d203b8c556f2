//! A node's settings: section types, embedded defaults, loading from TOML and the environment,
//! validation, and the origin of each value.
//!
//! This module starts nothing, and touches neither the data directory nor the network.
//!
//! Invariant: a [`Settings`] returned by [`Settings::load`] passes [`Settings::validate`], so no
//! other code checks ranges again.

mod app;
mod check;
mod environment;
mod error;
mod file;
mod load;
mod memory;
mod origin;
mod paths;
mod protections;
mod rules;
mod schema;
mod sections;
mod tree;
pub mod values;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::app::{AppSettings, AppSettingsError};
pub use self::error::{Problem, ProblemKind, SettingsError};
pub use self::load::{Entry, LoadedSettings};
pub use self::origin::Origin;
pub use self::rules::{LoopbackMember, MESSAGE_OVERHEAD_BYTES, is_host_port, is_protected_url};
pub use self::schema::VARIABLE_PREFIX;
pub use self::sections::actors::ActorSettings;
pub use self::sections::auth::{AuthSettings, IssuerSettings};
pub use self::sections::backup::BackupSettings;
pub use self::sections::calls::{CallSettings, EndpointSettings};
pub use self::sections::cluster::{ClusterSettings, Peer, ReadMode, max_waiting_pulls};
pub use self::sections::effects::EffectSettings;
pub use self::sections::erasure::ErasureSettings;
pub use self::sections::http::{HttpSettings, HttpTlsSettings};
pub use self::sections::inboxes::sources::{SourceKind, SourceSettings, SourceStart};
pub use self::sections::inboxes::{InboxSettings, SignatureScheme};
pub use self::sections::journal::JournalSettings;
pub use self::sections::log::{LogFormat, LogSettings};
pub use self::sections::modules::ModuleSettings;
pub use self::sections::node::NodeSettings;
pub use self::sections::projections::{ProjectionSettings, StoreText};
pub use self::sections::raft::RaftSettings;
pub use self::sections::sinks::{SaslMechanism, SinkKind, SinkSettings};
pub use self::sections::standby::StandbySettings;
pub use self::sections::stores::StoreSettings;
pub use self::sections::tracing::TracingSettings;
pub use self::sections::transport::{TlsSettings, TransportSettings};
pub use self::values::public_url::PublicUrl;

/// All settings of one node, with one field per section of the file.
///
/// `Settings::default()` holds the built-in defaults; `config/node.toml` lists and explains them.
/// Get the settings from [`Settings::load`], or change the fields of the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Settings {
    /// `[node]`: this node's identity, roles and data directory.
    pub node: NodeSettings,
    /// `[http]`: the client interface and its limits.
    pub http: HttpSettings,
    /// `[auth]`: authentication and authorisation.
    pub auth: AuthSettings,
    /// `[cluster]`: membership, sharding and replication.
    pub cluster: ClusterSettings,
    /// `[transport]`: the connections between members.
    pub transport: TransportSettings,
    /// `[raft]`: election timing and batching.
    pub raft: RaftSettings,
    /// `[journal]`: the journal's disk and memory use.
    pub journal: JournalSettings,
    /// `[actors]`: aggregates in memory and the admission of commands.
    pub actors: ActorSettings,
    /// `[effects]`: the delivery of commands, timers and claims between aggregates.
    pub effects: EffectSettings,
    /// `[projections]`: the read models of this node.
    pub projections: ProjectionSettings,
    /// `[stores.NAME]`: the stores of views, by name.
    pub stores: BTreeMap<String, StoreSettings>,
    /// `[sinks.NAME]`: the webhooks and brokers that subscriptions deliver to, by name.
    pub sinks: BTreeMap<String, SinkSettings>,
    /// `[inboxes.NAME]`: the secrets of inboxes, by name.
    pub inboxes: BTreeMap<String, InboxSettings>,
    /// `[sources.NAME]`: the topics and streams that feed inboxes, by name.
    pub sources: BTreeMap<String, SourceSettings>,
    /// `[calls.NAME]`: the limits of calls, by name.
    pub calls: BTreeMap<String, CallSettings>,
    /// `[endpoints.NAME]`: the services that modules may call, by name.
    pub endpoints: BTreeMap<String, EndpointSettings>,
    /// `[erasure]`: the purge of erased aggregates.
    pub erasure: ErasureSettings,
    /// `[modules]`: JavaScript modules.
    pub modules: ModuleSettings,
    /// `[backup]`: the continuous backup.
    pub backup: BackupSettings,
    /// `[standby]`: the cluster that this one follows.
    pub standby: StandbySettings,
    /// `[log]`: log level and format.
    pub log: LogSettings,
    /// `[tracing]`: the export of traces.
    pub tracing: TracingSettings,
    /// `[app]`: the application's own settings. They are not serialized, since any may be a secret.
    #[serde(skip)]
    pub app: AppSettings,
}

impl Settings {
    /// Each store's setting key and URL, which may hold a password.
    #[doc(hidden)]
    pub fn store_urls(&self) -> Vec<(String, &str)> {
        let default = ("projections.store".to_owned(), &*self.projections.store.0);
        let named = self
            .stores
            .iter()
            .map(|(name, it)| (format!("stores.{name}.url"), &*it.url.0));
        std::iter::once(default).chain(named).collect()
    }
}

#[cfg(test)]
mod tests;
