//! Application routes get the node's errors, limits, CORS, traces and metrics.

use std::net::SocketAddr;

use bytes::Bytes;
use harness::http::{Connection, Request};
use phalanx::axum::extract::ConnectInfo;
use phalanx::axum::routing::any;

use super::*;
use crate::members::Members;

#[test]
fn every_member_sends_commands_and_answers_with_the_nodes_problems() {
    let members = Members::new(|| program().routes("/bank", bank));
    let nodes = members.start_all();
    assert_eq!(
        nodes[0].request("POST", "/bank/accounts/a-1").send().body,
        "1"
    );

    for node in &nodes {
        let deposit = node.request("POST", "/bank/accounts/a-1/deposits");
        let deposit = deposit.header("Idempotency-Key", "once");
        let reply = deposit.json(json!({"amount_cents": 5})).send();
        assert_eq!(reply.json(), json!({"sequence_number": 2}));

        let own = node.request("POST", "/bank/accounts/a-1").send();
        let body = json!({"owner": "Ada", "currency": "EUR"});
        let stock = node.command("account", "a-1", "OpenAccount", body).send();
        let code = stock.json()["code"].as_str().unwrap().to_owned();
        let problem = assert_problem(&own, stock.status, &code);
        assert_eq!(problem["instance"], "/bank/accounts/a-1");
    }
}

#[test]
fn a_handler_gets_the_address_of_its_client() {
    let peer = |_: Client| -> Router {
        let handler =
            |ConnectInfo(peer): ConnectInfo<SocketAddr>| async move { peer.ip().to_string() };
        Router::new().route("/peer", any(handler))
    };
    let node = TestNode::start(program().routes("/own", peer));
    assert_eq!(node.get("/own/peer").send().body, "127.0.0.1");
}

#[test]
fn the_longest_prefix_of_whole_segments_is_chosen() {
    let named = |name: &'static str| {
        move |_: Client| -> Router { Router::new().fallback(move || async move { name }) }
    };
    let builder = program()
        .routes("/api", named("outer"))
        .routes("/api/admin/", named("inner"))
        .routes("/bank", bank);
    let node = TestNode::start(builder);

    for (path, expected) in [
        ("/api/x", "outer"),
        ("/api/administrators", "outer"),
        ("/api/admin/x", "inner"),
    ] {
        assert_eq!(node.get(path).send().body, expected, "{path}");
    }
    assert_problem(&node.get("/apis/x").send(), 404, "not-found");
    assert_problem(&node.get("/bank/nothing").send(), 404, "not-found");
    let wrong = node.get("/bank/accounts/a-1").send();
    assert_eq!((wrong.status, wrong.header("allow")), (405, Some("POST")));
}

#[test]
fn bodies_have_the_nodes_limit_and_not_axums() {
    const LIMIT: usize = 3 * 1024 * 1024;
    let length = |_: Client| -> Router {
        let handler = |body: Bytes| async move { body.len().to_string() };
        Router::new().route("/length", post(handler))
    };
    let node = TestNode::start_with(program().routes("/upload", length), |settings| {
        settings.http.max_body_bytes = LIMIT;
        settings.transport.max_message_bytes = 4 * LIMIT;
    });

    let largest = node.request("POST", "/upload/length");
    assert_eq!(
        largest.json("x".repeat(LIMIT)).send().body,
        LIMIT.to_string()
    );

    let mut connection = Connection::open(address(&node)).unwrap();
    let over = LIMIT + 1;
    let head = format!(
        "POST /upload/length HTTP/1.1\r\nHost: localhost\r\nContent-Length: {over}\r\n\r\n"
    );
    connection.write(head.as_bytes()).unwrap();
    assert_eq!(connection.read_response(false).unwrap().status, 413);
    let mut connection = Connection::open(address(&node)).unwrap();
    let empty = connection.send(&Request::post("/upload/length", ""));
    assert_eq!(empty.unwrap().text(), "0");
}

#[test]
fn browsers_are_held_to_the_nodes_origins() {
    const TRUSTED: &str = "https://shop.example";
    let routes = |client: Client| bank(client).route("/any", any(|| async { "reached" }));
    let node = TestNode::start_with(program().public_routes("/bank", routes), |settings| {
        settings.http.allowed_origins = vec![TRUSTED.to_owned()];
    });

    for path in ["/bank/accounts/a-1", "/bank/any"] {
        let preflight = node.request("OPTIONS", path).header("Origin", TRUSTED);
        let preflight = preflight
            .header("Access-Control-Request-Method", "POST")
            .send();
        assert_eq!(preflight.status, 204);
        assert_eq!(
            preflight.header("access-control-allow-origin"),
            Some(TRUSTED)
        );
        let methods = preflight.header("access-control-allow-methods").unwrap();
        assert!(methods.contains("POST"), "{methods}");
    }
    let from = |origin| {
        node.request("POST", "/bank/any")
            .header("Origin", origin)
            .send()
    };
    assert_problem(&from("https://other.example"), 403, "forbidden");
    assert_eq!(from(TRUSTED).body, "reached");
}

#[test]
fn commands_join_the_requests_trace_and_metrics_name_the_pattern() {
    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
    let node = TestNode::start(program().routes("/traced", bank));

    for id in ["a-1", "a-2"] {
        let open = node.request("POST", &format!("/traced/accounts/{id}"));
        let open = open.header("traceparent", &format!("00-{TRACE}-00f067aa0ba902b7-01"));
        assert_eq!(open.send().status, 200);
    }
    assert_eq!(node.get("/traced/a-3").send().status, 404);

    let history = node.get("/v1/aggregates/account/a-1/events").send().body;
    assert!(history.contains(TRACE), "{history}");
    let requests = |route, status| {
        let labels = [("route", route), ("status", status)];
        metric(&node, "phalanx_http_requests_total", labels)
    };
    assert_eq!(requests("/traced/accounts/{id}", "200"), Some(2));
    assert_eq!(requests("/traced/*", "404"), Some(1));
}
