//! How claims become a principal and roles, and what a refusal says.

use std::fs;

use harness::http::Request;
use harness::temp_dir;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::signer::Signer;
use super::{Secured, ada, assert_refused, caller, issuer, trusting};
use crate::cases::assert_problem;

/// A node whose issuers share a key file, so that it fetches nothing.
struct Issuers {
    secured: Secured,
    signer: Signer,
    _directory: TempDir,
}

impl Issuers {
    /// Each issuer is a URL and extra TOML settings.
    fn start(issuers: &[(&str, &str)]) -> Self {
        let (signer, directory) = (Signer::new("k"), temp_dir());
        let file = directory.path().join("jwks.json");
        fs::write(&file, signer.key_set().to_string()).unwrap();
        let blocks: Vec<String> = issuers
            .iter()
            .map(|(url, keys)| issuer(url, &format!("jwks_file = {file:?}\n{keys}")))
            .collect();
        Self {
            secured: trusting(&blocks),
            signer,
            _directory: directory,
        }
    }

    fn token(&self, url: &str, changes: &Value) -> String {
        self.signer.sign(&ada(url, changes))
    }

    fn caller(&self, url: &str, changes: &Value) -> Value {
        caller(&self.secured, &self.token(url, changes))
    }
}

#[test]
fn an_issuer_gives_only_the_roles_that_it_may() {
    let node = Issuers::start(&[
        ("open", ""),
        ("partner", "allowed_roles = ['customer', ' teller ']"),
        ("groups", "split_roles = false"),
        ("none", "allowed_roles = []\ndefault_roles = ['customer']"),
        ("both", "default_roles = ['customer']"),
    ]);
    let flags = json!({"admin": false, "operator": {}, "auditor": "no", "teller": true});
    for (url, claimed, expected) in [
        ("open", json!(["admin"]), json!(["admin"])),
        ("open", json!("wiki admin"), json!(["admin"])),
        ("open", json!(["wiki admin"]), json!([])),
        ("open", flags, json!(["teller"])),
        ("open", json!([{"name": "wiki", "admin": true}]), json!([])),
        ("partner", json!(["admin", "teller"]), json!(["teller"])),
        ("partner", json!("admin customer"), json!(["customer"])),
        ("partner", json!({"admin": true}), json!([])),
        ("groups", json!("wiki admin"), json!([])),
        ("groups", json!("admin"), json!(["admin"])),
        ("none", json!(["admin"]), json!(["customer"])),
        ("both", Value::Null, json!(["customer"])),
        ("both", json!(["teller"]), json!(["teller", "customer"])),
    ] {
        let caller = node.caller(url, &json!({"roles": claimed}));
        assert_eq!(caller[1], expected, "{url}: {claimed}");
    }
    let partner = node.token("partner", &json!({"roles": ["admin"]}));
    let audit = Request::get("/v1/audit").bearer(&partner);
    assert_problem(&node.secured.node.send(&audit), 403, "forbidden");
}

#[test]
fn claims_are_found_by_names_with_dots_and_blocks_by_their_audience() {
    let node = Issuers::start(&[
        ("url", "roles_claim = 'https://example.com/v1.0/roles'"),
        ("pod", "principal_claim = 'kubernetes.io.namespace'"),
        ("pool", "principal_prefix = 'id.'"),
        ("pool", "audience_claim = 'client_id'"),
        ("https://accounts.google.com", ""),
    ]);
    let roles = json!({"https://example.com/v1.0/roles": ["teller"]});
    assert_eq!(node.caller("url", &roles), json!(["ada", ["teller"]]));
    for (namespace, principal) in [(json!("shop"), "shop"), (json!(42), "42")] {
        let claims = json!({"sub": null, "kubernetes.io": {"namespace": namespace}});
        assert_eq!(node.caller("pod", &claims)[0], principal);
    }
    assert_eq!(node.caller("pool", &json!({}))[0], "id.ada");
    let access = json!({"aud": null, "client_id": "phalanx"});
    assert_eq!(node.caller("pool", &access)[0], "ada");
    let foreign = node.token("pool", &json!({"aud": "mail"}));
    assert_refused(&node.secured, &foreign, "another audience");
    assert_eq!(node.caller("accounts.google.com", &json!({}))[0], "ada");
}

#[test]
fn a_refusal_names_the_claim() {
    let node = Issuers::start(&[
        ("plain", ""),
        ("entra", "principal_claim = 'oid'"),
        ("cognito", "audience_claim = 'client_id'"),
        ("mail", "principal_claim = 'email'"),
    ]);
    let mail = |verified: Value| json!({"email": "ada@example.com", "email_verified": verified});
    for (url, changes, reason) in [
        ("plain", json!({"iss": null}), "lacks the claim `iss`"),
        ("plain", json!({"aud": null}), "lacks the claim `aud`"),
        ("plain", json!({"sub": null}), "lacks the claim `sub`"),
        ("plain", json!({"exp": "never"}), "`exp` must be a number"),
        ("plain", json!({"nbf": "now"}), "`nbf` must be a number"),
        ("plain", json!({"sub": "a".repeat(256)}), "`sub` must be"),
        ("entra", json!({}), "lacks the claim `oid`"),
        ("entra", json!({"oid": ""}), "`oid` must be"),
        ("entra", json!({"oid": ["a"]}), "`oid` must be"),
        ("cognito", json!({}), "lacks the claim `client_id`"),
        ("mail", mail(json!(false)), "`email_verified` must be"),
        ("mail", mail(json!("false")), "`email_verified` must be"),
    ] {
        assert_refused(&node.secured, &node.token(url, &changes), reason);
    }
    assert_eq!(
        node.caller("mail", &mail(json!(true)))[0],
        "ada@example.com"
    );
}

#[test]
fn a_missing_permission_has_its_challenge() {
    let node = Issuers::start(&[("plain", "roles_claim = 'groups'")]);
    let secured = &node.secured;
    let audit = |changes: Value| {
        let token = node.token("plain", &changes);
        secured.node.send(&Request::get("/v1/audit").bearer(&token))
    };
    let (without, with) = (audit(json!({})), audit(json!({"groups": ["teller"]})));
    assert!(without.text().contains("lacks the claim `groups`"));
    assert!(!with.text().contains("claim"), "{}", with.text());
    for answer in [
        without,
        with,
        secured.get("nobody", "/v1/audit"),
        secured.get("ada", "/v1/aggregates/account/grace"),
        secured.get("ada", "/v1/views/accounts?id=grace"),
    ] {
        assert_problem(&answer, 403, "forbidden");
        let challenge = r#"Bearer realm="phalanx", error="insufficient_scope""#;
        assert_eq!(answer.header("WWW-Authenticate"), Some(challenge));
    }

    // A cross-site request gets no challenge, since no token would help.
    let deposit = Request::command("account", "a", "Deposit", "{}");
    let answer = secured.send("root", deposit.header("Sec-Fetch-Site", "cross-site"));
    assert_problem(&answer, 403, "forbidden");
    assert_eq!(answer.header("WWW-Authenticate"), None);
}

#[test]
fn a_subject_shares_the_name_of_an_api_token_only_if_its_issuer_says_so() {
    let (signer, directory) = (Signer::new("k"), temp_dir());
    let file = directory.path().join("jwks.json");
    fs::write(&file, signer.key_set().to_string()).unwrap();
    let block = issuer("own", &format!("jwks_file = {file:?}"));
    let jwt = |subject: &str| signer.sign(&ada("own", &json!({"sub": subject})));
    let secured = Secured::with(|setup| setup.with_config(&block));
    assert_refused(&secured, &jwt("billing"), "`principal_prefix`");
    assert_eq!(caller(&secured, &jwt("bob"))[0], "bob");
    let shared = trusting(&[block + "principal_prefix = ''\n"]);
    assert_eq!(caller(&shared, &jwt("billing"))[0], "billing");
}
