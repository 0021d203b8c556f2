//! Webhooks to an Express receiver: its media type and token, self-signed certificates, and tinyproxy in between.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::{ports, skipped, temp_dir};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};
use serde_json::{Value, json};

use super::brokers::Server;
use super::support::{
    Publisher, SECRETS, amounts, is_caught_up, node_programs, subscribe, wait_error, wait_status,
};

const TOKEN: &str = "first-token";

/// `tests/clients/express_receiver.mjs`.
struct Express {
    server: Server,
    /// One listen address per certificate.
    tls: Vec<SocketAddr>,
}

impl Express {
    /// Each certificate is (name, subjectAltName, expiry year). `None` skips the test.
    fn start(test: &str, certificates: &[(&str, &str, i32)]) -> Option<Self> {
        let directory = node_programs(test)?;
        let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).unwrap();
        write("token", TOKEN);
        write("headers", &format!("Authorization: Bearer {TOKEN}"));
        write("secret", SECRETS[0]);
        let mut command = Command::new("node");
        command.args(["express_receiver.mjs", SECRETS[0]]);
        let mut tls = Vec::new();
        for &(name, host, year) in certificates {
            // Self-signed and marked as a CA, as `openssl req -x509` makes it.
            let mut params = CertificateParams::new([host.to_owned()]).unwrap();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.not_after = date_time_ymd(year, 1, 1);
            let (key, address) = (KeyPair::generate().unwrap(), ports::free_address());
            write(
                &format!("{name}.crt"),
                &params.self_signed(&key).unwrap().pem(),
            );
            write(&format!("{name}.key"), &key.serialize_pem());
            command.arg(format!("{}:{name}", address.port()));
            tls.push(address);
        }
        // This port opens last, so waiting for it covers the others.
        let address = ports::free_address();
        command
            .arg(address.port().to_string())
            .current_dir(&directory);
        let server = Server::spawn(command, address, directory);
        Some(Self { server, tls })
    }

    fn file(&self, name: &str) -> PathBuf {
        self.server.directory.path().join(name)
    }

    /// Sink settings with the media type that Express expects. `headers` names the headers file.
    fn sink(&self, name: &str, url: &str, headers: &str) -> String {
        format!(
            "[sinks.{name}]\nkind = \"webhook\"\nurl = \"{url}\"\nsecret_files = [{:?}]\n\
             content_type = \"application/json\"\nheaders_file = {:?}\n",
            self.file("secret"),
            self.file(headers)
        )
    }

    fn trusting(&self, name: &str) -> String {
        format!("ca_file = {:?}\n", self.file(&format!("{name}.crt")))
    }

    /// The `event` and `headers` of each accepted request.
    fn accepted(&self) -> Vec<Value> {
        let lines = fs::read_to_string(self.file("accepted.jsonl")).unwrap_or_default();
        lines.lines().map(|line| line.parse().unwrap()).collect()
    }
}

/// A node with one payment, and a subscription named after each sink.
fn subscribed(sinks: &[String]) -> Publisher {
    let mut site = Publisher::start(|_| sinks.concat());
    for sink in sinks {
        let name = &sink["[sinks.".len()..sink.find(']').unwrap()];
        subscribe(&mut site.http, name, Some(name));
    }
    site.deposit("a", [1]);
    site
}

#[test]
fn express_gets_json_and_a_token_that_can_be_rotated() {
    let Some(express) = Express::start("express_gets_json", &[]) else {
        return;
    };
    let url = format!("http://{}/hook", express.server.address);
    let mut site = subscribed(&[express.sink("s", &url, "headers")]);
    site.wait_status(is_caught_up);

    fs::write(express.file("token"), "second-token").unwrap();
    site.deposit("a", [2]);
    let error = wait_error(&mut site.http, "s", "401");
    assert!(
        error.contains(r#"{"error":"unknown token ***"}"#),
        "{error}"
    );
    let on_windows =
        "\u{feff}# billing\r\nauthorization :  Bearer second-token \r\n\r\nUser-Agent: a:b\r\n";
    fs::write(express.file("headers"), on_windows).unwrap();
    site.wait_status(is_caught_up);

    let accepted = express.accepted();
    let events: Vec<Value> = accepted.iter().map(|it| it["event"].clone()).collect();
    assert_eq!(json!(amounts(&events)), json!({"a": [1, 2]}));
    assert_eq!(accepted[1]["headers"]["user-agent"], "a:b");
    let log = site.node.log();
    assert!(
        !log.contains(TOKEN) && !log.contains("second-token"),
        "{log}"
    );
}

#[test]
fn a_failure_has_the_words_of_the_receiver_without_the_secrets_of_the_request() {
    let Some(express) = Express::start("a_failure_has_the_words", &[]) else {
        return;
    };
    let url = format!("http://{}/hook", express.server.address);
    let mut site = subscribed(&[
        express.sink("s", &url, "headers"),
        express.sink("lost", &format!("{url}/hunter2"), "headers"),
    ]);
    let error = wait_error(&mut site.http, "lost", "404");
    assert!(error.ends_with("404 Not Found: Cannot POST ***"), "{error}");

    site.deposit("refused", [13]);
    site.wait_status(|status| status["parked"] == 1);
    let reason = site.letters()[0]["reason"].as_str().unwrap().to_owned();
    assert!(reason.contains(": no customer refused üü"), "{reason}");
    assert!(reason.ends_with("ü..."), "{reason}");
}

#[test]
fn a_self_signed_certificate_is_trusted_by_ca_file_and_tls_errors_are_plain() {
    let certificates = [
        ("good", "127.0.0.1", 2999),
        ("old", "127.0.0.1", 2001),
        ("named", "localhost", 2999),
    ];
    let Some(express) = Express::start("a_self_signed_certificate", &certificates) else {
        return;
    };
    let sink = |name, address| express.sink(name, &format!("https://{address}/hook"), "headers");
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut site = subscribed(&[
        sink("s", express.tls[0]) + &express.trusting("good"),
        sink("system", express.tls[0]),
        sink("other", express.tls[0]) + &express.trusting("named"),
        sink("old", express.tls[1]) + &express.trusting("old"),
        sink("named", express.tls[2]) + &express.trusting("named"),
        sink("plain", express.server.address),
        sink("silent", silent.local_addr().unwrap()) + "timeout_ms = 200\n",
    ]);
    site.wait_status(is_caught_up);
    for (name, words) in [
        ("system", "is not trusted: put its CA into `ca_file`"),
        ("other", "is not trusted"),
        ("old", "expired at 2001-01-01T00:00:00Z"),
        ("named", "does not have 127.0.0.1 in its subjectAltName"),
        ("plain", "does not speak TLS"),
        ("silent", "failed to connect: no answer within 200 ms"),
    ] {
        wait_error(&mut site.http, name, words);
    }
    assert_eq!(express.accepted().len(), 1);
}

/// Starts a proxy with the login `phalanx:secret` that tunnels only to `port`.
fn tinyproxy(test: &str, port: u16) -> Option<Server> {
    if Command::new("tinyproxy").arg("-v").output().is_err() {
        skipped(test, "no tinyproxy");
        return None;
    }
    let (directory, address) = (temp_dir(), ports::free_address());
    let file = directory.path().join("tinyproxy.conf");
    let config = format!(
        "Listen 127.0.0.1\nPort {}\nTimeout 600\nBasicAuth phalanx secret\nConnectPort {port}\n",
        address.port()
    );
    fs::write(&file, config).unwrap();
    let mut command = Command::new("tinyproxy");
    command.arg("-d").arg("-c").arg(file);
    Some(Server::spawn(command, address, directory))
}

fn append(file: &Path, line: &str) {
    fs::write(file, fs::read_to_string(file).unwrap() + "\n" + line).unwrap();
}

#[test]
fn a_proxy_carries_http_and_https_and_its_login_goes_no_further() {
    const TEST: &str = "a_proxy_carries_http_and_https";
    let certificates = [("good", "127.0.0.1", 2999), ("barred", "127.0.0.1", 2999)];
    let Some(express) = Express::start(TEST, &certificates) else {
        return;
    };
    let Some(proxy) = tinyproxy(TEST, express.tls[0].port()) else {
        return;
    };
    let sink = |name, url: &str| express.sink(name, url, "headers");
    let through = |address: SocketAddr| format!("proxy = \"http://{address}\"\n");
    let plain = format!("http://{}/hook", express.server.address);
    let [good, barred] = [0, 1].map(|n| format!("https://{}/hook", express.tls[n]));
    let mut site = subscribed(&[
        sink("http", &plain) + &format!("proxy = \"{}\"\n", proxy.address),
        sink("https", &good) + &through(proxy.address) + &express.trusting("good"),
        sink("barred", &barred) + &through(proxy.address) + &express.trusting("barred"),
        sink("away", &plain) + &through(ports::free_address()),
    ]);
    wait_error(&mut site.http, "http", "407");
    wait_error(&mut site.http, "https", "the proxy answered 407");

    let login = "Proxy-Authorization: Basic cGhhbGFueDpzZWNyZXQ=";
    append(&express.file("headers"), login);
    wait_status(&mut site.http, "http", is_caught_up);
    wait_status(&mut site.http, "https", is_caught_up);
    wait_error(&mut site.http, "barred", "the proxy answered 403");
    wait_error(&mut site.http, "away", "failed to reach the proxy");
    let accepted = express.accepted();
    let with = |header: &str| {
        accepted
            .iter()
            .filter(|it| it["headers"][header].is_string())
            .count()
    };
    assert_eq!(
        (accepted.len(), with("via"), with("proxy-authorization")),
        (2, 1, 0)
    );
}
