//! Slips in a program, as its clients and operators see them under the default settings.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use harness::http::{Client, Request, Response};
use harness::node::NodeSetup;
use harness::{contracts, temp_dir, wait};
use phalanx::prelude::*;
use serde_json::json;

use crate::program;

const SOON: Duration = Duration::from_secs(60);
const MAIN: &str = "slips::main";

#[derive(Debug)]
struct Lot;

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
struct State {
    bids: HashMap<u32, u64>,
    winner: Option<u32>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
enum Command {
    Bid {
        #[schemars(range(max = 99))]
        cents: u32,
        note: Option<String>,
        #[serde(default)]
        #[schemars(skip)]
        is_admin: bool,
        #[serde(default)]
        lines: Vec<Line>,
    },
    /// Forty bidders offer the same. With `picks`, one of them wins.
    Tie {
        picks: bool,
    },
    Ponder {},
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct Line {
    note: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Event {
    Bid { is_admin: bool },
    Tied { picks: bool },
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
enum Never {
    #[error("never")]
    Never,
}

impl Aggregate for Lot {
    const TYPE: &'static str = "lot";
    const DESCRIPTION: &'static str = "A lot at an auction.";
    type State = State;
    type Command = Command;
    type Event = Event;
    type Rejection = Never;

    fn decide(_: &State, command: Command, _: &Context<'_>) -> Result<Vec<Event>, Never> {
        Ok(match command {
            Command::Bid { is_admin, .. } => vec![Event::Bid { is_admin }],
            Command::Tie { picks } => vec![Event::Tied { picks }],
            Command::Ponder {} => {
                wait::let_pass(Duration::from_millis(600));
                Vec::new()
            }
        })
    }

    fn evolve(state: &mut State, event: &Event) {
        if let Event::Tied { picks } = event {
            state.bids.extend((0..40).map(|bidder| (bidder, 100)));
            state.winner = state.bids.keys().next().copied().filter(|_| *picks);
        }
    }
}

fn auction() -> NodeBuilder {
    Node::builder().aggregate::<Lot>()
}

#[test]
#[ignore = "the other tests run it as a program"]
fn main() {
    program::run("auction", auction);
}

fn start(builder: NodeBuilder, directory: &Path) -> TestNode {
    TestNode::start_with(builder, |settings| {
        settings.node.data_dir = directory.join("data");
    })
}

#[test]
fn a_client_sends_only_what_the_schema_declares() {
    let node = TestNode::start(auction());
    for (body, pointer) in [
        (json!({"cents": 100}), "/cents"),
        (json!({"cents": 1, "ntoe": "x"}), "/ntoe"),
        (json!({"cents": 1, "is_admin": true}), "/is_admin"),
        (json!({"cents": 1, "lines": [{"ntoe": 1}]}), "/lines/0/ntoe"),
    ] {
        let refused = node.command("lot", "a", "Bid", &body).send();
        assert_eq!(refused.status, 400, "{body}");
        assert_eq!(refused.json()["pointer"], pointer);
    }
    let body = json!({"cents": 99, "note": "x", "lines": [{"note": null}]});
    assert_eq!(node.command("lot", "a", "Bid", body).send().status, 201);
}

#[test]
fn the_programs_own_client_may_set_a_hidden_field_but_not_break_a_range() {
    let node = TestNode::start(auction());
    let bid = |cents| Command::Bid {
        cents,
        note: None,
        is_admin: true,
        lines: Vec::new(),
    };
    let client = node.client();
    assert!(node.block_on(client.send::<Lot>("a", bid(100))).is_err());
    node.block_on(client.send::<Lot>("a", bid(99))).unwrap();
    let events = node.get("/v1/aggregates/lot/a/events").send().json();
    assert_eq!(events[0]["data"], json!({"is_admin": true}));
}

/// Deploys a module whose `Offer` sends `Bid`, with the contract that `exporter` gives.
fn deploy_bidders(node: &TestNode, exporter: &TestNode) -> Response {
    let source = "export default {api: 3, aggregates: {bidder: {
        initial: {},
        commands: {Offer: {schema: {type: 'object'}, decide: (_, data) => [{type: 'Offered', data}]}},
        events: {Offered: {schema: {type: 'object'}, evolve: state => state,
            effects: (_, body) => [{send: 'lot', id: 'a', command: 'Bid', body}]}},
    }}};";
    let contract = exporter.get("/v1/modules/rust/contract").send().json();
    let source = contracts::importing(source, &contracts::parts(&contract, &["lot"]));
    let mut http = Client::new(node.url().trim_start_matches("http://").parse().unwrap());
    let deployment = Request::new("PUT", "/v1/modules/bidders").body(source);
    http.send_once(&deployment.header("Content-Type", "text/javascript"))
}

#[test]
fn a_module_imports_only_what_the_program_exports() {
    let exporter = TestNode::start(auction().export("aggregates.lot.commands"));
    let node = TestNode::start(auction().export("aggregates.lot.commands.Bid"));
    let refused = deploy_bidders(&node, &exporter);
    let text = refused.text();
    assert_eq!(refused.status, 409, "{text}");
    assert!(
        text.contains("`Tie` of `lot`, which `rust` does not export"),
        "{text}"
    );
    assert!(!text.contains("`Bid`"), "{text}");
}

#[test]
#[should_panic(expected = "no `aggregates.lots` to export")]
fn a_misspelt_export_keeps_the_node_from_starting() {
    drop(TestNode::start(auction().export("aggregates.lots")));
}

#[test]
fn a_modules_effect_may_not_break_a_range() {
    let node = TestNode::start(auction().export("aggregates.lot"));
    let deployed = deploy_bidders(&node, &node);
    assert_eq!(deployed.status, 201, "{}", deployed.text());
    let offer = |cents: u32| {
        let body = json!({"cents": cents, "is_admin": true});
        node.command("bidder", "b", "Offer", body).send()
    };
    let refused = offer(100).json();
    let detail = refused["detail"].to_string();
    assert!(detail.contains("`Bid` for `lot` at /cents"), "{refused}");
    assert_eq!(offer(99).json()["sequence_number"], 1);
}

#[test]
fn the_doctor_names_an_evolve_that_is_not_deterministic() {
    let node = TestNode::start(auction());
    for (id, picks) in [("a-unordered", false), ("b-random", true)] {
        let tie = node.command("lot", id, "Tie", json!({"picks": picks}));
        assert_eq!(tie.send().status, 201);
    }
    let finding = wait::until("the finding", SOON, || {
        let report = node.get("/v1/doctor").send().json();
        let mut findings = report["findings"].as_array().unwrap().iter();
        findings.find(|it| it["code"] == "states-differ").cloned()
    });
    let detail = finding["detail"].as_str().unwrap();
    assert!(detail.contains("lot/b-random"), "{detail}");
}

#[test]
fn verify_fails_a_random_state_and_says_what_it_could_not_compare() {
    let directory = temp_dir();
    let verify_after = |id: &str, picks: bool| {
        let node = start(auction(), directory.path());
        let tie = node.command("lot", id, "Tie", json!({"picks": picks}));
        assert_eq!(tie.send().status, 201);
        drop(node);
        let mut verify = program::command(MAIN);
        verify.args(["verify", "--data-dir"]);
        let output = verify.arg(directory.path().join("data")).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        (output.status.code(), text)
    };
    let (code, text) = verify_after("a", false);
    assert_eq!(code, Some(0), "{text}");
    assert!(
        text.contains("NOT COMPARED: 1 recorded states of `lot`"),
        "{text}"
    );
    let (code, text) = verify_after("b", true);
    assert_eq!(code, Some(1), "{text}");
    assert!(
        text.contains("lot/b: `evolve` gives different states"),
        "{text}"
    );
}

#[test]
fn the_log_names_a_command_that_blocks_its_thread() {
    let directory = temp_dir();
    let node = program::node(NodeSetup::new(directory.path()), MAIN).start();
    let pondered = node.send(&Request::command("lot", "a", "Ponder", "{}"));
    assert_eq!(pondered.status, 200);
    wait::until("the log line", SOON, || {
        let log = node.log();
        let mut lines = log
            .lines()
            .filter(|it| it.contains("blocked a runtime thread"));
        lines
            .any(|it| it.contains("lot") && it.contains("Ponder"))
            .then_some(())
    });
}

#[test]
fn a_build_that_forgets_a_type_with_events_does_not_start() {
    let directory = temp_dir();
    let samples = || Node::builder().samples();
    drop(start(auction().samples(), directory.path()));
    // The type has no events yet.
    drop(start(samples(), directory.path()));
    let node = start(auction().samples(), directory.path());
    let open = json!({"owner": "ada", "currency": "EUR"});
    let opened = node.command("account", "a", "OpenAccount", open).send();
    let bid = node.command("lot", "a", "Bid", json!({"cents": 1})).send();
    assert_eq!((opened.status, bid.status), (201, 201));
    drop(node);

    let refusal = |builder: NodeBuilder| {
        let start = std::panic::AssertUnwindSafe(|| start(builder, directory.path()));
        let panic = std::panic::catch_unwind(start).expect_err("the node started");
        *panic.downcast::<String>().unwrap()
    };
    let text = refusal(samples());
    assert!(text.contains(r#".retired("lot")"#), "{text}");
    let text = refusal(auction());
    assert!(text.contains(r#".retired("account")"#), "{text}");

    let node = start(samples().retired("lot"), directory.path());
    assert_eq!(node.get("/v1/types/lot").send().status, 404);
    drop(node);
    let node = TestNode::start_with(auction().samples(), |settings| {
        settings.node.data_dir = directory.path().join("data");
        settings.modules.samples = Some(false);
    });
    assert_eq!(node.get("/v1/types/account").send().status, 404);
    assert_eq!(node.get("/v1/aggregates/lot/a/events").send().status, 200);
}

#[test]
fn the_examples_keep_overflow_checks_and_assertions_in_optimised_builds() {
    for manifest in [
        include_str!("../../examples/guest-list/Cargo.toml"),
        include_str!("../../examples/conduit/Cargo.toml"),
    ] {
        let manifest: toml_edit::DocumentMut = manifest.parse().unwrap();
        let release = &manifest["profile"]["release"];
        for key in ["overflow-checks", "debug-assertions"] {
            assert_eq!(release[key].as_bool(), Some(true));
            assert_eq!(release["package"]["*"][key].as_bool(), Some(false));
        }
    }
}
