//! Settings that would expose a node by accident, and protections that the examples must enable.

use std::fs;

use harness::temp_dir;
use phalanx::settings::{LoadedSettings, Settings};

const PROTECTED: &str = r#"
[auth]
policy_file = "policy.toml"
[http]
allowed_hosts = ["orders.example.com"]
[http.tls]
certificate_file = "https.crt"
private_key_file = "https.key"
[transport.tls]
certificate_file = "node.crt"
private_key_file = "node.key"
ca_file = "ca.crt"
"#;
const POLICY_VARIABLE: &str = "PHALANX__AUTH__POLICY_FILE";

/// Loads `text` as a settings file, with these environment variables.
fn load(text: &str, variables: &[(&str, &str)]) -> Result<LoadedSettings, String> {
    let directory = temp_dir();
    let file = directory.path().join("node.toml");
    fs::write(&file, text).unwrap();
    // The working directory may hold the data of `make run`.
    let variables = [("PHALANX__NODE__DATA_DIR", "unused")]
        .iter()
        .chain(variables)
        .map(|(name, value)| (name.into(), value.into()));
    Settings::load_with(Some(&file), variables).map_err(|error| error.to_string())
}

#[test]
fn an_empty_variable_turns_no_protection_off() {
    let https = [
        "PHALANX__HTTP__TLS__CERTIFICATE_FILE",
        "PHALANX__HTTP__TLS__PRIVATE_KEY_FILE",
    ];
    let members = [
        "PHALANX__TRANSPORT__TLS__CERTIFICATE_FILE",
        "PHALANX__TRANSPORT__TLS__PRIVATE_KEY_FILE",
        "PHALANX__TRANSPORT__TLS__CA_FILE",
    ];
    let hosts = "PHALANX__HTTP__ALLOWED_HOSTS";
    for names in [
        &[POLICY_VARIABLE][..],
        &https[..],
        &members[..],
        &[hosts][..],
    ] {
        for empty in ["", " ", "\r", "\"\"", "''"] {
            let variables: Vec<_> = names.iter().map(|name| (*name, empty)).collect();
            let message = load(PROTECTED, &variables).unwrap_err();
            assert!(names.iter().all(|name| message.contains(name)), "{message}");
            // If the file sets no protection, only an empty policy variable is an error.
            let is_policy = names[0] == POLICY_VARIABLE;
            assert_eq!(load("", &variables).is_err(), is_policy, "{variables:?}");
        }
    }
    assert!(load(PROTECTED, &[(hosts, ",")]).is_err());
    assert!(load(PROTECTED, &[(hosts, "[]")]).is_ok());
}

#[test]
fn in_the_file_only_a_plain_empty_text_means_off() {
    let with = |value: &str| load(&format!("[auth]\npolicy_file = {value}\n"), &[]);
    assert!(!with("\"\"").unwrap().settings.auth.is_on());
    for blank in ["\" \"", "'\"\"'"] {
        let message = with(blank).unwrap_err();
        assert!(message.contains("node.toml:2: `auth.policy_file` is empty"));
    }
}

#[test]
fn a_misspelt_variable_is_refused_while_its_protection_is_off() {
    for name in [
        "PHALANX_AUTH_POLICY_FILE",
        "PHALANX_AUTH__POLICY_FILE",
        "PHALANX_POLICY_FILE",
        "PHALNX__AUTH__POLICY_FILE",
        "phalanx__auth__policy_file",
    ] {
        let misspelt = (name, "policy.toml");
        let message = load("", &[misspelt]).unwrap_err();
        assert!(message.contains(name) && message.contains(POLICY_VARIABLE));
        assert!(load(PROTECTED, &[misspelt]).is_ok());
        assert!(load("", &[misspelt, (POLICY_VARIABLE, "policy.toml")]).is_ok());
    }
    assert!(load("", &[("PHALANX_HTTP_TLS_CERTIFICATE_FILE", "a")]).is_err());
    assert!(load("", &[("PHALANX_CA", "a"), ("PHALANX_TOKEN_FILE", "a")]).is_ok());
}

#[test]
fn the_production_guide_sets_only_facts_of_the_site() {
    let manual = include_str!("../../../docs/production.md");
    let (_, production) = manual.split_once("```toml\n").unwrap();
    let (production, _) = production.split_once("```").unwrap();
    let facts = ["id", "zone", "data_dir", "listen", "peers", "_file", "url"];
    for entry in load(production, &[]).unwrap().entries() {
        let is_fact = facts.iter().any(|end| entry.key.ends_with(end));
        assert!(
            is_fact || entry.origin.to_string() == "default",
            "{}",
            entry.key
        );
    }
}

#[test]
fn a_new_project_enforces_justified_reads_and_its_host_names() {
    let template = include_str!("../../../src/cli/new/template/node.toml.in");
    let http = load(template, &[]).unwrap().settings.http;
    assert_eq!(http.after_write_window_s, 60);
    // Its container may run with `auth.open`, which serves any name unless some are listed.
    assert!(!http.allowed_hosts.is_empty());
}
