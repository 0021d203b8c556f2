//! Builds a node from settings and aggregate types.

pub(super) mod application;
pub(crate) mod exposure;
pub(crate) mod inheritance;
mod journal;
mod launch;
mod listener;
mod run;
pub(super) mod task;

use phalanx_actors::Aggregate;
use phalanx_actors::effects::{Attempt, Call, CallError, Effects};
use phalanx_actors::inbox::{Inbox, JsonInbox};
use phalanx_actors::projection::{Projection, ProjectionError};
use phalanx_actors::publication::Publication;
use phalanx_actors::runtime::inboxes::InboxError;
use phalanx_actors::runtime::publications::{PublicationError, PublicationRegistry};
use phalanx_actors::runtime::types::{
    CallSetupError, RegistrationError, TransactionSetupError, TypeRegistry,
};
use phalanx_actors::transaction::Transaction;
use phalanx_actors::views::ProjectionRegistry;

use self::application::Application;
pub(crate) use self::journal::journal_options;
pub(crate) use self::listener::listen;
use phalanx_auth::Catalog;
use phalanx_base::cluster_facts::ClusterFacts;
use phalanx_base::settings::Settings;
use phalanx_base::telemetry::metrics;
use phalanx_cluster::effects::calls;
use phalanx_domain::inboxes::PaymentInbox;
use phalanx_domain::move_money::MoveMoney;
use phalanx_domain::publications::{Erasures, Payments, Shipping};
use phalanx_domain::views::{
    AccountTotals, Accounts, Customers, MaintenanceJobs, Orders, Prescriptions, StandingOrders,
    Transfers,
};
use phalanx_domain::{
    Account, Customer, Order, Prescription, StandingOrder, Transfer, WorkshopDay,
};
use phalanx_modules::EngineOptions;

use self::exposure::Exposure;
use super::process::reload::SettingsFile;
use super::{NodeError, hidden_types};

/// The names of the samples' aggregate types.
pub(super) const SAMPLE_TYPES: [&str; 7] = [
    Account::TYPE,
    Order::TYPE,
    Prescription::TYPE,
    WorkshopDay::TYPE,
    Transfer::TYPE,
    StandingOrder::TYPE,
    Customer::TYPE,
];

/// All that the samples have.
const SAMPLE_EXPORTS: [&str; 17] = [
    "aggregates.account",
    "aggregates.order",
    "aggregates.prescription",
    "aggregates.workshop_day",
    "aggregates.transfer",
    "aggregates.standing_order",
    "aggregates.customer",
    "transactions.MoveMoney",
    "claims.customer-email",
    "views.accounts",
    "views.account_totals",
    "views.orders",
    "views.prescriptions",
    "views.maintenance_jobs",
    "views.transfers",
    "views.standing_orders",
    "views.customers",
];

/// Whether a program has the samples, and whether they run if `modules.samples` is `"auto"`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Samples {
    #[default]
    Absent,
    /// They run if the cluster has them.
    Optional,
    Wanted,
}

/// Collects a node's aggregate types, transactions, reactors, projections, publications and inboxes.
#[derive(Debug, Default)]
pub struct NodeBuilder {
    pub(crate) types: TypeRegistry,
    refused: Option<RegistrationError>,
    refused_call: Option<CallSetupError>,
    refused_transaction: Option<TransactionSetupError>,
    projections: ProjectionRegistry,
    refused_projection: Option<ProjectionError>,
    publications: PublicationRegistry,
    refused_publication: Option<PublicationError>,
    refused_inbox: Option<InboxError>,
    /// The samples are registered only once it is known whether they run.
    samples: Samples,
    pub(crate) engines: EngineOptions,
    pub(crate) application: Application,
    settings_file: Option<Box<SettingsFile>>,
    /// The `check-config` warnings, reported by `phalanx doctor`.
    pub(crate) settings_warnings: Vec<String>,
    /// Hash of the `phalanx dev` token, whose holder may deploy modules regardless of the policy.
    deployer: Option<[u8; 32]>,
}

impl NodeBuilder {
    /// Adds an aggregate type.
    #[must_use]
    pub fn aggregate<A: Aggregate>(mut self) -> Self {
        // Install the metrics recorder before the type's counters bind to it. Failures are reported at startup.
        let _reported_later = metrics::install();
        if let Err(error) = self.types.register::<A>() {
            self.refused.get_or_insert(error);
        }
        self
    }

    /// Declares that the program leaves out the aggregate type of this name on purpose. Without this, a node that has
    /// events of the type does not start. The events stay in the log, but are no longer served.
    #[must_use]
    pub fn retired(mut self, aggregate_type: &'static str) -> Self {
        self.types.retire(aggregate_type);
        self
    }

    /// Adds a transaction, which is then served at `POST /v1/transactions/NAME`. The types of its participants
    /// must be added too, before or after.
    #[must_use]
    pub fn transaction<T: Transaction>(mut self) -> Self {
        if let Err(error) = self.types.register_transaction::<T>() {
            self.refused_transaction.get_or_insert(error);
        }
        self
    }

    /// Adds effects to the events of `A` without changing `A`. `hook` is called like [`Aggregate::effects`]: only for
    /// newly decided events, not on replay. `name` is the namespace of the timers that the hook sets.
    #[must_use]
    pub fn reactor<A: Aggregate>(
        mut self,
        name: &'static str,
        hook: impl Fn(&A::State, &A::Event, &mut Effects<'_, A>) + Send + Sync + 'static,
    ) -> Self {
        self.types.add_reactor::<A>(name, hook);
        self
    }

    /// Adds the handler for calls of type `C`, which aggregates request with [`Effects::call`]. It runs on the leader
    /// of the requesting aggregate's shard.
    ///
    /// The handler may run more than once for a call, so pass [`Attempt::key`] to the called service as an
    /// idempotency key. Timeouts, panics and errors other than [`CallError::rejected`] are retried. The settings
    /// section `[calls.NAME]` sets the handler's limits.
    #[must_use]
    pub fn call<C, F>(mut self, handler: impl Fn(C, Attempt) -> F + Send + Sync + 'static) -> Self
    where
        C: Call,
        F: Future<Output = Result<C::Output, CallError>> + Send + 'static,
    {
        if let Err(error) = self.types.register_call::<C, F>(handler) {
            self.refused_call.get_or_insert(error);
        }
        self
    }

    /// Checks that call handlers registered successfully, and that each `[calls.NAME]` section has a handler.
    fn check_calls(&self, settings: &Settings) -> Result<(), CallSetupError> {
        match &self.refused_call {
            Some(error) => Err(error.clone()),
            None => calls::check_settings(&self.types, settings),
        }
    }

    /// Does nothing: a node always validates commands.
    #[deprecated(
        since = "0.7.0",
        note = "commands are always validated; remove this call"
    )]
    #[must_use]
    pub fn validate_commands(self) -> Self {
        self
    }

    /// Adds a projection, whose view can then be queried.
    #[must_use]
    pub fn projection<P: Projection>(mut self) -> Self {
        if let Err(error) = self.projections.register::<P>() {
            self.refused_projection.get_or_insert(error);
        }
        self
    }

    /// Adds a publication, which subscriptions can then deliver.
    #[must_use]
    pub fn publication<P: Publication>(mut self) -> Self {
        if let Err(error) = self.publications.register::<P>() {
            self.refused_publication.get_or_insert(error);
        }
        self
    }

    /// Adds an inbox, which then takes events at `POST /v1/inbox/NAME`.
    #[must_use]
    pub fn inbox<I: Inbox>(mut self) -> Self {
        if let Err(error) = self.types.inboxes_mut().register::<I>() {
            self.refused_inbox.get_or_insert(error);
        }
        self
    }

    /// Adds an inbox for webhooks in a provider's own JSON, at `POST /v1/inbox/NAME`.
    #[must_use]
    pub fn json_inbox<I: JsonInbox>(mut self) -> Self {
        if let Err(error) = self.types.inboxes_mut().register_json::<I>() {
            self.refused_inbox.get_or_insert(error);
        }
        self
    }

    /// Lets modules import a part of this program, which is otherwise private to it. `path` names the part as a contract
    /// does, and includes all below it: `aggregates.account`, `aggregates.account.commands.Deposit`,
    /// `aggregates.account.events`, `aggregates.account.state`, `views.accounts`, `transactions.MoveMoney`, `calls.charge`
    /// or `claims.email`. The node does not start if the program has no such part.
    #[must_use]
    pub fn export(mut self, path: &'static str) -> Self {
        self.types.export(path);
        self
    }

    /// Remembers the file for [`Self::run`] to reload on SIGHUP.
    pub(crate) fn settings_file(mut self, file: SettingsFile) -> Self {
        self.settings_file = Some(Box::new(file));
        self
    }

    /// Adds the sample aggregates of the `phalanx` binary, with their transaction, views, publications and inbox, and
    /// exports them to modules.
    /// A publication of your own that is named `erasures` replaces the sample of that name. The setting
    /// `modules.samples = false` leaves out all samples.
    #[must_use]
    pub fn samples(mut self) -> Self {
        self.samples = Samples::Wanted;
        self
    }

    /// Like [`Self::samples`], but they run only if the settings or the cluster say so. For the `phalanx` binary.
    #[doc(hidden)]
    #[must_use]
    pub fn optional_samples(mut self) -> Self {
        self.samples = Samples::Optional;
        self
    }

    /// Completes the shard count in `settings`, and returns the facts with which the node starts. Safe to cancel.
    async fn inherit(samples: Samples, settings: &mut Settings) -> Result<ClusterFacts, NodeError> {
        settings.validate()?;
        let has_samples = match samples {
            Samples::Absent => Some(false),
            Samples::Optional => settings.modules.samples,
            Samples::Wanted => settings.modules.samples.or(Some(true)),
        };
        let inherited = Box::pin(inheritance::find(settings, has_samples.is_none())).await?;
        if settings.cluster.shards == 0 {
            settings.cluster.shards = inherited.shards;
        }
        Ok(ClusterFacts {
            has_samples: has_samples.unwrap_or(inherited.facts.has_samples),
            has_policy: settings.auth.is_on() || inherited.facts.has_policy,
        })
    }

    /// Configures the node for `phalanx dev`, where `token` may deploy modules.
    pub(crate) fn for_development(mut self, token: &str) -> Self {
        self.deployer = Some(phalanx_auth::policy::digest(token.as_bytes()));
        self.engines.is_development = true;
        self
    }

    /// Disables the samples if a module's type has the same name as a sample type.
    pub(crate) fn without_conflicting_samples<'a>(
        mut self,
        mut types: impl Iterator<Item = &'a str>,
    ) -> Self {
        if types.any(|name| SAMPLE_TYPES.contains(&name)) {
            self.samples = Samples::Absent;
        }
        self
    }

    /// Adds the samples, if the program has them and they `are_allowed`.
    pub(crate) fn with_samples(mut self, are_allowed: bool) -> Self {
        if self.samples == Samples::Absent {
            return self;
        }
        if !are_allowed {
            // Turning the samples off is not forgetting them.
            return SAMPLE_TYPES.into_iter().fold(self, Self::retired);
        }
        if self.publications.get(Erasures::NAME).is_none() {
            self = self.publication::<Erasures>();
        }
        self = SAMPLE_EXPORTS.into_iter().fold(self, Self::export);
        self.aggregate::<Account>()
            .aggregate::<Order>()
            .aggregate::<Prescription>()
            .aggregate::<WorkshopDay>()
            .aggregate::<Transfer>()
            .aggregate::<StandingOrder>()
            .aggregate::<Customer>()
            .transaction::<MoveMoney>()
            .publication::<Payments>()
            .publication::<Shipping>()
            .inbox::<PaymentInbox>()
            .projection::<Accounts>()
            .projection::<AccountTotals>()
            .projection::<Orders>()
            .projection::<Prescriptions>()
            .projection::<MaintenanceJobs>()
            .projection::<Transfers>()
            .projection::<StandingOrders>()
            .projection::<Customers>()
    }

    /// The node's aggregate types and the built-in ones, for reading a journal offline.
    ///
    /// # Errors
    /// When a registration was invalid.
    #[doc(hidden)]
    pub fn types_for_reading(self) -> Result<TypeRegistry, NodeError> {
        let Self {
            refused, mut types, ..
        } = self.with_samples(true);
        if let Some(error) = refused {
            return Err(error.into());
        }
        hidden_types::register(&mut types)?;
        Ok(types)
    }

    /// The names that a policy can refer to.
    pub(crate) fn catalog(&self) -> Catalog {
        let routes = self.application.protected_prefixes();
        Catalog::new(&self.types, &self.projections, routes)
    }

    /// Adds the samples, and checks the program against the settings, for a start and for `check-config`.
    pub(crate) fn checked(
        mut self,
        settings: &Settings,
        has_samples: bool,
    ) -> Result<Self, NodeError> {
        self = self.with_samples(has_samples);
        self.check_calls(settings)?;
        if let Some(error) = self.refused {
            return Err(error.into());
        }
        if let Some(error) = self.refused_transaction {
            return Err(error.into());
        }
        if let Some(error) = self.refused_projection {
            return Err(error.into());
        }
        self.types.check_views(&self.projections)?;
        if let Some(error) = self.refused_publication {
            return Err(error.into());
        }
        self.publications.check(&self.types)?;
        if let Some(error) = self.refused_inbox {
            return Err(error.into());
        }
        self.types.check_exports(&self.projections)?;
        self.application.check()?;
        self.application.configure_calls(&settings.app)?;
        if let Some(exposure) = Exposure::find(settings).next() {
            return Err(exposure.into());
        }
        self.types.validate_commands()?;
        // The stock node, and one with `modules.samples = false`, can get all their types from modules.
        let may_be_empty =
            self.samples == Samples::Optional || settings.modules.samples == Some(false);
        if self.types.iter().next().is_none() && !may_be_empty {
            return Err(NodeError::NoTypes);
        }
        Ok(self)
    }
}
