//! Each row of the manual's table of providers, with a token of that provider's shape. Only the
//! addresses and the paths of files are replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use harness::{ports, skipped, temp_dir, wait};
use serde_json::{Value, json};

use super::signer::Signer;
use super::site::Site;
use super::{SOON, Server, ada, assert_refused, caller, issuer, trusting, wait_for_log, whoami};
use crate::cases::assert_problem;

const MANUAL: &str = include_str!("../../../../docs/security/jwt.md");

/// The settings in one row of the provider table, with TOML values.
struct Row(BTreeMap<String, String>);

impl Row {
    fn all() -> BTreeMap<&'static str, &'static str> {
        let (_, section) = MANUAL.split_once("## Providers\n").unwrap();
        let lines = section.lines().skip_while(|line| !line.starts_with('|'));
        let rows = lines.take_while(|line| line.starts_with('|')).skip(2);
        let cells = rows.map(|row| row.split('|').map(str::trim).collect::<Vec<_>>());
        cells.map(|cells| (cells[1], cells[2])).collect()
    }

    /// Reads the row `name`, and points its `https://` URLs at `site`.
    fn at(site: &Site, name: &str) -> Self {
        let keys = Self::all()[name].split("<br>").map(|line| {
            let (key, value) = line.trim_matches('`').split_once(" = ").unwrap();
            (key.to_owned(), value.replace("https://", &site.url("")))
        });
        let mut row = Self(keys.collect());
        row.0.insert("ca_file".to_owned(), format!("{:?}", site.ca));
        row
    }

    fn text(&self, key: &str) -> &str {
        self.0[key].trim_matches('"')
    }

    fn replace(&mut self, key: &str, text: impl std::fmt::Debug) {
        *self.0.get_mut(key).unwrap() = format!("{text:?}");
    }

    fn block(&self) -> String {
        let lines = self.0.iter().map(|(key, value)| format!("{key} = {value}"));
        format!(
            "[[auth.issuers]]\n{}\n",
            lines.collect::<Vec<_>>().join("\n")
        )
    }
}

/// Per provider: its name, token claims without `iss` and `exp`, and the expected principal and roles.
fn shapes() -> Vec<(&'static str, Value, Value)> {
    let id = "5f0c1c3e-8a41-4b7e-9d55-0c2f6a7b9e10";
    vec![
        (
            "Cognito",
            json!({
                "sub": id, "client_id": "CLIENT_ID", "token_use": "access", "username": "ada",
                "cognito:groups": ["teller", "eu-west-1_Google"], "scope": "openid admin",
            }),
            json!([id, ["teller"]]),
        ),
        (
            "Entra ID",
            json!({
                "aud": "API_CLIENT_ID", "sub": "pairwise-for-each-application", "oid": id,
                "tid": "TENANT_ID", "roles": ["teller"], "scp": "access_as_user", "ver": "2.0",
            }),
            json!([id, ["teller"]]),
        ),
        (
            "Firebase",
            json!({
                "aud": "PROJECT_ID", "sub": "x7Kq2Lw9", "user_id": "x7Kq2Lw9", "auth_time": 1,
                "email": "ada@example.com", "email_verified": false,
                "firebase": {"identities": {"email": ["ada@example.com"]}, "sign_in_provider": "password"},
            }),
            json!(["x7Kq2Lw9", ["customer"]]),
        ),
        (
            "Google",
            json!({
                "aud": "CLIENT_ID.apps.googleusercontent.com", "azp": "CLIENT_ID.apps.googleusercontent.com",
                "sub": "104729000000000000001", "email": "ada@example.com", "email_verified": true,
            }),
            json!(["104729000000000000001", ["customer"]]),
        ),
        (
            "Keycloak",
            json!({
                "aud": ["api.shop", "account"], "azp": "web", "sub": id, "typ": "Bearer",
                "realm_access": {"roles": ["admin"]},
                "resource_access": {"api": {"roles": ["admin"]}, "api.shop": {"roles": ["teller"]}},
            }),
            json!([id, ["teller"]]),
        ),
        (
            "Zitadel",
            json!({
                "aud": ["2718@shop", "PROJECT_ID"], "client_id": "2718@shop", "sub": "314159265358979323",
                "urn:zitadel:iam:org:project:roles": {"admin": {"1618": "other.zitadel.cloud"}},
                "urn:zitadel:iam:org:project:PROJECT_ID:roles": {"teller": {"1414": "shop.zitadel.cloud"}},
            }),
            json!(["314159265358979323", ["teller"]]),
        ),
        (
            "keys at another address",
            json!({"aud": "phalanx", "sub": "ada", "roles": ["teller"]}),
            json!(["ada", ["teller"]]),
        ),
        (
            "a partner",
            json!({"aud": "phalanx", "sub": "ada", "groups": ["admin", "customer"]}),
            json!(["partner.ada", ["customer"]]),
        ),
    ]
}

#[test]
fn every_row_has_a_test() {
    let mut tested: BTreeSet<&str> = shapes().into_iter().map(|shape| shape.0).collect();
    tested.extend(["Kubernetes", "behind a proxy"]);
    assert_eq!(Row::all().into_keys().collect::<BTreeSet<_>>(), tested);
}

#[test]
fn each_providers_token_signs_in() {
    let Some(signer) = Signer::rsa("the manual's providers", "1234abcd=") else {
        return;
    };
    let site = Site::start("https");
    let mut blocks = Vec::new();
    for (name, ..) in shapes() {
        let row = Row::at(&site, name);
        if row.0.contains_key("jwks_url") {
            site.serve(row.text("jwks_url"), &signer.key_set());
        } else {
            site.publish(row.text("url"), &signer.key_set());
        }
        blocks.push(row.block());
    }
    let secured = trusting(&blocks);
    for (name, mut claims, expected) in shapes() {
        claims["iss"] = json!(Row::at(&site, name).text("url"));
        assert_eq!(caller(&secured, &signer.sign(&claims)), expected, "{name}");
        let audience = if name == "Cognito" {
            "client_id"
        } else {
            "aud"
        };
        claims[audience] = json!("another-application");
        assert_refused(&secured, &signer.sign(&claims), "another audience");
    }
}

#[test]
fn kubernetes_gets_a_token_that_can_be_rotated() {
    let (signer, directory) = (Signer::new("first"), temp_dir());
    let file = directory.path().join("token");
    fs::write(&file, "first-pod-token").unwrap();
    // Discovery points to the API server's own address for the keys, which also requires the token.
    let (service, server) = (Site::start("https"), Site::start("https"));
    let cas = [&service.ca, &server.ca].map(|ca| fs::read_to_string(ca).unwrap());
    fs::write(directory.path().join("ca.crt"), cas.concat()).unwrap();
    let mut row = Row::at(&service, "Kubernetes");
    row.replace("token_file", &file);
    row.replace("ca_file", directory.path().join("ca.crt"));
    let (url, keys) = (row.text("url"), server.url("openid/v1/jwks"));
    let discovery = json!({"issuer": url, "jwks_uri": keys});
    service.serve(
        &format!("{url}/.well-known/openid-configuration"),
        &discovery,
    );
    server.serve(&keys, &signer.key_set());
    service.require_token("first-pod-token");
    server.require_token("first-pod-token");
    let without_token = issuer(
        &service.url("other"),
        &format!("ca_file = {:?}", service.ca),
    );
    let secured = trusting(&[row.block(), without_token]);

    let subject = "system:serviceaccount:shop:checkout";
    let claims = json!({
        "iss": url, "aud": ["phalanx"], "sub": subject, "nbf": 1,
        "kubernetes.io": {"namespace": "shop", "serviceaccount": {"name": "checkout"}},
    });
    let expected = json!([subject, ["customer"]]);
    assert_eq!(caller(&secured, &signer.sign(&claims)), expected);
    wait_for_log(
        &secured,
        "401 Unauthorized; the issuer may require a token; set `token_file`",
    );

    let next = Signer::new("second");
    server.serve(&keys, &next.key_set());
    service.require_token("second-pod-token");
    server.require_token("second-pod-token");
    fs::write(&file, "second-pod-token\n").unwrap();
    let jwt = next.sign(&claims);
    wait::until("the new key is fetched", SOON, || {
        (whoami(&secured, &jwt).status == 200).then_some(())
    });
    assert!(!secured.node.log().contains("pod-token"));
}

#[test]
fn a_replaced_ca_file_is_used_without_a_restart() {
    let (signer, directory) = (Signer::new("first"), temp_dir());
    let (site, other) = (Site::start("https"), Site::start("https"));
    let file = directory.path().join("ca.crt");
    fs::copy(&other.ca, &file).unwrap();
    let (url, keys) = (site.url("realm"), site.url("keys"));
    site.serve(&keys, &signer.key_set());
    let settings = format!("jwks_url = {keys:?}\nca_file = {file:?}");
    let secured = trusting(&[issuer(&url, &settings)]);
    wait_for_log(&secured, "is not trusted");

    fs::copy(&site.ca, &file).unwrap();
    let jwt = signer.sign(&json!({"iss": url, "aud": "phalanx", "sub": "ada"}));
    assert_eq!(caller(&secured, &jwt)[0], "ada");
}

fn tinyproxy_config(address: SocketAddr, connect_port: u16) -> String {
    let port = address.port();
    format!(
        "Listen 127.0.0.1\nPort {port}\nTimeout 600\nBasicAuth phalanx secret\nConnectPort {connect_port}\n"
    )
}

#[test]
fn a_proxy_carries_the_fetches_and_its_login_goes_no_further() {
    if Command::new("tinyproxy").arg("-v").output().is_err() {
        skipped("an issuer behind a proxy", "no tinyproxy");
        return;
    }
    let (tls, plain) = (Site::start("https"), Site::start("http"));
    let (directory, address) = (temp_dir(), ports::free_address());
    let config = directory.path().join("tinyproxy.conf");
    fs::write(&config, tinyproxy_config(address, tls.address.port())).unwrap();
    let mut command = Command::new("tinyproxy");
    command.arg("-d").arg("-c").arg(config);
    let _proxy = Server::start(&mut command, address, directory.path());
    let login = directory.path().join("login");
    fs::write(&login, "phalanx:secret\r\n").unwrap();

    let signer = Signer::new("k");
    let rows = [&tls, &plain].map(|site| {
        let mut row = Row::at(site, "behind a proxy");
        row.replace("proxy", format!("http://{address}"));
        row.replace("proxy_login_file", &login);
        site.publish(row.text("url"), &signer.key_set());
        row
    });
    let anonymous = tls.url("anonymous");
    tls.publish(&anonymous, &signer.key_set());
    let keys = format!("proxy = \"{address}\"\nca_file = {:?}", tls.ca);
    let secured = trusting(&[rows[0].block(), rows[1].block(), issuer(&anonymous, &keys)]);

    for row in &rows {
        let jwt = signer.sign(&ada(row.text("url"), &json!({})));
        assert_eq!(caller(&secured, &jwt), json!(["ada", []]));
    }
    assert!(plain.has_seen("via"));
    assert!(!plain.has_seen("proxy-authorization") && !tls.has_seen("proxy-authorization"));
    let jwt = signer.sign(&ada(&anonymous, &json!({})));
    assert_problem(&whoami(&secured, &jwt), 503, "not-ready");
    wait_for_log(&secured, "the proxy answered 407");
}
