//! The steps of a switch, against a server that plays both clusters under the prefixes `/source` and `/standby`.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc;

use serde_json::{Value, json};

use super::*;

const SOURCE_TOKEN: &str = "token-of-the-source";

fn status_of(state: &str, timeline: u64, seal: Option<u64>) -> Value {
    json!({
        "state": state, "timeline": timeline, "source_timeline": 7, "seal": seal, "positions": [],
        "blockers": [], "source_lost": false, "left_out": [], "standbys": [],
        "node": {"time": "2026-01-01T00:00:00Z", "auth": false, "sinks": [], "endpoints": []},
    })
}

/// Reads a request, and names its step.
fn read_step(socket: &TcpStream) -> &'static str {
    let (mut reader, mut head) = (BufReader::new(socket), String::new());
    while reader.read_line(&mut head).unwrap() > 2 {}
    let length = head
        .lines()
        .find_map(|it| it.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |it| it.parse::<usize>().unwrap())];
    reader.read_exact(&mut body).unwrap();
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let path = head.split(' ').nth(1).unwrap();
    match (path, head.contains(SOURCE_TOKEN), body["dry_run"] == true) {
        ("/source/v1/standby", true, _) => "source",
        ("/source/v1/cluster/seal", true, true) => "dry seal",
        ("/source/v1/cluster/seal", true, false) if body["standby"] == 9 => "seal",
        ("/standby/v1/standby", false, _) => "standby",
        ("/standby/v1/standby/promote", false, true) if body["positions"][0] == 40 => "dry promote",
        ("/standby/v1/standby/promote", false, false) if body["seal"] == 2 => "promote",
        _ => "unexpected",
    }
}

/// Runs a switch, and returns whether it succeeded and its steps. Each entry of `faults` fails its step once with that
/// HTTP status; 0 means no response.
fn play(source: Value, mut faults: Vec<(&'static str, u16)>) -> (bool, Vec<&'static str>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, steps) = mpsc::channel();
    std::thread::spawn(move || {
        for socket in listener.incoming() {
            let mut socket = socket.unwrap();
            let step = read_step(&socket);
            sender.send(step).unwrap();
            let fault = faults.iter().position(|(at, _)| *at == step);
            let code = fault.map_or(200, |index| faults.remove(index).1);
            let body = match step {
                _ if code == 0 => continue,
                "source" => source.clone(),
                "dry seal" | "seal" => json!({"timeline": 7, "seal": 2, "positions": [40]}),
                "promote" => status_of("promoted", 9, None),
                _ => status_of("following", 9, None),
            };
            let response = format!("HTTP/1.1 {code} X\r\nConnection: close\r\n\r\n{body}");
            socket.write_all(response.as_bytes()).unwrap();
        }
    });
    let directory = tempfile::tempdir().unwrap();
    let token_file = directory.path().join("token");
    std::fs::write(&token_file, SOURCE_TOKEN).unwrap();
    let promotion = Promotion {
        source: Some(format!("http://{address}/source")),
        source_token_file: Some(token_file),
        source_lost: false,
        drill: false,
        ignore: Vec::new(),
        accept_differences: false,
        wait: false,
        timeout: Duration::from_secs(60),
        target: Connection {
            url: format!("http://{address}/standby"),
            json: false,
        },
    };
    (promotion.promote().is_ok(), steps.try_iter().collect())
}

#[test]
fn a_switch_seals_after_its_dry_runs_and_repeats_interrupted_steps() {
    let faults = vec![("seal", 503), ("promote", 0), ("promote", 504)];
    let (is_done, steps) = play(status_of("off", 7, None), faults);
    // A slow machine makes more dry runs.
    let first = ["standby", "source", "dry seal", "dry promote"];
    let last = ["seal", "seal", "promote", "promote", "promote"];
    assert!(
        is_done && steps.starts_with(&first) && steps.ends_with(&last),
        "{steps:?}"
    );
}

#[test]
fn a_source_that_is_already_sealed_gets_no_dry_run() {
    let played = play(status_of("off", 7, Some(2)), Vec::new());
    assert_eq!(played, (true, vec!["standby", "source", "seal", "promote"]));
}

#[test]
fn nothing_is_sealed_for_another_timeline_or_after_a_refused_dry_run() {
    let played = play(status_of("off", 8, None), Vec::new());
    assert_eq!(played, (false, vec!["standby", "source"]));
    let played = play(status_of("off", 7, None), vec![("dry promote", 409)]);
    assert_eq!(
        played,
        (false, vec!["standby", "source", "dry seal", "dry promote"])
    );
}

#[test]
fn nothing_is_sealed_if_the_clocks_differ_or_the_standby_lacks_settings() {
    for (fact, value) in [
        ("time", json!("2025-12-31T22:00:00Z")),
        ("time", json!("2026-01-01T02:00:00Z")),
        ("auth", json!(true)),
        ("sources", json!(["bank"])),
    ] {
        let mut source = status_of("off", 7, None);
        source["node"][fact] = value;
        assert_eq!(play(source, Vec::new()), (false, vec!["standby", "source"]));
    }
}
