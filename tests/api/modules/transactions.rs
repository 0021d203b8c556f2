//! The named transactions of modules.

use harness::contracts::{with_account, with_rust_contract};
use harness::http::Request;
use harness::inbox::amounts;
use harness::temp_dir;
use serde_json::{Value, json};

use super::access::{by, policy};
use super::{
    Modules as _, assert_refused, documented, each, fund, patched, post, put, reasons, serving,
};
use crate::cases::{Fixture, assert_problem};
use crate::transactions::{batch, batched_move, column};

const SWEEP: &str = "/v1/transactions/Sweep";

/// `Script` returns `body.result`, or else a rejection that echoes its states and context.
const SCRIPT: &str = "export default {api: 3, transactions: {Script: {
    schema: {type: 'object', properties: {from: {type: 'string'}}, additionalProperties: true},
    rejections: {shown: {}, strict: {required: ['why']}},
    participants: body => body.all.map(it => ({type: it.split('/')[0], id: it.split('/')[1]})),
    decide: (states, body, context) => body.result ?? {rejection: 'shown', states, context, clock: Date.now()},
}}}";

/// The manual's module, [`patched`] and bundled. `None` skips the test.
fn bank(site: &Fixture, statements: &str) -> Option<String> {
    let source = with_rust_contract(&documented("transactions.md", "ts"), site.node.address);
    harness::sdk::bundled("transactions.md", &patched(&source, statements))
}

fn sweep(from: &str, to: &str) -> Request {
    post(SWEEP, json!({"from": from, "to": to}))
}

fn send(aggregate: &str, name: &str, body: Value) -> Value {
    let (kind, id) = aggregate.split_once('/').unwrap();
    json!({"send": kind, "id": id, "command": name, "body": body})
}

#[test]
fn a_batch_orders_the_transactions_of_modules_and_of_rust_together() {
    let site = serving(&[]);
    site.deploy("script", &with_account(SCRIPT));
    fund(&site, "p!a", 1);
    fund(&site, "p!b", 1);
    let deposit = send("account/p!a", "Deposit", json!({"amount_cents": 5}));
    let items = [
        json!({"name": "Script", "body": {"all": ["account/p!a"], "result": [deposit]}}),
        batched_move("p!a", "p!b", 6),
        json!({"name": "Script", "body": {"all": ["account/p!b"]}}),
        batched_move("p!b", "p!a", 1),
    ];
    let answer = site.answer(&batch(&items));
    assert_eq!(column(&answer, "/status"), json!([200, 200, 422, 424]));
    assert_eq!(column(&answer, "/body/states/0/balance_cents")[2], 7);
}

#[test]
fn the_manuals_transaction_is_atomic_and_described() {
    let site = serving(&[]);
    let Some(source) = bank(&site, "") else {
        return;
    };
    site.deploy("bank", &source);
    fund(&site, "p!a", 50);
    let refused = site.answer(&sweep("p!a", "p!b"));
    assert_refused(&refused, 422, "command-rejected", "account-not-open");
    assert_eq!(refused.json()["index"], 1);
    assert_problem(&site.answer(&sweep("p!a", "q!b")), 400, "cross-partition");
    assert_problem(&site.answer(&sweep("p!a", "p!b c")), 400, "invalid-id");
    for body in [
        json!({}),
        json!({"from": "p!a"}),
        json!({"from": "p!a", "to": 1}),
    ] {
        assert_refused(
            &site.answer(&post(SWEEP, body)),
            400,
            "malformed-body",
            "schema",
        );
    }
    fund(&site, "p!b", 1);
    site.ok(&sweep("p!a", "p!b").key("k"));
    assert_eq!(amounts(&mut site.node.client(), "p!b"), [1, 50]);
    assert_refused(
        &site.answer(&sweep("p!a", "p!b")),
        422,
        "command-rejected",
        "nothing-to-move",
    );

    assert_eq!(
        site.get("/v1/modules/bank")["transactions"],
        json!(["Sweep"])
    );
    assert_eq!(
        each(&site.get("/v1/types")["transactions"], "name"),
        json!(["MoveMoney", "Sweep"])
    );
    let document = site.get("/openapi.json");
    assert_eq!(
        document["paths"][SWEEP]["post"]["operationId"],
        "transactions.Sweep"
    );
    let schemas = &document["components"]["schemas"];
    assert_eq!(
        schemas["transactions.Sweep.Body"]["required"],
        json!(["from", "to"])
    );
    assert!(schemas["transactions.Sweep.Rejected.nothing-to-move"].is_object());
    for name in ["Sweep", "MoveMoney"] {
        assert_eq!(
            reasons(&site.answer(&put("other", source.replace("Sweep", name)))),
            ["name-taken"]
        );
    }
    let late = "Sweep.rejections = {late: {index: z.int()}};";
    let reserved = bank(&site, late).unwrap();
    assert!(
        site.answer(&put("bank", reserved))
            .text()
            .contains("`index`, which is reserved")
    );
}

#[test]
fn a_retry_gets_its_first_reply_from_later_versions() {
    let site = serving(&[]);
    let version = |change: &str| bank(&site, &format!("const t = Sweep; {change}"));
    let Some(source) = version("") else {
        return;
    };
    site.deploy("bank", &source);
    fund(&site, "p!a", 50);
    fund(&site, "p!b", 1);
    let first = site.ok(&sweep("p!a", "p!b").key("k"));
    for (change, status) in [
        ("t.decide = () => { throw new Error('bug'); };", 500),
        (
            "t.schema.fees = z.string(); t.participants = it => [it.fees, it.to, it.from].map(id => ({type: 'account', id}));",
            400,
        ),
        (
            "t.schema = {'~standard': {validate: () => ({issues: [{message: 'no'}]}), jsonSchema: {input: () => ({})}}};",
            400,
        ),
    ] {
        site.deploy("bank", &version(change).unwrap());
        assert_eq!(site.ok(&sweep("p!a", "p!b").key("k")), first, "{change}");
        assert_eq!(
            site.answer(&sweep("p!a", "p!b").key("new")).status,
            status,
            "{change}"
        );
    }
    let removed = site.deploy("bank", "export default {api: 3}");
    assert!(
        removed
            .to_string()
            .contains("removes the transaction `Sweep`"),
        "{removed}"
    );
    assert_problem(
        &site.answer(&sweep("p!a", "p!b")),
        404,
        "unknown-transaction",
    );
}

#[test]
fn it_commands_other_modules_and_rust_and_its_mistakes_store_nothing() {
    let site = serving(&["tally"]);
    site.deploy(
        "script",
        &site.importing(&with_account(SCRIPT), "tally", &["tally"]),
    );
    fund(&site, "p!a", 5);
    let all = ["tally/p!t", "account/p!a", "tally/p!t", "tally/p!new"];
    let run = |body: Value| site.answer(&post("/v1/transactions/Script", body).key("k"));
    let add = send("tally/p!t", "Add", json!({"amount": 2}));
    for (target, name, status, code, words) in [
        ("tally/p!x", "Remind", 500, "module-failed", "is not one of"),
        (
            "tally/p!t",
            "Nope",
            500,
            "module-failed",
            "`Nope` of `tally` is not imported",
        ),
        (
            "tally/p!t",
            "Add",
            500,
            "module-failed",
            "`Add` of `tally` does not fit its import",
        ),
        (
            "account/p!a",
            "Deposit",
            400,
            "malformed-body",
            "the command `Deposit`",
        ),
    ] {
        let result = json!([add, send(target, name, json!({}))]);
        assert_refused(
            &run(json!({"all": all, "result": result})),
            status,
            code,
            words,
        );
    }
    for (body, words) in [
        (json!({}), "`participants` of the transaction Script"),
        (json!({"all": ["_claim/a"]}), "no aggregate type `_claim`"),
        (json!({"all": all, "result": 1}), "array of commands"),
        (
            json!({"all": all, "result": {"rejection": "typo"}}),
            "not declared",
        ),
        (
            json!({"all": all, "result": {"rejection": "strict"}}),
            "why",
        ),
    ] {
        assert_refused(&run(body), 500, "module-failed", words);
    }
    for body in [
        json!({"all": vec!["tally/p!t"; 101]}),
        json!({"all": all, "result": vec![&add; 101]}),
    ] {
        assert_refused(&run(body), 400, "malformed-body", "at most 100");
    }

    let internal = send("tally/p!t", "Ring", json!({"times": 1}));
    let withdraw = send("account/p!a", "Withdraw", json!({"amount_cents": 2}));
    assert_eq!(
        run(json!({"all": all, "result": [add, internal, withdraw]})).status,
        200
    );
    let shown = site
        .answer(&post("/v1/transactions/Script", json!({"all": all})))
        .json();
    assert_eq!(each(&shown["states"], "total"), json!([2, null, 2, 0]));
    assert_eq!(shown["states"][1]["balance_cents"], 3);
    assert_eq!(shown["context"]["sequences"], json!([1, 3, 1, 0]));
    assert_eq!(shown["clock"].as_i64().unwrap(), shown["context"]["now"]);
}

#[test]
fn a_permission_restricts_the_body_and_decide_gets_the_principal() {
    let directory = temp_dir();
    let file = directory.path().join("policy.toml");
    std::fs::write(&file, policy()).unwrap();
    let site = Fixture::with(|setup| {
        setup
            .set("CLUSTER__SHARDS", 1)
            .set("AUTH__POLICY_FILE", file.display())
    });
    let source = with_account(&SCRIPT.replace("Script", "Give"));
    site.ok(&by("root", put("script", source)));
    let give = |caller: &str, fields: &str, to: &str| {
        let body = format!(r#"{{{fields}, "all": ["account/p!payer", "account/{to}"]}}"#);
        site.answer(&by(caller, Request::post("/v1/transactions/Give", body)))
    };
    let own = r#""from": "p!payer""#;
    assert_eq!(
        give("payer", own, "p!b").json()["context"]["principal"],
        "payer"
    );
    for (caller, fields, to) in [
        ("ada", own, "p!b"),
        ("payer", own, "q!b"),
        ("payer", r#""from": "p!b""#, "p!b"),
        ("payer", r#""from": "p!payer", "from": "p!b""#, "p!b"),
    ] {
        assert_problem(&give(caller, fields, to), 403, "forbidden");
    }
}
