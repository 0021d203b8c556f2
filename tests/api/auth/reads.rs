//! Entity tags of views, and the window in which `after=` justifies a read.

use harness::client::{self, deposit, fresh_after};
use harness::http::Request;
use harness::wait;

use super::{SOON, Secured};
use crate::cases::{Fixture, assert_problem};

#[test]
fn rows_and_pages_answer_304_until_they_change_and_are_private() {
    let secured = Secured::new();
    secured.open("ada", "ada");
    for target in ["/v1/views/accounts/ada", "/v1/views/accounts"] {
        let first = secured.get("ada", target);
        let tag = first.header("ETag").unwrap();
        let again = Request::get(target).header("If-None-Match", &format!("\"x\", {tag}"));
        let unchanged = secured.send("ada", again.clone());
        assert_eq!((unchanged.status, unchanged.body.len()), (304, 0));
        for answer in [&first, &unchanged] {
            assert_eq!(answer.header("ETag"), Some(tag));
            assert_eq!(answer.header("Cache-Control"), Some("private, no-cache"));
            assert_eq!(answer.header("Vary"), Some("Authorization"));
        }

        // Increase the view's lag without changing its rows.
        let act = |action| Request::new("POST", &format!("/v1/projections/accounts/{action}"));
        assert_eq!(secured.send("ops", act("pause")).status, 200);
        assert_eq!(secured.send("ada", deposit("ada", 1)).status, 200);
        wait::until("the view lags", SOON, || {
            (secured.get("ada", target).json()["lag"]["events"] != 0).then_some(())
        });
        assert_eq!(secured.send("ada", again.clone()).status, 304);
        assert_eq!(secured.send("ops", act("resume")).status, 200);
        wait::until("the rows change", SOON, || {
            (secured.send("ada", again.clone()).status == 200).then_some(())
        });
    }
}

#[test]
fn after_justifies_a_read_only_within_the_window() {
    let mut fixture = Fixture::with(|setup| setup.set("HTTP__AFTER_WRITE_WINDOW_S", 3));
    let position = client::store(&mut fixture.node.client(), &client::open("a"));
    let read = fresh_after("a", &position);
    assert_eq!(fixture.send(&read).status, 200);
    let late = wait::until("the window has passed", SOON, || {
        Some(fixture.send(&read)).filter(|answer| answer.status != 200)
    });
    assert_problem(&late, 428, "justification-required");
    assert!(late.text().contains("within 3 s"), "{}", late.text());
    assert_eq!(fixture.node.metric("phalanx_late_reads_total"), Some(1.0));
    let justified = read.clone().header("Phalanx-Justification", "fraud-check");
    assert_eq!(fixture.send(&justified).status, 200);

    // After a restart, the node looks up the write's time in the history.
    fixture.stop_and_restart();
    let shard = position.split(':').next().unwrap();
    assert_eq!(
        fixture
            .send(&fresh_after("a", &format!("{shard}:0")))
            .status,
        428
    );
    client::store(&mut fixture.node.client(), &deposit("a", 1));
    assert_eq!(fixture.send(&read).status, 200);
    fixture.setup = fixture.setup.clone().set("HTTP__AFTER_WRITE_WINDOW_S", 600);
    fixture.stop_and_restart();
    assert_eq!(fixture.send(&read).status, 200);
}
