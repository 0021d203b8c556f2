//! A typed client in the node's own process, for an application's routes, tasks and tests.
//!
//! It works on every node, with the same routing, limits and errors as the HTTP API. Callers are trusted: no
//! permissions or row filters apply, and they may send commands that `#[schemars(skip)]` hides from HTTP. Hidden
//! aggregate types are not accessible.

mod draft;
mod erase;
mod error;
mod identity;
mod positions;
mod send;
mod sql;
mod state;
mod transact;
mod view;

use std::future::poll_fn;
use std::sync::Arc;

use phalanx_actors::Aggregate;
use phalanx_actors::projection::Projection;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::transaction::Transaction;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;

pub use self::erase::{Erase, Erased};
pub use self::error::{Error, SendError};
pub use self::identity::{IdempotencyKey, Principal};
pub use self::positions::Positions;
pub use self::send::{Outcome, SendCommand, Sent};
pub use self::sql::{Parameter, Sql};
pub use self::state::ReadState;
pub use self::transact::{ParticipantRejection, SendTransaction, TransactError, Transacted};
pub use self::view::report::{Bucket, Edge, Group, Grouping, Groups, ViewLag, Walk};
pub use self::view::{Page, ViewQuery};
use phalanx_base::settings::{AppSettings, AppSettingsError};
use phalanx_http::{App, Code, LocalApi};

/// Sends commands and transactions, and reads states and views, wherever in the cluster they are. Cheap to clone.
///
/// Requests run only when awaited, on any executor, and finish within `http.request_timeout_ms`.
#[derive(Clone)]
pub struct Client(Arc<Inner>);

struct Inner {
    api: LocalApi,
    settings: AppSettings,
    runtime: Handle,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}

impl Client {
    /// Must be called in the node's runtime.
    pub(crate) fn new(app: Arc<App>, settings: AppSettings) -> Self {
        Self(Arc::new(Inner {
            api: LocalApi::new(app),
            settings,
            runtime: Handle::current(),
        }))
    }

    /// Prepares a command for the aggregate `id`.
    pub fn send<A: Aggregate>(&self, id: &str, command: A::Command) -> SendCommand<'_, A>
    where
        A::Command: Serialize,
        A::Rejection: DeserializeOwned,
    {
        SendCommand::new(self, id, &command)
    }

    /// Prepares a transaction. Its type must have been registered with
    /// [`NodeBuilder::transaction`](crate::node::NodeBuilder::transaction).
    pub fn transact<T: Transaction + Serialize>(&self, transaction: T) -> SendTransaction<'_, T>
    where
        T::Rejection: DeserializeOwned,
    {
        SendTransaction::new(self, &transaction)
    }

    /// Prepares the erasure of the aggregate `id`, which [`Aggregate::erase`] must allow. Erasures made through this
    /// client are not recorded in the audit trail.
    pub fn erase<A: Aggregate>(&self, id: &str) -> Erase<'_> {
        Erase::new(self, A::TYPE, id)
    }

    /// Whether the data of the erased aggregate `id` is gone from every cluster member and from the backup. Each
    /// call queries all members.
    ///
    /// # Errors
    /// `not-erased` if the aggregate has not been erased. Also fails if its shard's leader is unavailable.
    pub async fn is_purged<A: Aggregate>(&self, id: &str) -> Result<bool, Error> {
        let stream = self.api().stream(A::TYPE, id).map_err(Error::new)?;
        let asked = Box::pin(self.api().is_purged(&stream));
        self.run(asked).await.map_err(Error::new)
    }

    /// Prepares a fresh read of the aggregate `id`. The caller must give a justification for the read, with
    /// [`after`](ReadState::after) or [`justified`](ReadState::justified).
    pub fn state<A: Aggregate>(&self, id: &str) -> ReadState<'_, A> {
        ReadState::new(self, id)
    }

    /// The id of the aggregate that has `value`, exactly as the [unique](Aggregate::UNIQUE) function `name` returns it.
    /// The answer reflects every command that was answered before the call.
    ///
    /// # Errors
    /// `unknown-unique-function`, or `unique-duplicates` if several aggregates have the value. A retryable error while
    /// the type's existing aggregates are being indexed, or no leader answers.
    pub async fn holder<A: Aggregate>(
        &self,
        name: &str,
        value: &str,
    ) -> Result<Option<String>, Error> {
        let asked = Box::pin(self.api().holder(A::TYPE, name, value));
        match self.run(asked).await {
            Ok(id) => Ok(Some(id)),
            Err(problem) if problem.code() == Code::AggregateNotFound => Ok(None),
            Err(problem) => Err(Error::new(problem)),
        }
    }

    /// Prepares a query of a projection's view.
    pub fn view<P: Projection>(&self) -> ViewQuery<'_> {
        ViewQuery::new(self, P::NAME)
    }

    /// Prepares a `SELECT`, which may use any of the views and sees one consistent snapshot of them. `T` is the row
    /// type: a struct with fields named after the columns, a tuple, or the type of the only column.
    pub fn sql<T: DeserializeOwned>(&self, statement: &str) -> Sql<'_, T> {
        Sql::new(self, statement)
    }

    /// Returns every shard's committed position, for a read that must reflect other clients' writes. This asks
    /// every shard's leader, so prefer `after(&sent)` to read your own write.
    ///
    /// # Errors
    /// When any shard has no leader that answers.
    pub async fn committed(&self) -> Result<Positions, Error> {
        let heads = self.run(Box::pin(self.api().heads())).await;
        let mut positions = Positions::default();
        for head in heads.map_err(Error::new)? {
            positions.include(head);
        }
        Ok(positions)
    }

    /// A UUID for a new aggregate. The same principal and idempotency key give the same id on every node, so a retry
    /// finds the first attempt's aggregate. Without a key, the id is random.
    #[must_use]
    pub fn new_id(&self, principal: impl Principal, key: impl Into<IdempotencyKey>) -> String {
        key.into().new_id(principal.principal())
    }

    /// The application's own settings: the section `[app]`, and `PHALANX__APP__*`.
    ///
    /// # Errors
    /// When they do not fit `T`.
    pub fn settings<T: DeserializeOwned>(&self) -> Result<T, AppSettingsError> {
        self.0.settings.get()
    }

    fn api(&self) -> &LocalApi {
        &self.0.api
    }

    /// Polls `work` in the node's runtime context. Otherwise new actors would spawn on the caller's runtime, which may
    /// block or shut down, as in tests.
    async fn run<T>(&self, mut work: BoxFuture<'_, T>) -> T {
        poll_fn(|context| {
            let _entered = self.0.runtime.enter();
            work.as_mut().poll(context)
        })
        .await
    }
}
