//! Lets operators acknowledge and resend the effects that are listed as rejected.

use axum::extract::State;
use phalanx_answers::effects::{EffectChanged, EffectOutcome, EffectsChanged, NewState};
use phalanx_cluster::effects::rejected::{self, NotResent};

use super::client;
use super::pending::{decided, effect_id};
use crate::api::Endpoint;
use crate::api::extract::{AppState, NoQuery, Segments};
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered};
use crate::routes::operation::Tag;
use crate::routes::{NodeRole, Permission};

pub(super) fn endpoints() -> [Endpoint; 3] {
    [
        Endpoint::post("/v1/effects/{effect}/acknowledge", acknowledge)
            .access(Permission::Operate, NodeRole::Any)
            .describe("acknowledgeEffect", Tag::OPERATION, "Acknowledge a rejected effect")
            .reply::<EffectChanged>(200, "The effect's id and new state.")
            .problems(&[400, 404, 503, 504, 507]),
        Endpoint::post("/v1/effects/acknowledge", acknowledge_all)
            .access(Permission::Operate, NodeRole::Any)
            .describe("acknowledgeEffects", Tag::OPERATION, "Acknowledge all rejected effects")
            .reply::<EffectsChanged>(200, "The number of effects changed, and their new state.")
            .problems(&[400, 503, 504, 507]),
        Endpoint::post("/v1/effects/{effect}/resend", resend)
            .access(Permission::Operate, NodeRole::Any)
            .describe("resendEffect", Tag::OPERATION, "Send a rejected effect again")
            .details(
                "Sends it under a new key, and waits for the outcome. If it is rejected again, it stays listed. After \
                 a 504, a repeat uses the same key.",
            )
            .reply::<EffectOutcome>(200, "Its outcome.")
            .problems(&[400, 404, 409, 503, 504, 507]),
    ]
}

/// `POST /v1/effects/{id}/acknowledge`.
async fn acknowledge(State(app): AppState, Segments([id]): Segments<1>, _: NoQuery) -> Answered {
    let id = effect_id(&id)?;
    let count = rejected::acknowledge(client(&app), Some(id.clone())).await;
    match count.map_err(Problem::from)? {
        0 => Err(refusal(NotResent::NotListed).into()),
        _ => rendered(&EffectChanged {
            id: id.to_string(),
            state: NewState::Acknowledged,
            reason: None,
        }),
    }
}

/// `POST /v1/effects/acknowledge`.
async fn acknowledge_all(State(app): AppState, _: NoQuery) -> Answered {
    let count = rejected::acknowledge(client(&app), None).await;
    let partly = "other effects may have changed: list the rejected ones, and repeat the request";
    let count = count.map_err(|failure| Problem::from(failure).and(partly))?;
    rendered(&EffectsChanged {
        count,
        state: NewState::Acknowledged,
        reason: None,
    })
}

/// `POST /v1/effects/{id}/resend`.
async fn resend(State(app): AppState, Segments([id]): Segments<1>, _: NoQuery) -> Answered {
    let id = effect_id(&id)?;
    let resent = rejected::resend(client(&app), id.clone()).await;
    decided(&id, &resent.map_err(Problem::from)?.map_err(refusal)?)
}

fn refusal(reason: NotResent) -> Problem {
    match reason {
        NotResent::NotListed => {
            Problem::new(Code::EffectNotFound, "no such effect is listed as rejected")
        }
        NotResent::Paused => Problem::new(
            Code::EffectNotResendable,
            "effects are paused; resume them first",
        ),
        NotResent::Purged => Problem::new(
            Code::EffectNotResendable,
            "the command was purged with the aggregate that sent it; acknowledge the effect",
        ),
    }
}
