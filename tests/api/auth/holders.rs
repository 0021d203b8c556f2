//! Who may learn the holder of a unique value, and where the value must not appear.

use harness::client::expect_success;
use harness::http::{Request, Response};
use harness::unique::{USERS, deployment, edited, lookup, set};
use serde_json::json;

use super::{Secured, block, by};
use crate::cases::assert_problem;

const ROLES: &str = "
[roles.admin]
allow = ['*']
[roles.tenant]
allow = ['read:user/{subject}:*']
[roles.backend]
allow = ['read:user/*', 'history:user/acme:*']
[roles.stranger]
allow = ['read:account/*', 'history:user/*', 'command:user/*/*', 'operate']
";

fn serving(source: &str, emails: &[(&str, &str)]) -> Secured {
    let callers = [
        ("root", "admin"),
        ("acme", "tenant"),
        ("globex", "tenant"),
        ("login", "backend"),
        ("eve", "stranger"),
    ];
    let tokens = callers.map(|(principal, role)| block(principal, role));
    let policy = format!("{ROLES}{}", tokens.concat());
    let secured = Secured::with_policy(&policy, |setup| {
        setup.set("LOG__LEVEL", "info,phalanx=debug")
    });
    as_root(&secured, deployment(source));
    for (id, email) in emails {
        as_root(&secured, set(id, &json!({"email": email})));
    }
    secured
}

#[track_caller]
fn as_root(secured: &Secured, request: Request) {
    expect_success(&mut secured.node.client(), &by("root", request));
}

fn ask(secured: &Secured, principal: &str, email: &str) -> Response {
    let trace = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01";
    secured.send(
        principal,
        lookup("email", email).header("traceparent", trace),
    )
}

/// Asserts that only the date tells the answer from the one for a value that nobody has ever had.
#[track_caller]
fn assert_hidden(secured: &Secured, principal: &str, email: &str) {
    let [hidden, free] = [email, "free@x"].map(|email| {
        let mut answer = ask(secured, principal, email);
        assert_problem(&answer, 404, "aggregate-not-found");
        (answer.headers).retain(|(name, _)| !name.eq_ignore_ascii_case("date"));
        (answer.text(), answer.headers)
    });
    assert_eq!(hidden, free);
}

#[test]
fn a_tenant_finds_only_its_own_and_cannot_tell_the_rest_from_free_values() {
    let emails = [
        ("acme:ada", "ada@x"),
        ("acme:one", "twins@x"),
        ("acme:two", "twins@x"),
        ("acme:bo", "both@x"),
        ("globex:bo", "both@x"),
    ];
    let secured = serving(&edited("unique:", "//"), &emails);
    as_root(&secured, deployment(USERS));
    let own = ask(&secured, "acme", "ada@x").json();
    assert_eq!(own, json!({"aggregate_id": "acme:ada"}));
    assert_hidden(&secured, "globex", "ada@x");

    assert_problem(&ask(&secured, "acme", "twins@x"), 409, "unique-duplicates");
    assert_hidden(&secured, "globex", "twins@x");
    assert_problem(&ask(&secured, "root", "both@x"), 409, "unique-duplicates");
    let own = ask(&secured, "globex", "both@x").json();
    assert_eq!(own, json!({"aggregate_id": "globex:bo"}));

    for email in ["ada@x", "free@x"] {
        let refused = ask(&secured, "eve", email);
        assert_problem(&refused, 403, "forbidden");
        assert_eq!(refused.json()["permission"], "read:user/*");
    }
}

#[test]
fn a_type_with_present_needs_history_too() {
    let presenting = edited("erase:", "present: () => ({}), presented: {}, erase:");
    let secured = serving(&presenting, &[("acme:ada", "a@x"), ("globex:bo", "b@x")]);
    let refused = ask(&secured, "acme", "a@x");
    assert_problem(&refused, 403, "forbidden");
    assert_eq!(refused.json()["permission"], "history:user/*");
    let found = ask(&secured, "login", "a@x").json();
    assert_eq!(found, json!({"aggregate_id": "acme:ada"}));
    assert_hidden(&secured, "login", "b@x");
}

#[test]
fn the_value_is_in_no_log_audit_entry_or_metric() {
    let secured = serving(USERS, &[("acme:ada", "quartz7@held")]);
    for (principal, email, status) in [
        ("root", "quartz7@held", 200),
        ("root", "quartz7@free", 404),
        ("globex", "quartz7@held", 404),
        ("eve", "quartz7@held", 403),
    ] {
        assert_eq!(ask(&secured, principal, email).status, status);
    }
    let (audit, metrics) = (secured.get("root", "/v1/audit").text(), secured.metrics());
    assert!(!audit.contains("/v1/unique"), "{audit}");
    assert!(metrics.contains("/v1/unique/{type}/{name}"), "{metrics}");
    let module_log = secured.get("root", "/v1/modules/users/logs").text();
    for text in [secured.node.log(), module_log, audit, metrics] {
        assert_eq!(text.lines().find(|it| it.contains("quartz7")), None);
    }
}
