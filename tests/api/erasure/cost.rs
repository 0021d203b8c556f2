//! The disk space that a purge frees. `PHALANX_CARTS` (default 500) says how many carts expire.

use std::fs;
use std::path::{Path, PathBuf};

use harness::backup::{file_url, point};
use harness::erasure::{PURGED_WITHIN, erase_and_start_purge, wait_for_only};
use harness::http::Request;
use harness::{client, measured, number_from_env, temp_dir, wait};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::ok;
use crate::cases::Fixture;

/// `Close` lets the cart expire at once.
const CARTS: &str = "
const stores = (type) => ({schema: {type: 'object'}, decide: (state, data) => [{type, data}]});
const unchanged = {schema: {type: 'object'}, evolve: (state) => state};
export default {api: 3, aggregates: {cart: {
    commands: {Add: stores('Added'), Close: stores('Closed')},
    events: {Added: unchanged, Closed: {...unchanged, effects: (state, data, {now}) => [{eraseAt: now}]}},
    erase: () => [],
}}};";
const BATCH_COMMANDS: usize = 250;
const PLACES: [&str; 2] = ["journal", "backup"];

/// The bytes in each of [`PLACES`].
type Sizes = [u64; 2];

/// Leaves out RocksDB's own logs and option files, which grow with each start.
fn bytes_below(path: &Path) -> u64 {
    if !path.is_dir() {
        return fs::metadata(path).expect("a file").len();
    }
    let entries = fs::read_dir(path).expect("a directory");
    let entries = entries.map(|entry| entry.expect("an entry"));
    let is_counted = |name: &str| !name.starts_with("LOG") && !name.starts_with("OPTIONS");
    let counted = entries.filter(|it| is_counted(&it.file_name().to_string_lossy()));
    counted.map(|it| bytes_below(&it.path())).sum()
}

/// Measures a stopped node, whose rows are all in compressed tables, and whose backup is complete.
fn sizes(fixture: &mut Fixture, backup: &Path, point_name: &str) -> Sizes {
    point(&mut fixture.node.client(), point_name);
    fixture.node.stop();
    let directories: [PathBuf; 2] = [fixture.setup.data_dir.join("db"), backup.to_owned()];
    let sizes = directories.map(|it| bytes_below(&it));
    fixture.node = fixture.setup.start();
    sizes
}

/// Sends a command to each of these carts, with a random key and a random item.
fn send_all(fixture: &Fixture, name: &str, carts: &[String], random: &mut StdRng) {
    let mut random_hex = || format!("{:032x}", random.random::<u128>());
    for carts in carts.chunks(BATCH_COMMANDS) {
        let commands = carts.iter().map(|id| {
            let body =
                json!({"product": random_hex(), "offer": random_hex(), "session": random_hex()});
            json!({"aggregate_type": "cart", "aggregate_id": id, "command": name, "body": body,
                   "idempotency_key": random_hex()})
        });
        let body = json!({"commands": commands.collect::<Vec<Value>>()});
        let batch = Request::post("/v1/commands", body.to_string());
        // A slow machine may not reach every command in time. In the repeat, a closed cart may have expired.
        wait::until("a batch is stored", PURGED_WITHIN, || {
            let answer = ok(&fixture.send(&batch));
            let is_stored = |it: &Value| matches!(it["status"].as_u64(), Some(200 | 201 | 410));
            let is_done = answer["results"].as_array()?.iter().all(is_stored);
            is_done.then_some(())
        });
    }
}

/// Stores carts of this many commands, and lets them expire. Returns the bytes that they take before and after the
/// purge, beyond those of a node without carts.
fn purge_carts(count: u64, commands_each: usize) -> [Sizes; 2] {
    let backup = temp_dir();
    let url = file_url(backup.path());
    let mut fixture =
        Fixture::with(|setup| setup.set("CLUSTER__SHARDS", 2).set("BACKUP__URL", &url));
    let deploy = Request::new("PUT", "/v1/modules/carts").header("Content-Type", "text/javascript");
    client::expect_success(&mut fixture.node.client(), &deploy.body(CARTS));
    let empty = sizes(&mut fixture, backup.path(), "empty");

    let mut random = StdRng::seed_from_u64(count);
    let carts: Vec<String> = (0..count).map(|number| format!("c-{number}")).collect();
    let additions = vec![carts.clone(); commands_each - 1].concat();
    send_all(&fixture, "Add", &additions, &mut random);
    send_all(&fixture, "Close", &carts, &mut random);
    wait::until("all carts have expired", PURGED_WITHIN, || {
        (ok(&fixture.node.client().get("/v1/erasures"))["erased"] == count).then_some(())
    });
    let before = sizes(&mut fixture, backup.path(), "erased");

    let mut http = fixture.node.client();
    erase_and_start_purge(&mut http, &[]);
    wait_for_only(&mut http, &["cart/c-0"], &[]);
    wait::until("all carts are purged", PURGED_WITHIN, || {
        (ok(&http.get("/v1/erasures"))["waiting_for"] == json!([])).then_some(())
    });
    let after = sizes(&mut fixture, backup.path(), "purged");
    [before, after].map(|sizes| [0_usize, 1].map(|at| sizes[at].saturating_sub(empty[at])))
}

#[test]
fn a_purge_frees_over_half_of_the_bytes_of_expired_carts() {
    let count = number_from_env("PHALANX_CARTS", 500);
    let [before, after] = purge_carts(count, 3);
    let [long_before, long_after] = purge_carts(1, 1_000);
    for (at, place) in PLACES.iter().enumerate() {
        let (before, after) = (before[at], after[at]);
        measured(
            &format!("bytes of {count} carts of three commands in the {place}"),
            format!(
                "{before} before the purge, {after} after it, {} for each cart",
                after / count
            ),
        );
        measured(
            &format!("bytes of an aggregate of 1,000 events in the {place}"),
            format!(
                "{} before the purge, {} after it",
                long_before[at], long_after[at]
            ),
        );
    }
    for (at, place) in PLACES.iter().enumerate() {
        let (before, after) = (before[at], after[at]);
        assert!(
            after < before / 2,
            "{after} of {before} bytes stay in the {place}"
        );
    }
}
