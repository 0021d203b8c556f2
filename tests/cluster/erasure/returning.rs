//! A member that was down during an erasure and its purge shows the erased data on no route when it returns.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use harness::erasure::{MARKER, PERSON, PURGED_WITHIN, erase_and_start_purge, wait_for_only};
use harness::http::Request;
use harness::{temp_dir, wait};

use super::{backed_up, start_and_plant};

/// How long an answer is read. Streams never end.
const READ_TIME: Duration = Duration::from_secs(2);

/// A target for every GET route of the API, for each aggregate of the person and its view.
fn targets(openapi: &serde_json::Value) -> Vec<String> {
    let mut targets = Vec::new();
    let paths = openapi["paths"].as_object().unwrap().iter();
    for (path, _) in paths.filter(|(_, it)| it["get"].is_object()) {
        for (kind, view) in [("customer", "customers"), ("account", "accounts")] {
            let path = path.replace("{type}", kind).replace("{id}", "ada");
            let path = path.replace("{view}", view).replace("{projection}", view);
            targets.push(path.replace("{key}", "ada"));
        }
    }
    targets.retain(|it| it.starts_with("/v1/") && !it.contains('{'));
    targets.dedup();
    targets
}

fn shows_marker(address: SocketAddr, target: &str) -> bool {
    let mut socket = wait::until("the node listens", PURGED_WITHIN, || {
        TcpStream::connect(address).ok()
    });
    socket.set_read_timeout(Some(READ_TIME)).unwrap();
    let request = Request::get(target).header("Connection", "close");
    socket.write_all(&request.to_bytes(address)).unwrap();
    let (began, mut answer, mut piece) = (Instant::now(), Vec::new(), [0; 4096]);
    while began.elapsed() < READ_TIME
        && let Ok(count @ 1..) = socket.read(&mut piece)
    {
        answer.extend_from_slice(&piece[..count]);
    }
    String::from_utf8_lossy(&answer).contains(MARKER)
}

/// The targets whose answers have the marker. They are asked all at once.
fn showing(address: SocketAddr, targets: &[String]) -> Vec<&str> {
    std::thread::scope(|scope| {
        let asked = targets
            .iter()
            .map(|it| scope.spawn(move || shows_marker(address, it).then_some(it.as_str())));
        let asked: Vec<_> = asked.collect();
        let answers = asked.into_iter();
        answers.filter_map(|it| it.join().unwrap()).collect()
    })
}

#[test]
fn no_route_of_a_member_that_missed_an_erasure_shows_the_erased_data() {
    let directory = temp_dir();
    let mut cluster = backed_up(directory.path());
    start_and_plant(&mut cluster);
    let targets = targets(&cluster.client(3).get("/openapi.json").json());
    wait::until("the routes show the person", PURGED_WITHIN, || {
        let found = showing(cluster.address(3), &targets);
        let expected = ["/v1/events", "/v1/events/search", "/v1/views/customers"];
        expected.iter().all(|it| found.contains(it)).then_some(())
    });
    // In this state, a view does not catch up.
    cluster.store_at(3, &Request::post("/v1/projections/customers/pause", ""));
    cluster.stop(3);
    let mut http = cluster.anywhere();
    erase_and_start_purge(&mut http, &PERSON);
    wait_for_only(&mut http, &PERSON, &["node-3"]);

    // The member cannot hear of the erasure while the others are down.
    cluster.kill(1);
    cluster.kill(2);
    cluster.start(3);
    let address = cluster.address(3);
    wait::until("the node answers", PURGED_WITHIN, || {
        let alive = cluster.client(3).try_send(&Request::get("/v1/types"));
        alive.ok().filter(|it| it.status == 200)
    });
    assert_eq!(showing(address, &targets), [""; 0]);
    cluster.start(1);
    cluster.start(2);
    assert_eq!(showing(address, &targets), [""; 0]);
    cluster.wait_ready(3);
    assert_eq!(showing(address, &targets), [""; 0]);
    let found = cluster.client(3).get("/v1/events/search");
    assert!(found.text().contains("customer/bob"), "{}", found.text());
}
