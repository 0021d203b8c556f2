//! The fixture `format-6-drill`: a standby that was promoted for a drill. The account `a` has a deposit of 1 from
//! production, and one of 2 from the drill.

use std::path::Path;

use harness::backup::file_url;
use harness::client;
use harness::http::Request;
use harness::standby::{Site, assert_refused, follow, promote_request};

use crate::released::recording::{Recording, released};
use crate::released::{assert_keeps, unpack};

const ROW: &str = "/v1/views/accounts/a";

fn for_drill(request: Request) -> Request {
    request.header("Phalanx-Drill", "true")
}

/// A standby that is not started yet, with its data in `data` and its source's backup in `backup`.
fn standby_in(directory: &Path) -> Site {
    let source = file_url(&directory.join("backup"));
    Site::new(1, 2).with(|setup| follow(setup.data_in(&directory.join("data")), &source))
}

#[test]
#[ignore = "records a fixture: PHALANX_OLDER=<binary> PHALANX_FORMAT=<n>"]
fn record_a_fixture() {
    let recording = Recording::new("-drill");
    let backup = recording.path().join("backup");
    std::fs::create_dir(&backup).unwrap();
    let source = Site::new(1, 1).with(|it| released(it).set("BACKUP__URL", file_url(&backup)));
    let mut source = source.serving();
    source.ok(&client::open("a"));
    source.ok(&client::deposit("a", 1));
    let mut drill = standby_in(recording.path()).with(released).following();
    drill.catch_up_with(&source);
    drill.cli(&["standby", "promote", "--drill"]).ok();
    drill.ok(&for_drill(client::deposit("a", 2).key("practised")));
    drill.wait_for(ROW, "/balance_cents", 3);
    recording.save_answers(&drill.ok(&for_drill(Request::get(ROW))).json());
    drill.cluster.stop(1);
    source.cluster.stop(1);
    recording.save_archives(&["data", "backup"]);
}

#[test]
fn a_drill_keeps_its_writes_and_stays_a_drill() {
    let (directory, row) = unpack("6-drill", &["data", "backup"]);
    let mut drill = standby_in(directory.path());
    drill.restart();
    drill.wait_for(ROW, "/balance_cents", 3);
    assert_keeps(&drill.ok(&for_drill(Request::get(ROW))).json(), &row, "row");

    drill.assert_unavailable(&Request::get(ROW), "standby");
    drill.assert_unavailable(&client::deposit("a", 100), "standby");
    assert_refused(&drill.send(&promote_request(1)), "not-a-standby");
    drill.ok(&for_drill(client::deposit("a", 4).key("continued")));
    drill.wait_for(ROW, "/balance_cents", 7);
    drill.stop_and_verify();
}
