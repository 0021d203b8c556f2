//! HTTPS with curl, a generated client and our own command line, and what it costs.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::process::Command;

use harness::authority::{Authority, CertificateSpec};
use harness::http::Request;
use harness::node::{Node, NodeSetup};
use harness::{measured, number_from_env, skipped, temp_dir, tools, wait};
use serde_json::Value;

use super::cli::{outcome, phalanx};
use super::{SOON, Secured, token, write_policy};
use crate::cases::{Fixture, assert_problem};

/// A node with a policy and a certificate, whose CA is `ca.crt` in its directory.
struct Https {
    node: Node,
    url: String,
    directory: tempfile::TempDir,
}

impl Https {
    /// `None` skips the test.
    fn start(test: &str, change: impl FnOnce(NodeSetup) -> NodeSetup) -> Option<Self> {
        if Command::new("curl").arg("--version").output().is_err() {
            skipped(test, "no curl");
            return None;
        }
        let directory = temp_dir();
        let files =
            Authority::new("first").issue(directory.path(), &CertificateSpec::name("127.0.0.1"));
        let setup = NodeSetup::new(directory.path())
            .set(
                "AUTH__POLICY_FILE",
                write_policy(directory.path()).display(),
            )
            .set("HTTP__TLS__CERTIFICATE_FILE", files.certificate.display())
            .set("HTTP__TLS__PRIVATE_KEY_FILE", files.private_key.display());
        let node = change(setup).spawn();
        let url = format!("https://{}", node.address);
        let https = Self {
            node,
            url,
            directory,
        };
        let ready = wait::poll(SOON, || https.curl("/readyz", &["--fail"]));
        assert!(ready.is_some(), "{}", https.node.log());
        Some(https)
    }

    /// Requests `path` as `root`. Returns curl's output on success.
    fn curl(&self, path: &str, more: &[&str]) -> Option<String> {
        let mut curl = Command::new("curl");
        curl.current_dir(self.directory.path())
            .args([
                "--silent",
                "--noproxy",
                "*",
                "--max-time",
                "30",
                "--cacert",
                "ca.crt",
            ])
            .args(["--oauth2-bearer", &token("root")])
            .args(more)
            .arg(format!("{}{path}", self.url));
        let (code, printed, _) = outcome(&mut curl);
        (code == 0).then_some(printed)
    }

    fn open_account(&self) {
        let body = r#"{"owner":"ada","currency":"EUR"}"#;
        let post = [
            "--fail",
            "--header",
            "Content-Type: application/json",
            "--data",
            body,
        ];
        self.curl("/v1/aggregates/account/ada/commands/OpenAccount", &post)
            .unwrap();
    }
}

/// Kubernetes' HTTPS probes use HTTP/1.1 or HTTP/2.
#[test]
fn a_node_without_room_for_connections_is_alive_over_both_protocols() {
    let Some(https) = Https::start("probes over HTTPS", |setup| {
        setup
            .set("HTTP__MAX_CONNECTIONS", 4)
            .set("HTTP__HEADER_TIMEOUT_MS", 600_000)
    }) else {
        return;
    };
    let mut idle = Vec::new();
    for (protocol, version) in [("--http2", "2"), ("--http1.1", "1.1")] {
        let format = "%{http_version} %{http_code}";
        let options = [protocol, "--output", "/dev/null", "--write-out", format];
        for (path, status) in [("/v1/types", 503), ("/livez", 200)] {
            wait::until(path, SOON, || {
                idle.push(TcpStream::connect(https.node.address).unwrap());
                idle.truncate(50);
                https
                    .curl(path, &options)
                    .filter(|it| *it == format!("{version} {status}"))
            });
        }
    }
}

#[test]
fn curl_speaks_both_protocols_and_gets_a_renewed_certificate() {
    let Some(https) = Https::start("curl over HTTPS", |setup| {
        setup.set("HTTP__MAX_EVENT_STREAMS", 1)
    }) else {
        return;
    };
    // One handshake stalls before its first byte, the other midway.
    let stalled = [&b""[..], b"\x16\x03\x01"].map(|sent| {
        let mut socket = TcpStream::connect(https.node.address).unwrap();
        socket.set_read_timeout(Some(SOON)).unwrap();
        socket.write_all(sent).unwrap();
        socket
    });
    https.open_account();
    for (options, version) in [
        (&["--http2"][..], "2"),
        (&["--http1.1"], "1.1"),
        (&["--tls-max", "1.2", "--http1.1"], "1.1"),
    ] {
        let options = [options, &["--write-out", "\n%{http_version}"]].concat();
        // Large enough for many TLS records.
        let printed = https.curl("/openapi.json", &options).unwrap();
        let (body, spoken) = printed.rsplit_once('\n').unwrap();
        assert_eq!(spoken, version);
        serde_json::from_str::<Value>(body).unwrap();
    }
    let plain = https.node.send(&Request::get("/livez"));
    assert_problem(&plain, 400, "malformed-request");
    assert!(plain.text().contains("https://"));

    // Disconnecting frees the stream slot long before the next heartbeat.
    let watch = "/v1/aggregates/account/ada/watch";
    https.curl(watch, &["--http1.1", "--max-time", "1"]);
    wait::until(
        "the stream is closed",
        std::time::Duration::from_secs(10),
        || https.curl(watch, &["--head", "--fail"]),
    );

    let directory = https.directory.path();
    let (_, foreign_key) = Authority::new("other").sign(&CertificateSpec::name("127.0.0.1"));
    fs::write(directory.join("node.key"), foreign_key).unwrap();
    wait::until("the key is refused", SOON, || {
        https.node.log().contains("is not the key of").then_some(())
    });
    assert!(https.curl("/livez", &[]).is_some());
    let spec = CertificateSpec::name("127.0.0.1");
    Authority::new("second").issue(directory, &spec);
    let expiry = format!(
        "certificate_expiry_timestamp_seconds {}",
        spec.until.as_secs()
    );
    wait::until("the new certificate is shown", SOON, || {
        https
            .curl("/metrics", &[])
            .filter(|metrics| metrics.contains(&expiry))
    });
    for mut socket in stalled {
        assert_eq!(std::io::Read::read(&mut socket, &mut [0]).unwrap(), 0);
    }
}

#[test]
fn a_generated_client_works_over_https() {
    const TEST: &str = "a generated client over HTTPS";
    let (Some(bin), Some(https)) = (tools::python(TEST), Https::start(TEST, |setup| setup)) else {
        return;
    };
    https.open_account();
    https
        .curl("/openapi.json", &["--output", "openapi.json"])
        .unwrap();
    tools::copy_programs(https.directory.path());
    let program = |name: &str| {
        let mut command = Command::new(bin.join(name));
        command.current_dir(https.directory.path());
        command.env("PATH", &bin).env("no_proxy", "127.0.0.1");
        command
    };
    tools::run(
        program("openapi-python-client")
            .args(["generate", "--path", "openapi.json", "--meta", "none"])
            .args(["--output-path", "phalanx_client", "--fail-on-warning"]),
    );
    tools::run(program("python").args([
        "secure_client.py",
        &https.url,
        "ca.crt",
        &token("till-1"),
    ]));
}

#[test]
fn every_command_takes_a_token_and_a_ca() {
    let Some(https) = Https::start("the command line over HTTPS", |setup| setup) else {
        return;
    };
    https.open_account();
    let (directory, url) = (https.directory.path(), https.url.as_str());
    // As Windows PowerShell's `>` writes it.
    let saved = format!("\u{feff}{}\r\n", token("root"));
    let saved: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(directory.join("root.token"), saved).unwrap();
    let credentials = ["--ca", "ca.crt", "--token-file", "root.token"];
    let bench = [
        "--clients",
        "2",
        "--aggregates",
        "4",
        "--duration",
        "300ms",
        "--warmup",
        "0s",
    ];
    for arguments in [
        vec!["cluster", "status", "--url", url],
        vec!["projections", "list", "--url", url],
        vec!["projections", "pause", "orders", "--url", url],
        vec!["entity", "history", "account/ada", "--url", url],
        [&["bench", url, "--route", "leader"][..], &bench].concat(),
    ] {
        let (code, _, said) = outcome(phalanx(directory).args(&arguments).args(credentials));
        assert_eq!(code, 0, "{arguments:?}: {said}");
    }
    let status = |more: &[&str], token: &str| {
        let mut command = phalanx(directory);
        command.args(["cluster", "status", "--url", url]).args(more);
        let (code, _, said) = outcome(command.env("PHALANX_TOKEN", token));
        assert!(token.is_empty() || !said.contains(token));
        (code, said)
    };
    let ca = ["--ca", "ca.crt"];
    assert_eq!(status(&ca, &token("ops")).0, 0);
    assert_eq!(status(&ca, &format!("\u{feff}{}", token("ops"))).0, 0);
    for ((code, said), expected, words) in [
        (status(&ca, ""), 1, "--token-file"),
        (status(&ca, &token("ada")), 1, "`operate`"),
        (
            status(&ca, "two words"),
            2,
            "PHALANX_TOKEN must hold one token",
        ),
        (status(&[], &token("ops")), 1, "--ca"),
        (
            status(&["--ca", "root.token"], ""),
            2,
            "no usable certificate",
        ),
        (
            status(&["--token-file", "none"], ""),
            2,
            "failed to read the token file none",
        ),
    ] {
        assert!(
            code == expected && said.contains(words),
            "{words}: {code} {said}"
        );
    }
}

#[test]
#[ignore = "a measurement, for an optimised build on a quiet machine"]
fn measure_the_cost_of_tokens_and_tls() {
    let Some(https) = Https::start("the cost of TLS", |setup| setup) else {
        return;
    };
    let (open, secured) = (Fixture::new(), Secured::new());
    let seconds = format!("{}s", number_from_env("PHALANX_SECONDS", 3));
    let rate = |url: &str, token: &str| {
        let mut bench = phalanx(https.directory.path());
        bench.args([
            "bench",
            url,
            "--ca",
            "ca.crt",
            "--json",
            "--quiet",
            "--aggregates",
            "1000",
        ]);
        bench.args(["--duration", &seconds, "--warmup", "1s"]);
        let (code, report, said) = outcome(bench.env("PHALANX_TOKEN", token));
        assert_eq!(code, 0, "{said}");
        let report: Value = serde_json::from_str(&report).unwrap();
        report["commands"]["per_second"].as_f64().unwrap()
    };
    let (mut with_token, mut with_tls) = (Vec::new(), Vec::new());
    for _ in 0..number_from_env("PHALANX_ROUNDS", 5) {
        let token = token("root");
        let tokens = rate(&format!("http://{}", secured.node.address), &token);
        let plain = rate(&format!("http://{}", open.node.address), "");
        let tls = rate(&https.url, &token);
        measured(
            "commands/s: open, token, token and TLS",
            format!("{plain:.0}, {tokens:.0}, {tls:.0}"),
        );
        with_token.push(tokens / plain);
        with_tls.push(tls / plain);
    }
    for (what, mut ratios) in [
        ("a token (aim 0.95)", with_token),
        ("a token and TLS (aim 0.80)", with_tls),
    ] {
        ratios.sort_by(f64::total_cmp);
        let median = ratios[ratios.len() / 2];
        measured(
            &format!("median share of the open rate with {what}"),
            format!("{median:.2}"),
        );
    }
}
