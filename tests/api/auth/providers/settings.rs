//! Offline validation of `[[auth.issuers]]` by `check-config`.

use std::fs;

use harness::temp_dir;
use serde_json::json;

use super::issuer;
use super::signer::Signer;
use crate::auth::cli::{outcome, phalanx};
use crate::auth::write_policy;

#[test]
fn a_mistake_in_a_block_is_named() {
    let directory = temp_dir();
    let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).unwrap();
    let secret = json!({"kty": "oct", "kid": "shared", "k": "c2VjcmV0"});
    let mixed = json!({"keys": [Signer::new("k").jwk(), secret]});
    write("mixed.json", &format!("\u{feff}{mixed}"));
    write("secret.json", &json!({"keys": [secret]}).to_string());
    write("word", "hunter2");
    write_policy(directory.path());
    let check = |keys: &str| {
        let block = issuer("https://id.invalid", keys);
        write(
            "node.toml",
            &format!("[auth]\npolicy_file = 'policy.toml'\n{block}"),
        );
        let (code, printed, said) =
            outcome(phalanx(directory.path()).args(["check-config", "node.toml"]));
        (code, printed + &said)
    };
    for (keys, code, words) in [
        ("allowed_role = ['teller']", 2, "allowed_roles"),
        ("allowed_roles = 'teller'", 2, "a list of values"),
        ("allowed_roles = ['']", 2, "an empty name"),
        (
            "audience_claim = ''",
            2,
            "audience_claim` must not be empty",
        ),
        (
            "principal_claim = ' '",
            2,
            "principal_claim` must not be empty",
        ),
        (
            "jwks_url = 'http://id.invalid/keys'",
            2,
            "must be an https:// URL",
        ),
        (
            "jwks_url = 'https://id.invalid/keys'\njwks_file = 'mixed.json'",
            2,
            "are mutually exclusive",
        ),
        (
            "token_file = 'word'\njwks_file = 'mixed.json'",
            2,
            "has no effect",
        ),
        ("token_file = 'absent'", 2, "failed to read absent"),
        (
            "proxy = 'http://ada:hunter2@proxy.invalid:3128'",
            2,
            "proxy_login_file",
        ),
        (
            "proxy = 'proxy.invalid:3128'\njwks_url = 'http://localhost/keys'",
            2,
            "plain text",
        ),
        (
            "proxy = 'proxy.invalid:3128'\nproxy_login_file = 'word'",
            2,
            "`user:password`",
        ),
        ("proxy_login_file = 'word'", 2, "needs `proxy`"),
        (
            "jwks_file = 'secret.json'",
            2,
            "\"shared\" is skipped: it is not an RSA",
        ),
        (
            "jwks_file = 'mixed.json'",
            0,
            "\"shared\" is skipped: it is not an RSA",
        ),
        (
            "default_roles = ['custmer']",
            0,
            "\"custmer\", which the policy lacks",
        ),
        (
            "allowed_roles = ['teler']",
            0,
            "\"teler\", which the policy lacks",
        ),
    ] {
        let (found, said) = check(keys);
        assert!(
            found == code && said.contains(words),
            "{keys}: {found} {said}"
        );
        assert!(!said.contains("hunter2"), "{said}");
    }
}

#[test]
fn several_issuers_must_each_name_a_prefix() {
    let directory = temp_dir();
    write_policy(directory.path());
    let run = |command: &[&str], blocks: [(&str, &str); 2]| {
        let blocks = blocks.map(|(url, keys)| issuer(url, keys)).concat();
        let settings = format!("[auth]\npolicy_file = 'policy.toml'\n{blocks}");
        fs::write(directory.path().join("node.toml"), settings).unwrap();
        outcome(phalanx(directory.path()).args(command).arg("node.toml"))
    };
    let (own, partner) = ("http://127.0.0.1:9/own", "http://127.0.0.1:9/partner");
    let (empty, prefixed) = ("principal_prefix = ''", "principal_prefix = 'partner.'");
    for command in [&["check-config"][..], &["serve", "--config"]] {
        let (code, _, said) = run(command, [(own, ""), (partner, prefixed)]);
        assert_eq!(code, 2, "{said}");
        assert!(
            said.contains("`auth.issuers[0].principal_prefix` must be set"),
            "{said}"
        );
        assert!(said.contains(r#"`principal_prefix = ""` keeps"#), "{said}");
        assert!(!said.contains("issuers[1]"), "{said}");
    }
    for blocks in [
        [(own, empty), (partner, prefixed)],
        [(own, empty), (partner, empty)],
        [(own, ""), (own, "audience_claim = 'client_id'")],
    ] {
        let (code, printed, said) = run(&["check-config"], blocks);
        assert_eq!(code, 0, "{said}");
        // What it prints is valid too.
        fs::write(directory.path().join("printed.toml"), printed).unwrap();
        let (code, _, said) =
            outcome(phalanx(directory.path()).args(["check-config", "printed.toml"]));
        assert_eq!(code, 0, "{said}");
    }
}
