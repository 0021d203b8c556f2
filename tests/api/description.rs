//! What a node says about itself: OpenAPI, pages, health and metrics.

mod basics;
mod released;
mod routes;
mod schemas;
