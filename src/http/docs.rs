//! The OpenAPI document and the HTML pages.

pub(super) mod asyncapi;
pub(super) mod console;
pub(super) mod openapi;
pub(super) mod pages;
mod schema;
