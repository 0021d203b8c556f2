//! Turns the CloudEvents, webhooks and broker messages of other systems into commands, and runs those.
//!
//! ```text
//! a request ----> receive -----\
//!                               mapping -> run -> Router
//! a source's ---> apply_batch -/
//! messages
//! ```
//!
//! Invariant: a message is parsed and mapped as a whole before any of its commands runs.

#![allow(
    missing_docs,
    missing_debug_implementations,
    rustdoc::private_intra_doc_links,
    reason = "items are public only for use by other Phalanx crates"
)]

mod cloud_event;
mod early;
mod error;
mod home;
mod mapping;
mod metrics;
mod registry;
mod request;
mod run;
mod source_batch;
mod source_message;

use std::time::{Duration, Instant};

use phalanx_cluster::routing::Router;
use phalanx_modules::Modules;

pub use self::cloud_event::MAX_EVENTS;
pub use self::error::{InvalidMessage, MessageError};
pub use self::registry::{InboxSetupError, Inboxes};
pub use self::request::{InboxReply, Request, receive};
pub use self::source_batch::apply_batch;
pub use self::source_message::{Explain, Explanation};

/// What inboxes use of their node.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    pub router: &'a Router,
    /// `None` if the server runs without a node.
    pub modules: Option<&'a Modules>,
    pub inboxes: &'a Inboxes,
    /// The time limit of one request, or of one message of a source.
    pub timeout: Duration,
    /// The router's time limit. It is a little shorter, so that the router's more specific error comes first.
    pub answer_within: Duration,
    /// The largest message of a source.
    pub max_message_bytes: usize,
}

impl Context<'_> {
    /// Whether work that began at `since` may have used outdated modules.
    async fn may_be_behind(&self, since: Instant) -> bool {
        match self.modules {
            Some(modules) => Box::pin(modules.may_be_behind(since)).await,
            None => false,
        }
    }
}
