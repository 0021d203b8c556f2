//! Calls from a module to a provider, which is configured as in `docs/modules/calls.md`.

use std::fs;
use std::time::Duration;

use harness::backup::{Ran, file_url, point, restore, resume_effects};
use harness::http::Request;
use harness::node::{Node, NodeSetup};
use harness::receiver::Receiver;
use harness::{temp_dir, wait};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::{Modules as _, command, patched, put, reasons, text, two_shards};
use crate::auth::providers::site::Site;

const PAGE: &str = include_str!("../../../docs/modules/calls.md");
const TOKEN: &str = "sk_test_0123456789";
const CHARGED: &str = "200 OK\r\n\r\n{\"id\": \"ch_1\"}";

fn block(language: &str) -> &'static str {
    PAGE.split("```")
        .find_map(|it| it.strip_prefix(language))
        .unwrap()
}

/// `cart.js`, patched by `statements`, which can use `charge` and `cart`.
fn module(statements: &str) -> String {
    patched(
        &super::fixture("cart"),
        &format!("const {{charge}} = m.calls, {{cart}} = m.aggregates; {statements}"),
    )
}

struct Shop {
    node: Node,
    setup: NodeSetup,
    provider: Receiver,
    _home: tempfile::TempDir,
}

impl Shop {
    fn start(statements: &str, settings: &str) -> Self {
        Self::serving(&module(statements), settings)
    }

    fn serving(source: &str, settings: &str) -> Self {
        let (home, provider) = (temp_dir(), Receiver::start());
        let file = home.path().join("payments.headers");
        fs::write(&file, format!("Authorization: Bearer {TOKEN}\n")).unwrap();
        let section = block("toml")
            .replace(
                "https://payments.example.com",
                &format!("http://{}", provider.address),
            )
            .replace("payments.headers", file.to_str().unwrap());
        assert!(!section.contains("example"));
        let setup = two_shards(NodeSetup::new(home.path())).with_config(&(section + settings));
        let node = setup.start();
        assert_eq!(node.deploy("shop", source)["warnings"], json!([]));
        Self {
            node,
            setup,
            provider,
            _home: home,
        }
    }

    /// Checks out a cart. The provider returns `answers` in order, repeating the last.
    fn check_out(&self, id: &str, answers: &[&'static str]) {
        let mut answers = answers.to_vec();
        self.provider.answer(move |_| {
            if answers.len() > 1 {
                answers.remove(0)
            } else {
                answers[0]
            }
        });
        self.node
            .run(&format!("cart/{id}"), "CheckOut", json!({"cents": 500}));
    }

    #[track_caller]
    fn wait_reply(&self, id: &str, data: Value) {
        self.node
            .wait_for(&format!("/v1/aggregates/cart/{id}/events"), "/1/data", data);
    }

    #[track_caller]
    fn wait_parked(&self, id: &str, words: &str) {
        let mut last = Value::Null;
        let found = wait::poll(super::SOON, || {
            last = self.node.get(&format!("/v1/aggregates/cart/{id}/effects"));
            last["effects"][0]["reason"]
                .as_str()?
                .contains(words)
                .then_some(())
        });
        assert!(found.is_some(), "no {words:?} in {last}");
    }

    fn keys(&self) -> Vec<Value> {
        let received = self.provider.received().into_iter();
        received
            .map(|it| it.message["headers"]["idempotency-key"].clone())
            .collect()
    }
}

#[test]
fn the_manuals_cart_is_paid_or_declined() {
    let Some(source) = super::documented_module("modules/calls.md", "") else {
        return;
    };
    let shop = Shop::serving(&source, "");
    shop.check_out("a", &["409 Conflict", CHARGED]);
    shop.wait_reply("a", json!({"receipt": "ch_1"}));
    shop.check_out("b", &["402 Payment Required"]);
    shop.wait_reply("b", json!({"reason": "card-declined"}));
    let body = &shop.provider.received()[0].message["body"];
    assert_eq!(body, "amount=500&metadata%5Bshop%5D=A%20%26%20B");
}

#[test]
fn a_rejected_call_without_a_reply_is_resent_under_a_new_key() {
    let unanswered = "cart.events.CheckedOut.effects = (_, body) => \
                      [{call: 'charge', body, done: {command: 'Confirm', field: 'receipt'}}];";
    let shop = Shop::start(unanswered, "");
    shop.check_out("a", &["402 Payment Required", CHARGED]);
    let (list, code) = ("/v1/effects?state=rejected", json!("card-declined"));
    shop.node.wait_for(list, "/effects/0/rejection", code);
    let resend = Request::new("POST", "/v1/effects/cart:a:1:0/resend");
    assert_eq!(shop.node.ok(&resend)["state"], "done");
    shop.wait_reply("a", json!({"receipt": "ch_1"}));
    let keys = shop.keys();
    assert!(keys.len() == 2 && keys[0] != keys[1], "{keys:?}");
}

#[test]
fn a_call_is_repeated_under_one_key_until_its_response_gives_an_outcome() {
    let shop = Shop::start("", "");
    shop.check_out("a", &["", "409 Conflict", CHARGED]);
    shop.wait_reply("a", json!({"receipt": "ch_1"}));
    shop.check_out("b", &["402 Payment Required"]);
    shop.wait_reply("b", json!({"reason": "card-declined"}));
    let keys = shop.keys();
    assert!(
        keys[0] == keys[1] && keys[1] == keys[2] && keys[2] != keys[3],
        "{keys:?}"
    );
    let first = shop.provider.received().remove(0);
    assert_eq!(first.line, "POST /v1/charges HTTP/1.1");
    assert_eq!(
        first.message["body"],
        "amount=500&metadata%5Bshop%5D=A%20%26%20B"
    );
    assert_eq!(
        first.message["headers"]["authorization"],
        format!("Bearer {TOKEN}")
    );
    assert_eq!(shop.node.get("/v1/calls")["calls"][0]["has_handler"], true);
    assert_eq!(
        shop.node.get("/v1/modules/shop")["calls"],
        json!(["charge"])
    );
    let rival = module("delete m.aggregates;");
    assert_eq!(
        reasons(&shop.node.answer(&put("rival", rival))),
        ["name-taken"]
    );

    shop.node
        .deploy("shop", &module("charge.schema = {required: ['euros']};"));
    let refused = shop
        .node
        .answer(&command("cart/c", "CheckOut", json!({"cents": 1})));
    assert!(
        refused.status == 500 && refused.text().contains("the call `charge`"),
        "{}",
        refused.text()
    );
}

#[test]
fn a_call_waits_for_retry_after_in_seconds_or_as_a_date() {
    let shop = Shop::start("", "");
    let dated = "503 Down\r\nDate: Sat, 02 Jan 2021 09:30:00 GMT\r\nRetry-After: Sat, 02 Jan 2021 09:30:01 GMT";
    shop.check_out("a", &["429 Busy\r\nRetry-After: 1", dated, CHARGED]);
    shop.wait_reply("a", json!({"receipt": "ch_1"}));
    let received = shop.provider.received();
    for attempt in [1, 2] {
        let pause = received[attempt].at - received[attempt - 1].at;
        assert!(pause >= Duration::from_secs(1), "{attempt}: {pause:?}");
    }
}

#[test]
fn retry_after_visibly_holds_all_calls_of_its_endpoint_and_no_others() {
    let spare = Receiver::start();
    spare.answer(|_| CHARGED);
    let second_call = "m.calls.tip = {...charge}; const {effects} = cart.events.CheckedOut;
        cart.events.CheckedOut.effects = (state, data) => [{...effects(state, data)[0], call: data.cents === 1 ? 'tip' : 'charge'}];";
    let section = format!("[endpoints.spare]\nurl = 'http://{}'\n", spare.address);
    let shop = Shop::start(second_call, &section);
    shop.check_out("a", &["429 Busy\r\nRetry-After: 86400"]);
    shop.node
        .wait_for("/v1/calls", "/calls/0/breaker", json!("open"));
    shop.node.run("cart/b", "CheckOut", json!({"cents": 1}));
    shop.node
        .wait_for("/v1/calls", "/calls/1/breaker", json!("open"));
    assert_eq!(shop.provider.received().len(), 1);

    let end = wait::until("the end of the wait is shown", super::SOON, || {
        let status = shop.node.get("/v1/calls");
        let mut words = status["calls"][1]["last_error"].as_str()?.split([' ', ',']);
        words.find_map(|it| it.parse::<Timestamp>().ok())
    });
    let left_s = end.as_second() - Timestamp::now().as_second();
    assert!((3000..=3610).contains(&left_s), "{end}");

    let moved = format!("{second_call} m.calls.tip.endpoint = 'spare';");
    shop.node.deploy("shop", &module(&moved));
    shop.wait_reply("b", json!({"receipt": "ch_1"}));
    assert_eq!(shop.provider.received().len(), 1);
}

#[test]
fn a_module_sees_no_secret_and_no_reply_that_is_not_about_its_call() {
    let shop = Shop::start(
        "charge.response = ({text, headers}) => ({output: [text, headers.echo, 'set-cookie' in headers]});",
        "",
    );
    let echo = |status| {
        &*format!("{status}\r\nEcho: Bearer {TOKEN}\r\nSet-Cookie: a=b\r\n\r\nkey {TOKEN}").leak()
    };
    shop.check_out(
        "a",
        &[
            "307 Moved\r\nLocation: /other",
            "401 Unauthorized",
            echo("503 Down"),
            echo("200 OK"),
        ],
    );
    shop.wait_reply("a", json!({"receipt": ["key ***", "***", false]}));
    let received = shop.provider.received();
    assert!(received.len() == 4 && received.iter().all(|it| it.line.contains("/v1/charges")));
    assert!(!shop.node.log().contains(TOKEN));

    shop.check_out(
        "b",
        &[format!("200 OK\r\n\r\n{}", "x".repeat((1 << 20) + 1)).leak()],
    );
    shop.wait_parked("b", "more than 1048576 bytes");
    shop.node.deploy(
        "shop",
        &module("charge.request = () => ({path: '/../other'});"),
    );
    shop.wait_parked("b", "must stay below");
    assert_eq!(shop.provider.received().len(), 5);
}

#[test]
fn a_response_that_throws_parks_the_call_until_a_deployment_mends_it() {
    let strict = "cart.commands.Confirm.schema = {properties: {receipt: {type: 'object'}}, required: ['receipt']};";
    let mut shop = Shop::start(
        &format!("{strict} charge.response = ({{json}}) => json.no.id;"),
        "",
    );
    shop.check_out("a", &[CHARGED]);
    shop.wait_parked("a", "`response` of the call charge");
    for change in [
        "delete m.calls;",
        "delete cart.commands.Confirm;",
        "charge.schema = {required: ['euros']};",
    ] {
        assert_eq!(
            reasons(&shop.node.answer(&put("shop", module(change)))),
            ["pending-command"],
            "{change}"
        );
    }
    let changed = shop
        .node
        .deploy("shop?dry_run=true", &module("charge.request = () => ({});"));
    assert!(
        text(&changed["warnings"][0]).contains("cart:a:1:0 would send a different request"),
        "{changed}"
    );

    shop.node.stop();
    let mut verify = std::process::Command::new(harness::build::binary());
    verify
        .args(["verify", "--data-dir"])
        .arg(&shop.setup.data_dir);
    Ran::of(verify).ok();
    shop.node = shop.setup.start();
    // `strict` requires the receipt to be an object, so the reply is parked until the next deployment.
    shop.node.deploy("shop", &module(strict));
    shop.wait_parked("a", "cannot take the reply");
    shop.node.deploy("shop", &module(""));
    shop.wait_reply("a", json!({"receipt": "ch_1"}));
    let keys = shop.keys();
    assert!(keys.len() == 2 && keys[0] == keys[1], "{keys:?}");
}

#[test]
fn a_deployment_does_not_repeat_a_call_whose_key_may_be_forgotten() {
    let shop = Shop::start(
        "charge.response = () => ({});",
        "[calls.charge]\ngive_up_after_s = 2\n",
    );
    shop.check_out("a", &[CHARGED]);
    shop.wait_parked("a", "no outcome");
    wait::let_pass(Duration::from_secs(2));
    let before = shop.keys();
    shop.node.deploy("shop", &module(""));
    shop.wait_parked("a", "give_up_after_s");
    assert_eq!(shop.keys(), before);
    shop.node
        .ok(&Request::new("POST", "/v1/effects/cart:a:1:0/reject"));
    shop.wait_reply("a", json!({"reason": "given-up"}));
}

#[test]
fn check_config_names_what_is_wrong_with_an_endpoint() {
    for (keys, words) in [
        ("proxy = 'localhost:1'", "`endpoints.pay.url` must be set"),
        ("url = 'http://a:b@localhost'", "without a user or password"),
        (
            "url = 'http://localhost'\nheader_file = 'a'",
            "endpoints.pay.headers_file",
        ),
        (
            "url = 'http://localhost'\nheaders_file = 'absent.headers'",
            "absent.headers",
        ),
    ] {
        let home = temp_dir();
        let file = home.path().join("node.toml");
        fs::write(&file, format!("[endpoints.pay]\n{keys}\n")).unwrap();
        let mut check = std::process::Command::new(harness::build::binary());
        check.arg("check-config").arg(file);
        Ran::of(check).fails(2, words);
    }
}

#[test]
fn a_pending_call_keeps_its_key_across_a_restore() {
    let (store, home) = (temp_dir(), temp_dir());
    let url = file_url(&store.path().join("store"));
    let mut shop = Shop::start("", &format!("[backup]\nurl = '{url}'\n"));
    shop.check_out("a", &["503 Down"]);
    let key = wait::until("a first attempt", super::SOON, || shop.keys().pop());
    point(&mut shop.node.client(), "pending");
    shop.node.kill();

    shop.provider = Receiver::start();
    shop.provider.answer(|_| CHARGED);
    let section = format!(
        "[endpoints.payments]\nurl = 'http://{}'\n",
        shop.provider.address
    );
    let setup = NodeSetup::new(home.path())
        .set("CLUSTER__SHARDS", 3)
        .with_config(&section);
    restore(&setup, &url, &["--point", "pending", "--shards", "3"]).ok();
    shop.node = setup.start();
    resume_effects(&mut shop.node.client());
    shop.wait_reply("a", json!({"receipt": "ch_1"}));
    assert_eq!(shop.keys()[0], key);
}

#[test]
fn restored_and_new_calls_are_in_the_shard_of_their_sources_boundary() {
    let (store, home) = (temp_dir(), temp_dir());
    let url = file_url(&store.path().join("store"));
    let mut shop = Shop::start("", &format!("[backup]\nurl = '{url}'\n"));
    shop.check_out("a", &["503 Down"]);
    point(&mut shop.node.client(), "pending");
    shop.node.kill();

    let section = format!(
        "[endpoints.payments]\nurl = 'http://{}'\n",
        shop.provider.address
    );
    let setup = two_shards(NodeSetup::new(home.path()))
        .set("CLUSTER__BOUNDARIES__SHOP", "cart")
        .with_config(&section);
    restore(&setup, &url, &["--shards", "2"]).ok();
    shop.node = setup.start();
    shop.check_out("b", &[CHARGED]);
    for id in ["a", "b"] {
        let effects = shop
            .node
            .get(&format!("/v1/aggregates/cart/{id}/effects"))
            .to_string();
        assert!(effects.contains("charge.0000000000000000-"), "{effects}");
    }
    resume_effects(&mut shop.node.client());
    for id in ["a", "b"] {
        shop.wait_reply(id, json!({"receipt": "ch_1"}));
    }
}

#[test]
fn an_endpoint_with_a_private_certificate_needs_its_ca_file() {
    let (home, provider) = (temp_dir(), Site::start("https"));
    provider.serve(&provider.url("charge"), &json!({"id": "ch_1"}));
    let url = format!("url = '{}'", provider.origin);
    let sections = format!(
        "[endpoints.payments]\n{url}\n[endpoints.trusted]\n{url}\nca_file = {:?}\n",
        provider.ca
    );
    let node = two_shards(NodeSetup::new(home.path()))
        .with_config(&sections)
        .start();
    let get = "charge.request = () => ({method: 'GET', path: '/charge'});";
    node.deploy("shop", &module(get));
    node.run("cart/a", "CheckOut", json!({"cents": 500}));
    wait::until("the certificate is refused", super::SOON, || {
        node.get("/v1/calls")
            .to_string()
            .contains("ca_file")
            .then_some(())
    });
    node.deploy(
        "shop",
        &module(&format!("{get} charge.endpoint = 'trusted';")),
    );
    node.wait_for(
        "/v1/aggregates/cart/a/events",
        "/1/data/receipt",
        json!("ch_1"),
    );
}
