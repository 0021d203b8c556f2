//! While engines crash or cannot start, requests get 503. Everything recovers afterwards.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::Duration;

use harness::erasure::erase_request;
use harness::http::Request;
use harness::node::binary;
use harness::sse::Stream;
use harness::{temp_dir, wait};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::engines::{engines, kill_engines};
use super::{Modules as _, command, post, put, subscribe, tally, two_shards};
use crate::cases::Fixture;

/// Longer than a failing effect is retried before it is parked.
const OUTAGE: Duration = Duration::from_secs(3);
const VIEWS: [&str; 2] = ["tally_totals", "tally_states"];
/// The state is so large that its latest value is kept only in the engine.
const FIRST: &str = "
    t.initial = {total: 0, padding: 'x'.repeat(100_000)};
    t.events.Added.evolve = (state, data) => ({...state, total: state.total + data.amount});
    t.erase = () => []; view.keepsErased = true;
    m.views.tally_states = {from: 'tally', key: 'id', columns: {id: 'text', total: 'integer'}};
    m.publications.tally_erasures = {events: {erased: {type: 'object'}}, on: {}, onErased: {tally: () => ({type: 'erased'})}};";
/// Reading an earlier event needs an engine.
const UPCAST: &str = "Object.assign(t.events.Added, {version: 2, upcast: {1: (old) => old}});";
/// Loading takes so long that no engine gets to answer before it is killed.
const SLOW_LOAD: &str = "for (let turn = 0; turn < 5e6; turn++);";

fn prepare(site: &Fixture, statements: &str) {
    site.deploy("tally", &tally("tally", FIRST));
    site.add("tally/old", 1);
    site.add("tally/gone", 1);
    site.ok(&erase_request("tally/gone"));
    site.deploy(
        "tally",
        &tally("tally", &[FIRST, UPCAST, statements].concat()),
    );
    for id in ["cached", "cached", "cached", "leaving"] {
        site.add(&format!("tally/{id}"), 1);
    }
    wait_for_views(site);
    // Checking its body needs an engine, so it is scheduled now, to be due during the outage.
    let later = "/v1/aggregates/tally/later/commands/Add?delay=2s";
    site.ok(&post(later, json!({"amount": 7})).key("later"));
}

fn wait_for_views(site: &Fixture) {
    for view in VIEWS {
        site.wait_for(&format!("/v1/views/{view}/cached"), "/total", json!(3));
        site.wait_for(&format!("/v1/projections/{view}"), "/rebuild", json!(null));
    }
}

/// Requests that need an engine and are safe to retry.
fn requests() -> Vec<Request> {
    let reads = [
        "aggregates/tally/cached",
        "aggregates/tally/old/events",
        // A state at a sequence number may come from the cache of folded states.
        "aggregates/tally/old?as_of=2999-01-01T00:00:00Z",
        "aggregates/tally/cached/diff?from=1&to=2",
        "events/search",
        "export",
    ];
    let get = |it| Request::get(&format!("/v1/{it}")).header("Phalanx-Justification", "operator");
    let writes = [
        command("tally/new", "Add", json!({"amount": 1})).key("once"),
        Request::new("POST", "/v1/aggregates/tally/leaving/erase?dry_run=true"),
        put("other", tally("other", SLOW_LOAD)),
    ];
    reads.into_iter().map(get).chain(writes).collect()
}

/// Sends `requests()`, and starts rebuilds and subscriptions. Returns a stream of all events.
fn work_in_outage(site: &Fixture, is_expected: fn(u16) -> bool) -> Stream {
    let answers = requests().into_iter().map(|it| site.send_once(&it));
    let wrong = answers.filter(|it| !is_expected(it.status));
    let wrong: Vec<_> = wrong.map(|it| format!("{:.400}", it.text())).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    for view in VIEWS {
        site.ok(&Request::new(
            "POST",
            &format!("/v1/projections/{view}/rebuild"),
        ));
    }
    site.ok(&subscribe("feed", "tally_feed"));
    site.ok(&subscribe("erasures", "tally_erasures"));
    let stream = Stream::open(site.node.address, "/v1/events?after=start", None);
    wait::let_pass(OUTAGE);
    stream
}

fn assert_healed(site: &Fixture, mut stream: Stream) {
    let subjects = super::each(&stream.events(5).into(), "subject");
    assert_eq!(
        subjects,
        json!(["old", "cached", "cached", "cached", "leaving"])
    );
    site.wait_for("/v1/aggregates/tally/later", "/state/total", json!(7));
    for request in requests() {
        let answer = site.answer(&request);
        assert!(answer.status < 300, "{}", answer.text());
    }
    wait_for_views(site);
    for view in VIEWS {
        assert_eq!(site.get(&format!("/v1/views/{view}/old"))["total"], 1);
        assert_eq!(
            site.get(&format!("/v1/projections/{view}"))["dead_letters"],
            0
        );
    }
    site.pull("feed", 7);
    assert_eq!(site.pull("erasures", 1)[0]["subject"], "gone");
    assert_eq!(site.node.metric("phalanx_quarantines_total"), Some(0.0));
    assert_eq!(site.get("/v1/modules/tally/logs")["entries"], json!([]));
}

#[test]
fn engines_that_cannot_start_leave_nothing_behind() {
    let directory = temp_dir();
    let program = directory.path().join("phalanx");
    // Copy in a subprocess, so that no other test's child inherits the open file.
    let copied = Command::new("cp").arg(binary()).arg(&program).status();
    assert!(copied.unwrap().success());
    let site = Fixture::with(|setup| {
        (setup.set("CLUSTER__SHARDS", 1)).built_as(program.to_str().unwrap())
    });
    prepare(&site, "");
    fs::set_permissions(&program, Permissions::from_mode(0o644)).unwrap();
    kill_engines(&site.node);
    let stream = work_in_outage(&site, |status| status == 503);
    fs::set_permissions(&program, Permissions::from_mode(0o755)).unwrap();
    assert_healed(&site, stream);
}

#[test]
fn engines_that_keep_being_killed_leave_nothing_behind() {
    let site = Fixture::with(|setup| setup.set("CLUSTER__SHARDS", 1));
    prepare(&site, SLOW_LOAD);
    kill_engines(&site.node);
    let stream = std::thread::scope(|scope| {
        // A request may succeed if the killing thread stalls.
        let work = scope.spawn(|| work_in_outage(&site, |status| status == 503 || status < 300));
        while !work.is_finished() {
            for engine in engines(&site.node) {
                let _gone = kill_process(Pid::from_raw(engine).unwrap(), Signal::KILL);
            }
            wait::let_pass(Duration::from_millis(5));
        }
        work.join().unwrap()
    });
    assert_healed(&site, stream);
}

#[test]
fn an_error_that_quotes_an_outage_is_still_that_of_the_module() {
    let site = Fixture::with(|setup| two_shards(setup).set("MODULES__VERIFY_SAMPLE", 0));
    site.deploy("tally", &tally("tally", ""));
    site.add("tally/a", 1);
    let quoting =
        "t.events.Added.upcast[1] = () => { throw new Error('the module cannot run now'); };";
    site.deploy("tally", &tally("tally", &[UPCAST, quoting].concat()));
    let history = site.answer(&Request::get("/v1/aggregates/tally/a/events"));
    assert_eq!(history.code(), "aggregate-quarantined");
}
