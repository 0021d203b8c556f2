//! The stored form of a transaction that an effect, a timer or an inbox sends. Format 5.
//!
//! It is the command `transaction:NAME` for its *home*, the aggregate that keeps its lasting key. The home is chosen
//! once, so every attempt finds the key whichever participants the code names by then.
//!
//! Its outcome is a receipt at the home. A purge of another participant skips that receipt, so it holds nothing
//! of the body, and only the code of a rejection.

use super::{Action, JsonCommand, StoredEffect};
use crate::api::names::StreamName;
use crate::format::idempotency::Fingerprint;

const PREFIX: &str = "transaction:";

/// Stands for a transaction where commands are listed by their target's type. It has no streams.
pub const TRANSACTION_TYPE: &str = "_transaction";

/// The rejection of a transaction whose participants have left the partition of its home.
pub const CROSS_PARTITION_CODE: &str = "cross-partition";

/// The transaction that a command of this name stands for, if any.
#[must_use]
pub fn name_in(command: &str) -> Option<&str> {
    command.strip_prefix(PREFIX)
}

/// The inverse of [`name_in`]. No aggregate has such a command.
#[must_use]
pub fn command_name(transaction: &str) -> String {
    format!("{PREFIX}{transaction}")
}

impl JsonCommand {
    /// The name of the transaction, if it is one.
    #[doc(hidden)]
    #[must_use]
    pub fn transaction(&self) -> Option<&str> {
        name_in(&self.name)
    }
}

/// The target of an inbox's transaction until its home is known, as in `crates/engine/runtime/inboxes.js`.
pub(crate) fn unknown_home() -> StreamName {
    StreamName::new(TRANSACTION_TYPE, "inbox").expect("a valid id")
}

pub(crate) fn receipt_fingerprint(command: &str) -> Fingerprint {
    Fingerprint::of_bytes(command, &[])
}

pub(crate) fn has_transaction(effects: &[StoredEffect]) -> bool {
    effects.iter().any(|effect| match &effect.action {
        Action::Deliver(delivery) => delivery.command.transaction().is_some(),
        Action::Cancel(_) => false,
    })
}
