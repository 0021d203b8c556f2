//! JWTs that PyJWT has signed, from an issuer with discovery and from a key file.

use std::fs;
use std::process::Command;

use harness::http::{Request, Response};
use harness::sse::Stream;
use harness::{temp_dir, tools, wait};
use serde_json::{Value, json};

use super::providers::site::Site;
use super::{SOON, Secured};
use crate::cases::assert_problem;

/// The output of `make_jwts.py`; `None` skips the test.
fn make_jwts(test: &str, issuer: &str) -> Option<Value> {
    let bin = tools::python(test)?;
    let directory = temp_dir();
    tools::copy_programs(directory.path());
    let mut python = Command::new(bin.join("python"));
    tools::run(
        python
            .args(["make_jwts.py", issuer])
            .current_dir(directory.path()),
    );
    Some(serde_json::from_slice(&fs::read(directory.path().join("jwts.json")).unwrap()).unwrap())
}

fn whoami(secured: &Secured, jwt: &Value) -> Response {
    let request = Request::get("/v1/whoami").bearer(jwt.as_str().unwrap());
    secured.node.send_once(&request)
}

fn wait_for_status(secured: &Secured, jwt: &Value, status: u16) {
    wait::until("the token gets its new answer", SOON, || {
        (whoami(secured, jwt).status == status).then_some(())
    });
}

#[test]
fn an_issuers_tokens_are_verified_through_outages_and_key_rotation() {
    let issuer = Site::start("http");
    let url = issuer.url("realm");
    issuer.set_down(true);
    let Some(jwts) = make_jwts("JWTs of an issuer", &url) else {
        return;
    };
    let block = format!("[{{url = '{url}/', audience = 'phalanx', principal_prefix = ''}}]");
    let secured = Secured::with(|setup| setup.set("AUTH__ISSUERS", block));
    let rsa = &jwts["accepted"]["RS256"];

    // The node starts while the issuer is down, and API tokens work.
    secured.open("ada", "ada");
    assert_problem(&whoami(&secured, rsa), 503, "not-ready");
    issuer.publish(&url, &jwts["keys"]);
    issuer.set_down(false);
    wait_for_status(&secured, rsa, 200);

    for (what, jwt) in jwts["accepted"].as_object().unwrap() {
        let expected = json!({"principal": "ada", "roles": ["customer"]});
        assert_eq!(whoami(&secured, jwt).json(), expected, "{what}");
    }
    for (what, case) in jwts["refused"].as_object().unwrap() {
        // Twice, because verified tokens are cached.
        for answer in [whoami(&secured, &case[0]), whoami(&secured, &case[0])] {
            assert_eq!(answer.status, 401, "{what}");
            let detail = answer.json()["detail"].to_string();
            assert!(
                detail.contains(case[1].as_str().unwrap()),
                "{what}: {detail}"
            );
        }
    }
    let (before, began) = (issuer.requests_for("realm/keys"), std::time::Instant::now());
    for _ in 0..30 {
        assert_eq!(whoami(&secured, &jwts["next"]).status, 401);
    }
    let fetches = issuer.requests_for("realm/keys") - before;
    assert!(
        fetches as u64 <= 1 + began.elapsed().as_secs() / 5,
        "{fetches}"
    );

    issuer.set_down(true);
    let failures = || {
        let metrics = secured.metrics();
        metrics
            .lines()
            .find(|line| line.contains("outcome=\"failed\"") && line.contains("key_loads"))
            .map(str::to_owned)
    };
    let earlier = failures();
    wait::until("a fetch has failed", SOON, || {
        whoami(&secured, &jwts["next"]);
        (failures() != earlier).then_some(())
    });
    assert_problem(&whoami(&secured, &jwts["next"]), 503, "not-ready");
    assert_eq!(whoami(&secured, &jwts["unseen"]).json()["principal"], "bob");

    let watch = "/v1/aggregates/account/ada/watch";
    let mut stream = Stream::open_as(secured.node.address, watch, rsa.as_str().unwrap());
    issuer.publish(&url, &jwts["rotated_keys"]);
    issuer.set_down(false);
    wait_for_status(&secured, &jwts["next"], 200);
    stream.drain(SOON);
    assert_eq!(whoami(&secured, rsa).status, 401);
    assert_eq!(whoami(&secured, &jwts["accepted"]["ES256"]).status, 200);
    assert!(!secured.node.log().contains("eyJ"));
}

#[test]
fn a_key_file_replaces_discovery_and_is_reloaded() {
    let Some(jwts) = make_jwts("JWTs with a key file", "urn:example:issuer") else {
        return;
    };
    let directory = temp_dir();
    let file = directory.path().join("jwks.json");
    fs::write(&file, jwts["keys"].to_string()).unwrap();
    let block = format!(
        "[{{url = 'urn:example:issuer', audience = 'phalanx', jwks_file = '{}', \
         roles_claim = 'realm_access.roles', principal_prefix = 'staff:'}}]",
        file.display()
    );
    let secured = Secured::with(|setup| setup.set("AUTH__ISSUERS", block));
    let caller = whoami(&secured, &jwts["nested"]).json();
    assert_eq!(
        caller,
        json!({"principal": "staff:ada", "roles": ["teller"]})
    );
    fs::write(&file, jwts["rotated_keys"].to_string()).unwrap();
    wait_for_status(&secured, &jwts["nested"], 401);
    assert_eq!(whoami(&secured, &jwts["next"]).json()["roles"], json!([]));
}
