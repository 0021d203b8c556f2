//! Measures the overhead of application routes and of `present`. Each alternates with its baseline under the same load,
//! in an order that changes every round.

use std::thread;
use std::time::Instant;

use harness::http::{Connection, Request};
use harness::{measured, number_from_env};

use super::*;
use crate::presentation::{OPEN, PrivateAccount};

const DEPOSIT: &str = r#"{"amount_cents":1}"#;

/// Replies per second while each request is repeated on its own connection.
fn rate(address: SocketAddr, requests: &[Request], duration: Duration) -> f64 {
    let started = Instant::now();
    let repeat = |request: &Request| {
        let mut connection = Connection::open(address).unwrap();
        let mut replies = 0_u32;
        while started.elapsed() < duration {
            let response = connection.send(request).unwrap();
            assert_eq!(response.status, 200, "{}", response.text());
            replies += 1;
        }
        replies
    };
    let replies: u32 = thread::scope(|scope| {
        let mut clients = Vec::new();
        for request in requests {
            clients.push(scope.spawn(move || repeat(request)));
        }
        clients.into_iter().map(|it| it.join().unwrap()).sum()
    });
    f64::from(replies) / started.elapsed().as_secs_f64()
}

#[test]
#[ignore = "a measurement, for an optimised build: PHALANX_ROUNDS=7 PHALANX_SECONDS=3 PHALANX_CONNECTIONS=64"]
fn measure_a_command_through_an_own_route() {
    let node = TestNode::start(program().routes("/bank", bank));
    let (mut stock, mut own) = (Vec::new(), Vec::new());
    for id in 0..number_from_env("PHALANX_CONNECTIONS", 64) {
        let account = format!("/bank/accounts/{id}");
        assert_eq!(node.request("POST", &account).send().status, 200);
        stock.push(Request::command(
            "account",
            &id.to_string(),
            "Deposit",
            DEPOSIT,
        ));
        own.push(Request::post(&format!("{account}/deposits"), DEPOSIT));
    }
    let median = median_ratio("commands a second", (&node, stock), (&node, own));
    measured("own route to stock route, median", format!("{median:.2}"));
}

#[test]
#[ignore = "a measurement, for an optimised build: PHALANX_ROUNDS=7 PHALANX_SECONDS=3 PHALANX_CONNECTIONS=64"]
fn measure_a_presented_read() {
    let plain = TestNode::start(program());
    let presenting = TestNode::start(Node::builder().aggregate::<PrivateAccount>());
    let reads = |node: &TestNode| {
        let mut reads = Vec::new();
        for id in 0..number_from_env("PHALANX_CONNECTIONS", 64) {
            let reply = node
                .command("account", &id.to_string(), "OpenAccount", OPEN)
                .send()
                .json();
            let position = reply["position"].as_str().unwrap();
            reads.push(Request::get(&format!(
                "/v1/aggregates/account/{id}?after={position}"
            )));
        }
        reads
    };
    let median = median_ratio(
        "reads a second",
        (&plain, reads(&plain)),
        (&presenting, reads(&presenting)),
    );
    measured(
        "presented read to plain read, median",
        format!("{median:.2}"),
    );
}

/// A node, and a request for each connection.
type Load<'a> = (&'a TestNode, Vec<Request>);

/// The median throughput ratio of `own` to `stock`.
fn median_ratio(unit: &str, stock: Load<'_>, own: Load<'_>) -> f64 {
    let duration = Duration::from_secs(number_from_env("PHALANX_SECONDS", 3));
    let rate = |load: &Load<'_>| rate(address(load.0), &load.1, duration);

    let mut ratios = Vec::new();
    for round in 0..number_from_env("PHALANX_ROUNDS", 7) {
        let (of_stock, of_own) = if round.is_multiple_of(2) {
            (rate(&stock), rate(&own))
        } else {
            let of_own = rate(&own);
            (rate(&stock), of_own)
        };
        measured(unit, format!("stock {of_stock:.0}, own {of_own:.0}"));
        ratios.push(of_own / of_stock);
    }

    ratios.sort_by(f64::total_cmp);
    ratios[ratios.len() / 2]
}
