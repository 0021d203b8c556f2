//! The events of a type with `present` need `history:` besides `events:`.

use harness::client;
use harness::http::Request;
use harness::sse::Stream;
use serde_json::json;

use super::{SOON, Secured, block, by, token};
use crate::cases::assert_problem;

const SALARY: &str = "7351937";
const PRESENT: &str = "present: () => ({}), presented: {type: 'object', properties: {}},";

const CALLERS: [(&str, &str); 6] = [
    ("root", "'*'"),
    ("feed", "'events:*', 'operate'"),
    ("tenant", "'events:*/acme!*', 'history:employee/acme!ada'"),
    ("payroll", "'events:*/acme!*', 'history:employee/ac*'"),
    ("auditor", "'events:*', 'history:*/*', 'operate'"),
    ("teller", "'events:account/acme!*'"),
];

fn site() -> Secured {
    let role = |(name, allow)| format!("[roles.{name}]\nallow = [{allow}]\n{}", block(name, name));
    Secured::with_policy(&CALLERS.map(role).concat(), |setup| {
        setup.set("CLUSTER__SHARDS", 1)
    })
}

/// Deploys the type `employee`, with `present` as further fields of its definition.
fn deploy(site: &Secured, present: &str) {
    let source = format!(
        "const schema = {{type: 'object', properties: {{salary: {{type: 'string'}}}}}};
        export default {{api: 3, aggregates: {{employee: {{
            initial: {{salary: ''}}, {present}
            commands: {{Pay: {{schema, decide: (_, data) => [{{type: 'Paid', data}}]}}}},
            events: {{Paid: {{schema, evolve: (_, data) => data}}}},
        }}}}}};"
    );
    let request =
        Request::new("PUT", "/v1/modules/staff").header("Content-Type", "text/javascript");
    client::expect_success(&mut site.node.client(), &by("root", request.body(source)));
}

fn pay(site: &Secured, salary: &str) {
    let request = client::command("employee", "acme!ada", "Pay", &json!({"salary": salary}));
    client::store(&mut site.node.client(), &by("root", request.key(salary)));
}

#[test]
fn a_request_that_would_include_hidden_data_is_refused() {
    let site = site();
    deploy(&site, PRESENT);
    pay(&site, SALARY);
    let stream = |principal: &str, query: &str| {
        let head = Request::new("HEAD", &format!("/v1/events{query}"));
        site.send(principal, head).status
    };
    for query in [
        "",
        "?aggregate_type=employee",
        "?aggregate_type=account,employee",
    ] {
        for (principal, ids) in [("feed", "*"), ("tenant", "acme!*")] {
            let refused = site.get(principal, &format!("/v1/export{query}"));
            assert_problem(&refused, 403, "forbidden");
            assert_eq!(
                refused.json()["permission"],
                format!("history:employee/{ids}")
            );
            assert_eq!(stream(principal, query), 403, "{principal} {query}");
        }
        for principal in ["payroll", "auditor"] {
            let export = site.get(principal, &format!("/v1/export{query}")).text();
            assert!(export.contains(SALARY), "{principal} {query}: {export}");
            assert_eq!(stream(principal, query), 200, "{principal} {query}");
        }
    }
    assert_problem(&site.get("feed", "/v1/events/search"), 403, "forbidden");
    assert!(
        site.get("auditor", "/v1/events/search")
            .text()
            .contains(SALARY)
    );
    assert_eq!(stream("feed", "?event_type=Paid"), 403);
    assert_eq!(stream("teller", ""), 200);
    for query in ["?aggregate_type=account", "?event_type=AccountOpened"] {
        assert_eq!(stream("feed", query), 200, "{query}");
        assert_eq!(
            site.get("feed", &format!("/v1/events/search{query}"))
                .status,
            200
        );
    }
}

#[test]
fn a_deployment_that_adds_present_ends_the_streams_that_it_concerns() {
    let site = site();
    deploy(&site, "");
    pay(&site, "open");
    let [mut feed, mut auditor] = ["feed", "auditor"].map(|principal| {
        let mut stream = Stream::open_as(site.node.address, "/v1/events", &token(principal));
        assert_eq!(stream.event()["data"]["salary"], "open");
        stream
    });
    deploy(&site, PRESENT);
    pay(&site, SALARY);
    assert_eq!(auditor.event()["data"]["salary"], SALARY);
    let began = std::time::Instant::now();
    while let Some(message) = feed.try_message() {
        assert!(!message.data.contains(SALARY), "{}", message.data);
        assert!(began.elapsed() < SOON, "the stream does not end");
    }
}
