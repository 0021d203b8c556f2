//! Id prefixes and claims, of JWTs and of API tokens.

use std::fs;

use harness::http::Request;
use harness::sse::Stream;
use harness::{temp_dir, wait};
use serde_json::{Value, json};

use super::super::providers::signer::Signer;
use super::super::{SOON, block, token};
use super::{start, start_with, with_root};
use crate::cases::assert_problem;

const TENANT: &str = r#"
allow_overlaps = [
  ["{claim:tenant}:*", "{claim:org.id}:*"],
  ["{claim:tenant}:*", "{claim:https://example.com/t}:*"],
  ["{claim:org.id}:*", "{claim:https://example.com/t}:*"],
]
[roles.tenant]
allow = ["history:account/{claim:tenant}:*", "read:account/{claim:tenant}:*"]
[roles.nested]
allow = ["history:account/{claim:org.id}:*", "history:account/{claim:https://example.com/t}:*"]
"#;

const IDS: [&str; 4] = ["acme:1", "acme:eu:1", "acme2:1", "7:1"];

#[test]
fn a_claim_of_a_jwt_is_text_and_allows_only_its_own_ids() {
    let (signer, keys) = (Signer::new("k1"), temp_dir());
    let file = keys.path().join("keys.json");
    fs::write(&file, signer.key_set().to_string()).unwrap();
    let issuer = "https://id.invalid";
    let settings = format!(
        "[[auth.issuers]]\nurl = \"{issuer}\"\naudience = \"phalanx\"\njwks_file = \"{}\"\n",
        file.display()
    );
    let secured = start_with(TENANT, &settings);
    for id in IDS {
        secured.open(id, "somebody");
    }
    let sign = |mut claims: Value| {
        claims["iss"] = issuer.into();
        claims["aud"] = "phalanx".into();
        claims["sub"] = "ada".into();
        claims["roles"] = json!(["tenant", "nested"]);
        signer.sign(&claims)
    };
    let get = |jwt: &str, target: &str| secured.node.send(&Request::get(target).bearer(jwt));
    let history = |jwt: &str, id: &str| get(jwt, &format!("/v1/aggregates/account/{id}/events"));
    let table: [(Value, &[&str]); 13] = [
        (json!({"tenant": "acme"}), &["acme:1", "acme:eu:1"]),
        (json!({"tenant": ["acme2", 7, null]}), &["acme2:1", "7:1"]),
        (json!({"tenant": 7}), &["7:1"]),
        (json!({"org": {"id": "acme2"}}), &["acme2:1"]),
        (json!({"https://example.com/t": "acme2"}), &["acme2:1"]),
        (json!({"tenant": "acme:eu"}), &[]),
        (json!({"tenant": "*"}), &[]),
        (json!({"tenant": "acme*"}), &[]),
        (json!({"tenant": "acme acme2"}), &[]),
        (json!({"tenant": ""}), &[]),
        (json!({"tenant": {"acme": true}}), &[]),
        (json!({"tenant": [["acme"]]}), &[]),
        (json!({}), &[]),
    ];
    for (claims, allowed) in table {
        let jwt = sign(claims.clone());
        for id in IDS {
            let expected = if allowed.contains(&id) { 200 } else { 403 };
            assert_eq!(history(&jwt, id).status, expected, "{claims}: {id}");
        }
    }

    for (claims, reason) in [
        (json!({}), "claim `tenant` is missing"),
        (json!({"tenant": "acme:eu"}), "contains `:`"),
    ] {
        let jwt = sign(claims);
        let refused = history(&jwt, "acme:eu:1").text();
        assert!(refused.contains(reason), "{refused}");
        let caller = get(&jwt, "/v1/whoami?permissions=true").json();
        let unbound = &caller["unbound"][0];
        assert_eq!(unbound["permission"], "history:account/{claim:tenant}:*");
        assert!(unbound["reason"].as_str().unwrap().contains(reason));
    }
    let jwt = sign(json!({"tenant": "acme", "email": "ada@example.com"}));
    let caller = get(&jwt, "/v1/whoami?permissions=true").json();
    assert_eq!(caller["claims"], json!({"tenant": ["acme"]}));

    let many = |count: u32| sign(json!({"tenant": Vec::from_iter(0..count)}));
    assert_eq!(history(&many(256), "7:1").status, 200);
    let refused = history(&many(257), "7:1");
    assert_problem(&refused, 401, "unauthenticated");
    assert!(refused.text().contains("more than 256 values"));
}

#[test]
fn a_stream_ends_when_its_api_token_loses_the_value_of_a_claim() {
    let policy = |tenants: &str| {
        let token = block("ada", "tenant");
        format!("{TENANT}{token}claims = {{ tenant = {tenants} }}\n")
    };
    let secured = start(&policy(r#"["acme", "acme2"]"#));
    secured.open("acme:1", "somebody");
    let watch = "/v1/aggregates/account/acme:1/watch";
    let mut stream = Stream::open_as(secured.node.address, watch, &token("ada"));
    assert_eq!(stream.told().kind, "state");
    fs::write(&secured.policy, with_root(&policy("\"acme2\""))).unwrap();
    wait::until("the stream ends", SOON, || {
        stream.message().is_none().then_some(())
    });
    assert_eq!(secured.send("ada", Request::new("HEAD", watch)).status, 403);
}
