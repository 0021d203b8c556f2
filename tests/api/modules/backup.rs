//! Restores, exports, imports and `verify`, all of which need a module's code.

use std::fs;
use std::path::Path;
use std::process::Command;

use harness::backup::{Ran, file_url, point, restore, resume_effects};
use harness::node::{Node, NodeSetup, binary};
use harness::temp_dir;
use serde_json::{Value, json};

use super::{Modules as _, activate, command, each, fixture, tally, text};

const IDS: [&str; 4] = ["a", "b", "c", "d"];
/// Raises the version of `Added`, and adds an event.
const SECOND: &str =
    "t.events.Added.version = 2; t.events.Added.upcast = {1: it => ({...it, by: 1})};
    t.events.Added.schema.properties.by = integer;
    t.events.Cleared = {evolve: () => ({total: 0})};";

fn setup(directory: &Path, name: &str) -> NodeSetup {
    let home = directory.join(name);
    fs::create_dir_all(&home).unwrap();
    NodeSetup::new(&home).set("CLUSTER__SHARDS", 2)
}

pub(super) fn phalanx(arguments: &[&str]) -> Ran {
    let mut command = Command::new(binary());
    command.args(arguments);
    Ran::of(command)
}

/// Writes `tally.js` into a folder of its own, and returns its path.
fn write_tally(directory: &Path, folder: &str, statements: &str) -> String {
    fs::create_dir(directory.join(folder)).unwrap();
    let file = directory.join(folder).join("tally.js");
    fs::write(&file, tally("tally", statements)).unwrap();
    file.display().to_string()
}

/// Adds an amount to each tally, and returns the time of the last event.
fn add_to_all(node: &Node, amount: i64) -> String {
    for id in IDS {
        node.ok(
            &command(&format!("tally/{id}"), "Add", json!({"amount": amount}))
                .key(&format!("add-{amount}")),
        );
    }
    let newest = node.get("/v1/aggregates/tally/d/events?order=desc");
    text(&newest[0]["time"]).to_owned()
}

#[track_caller]
fn assert_totals(node: &Node, total: i64) {
    for id in IDS {
        assert_eq!(node.state(&format!("tally/{id}")), json!({"total": total}));
        node.wait_for(
            &format!("/v1/views/tally_totals/{id}"),
            "/total",
            json!(total),
        );
    }
}

#[test]
fn a_restore_has_the_code_of_its_events_at_any_time_and_number_of_shards() {
    let directory = temp_dir();
    let url = file_url(&directory.path().join("store"));
    let mut original = setup(directory.path(), "original")
        .set("BACKUP__URL", &url)
        .start();
    original.ok(&harness::client::open("a"));
    let before_all = text(&original.history("account/a")[0]["time"]).to_owned();
    original.deploy("tally", &fixture("tally"));
    original.run("tally/a", "Remind", json!({}));
    let before_second = add_to_all(&original, 1);
    original.deploy("tally", &tally("tally", SECOND));
    original.deploy("script", &fixture("script"));
    add_to_all(&original, 2);
    original.run("script/a", "Note", json!({"text": "kept"}));
    original.deploy(
        "tally",
        &tally("tally", &format!("{SECOND} delete t.commands.Add;")),
    );
    original.ok(&activate("tally", 2));
    point(&mut original.client(), "end");
    original.stop();
    phalanx(&["backup", "verify", "--from", &url]).ok();

    // Restore arguments, shard count, active versions, number of stored `tally` versions, expected total.
    let targets: [(&[&str], u32, Value, u64, i64); 5] = [
        (&[], 2, json!({"script": 1, "tally": 2}), 3, 3),
        (
            &["--shards", "5"],
            5,
            json!({"script": 1, "tally": 2}),
            3,
            3,
        ),
        (&["--to", &before_second], 2, json!({"tally": 1}), 1, 1),
        (
            &["--to", &before_second, "--shards", "1"],
            1,
            json!({"tally": 1}),
            1,
            1,
        ),
        (&["--to", &before_all], 2, json!({}), 0, 0),
    ];
    for (index, (arguments, shards, active, stored, total)) in targets.into_iter().enumerate() {
        let setup = setup(directory.path(), &index.to_string()).set("CLUSTER__SHARDS", shards);
        restore(&setup, &url, arguments).ok();
        let mut node = setup.start();
        let modules = node.get("/v1/modules")["modules"].take();
        let versions = modules
            .as_array()
            .unwrap()
            .iter()
            .map(|it| (text(&it["name"]), it["version"].clone()));
        assert_eq!(versions.collect::<Value>(), active, "{arguments:?}");
        if total > 0 {
            resume_effects(&mut node.client());
            // The idempotency keys were restored, so this adds nothing.
            add_to_all(&node, 1);
            assert_totals(&node, total);
            assert_eq!(node.get("/v1/effects")["totals"]["timers"], 1);
            add_to_all(&node, 4);
        }
        let next = node.deploy(
            "tally",
            &tally("tally", &format!("{SECOND} // after the restore")),
        );
        assert_eq!(next["version"], stored + 1, "{arguments:?}");
        add_to_all(&node, 8);
        assert_totals(&node, if total > 0 { total + 12 } else { 8 });
        node.stop();
        phalanx(&["verify", "--data-dir", setup.data_dir.to_str().unwrap()]).ok();
    }
}

#[test]
fn the_offline_tools_use_the_stored_code_or_a_candidate() {
    let directory = temp_dir();
    let url = file_url(&directory.path().join("store"));
    let original = setup(directory.path(), "original").set("BACKUP__URL", &url);
    let data = original.data_dir.to_str().unwrap();
    let mut node = original.start();
    node.deploy("tally", &fixture("tally"));
    node.run("tally/b", "Remind", json!({}));
    add_to_all(&node, 1);
    node.deploy("tally", &tally("tally", SECOND));
    add_to_all(&node, 2);
    let history = node.history("tally/a");
    assert_eq!(
        each(&history, "data"),
        json!([{"amount": 1, "by": 1}, {"amount": 2}])
    );
    let export = |source: &str, place: &str| {
        let output = phalanx(&["export", source, place]).ok();
        let mut events: Vec<Value> = output
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        events.sort_by_key(|event| event["id"].to_string());
        events
    };
    let exported = export("--url", &format!("http://{}", node.address));
    let mut marked = history.clone();
    for event in marked.as_array_mut().unwrap() {
        event["moduleruntime"] = json!("2");
    }
    assert_eq!((exported.len(), json!(exported[..2])), (9, marked));
    point(&mut node.client(), "end");
    node.stop();
    assert_eq!(export("--data-dir", data), exported);
    assert_eq!(export("--from", &url), exported);

    let verify = |more: &[&str]| phalanx(&[&["verify", "--data-dir", data], more].concat());
    let report: Value = serde_json::from_str(&verify(&["--json"]).ok()).unwrap();
    assert_eq!(report["unknown_types"], json!({}));
    assert!(report["states_compared"].as_u64() >= Some(9), "{report}");
    let candidate = |folder: &str, change: &str| {
        write_tally(directory.path(), folder, &format!("{SECOND}{change}"))
    };
    let same = candidate("same", "");
    verify(&["--module", &same]).ok();
    let renamed = directory.path().join("index.js");
    fs::copy(&same, &renamed).unwrap();
    verify(&["--module", &format!("tally={}", renamed.display())]).ok();
    let refused = [
        (
            candidate("diverging", "t.events.Added.evolve = it => it;"),
            "tally/a",
        ),
        (
            candidate(
                "throwing",
                "t.events.Added.upcast[1] = () => { throw new Error('no way'); };",
            ),
            "no way",
        ),
        (candidate("stranding", "delete t.commands.Ring;"), "Ring"),
        (write_tally(directory.path(), "older", ""), "Added"),
    ];
    for (file, words) in refused {
        verify(&["--module", &file]).fails(1, words);
    }
    // `verify --module` has not stored the module.
    verify(&[]).ok();

    let file = directory.path().join("events.ndjson");
    fs::write(
        &file,
        exported
            .iter()
            .map(|event| format!("{event}\n"))
            .collect::<String>(),
    )
    .unwrap();
    let imported = setup(directory.path(), "imported").set("CLUSTER__SHARDS", 3);
    let import = |more: &[&str]| {
        Ran::of(imported.subcommand(&[&["import", file.to_str().unwrap()], more].concat()))
    };
    import(&[]).fails(1, "tally");
    import(&["--module", &same]).ok();
    let node = imported.start();
    assert_eq!(node.get("/v1/modules/tally")["version"], 1);
    assert_eq!(
        each(&node.history("tally/a"), "data"),
        each(&history, "data")
    );
    add_to_all(&node, 4);
    assert_totals(&node, 7);
}

#[test]
fn a_later_repair_does_not_change_the_export_of_a_point_or_a_time() {
    let directory = temp_dir();
    let url = file_url(&directory.path().join("store"));
    let node = setup(directory.path(), "original")
        .set("BACKUP__URL", &url)
        .start();
    node.deploy("tally", &fixture("tally"));
    let time = add_to_all(&node, 1);
    point(&mut node.client(), "before");
    let export = |target: &[&str]| phalanx(&[&["export", "--from", &url], target].concat()).ok();
    let before = export(&["--point", "before"]);
    assert_eq!(before.matches(r#""data":{"amount":1}"#).count(), IDS.len());

    node.deploy("tally", &tally("tally", SECOND));
    point(&mut node.client(), "after");
    assert_eq!(export(&["--point", "before"]), before);
    assert_eq!(export(&["--to", &time]), before);
    for target in [&["--point", "after"][..], &[]] {
        assert_eq!(export(target).matches(r#""by":1"#).count(), IDS.len());
    }
}

#[test]
fn an_export_imports_unchanged_under_a_stricter_schema_and_foreign_events_do_not() {
    // A Standard Schema that refuses amounts below 2, and rewrites the rest to 9.
    const STANDARD: &str = "const json = t.events.Added.schema;
        t.events.Added.schema = {'~standard': {version: 1, jsonSchema: {input: () => json, output: () => json},
            validate: ({amount}) => amount < 2 ? {issues: [{message: 'small', path: ['amount']}]} : {value: {amount: 9}}}};";
    const MINIMUM: &str = "t.events.Added.schema.properties.amount = {...integer, minimum: 2};";
    let directory = temp_dir();
    let node = setup(directory.path(), "source").start();
    node.deploy("tally", &fixture("tally"));
    for amount in [1, 2] {
        node.add("tally/a", amount);
    }
    node.deploy("tally", &tally("tally", MINIMUM));
    let exported = phalanx(&["export", "--url", &format!("http://{}", node.address)]).ok();
    for (name, schema) in [("minimum", MINIMUM), ("standard", STANDARD)] {
        let module = write_tally(directory.path(), name, schema);
        let (target, file) = (
            setup(directory.path(), name),
            directory.path().join("events"),
        );
        let import = |text: String| {
            fs::write(&file, text).unwrap();
            Ran::of(target.subcommand(&["import", file.to_str().unwrap(), "--module", &module]))
        };
        import(exported.replace("position", "other")).fails(1, "/data/amount");
        import(exported.replace("Added", "Other")).fails(1, "no event `Other`");
        let said = import(exported.replace("{\"amount", "{\n \"amount")).ok();
        assert!(said.contains("\n1 events violate"), "{said}");
        let again = phalanx(&["export", "--data-dir", target.data_dir.to_str().unwrap()]).ok();
        let data = |line| serde_json::from_str::<Value>(line).unwrap()["data"].take();
        let data: Value = again.lines().map(data).collect();
        assert_eq!(data, json!([{"amount": 1}, {"amount": 2}]));
    }
}

#[test]
fn export_import_and_verify_run_modules_under_the_configured_limits() {
    // Loading this version exceeds the default heap, and the export needs its upcaster.
    let large = format!("{SECOND} new ArrayBuffer(160 << 20);");
    let directory = temp_dir();
    let with_large_heap =
        |name: &str| setup(directory.path(), name).set("MODULES__HEAP_BYTES", 256 << 20);
    let url = file_url(&directory.path().join("store"));
    let source = with_large_heap("source").set("BACKUP__URL", &url);
    let node = source.start();
    node.deploy("tally", &fixture("tally"));
    node.add("tally/a", 1);
    node.deploy("tally", &tally("tally", &large));
    point(&mut node.client(), "end");

    let exported = Ran::of(source.subcommand(&["export", "--from", &url, "--point", "end"])).ok();
    assert!(exported.contains(r#""by":1"#), "{exported}");
    let file = directory.path().join("events");
    fs::write(&file, exported).unwrap();
    let module = write_tally(directory.path(), "large", &large);
    let import = ["import", file.to_str().unwrap(), "--module", &module];
    Ran::of(setup(directory.path(), "default").subcommand(&import)).fails(2, "modules.heap_bytes");
    Ran::of(with_large_heap("target").subcommand(&import)).ok();

    drop(node);
    // A copy of a data directory is often read on a machine that lacks the files which the settings name.
    let source = source.set(
        "AUTH__POLICY_FILE",
        directory.path().join("absent.toml").display(),
    );
    let data = source.data_dir.to_str().unwrap();
    let exported = Ran::of(source.subcommand(&["export", "--data-dir", data])).ok();
    assert!(exported.contains(r#""by":1"#), "{exported}");
    Ran::of(source.subcommand(&["verify", "--data-dir", data, "--module", &module])).ok();
}
