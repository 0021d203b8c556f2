//! Crowds of readers: they share their work, and make no command fail.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};

use harness::erasure::erase_request;
use harness::http::{Connection, Request, Response};
use harness::node::NodeSetup;
use harness::sse::Stream;
use harness::{client, measured};
use serde_json::{Value, json};

use super::round_trips::calls_of;
use super::{Modules as _, SOON, command, post, subscribe, tally, two_shards};
use crate::cases::Fixture;

const ROOM: &str = "/v1/aggregates/room/a";
const MESSAGES: u64 = 240;
const POSTS: u64 = 20;

/// Makes a tally a chat room. `Add` appends `amount` messages.
const CHAT: &str = "m.views = {}; t.initial = {messages: []};
    t.commands.Add.decide = (_, {amount}) => Array.from({length: amount}, () => ({type: 'Added', data: {amount: 1}}));
    t.events.Added.evolve = (state) => ({messages: [...state.messages, 'x'.repeat(80)]});";
const PRESENT: &str = "t.presented = {};
    t.present = (state, caller) => ({reader: caller.principal, messages: state.messages});";
/// Makes each stored event need an upcaster.
const UPCAST: &str = "Object.assign(t.events.Added, {version: 2, upcast: {1: (old) => old}});";

fn room(statements: &str) -> String {
    tally("room", &format!("{CHAT} {statements}"))
}

/// A node with a room of [`MESSAGES`], and another module.
fn serving(statements: &str, change: impl FnOnce(NodeSetup) -> NodeSetup) -> Fixture {
    let site = Fixture::with(|setup| {
        change(two_shards(setup))
            .set("MODULES__ENGINES", 2)
            .set("HTTP__PRINCIPAL_HEADER", "X-User")
            .set("HTTP__REQUEST_TIMEOUT_MS", 25_000)
    });
    site.deploy("tally", &tally("tally", "m.views = {};"));
    site.deploy("room", &room(statements));
    for _ in 0..MESSAGES / 10 {
        site.add("room/a", 10);
    }
    site
}

/// Opens a watch, and reads its first state.
fn watch(site: &Fixture, aggregate: &str, user: &str) -> Stream {
    let request = Request::get(&format!("{aggregate}/watch")).header("X-User", user);
    let mut stream = Stream::try_send(site.node.address, &request).unwrap();
    assert_eq!(stream.told().kind, "state");
    stream
}

/// Reads a watch up to this sequence number, and returns the state there.
fn state_at(watch: &mut Stream, sequence_number: u64) -> Value {
    loop {
        let mut message = watch.event();
        assert!(message["state"].is_object(), "{message}");
        if message["sequence_number"] == sequence_number {
            return message["state"].take();
        }
    }
}

/// One read of each kind that may call an engine.
fn reads() -> Vec<Request> {
    let insert = json!({"after_sequence": MESSAGES - 1, "type": "Added", "data": {"amount": 1}});
    vec![
        Request::get(ROOM).header("Phalanx-Justification", "operator"),
        Request::get(&format!("{ROOM}?at_sequence=30")),
        Request::get(&format!("{ROOM}/events?limit=30")),
        Request::get(&format!("{ROOM}/diff?from=10&to=20")),
        post(&format!("{ROOM}/what-if"), json!({"insert": [insert]})),
        Request::get("/v1/export?aggregate_type=room"),
        Request::get("/v1/events/search?aggregate_type=room&limit=1"),
    ]
}

/// Sends each request on a connection of its own, and leaves the answers unread.
fn send_all<'a>(site: &Fixture, requests: impl Iterator<Item = &'a Request>) -> Vec<Connection> {
    let send = |request: &Request| {
        let mut connection = Connection::open(site.node.address).unwrap();
        connection.set_read_timeout(SOON).unwrap();
        (connection.write(&request.to_bytes(site.node.address))).unwrap();
        connection
    };
    requests.map(send).collect()
}

fn answers(connections: Vec<Connection>) -> impl Iterator<Item = Response> {
    (connections.into_iter()).map(|mut it| it.read_response(false).unwrap())
}

/// Sends a command to the room, to the other module and to a Rust type, each once. Returns the refusals.
fn refused_commands(site: &Fixture, round: u64) -> Vec<String> {
    let add = |aggregate: &str| command(aggregate, "Add", json!({"amount": 1}));
    let commands = [
        add("room/a"),
        add("tally/a"),
        client::open(&format!("a-{round}")),
        command("room/a", "Remind?delay=1h", json!({})),
    ];
    let answers = commands.iter().map(|it| site.node.send_once(it));
    let refused = answers.filter(|it| it.status >= 300);
    refused.map(|it| it.text()).collect()
}

fn threads(site: &Fixture) -> usize {
    let tasks = fs::read_dir(format!("/proc/{}/task", site.node.process()));
    tasks.unwrap().count()
}

#[test]
fn watchers_and_a_flood_of_reads_hold_no_threads_and_fail_no_command() {
    let site = serving(PRESENT, |setup| setup);
    site.deploy("room", &room(&format!("{PRESENT} {UPCAST}")));
    let user = |number| format!("user-{number}");
    let mut watches = Vec::from_iter((0..300).map(|number| watch(&site, ROOM, &user(number))));
    let before = threads(&site);

    let events = Request::get("/v1/events?aggregate_type=room&after=start");
    let _streams = send_all(&site, std::iter::repeat_n(&events, 60));
    let flood = send_all(&site, reads().iter().cycle().take(210));
    let (mut refused, mut most) = (Vec::new(), before);
    for round in 0..POSTS {
        refused.extend(refused_commands(&site, round));
        most = most.max(threads(&site));
    }

    measured("threads under a crowd", format!("{before} to {most}"));
    assert_eq!(refused, [""; 0]);
    assert!(most < before + 50, "{before} to {most} threads");
    for answer in answers(flood) {
        assert!(matches!(answer.status, 200 | 503), "{}", answer.text());
    }
    for (number, watch) in watches.iter_mut().enumerate() {
        let state = state_at(watch, MESSAGES + POSTS);
        assert_eq!(state["reader"], user(number));
    }
}

#[test]
fn readers_that_fill_the_limits_are_refused_and_commands_are_not() {
    let site = serving(PRESENT, |setup| {
        setup
            .set("ACTORS__MAX_IN_FLIGHT", 8)
            .set("ACTORS__MAX_IN_FLIGHT_PER_SHARD", 8)
            .set("ACTORS__MAX_IN_FLIGHT_PER_AGGREGATE", 4)
    });
    let (reads, is_done) = (reads(), AtomicBool::new(false));
    let (refused, overloaded) = std::thread::scope(|scope| {
        let readers = scope.spawn(|| {
            let mut overloaded = 0;
            while !is_done.load(Ordering::Relaxed) {
                let flood = send_all(&site, reads[..5].iter().cycle().take(100));
                for answer in answers(flood).filter(|it| it.status != 200) {
                    assert_eq!(answer.code(), "overloaded", "{}", answer.text());
                    overloaded += 1;
                }
            }
            overloaded
        });
        let rounds = scope
            .spawn(|| Vec::from_iter((0..POSTS).flat_map(|round| refused_commands(&site, round))));
        let refused = rounds.join();
        is_done.store(true, Ordering::Relaxed);
        (refused.unwrap(), readers.join().unwrap())
    });
    assert_eq!(refused, [""; 0]);
    assert!(overloaded > 0);
}

/// Posts to the room [`POSTS`] times, and waits each time until every watcher has the state. Returns the last states,
/// and the engine calls per post.
fn post_to(site: &Fixture, watches: &mut [Stream]) -> (Vec<Value>, f64) {
    let mut states = Vec::new();
    let calls = calls_of(site, || {
        for _ in 0..POSTS {
            let number = site.add("room/a", 1)["sequence_number"].as_u64().unwrap();
            states = watches.iter_mut().map(|it| state_at(it, number)).collect();
        }
    });
    (states, calls / POSTS as f64)
}

#[test]
fn the_watchers_of_one_audience_share_a_read() {
    let site = serving(PRESENT, |setup| setup);
    let users = Vec::from_iter(["ada", "bob", "eve"].into_iter().cycle().take(60));
    let mut watches = Vec::from_iter(users.iter().map(|user| watch(&site, ROOM, user)));
    let (states, calls) = post_to(&site, &mut watches);
    measured("engine calls for a post with 60 watchers", calls);
    assert!(calls < 20.0, "{calls} calls");
    for (state, user) in states.iter().zip(users) {
        assert_eq!(state["reader"], user);
    }
}

#[test]
fn an_erasure_ends_every_watch_that_shared_its_reads() {
    let site = serving("t.erase = () => [];", |setup| setup);
    let mut watches = Vec::from_iter((0..20).map(|n| watch(&site, ROOM, &format!("user-{n}"))));
    post_to(&site, &mut watches);
    site.ok(&erase_request("room/a"));
    for watch in &mut watches {
        assert_eq!(watch.event()["code"], "aggregate-erased");
    }
    let past = site.answer(&Request::get(&format!(
        "{ROOM}?at_sequence={}",
        MESSAGES + POSTS
    )));
    assert_eq!(past.status, 410, "{}", past.text());
}

/// The events that the node folds from its journal during `work`.
fn replayed_by(site: &Fixture, work: impl FnOnce()) -> f64 {
    let replayed = || site.node.metric("phalanx_replayed_events_total").unwrap();
    let before = replayed();
    work();
    replayed() - before
}

#[test]
fn no_watcher_replays_a_state_for_each_event() {
    let site = serving(PRESENT, |setup| setup);
    site.ok(&client::open("a"));
    for _ in 0..40 {
        site.ok(&client::deposit("a", 1));
    }
    let add = command("room/a", "Add", json!({"amount": 1}));
    let account = client::account_target("a");
    for (aggregate, request) in [(ROOM, add), (account.as_str(), client::deposit("a", 1))] {
        let open = |n| watch(&site, aggregate, &format!("user-{n}"));
        let mut watches = Vec::from_iter((0..10).map(open));
        let replayed = replayed_by(&site, || {
            for _ in 0..POSTS {
                let number = site.ok(&request)["sequence_number"].as_u64().unwrap();
                for watch in &mut watches {
                    state_at(watch, number);
                }
            }
        });
        // Audiences that miss the cache at the same moment each fold the new event.
        assert!(replayed <= (10 * POSTS) as f64, "{aggregate}: {replayed}");
    }
}

#[test]
fn subscriptions_to_a_publication_with_a_state_share_their_folds() {
    let with_state = "feed.withState = true; feed.on.tally.Added =
        (_data, _meta, state) => ({type: 'added', data: {amount: state.messages.length}});";
    let site = serving(with_state, |setup| setup);
    let names = Vec::from_iter((0..10).map(|number| format!("s{number}")));
    for name in &names {
        site.ok(&subscribe(name, "room_feed"));
        let events = site.pull(name, MESSAGES as usize);
        let amounts = super::each(&super::each(&events, "data"), "amount");
        assert_eq!(amounts, Value::from_iter(1..=MESSAGES));
    }
    let calls = calls_of(&site, || {
        for count in MESSAGES + 1..=MESSAGES + POSTS {
            site.add("room/a", 1);
            for name in &names {
                assert_eq!(site.pull(name, 1)[0]["data"]["amount"], count);
            }
        }
    });
    // Each subscription maps each event with one call, and would fold it with another.
    let per_message = calls / (POSTS as f64 * 10.0);
    assert!(per_message < 1.8, "{per_message} calls");
}
