//! `restore --undo-erasures` drops no event but the erasures and their cascades.

mod generated;

use harness::backup::{point, restore, resume_effects, state};
use harness::client::{command, expect_success};
use harness::http::{Client, Request};
use harness::node::{Node, NodeSetup};
use harness::unique::deployment;
use serde_json::{Value, json};

use super::{BackupSite, phalanx};

/// `Do` adds a `note`, sets the fields of `set`, and triggers `effects`. An erasure triggers the state's `onErase`.
const MEMBERS: &str = "
export default {api: 3, claims: ['names'], aggregates: {member: {
    initial: {email: null, notes: [], onErase: []},
    unique: {email: (state) => state.email},
    commands: {
        Do: {internal: false, schema: {type: 'object'}, decide: (state, data) => [{type: 'Did', data}]},
        Ignore: {decide: () => []},
    },
    events: {Did: {
        schema: {type: 'object'},
        evolve: (state, {note, set}) => ({...state, ...set, notes: state.notes.concat(note ?? [])}),
        effects: (state, {effects}) => effects ?? [],
    }},
    erase: (state) => state.onErase,
}}};";

fn serving(site: &BackupSite) -> Node {
    let node = site.node("original").set("CLUSTER__SHARDS", 2).start();
    expect_success(&mut node.client(), &deployment(MEMBERS));
    node
}

fn request(id: &str, body: &Value) -> Request {
    command("member", id, "Do?wait=30s", body)
}

/// Sends `Do`, and waits for its effects.
#[track_caller]
fn act(http: &mut Client, id: &str, body: Value) {
    expect_success(http, &request(id, &body));
}

/// Erases a member, and waits for the cascade.
#[track_caller]
fn erase(http: &mut Client, id: &str) {
    let target = format!("/v1/aggregates/member/{id}/erase?wait=30s");
    expect_success(http, &Request::new("POST", &target));
}

/// The effect that sends `Do`.
fn tell(id: &str, body: Value) -> Value {
    json!({"send": "member", "id": id, "command": "Do", "body": body})
}

fn notes(http: &mut Client, id: &str) -> Value {
    state(http, "member", id).unwrap_or_default()["notes"].take()
}

/// Whether a new member can claim the name.
fn claims(http: &mut Client, id: &str, name: &str) -> bool {
    let done = json!({"command": "Do", "body": {"note": "claimed"}});
    let claim = json!({"claim": "names", "value": name, "done": done});
    act(http, id, json!({"effects": [claim]}));
    notes(http, id) == json!(["claimed"])
}

/// Restores the point `end`. Returns the node's setup, the JSON report and the warnings.
#[track_caller]
fn undo(site: &BackupSite, shards: &str, code: i32) -> (NodeSetup, Value, String) {
    let setup = site.plain(shards).set("CLUSTER__SHARDS", shards);
    let flags = ["--point=end", "--undo-erasures", "--json", "--shards"];
    let ran = restore(&setup, &site.url, &[&flags[..], &[shards]].concat());
    assert_eq!(ran.code, Some(code), "{ran:?}");
    (setup, serde_json::from_str(&ran.out).unwrap(), ran.err)
}

/// Resumes effects, and waits until none is pending.
fn settle(http: &mut Client) {
    resume_effects(http);
    harness::wait::until("the effects settle", harness::cluster::SOON, || {
        let listed = http.send(&Request::get("/v1/effects")).json();
        (listed["effects"] == json!([])).then_some(())
    });
}

#[track_caller]
fn verify(mut node: Node, setup: &NodeSetup) {
    node.stop();
    phalanx(&["verify", "--data-dir", setup.data_dir.to_str().unwrap()]).ok();
}

#[test]
fn a_cascade_stays_where_a_shared_aggregate_went_on() {
    let site = BackupSite::new();
    let node = serving(&site);
    let http = &mut node.client();
    let seats = tell("billing", json!({"note": "one seat less"}));
    let hook = [
        tell("team", json!({"note": "ada left", "effects": [seats]})),
        tell("archive", json!({"note": "ada left"})),
        json!({"erase": "member", "id": "diary"}),
    ];
    act(http, "ada", json!({"set": {"onErase": hook}}));
    act(http, "diary", json!({"note": "dear diary"}));
    erase(http, "ada");
    let welcome = tell("bob", json!({"note": "welcome"}));
    let joined = json!({"note": "bob joined", "effects": [welcome]});
    act(http, "team", joined);
    point(http, "end");
    drop(node);

    for shards in ["2", "3"] {
        let (setup, report, warnings) = undo(&site, shards, 3);
        let node = setup.start();
        let http = &mut node.client();
        settle(http);
        assert_eq!(notes(http, "team"), json!(["ada left", "bob joined"]));
        assert_eq!(notes(http, "bob"), json!(["welcome"]));
        assert_eq!(notes(http, "billing"), json!(["one seat less"]));
        assert_eq!(notes(http, "diary"), json!(["dear diary"]));
        assert!(notes(http, "archive").is_null());

        let kept = |aggregate: &str| json!({"aggregate": aggregate, "sequence_number": 1, "command": "Do", "erasure": "member/ada"});
        let expected = json!([kept("member/team"), kept("member/billing")]);
        assert_eq!(report["erasures"]["kept_cascades"], expected);
        let named = "member/team at sequence number 1 (Do from the erasure of member/ada)";
        assert!(warnings.contains(named), "{warnings}");
        assert_eq!(report["left_out"][0]["reason"], "cause-undone");
        assert_eq!(report["left_out"][0]["events"], 1);

        erase(http, "ada");
        let twice = json!(["ada left", "bob joined", "ada left"]);
        assert_eq!(notes(http, "team"), twice);
        assert_eq!(notes(http, "archive"), json!(["ada left"]));
        verify(node, &setup);
    }
}

#[test]
fn a_claim_stays_with_its_new_holder() {
    let site = BackupSite::new();
    let node = serving(&site);
    let http = &mut node.client();
    let release = |name: &str| json!({"release": "names", "value": name});
    let claim = |name: &str| json!({"claim": "names", "value": name});
    let hook = json!({"onErase": [release("taken"), release("untouched")]});
    let effects = [claim("taken"), claim("untouched")];
    act(http, "ada", json!({"set": hook, "effects": effects}));
    erase(http, "ada");
    assert!(claims(http, "eve", "taken"));
    point(http, "end");
    drop(node);

    for shards in ["2", "3"] {
        let (setup, report, warnings) = undo(&site, shards, 3);
        let lost = json!([{"aggregate": "member/ada", "holders": ["member/eve"]}]);
        assert_eq!(report["erasures"]["lost_claims"], lost);
        assert_eq!(report["left_out"], json!([]));
        let named = "member/ada (taken by member/eve)";
        assert!(warnings.contains(named), "{warnings}");

        let node = setup.start();
        let http = &mut node.client();
        settle(http);
        assert_eq!(notes(http, "eve"), json!(["claimed"]));
        assert!(!claims(http, "first", "untouched"));
        // Erasing Ada again frees only what she holds.
        erase(http, "ada");
        assert!(claims(http, "second", "untouched"));
        assert!(!claims(http, "third", "taken"));
        act(http, "eve", json!({"effects": [release("taken")]}));
        assert!(claims(http, "fourth", "taken"));
        verify(node, &setup);
    }
}

#[test]
fn an_erasure_that_resuming_would_repeat_is_named_and_can_be_discarded() {
    let site = BackupSite::new();
    let node = serving(&site);
    let http = &mut node.client();
    let erases = |id: &str| json!([{"erase": "member", "id": id}]);
    act(http, "diary", json!({"note": "dear diary"}));
    act(http, "ada", json!({"set": {"onErase": erases("diary")}}));
    act(http, "boss", json!({"effects": erases("ada")}));
    act(http, "timed", json!({"effects": [{"eraseAt": 0}]}));
    act(http, "scheduled", json!({}));
    let later = Request::new("POST", "/v1/aggregates/member/scheduled/erase?delay=1ms");
    assert_eq!(http.send(&later).status, 202);
    settle(http);
    point(http, "end");

    let (setup, report, warnings) = undo(&site, "2", 0);
    let named = report["erasures"]["pending_again"].as_array().unwrap();
    let mut named: Vec<_> = named.iter().map(|it| it.as_str().unwrap()).collect();
    named.sort_unstable();
    assert_eq!(named, ["member/ada", "member/scheduled", "member/timed"]);
    assert!(
        warnings.contains("erases these aggregates again"),
        "{warnings}"
    );

    let node = setup.start();
    let http = &mut node.client();
    let listed = http.send(&Request::get("/v1/effects")).json();
    for effect in listed["effects"].as_array().unwrap() {
        assert_eq!(effect["command"], "_erase", "{listed}");
        let skip = ["effects", "skip", effect["id"].as_str().unwrap()];
        harness::backup::Ran::asking(node.address, &skip).ok();
    }
    settle(http);
    for id in ["ada", "diary", "timed", "scheduled"] {
        assert!(state(http, "member", id).is_some(), "{id}");
    }
}

#[test]
fn the_doctor_keeps_what_a_module_has_logged_since_a_restored_purge() {
    let site = BackupSite::new();
    let node = serving(&site);
    let http = &mut node.client();
    act(http, "ada", json!({}));
    erase(http, "ada");
    harness::backup::Ran::asking(node.address, &["purge", "--wait"]).ok();
    point(http, "end");
    let (setup, ..) = undo(&site, "2", 0);
    let node = setup.set("LOG__LEVEL", "info,phalanx=debug").start();
    harness::wait::poll(harness::cluster::SOON, || {
        node.log()
            .contains("dropped erased data from memory")
            .then_some(())
    });
    let failed = node.send(&request("bob", &json!({"effects": "no list"})));
    assert_eq!(failed.code(), "module-failed");
    node.send(&Request::get("/v1/doctor"));
    let modules = node.send(&Request::get("/v1/modules")).json();
    let name = modules["modules"][0]["name"].as_str().unwrap();
    let log = node
        .send(&Request::get(&format!("/v1/modules/{name}/logs")))
        .json();
    assert_eq!(log["entries"][0]["level"], "failure", "{log}");
}
