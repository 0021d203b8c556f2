//! Finds the home of an inbox transaction: the aggregate that stores its idempotency key. Every retry of the
//! transaction uses the same home.

use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Answer, Precondition};
use phalanx_actors::runtime::inboxes::InboxCommand;

use crate::Context;
use crate::error::MessageError;

/// Returns the aggregate that stores the idempotency key. On the first attempt, records the transaction's first
/// participant as that aggregate. The caller must apply an overall timeout.
pub(crate) async fn find(
    node: Context<'_>,
    sent: &InboxCommand,
    transaction: &str,
) -> Result<StreamName, MessageError> {
    let (router, within) = (node.router, node.answer_within);
    let claim = sent.home_claim();
    loop {
        let (read, _) = Box::pin(router.read_fresh(&claim, within)).await;
        if let Answer::State(view) = read?
            && let Some(home) = InboxCommand::home_in(view.state.get())
        {
            return Ok(home);
        }
        let types = router.current_types();
        let home =
            types.transaction_home(transaction, &sent.command.body, None, router.layout())?;
        let command = InboxCommand::claim_for(&home);
        let claimed = router.send(&claim, &command, Precondition::Any, within);
        match claimed.await? {
            Answer::Accepted(_) => return Ok(home),
            // A concurrent attempt has chosen another aggregate. The next iteration reads its choice.
            Answer::Rejected { .. } => {}
            other => return Err(other.into()),
        }
    }
}
