//! Fixture contents added in format 4: a module of `api: 2` with scoped views, a named store, a recorded
//! skip and a cron timer. Its log and its backup are compressed.
//!
//! Never change the recording steps: the checks must also fit existing fixtures.

use harness::backup::segments::{decompressed, objects};
use harness::cluster::SOON;
use harness::erasure::places;
use harness::http::{Client, Request};
use harness::node::{NodeSetup, SHARDS};
use harness::tables::{log_blocks, log_files};
use harness::wait;
use serde_json::{Value, json};

use super::requests::{deploy, get, post, send};
use super::{at, reply, setup, unpack, views};

const METER: &str = "meter/m-1";
const SOURCE: &str = "/v1/modules/meter/versions/1";
const HISTORY: &str = "/v1/aggregates/meter/m-1/events";
const LETTERS: &str = "/v1/projections/readings/dead-letters";
/// A substring of every due time of the cron timer: noon in Tokyo on a leap day.
const LEAP_DAY: &str = "-02-29T03:00:";

/// The cron timer's firing times, once the view shows at least `count`.
fn bills(http: &mut Client, count: usize) -> Vec<String> {
    wait::until("the cron timer has fired", SOON, || {
        let mut row = http.get("/v1/views/meters/m-1").json();
        let bills: Vec<String> = serde_json::from_value(row["bills"].take()).ok()?;
        (bills.len() >= count).then_some(bills)
    })
}

fn cron_timer(page: &Value) -> &Value {
    let mut effects = page["effects"].as_array().expect("a list").iter();
    let timer = effects.find(|it| it["source"] == METER);
    timer.expect("the cron timer is pending")
}

/// Records a skipped dead letter and one timer firing. Effects are paused before the next firing, in 2012.
pub(super) fn begin(setup: &NodeSetup) {
    let mut node = at(setup, "2008-01-01 00:00:00").start();
    let http = &mut node.client();
    deploy(http, "meter", include_str!("meter.js"));
    send(http, METER, "Install", &json!({}));
    for units in [5, -1, 7] {
        send(http, METER, "Read", &json!({"units": units}));
    }
    wait::until("a reading is a dead letter", SOON, || {
        http.get(LETTERS).json()["dead_letters"].get(0).map(drop)
    });
    post(http, &format!("{LETTERS}/skip"), &json!({}));
    node.stop();

    let mut node = at(setup, "2008-03-01 00:00:00").start();
    bills(&mut node.client(), 1);
    node.stop();
}

/// The responses to record or compare, by path. Changes no data.
pub(super) fn answers(http: &mut Client) -> Value {
    json!({
        SOURCE: reply(&http.send(&Request::get(SOURCE))),
        HISTORY: get(http, HISTORY),
        LETTERS: get(http, LETTERS),
    })
}

/// Call after resuming effects. Asserts that missed occurrences fire the timer once, and that views still update.
pub(super) fn finish(http: &mut Client) {
    let bills = bills(http, 2);
    // A test running at noon in Tokyo on a leap day also sees a regular firing.
    let is_regular = |time: &String| time.contains(LEAP_DAY);
    assert!(bills[2..].iter().all(is_regular), "{bills:?}");
    let effects = get(http, "/v1/effects");
    let due = cron_timer(&effects)["due"].as_str().expect("a time");
    assert!(due.contains(LEAP_DAY) && !due.starts_with("2012"), "{due}");

    send(http, METER, "Read", &json!({"units": 100}));
    wait::until("both views have the reading", SOON, || {
        let page = http.get("/v1/views/readings").json();
        let units = page["rows"].as_array()?.iter().map(|row| &row["units"]);
        let meter = http.get("/v1/views/meters/m-1").json();
        (units.eq(&[5, 7, 100]) && meter["units"] == 111).then_some(())
    });
}

#[test]
fn the_fixture_holds_what_the_format_adds() {
    let (directory, answers) = unpack("4", &["data", "backup"]);
    let source = answers["format_4"][SOURCE]["body"].as_str().unwrap();
    assert!(source.contains("api: 2") && source.contains(r#"scope: "aggregate""#));
    let timer = cron_timer(&answers["unfinished"]["/v1/effects"]);
    assert_eq!(timer["cron"], "0 12 29 2 *");
    assert_eq!(timer["due"], "2012-02-29T03:00:00Z");

    let data = directory.path().join("data");
    assert!(!places(&data.join("views-reports.sqlite"), "m-1").is_empty());
    assert!(log_blocks(&data).iter().any(|it| it.mentions("_retries")));
    for (file, _) in log_files(&data) {
        assert_eq!(file.extension().unwrap(), "sst");
    }

    let timeline = directory.path().join("backup/timeline-0");
    assert!(!places(&timeline.join("manifest"), r#""format":3"#).is_empty());
    for shard in 0..SHARDS {
        let segments = objects(&timeline.join(format!("shard-{shard}")), "segment");
        let is_compressed = |path| decompressed(&std::fs::read(path).unwrap()).is_some();
        assert!(!segments.is_empty() && segments.iter().all(is_compressed));
    }
}

#[test]
fn the_named_store_answers_without_a_rebuild() {
    let (directory, answers) = unpack("4", &["data"]);
    let node = setup(directory.path()).start();
    let recorded_views = answers["views"].as_array().unwrap().len();
    assert_eq!(json!(views(&node, recorded_views)), answers["views"]);

    let status = get(&mut node.client(), "/v1/projections/meters");
    assert_eq!(status["store"], "reports", "{status}");
    assert_eq!(status["state"], "running", "{status}");
    assert_eq!(status["rebuild"], Value::Null, "{status}");
    assert_eq!(status["events_handled"], 0, "{status}");
}

#[test]
fn a_searchable_view_gains_the_variants_of_its_words() {
    let (directory, _) = unpack("4", &["data"]);
    let node = setup(directory.path()).start();
    let http = &mut node.client();
    let body = json!({"owner": "Acme™ cœur", "currency": "EUR"});
    send(http, "account/variants", "OpenAccount", &body);
    wait::until("both words are found", SOON, || {
        let page = http.get("/v1/views/accounts?owner[search]=acme&owner[match]=coeur");
        (page.json()["rows"][0]["id"] == "variants").then_some(())
    });
}
