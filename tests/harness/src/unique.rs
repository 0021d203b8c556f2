//! A module whose users have unique values, and its requests.

pub mod history;

use serde_json::{Value, json};

use crate::client::command;
use crate::http::{Client, Request};

/// `Set` merges its body into the state. `Tell` sends `Set` to another user, and notes the outcome in `heard`.
pub const USERS: &str = "
const normalize = (email) => email;
const stores = (type) => ({schema: {type: 'object'}, decide: (state, data) => [{type, data}]});
const set = (id, body) => ({send: 'user', id, command: 'Set', body});
export default {api: 3,
    aggregates: {user: {
        initial: {email: null, handles: []},
        unique: {email: (state) => state.email && normalize(state.email), handle: (state) => state.handles},
        justifications: {operator: 1000000},
        commands: {
            Set: {...stores('Changed'), internal: false},
            Tell: stores('Told'),
            Draw: {decide: (state, body, context) => [{type: 'Changed', data: {email: context.uuid()}}]},
        },
        events: {
            Changed: {schema: {type: 'object'}, evolve: (state, data) => ({...state, ...data})},
            Told: {schema: {type: 'object'}, evolve: (state) => state, effects: (state, {id, email}) => [{
                ...set(id, {email}),
                done: {command: 'Set', body: {heard: 'done'}},
                rejected: {command: 'Set', body: {}, field: 'heard'},
            }]},
        },
        erase: () => [],
    }},
    transactions: {Swap: {
        schema: {type: 'object'},
        participants: ({ids}) => ids.map((id) => ({type: 'user', id})),
        decide: ([a, b], {ids}) => [set(ids[0], {email: b.email}), set(ids[1], {email: a.email})],
    }},
    inboxes: {signups: {id: (body) => body.message, map: ({id, email}) => [{...set(id, {email}), retryable: []}]}},
};";

/// [`USERS`] with one text replaced.
#[track_caller]
pub fn edited(from: &str, to: &str) -> String {
    assert_eq!(USERS.matches(from).count(), 1, "{from}");
    USERS.replace(from, to)
}

pub fn deployment(source: &str) -> Request {
    Request::new("PUT", "/v1/modules/users")
        .header("Content-Type", "text/javascript")
        .body(source)
}

pub fn set(id: &str, fields: &Value) -> Request {
    command("user", id, "Set", fields)
}

/// Asks which user has a value of the unique function `name`.
pub fn lookup(name: &str, value: &str) -> Request {
    let body = json!({"value": value}).to_string();
    Request::post(&format!("/v1/unique/user/{name}"), body)
}

/// The id of the user who has this address.
#[track_caller]
pub fn holder(http: &mut Client, email: &str) -> Option<String> {
    let answer = http.send(&lookup("email", email));
    if answer.status == 404 && answer.code() == "aggregate-not-found" {
        return None;
    }
    assert_eq!(answer.status, 200, "{}", answer.text());
    Some(answer.json()["aggregate_id"].as_str().unwrap().to_owned())
}

/// The body of a transaction or a batch with a `Set` for each id.
pub fn set_each(changes: &[(&str, Value)]) -> Value {
    let mut commands = Vec::new();
    for (id, body) in changes {
        commands.push(
            json!({"aggregate_type": "user", "aggregate_id": id, "command": "Set", "body": body}),
        );
    }
    json!({"commands": commands})
}

pub fn set_together(changes: &[(&str, Value)]) -> Request {
    Request::post("/v1/transactions", set_each(changes).to_string())
}
