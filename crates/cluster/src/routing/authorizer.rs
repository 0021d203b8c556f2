//! Lets the HTTP layer authorize scheduled commands.

use std::fmt::Debug;
use std::sync::{Arc, Weak};

use phalanx_actors::format::effects::PendingEffect;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::request::Failure;

use super::Router;

/// Authorizes scheduled commands when they become due.
pub trait Authorizer: Debug + Send + Sync {
    /// Whether the effect's principal may still send its command. `authority` holds the roles and claims that were
    /// stored with the schedule.
    fn may_deliver<'a>(
        &'a self,
        effect: &'a PendingEffect,
        authority: Option<&'a str>,
    ) -> BoxFuture<'a, Result<bool, Failure>>;
}

impl Router {
    /// Sets the authorizer, once. The reference is weak because the authorizer holds the router.
    #[doc(hidden)]
    pub fn set_authorizer(&self, authorizer: Weak<dyn Authorizer>) {
        self.0.authorizer.get_or_init(|| authorizer);
    }

    pub(crate) fn authorizer(&self) -> Option<Arc<dyn Authorizer>> {
        self.0.authorizer.get()?.upgrade()
    }
}
