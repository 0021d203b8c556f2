//! The inboxes of modules: plain JSON and CloudEvents, signatures, and repeats across deployments.

use std::fs;
use std::process::Command;

use harness::backup::Ran;
use harness::contracts::with_account;
use harness::http::Request;
use harness::inbox::{amounts, event, outcomes};
use harness::{temp_dir, tools, wait};
use jiff::Timestamp;
use ring::hmac;
use serde_json::{Value, json};

use super::access::{by, policy};
use super::runtimes::stored;
use super::{
    Modules as _, SOON, activate, assert_refused, command, documented, each, fund, post, put,
    reasons, serving, tally, two_shards,
};
use crate::cases::{Fixture, assert_problem};

const SECRET: &str = "whsec_dGhlIHNlY3JldCBvZiB0aGUgaW5ib3ggdGVzdHM=";
const HOOK: &str = "/v1/inbox/hook";

/// A tally with the inbox `hook`, whose `map` returns this expression.
fn mapping(commands: &str) -> String {
    tally(
        "tally",
        &format!(
            "const add = (id, amount) => ({{send: 'tally', id, command: 'Add', body: {{amount}}}});
        m.inboxes = {{hook: {{id: body => body.id, map: (body, headers) => ({commands})}}}};"
        ),
    )
}

fn from_stripe(event: &Value) -> Request {
    let now = Timestamp::now().as_second();
    let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes());
    let tag = hmac::sign(&key, format!("{now}.{event}").as_bytes());
    let tag: String = tag.as_ref().iter().map(|b| format!("{b:02x}")).collect();
    post("/v1/inbox/stripe", event.clone()).header("Stripe-Signature", &format!("t={now},v1={tag}"))
}

#[test]
fn the_manuals_inbox_takes_a_signed_refund_once_under_auth() {
    let Some(module) = super::documented_module("modules/webhooks.md", "") else {
        return;
    };
    let directory = temp_dir();
    let [key, roles] = ["stripe.key", "policy.toml"].map(|it| directory.path().join(it));
    fs::write(&key, format!("\u{feff}{SECRET} \r\n")).unwrap();
    fs::write(&roles, policy()).unwrap();
    let section =
        documented("modules/webhooks.md", "toml").replace("stripe.key", key.to_str().unwrap());
    let site = Fixture::with(|setup| {
        two_shards(setup)
            .with_config(&section)
            .set("AUTH__POLICY_FILE", roles.display())
    });
    let data = json!({"object": {"charge": "ch_1", "amount": 30}});
    let event = json!({"id": "evt_1", "type": "refund.created", "data": data});
    let refund = from_stripe(&event);
    assert_refused(
        &site.send_once(&refund),
        503,
        "not-ready",
        "deploy the module",
    );

    site.ok(&by("root", put("billing", module)));
    wait::until("the refund is too early", SOON, || {
        (site.send_once(&refund).code() == "retryable-rejection").then_some(())
    });
    let by_root = |name| by("root", command("charge/ch_1", name, json!({"cents": 100})));
    site.ok(&by_root("Record"));
    assert_problem(&site.answer(&by_root("Refund")), 404, "unknown-command");
    let unsigned = refund.clone().without("Stripe-Signature");
    assert_problem(&site.answer(&unsigned), 401, "unauthenticated");
    assert_problem(&site.answer(&by("ada", unsigned)), 403, "forbidden");
    site.ok(&refund);
    assert_eq!(
        outcomes(&site.answer(&from_stripe(&event))),
        ["accepted again"]
    );
    let other = site.ok(&from_stripe(&json!({"id": "evt_2", "type": "other"})));
    assert_eq!(
        other["results"],
        json!([{"id": "evt_2", "ignored": true, "commands": []}])
    );
    let history = site.ok(&by(
        "root",
        Request::get("/v1/aggregates/charge/ch_1/events"),
    ));
    assert_eq!(each(&history, "authid"), json!(["root", "inbox:stripe"]));
}

#[test]
fn the_providers_libraries_agree_with_the_signatures() {
    const SCHEMES: [&str; 5] = ["stripe", "github", "shopify", "standard", "svix"];
    let Some(packages) = tools::node_modules("the signatures of providers") else {
        return;
    };
    let directory = temp_dir();
    tools::copy_programs(directory.path());
    std::os::unix::fs::symlink(packages, directory.path().join("node_modules")).unwrap();
    let key = directory.path().join("key");
    fs::write(&key, format!("{SECRET}\n")).unwrap();
    let sections = SCHEMES.map(|it| {
        let scheme = if it == "svix" { "standard" } else { it };
        format!("[inboxes.{it}]\nsignature = {scheme:?}\nsecret_files = [{key:?}]\n")
    });
    let site = Fixture::with(|setup| two_shards(setup).with_config(&sections.concat()));
    let inboxes = format!(
        "m.inboxes = Object.fromEntries({SCHEMES:?}.map(id => [id, {{
            id: (body, headers) => headers.delivery,
            map: ({{amount}}, {{topic}}) => [{{send: 'tally', id, command: topic ?? 'Add', body: topic ? {{}} : {{amount}}}}],
        }}]));"
    );
    site.deploy("tally", &tally("tally", &inboxes));
    let url = format!("http://{}/v1/inbox/", site.node.address);
    tools::run(
        Command::new("node")
            .args(["send_webhooks.mjs", &url, SECRET])
            .current_dir(&directory),
    );
    for scheme in SCHEMES {
        assert_eq!(site.state(&format!("tally/{scheme}"))["total"], 1);
    }
    let export = Ran::asking(site.node.address, &["export"]);
    export.fails(0, "redelivered webhooks apply again");
    let page = site.answer(&Request::get("/v1/export"));
    assert!(
        page.header("Phalanx-Omitted")
            .unwrap()
            .starts_with("claims=0,")
    );
}

#[test]
fn a_repeat_applies_nothing_twice_after_map_has_changed() {
    let site = serving(&[]);
    let webhook = post(HOOK, json!({"id": "e"}));
    site.deploy("tally", &mapping("[]"));
    assert_eq!(site.ok(&webhook)["results"][0]["ignored"], true);
    for (commands, total) in [
        ("[add('a', 1)]", 1),
        ("[add('a', 2)]", 1),
        ("[add('a', 10), add('a', 1)]", 1),
        ("[add('a', 1), add('a', 10)]", 11),
    ] {
        site.deploy("tally", &mapping(commands));
        site.ok(&webhook);
        assert_eq!(site.state("tally/a")["total"], total, "{commands}");
    }
    assert_eq!(site.get("/v1/modules/tally")["inboxes"], json!(["hook"]));
    assert_eq!(
        each(&site.get("/v1/inboxes")["inboxes"], "name"),
        json!(["hook", "payments"])
    );
    assert_eq!(
        site.get("/openapi.json")["paths"][HOOK]["post"]["operationId"],
        "inboxes.hook"
    );
    for name in ["hook", "payments"] {
        let source = format!("export default {{api: 3, inboxes: {{{name}: {{map: () => []}}}}}}");
        assert_eq!(reasons(&site.answer(&put("other", source))), ["name-taken"]);
    }

    let removed = site.deploy("tally", &tally("tally", ""));
    assert!(
        removed.to_string().contains("removes the inbox `hook`"),
        "{removed}"
    );
    assert_problem(&site.answer(&webhook), 404, "not-found");
    site.ok(&activate("tally", 2));
    assert_eq!(outcomes(&site.answer(&webhook)), ["accepted again"]);
}

/// The inbox `hook` refunds a charge, by a command or a transaction, and does not say which rejections are retryable.
const CHARGES: &str = "const refund = ({charge, cents}) => ({send: 'charge', id: charge, command: 'Refund', body: {cents}});
const schema = {type: 'object'};
export default {api: 3,
    aggregates: {charge: {
        initial: {cents: 0},
        justifications: {operator: 1000},
        rejections: ['too-much'],
        commands: {
            Record: {schema, decide: (state, data) => [{type: 'Changed', data}]},
            Refund: {schema, decide: (state, {cents}) =>
                cents > state.cents ? {rejection: 'too-much'} : [{type: 'Changed', data: {cents: -cents}}]},
        },
        events: {Changed: {schema, evolve: (state, {cents}) => ({cents: state.cents + cents})}},
    }},
    transactions: {Undo: {schema, participants: (it) => [{type: 'charge', id: it.charge}], decide: (states, it) => [refund(it)]}},
    inboxes: {hook: {
        id: (it) => it.id,
        map: (it) => [{...(it.charge === 'whole' ? {transaction: 'Undo', body: it} : refund(it)), retryable: it.retryable}],
    }},
};";

/// The charges that [`CHARGES`] refunds by a command, and by a transaction.
const REFUNDED: [&str; 2] = ["single", "whole"];

fn refund(id: u8, charge: &str, cents: i64, retryable: Option<&[&str]>) -> Request {
    let mut body = json!({"id": format!("{charge}-{id}"), "charge": charge, "cents": cents});
    if let Some(codes) = retryable {
        body["retryable"] = json!(codes);
    }
    post(HOOK, body)
}

fn record(site: &Fixture, charge: &str) {
    site.ok(&command(
        &format!("charge/{charge}"),
        "Record",
        json!({"cents": 100}),
    ));
}

#[test]
fn a_mapping_fails_unless_it_says_which_rejections_are_retryable() {
    let site = serving(&[]);
    site.deploy("charges", CHARGES);
    for charge in REFUNDED {
        let unsaid = site.answer(&refund(1, charge, 30, None));
        assert_refused(&unsaid, 500, "module-failed", "needs `retryable`");
        let is_final = site.answer(&refund(1, charge, 30, Some(&[])));
        assert_eq!(outcomes(&is_final), ["too-much"]);
    }
}

#[test]
fn a_stored_version_retries_only_the_rejections_of_an_aggregate_without_events() {
    let site = stored(
        "charges",
        CHARGES,
        &[("charge/first", "Changed", json!({"cents": 1}))],
    );
    for charge in REFUNDED {
        let (early, large) = (refund(1, charge, 30, None), refund(2, charge, 150, None));
        wait::until("the refund is too early", SOON, || {
            let answer = site.send_once(&early);
            assert_ne!(answer.status, 200, "{}", answer.text());
            (answer.code() == "retryable-rejection").then_some(())
        });
        record(&site, charge);
        assert_eq!(outcomes(&site.answer(&early)), ["accepted"]);
        assert_eq!(outcomes(&site.answer(&large)), ["too-much"]);
        record(&site, charge);
        assert_eq!(outcomes(&site.answer(&large)), ["too-much again"]);
    }
}

#[test]
fn other_data_under_a_known_id_conflicts_but_a_repeat_under_another_mapping_does_not() {
    let site = serving(&[]);
    site.deploy("charges", CHARGES);
    let send = |id, charge, cents| site.answer(&refund(id, charge, cents, Some(&[])));
    for charge in REFUNDED {
        record(&site, charge);
        for (id, cents, outcome) in [(1, 30, "accepted"), (2, 500, "too-much")] {
            assert_eq!(outcomes(&send(id, charge, cents)), [outcome]);
            assert_problem(&send(id, charge, 40), 409, "event-conflict");
        }
    }
    let changed = CHARGES.replace("body: it}", "body: {...it, note: 1}}");
    site.deploy(
        "charges",
        &changed.replace("body: {cents}", "body: {cents, note: 1}"),
    );
    for charge in REFUNDED {
        assert_eq!(outcomes(&send(1, charge, 30)), ["repeated again"]);
        assert_problem(&send(1, charge, 40), 409, "event-conflict");
        assert_eq!(site.state(&format!("charge/{charge}"))["cents"], 70);
    }
}

#[test]
fn numeric_ids_stay_exact() {
    let site = serving(&[]);
    site.deploy(
        "tally",
        &mapping("[add(body.id, 1), add('all', body.note.length)]"),
    );
    for id in ["7", "\"7\"", "820982911946154508", "820982911946154509"] {
        let body = format!(
            r#"{{"note": "\" 12345678901234567890", "rate": 0.12345678901234567890, "id": {id}}}"#
        );
        site.ok(&Request::post(HOOK, body));
        assert_eq!(
            site.state(&format!("tally/{}", id.trim_matches('"')))["total"],
            1
        );
    }
    assert_eq!(site.state("tally/all")["total"], 3 * 22);
}

#[test]
fn bad_requests_and_bad_mappings_are_named_and_apply_nothing() {
    let site = serving(&[]);
    site.deploy(
        "tally",
        &mapping("body.shows ? {refuse: JSON.stringify(headers)} : body.result"),
    );
    let good = json!({"send": "tally", "id": "a", "command": "Remind"});
    let with = |key: &str, value: Value| {
        let mut bad = good.clone();
        bad[key] = value;
        post(HOOK, json!({"id": 1, "result": [good, bad]}))
    };
    let form =
        Request::new("POST", HOOK).header("Content-Type", "application/x-www-form-urlencoded");
    let signed = with("id", json!("b")).header("X-Hub-Signature-256", "sha256=00");
    let by_svix = with("id", json!("b")).header("svix-signature", "v1,AA==");
    for (request, status, code, words) in [
        (by_svix, 401, "unauthenticated", "inboxes.hook.secret_files"),
        (Request::post(HOOK, "{"), 400, "malformed-body", "not JSON"),
        (
            post(HOOK, json!({})),
            400,
            "malformed-body",
            "returned undefined",
        ),
        (
            post(HOOK, json!({"id": ""})),
            400,
            "malformed-body",
            "empty",
        ),
        (
            form.body("payload=1"),
            415,
            "unsupported-media-type",
            "application/json",
        ),
        (signed, 401, "unauthenticated", "inboxes.hook.secret_files"),
        (
            post(HOOK, json!({"id": 1})),
            500,
            "module-failed",
            "`map` of the inbox hook",
        ),
        (with("id", json!("a b")), 400, "invalid-id", "`tally`"),
        (with("id", Value::Null), 500, "module-failed", "but is null"),
        (
            with("command", json!("Nope")),
            500,
            "module-failed",
            "does not accept the command `Nope`",
        ),
        (with("send", json!("_claim")), 503, "not-ready", "`_claim`"),
        (
            with("retryable", json!(["typo"])),
            500,
            "module-failed",
            "`typo`",
        ),
    ] {
        assert_refused(&site.send_once(&request), status, code, words);
    }
    assert_eq!(
        site.answer(&Request::get("/v1/aggregates/tally/a/events"))
            .status,
        404
    );

    let mut shows = post(HOOK, json!({"id": 1, "shows": true})).header("X-Topic", "paid");
    for name in [
        "Authorization",
        "Cookie",
        "X-Gitlab-Token",
        "X-Hub-Signature",
    ] {
        shows = shows.header(name, "hunter2");
    }
    let shown = site.answer(&shows);
    assert_refused(&shown, 400, "malformed-body", "x-topic");
    assert!(!shown.text().contains("hunter2"), "{}", shown.text());
}

#[test]
fn an_inbox_without_id_takes_cloudevents_with_the_retryable_codes_of_its_section() {
    let section = "[inboxes.hook]\nretryable = [\"account-not-open\"]\n";
    let site = Fixture::with(|setup| two_shards(setup).with_config(section));
    let source = "export default {api: 3, inboxes: {hook: {map: ({type, subject, data}) =>
        type === 'paid' ? [{send: 'account', id: subject, command: 'Deposit', body: data, retryable: []}] : []}}}";
    site.deploy("bank", &with_account(source));
    let data = json!({"amount_cents": 5});
    let mut paid = event("1", "paid", data.clone());
    paid["subject"] = "a".into();
    let batch = post(HOOK, json!([event("0", "other", json!({})), paid]));
    wait::until("the payment is too early", SOON, || {
        (site.send_once(&batch).code() == "retryable-rejection").then_some(())
    });
    fund(&site, "a", 1);
    assert_eq!(
        each(&site.ok(&batch)["results"], "ignored"),
        json!([true, false])
    );
    let mut binary = post(HOOK, data);
    for name in ["specversion", "source", "id", "type", "subject"] {
        binary = binary.header(&format!("ce-{name}"), paid[name].as_str().unwrap());
    }
    assert_eq!(outcomes(&site.answer(&binary)), ["accepted again"]);
    assert_eq!(amounts(&mut site.node.client(), "a"), [1, 5]);
}

#[test]
fn a_file_that_holds_no_signing_secret_is_refused() {
    let directory = temp_dir();
    let check = |scheme: &str, secret: &str| {
        let file = directory.path().join("node.toml");
        fs::write(directory.path().join("key"), secret).unwrap();
        fs::write(
            &file,
            format!("[inboxes.hook]\nsignature = {scheme:?}\nsecret_files = [\"key\"]\n"),
        )
        .unwrap();
        let mut command = Command::new(harness::node::binary());
        command
            .arg("check-config")
            .arg(&file)
            .current_dir(&directory);
        Ran::of(command)
    };
    assert!(
        check("github", "any words\n")
            .ok()
            .contains("inboxes.hook.signature")
    );
    check("github", "old\nnew\n").fails(2, "without line breaks");
    check("stripe", "SECRET=whsec_abc").fails(2, "signing secret");
    check("stripe", "sk_test_abc").fails(2, "signing secret");
    check("paypal", "abc").fails(2, "shopify");
}
