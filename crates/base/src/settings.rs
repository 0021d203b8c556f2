//! A node's settings: section types, embedded defaults, loading from TOML and the environment,
//! validation, and the origin of each value.
//!
//! This module starts nothing, and touches neither the data directory nor the network.
//!
//! Invariant: a [`Settings`] returned by [`Settings::load`] passes [`Settings::validate`], so no
//! other code checks ranges again.

mod app;
mod check;
mod declaration;
mod environment;
mod error;
mod file;
mod load;
mod memory;
mod origin;
mod paths;
mod protections;
mod rules;
mod sample;
mod schema;
mod sections;
mod tree;
pub mod values;

use std::collections::BTreeMap;

use self::declaration::section;

pub use self::app::{AppSettings, AppSettingsError};
pub use self::error::{Problem, ProblemKind, SettingsError};
pub use self::load::{Entry, LoadedSettings};
pub use self::origin::Origin;
pub use self::rules::{LoopbackMember, MESSAGE_OVERHEAD_BYTES, is_host_port, is_protected_url};
pub use self::sample::sample_file;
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

section! {
    /// All settings of one node, with one field per section of the file.
    ///
    /// `Settings::default()` holds the built-in defaults; `config/node.toml` is written from these declarations.
    /// Get the settings from [`Settings::load`], or change the fields of the default.
    #[non_exhaustive]
    pub struct Settings {
        /// This node's identity, roles and data directory.
        pub node: NodeSettings,
        /// The client interface, and limits that keep slow or oversized requests from affecting others.
        pub http: HttpSettings,
        /// Authentication and authorisation; see `docs/security.md`. Use the same values on every member.
        pub auth: AuthSettings,
        /// Membership, sharding, replication and the consistency of fresh reads.
        pub cluster: ClusterSettings,
        /// The connections between the members of the cluster.
        pub transport: TransportSettings,
        /// Election timing, and batch sizes for the disk and for replication.
        pub raft: RaftSettings,
        /// The journal's disk and memory use. No key weakens durability: a reply always follows the sync of its events.
        pub journal: JournalSettings,
        /// Aggregates in memory and the admission of commands.
        pub actors: ActorSettings,
        /// The commands, timers and claims that aggregates issue; see `docs/effects.md`.
        pub effects: EffectSettings,
        /// The purge, which removes the bytes of erased aggregates; see `docs/erasure.md`.
        pub erasure: ErasureSettings,
        /// Aggregates, views and publications in JavaScript or TypeScript; see `docs/modules.md`.
        pub modules: ModuleSettings,
        /// This node's read models, in `data_dir/views.sqlite`. You may delete that file, preferably while the node is
        /// stopped; it is rebuilt from the journal.
        pub projections: ProjectionSettings,
        /// Named stores for views, one section each. A store without a section is the file `data_dir/views-NAME.sqlite`
        /// on every node with the role "query". Variables such as `PHALANX__STORES__REPORTS__URL` can set them. See
        /// `docs/projections/stores.md`.
        /// ```toml
        /// [stores.reports]
        /// url = "postgres://phalanx@db.example/reports"
        /// nodes = [4, 5]
        /// ```
        pub stores: BTreeMap<String, StoreSettings>,
        /// The webhooks and brokers that subscriptions deliver to, one section each; there is none by default, and
        /// variables cannot set them. See `docs/reference/messaging.md`.
        /// ```toml
        /// [sinks.billing]
        /// kind = "webhook"
        /// url = "https://billing.example.com/hook"
        /// secret_files = ["/etc/phalanx/billing.key"]
        /// ```
        pub sinks: BTreeMap<String, SinkSettings>,
        /// The secrets with which senders sign their requests to an inbox, in place of a token, one section per inbox;
        /// there is none by default, and variables cannot set them. See `docs/inbox.md`.
        /// ```toml
        /// [inboxes.payments]
        /// signature = "standard"
        /// secret_files = ["/etc/phalanx/payments.key"]
        /// retryable = ["account-not-open"]
        /// modules = ["billing"]
        /// ```
        pub inboxes: BTreeMap<String, InboxSettings>,
        /// The Kafka topics and JetStream streams that feed inboxes, one section each; there is none by default, and
        /// variables cannot set them. See `docs/sources.md`.
        /// ```toml
        /// [sources.payments]
        /// kind = "kafka"
        /// brokers = ["kafka-1:9092"]
        /// topic = "payments"
        /// inbox = "payments"
        /// modules = ["billing"]
        /// ```
        pub sources: BTreeMap<String, SourceSettings>,
        /// The HTTP services that modules may call, one section each; there is none by default, and variables cannot
        /// set them. See `docs/modules/calls.md`.
        /// ```toml
        /// [endpoints.payments]
        /// url = "https://payments.example.com"
        /// headers_file = "/etc/phalanx/payments.headers"
        /// modules = ["billing"]
        /// ```
        pub endpoints: BTreeMap<String, EndpointSettings>,
        /// Limits for outgoing calls from Rust or modules, one section per call; variables cannot set them. See
        /// `docs/modules/calls.md`.
        /// ```toml
        /// [calls.charge]
        /// timeout_ms = 60000
        /// ```
        pub calls: BTreeMap<String, CallSettings>,
        /// The application's own settings, with whatever keys the program reads; `PHALANX__APP__*` variables override
        /// them. Any may be a secret, so their values are never printed. See `docs/applications.md`.
        /// ```toml
        /// [app]
        /// currency = "EUR"
        /// ```
        #[serde(skip)]
        pub app: AppSettings,
        /// The continuous backup; see `docs/backup.md`. Use the same values on every member.
        pub backup: BackupSettings,
        /// Makes empty nodes form a standby, which follows another cluster's backup until it is promoted; see
        /// `docs/backup/standby.md`. All its members need the same values. The section may stay after the promotion.
        pub standby: StandbySettings,
        /// Log level and format. Logs always go to standard error, and never contain header values or bodies.
        pub log: LogSettings,
        /// The export of traces. For a key left at its default, the standard `OTEL_*` variable applies.
        pub tracing: TracingSettings,
    }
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
