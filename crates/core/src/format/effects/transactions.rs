//! The stored form of a transaction that an effect, a timer or an inbox sends.
//!
//! It is stored as the command `transaction:NAME` to its *home*: the aggregate that stores its idempotency key. The
//! home is chosen once, so retries find the key even if new code names other participants.
//!
//! The outcome is stored as a receipt of the home aggregate. Purging another participant does not redact that receipt,
//! so it must hold no personal data: it has at most a short checksum of the request body, and only the code of a rejection.

use super::JsonCommand;
use crate::api::names::StreamName;
use crate::format::idempotency::Fingerprint;

const PREFIX: &str = "transaction:";

/// A placeholder that stands for a transaction where a command would have its target's aggregate type. No stream has
/// this type.
pub const TRANSACTION_TYPE: &str = "_transaction";

/// The rejection code for a transaction whose participants no longer share a partition with the aggregate that stores
/// its idempotency key.
pub const CROSS_PARTITION_CODE: &str = "cross-partition";

/// The `NAME` of a `transaction:NAME` command.
#[must_use]
pub fn name_in(command: &str) -> Option<&str> {
    command.strip_prefix(PREFIX)
}

/// Returns `transaction:NAME`, which cannot collide with an aggregate's command. The inverse of [`name_in`].
#[must_use]
pub fn command_name(transaction: &str) -> String {
    format!("{PREFIX}{transaction}")
}

impl JsonCommand {
    /// The transaction's name; `None` for an ordinary command.
    #[doc(hidden)]
    #[must_use]
    pub fn transaction(&self) -> Option<&str> {
        name_in(&self.name)
    }
}

/// An inbox transaction's placeholder target, until the real one is chosen. Matches `crates/engine/runtime/inboxes.js`.
pub(crate) fn unknown_home() -> StreamName {
    StreamName::new(TRANSACTION_TYPE, "inbox").expect("a valid id")
}

/// The fingerprint of a transaction's receipt. Only that of an inbox depends on the request's fingerprint `full`, by
/// too few bits to reveal the body.
pub fn receipt_fingerprint(
    command: &str,
    full: &Fingerprint,
    event_checksum: Option<u16>,
) -> Fingerprint {
    let bare = Fingerprint::of_bytes(command, &[]);
    event_checksum.map_or(bare, |checksum| {
        let canonical = Some(Fingerprint::of_bytes(command, &full.value()[..2]).exact);
        Fingerprint { canonical, ..bare }.with_event(checksum)
    })
}
