//! Conditions on fields that a module's schema converts.

use harness::client;
use harness::http::Request;
use serde_json::{Value, json};

use super::super::{block, by};
use super::start;
use crate::cases::assert_problem;

/// The schema lower-cases `reader`.
const MODULE: &str = r#"
const shape = {type: "object", properties: {reader: {type: "string"}, days: {type: "integer"}}, required: ["reader"]};
const validate = (body) =>
  body.days < 0 ? {issues: [{message: "negative", path: ["days"]}]} : {value: {...body, reader: body.reader.toLowerCase()}};
const schema = {"~standard": {version: 1, vendor: "test", validate, jsonSchema: {input: () => shape, output: () => shape}}};
export default {
  api: 3,
  aggregates: {book: {
    initial: {readers: []},
    commands: {Borrow: {schema, decide: (_state, {reader}) => [{type: "Borrowed", data: {reader}}]}},
    events: {Borrowed: {schema: shape, evolve: ({readers}, {reader}) => ({readers: [...readers, reader]})}},
  }},
  transactions: {Lend: {
    schema,
    participants: () => [{type: "book", id: "b"}],
    decide: (_states, body) => [{send: "book", id: "b", command: "Borrow", body}],
  }},
};"#;

const READER: &str = "[roles.reader]
allow = ['command:book/*/Borrow?reader={subject}', 'transaction:Lend?reader={subject}']
";

/// Each way to send `Borrow`. The last is a batch, which answers with its item's status.
fn ways(body: &Value) -> [Request; 6] {
    let item =
        json!({"aggregate_type": "book", "aggregate_id": "b", "command": "Borrow", "body": body});
    let list = json!({"commands": [item]});
    [
        ("aggregates/book/b/commands/Borrow", body),
        ("aggregates/book/b/commands/Borrow?dry_run=true", body),
        ("aggregates/book/b/commands/Borrow?delay=30d", body),
        ("transactions/Lend", body),
        ("transactions", &list),
        ("commands", &list),
    ]
    .map(|(path, body)| Request::post(&format!("/v1/{path}"), body.to_string()))
}

#[test]
fn a_condition_holds_for_what_decide_gets() {
    let secured = start(&[READER, &block("ada", "reader"), &block("Ada", "reader")].concat());
    let deploy =
        Request::new("PUT", "/v1/modules/library").header("Content-Type", "text/javascript");
    client::expect_success(&mut secured.node.client(), &by("root", deploy.body(MODULE)));
    let statuses = |principal: &str, body: Value| {
        ways(&body).map(|request| {
            let answer = secured.send(principal, request);
            let of_item = answer.json()["results"][0]["status"].as_u64();
            of_item.unwrap_or(answer.status.into())
        })
    };
    assert_eq!(statuses("Ada", json!({"reader": "Ada"})), [403; 6]);
    assert_eq!(statuses("Ada", json!({"reader": "ada"})), [403; 6]);
    assert_eq!(
        statuses("ada", json!({"reader": "ada", "days": -1})),
        [400; 6]
    );

    let [command, ..] = ways(&json!({"reader": "Ada"}));
    let refused = secured.send("Ada", command);
    assert_problem(&refused, 403, "forbidden");
    assert!(
        refused.text().contains("the schema converts"),
        "{}",
        refused.text()
    );
    let own = statuses("ada", json!({"reader": "ada"}));
    assert!(own.iter().all(|status| *status < 300), "{own:?}");
}
