//! The router, `Allow` and the metric labels agree with the OpenAPI document.

use std::collections::BTreeSet;

use harness::http::Request;

use crate::cases::{Fixture, assert_problem};

#[test]
fn every_documented_path_is_routed_with_its_methods_and_has_a_label() {
    let fixture = Fixture::new();
    let document = fixture.send(&Request::get("/openapi.json")).json();
    let metrics = fixture.send(&Request::get("/metrics")).text();
    let labels = metrics
        .split("route=\"")
        .skip(1)
        .filter_map(|rest| rest.split('"').next());
    let mut labels: BTreeSet<&str> = labels.collect();
    for (path, item) in document["paths"].as_object().unwrap() {
        let options = fixture.send(&Request::new("OPTIONS", &path.replace(['{', '}'], "")));
        assert_eq!(options.status, 204, "{path}");
        let allowed = options.header("Allow").unwrap().to_lowercase();
        let allowed = allowed
            .split(", ")
            .filter(|it| !matches!(*it, "head" | "options"));
        let documented = item.as_object().unwrap().keys().map(String::as_str);
        assert_eq!(
            allowed.collect::<BTreeSet<_>>(),
            documented.collect(),
            "{path}"
        );
        let mut operations = item.as_object().unwrap().values();
        let is_specialized = operations.any(|it| it["operationId"].as_str().unwrap().contains('.'));
        assert_eq!(labels.remove(path.as_str()), !is_specialized, "{path}");
    }
    assert_eq!(labels, BTreeSet::from(["none"]));
}

#[test]
fn paths_that_nearly_match_are_not_found() {
    let fixture = Fixture::new();
    for path in [
        "/v1/",
        "/v1/aggregates",
        "/v1/aggregates/",
        "/v1/aggregates/account/a/",
        "/v1/aggregates/account/a/commands",
        "/v1/aggregates/account/a/commands/X/",
        "/v1/aggregates/account/../../etc/passwd",
        "/v1/aggregates/account/a/watch/",
        "/v1/aggregates/account/a/what-if/1",
        "/v1/aggregates/account/a/whatif",
        "/v1/aggregates/account/a/diff/",
        "/v1/types/account/events/Opened",
        "/v1/views/",
        "/v1/views/accounts/",
        "/v1/views/accounts/a/b",
        "/v1/projections/",
        "/v1/projections/accounts/",
        "/v1/projections/accounts/stop",
        "/v1/projections/accounts/pause/",
        "/v1/projections/accounts/dead-letters/1",
        "/v1/projections/accounts/dead-letters/1/retry/2",
        "/v1/shards/1",
        "/v1/shards/1/2/transfer",
        "/v1/nodes/1/2",
        "/v1/nodes/1/drain/",
        "/livez/",
        "/LIVEZ",
        "//livez",
        "/problems/a/b",
    ] {
        for request in [Request::get(path), Request::post(path, "{}")] {
            let answer = fixture.send(&request);
            assert_eq!(
                answer.json()["detail"],
                "no route of this node matches the path",
                "{request:?}"
            );
        }
    }
}

#[test]
fn an_empty_id_is_a_bad_id_on_every_route_of_an_aggregate() {
    let fixture = Fixture::new();
    for rest in ["", "/events", "/watch", "/diff?from=1&to=1", "/effects"] {
        let answer = fixture.send(&Request::get(&format!("/v1/aggregates/account/{rest}")));
        assert_problem(&answer, 400, "invalid-id");
    }
    for rest in ["/what-if", "/commands/Deposit"] {
        let answer = fixture.send(&Request::post(
            &format!("/v1/aggregates/account/{rest}"),
            "{}",
        ));
        assert_problem(&answer, 400, "invalid-id");
    }
}
