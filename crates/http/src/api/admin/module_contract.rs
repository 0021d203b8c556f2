//! `/v1/modules/{module}/contract`: what a module, or the Rust program, exports to modules.

use axum::extract::State;
use phalanx_actors::modules::contracts::PROGRAM;
use phalanx_modules::ModuleContract;

use super::modules::{newest, unknown};
use crate::api::Endpoint;
use crate::api::extract::{AppState, NoQuery, Segments};
use crate::api::segments::decode;
use crate::response::{Answered, rendered};
use crate::routes::operation::Tag;
use crate::routes::{NodeRole, Permission};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/modules/{module}/contract", show)
            .access(Permission::SomeDeploy, NodeRole::Any)
            .describe("readModuleContract", Tag::MODULES, "Get what a module exports")
            .details("Whoever may deploy any module may read it. The name `rust` gives the exports of the node's own program.")
            .reply::<ModuleContract>(200, "The exports of the active version.")
            .problems(&[400, 404, 503]),
    ]
}

async fn show(State(app): AppState, Segments([name]): Segments<1>, _: NoQuery) -> Answered {
    let installed = newest(&app).await?;
    let name = decode(&name).ok_or_else(unknown)?.into_owned();
    let exports = match installed.module(&name) {
        Some(module) => module.exports(),
        None if name == PROGRAM => app.router.revisions().program_exports(),
        None => return Err(unknown().into()),
    };
    rendered(&ModuleContract::new(name, exports))
}
