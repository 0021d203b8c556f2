//! `phalanx dev --seed`.

use std::fs;

use harness::backup::Ran;
use harness::http::Request;
use harness::wait;
use serde_json::{Value, json};

use super::{Dev, Project, RENTALS, TIMEOUT};

/// As an editor on Windows saves it.
const EVENTS: &str = concat!(
    "\u{feff}",
    r#"{"specversion": "1.0", "source": "/bike/a", "type": "Reserved"}"#,
    "\r\n",
    r#"{"specversion": "1.0", "source": "/rental/r", "type": "Started", "data": {"id": "b"}}"#,
    "\r\n\r\n",
);

fn project() -> Project {
    let project = Project::new();
    project.write("rentals.js", RENTALS);
    project.write("events.json", EVENTS);
    project
}

fn wait_bikes(dev: &Dev, ids: &[&str]) {
    let rows: Value = ids
        .iter()
        .map(|id| json!({"id": id, "isOut": true}))
        .collect();
    wait::until("the view has the bikes", TIMEOUT, || {
        (dev.send(&Request::get("/v1/views/bikes")).json()["rows"] == rows).then_some(())
    });
}

#[test]
fn a_seed_fills_views_fires_no_effect_and_is_imported_once() {
    let project = project();
    let start = |arguments: &str| {
        let mut dev = Dev::start(&project, &format!("rentals.js --name shop {arguments}"));
        dev.says("shop version 1 is active");
        dev
    };
    let dev = start("--seed events.json");
    dev.prints("imported 2 events of 2 aggregates");
    let rent = Request::post(
        "/v1/aggregates/rental/r/commands/Start?wait=30s",
        r#"{"id": "c"}"#,
    );
    assert_eq!(dev.send(&rent).json()["sequence_number"], 2);
    wait_bikes(&dev, &["a", "c"]);
    dev.stop();

    let dev = start("--seed events.json");
    dev.prints("Did not seed from events.json, because .phalanx/dev has data. Add --reset");
    wait_bikes(&dev, &["a", "c"]);
    dev.stop();

    let refused = |line: &str| Ran::of(project.command(&format!("dev {line} --listen 0 --reset")));
    refused("rentals.js --seed absent.json").fails(2, "failed to read absent.json");
    project.write("broken.js", RENTALS.replace("required:", "requried:"));
    refused("broken.js --seed events.json").fails(2, "`requried`");
    project.write("bad.json", format!("{EVENTS}{{"));
    refused("rentals.js --seed bad.json").fails(1, "nothing was seeded");
    let dev = start("--quiet");
    wait_bikes(&dev, &["a", "c"]);
    dev.stop();

    wait_bikes(&start("--seed events.json --reset"), &["a"]);
}

#[test]
fn a_bad_seed_names_its_line_and_leaves_nothing() {
    let project = project();
    for (line, words) in [
        (
            r#"{"specversion": "1.0", "source": "/bike/b", "type": "Stolen"}"#,
            "Stolen",
        ),
        (
            r#"{"specversion": "1.0", "source": "/car/b", "type": "Reserved"}"#,
            "`car`",
        ),
        (r#"{"specversion": "1.0","#, "not a CloudEvent"),
    ] {
        project.write("bad.json", format!("{EVENTS}{line}"));
        for words in ["nothing was seeded: bad.json: line 4: ", words] {
            Ran::of(project.command("dev rentals.js --listen 0 --seed bad.json")).fails(1, words);
        }
        assert_eq!(
            fs::read_dir(project.path(".phalanx/dev")).unwrap().count(),
            0
        );
    }
    // What a killed import leaves behind.
    project.write(".phalanx/dev/unfinished/format", "");
    let dev = Dev::start(&project, "rentals.js --seed events.json --reset");
    wait_bikes(&dev, &["a"]);
}
