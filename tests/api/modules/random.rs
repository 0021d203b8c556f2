//! `context.uuid()` and `context.randomHex()`.

use serde_json::json;

use super::{Modules as _, command, post, serving, text};

const TOKENS: &str = "export default {api: 3,
    aggregates: {token: {
        justifications: {operator: 1000},
        commands: {Issue: {schema: {}, decide: (state, body, context) => [{type: 'Issued', data: {...body, id: context.uuid()}}]}},
        events: {Issued: {schema: {}, evolve: (state, data) => data}},
    }},
    transactions: {Rotate: {
        participants: () => [{type: 'token', id: 'a'}],
        decide: (states, body, context) => [{send: 'token', id: 'a', command: 'Issue', body: {secret: context.randomHex(16)}}],
    }},
};";

#[test]
fn each_decision_gets_new_values_and_a_retry_gets_the_stored_ones() {
    let site = serving(&[]);
    site.deploy("tokens", TOKENS);
    let rotate = post("/v1/transactions/Rotate", json!({}));
    let issue = command("token/a", "Issue", json!({}));
    for (request, field, length) in [(issue, "id", 36), (rotate, "secret", 32)] {
        let [first, retried, second] = [1, 1, 2].map(|key| {
            site.ok(&request.clone().key(&format!("{field}-{key}")));
            site.state("token/a")[field].take()
        });
        assert_eq!(text(&first).len(), length);
        assert_eq!(first, retried);
        assert_ne!(first, second);
    }
}
