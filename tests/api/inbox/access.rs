//! Who may send to an inbox: tokens, signatures, and the settings of secrets.

use std::fs;
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::backup::Ran;
use harness::http::Request;
use harness::node::{NodeSetup, binary as program};
use harness::{client, repository, temp_dir, tools, wait};
use jiff::Timestamp;
use ring::{digest, hmac};
use serde_json::Value;

use super::{INBOX, SECRET, SOON, amounts, binary, outcomes, payment, section, structured};
use crate::cases::assert_problem;

const OTHER_SECRET: &str = "whsec_YW5vdGhlciBzZWNyZXQgb2YgdGhlc2UgdGVzdHM=";

/// Signs `body` with each secret, as of `age_s` seconds ago.
fn sign(request: Request, body: &Value, secrets: &[&str], age_s: i64) -> Request {
    sign_as("webhook", request, body, secrets, age_s)
}

fn sign_as(prefix: &str, request: Request, body: &Value, secrets: &[&str], age_s: i64) -> Request {
    let timestamp = Timestamp::now().as_second() - age_s;
    let signature = |secret: &&str| {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &STANDARD.decode(&secret[6..]).unwrap());
        let tag = hmac::sign(&key, format!("msg_1.{timestamp}.{body}").as_bytes());
        format!("v1,{}", STANDARD.encode(tag))
    };
    let signatures: Vec<String> = secrets.iter().map(signature).collect();
    request
        .header(&format!("{prefix}-id"), "msg_1")
        .header(&format!("{prefix}-timestamp"), &timestamp.to_string())
        .header(&format!("{prefix}-signature"), &signatures.join(" "))
}

fn signed(event: &Value, secret: &str) -> Request {
    sign(structured(event), event, &[secret], 0)
}

fn by(token: &str, request: Request) -> Request {
    request.bearer(token)
}

/// Each token is its principal's name.
fn policy() -> String {
    let callers = [
        ("root", "*"),
        ("bank", "inbox:payments"),
        ("shop", "inbox:orders"),
    ];
    let blocks = callers.map(|(name, permission)| {
        let hash = digest::digest(&digest::SHA256, name.as_bytes());
        let hash: String = hash.as_ref().iter().map(|b| format!("{b:02x}")).collect();
        format!(
            "[roles.{name}]\nallow = [\"{permission}\"]\n\
             [[tokens]]\nname = \"{name}\"\nsha256 = \"{hash}\"\nroles = [\"{name}\"]\n"
        )
    });
    blocks.concat()
}

#[test]
fn a_token_with_the_permission_or_a_signature_admits_an_event() {
    let directory = temp_dir();
    let file = directory.path().join("policy.toml");
    fs::write(&file, policy()).unwrap();
    let setup = NodeSetup::new(directory.path()).set("AUTH__POLICY_FILE", file.display());
    let mut node = setup.start();
    client::store(&mut node.client(), &by("root", client::open("a")));
    let [first, second, third] = [1, 2, 3].map(|n| payment(&n.to_string(), "a", n));
    assert_problem(&node.send(&structured(&first)), 401, "unauthenticated");
    // An inbox without secrets ignores signatures.
    assert_problem(&node.send(&signed(&first, SECRET)), 401, "unauthenticated");
    let refused = node.send(&by("shop", structured(&first)));
    assert_problem(&refused, 403, "forbidden");
    assert_eq!(refused.json()["permission"], "inbox:payments");
    assert_problem(
        &node.send(&by("bank", client::deposit("a", 1))),
        403,
        "forbidden",
    );
    assert_eq!(
        outcomes(&node.send(&by("bank", signed(&first, SECRET)))),
        ["accepted"]
    );
    wait::until("the unknown inbox is warned of", SOON, || {
        node.log().contains("no inbox `orders`").then_some(())
    });

    node.stop();
    let node = setup.with_config(&section(0, directory.path())).start();
    for request in [
        structured(&second),
        signed(&second, OTHER_SECRET),
        by("shop", signed(&second, OTHER_SECRET)),
        sign(client::deposit("a", 2), &Value::Null, &[SECRET], 0),
    ] {
        assert_problem(&node.send(&request), 401, "unauthenticated");
    }
    assert_eq!(outcomes(&node.send(&signed(&second, SECRET))), ["accepted"]);
    let through_a_proxy = by("the-token-of-a-proxy", signed(&second, SECRET));
    assert_eq!(outcomes(&node.send(&through_a_proxy)), ["accepted again"]);
    let with_token = by("bank", signed(&third, OTHER_SECRET));
    assert_eq!(outcomes(&node.send(&with_token)), ["accepted"]);
    // The sender has moved from a token to a signature.
    assert_eq!(
        outcomes(&node.send(&signed(&first, SECRET))),
        ["accepted again"]
    );

    let history = node.send(&by("root", Request::get("/v1/aggregates/account/a/events")));
    let history = history.json();
    let senders = history
        .as_array()
        .unwrap()
        .iter()
        .map(|it| it["authid"].as_str().unwrap());
    assert_eq!(
        Vec::from_iter(senders),
        ["root", "bank", "inbox:payments", "bank"]
    );
}

#[test]
fn a_signature_under_the_headers_of_svix_needs_no_token() {
    let directory = temp_dir();
    let file = directory.path().join("policy.toml");
    fs::write(&file, policy()).unwrap();
    let node = NodeSetup::new(directory.path())
        .set("AUTH__POLICY_FILE", file.display())
        .with_config(&section(0, directory.path()))
        .start();
    client::store(&mut node.client(), &by("root", client::open("a")));
    let paid = payment("1", "a", 1);
    let sent = |secret: &str, age_s| sign_as("svix", structured(&paid), &paid, &[secret], age_s);
    assert_eq!(outcomes(&node.send(&sent(SECRET, 0))), ["accepted"]);
    for (request, words) in [
        (sent(OTHER_SECRET, 0), "`svix-signature`"),
        (sent(SECRET, 400), "`svix-timestamp`"),
        (sent(SECRET, 0).without("svix-id"), "`svix-id`"),
        (
            sent(SECRET, 0).header("webhook-id", "unsigned"),
            "`webhook-signature`",
        ),
    ] {
        let reply = node.send(&request);
        assert_problem(&reply, 401, "unauthenticated");
        assert!(reply.text().contains(words), "{}", reply.text());
    }
}

#[test]
fn a_signature_is_checked_first_and_holds_for_one_event() {
    let directory = temp_dir();
    let setup = NodeSetup::new(directory.path())
        .with_config(&section(0, directory.path()))
        .set("HTTP__PRINCIPAL_HEADER", "X-User")
        .set("HTTP__REQUIRE_PRINCIPAL", true)
        .set(
            "LOG__LEVEL",
            "info,phalanx::http=trace,phalanx::inbox=trace,phalanx::util=trace",
        );
    let node = setup.start();
    let mut http = node.client();
    client::store(&mut http, &client::open("a").header("X-User", "ada"));
    let paid = payment("1", "a", 1);
    let sent = |secrets: &[&str], age_s| sign(structured(&paid), &paid, secrets, age_s);
    for (request, words) in [
        (
            structured(&paid).header("X-User", "ada"),
            "`webhook-signature`",
        ),
        (sent(&[SECRET], 0).without("webhook-id"), "`webhook-id`"),
        (sent(&[SECRET], 400), "within 300 s"),
        (sent(&[SECRET], -400), "within 300 s"),
        (sent(&[SECRET; 9], 0), "more than 8"),
        (sent(&[OTHER_SECRET], 0), "no signature"),
        (
            sent(&[SECRET], 0).body(payment("1", "a", 9).to_string()),
            "no signature",
        ),
        (sent(&[SECRET], 0).body("not JSON"), "no signature"),
    ] {
        let reply = http.send(&request);
        assert_problem(&reply, 401, "unauthenticated");
        assert!(reply.text().contains(words), "{}", reply.text());
    }
    assert_eq!(
        outcomes(&http.send(&sent(&[OTHER_SECRET, SECRET], 200))),
        ["accepted"]
    );

    // Headers are unsigned, so changing them must not turn a duplicate into a new event.
    let second = payment("2", "a", 2);
    let request = sign(binary(&second), &second["data"], &[SECRET], 0);
    assert_eq!(outcomes(&http.send(&request)), ["accepted"]);
    assert_eq!(outcomes(&http.send(&request)), ["accepted again"]);
    for name in ["ce-id", "ce-source"] {
        let changed = request.clone().without(name).header(name, "3");
        assert_problem(&http.send(&changed), 401, "unauthenticated");
    }
    let as_data = sign(
        binary(&payment("4", "a", 4)).body(paid.to_string()),
        &paid,
        &[SECRET],
        0,
    );
    assert_eq!(outcomes(&http.send(&as_data)), ["accepted again"]);

    fs::write(directory.path().join("payments.key"), OTHER_SECRET).unwrap();
    wait::until("the new secret is taken", SOON, || {
        (http.send(&signed(&paid, OTHER_SECRET)).status == 200).then_some(())
    });
    assert_problem(&http.send(&signed(&paid, SECRET)), 401, "unauthenticated");
    let history = Request::get("/v1/aggregates/account/a/events").header("X-User", "ada");
    assert_eq!(http.send(&history).json().as_array().unwrap().len(), 3);
    let log = node.log();
    assert!(!log.contains(&SECRET[6..30]) && !log.contains(&OTHER_SECRET[6..30]));
}

#[test]
fn the_cloudevents_sdk_and_standardwebhooks_send_both_forms() {
    let Some(bin) = tools::python("the CloudEvents SDK as a sender") else {
        return;
    };
    let directory = temp_dir();
    let setup = NodeSetup::new(directory.path()).with_config(&section(0, directory.path()));
    let node = setup.start();
    client::store(&mut node.client(), &client::open("a"));
    let script = repository().join("tests/clients/send_events.py");
    let url = format!("http://{}{INBOX}", node.address);
    let mut python = Command::new(bin.join("python"));
    tools::run(python.arg(script).args([&url, SECRET]));
    assert_eq!(amounts(&mut node.client(), "a"), [1, 2]);
}

#[test]
fn mistakes_in_the_settings_are_named() {
    let directory = temp_dir();
    let good = section(0, directory.path());
    let (file, short) = (
        directory.path().join("check.toml"),
        directory.path().join("short.key"),
    );
    fs::write(short, "whsec_c2hvcnQ=").unwrap();
    let check = |text: &str| {
        fs::write(&file, text).unwrap();
        let mut command = Command::new(program());
        command.arg("check-config").arg(&file);
        Ran::of(command)
    };
    assert!(check(&good).ok().contains("inboxes.payments.secret_files"));
    let misspelt = good.replace("inboxes.payments", "inboxes.payment");
    for (text, words) in [
        (&*misspelt, "no such inbox"),
        (
            &good.replace("secret_files", "secret_file"),
            "`inboxes.payments.secret_files`",
        ),
        (
            &good.replace("payments.key", "absent.key"),
            "failed to read",
        ),
        (
            &good.replace("payments.key", "short.key"),
            "at least 16 bytes",
        ),
        ("[inboxes.payments]\n", "at least one file"),
        (
            "[inboxes.payments]\nretryable = [\"NotOpen\"]\n",
            "takes codes",
        ),
    ] {
        check(text).fails(2, words);
    }
    let mut node = NodeSetup::new(directory.path())
        .with_config(&misspelt)
        .spawn();
    assert!(!node.wait_end(SOON).unwrap().success());
    assert!(node.log().contains("no such inbox"), "{}", node.log());
}

#[test]
fn only_an_inbox_consents_to_the_webhook_handshake_which_grants_no_access() {
    let directory = temp_dir();
    let file = directory.path().join("policy.toml");
    fs::write(&file, policy()).unwrap();
    let setup = NodeSetup::new(directory.path()).set("AUTH__POLICY_FILE", file.display());
    let node = setup.start();
    let from_bank = |request: Request| request.header("WebHook-Request-Origin", "bank.example");
    let handshake = |path: &str| from_bank(Request::new("OPTIONS", path));
    let consent = node.send(&handshake(INBOX).header("WebHook-Request-Rate", "120"));
    assert_eq!(
        ["webhook-allowed-origin", "webhook-allowed-rate", "allow"].map(|it| consent.header(it)),
        ["bank.example", "*", "POST, OPTIONS"].map(Some)
    );
    assert_eq!(consent.status, 200);
    for other in [
        handshake("/v1/inbox/orders"),
        handshake("/v1/subscriptions/payments"),
        Request::new("OPTIONS", INBOX),
    ] {
        let reply = node.send(&other);
        assert_eq!(
            (reply.status, reply.header("webhook-allowed-origin")),
            (204, None)
        );
    }
    let delivery = from_bank(structured(&payment("1", "a", 5)));
    assert_problem(&node.send(&delivery), 401, "unauthenticated");
}
