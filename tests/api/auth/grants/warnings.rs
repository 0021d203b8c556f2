//! Diagnostics of `check-config` and the node for policies that allow too much, or nothing.

use std::fs;

use harness::http::Request;
use harness::{temp_dir, wait};

use super::super::cli::{outcome, phalanx};
use super::super::{SOON, block, sha256};
use super::{example, start};
use crate::cases::assert_problem;

/// Returns the exit code and stderr of `check-config`.
fn check(policy: &str) -> (i32, String) {
    let directory = temp_dir();
    let settings = "[auth]\npolicy_file = \"policy.toml\"\n";
    fs::write(directory.path().join("node.toml"), settings).unwrap();
    fs::write(directory.path().join("policy.toml"), policy).unwrap();
    let (code, _, said) = outcome(phalanx(directory.path()).args(["check-config", "node.toml"]));
    (code, said)
}

#[test]
fn the_roles_of_the_manual_are_valid_and_its_token_admits_nobody() {
    assert_eq!(check(example("Roles")), (0, String::new()));
    let pasted = format!("{}{}", example("Roles"), example("API tokens"));
    let (code, said) = check(&pasted);
    assert!(code == 2 && said.contains("`sha256` must be"), "{said}");
    let (_, rest) = pasted.split_once("sha256 = \"").unwrap();
    let filled = pasted.replace(rest.split_once('"').unwrap().0, &sha256("phx_a1b2c3"));
    assert_eq!(check(&filled), (0, String::new()));
}

#[test]
fn the_token_of_the_former_example_admits_nobody_and_guessable_ones_are_warned_of() {
    let tokens = [("till-1", "test"), ("till-2", "password"), ("ops", "ops")];
    let tokens = tokens.map(|(name, token)| {
        let hash = sha256(token);
        format!("[[tokens]]\nname = \"{name}\"\nsha256 = \"{hash}\"\nroles = [\"admin\"]\n")
    });
    let secured = start(&tokens.concat());
    let whoami = |token| Request::get("/v1/whoami").bearer(token);
    assert_problem(&secured.node.send(&whoami("test")), 401, "unauthenticated");
    assert_eq!(secured.node.send(&whoami("ops")).status, 200);
    let (code, said) = check(&fs::read_to_string(&secured.policy).unwrap());
    assert_eq!(code, 0, "{said}");
    for warning in [
        r#"policy.toml:2: the token of "till-1" is always refused"#,
        r#"policy.toml:6: the token of "till-2" is easy to guess"#,
        r#"policy.toml:10: the token of "ops" is easy to guess"#,
    ] {
        assert!(said.contains(warning), "{said}");
    }
    assert!(!said.contains("password") && !said.contains("\"root\""));
    wait::until("the node warns", SOON, || {
        secured
            .node
            .log()
            .contains("is always refused")
            .then_some(())
    });
}

#[test]
fn check_config_warns_of_open_payments_and_of_what_allows_nothing() {
    let roles = r#"[roles.customer]
allow = [
  "command:transfer/*/StartTransfer",
  "command:standing_order/{subject}:*/*?to={subject}",
  "command:transfer/*/*?form={subject}",
  "read:account/{claim:tenant}:*",
  "command:transfer/*/StartTransfer?from={subject}",
]
[roles.teller]
allow = ["command:transfer/*/*"]
"#;
    let (code, said) = check(&format!("{roles}{}", block("ada", "customer")));
    assert_eq!(code, 0, "{said}");
    let warnings = [
        r#":3: the role "customer" may send `StartTransfer` with any account"#,
        r#":4: the role "customer" may send `StartStandingOrder` with any account"#,
        ":5: this node has no command `*` of `transfer` with `form`",
        r#":11: `read:account/{claim:tenant}:*` allows "ada" nothing: the token's claim `tenant` is missing"#,
    ];
    for warning in warnings {
        assert!(said.contains(warning), "{warning}: {said}");
    }
    assert_eq!(said.matches("policy.toml:").count(), warnings.len());

    let payer = r#"[roles.payer]
allow = [
  "transaction:MoveMoney?to={subject}",
  "transaction:MoveMoney?form={subject}",
  "transaction:MoveMonkey",
  "transaction:MoveMoney?from={subject}",
]
"#;
    let (code, said) = check(payer);
    assert_eq!(
        (code, said.matches("policy.toml:").count()),
        (0, 3),
        "{said}"
    );
    for warning in [
        r#":3: the role "payer" may send `MoveMoney` with any account"#,
        ":4: this node has no transaction `MoveMoney` with `form`",
        ":5: this node has no transaction `MoveMonkey`",
    ] {
        assert!(said.contains(warning), "{warning}: {said}");
    }

    let many = format!("{{ tenant = {:?} }}", Vec::from_iter(0..257));
    for (claims, mistake) in [
        ("\"acme\"", "`claims` must be a table"),
        ("{ org.id = \"acme\" }", "any name that contains a dot"),
        (many.as_str(), "more than 256 values"),
    ] {
        let token = block("ada", "customer");
        let (code, said) = check(&format!("{roles}{token}claims = {claims}\n"));
        assert!(code == 2 && said.contains(mistake), "{said}");
    }
    let (code, said) = check("[roles.a]\nmax_streams = 0\n");
    assert!(code == 2 && said.contains(":2: `max_streams`"), "{said}");
}

#[test]
fn patterns_that_overlap_are_a_mistake_unless_the_policy_lists_them() {
    let roles = r#"[roles.customer]
allow = ["read:account/{subject}", "history:account/{subject}~*"]
[roles.tenant]
allow = ["read:account/{claim:tenant}!*"]
"#;
    let (code, said) = check(roles);
    assert_eq!(code, 2, "{said}");
    let overlap = r#"policy.toml:4: `read:account/{subject}` of the role "customer" and `read:account/{claim:tenant}!*`"#;
    assert!(said.contains(overlap), "{said}");
    let line = said[said.find("allow_overlaps = ").unwrap()..]
        .lines()
        .next()
        .unwrap();
    assert_eq!(check(&format!("{line}\n{roles}")), (0, String::new()));

    let one = r#"allow_overlaps = [["{subject}", "{claim:tenant}!*"]]"#;
    let (code, said) = check(&format!("{one}\n{roles}"));
    assert_eq!(
        (code, said.matches("the same data").count()),
        (2, 2),
        "{said}"
    );
    assert!(said.contains(line), "{said}");
    let (code, said) = check("allow_overlaps = ['{subject}', '{claim:tenant}!*']");
    assert!(code == 2 && said.contains("pairs of patterns"), "{said}");

    let whole =
        "roles.r.allow = ['view:accounts?owner={subject}', 'view:accounts?owner={claim:team}']";
    let (code, said) = check(whole);
    assert!(code == 0 && said.contains("the same data"), "{said}");
}

#[test]
fn the_shipped_policies_are_valid() {
    for file in [
        "examples/teams/policy.toml",
        "examples/guest-list/policy.toml",
        "src/cli/new/template/policy.toml.in",
        "src/cli/new/typescript/policy.toml.in",
    ] {
        let (code, said) = check(&fs::read_to_string(harness::repository().join(file)).unwrap());
        assert!(
            code == 0 && !said.contains("the same data"),
            "{file}: {said}"
        );
    }
}
