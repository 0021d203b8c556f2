//! The OpenAPI document and the HTML pages.

mod asyncapi;
mod console;
pub(super) mod openapi;
mod pages;
mod schema;

use axum::extract::State;

use super::api::extract::AppState;
use super::api::{Endpoint, subscriptions};
use super::response::{Answered, Reply, rendered};
use super::routes::operation::{Response, Tag, any_object};
use super::routes::{NodeRole, Permission};

pub(super) fn endpoints() -> Vec<Endpoint> {
    let html = || Response::text("text/html", "A page.");
    vec![
        Endpoint::get("/openapi.json", openapi_json)
            .access(Permission::Authenticated, NodeRole::Any)
            .describe("openapi", Tag::DESCRIPTION, "Get this document")
            .shared_body()
            .reply_schema(200, "OpenAPI 3.1.", any_object()),
        Endpoint::get("/asyncapi.json", asyncapi_json)
            .access(Permission::Authenticated, NodeRole::Any)
            .describe(
                "readAsyncApi",
                Tag::SUBSCRIPTIONS,
                "Describe the publications",
            )
            .reply_schema(200, "AsyncAPI 3.0.", any_object())
            .problems(subscriptions::PROBLEMS),
        Endpoint::get("/docs", pages::docs)
            .access(Permission::Authenticated, NodeRole::Any)
            .describe("docs", Tag::DESCRIPTION, "Show this document as HTML")
            .shared_body()
            .response(html()),
        Endpoint::get("/problems", pages::problems)
            .access(Permission::Authenticated, NodeRole::Any)
            .describe("listProblems", Tag::DESCRIPTION, "List the problem codes")
            .response(html()),
        Endpoint::get("/problems/{code}", pages::problem)
            .access(Permission::Authenticated, NodeRole::Any)
            .describe(
                "describeProblem",
                Tag::DESCRIPTION,
                "Explain a problem code",
            )
            .response(html())
            .problems(&[404]),
        Endpoint::get("/", console::page)
            .access(Permission::Public, NodeRole::Any)
            .describe("console", Tag::DESCRIPTION, "Open the console")
            .response(html()),
        Endpoint::get("/console/{folder}/{file}", console::file)
            .access(Permission::Public, NodeRole::Any)
            .describe("consoleFile", Tag::DESCRIPTION, "Get a file of the console")
            .shared_body()
            .response(Response::text(
                "text/javascript",
                "One of the console's JavaScript files, or its style sheet.",
            ))
            .problems(&[404]),
    ]
}

async fn openapi_json(State(app): AppState) -> Reply {
    app.documents().openapi()
}

async fn asyncapi_json(State(app): AppState) -> Answered {
    rendered(&asyncapi::document(
        &subscriptions::operations(&app)?.publications(),
    ))
}
