//! `If-Match` and `If-None-Match` on commands.

use harness::client;
use harness::http::Request;
use serde_json::json;

use crate::cases::{Fixture, assert_problem, case, run};

fn deposit_if(header: &str, value: &str) -> Request {
    client::deposit("p-1", 1).header(header, value)
}

#[test]
fn a_command_with_a_precondition_runs_only_when_it_holds() {
    let fixture = Fixture::new();
    let open_if = |id: &str, header: &str, value: &str| client::open(id).header(header, value);
    run(
        &fixture.node,
        &[
            case(
                "create if absent",
                open_if("p-1", "If-None-Match", "*"),
                201,
                "",
            ),
            case("at 1", deposit_if("If-Match", "\"1\""), 200, ""),
            case(
                "at 1 again",
                deposit_if("If-Match", "\"1\""),
                412,
                "sequence-mismatch",
            ),
            case("at 2", deposit_if("If-Match", "\"2\""), 200, ""),
            case(
                "at a later one",
                deposit_if("If-Match", "\"9\""),
                412,
                "sequence-mismatch",
            ),
            case(
                "if absent, but it exists",
                deposit_if("If-None-Match", "*"),
                412,
                "sequence-mismatch",
            ),
            case("if it exists", deposit_if("If-Match", "*"), 200, ""),
            case(
                "if a missing one exists",
                open_if("p-2", "If-Match", "*"),
                412,
                "sequence-mismatch",
            ),
            case(
                "a missing one at 1",
                open_if("p-2", "If-Match", "\"1\""),
                412,
                "sequence-mismatch",
            ),
            case(
                "no entity tag",
                deposit_if("If-Match", "3"),
                400,
                "invalid-header",
            ),
        ],
    );
    let entries = client::history(&mut fixture.node.client(), "p-1").expect("a history");
    assert_eq!(entries.len(), 4);
}

#[test]
fn a_mismatch_tells_the_current_sequence_number() {
    let fixture = Fixture::new();
    client::expect_success(&mut fixture.node.client(), &client::open("p-1"));
    client::expect_success(&mut fixture.node.client(), &client::deposit("p-1", 1));
    let refused = fixture.send(&deposit_if("If-Match", "\"7\""));
    assert_problem(&refused, 412, "sequence-mismatch");
    assert_eq!(refused.json()["current_sequence_number"], json!(2));
    assert_eq!(refused.json()["outcome"], json!("not_applied"));
}

#[test]
fn of_many_commands_at_the_same_sequence_number_one_runs() {
    let fixture = Fixture::new();
    client::expect_success(&mut fixture.node.client(), &client::open("p-1"));
    for sequence in 1..=10 {
        let statuses: Vec<u16> = std::thread::scope(|scope| {
            let clients: Vec<_> = (0..8)
                .map(|_| {
                    let tag = format!("\"{sequence}\"");
                    let fixture = &fixture;
                    scope.spawn(move || fixture.send_once(&deposit_if("If-Match", &tag)).status)
                })
                .collect();
            clients
                .into_iter()
                .map(|client| client.join().expect("a client finishes"))
                .collect()
        });
        let ran = statuses.iter().filter(|status| **status == 200).count();
        let refused = statuses.iter().filter(|status| **status == 412).count();
        assert_eq!((ran, refused), (1, 7), "{statuses:?}");
    }
}

#[test]
fn every_route_with_an_etag_honours_conditions_and_explains_weak_tags() {
    let fixture = Fixture::new();
    client::expect_success(&mut fixture.node.client(), &client::open("p-1"));
    client::expect_success(&mut fixture.node.client(), &client::deposit("p-1", 1));
    let account = client::account_target("p-1");
    let insert = json!({"insert": [
        {"after_sequence": 1, "type": "MoneyDeposited", "data": {"amount_cents": 1}}
    ]});
    let what_if = Request::post(&format!("{account}/what-if"), insert.to_string());
    for (request, unmodified) in [
        (Request::get(&format!("{account}?at_sequence=2")), 304),
        (Request::get(&format!("{account}/diff?from=1&to=2")), 304),
        (what_if, 412),
    ] {
        for (header, value, status) in [
            ("If-Match", "\"2\"", 200),
            ("If-Match", "\"2.0\"", 200),
            ("If-Match", "\"2.9\"", 412),
            ("If-Match", "\"1\"", 412),
            ("If-Match", "W/\"2\"", 412),
            ("If-Match", "2", 400),
            ("If-None-Match", "\"2.9\"", 200),
            ("If-None-Match", "\"2.0\"", unmodified),
            ("If-None-Match", "\"1\"", 200),
            ("If-None-Match", "\"2\"", unmodified),
            ("If-None-Match", "W/\"2\"", unmodified),
        ] {
            let response = fixture.send(&request.clone().header(header, value));
            let what = format!("{request:?} {header}: {value}: {}", response.text());
            assert_eq!(response.status, status, "{what}");
            let etag = (status < 400).then_some("\"2.0\"");
            assert_eq!(response.header("ETag"), etag, "{what}");
            let is_weak = header == "If-Match" && value.starts_with("W/");
            assert_eq!(response.text().contains("weak"), is_weak, "{what}");
        }
    }
    let refused = fixture.send(&deposit_if("If-Match", "W/\"2\""));
    assert_problem(&refused, 412, "sequence-mismatch");
    assert!(refused.text().contains("weak"), "{}", refused.text());
    assert_eq!(refused.json()["current_sequence_number"], 2);
}
