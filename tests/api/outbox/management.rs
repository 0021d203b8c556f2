//! Defining and operating subscriptions over HTTP and from the command line, and the sinks' settings.

use std::fs;
use std::process::{Command, Output};

use harness::http::Request;
use harness::receiver::Receiver;
use harness::{build, client, node, ports, temp_dir};
use serde_json::json;

use super::support::{Publisher, amounts, is_caught_up, put, webhook};

fn phalanx(arguments: &[&str]) -> (Option<i32>, String) {
    let Output {
        status,
        stdout,
        stderr,
    } = Command::new(node::binary())
        .args(arguments)
        .output()
        .unwrap();
    (
        status.code(),
        String::from_utf8([stdout, stderr].concat()).unwrap(),
    )
}

#[test]
fn a_subscription_is_created_paused_moved_and_deleted() {
    let receiver = Receiver::start();
    let mut site = Publisher::start(|directory| webhook(directory, "hook", receiver.address));
    site.deposit("a", [1]);
    let middle = client::store(&mut site.http, &client::deposit("a", 2));
    let body = json!({"publication": "payments", "sink": "hook", "start": "start"});
    let created = site.http.send(&put("s", &body));
    assert_eq!(created.status, 201, "{}", created.text());
    assert_eq!(created.header("location"), Some("/v1/subscriptions/s"));
    assert_eq!(site.http.send(&put("s", &body)).status, 200);
    receiver.wait_accepted(2);

    assert_eq!(site.act("pause", json!({}))["state"], "paused");
    site.deposit("a", [3]);
    site.node.stop();
    site.crash();
    site.wait_status(|status| status["state"] == "paused" && status["lag"]["events"] == 1);
    assert_eq!(receiver.received().len(), 2);
    site.act("resume", json!({}));
    receiver.wait_accepted(3);
    site.act("seek", json!({"to": middle}));
    assert_eq!(receiver.wait_accepted(4)[3]["data"]["amount_cents"], 3);
    site.act("seek", json!({"to": "start"}));
    assert_eq!(amounts(&receiver.wait_accepted(7))["a"], [1, 2, 3]);

    let delete = Request::new("DELETE", "/v1/subscriptions/s");
    assert_eq!(site.http.send(&delete).status, 200);
    assert_eq!(site.http.send(&delete).code(), "unknown-subscription");
    site.deposit("a", [4]);
    let again = json!({"publication": "payments", "sink": "hook"});
    assert_eq!(site.http.send(&put("s", &again)).status, 201);
    site.deposit("a", [5]);
    site.wait_status(is_caught_up);
    assert_eq!(amounts(&receiver.accepted())["a"], [1, 2, 3, 5]);
}

#[test]
fn wrong_requests_name_their_cause() {
    let mut site = Publisher::subscribed(ports::free_address());
    let post = |path: &str, body: &str| Request::post(&format!("/v1/subscriptions/{path}"), body);
    let define = |body| put("t", &body);
    for (request, status, words) in [
        (
            define(json!({"publication": "nope"})),
            400,
            "payments, shipping",
        ),
        (
            define(json!({"publication": "payments", "sink": "x"})),
            400,
            "define: hook",
        ),
        (
            define(json!({"publication": "payments", "url": "x"})),
            400,
            "unknown field",
        ),
        (
            define(json!({"publication": "payments", "start": "soon"})),
            400,
            "/start",
        ),
        (
            put("a%20b", &json!({"publication": "payments"})),
            400,
            "invalid-id",
        ),
        (
            put("s", &json!({"publication": "shipping"})),
            409,
            "delete it first",
        ),
        (
            post("s/seek", r#"{"to": "0:999"}"#),
            409,
            "position-unknown",
        ),
        (post("s/seek", r#"{"to": "99:0"}"#), 409, "position-unknown"),
        (post("s/pull", ""), 409, "delivers to a sink"),
        (post("s/pull?wait=soon", ""), 400, "`wait`"),
        (post("s/pull?lease=0", ""), 400, "`lease`"),
        (
            post("s/ack", r#"{"ack_token": "x"}"#),
            409,
            "stale-ack-token",
        ),
        (
            post("s/dead-letters/0-1-0/skip", ""),
            404,
            "no such parked message",
        ),
        (post("t/pull", ""), 404, "unknown-subscription"),
        (post("t/pause", ""), 404, "unknown-subscription"),
        (
            Request::get("/v1/subscriptions/t/dead-letters"),
            404,
            "unknown-subscription",
        ),
        (Request::get("/v1/subscriptions/s/pull"), 405, "POST"),
    ] {
        let response = site.http.send(&request);
        let text = response.text();
        assert!(
            response.status == status && text.contains(words),
            "{request:?}: {text}"
        );
    }
}

#[test]
fn the_command_line_operates_subscriptions() {
    let receiver = Receiver::start();
    receiver.answer(|_| "422 Unprocessable Content");
    let mut site = Publisher::start(|directory| webhook(directory, "hook", receiver.address));
    let url = format!("http://{}", site.node.address);
    let run = |words: &str, expected: &str| {
        let mut arguments = vec!["subscriptions"];
        arguments.extend(words.split(' ').chain(["--url", url.as_str()]));
        let (code, text) = phalanx(&arguments);
        assert!(text.contains(expected), "{words}: {text}");
        code
    };
    run("list", "no subscriptions");
    assert_eq!(
        run("create s --publication payments --sink hook", "running"),
        Some(0)
    );
    site.deposit("a", [1]);
    site.wait_status(|status| status["parked"] == 1);
    run("parked s", "account/a");
    let letter = site.letters().remove(0);
    run(
        &format!("skip s {}", letter["id"].as_str().unwrap()),
        "account/a",
    );
    site.wait_status(|status| status["parked"] == 0);
    run("pause s", "paused by an operator");
    run("seek s now", "paused");
    run("resume s --json", "\"state\":\"running\"");
    run("delete s", "deleted s");
    assert_eq!(run("show s", "unknown-subscription"), Some(1));
}

#[test]
fn mistakes_in_sinks_are_named_without_their_secrets() {
    const TEST: &str = "the settings of sinks";
    if build::lacks_sink(TEST, "kafka") || build::lacks_sink(TEST, "nats") {
        return;
    }
    let directory = temp_dir();
    let (file, secret) = (
        directory.path().join("node.toml"),
        directory.path().join("secret"),
    );
    fs::write(&secret, "hunter2").unwrap();
    let check = |text: &str| {
        fs::write(&file, text).unwrap();
        phalanx(&["check-config", file.to_str().unwrap()])
    };
    let (code, shown) = check(&webhook(directory.path(), "x", ports::free_address()));
    assert_eq!(code, Some(0), "{shown}");
    assert_eq!(check(&shown).0, Some(0), "its output is a configuration");
    let hook = "kind = \"webhook\"\nurl = \"http://127.0.0.1:1/\"";
    let signed = webhook(directory.path(), "x", ports::free_address()).replace("[sinks.x]", "");
    let with_headers = |name: &str, text: &str| {
        let file = directory.path().join(name);
        fs::write(&file, text).unwrap();
        format!("{signed}headers_file = {file:?}")
    };
    let bus = "kind = \"nats\"\nservers = [\"127.0.0.1:1\"]\nsubject = \"a\"";
    let creds = format!("{bus}\ncredentials_file = {secret:?}");
    for (keys, words) in [
        ("", "`sinks.x.kind` must be set"),
        ("kind = \"sqs\"", "webhook or kafka or nats"),
        (hook, "`sinks.x.secret_files` must be set"),
        (
            &format!("{hook}\nsecret_file = \"a\""),
            "sinks.x.secret_files",
        ),
        (&format!("{hook}\nsecret_files = [{secret:?}]"), "whsec_"),
        (
            &format!("{hook}\nsecret_files = [\"/absent\"]"),
            "failed to read /absent",
        ),
        (
            &format!("{hook}\ntopic = \"t\""),
            "does not apply to a webhook sink",
        ),
        (
            "kind = \"webhook\"\nurl = \"http://a:hunter2@127.0.0.1/\"",
            "without a user",
        ),
        (
            "kind = \"kafka\"\nbrokers = [\"127.0.0.1\"]\ntopic = \"t\"",
            "host:port",
        ),
        (
            "kind = \"nats\"\nservers = [\"127.0.0.1:1\"]\nsubject = \"a.*\"",
            "wildcards",
        ),
        (
            &with_headers("bare", "A: b\nhunter2"),
            "`Name: value` in line 2",
        ),
        (
            &with_headers("unset", "Authorization: "),
            "`Name: value` in line 1",
        ),
        (
            &with_headers("type", "Content-Type: a/b"),
            "set `content_type`",
        ),
        (
            &with_headers("id", "Webhook-Id: hunter2"),
            "no `webhook-id`",
        ),
        (&format!("{signed}content_type = \"json\""), "a media type"),
        (
            &format!("{signed}proxy = \"http://a:hunter2@127.0.0.1:1\""),
            "`Proxy-Authorization`",
        ),
        (
            &format!("{signed}proxy = \"socks5://127.0.0.1:1\""),
            "http://host:port",
        ),
        (&creds, "JWT and NKey seed"),
        (
            &format!("{creds}\ntoken_file = {secret:?}"),
            "combined with",
        ),
    ] {
        let (code, text) = check(&format!("[sinks.x]\n{keys}\n"));
        assert!(code == Some(2) && text.contains(words), "{keys}: {text}");
        assert!(!text.contains("hunter2"), "{text}");
    }
}
