//! `phalanx token new`, and policy checks in `check-config`.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use harness::http::Request;
use harness::node::binary;
use harness::{temp_dir, wait};

use super::{SOON, Secured, sha256};

/// The binary, without a token or a CA from the environment.
pub(super) fn phalanx(directory: &Path) -> Command {
    let mut command = Command::new(binary());
    for variable in ["PHALANX_TOKEN", "PHALANX_TOKEN_FILE", "PHALANX_CA"] {
        command.env(variable, "");
    }
    command.current_dir(directory);
    command
}

/// The exit code, standard output and standard error.
pub(super) fn outcome(command: &mut Command) -> (i32, String, String) {
    let Output {
        status,
        stdout,
        stderr,
    } = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (status.code().unwrap(), text(stdout), text(stderr))
}

#[test]
fn a_new_token_has_the_claims_that_it_was_given() {
    let secured = Secured::new();
    let new = |claims: &[&str]| {
        let mut command = phalanx(secured.policy.parent().unwrap());
        command.args(["token", "new", "--policy", "policy.toml"]);
        outcome(command.args(claims.iter().flat_map(|claim| ["--claim", claim])))
    };
    for (claim, cause) in [
        ("tenant", "NAME=VALUE"),
        ("tenant=", "1 to 255"),
        ("=a", "1 to 255"),
    ] {
        let (code, _, said) = new(&[claim]);
        assert!(code == 2 && said.contains(cause), "{said}");
    }
    let (code, token, said) = new(&["org.id=a=\"b\",c", "teams=red", "teams=7"]);
    assert_eq!(code, 0, "{said}");
    let whoami = Request::get("/v1/whoami?permissions=true").bearer(token.trim());
    let claims = wait::until("the token works", SOON, || {
        secured.node.send(&whoami).json().get("claims").cloned()
    });
    assert_eq!(
        claims,
        serde_json::json!({"org.id": ["a=\"b\",c"], "teams": ["red", "7"]})
    );

    fs::write(
        &secured.policy,
        "[claims.teams]\nview = 7\nperson = 'a'\nvalue = 'id'\n",
    )
    .unwrap();
    let (_, _, said) = new(&[]);
    for mistake in [
        ":1: the claim \"teams\" needs `principal`",
        ":2: the claim \"teams\" needs `view`",
        ":3: unknown key",
    ] {
        assert!(said.contains(mistake), "{said}");
    }
}

#[test]
fn a_new_token_is_added_to_a_policy_in_utf_16() {
    let secured = Secured::new();
    let saved = format!("\u{feff}{}", super::policy());
    let saved: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(&secured.policy, saved).unwrap();

    let mut command = phalanx(secured.policy.parent().unwrap());
    let (code, token, said) = outcome(command.args(["token", "new", "--policy", "policy.toml"]));

    assert_eq!(code, 0, "{said}");
    let whoami = Request::get("/v1/whoami").bearer(token.trim());
    wait::until("the token works", SOON, || {
        (secured.node.send(&whoami).status == 200).then_some(())
    });
}

#[test]
fn a_new_token_works_without_a_restart_and_only_its_hash_is_kept() {
    let secured = Secured::new();
    let directory = secured.policy.parent().unwrap();
    let new = |more: &[&str]| outcome(phalanx(directory).args(["token", "new"]).args(more));

    let (code, printed, block) = new(&["--name", "o'brien \"jr\"", "--expires", "2099-01-01"]);
    assert_eq!(code, 0, "{block}");
    assert!(block.contains(&sha256(printed.trim())) && !block.contains(printed.trim()));
    fs::write(&secured.policy, super::policy() + &block).unwrap();

    let before = fs::read_to_string(&secured.policy).unwrap();
    let (code, printed, said) = new(&["--role", "telller", "--policy", "policy.toml"]);
    assert_eq!((code, printed.as_str()), (2, ""));
    assert!(said.contains("\"telller\" is not defined"), "{said}");
    assert_eq!(fs::read_to_string(&secured.policy).unwrap(), before);

    let (code, token, said) = new(&[
        "--name",
        "till-9",
        "--role",
        "teller,owner",
        "--policy",
        "policy.toml",
    ]);
    assert_eq!(code, 0, "{said}");
    assert!(
        !fs::read_to_string(&secured.policy)
            .unwrap()
            .contains(token.trim())
    );
    let caller = wait::until("the token works", SOON, || {
        let answer = secured
            .node
            .send(&Request::get("/v1/whoami").bearer(token.trim()));
        (answer.status == 200).then(|| answer.json())
    });
    assert_eq!(
        caller,
        serde_json::json!({"principal": "till-9", "roles": ["teller", "owner"]})
    );
}

#[test]
fn check_config_names_the_line_of_each_mistake() {
    let directory = temp_dir();
    let check = |settings: &str, policy: &str| {
        fs::write(directory.path().join("node.toml"), settings).unwrap();
        fs::write(directory.path().join("policy.toml"), policy).unwrap();
        let (code, _, said) =
            outcome(phalanx(directory.path()).args(["check-config", "node.toml"]));
        (code, said)
    };
    let auth = "[auth]\npolicy_file = \"policy.toml\"\n";
    assert_eq!(check(auth, &super::policy()), (0, String::new()));

    let policy = r#"[roles.a]
allow = [
  "raed:account/*",
  "read:account",
  "read:account/{claim:tenant}*",
  "view:accounts?limit={subject}",
  "view:accounts?id=*",
]
rate_limit_per_second = 0
deny = []
[[tokens]]
name = ""
sha256 = "phx_pasted-secret"
roles = ["b"]
expires = 2030-01-01T00:00:00
[[tokens]]
"#;
    let (code, said) = check(auth, policy);
    assert_eq!(code, 2);
    for line in [3, 4, 5, 6, 7, 9, 10, 12, 13, 14, 15, 16] {
        assert!(
            said.contains(&format!("policy.toml:{line}: ")),
            "{line}: {said}"
        );
    }
    assert!(!said.contains("pasted-secret"), "{said}");
    assert!(check(auth, "\n[roles.a\n").1.contains("policy.toml:2: "));

    let misspelt =
        "[roles.a]\nallow = [\"command:account/*/Depositt\",\n\"view:accounts?ownr={subject}\"]";
    let (code, said) = check(auth, misspelt);
    assert_eq!(code, 0);
    assert!(
        said.contains("policy.toml:2: this node has no command `Depositt`"),
        "{said}"
    );
    assert!(
        said.contains("policy.toml:3: this node has no column `ownr`"),
        "{said}"
    );
    assert!(said.contains("that deployed modules define"), "{said}");

    let issuer = |keys: &str| format!("{auth}[[auth.issuers]]\n{keys}");
    let complete = "url = \"https://id.invalid\"\naudience = \"a\"\n";
    assert_eq!(check(&issuer(complete), "").0, 0);
    for (settings, expected) in [
        (
            "[auth]\npolicy_file = \"none.toml\"".to_owned(),
            "failed to read none.toml",
        ),
        (
            format!("[[auth.issuers]]\n{complete}"),
            "needs `auth.policy_file`",
        ),
        (
            issuer("url = \"https://id.invalid\""),
            "audience` is missing",
        ),
        (
            issuer(&complete.replace("https", "http")),
            "must be an https:// URL",
        ),
        (
            issuer(&format!("{complete}jwks_file = \"node.toml\"")),
            "not a JSON Web Key Set",
        ),
        (
            "[http.tls]\ncertificate_file = \"a\"".to_owned(),
            "must be set together",
        ),
    ] {
        let (code, said) = check(&settings, "");
        assert!(code == 2 && said.contains(expected), "{settings}: {said}");
    }
}
