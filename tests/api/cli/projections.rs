//! `phalanx projections` against a real node: output, hints and exit codes.

use std::ops::Range;
use std::process::{Command, Output};
use std::time::Duration;

use harness::http::Request;
use harness::{client, wait};
use serde_json::{Value, json};

use crate::cases::Fixture;

fn phalanx(url: &str, arguments: &[&str]) -> (i32, String, String) {
    let mut command = Command::new(harness::node::binary());
    command
        .arg("projections")
        .args(arguments)
        .args(["--url", url]);
    let Output {
        status,
        stdout,
        stderr,
    } = command.output().expect("it runs");
    let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
    let code = status.code().expect("an exit code");
    (code, text(stdout), text(stderr))
}

#[test]
fn projections_are_listed_paused_and_rebuilt_from_the_command_line() {
    let fixture = Fixture::new();
    let url = format!("http://{}", fixture.node.address);
    let http = &mut fixture.node.client();
    for n in 0..50 {
        client::expect_success(http, &client::open(&format!("p-{n}")));
    }
    let (code, list, _) = phalanx(&url, &["list"]);
    assert_eq!(code, 0);
    assert!(list.starts_with("PROJECTION"), "{list}");
    let listed = |line: &str| {
        let mut cells = line.split_whitespace();
        cells
            .by_ref()
            .take(3)
            .eq(["account_totals", "2", "running"])
    };
    assert!(list.lines().any(listed), "{list}");
    let (_, all, _) = phalanx(&url, &["list", "--json"]);
    let all: Value = serde_json::from_str(&all).expect("JSON");
    assert_eq!(all["projections"].as_array().map(Vec::len), Some(8));

    let paused = phalanx(&url, &["pause", "orders"]);
    assert_eq!(paused, (0, "orders is paused\n".to_owned(), String::new()));
    let resumed = phalanx(&url, &["resume", "orders"]);
    assert_eq!(resumed.1, "orders is running\n");

    let (code, said, progress) = phalanx(&url, &["rebuild", "accounts", "--wait"]);
    assert_eq!(code, 0, "{progress}");
    assert!(said.starts_with("accounts is rebuilt (waited "), "{said}");
    // Without a terminal, any progress is printed as plain lines.
    assert!(
        !progress.contains('\r') && !progress.contains('#'),
        "{progress}"
    );
    let (_, status, _) = phalanx(&url, &["rebuild", "accounts", "--json"]);
    let status: Value = serde_json::from_str(&status).expect("JSON");
    assert_eq!(status["name"], "accounts");

    // While a rebuild is paused, a second one is refused with a hint.
    phalanx(&url, &["pause", "prescriptions"]);
    client::expect_success(
        http,
        &Request::command("prescription", "rx-1", "DraftPrescription", DRAFT),
    );
    assert_eq!(phalanx(&url, &["rebuild", "prescriptions"]).0, 0);
    let (code, _, error) = phalanx(&url, &["rebuild", "prescriptions"]);
    assert_eq!(code, 1);
    assert!(error.contains("rebuild NAME --wait"), "{error}");
    let (_, list, _) = phalanx(&url, &["list"]);
    assert!(list.contains(" %, "), "{list}");
    for metric in [
        "rebuild_events_per_second",
        "rebuild_seconds_left",
        "events_per_second",
    ] {
        let name = format!("phalanx_projection_{metric}");
        wait::until(&name, Duration::from_secs(60), || {
            fixture.node.metric(&name)
        });
    }
    phalanx(&url, &["resume", "prescriptions"]);
    wait::until("the rebuild ends", Duration::from_secs(60), || {
        let (_, list, _) = phalanx(&url, &["list"]);
        (!list.contains(" %, ")).then_some(())
    });
}

const DRAFT: &str = r#"{"patient":"p","prescriber":"d","medication":"m","dosage":"daily","quantity":1,"refills_allowed":0}"#;

#[test]
fn dead_letters_are_shown_and_resolved_from_the_command_line() {
    let fixture = Fixture::new();
    let url = format!("http://{}", fixture.node.address);
    let http = &mut fixture.node.client();
    for id in ["p-1", "p-2"] {
        client::expect_success(http, &client::open(id));
    }
    client::expect_success(http, &client::deposit("p-1", i64::MAX));
    client::expect_success(http, &client::deposit("p-2", 7));
    let (id, shown) = wait::until("a dead letter", Duration::from_secs(60), || {
        let (_, letters, _) = phalanx(&url, &["parked", "account_totals", "--json"]);
        let letters: Value = serde_json::from_str(&letters).expect("JSON");
        let id = letters["parked"][0]["id"].as_str()?.to_owned();
        Some((id, phalanx(&url, &["parked", "account_totals"]).1))
    });
    assert!(
        shown.contains("MoneyDeposited") && shown.contains("64 bits"),
        "{shown}"
    );
    let (code, out, error) = phalanx(&url, &["retry", "account_totals", &id]);
    assert_eq!((code, out.as_str()), (1, ""));
    assert!(
        error.contains(&format!("skip account_totals {id} --url {url}")),
        "{error}"
    );
    let (code, out, error) = phalanx(&url, &["skip", "account_totals", &id]);
    assert_eq!(code, 0, "{error}");
    assert!(
        out.ends_with("has resumed processing this aggregate's events\n"),
        "{out}"
    );
    let (_, none, _) = phalanx(&url, &["parked", "account_totals"]);
    assert_eq!(none, "no parked events\n");
}

const LETTERS: &str = "/v1/projections/account_totals/dead-letters";

/// A node on which every further deposit overflows the total, and so makes a dead letter.
fn with_full_total() -> Fixture {
    let fixture = Fixture::new();
    let http = &mut fixture.node.client();
    client::expect_success(http, &client::open("full"));
    let position = client::store(http, &client::deposit("full", i64::MAX));
    wait_for_view(&fixture, &position);
    fixture
}

fn wait_for_view(fixture: &Fixture, position: &str) {
    let target = format!("/v1/views/account_totals?after={position}&wait=5s");
    client::expect_success(&mut fixture.node.client(), &Request::get(&target));
}

/// Opens accounts and deposits `amounts`. Returns the dead letters once every account so far has one.
fn park(fixture: &Fixture, accounts: Range<usize>, amounts: &[i64]) -> Vec<Value> {
    let (http, total) = (&mut fixture.node.client(), accounts.end);
    for id in accounts.map(|n| format!("p-{n}")) {
        client::expect_success(http, &client::open(&id));
        for amount in amounts {
            client::expect_success(http, &client::deposit(&id, *amount));
        }
    }
    wait::until("the dead letters", Duration::from_secs(60), || {
        let status = http.get("/v1/projections/account_totals").json();
        let all = http.get(&format!("{LETTERS}?limit=1000")).json();
        let all = all["dead_letters"].as_array()?;
        (all.len() == total && status["lag"]["events"] == 0).then(|| all.clone())
    })
}

#[test]
fn all_dead_letters_are_retried_at_once() {
    let fixture = with_full_total();
    let url = format!("http://{}", fixture.node.address);
    park(&fixture, 0..110, &[1]);
    let (code, _, error) = phalanx(&url, &["retry", "account_totals", "--all"]);
    assert_eq!(code, 1);
    assert!(
        error.contains("0 of 110 dead letters") && error.contains("64 bits"),
        "{error}"
    );
    let withdrawal = Request::command("account", "full", "Withdraw", r#"{"amount_cents":110}"#);
    let position = client::store(&mut fixture.node.client(), &withdrawal);
    wait_for_view(&fixture, &position);
    let (code, out, error) = phalanx(&url, &["retry", "account_totals", "--all"]);
    let said = "110 of 110 dead letters are resolved, and 110 events were applied\n";
    assert_eq!((code, out.as_str()), (0, said), "{error}");
    let totals = fixture.send(&Request::get("/v1/views/account_totals"));
    assert!(totals.text().contains(&i64::MAX.to_string()));
    assert_eq!(phalanx(&url, &["skip", "account_totals"]).0, 2);
    assert_eq!(phalanx(&url, &["skip", "nothing", "--all"]).0, 1);
}

#[test]
fn skipping_all_leaves_out_every_failing_event_that_was_stored_before() {
    let fixture = with_full_total();
    // One after the other, so that the dead letters are in this order.
    for n in 0..3 {
        park(&fixture, n..n + 1, &[1, 2]);
    }
    let skip = |query: &str| fixture.send(&Request::post(&format!("{LETTERS}/skip{query}"), ""));
    let counts = |it: &Value| json!([it["skipped"], it["failed"], it["next_cursor"].is_null()]);
    let first = skip("?limit=3").json();
    assert_eq!(counts(&first), json!([3, 0, false]), "{first}");

    let http = &mut fixture.node.client();
    client::expect_success(http, &client::deposit("p-2", 3));
    client::expect_success(http, &client::open("late"));
    client::expect_success(http, &client::deposit("late", 1));
    let parked = || {
        let letters = fixture.send(&Request::get(LETTERS)).json()["dead_letters"].take();
        let letters = letters.as_array().unwrap().iter();
        Value::from_iter(letters.map(|it| json!([it["aggregate_id"], it["sequence_number"]])))
    };
    wait::until("the late event is parked", Duration::from_secs(60), || {
        parked().get(2).map(drop)
    });
    let cursor = first["next_cursor"].as_str().unwrap();
    assert_eq!(skip(&format!("?cursor={cursor}")).json()["skipped"], 3);
    wait::until(
        "only the new events are parked",
        Duration::from_secs(60),
        || {
            let parked = parked();
            let has = |it: Value| parked.as_array().unwrap().contains(&it);
            (has(json!(["p-2", 4])) && has(json!(["late", 2]))).then_some(())
        },
    );
    let url = format!("http://{}", fixture.node.address);
    let (code, out, error) = phalanx(&url, &["skip", "account_totals", "--all"]);
    let said = "2 events were skipped, and 0 events were applied\n";
    assert_eq!((code, out.as_str()), (0, said), "{error}");
    assert_eq!(counts(&skip("").json()), json!([0, 0, true]));
    for query in ["?cursor=x", "?limit=0", "?all=true"] {
        assert_eq!(skip(query).code(), "invalid-query");
    }
}

#[test]
fn what_goes_wrong_says_what_to_do_and_has_an_exit_code() {
    let mut fixture = Fixture::new();
    let url = format!("http://{}", fixture.node.address);
    let (code, out, error) = phalanx(&url, &["pause", "nothing"]);
    assert_eq!((code, out.as_str()), (1, ""));
    assert!(
        error.contains(&format!("phalanx projections list --url {url}")),
        "{error}"
    );
    let (code, _, error) = phalanx(&url, &["retry", "accounts", "7"]);
    assert_eq!(code, 1);
    assert!(error.contains("no parked event"), "{error}");
    assert_eq!(phalanx(&url, &["retry", "accounts", "x"]).0, 2);
    assert_eq!(phalanx(&url, &["rebuild"]).0, 2);
    assert_eq!(phalanx("ftp://x", &["list"]).0, 2);
    fixture.node.stop();
    let (code, _, error) = phalanx(&url, &["list"]);
    assert_eq!(code, 1);
    assert!(error.contains("request to http"), "{error}");
}
