//! A build that is not optimised says so once, and an optimised one says nothing.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::process::Command;

use harness::backup::Ran;
use harness::build::{binary, is_optimised};
use harness::http::Request;

use crate::cases::Fixture;

const OWN_NOTICE: &str = "this build is not optimised";

fn bench(url: &str) -> Ran {
    let mut command = Command::new(binary());
    command.args(["bench", url, "--skip-setup", "--quiet"]);
    command.args("--clients 1 --warmup 0 --duration 50ms --timeout 1s".split(' '));
    Ran::of(command)
}

#[test]
fn a_node_and_the_load_generator_tell_whether_they_are_optimised() {
    let fixture = Fixture::new();
    let url = format!("http://{}", fixture.node.address);
    let notices = usize::from(!is_optimised());

    let log = fixture.node.log();
    assert_eq!(log.matches(OWN_NOTICE).count(), notices, "{log}");
    assert_eq!(log.matches("`make build`").count(), notices, "{log}");
    let said = bench(&url).err;
    assert_eq!(said.matches(OWN_NOTICE).count(), notices, "{said}");
    let of_node = format!("the node at {url} is not optimised");
    assert_eq!(said.matches(&of_node).count(), notices, "{said}");
}

/// `make bench` is optimised, but the node of `make run` is not.
#[test]
fn the_load_generator_names_a_node_that_is_not_optimised() {
    let mut status = Fixture::new().send(&Request::get("/v1/cluster")).json();
    status["unoptimised"] = true.into();
    let status = status.to_string();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    // The port stays ours during the run, whose requests get no answer.
    let once = listener.try_clone().unwrap();
    std::thread::spawn(move || {
        let (mut socket, _) = once.accept().unwrap();
        assert!(socket.read(&mut [0; 4096]).unwrap() > 0);
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}", status.len());
        write!(socket, "{head}\r\n\r\n{status}").unwrap();
    });

    let said = bench(&url).err;

    let notice = format!("the node at {url} is not optimised");
    assert!(said.contains(&notice), "{said}");
}
