//! A token from a real OpenID provider, npm's `oidc-provider`.

use std::process::Command;

use harness::http::{Client, Request};
use harness::{ports, temp_dir, tools};
use serde_json::json;

use super::{Server, caller, issuer, trusting};
use crate::cases::assert_problem;

#[test]
fn oidc_provider_issues_a_token_that_works() {
    let Some(modules) = tools::node_modules("a token of oidc-provider") else {
        return;
    };
    let (directory, address) = (temp_dir(), ports::free_address());
    tools::copy_programs(directory.path());
    std::os::unix::fs::symlink(modules, directory.path().join("node_modules")).unwrap();
    let mut command = Command::new("node");
    command
        .arg("oidc_provider.mjs")
        .arg(address.port().to_string());
    let _provider = Server::start(&mut command, address, directory.path());
    let keys = "roles_claim = 'scope'\nallowed_roles = ['teller']";
    let secured = trusting(&[issuer(&format!("http://{address}"), keys)]);

    let form = "grant_type=client_credentials&client_id=till-7&client_secret=till-secret&scope=teller+admin";
    let request = Request::new("POST", "/token").body(form);
    let request = request.header("Content-Type", "application/x-www-form-urlencoded");
    let granted = Client::new(address).send(&request).json();
    assert_eq!(granted["scope"], "teller admin", "{granted}");
    let jwt = granted["access_token"].as_str().unwrap();
    assert_eq!(caller(&secured, jwt), json!(["till-7", ["teller"]]));

    secured.open("a", "ada");
    let send = |request: Request| secured.node.send(&request.bearer(jwt));
    let deposit = Request::command("account", "a", "Deposit", r#"{"amount_cents":5}"#);
    let deposited = send(deposit.key("first"));
    assert!(
        (200..300).contains(&deposited.status),
        "{}",
        deposited.text()
    );
    assert_problem(&send(Request::get("/v1/audit")), 403, "forbidden");
}
