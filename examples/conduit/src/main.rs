//! Conduit, the back end of the RealWorld specification, as one program.

mod article;
mod article_routes;
mod session;
mod user;
mod user_routes;
mod views;
mod web;

use phalanx::prelude::*;

fn main() -> std::process::ExitCode {
    phalanx::cli::run(std::env::args_os(), node)
}

pub fn node() -> NodeBuilder {
    Node::builder()
        .aggregate::<user::User>()
        .aggregate::<article::Article>()
        .projection::<views::Users>()
        .projection::<views::Articles>()
        .public_routes("/api", |client| {
            let routes = user_routes::routes().merge(article_routes::routes());
            session::App::new(client).map(|app| routes.with_state(app))
        })
}
