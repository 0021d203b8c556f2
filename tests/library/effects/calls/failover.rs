//! A leader is killed while its call is in flight. The nodes run this test binary.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};

use harness::client::{command, get};
use harness::cluster::Cluster;
use harness::{temp_dir, wait};
use phalanx::prelude::*;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::cart::{Cart, Charge, Receipt};
use crate::effects::SETTLED_WITHIN;
use crate::program;

const NODE: &str = "SHOP_NODE";
const PROVIDER: &str = "SHOP_PROVIDER";
const MAIN: &str = "effects::calls::failover::program";

/// Sends the provider a line with the node and the key, and reads the receipt's id.
async fn charge(_: Charge, attempt: Attempt) -> Result<Receipt, CallError> {
    let (provider, node) = (std::env::var(PROVIDER)?, std::env::var(NODE)?);
    let mut socket = tokio::net::TcpStream::connect(provider).await?;
    let line = format!("{node} {}\n", attempt.key());
    socket.write_all(line.as_bytes()).await?;
    let mut id = String::new();
    match socket.read_to_string(&mut id).await? {
        0 => Err(CallError::retry("no answer")),
        _ => Ok(Receipt { id }),
    }
}

#[test]
#[ignore = "not a test: the program that the test of this module starts"]
fn program() {
    let node = || Node::builder().aggregate::<Cart>().call(charge);
    program::run("shop", node);
}

/// Accepts a pending request. Returns its node, its key and the socket for the reply.
fn next_request(provider: &TcpListener) -> Option<(u64, String, TcpStream)> {
    let (socket, _) = provider.accept().ok()?;
    socket.set_nonblocking(false).ok()?;
    socket.set_read_timeout(Some(SETTLED_WITHIN)).ok()?;
    let mut line = String::new();
    BufReader::new(&socket).read_line(&mut line).ok()?;
    let (node, key) = line.trim().split_once(' ')?;
    Some((node.parse().ok()?, key.to_owned(), socket))
}

#[test]
fn a_leader_killed_during_a_call_charges_under_one_key() {
    let provider = TcpListener::bind("127.0.0.1:0").expect("a free port");
    provider.set_nonblocking(true).expect("it is a socket");
    let address = provider.local_addr().expect("it is bound").to_string();
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    for (node, setup) in (1_u64..).zip(&mut cluster.setups) {
        *setup = harness::load::patient(program::node(setup.clone(), MAIN))
            .production_timers()
            .set("CLUSTER__SHARDS", 2)
            .set("PROJECTIONS__ENABLED", false)
            .variable(NODE, &node.to_string())
            .variable(PROVIDER, &address);
    }
    cluster.start_all();
    let mut http = cluster.anywhere();
    let pay = command("cart", "c-1", "Pay", &json!({"cents": 500})).key("k");
    let answer = http.send(&pay);
    assert_eq!(answer.status, 201, "{}", answer.text());

    // The provider has taken the money, and its answer never arrives.
    let (leader, key, _unanswered) = wait::until("the provider is called", SETTLED_WITHIN, || {
        next_request(&provider)
    });
    cluster.kill(leader);

    let (mut nodes, mut keys) = (BTreeSet::from([leader]), BTreeSet::from([key]));
    wait::until("the call is settled", SETTLED_WITHIN, || {
        while let Some((node, key, mut socket)) = next_request(&provider) {
            nodes.insert(node);
            keys.insert(key);
            socket.write_all(b"r-1").ok();
        }
        (get(&mut http, "/v1/aggregates/cart/c-1/effects")["effects"] == json!([])).then_some(())
    });
    assert!(nodes.len() > 1, "another node has taken the call over");
    assert_eq!(keys.len(), 1, "{keys:?}");
    let events = get(&mut http, "/v1/aggregates/cart/c-1/events");
    assert_eq!(events.as_array().map(Vec::len), Some(2), "{events}");
    assert_eq!(events[1]["data"], json!({"receipt": {"id": "r-1"}}));
    let status = get(&mut http, "/v1/calls");
    assert_eq!(status["calls"][0]["breaker"], "closed", "{status}");
}
