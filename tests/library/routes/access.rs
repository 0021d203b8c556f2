//! Who may call an application's routes, and what handlers learn of their callers.

use std::fmt::Write as _;

use harness::temp_dir;
use phalanx::axum::http::HeaderMap;
use phalanx::axum::routing::any;

use super::*;

const ROLES: &str = r#"
[roles.teller]
allow = ["route:/bank/", "history:account/*"]
[roles.clerk]
allow = ["route:/office", "command:*/*/*"]
[roles.manager]
allow = ["route:*"]
"#;

fn token(role: &str) -> String {
    format!("the-token-of-the-{role}-0123456789abcdef")
}

fn policy() -> String {
    let mut policy = ROLES.to_owned();
    for role in ["teller", "clerk", "manager"] {
        let digest = ring::digest::digest(&ring::digest::SHA256, token(role).as_bytes());
        write!(policy, "[[tokens]]\nname = \"the-{role}\"\nsha256 = \"").unwrap();
        for byte in digest.as_ref() {
            write!(policy, "{byte:02x}").unwrap();
        }
        writeln!(
            policy,
            "\"\nroles = [\"{role}\"]\nclaims = {{ tenant = \"acme\" }}"
        )
        .unwrap();
    }
    policy
}

fn routes(client: Client) -> Router {
    let echo = |headers: HeaderMap| async move { headers["authorization"].as_bytes().to_vec() };
    let secret = || async { ([("cache-control", "no-store")], "secret") };
    bank(client)
        .route("/authorization", get(echo))
        .route("/secret", any(secret))
        .fallback(secret)
}

#[test]
fn protected_routes_need_their_permission_and_public_ones_no_token() {
    let directory = temp_dir();
    let policy_file = directory.path().join("policy.toml");
    std::fs::write(&policy_file, policy()).unwrap();
    let builder = program()
        .routes("/bank", routes)
        .public_routes("/open", routes);
    let node = TestNode::start_with(builder, |settings| settings.auth.policy_file = policy_file);
    let send = |role: &str, method: &str, path: &str| {
        let bearer = format!("Bearer {}", token(role));
        node.request(method, path)
            .header("Authorization", &bearer)
            .send()
    };

    for path in ["/bank", "/bank/", "/bank/secret", "/bank/fallback"] {
        assert_problem(&node.get(path).send(), 401, "unauthenticated");
        assert_problem(&send("stranger", "GET", path), 401, "unauthenticated");
        let problem = assert_problem(&send("clerk", "GET", path), 403, "forbidden");
        assert_eq!(problem["permission"], "route:/bank");
        let options = node.request("OPTIONS", path).send();
        assert_eq!((options.status, options.body.as_str()), (204, ""));
    }

    let me = send("teller", "GET", "/bank/me");
    let expected = json!({
        "principal": "the-teller", "roles": ["teller"], "is_teller": true, "tenant": ["acme"],
    });
    assert_eq!(me.json(), expected);
    assert_eq!(me.header("cache-control"), Some("private, no-cache"));
    let secret = send("manager", "GET", "/bank/secret");
    assert_eq!(secret.header("cache-control"), Some("no-store"));

    // The handler may send a command for which its caller lacks the `command:` permission.
    assert_eq!(send("teller", "POST", "/bank/accounts/a-1").status, 200);
    let history = send("teller", "GET", "/v1/aggregates/account/a-1/events").body;
    assert!(history.contains("the-teller"), "{history}");

    let own = node
        .get("/open/authorization")
        .header("Authorization", "Token abc");
    assert_eq!(own.send().body, "Token abc");
    assert_eq!(
        send("teller", "GET", "/open/me").json()["principal"],
        Value::Null
    );
}

#[test]
fn without_tokens_a_proxy_names_the_caller_of_protected_routes() {
    let builder = program().routes("/bank", bank).public_routes("/open", bank);
    let node = TestNode::start_with(builder, |settings| {
        settings.http.principal_header = "X-User".to_owned();
        settings.http.require_principal = true;
    });
    let named = |path| node.get(path).header("X-User", "ada").send().json();

    assert_eq!(named("/bank/me")["principal"], "ada");
    assert_eq!(named("/open/me")["principal"], Value::Null);
    assert_problem(&node.get("/bank/me").send(), 401, "unauthenticated");
    assert_eq!(node.get("/open/me").send().status, 200);
}
