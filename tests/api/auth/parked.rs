//! A parked event refuses the answers that it would falsify, and no others.

use std::fs;
use std::net::SocketAddr;

use harness::clock::FakeClock;
use harness::cluster::Cluster;
use harness::http::{Client, Request, Response};
use harness::live::{self, Live};
use harness::postgres::Postgres;
use harness::{client, skipped, temp_dir, wait};
use serde_json::{Value, json};

use super::{SOON, Secured, block, by, ids, policy};
use crate::cases::assert_problem;

/// A jar cannot take more than 1,000 cents, in any view but `shelves`.
const MODULE: &str = r#"
const schema = {type: "object", properties: {owner: {type: "string"}, cents: {type: "integer"}}, required: ["owner", "cents"]};
const checked = (cents) => { if (cents > 1000) throw new Error("too much"); return cents; };
const columns = {id: "text", owner: "text", cents: "integer"};
const adding = (keyOf) => ({jar: {Filled: ({owner, cents}, meta, rows) => {
  const id = keyOf(meta.id, owner);
  rows.put({id, owner, cents: (rows.get(id)?.cents ?? 0) + checked(cents)});
}}});
export default {
  api: 3,
  aggregates: {jar: {
    initial: {owner: "", cents: 0},
    commands: {Fill: {schema, decide: (_state, data) => [{type: "Filled", data}]}},
    events: {Filled: {schema, evolve: (state, {owner, cents}) => ({owner, cents: state.cents + cents})}},
  }},
  views: {
    jars: {from: "jar", key: "id", columns, row: ({owner, cents}) => ({owner, cents: checked(cents)})},
    fills: {scope: "aggregate", key: "id", columns, on: adding((id) => `${id}/all`)},
    owners: {key: "id", columns, on: adding((_id, owner) => owner)},
    shelves: {from: "jar", key: "id", columns, links: {jar: {column: "id", view: "jars"}}},
  },
};"#;

const SUM: &str = "group[select]=sum:cents";

/// Each caller may read the jars of a tenant, or those of an owner.
fn jar_policy() -> String {
    let filters = [
        ("acme", "id=acme!*"),
        ("globex", "id=globex!*"),
        ("ann", "owner=ann"),
        ("bob", "owner=bob"),
    ];
    let role = |(name, filter): (&str, &str)| {
        let allow = ["jars", "fills", "shelves"].map(|view| format!("view:{view}?{filter}"));
        format!("[roles.{name}]\nallow = {allow:?}\n{}", block(name, name))
    };
    policy() + &filters.map(role).concat()
}

fn deploy(http: &mut Client, source: &str) {
    let request = Request::new("PUT", "/v1/modules/jars").header("Content-Type", "text/javascript");
    client::expect_success(http, &by("root", request.body(source)));
}

fn fill(http: &mut Client, jar: &str, owner: &str, cents: i64) -> String {
    let body = json!({"owner": owner, "cents": cents}).to_string();
    let request = Request::command("jar", jar, "Fill", body);
    let key = rand::random::<u64>().to_string();
    client::store(http, &by("root", request.key(&key)))
}

fn get(caller: &str, target: &str) -> Request {
    by(caller, Request::get(&format!("/v1/views/{target}")))
}

fn within(lag: &str, request: &Request) -> Request {
    request.clone().header("Phalanx-Max-Lag", lag)
}

/// Ann's jar `acme!a` gets 1, then 1,001 which is parked, then 1. Bob's jar `globex!b` gets 5.
fn park(http: &mut Client) {
    deploy(http, MODULE);
    fill(http, "globex!b", "bob", 5);
    for cents in [1, 1001, 1] {
        fill(http, "acme!a", "ann", cents);
    }
    // This waits until the node has heard of all events.
    client::expect_success(http, &within("0s", &get("root", "shelves")));
    for view in ["jars", "fills", "owners"] {
        let status = by("root", Request::get(&format!("/v1/projections/{view}")));
        wait::until("the view has passed all events", SOON, || {
            (http.send(&status).json()["lag"]["events"] == 0).then_some(())
        });
    }
}

#[track_caller]
fn assert_parked(answer: &Response) {
    assert_problem(answer, 504, "view-behind");
    let lag = &answer.json()["lag"];
    assert_eq!(lag["dead_letters"], 1, "{lag}");
    assert!(lag["events"].as_u64() > Some(0) && lag["seconds"].as_f64() > Some(0.0));
}

/// Runs `test` with a parked event in SQLite, in PostgreSQL, and at a node that forwards its queries.
fn everywhere(test: impl Fn(&mut Client, SocketAddr)) {
    let postgres = Postgres::shared().map_err(|why| skipped("parked events in PostgreSQL", &why));
    let postgres = postgres.ok().map(|it| it.url(&it.database()));
    for store in ["sqlite"].into_iter().chain(postgres.as_deref()) {
        let site = Secured::with_policy(&jar_policy(), |it| it.set("PROJECTIONS__STORE", store));
        let http = &mut site.node.client();
        park(http);
        test(http, site.node.address);
    }
    let directory = temp_dir();
    let file = directory.path().join("policy.toml");
    fs::write(&file, jar_policy()).unwrap();
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(|setup| harness::load::patient(setup).set("AUTH__POLICY_FILE", file.display()));
    for setup in &mut cluster.setups[1..] {
        *setup = setup.clone().set("NODE__ROLES", "command,gateway");
    }
    cluster.start_all();
    park(&mut cluster.client(1));
    test(&mut cluster.client(2), cluster.address(2));
}

#[test]
fn a_parked_event_counts_in_the_lag_and_refuses_what_it_would_falsify() {
    everywhere(|http, _| {
        for request in [
            get("root", "jars/acme!a"),
            get("acme", "fills/acme!a%2Fall"),
            get("ann", "fills/acme!a%2F9"),
            get("root", "owners/nobody"),
            get("root", &format!("jars?{SUM}")),
            get("acme", &format!("jars?{SUM}")),
            get("ann", &format!("fills?{SUM}")),
            get("ann", "jars/acme!a"),
            get("ann", &format!("jars?{SUM}")),
            get("root", &format!("owners?id=bob&{SUM}")),
            get("root", &format!("fills?id[prefix]=acme!a/&{SUM}")),
            get("root", "shelves?group[select]=sum:jar.cents"),
            get("root", "fills?walk[edge]=id,owner&walk[from]=x"),
            get("root", "jars").header("Accept", "text/csv"),
            get("root", &format!("jars?{SUM}")).header("Accept", "text/csv"),
        ] {
            let answer = http.send_once(&request);
            assert_parked(&answer);
            assert_eq!(answer.json()["retryable"], false);
            assert_parked(&http.send_once(&within("1ms", &request)));
            let allowed = http.send_once(&within("1h", &request));
            assert!(matches!(allowed.status, 200 | 404), "{}", allowed.text());
        }
        let page = http.send(&get("root", "fills?page[count]=true"));
        assert_eq!(ids(&page), ["acme!a/all", "globex!b/all"]);
        assert_eq!(page.json().get("total"), Some(&Value::Null));
        let shared = http.send(&get("root", "owners/bob"));
        for lag in [&page.json()["lag"], &shared.json()["lag"]] {
            assert_eq!(lag["dead_letters"], 1);
            assert!(lag["events"].as_u64() >= Some(2), "{lag}");
            assert!(lag["seconds"].as_f64() > Some(0.0), "{lag}");
        }
        let linking = http.send(&get("root", "shelves?page[with]=jar&page[count]=true"));
        assert_eq!(linking.json()["total"], 2);
        assert_eq!(linking.json()["lag"]["dead_letters"], 1);
    });
}

#[test]
fn a_parked_event_leaves_other_keys_and_callers_their_answers() {
    everywhere(|http, _| {
        let mut answers = |request: Request, pointer: &str, value: Value| {
            for request in [within("0s", &request), request] {
                let answer = http.send(&request).json();
                assert_eq!(answer.pointer(pointer), Some(&value), "{answer}");
                assert_eq!(answer["lag"]["dead_letters"], 0, "{answer}");
            }
        };
        answers(get("root", "jars/globex!b"), "/cents", json!(5));
        for (caller, row) in [
            ("root", "jars/acme!"),
            ("globex", "jars/acme!a"),
            ("bob", "fills/acme!a%2Fall"),
        ] {
            answers(get(caller, row), "/code", json!("row-not-found"));
        }
        for (caller, query) in [
            ("root", "jars?id=globex!b&"),
            ("root", "jars?id[in]=globex!b,acme!&"),
            ("root", "jars?id[prefix]=globex!&"),
            ("root", "fills?id[prefix]=globex!b/&"),
            ("globex", "jars?"),
            ("bob", "fills?"),
        ] {
            let read = |rest: &str| get(caller, &format!("{query}{rest}"));
            answers(read(SUM), "/groups/0/sum/cents", json!(5));
            answers(read("page[count]=true"), "/total", json!(1));
        }
        let linked = get("globex", "shelves?group[select]=sum:jar.cents");
        answers(linked, "/groups/0/sum/jar.cents", json!(5));
        let csv = get("globex", "jars").header("Accept", "text/csv");
        assert_eq!(
            http.send_once(&csv).text(),
            "id,owner,cents\r\nglobex!b,bob,5\r\n"
        );
    });
}

#[test]
fn a_position_of_a_parked_event_refuses_only_the_queries_that_it_concerns() {
    let site = Secured::with_policy(&jar_policy(), |it| it.set("CLUSTER__SHARDS", 1));
    let http = &mut site.node.client();
    park(http);
    let after = format!("after={}", fill(http, "acme!a", "ann", 1));
    let own = get("acme", &format!("fills?{after}"));
    assert_parked(&http.send_once(&own));
    assert_parked(&http.send_once(&within("1h", &own)));
    for request in [
        get("globex", &format!("fills?{after}")),
        get("root", &format!("jars/globex!b?{after}")),
        within("0s", &get("root", "jars/globex!b")),
    ] {
        let answer = http.send(&request);
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
}

#[test]
fn live_queries_follow_parked_events_as_they_come_and_go() {
    everywhere(|http, address| {
        let queries = json!({
            "sum": format!("/v1/views/jars?{SUM}"),
            "row": "/v1/views/fills/globex!b%2Fall",
            "list": "/v1/views/fills?page[count]=true",
        });
        let request = |caller| by(caller, live::request(&queries, &json!({})));
        let [mut acme, mut globex] = ["acme", "globex"].map(|it| Live::send(address, &request(it)));
        acme.expect("sum", "/problem/code", "view-behind");
        let list = acme.expect("list", "/result/total", Value::Null);
        assert_eq!(list["lag"]["dead_letters"], 1, "{list}");
        globex.expect("sum", "/result/groups/0/sum/cents", 5);
        globex.expect("row", "/result/cents", 5);
        globex.expect("list", "/result/total", 1);
        let mut patient = Live::send(address, &within("1h", &request("root")));
        patient.expect("sum", "/result/groups/0/sum/cents", 5);

        // This event changes no row of `fills`.
        fill(http, "globex!b", "bob", 1001);
        globex.expect("row", "/problem/code", "view-behind");
        globex.expect("list", "/result/total", Value::Null);
        let skip = Request::post("/v1/projections/fills/dead-letters/skip", "{}");
        client::expect_success(http, &by("root", skip));
        globex.expect("row", "/result/cents", 5);
        deploy(http, &MODULE.replace("> 1000", "> 9000"));
        acme.expect("sum", "/result/groups/0/sum/cents", 1003);
    });
}

/// Waits until the status of `view` has this value.
fn await_status(http: &mut Client, view: &str, pointer: &str, value: impl Into<Value>) {
    let (status, value) = (
        by("root", Request::get(&format!("/v1/projections/{view}"))),
        value.into(),
    );
    wait::until(&format!("{pointer} of {view} is {value}"), SOON, || {
        (http.send(&status).json().pointer(pointer) == Some(&value)).then_some(())
    });
}

/// `action` is the rest of a projection's path, such as `pause`.
fn operate(http: &mut Client, view: &str, action: &str) -> Value {
    let request = Request::post(&format!("/v1/projections/{view}/{action}"), "{}");
    client::expect_success(http, &by("root", request)).json()
}

fn rebuild(http: &mut Client, view: &str) {
    let status = by("root", Request::get(&format!("/v1/projections/{view}")));
    let former = http.send(&status).json()["build"].take();
    operate(http, view, "rebuild");
    wait::until("the view is rebuilt", SOON, || {
        (http.send(&status).json()["build"] != former).then_some(())
    });
}

#[test]
fn a_parked_state_concerns_only_the_readers_of_its_last_valid_row() {
    everywhere(|http, _| {
        let check = |http: &mut Client, parked: u64| {
            await_status(http, "jars", "/dead_letters", parked);
            await_status(http, "jars", "/lag/events", 0);
            let sum = http.send(&get("bob", &format!("jars?{SUM}"))).json();
            assert_eq!(sum["groups"][0]["sum"]["cents"], 5, "{sum}");
            assert_eq!(
                http.send(&get("bob", "jars?page[count]=true")).json()["total"],
                1
            );
            let csv = http.send(&get("bob", "jars").header("Accept", "text/csv"));
            assert_eq!(csv.text(), "id,owner,cents\r\nglobex!b,bob,5\r\n");
            let own = http.send_once(&get("ann", &format!("jars?{SUM}")));
            assert_problem(&own, 504, "view-behind");
            assert_eq!(own.json()["lag"]["dead_letters"], parked);
            assert!(ids(&http.send(&get("ann", "jars"))).is_empty());
        };
        check(http, 1);
        // A rebuild folds all events of a jar at once. This jar has changed hands before it overflows.
        for (owner, cents) in [("bob", 1), ("ann", 1), ("ann", 1001), ("ann", 1)] {
            fill(http, "acme!c", owner, cents);
        }
        check(http, 2);
        rebuild(http, "jars");
        check(http, 2);

        // A jar that has never had a row may be anybody's.
        fill(http, "acme!d", "ann", 1001);
        await_status(http, "jars", "/dead_letters", 3);
        assert_parked(&http.send_once(&get("bob", &format!("jars?{SUM}"))));
        fill(http, "acme!d", "carl", -1000);
        check(http, 2);
    });
}

#[test]
fn no_key_tells_a_caller_which_foreign_aggregate_is_parked() {
    everywhere(|http, _| {
        for view in ["jars", "fills"] {
            for query in [
                "/ID",
                "?id=ID",
                "?id[prefix]=ID",
                "?id=ID&group[select]=count",
            ] {
                let requests = ["acme!a", "acme!z"]
                    .map(|id| get("bob", &(view.to_owned() + &query.replace("ID", id))));
                // `lag.events` counts all records behind the parked event, and a member may announce itself between
                // the two requests. A leak would make every pair differ.
                let mut lags = [Value::Null, Value::Null];
                wait::poll(SOON, || {
                    let [parked, absent] = requests.each_ref().map(|it| http.send(it));
                    assert_eq!(parked.status, absent.status, "{view}{query}");
                    lags = [parked, absent].map(|it| it.json()["lag"].take());
                    (lags[0] == lags[1]).then_some(())
                });
                assert_eq!(lags[0], lags[1], "{view}{query}");
            }
        }
    });
}

#[test]
fn a_permission_on_a_column_that_is_not_shown_gives_no_empty_answer() {
    let site = Secured::with_policy(&jar_policy(), |it| it);
    let http = &mut site.node.client();
    let with_owner = |column: &str| {
        let columns = format!("{{id: \"text\", {column} cents: \"integer\"}}");
        let jars = format!("jars: {{from: \"jar\", key: \"id\", columns: {columns}}},");
        let is_replaced = |line: &&str| line.trim_start().starts_with("jars:");
        let lines = MODULE
            .lines()
            .map(|it| if is_replaced(&it) { &*jars } else { it });
        lines.collect::<Vec<_>>().join("\n")
    };
    let refuses = |http: &mut Client, status: u16, code: &str| {
        for target in [
            "jars",
            "jars/globex!b",
            &format!("jars?{SUM}"),
            "shelves?page[with]=jar",
            "shelves?group[select]=sum:jar.cents",
        ] {
            let answer = http.send_once(&get("bob", target));
            assert_problem(&answer, status, code);
            assert!(answer.text().contains("`owner`"), "{}", answer.text());
        }
    };
    deploy(http, MODULE);
    let filled = format!("jars?after={}", fill(http, "globex!b", "bob", 5));
    assert_eq!(ids(&http.send(&get("bob", &filled))), ["globex!b"]);
    let queries = json!({"q": "/v1/views/jars"});
    let mut live = Live::send(
        site.node.address,
        &by("bob", live::request(&queries, &json!({}))),
    );
    live.expect("q", "/result/rows/0/cents", 5);
    for column in ["owner: {type: \"text\", hidden: true},", ""] {
        deploy(http, &with_owner(column));
        refuses(http, 403, "forbidden");
        await_status(http, "jars", "/state", "running");
    }
    live.expect("q", "/problem/code", "forbidden");
    assert_eq!(ids(&http.send(&get("globex", "jars"))), ["globex!b"]);

    // The pause keeps the rows that lack the column.
    operate(http, "jars", "pause");
    deploy(http, MODULE);
    let answer = http.send_once(&get("bob", "jars"));
    assert_problem(&answer, 503, "not-ready");
    assert!(answer.text().contains("`owner`"), "{}", answer.text());
    assert_eq!(http.send_once(&get("bob", "jars/globex!b")).status, 503);
    operate(http, "jars", "resume");
    live.expect("q", "/result/rows/0/cents", 5);
}

#[test]
fn an_event_with_a_time_in_the_future_does_not_pass_a_bound_on_the_lag() {
    let Some(clock) = FakeClock::create("the lag of events from the future") else {
        return;
    };
    clock.set(3600);
    let mut site = Secured::with_policy(&jar_policy(), |it| clock.given_to(it));
    clock.clean_up_after(&site.node);
    let http = &mut site.node.client();
    park(http);
    operate(http, "shelves", "pause");
    fill(http, "globex!b", "bob", 1);
    site.node.stop();
    clock.set(0);
    site.node = site.setup.start();
    clock.clean_up_after(&site.node);
    let http = &mut site.node.client();
    await_status(http, "jars", "/whole", true);
    for target in ["jars/acme!a", &format!("jars?{SUM}"), "shelves"] {
        let answer = http.send_once(&within("1m", &get("root", target)));
        assert_problem(&answer, 504, "view-behind");
        assert!(
            answer.json()["lag"]["seconds"].as_f64() > Some(60.0),
            "{target}"
        );
    }
}

#[test]
fn a_status_counts_the_skipped_events_that_the_rows_lack() {
    everywhere(|http, _| {
        fill(http, "acme!a", "ann", 1002);
        client::expect_success(http, &within("0s", &get("globex", "fills")));
        assert_eq!(operate(http, "fills", "dead-letters/skip")["skipped"], 2);
        await_status(http, "fills", "/skipped_events", 2);
        rebuild(http, "fills");
        await_status(http, "fills", "/skipped_events", 2);
        // The new code rebuilds the view, and takes all events.
        deploy(http, &MODULE.replace("> 1000", "> 9000"));
        await_status(http, "fills", "/skipped_events", 0);
    });
}
