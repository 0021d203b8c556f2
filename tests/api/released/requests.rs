//! Requests that must succeed, for recording a fixture and for checking it.

use harness::client::expect_success;
use harness::http::{Client, Request};
use serde_json::Value;

pub(super) fn get(http: &mut Client, target: &str) -> Value {
    expect_success(http, &Request::get(target)).json()
}

pub(super) fn post(http: &mut Client, target: &str, body: &Value) -> Value {
    expect_success(http, &Request::post(target, body.to_string())).json()
}

/// `aggregate` is `type/id`.
pub(super) fn send(http: &mut Client, aggregate: &str, command: &str, body: &Value) {
    let target = format!("/v1/aggregates/{aggregate}/commands/{command}");
    post(http, &target, body);
}

pub(super) fn deploy(http: &mut Client, name: &str, source: &str) {
    let put = Request::new("PUT", &format!("/v1/modules/{name}"));
    let put = put.header("Content-Type", "text/javascript").body(source);
    expect_success(http, &put);
}
