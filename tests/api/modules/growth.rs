//! What many deployments leave behind in memory and in the log.

use std::path::Path;

use harness::http::Request;
use harness::{measured, number_from_env, wait};
use serde_json::{Value, json};

use super::deployments::finished_check;
use super::{Modules as _, SOON, activate, command, each, put, tally, two_shards};
use crate::cases::Fixture;

/// Deployments needed to warm up caches and allocators.
const WARM_UP: u64 = 20;

/// A short source whose schemas take 3 MiB once they are compiled.
fn version(number: u64) -> String {
    let statements = format!(
        "t.commands.Add.decide = () => [{{type: 'Added', data: {{amount: {number}}}}}];
        const fields = Array.from({{length: 1000}}, (_, index) => [`field${{index}}`, integer]);
        t.commands.Wide = {{schema: object(Object.fromEntries(fields)), decide: () => []}};"
    );
    tally("tally", &statements)
}

fn bytes_in(path: &Path) -> u64 {
    match path.read_dir() {
        Ok(entries) => entries.flatten().map(|it| bytes_in(&it.path())).sum(),
        Err(_) => path.metadata().map_or(0, |it| it.len()),
    }
}

#[test]
fn deployments_leave_memory_level_and_the_first_version_usable() {
    // Huge pages, and pages that the allocator returns late, would make readings vary by 60 MiB.
    let site = Fixture::with(|setup| {
        two_shards(setup)
            .variable("MIMALLOC_ALLOW_THP", "0")
            .variable("MIMALLOC_PURGE_DELAY", "0")
    });
    let count = number_from_env("PHALANX_DEPLOYMENTS", 300);
    let deploy = |number: u64| {
        assert_eq!(site.deploy("tally", &version(number))["version"], number);
        site.add("tally/a", 0);
        assert_eq!(site.state("tally/a")["total"], number * (number + 1) / 2);
        // This aggregate gets no more commands, so its actor never loads newer code.
        site.add(&format!("tally/once-{number}"), 0);
        site.get("/v1/types/tally");
    };
    // A background check loads the code of up to eight unchecked revisions, whose texts then stay resident until the
    // next deployment. So measure after a deployment that found no check pending.
    let memory_after = |first: u64, last: u64| {
        (first..last).for_each(deploy);
        finished_check(&site, "tally");
        deploy(last);
        finished_check(&site, "tally");
        site.node.anonymous_bytes()
    };
    let log_bytes = || bytes_in(&site.setup.data_dir.join("db"));
    let (early, early_log) = (memory_after(1, WARM_UP), log_bytes());
    let late = memory_after(WARM_UP + 1, count);
    let (memory, log) = (
        late.saturating_sub(early),
        log_bytes().saturating_sub(early_log),
    );
    measured(
        &format!("bytes of memory and log that {count} deployments add"),
        format!("{memory}, {log}"),
    );
    assert!(memory < 48 << 20, "memory has grown by {memory} bytes");
    assert!(
        (1..count * 20_000).contains(&log),
        "the log has grown by {log} bytes"
    );
    wait::until("fewer than 20 actors are resident", SOON, || {
        (site.node.metric("phalanx_actors_resident")? < 20.0).then_some(())
    });

    // Most of the activations are in pages by now.
    let shown = site.get("/v1/modules/tally");
    let all = Value::from_iter(1..=count);
    assert_eq!(each(&shown["activations"], "version"), all);
    assert_eq!(site.history("tally/once-2")[0]["moduleversion"], "2");

    let source = site.answer(&Request::get("/v1/modules/tally/versions/1"));
    assert_eq!(source.text(), version(1));
    for (id, request) in [
        ("tally/b", activate("tally", 1)),
        ("tally/c", put("tally", version(1))),
    ] {
        assert_eq!(site.ok(&request)["version"], 1);
        site.add(id, 0);
        assert_eq!(site.state(id), json!({"total": 1}));
        assert_eq!(site.ok(&activate("tally", count))["version"], count);
    }
}

#[test]
fn a_deployment_frees_the_idle_actors_of_its_module_and_no_others() {
    const AGGREGATES: u32 = 30;
    let site = Fixture::with(|setup| two_shards(setup).set("ACTORS__IDLE_TIMEOUT_S", 3600));
    let metric = |name: &str| site.node.metric(name).unwrap_or(0.0);
    let add = |kind: &str, id: u32| {
        command(&format!("{kind}/{id}"), "Add", json!({"amount": 1})).key("first")
    };
    for kind in ["tally", "other"] {
        site.deploy(kind, &tally(kind, ""));
        for id in 0..AGGREGATES {
            site.ok(&add(kind, id));
        }
    }
    site.deploy("tally", &tally("tally", "// Version 2."));
    // Allow for the few internal actors that store modules.
    let resident = wait::until("the actors of version 1 are freed", SOON, || {
        let resident = metric("phalanx_actors_resident");
        (resident < f64::from(AGGREGATES + 15)).then_some(resident)
    });
    assert!(resident >= f64::from(AGGREGATES), "{resident} are left");
    let cached = metric("phalanx_state_cache_entries");
    assert!(cached < 1.0, "{cached} states of version 1 are cached");

    // A retry is still deduplicated.
    site.ok(&add("tally", 0));
    assert_eq!(site.state("tally/0"), json!({"total": 1}));
}
