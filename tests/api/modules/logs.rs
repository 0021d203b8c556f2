//! A module's `console` output and failed calls, on one node.

use std::fs;
use std::process::{Child, Command};

use base64::Engine as _;
use harness::backup::Ran;
use harness::http::Request;
use harness::node::binary;
use harness::sse::Stream;
use harness::{temp_dir, wait};
use serde_json::{Value, json};

use super::{Modules as _, SOON, command, each, put, serving, tally, text, two_shards};
use crate::cases::{Fixture, assert_problem};

const LOGS: &str = "/v1/modules/talk/logs";

/// Deploys a module whose source map points lines 2 and 3 at lines 8 and 9 of `rules.ts`.
fn talking() -> Fixture {
    let source = "function decide(state, {text, times = 1, fails, data}) {
          while (times--) console.warn(text, {times});
          if (fails) throw new Error(text);
          return [{type: 'Said', data}];
        }
        export default {api: 3, aggregates: {talk: {
          commands: {Say: {schema: {type: 'object'}, decide}}, events: {Said: {evolve: (state) => state}},
        }}};
        //# sourceMappingURL=data:application/json;base64,";
    let map = r#"{"version":3,"sources":["rules.ts"],"names":[],"mappings":"AAMA;AACA;AACA"}"#;
    let map = base64::engine::general_purpose::STANDARD.encode(map);
    let site = serving(&[]);
    site.deploy("talk", &format!("{source}{map}"));
    site
}

fn say(site: &Fixture, body: Value) {
    site.answer(&command("talk/a", "Say", body));
}

#[test]
fn output_and_failures_have_their_source_lines_and_are_bounded() {
    let site = talking();
    say(&site, json!({"text": "secret", "fails": true}));
    say(&site, json!({"times": 0, "data": {"undeclared": 1}}));
    let logs = site.get(LOGS);
    let entries = &logs["entries"];
    assert_eq!(
        each(entries, "level"),
        json!(["warn", "failure", "failure"])
    );
    assert_eq!(
        each(entries, "location"),
        json!(["rules.ts:8", "rules.ts:9", "talk.js"])
    );
    assert_eq!(entries[0]["text"], r#"secret {"times":0}"#);
    assert_eq!(
        entries[1]["text"],
        "Error: secret (in `decide` of talk.Say)"
    );
    assert_eq!(logs["truncated"], false);
    wait::until("the node logs the line", SOON, || {
        site.node.log().find("rules.ts:9")
    });
    assert!(!site.node.log().contains("secret"));
    let later = format!("{LOGS}?after={}", text(&logs["next_after"]));
    assert_eq!(site.get(&later)["entries"], json!([]));
    assert_eq!(
        site.get(&format!("{LOGS}?limit=1"))["entries"],
        json!([entries[2]])
    );

    for _ in 0..20 {
        site.run(
            "talk/a",
            "Say",
            json!({"text": "é".repeat(1500), "times": 10_000}),
        );
    }
    let flooded = site.get(LOGS);
    assert!(flooded.to_string().len() < 200_000);
    assert_eq!(flooded["truncated"], true);
    assert_eq!(
        flooded["entries"][0], entries[1],
        "output displaces no failure"
    );

    let get = |target: &str| site.answer(&Request::get(target));
    assert_problem(&get("/v1/modules/other/logs"), 404, "unknown-module");
    assert_eq!(get(&format!("{LOGS}?after=x")).status, 400);
}

#[test]
fn the_command_follows_across_a_restart_and_escapes_control_characters() {
    struct Running(Child);
    impl Drop for Running {
        fn drop(&mut self) {
            let _gone = self.0.kill().and_then(|()| self.0.wait());
        }
    }

    let (mut site, directory) = (talking(), temp_dir());
    say(&site, json!({"text": "first\n\u{1b}[2J"}));
    let printed = Ran::asking(site.node.address, &["modules", "logs", "talk"]).ok();
    assert!(
        printed.contains(r"node 1 v1 warn rules.ts:8: first\n\u{1b}[2J"),
        "{printed}"
    );

    let file = directory.path().join("output");
    let mut follow = Command::new(binary());
    (follow.args(["modules", "logs", "talk", "--follow", "--url"]))
        .arg(format!("http://{}", site.node.address))
        .stdout(fs::File::create(&file).unwrap());
    let _following = Running(follow.spawn().unwrap());
    let lines_with = |word: &str| {
        let read = || {
            fs::read_to_string(&file)
                .ok()
                .filter(|it| it.contains(word))
        };
        wait::until(word, SOON, read).lines().count()
    };
    assert_eq!(lines_with("first"), 1);
    say(&site, json!({"text": "second"}));
    assert_eq!(lines_with("second"), 2);
    site.kill_and_restart();
    say(&site, json!({"text": "third"}));
    assert_eq!(lines_with("third"), 3);
}

const THROWING: &str =
    "Object.assign(t.events.Added, {version: 2, upcast: {1() { throw new Error('secret'); }}});";

#[test]
fn the_log_of_the_node_quotes_no_error_of_a_replay() {
    let mut site = Fixture::with(|setup| two_shards(setup).set("MODULES__VERIFY_SAMPLE", 0));
    site.deploy("tally", &tally("tally", ""));
    site.add("tally/a", 1);
    site.deploy("tally", &tally("tally", THROWING));
    let refused = site.answer(&command("tally/a", "Remind", json!({})));
    assert_problem(&refused, 500, "aggregate-quarantined");
    let mut stream = Stream::open(site.node.address, "/v1/events?after=start", None);
    assert!(stream.told().data.contains("secret"));
    site.node.stop();
    let log = site.node.log();
    assert!(
        log.contains("quarantined") && !log.contains("secret"),
        "{log}"
    );
}

#[test]
fn a_refused_candidate_logs_nothing() {
    let site = serving(&["tally"]);
    site.add("tally/a", 1);
    assert_eq!(
        site.answer(&put("tally", tally("tally", THROWING))).status,
        409
    );
    assert_eq!(site.get("/v1/modules/tally/logs")["entries"], json!([]));
    let metrics = site.answer(&Request::get("/metrics")).text();
    assert!(!metrics.contains("phalanx_module_failures_total{"));
}
