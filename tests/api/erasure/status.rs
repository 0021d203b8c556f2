//! The status of an erasure, and the progress of the purge.

use harness::http::Request;
use harness::wait;
use serde_json::json;

use super::{MARKER, SOON, erase, erased_account, ok, purge, read, register};
use crate::cases::{Fixture, assert_problem};

#[test]
fn the_status_waits_for_the_purge_and_the_progress_counts_it() {
    let fixture = Fixture::new();
    let mut http = fixture.node.client();
    erased_account(&mut http, "a");
    erased_account(&mut http, "b");
    let partial = Request::post("/v1/erasures/purge", r#"{"aggregate_id":"a"}"#);
    assert_problem(&http.send(&partial), 400, "malformed-body");
    let status = ok(&http.send(&read("account/a/erasure")));
    assert_eq!(status, json!({"state": "erased", "waiting_for": ["purge"]}));
    assert_eq!(ok(&http.get("/v1/erasures"))["erased"], 2);

    let started = http.send(&Request::new("POST", "/v1/erasures/purge"));
    assert_eq!(
        (started.status, started.json()),
        (202, json!({"aggregates": 2}))
    );
    let done = json!({"erased": 0, "due": 0, "blocked": 0, "shards": 4, "shards_purged": 4, "waiting_for": []});
    wait::until("the purge is done", SOON, || {
        (http.get("/v1/erasures").json() == done).then_some(())
    });
    assert_eq!(
        ok(&http.send(&read("account/b/erasure")))["state"],
        "purged"
    );
    assert!(!fixture.node.log().contains(MARKER));
}

#[test]
fn the_progress_names_the_views_that_must_be_rebuilt() {
    let fixture = Fixture::new();
    let mut http = fixture.node.client();
    let mut round = 0;
    // A purge may finish between polls, so each poll starts a new one.
    let views = wait::until("the progress names views", SOON, || {
        round += 1;
        erased_account(&mut http, &format!("a-{round}"));
        let started = http.send(&Request::new("POST", "/v1/erasures/purge"));
        assert_eq!(started.status, 202);
        let views = ok(&http.get("/v1/erasures"))["views_to_rebuild"].take();
        (views["account_totals"] == json!([1])).then_some(views)
    });
    assert_eq!(views, json!({"account_totals": [1]}));
    let status = http.send(&read("account/a-1/erasure"));
    assert!(!ok(&status).to_string().contains("account_totals"));
}

#[test]
fn a_purge_rebuilds_only_the_sample_view_with_shared_rows() {
    let fixture = Fixture::new();
    let mut http = fixture.node.client();
    let builds = || {
        ["accounts", "customers", "account_totals"].map(|view| {
            let path = format!("/v1/projections/{view}");
            ok(&fixture.node.client().get(&path))["build"].take()
        })
    };
    assert_eq!(register(&mut http, "c"), "registered");
    let before = builds();
    ok(&http.send(&erase("customer/c", "")));
    erased_account(&mut http, "a");
    purge(&mut http, "account/a");
    purge(&mut http, "customer/c");
    let after = builds();
    assert_eq!(after[..2], before[..2]);
    assert_ne!(after[2], before[2]);
}

#[test]
fn the_status_names_effects_that_have_not_settled() {
    let fixture = Fixture::new();
    let mut http = fixture.node.client();
    assert_eq!(register(&mut http, "c"), "registered");
    ok(&http.send(&Request::new("POST", "/v1/effects/pause")));
    ok(&http.send(&erase("customer/c", "")));
    assert_eq!(
        http.send(&Request::new("POST", "/v1/erasures/purge"))
            .status,
        202
    );
    wait::until("the status names the effects", SOON, || {
        let status = ok(&http.send(&read("customer/c/erasure")));
        assert_eq!(status["state"], "erased");
        status["waiting_for"]
            .as_array()?
            .contains(&json!("effects"))
            .then_some(())
    });
    ok(&http.send(&Request::new("POST", "/v1/effects/resume")));
    purge(&mut http, "customer/c");
}
