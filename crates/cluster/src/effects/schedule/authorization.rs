//! Checks again, just before a scheduled command is delivered, that its sender may send it.
//!
//! The check needs the authorization policy and the views, which belong to higher layers, so it is delegated to the
//! router's authorizer. Invariant: a command that was stored with its sender's roles and claims is never sent unless
//! the authorizer allows it.

use phalanx_actors::format::effects::PendingEffect;
use phalanx_actors::format::erasure::{ERASE_COMMAND, REFUSED_CODE};
use phalanx_actors::format::lasting::Refusal;
use phalanx_actors::hidden::SCHEDULE_TYPE;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::Journal as _;
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_journal::Journal;

use super::{ScheduleEvent, event_at};
use crate::routing::Router;

#[derive(Debug)]
pub(in crate::effects) struct PermissionCheck {
    pub(in crate::effects) journal: Journal,
    pub(in crate::effects) has_policy: bool,
}

impl PermissionCheck {
    /// The rejection to store if a scheduled command's sender has lost the permission.
    pub(in crate::effects) async fn refusal(
        &self,
        router: &Router,
        shard: ShardId,
        effect: &PendingEffect,
    ) -> Result<Option<Refusal>, Failure> {
        let is_scheduled_command =
            effect.id.source.aggregate_type() == SCHEDULE_TYPE && effect.delivery.timer.is_none();
        if !is_scheduled_command || effect.principal.is_empty() {
            return Ok(None);
        }
        let records = self
            .journal
            .fetch_stream(shard, &effect.id.source, 1, 1)
            .await;
        let records =
            records.map_err(|error| Failure::new(FailureKind::NotReady, error.to_string()))?;
        let authority = match records.first().and_then(|record| event_at(record, 1)) {
            Some(ScheduleEvent::AuthorityRecorded { authority }) => Some(authority),
            _ if self.has_policy => None,
            _ => return Ok(None),
        };
        let authorizer = router.authorizer();
        let authorizer = authorizer.ok_or_else(|| {
            Failure::new(FailureKind::NotReady, "the node is starting or stopping")
        })?;
        let is_allowed = authorizer.may_deliver(effect, authority.as_deref()).await?;
        let detail = "the sender no longer had the permission when the command was due";
        let code = match effect.delivery.command.name.as_str() {
            // Use the code of a refused erasure, which `phalanx doctor` and an alert report, so that it is noticed.
            ERASE_COMMAND => REFUSED_CODE,
            _ => "forbidden",
        };
        Ok((!is_allowed).then(|| Refusal::rejection(code, detail)))
    }
}
