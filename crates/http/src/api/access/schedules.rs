//! Authorizes a scheduled command. A permission that depends on a view-backed claim is checked again when the
//! command is due.

use std::sync::Arc;

use http::request::Parts;
use phalanx_actors::format::effects::{JsonCommand, PendingEffect};
use phalanx_actors::format::erasure::ERASE_COMMAND;
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::request::{CommandRequest, Failure, FailureKind};
use phalanx_auth::{Authority, Caller, ClaimState, Need};
use phalanx_cluster::routing::authorizer::Authorizer;

use super::commands::{allows, need_of};
use super::{caller, claims, refuse};
use crate::api::app::App;
use crate::response::problem::Problem;

/// Checks that the caller may schedule a command. If the permission must be checked again when the command is due,
/// returns the caller's `Authority`, which must be stored with the schedule for that check.
///
/// # Errors
/// 403 `forbidden`; 503 `not-ready` while a claim cannot be read.
pub(crate) async fn require(
    app: &App,
    parts: &Parts,
    target: &StreamName,
    request: &CommandRequest,
) -> Result<Option<Authority>, Box<Problem>> {
    let (Some(authenticator), Some(caller)) = (&app.callers.authenticator, caller(parts)) else {
        return Ok(None);
    };
    let (need, body) = (need_of(target, &request.command), &request.body);
    let authority = caller.scheduling_authority();
    if let Some(sender) = authenticator.caller_with(caller.principal(), &authority) {
        if allows(app, &sender, need, body) {
            return Ok(None);
        }
        if caller.may_schedule_freely()
            || allows_now(app, &sender, need, body)
                .await
                .map_err(Problem::from)?
        {
            return Ok(Some(authority));
        }
    }
    let detail = "the caller may send this request, but not with `at` or `delay`: that takes `schedule = true` \
        in a role of the policy that allows it";
    Err(refuse(app, parts, detail))
}

/// Whether `sender` may send the command now. Any view-backed claim that could allow it is first looked up, so that
/// it reflects all committed events. Fails if a needed claim cannot be read.
async fn allows_now(
    app: &App,
    sender: &Arc<Caller>,
    need: Need<'_>,
    body: &[u8],
) -> Result<bool, Failure> {
    let mut open = sender.view_claims().iter();
    let mut confirmed = Arc::clone(sender);
    while !allows(app, &confirmed, need, body) {
        let Some(claim) = open.find(|it| it.could_allow(need)) else {
            return require_available(&confirmed).map(|()| false);
        };
        confirmed = claims::confirm(app, &confirmed, claim).await;
    }
    Ok(true)
}

fn require_available(caller: &Caller) -> Result<(), Failure> {
    for claim in caller.view_claims() {
        if let ClaimState::Unavailable(cause) = &claim.state {
            let detail = format!("the claim `{}` cannot be read: {cause}", claim.source.name);
            return Err(Failure::new(FailureKind::NotReady, detail));
        }
    }
    Ok(())
}

async fn may_deliver(
    app: &App,
    effect: &PendingEffect,
    authority: Option<&str>,
) -> Result<bool, Failure> {
    let Some(authenticator) = &app.callers.authenticator else {
        let detail = "the sender's permission must be checked, but the shard's leader has no `auth.policy_file`";
        return Err(Failure::new(FailureKind::Internal, detail));
    };
    let (target, JsonCommand { name, body }) = (&effect.delivery.target, &effect.delivery.command);
    let (need, body) = (need_of(target, name), body.as_bytes());
    let mut senders = authenticator.token_callers(&effect.principal);
    if let Some(json) = authority {
        let authority: Authority = serde_json::from_str(json)
            .map_err(|error| Failure::new(FailureKind::Internal, error.to_string()))?;
        // If the sender is an API token that is still in the policy, use its current roles. Otherwise use the
        // roles that were stored with the schedule.
        if !authority.is_api_token || senders.is_empty() {
            senders = Vec::from_iter(authenticator.caller_with(&effect.principal, &authority));
        }
    } else {
        // Before data format 5, schedules did not store the sender's roles, so only API tokens can be checked.
        let mut claims = senders.iter().flat_map(|it| it.view_claims());
        if !claims.any(|it| it.could_allow(need)) {
            return Ok(true);
        }
    }
    // The policy's grant conditions can only be evaluated with the command's schema. If this node lacks the schema,
    // return an error so that delivery is retried rather than denied.
    if name != ERASE_COMMAND {
        let types = app.router.current_types();
        types.check_command(target.aggregate_type(), name, body, true)?;
    }
    for sender in &senders {
        if allows_now(app, sender, need, body).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Authorizer for App {
    fn may_deliver<'a>(
        &'a self,
        effect: &'a PendingEffect,
        authority: Option<&'a str>,
    ) -> BoxFuture<'a, Result<bool, Failure>> {
        Box::pin(may_deliver(self, effect, authority))
    }
}
