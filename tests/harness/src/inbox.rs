//! Events for an inbox, and what became of them.

use serde_json::{Value, json};

use crate::client;
use crate::http::{Client, Response};

pub fn event(id: &str, event_type: &str, data: Value) -> Value {
    json!({"specversion": "1.0", "source": "/bank", "id": id, "type": event_type, "data": data})
}

/// For each command: `accepted`, `repeated` or the rejection, with ` again` for a repeat.
#[track_caller]
pub fn outcomes(reply: &Response) -> Vec<String> {
    assert_eq!(reply.status, 200, "{}", reply.text());
    let results = reply.json()["results"].as_array().unwrap().clone();
    let commands = results
        .iter()
        .flat_map(|it| it["commands"].as_array().unwrap());
    let outcome = |command: &Value| {
        let word = command["rejection"]
            .as_str()
            .or(command["outcome"].as_str());
        let again = if command["replayed"] == true {
            " again"
        } else {
            ""
        };
        format!("{}{again}", word.unwrap())
    };
    commands.map(outcome).collect()
}

/// The amounts of an account's events after its opening.
pub fn amounts(http: &mut Client, account: &str) -> Vec<i64> {
    let history = client::history(http, account).unwrap();
    history.iter().skip(1).map(|entry| entry.amount).collect()
}
