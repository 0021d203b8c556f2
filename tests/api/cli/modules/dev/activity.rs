//! The lines that `phalanx dev` prints for requests, effects, timers and parked items.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use harness::http::{Client, Request};
use harness::wait;
use serde_json::{Value, json};

use super::{Dev, Project, RENTALS, TIMEOUT};
use crate::cases::Fixture;

fn serving(project: &Project, arguments: &str) -> Dev {
    project.write("rentals.js", RENTALS);
    let mut dev = Dev::start(project, arguments);
    dev.says("version 1 is active");
    dev
}

/// `path` is `type/id/Command`, and may end in a query.
fn command(path: &str, body: Value) -> Request {
    let (aggregate, name) = path.rsplit_once('/').unwrap();
    let target = format!("/v1/aggregates/{aggregate}/commands/{name}");
    Request::post(&target, body.to_string())
}

fn reserve(id: &str) -> Value {
    json!({"aggregate_type": "bike", "aggregate_id": id, "command": "Reserve"})
}

fn post(target: &str, body: Value) -> Request {
    Request::post(target, body.to_string())
}

#[test]
fn each_request_has_a_line_without_its_secrets() {
    let project = Project::new();
    let dev = serving(&project, "rentals.js");
    for target in ["/readyz", "/metrics", "/v1/cluster", "/v1/modules", "/"] {
        dev.send(&Request::get(target));
    }
    dev.send(&Request::get("/v1/views/colours").header("Phalanx-Console", "1"));
    let paint = command("bike/a/Paint", json!({"colour": "sesame"})).key("k");
    let paint = paint.header("Authorization", "Bearer sesame");
    let forged = json!({"text": "x\n00:00:00 forged\u{1b}[2J\u{202e}"});
    let batch = json!({"commands": [reserve("b"), reserve("b"), reserve("no id")]});
    let requests = [
        (paint.clone(), "command bike/a Paint Painted\n"),
        (paint, "command bike/a Paint Painted (repeated)\n"),
        (
            command("bike/a/Reserve?dry_run=true", json!({})),
            "Reserve Reserved (dry run)\n",
        ),
        (
            command("bike/a/Reserve?delay=1h", json!({})),
            "command bike/a Reserve scheduled\n",
        ),
        (
            command("rental/r/Refuse", json!({})),
            "command rental/r Refuse rejected: closed\n",
        ),
        (
            command("bike/a/Paint", json!({"colour": 5})),
            "! command bike/a Paint 400 malformed-body: /colour",
        ),
        (
            command("bike/a/Crash", json!({})),
            "! command bike/a Crash 500 module-failed: rentals.js:8: Error: flat tyre",
        ),
        (
            command("bike/a/Crash", forged),
            r"Error: x\n00:00:00 forged\u{1b}[2J\u{202e}",
        ),
        (
            command("bike/%0A%1B/Paint", json!({})),
            r"! command bike/\n\u{1b} Paint 400 invalid-id",
        ),
        (
            Request::get("/v1/aggregates/bike/a").header("Phalanx-Justification", "operator"),
            "read bike/a state 200 OK\n",
        ),
        (
            Request::get("/v1/aggregates/bike/a/events"),
            "read bike/a events 200 OK\n",
        ),
        (
            Request::get("/v1/views/bikes?id=sesame"),
            "view bikes query 200 OK\n",
        ),
        (
            Request::get("/v1/views/bike/changes?ticket=sesame"),
            "! view bike changes 4",
        ),
        (
            Request::get("/v1/aggregate/bike"),
            "! request /v1/aggregate/bike GET 404",
        ),
        (
            post("/v1/commands", batch),
            "batch bike/b Reserve Reserved\n",
        ),
        (
            post("/v1/transactions/Pair", json!({"ids": ["c", "d"]})),
            "transaction bike/c Pair Reserved; bike/d Reserved\n",
        ),
        (
            post("/v1/transactions/Pair", json!({"ids": ["e", "d"]})),
            "transaction bike/d Pair rejected: taken\n",
        ),
        (
            post("/v1/inbox/dock", json!({"id": "1", "bike": "f"})),
            "inbox bike/f Reserve Reserved (from dock)\n",
        ),
        (
            post("/v1/inbox/dock", json!({"id": "2", "bike": "f"})),
            "! inbox bike/f Reserve rejected: taken (from dock)\n",
        ),
        (post("/v1/inbox/dock", json!({"id": "3"})), " no commands\n"),
    ];
    for (request, line) in &requests {
        dev.send(request);
        dev.prints(line);
    }
    dev.prints("batch bike/b Reserve rejected: taken\n");
    dev.prints("! batch bike/no id Reserve 400 invalid-id");
    let printed = dev.printed();
    let is_timed = |line: &&str| line.starts_with(|it: char| it.is_ascii_digit());
    let lines = printed.lines().filter(is_timed).count();
    assert_eq!(lines, requests.len() + 2, "{printed}");
    for hidden in ["sesame", "\u{1b}", "\u{202e}"] {
        assert!(!printed.contains(hidden), "{hidden:?} in {printed}");
    }
}

/// Sets off effects and timers with every kind of outcome, and waits for the lines of those that fail.
fn run_sagas(dev: &Dev) {
    let close = json!({"command": "Close"});
    for (id, effect) in [
        ("done", json!({"id": "a", "done": close})),
        ("handled", json!({"id": "a", "rejected": close})),
        ("stopped", json!({"id": "a"})),
        ("deaf", json!({"id": "b", "done": {"command": "Refuse"}})),
        ("parked", json!({"id": "a", "command": "Crash"})),
    ] {
        dev.send(&command(&format!("rental/{id}/Start?wait=30s"), effect));
    }
    for name in ["Close", "Refuse"] {
        let remind = json!({"after": 1, "command": name});
        dev.send(&command(&format!("rental/{name}/Remind"), remind));
    }
    dev.send(&command("rental/done/Refuse", json!({})));
    dev.send(&command("bike/a/Paint", json!({"colour": "mauve"})));
    for line in [
        "! effect bike/a Reserve rejected: taken (from rental/stopped)\n",
        "! reply rental/deaf Refuse rejected: closed\n",
        "! effect bike/a Crash parked: its target cannot take it: rentals.js:8: Error: flat tyre",
        "! timer rental/Refuse Refuse rejected: closed\n",
        "! view bike/a Painted parked in colours: rentals.js:8: Error: no mauve",
    ] {
        dev.prints(line);
    }
}

#[test]
fn each_effect_timer_and_parked_item_has_a_line() {
    let project = Project::new();
    let mut dev = serving(&project, "rentals.js");
    run_sagas(&dev);
    dev.prints("timer rental/Close Close Closed\n");
    dev.prints("effect bike/a Reserve rejected: taken (from rental/handled)\n");
    dev.send(&command("bike/later/Reserve?delay=1ms", json!({})));
    dev.prints("effect bike/later Reserve Reserved\n");
    assert!(!dev.printed().contains("_schedule"), "{}", dev.printed());
    // A command comes before the effects that it waits for.
    for words in [
        "Started\n",
        "Reserved (from rental/done)\n",
        "reply",
        "Closed\n",
    ] {
        dev.says(words);
    }
    assert!(!dev.printed().contains("WARN"), "{}", dev.printed());
}

#[test]
fn quiet_leaves_the_failures() {
    let project = Project::new();
    let dev = serving(&project, "rentals.js --quiet");
    run_sagas(&dev);
    let printed = dev.printed();
    let is_timed = |line: &&str| line.starts_with(|it: char| it.is_ascii_digit());
    assert_eq!(printed.lines().filter(is_timed).count(), 5, "{printed}");
}

#[test]
fn a_reader_that_stalls_or_leaves_does_not_stop_the_node() {
    let project = Project::new();
    project.write("rentals.js", RENTALS);
    let mut command = project.command("dev rentals.js --listen 0");
    let command = command.stdout(Stdio::piped()).stderr(Stdio::null());
    let mut dev = Dev {
        child: command.spawn().unwrap(),
        output: project.path("unused"),
        read: 0,
        address: ([127, 0, 0, 1], 0).into(),
    };
    let (sender, lines) = std::sync::mpsc::sync_channel(0);
    let output = BufReader::new(dev.child.stdout.take().unwrap());
    let reader =
        std::thread::spawn(move || output.lines().try_for_each(|it| sender.send(it.unwrap())));
    let next = |words: &str| loop {
        let line = lines.recv_timeout(TIMEOUT).expect(words);
        if let Some((_, rest)) = line.split_once(words) {
            break rest.to_owned();
        }
    };
    dev.address = next("http://").split('/').next().unwrap().parse().unwrap();
    next("version 1 is active");

    // These lines exceed the pipe and the queue together.
    let (mut client, long) = (Client::new(dev.address), "x".repeat(900));
    let mut flood = || {
        for _ in 0..1500 {
            assert_eq!(
                client.send(&Request::get(&format!("/v1/{long}"))).status,
                404
            );
        }
    };
    let saved = |dev: &Dev, version: u64| {
        project.write("rentals.js", format!("{RENTALS}// {version}"));
        wait::until("a save is deployed", TIMEOUT, || {
            let target = format!("/v1/modules/rentals/versions/{version}");
            (dev.send(&Request::get(&target)).status == 200).then_some(())
        });
    };
    flood();
    saved(&dev, 2);
    saved(&dev, 3);
    next("lines were dropped");

    drop(lines);
    flood();
    assert!(reader.join().unwrap().is_err());
    saved(&dev, 4);
    assert_eq!(
        dev.send(&self::command("bike/a/Reserve", json!({}))).status,
        201
    );
    dev.stop();
}

#[test]
fn a_production_node_logs_none_of_it_at_any_level() {
    let mut fixture = Fixture::with(|setup| {
        let setup = setup.set("CLUSTER__SHARDS", 1).set("LOG__LEVEL", "trace");
        setup.variable("RUST_LOG", "trace")
    });
    let project = Project::new();
    project.write("rentals.js", RENTALS);
    project.run(&fixture, "deploy rentals.js").ok();
    for request in [
        command("bike/a/Crash", json!({})),
        command("rental/r/Start", json!({"id": "a", "command": "Crash"})),
        command("bike/a/Paint", json!({"colour": "mauve"})),
    ] {
        fixture.node.client().send(&request);
    }
    for warning in [
        "a call into a module failed",
        "an effect is parked",
        "could not be applied and was parked",
    ] {
        wait::until(warning, TIMEOUT, || {
            fixture.node.log().contains(warning).then_some(())
        });
    }
    fixture.node.stop();
    let log = fixture.node.log();
    assert!(log.contains("DEBUG"));
    assert!(!log.contains("flat tyre") && !log.contains("no mauve"));
}

#[test]
fn what_a_subscription_parks_has_a_line() {
    let project = Project::new();
    let dev = serving(&project, "rentals.js");
    let subscribe = Request::new("PUT", "/v1/subscriptions/shop")
        .header("Content-Type", "application/json")
        .body(json!({"publication": "paints", "start": "start"}).to_string());
    assert_eq!(dev.send(&subscribe).status, 201);
    dev.send(&command("bike/a/Paint", json!({"colour": "mauve"})));
    dev.prints("! subscriber bike/a parked in shop: ");
    let printed = dev.printed();
    let line = printed.lines().find(|it| it.contains("subscriber"));
    assert!(
        line.unwrap().contains("rentals.js:8: Error: no mauve"),
        "{printed}"
    );
}
