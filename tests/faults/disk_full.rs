//! The disk fills up: commands are refused with 507, fresh reads go on, and commands work again
//! within five seconds of free space, without a restart.
//!
//! Needs root for a small file system in memory; says `SKIPPED` otherwise.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use harness::audit::audit;
use harness::client;
use harness::http::{Client, Request, Response};
use harness::node::NodeSetup;
use harness::scratch_disk::{LoopDisk, MemoryDisk};
use harness::workload::{Workload, open_accounts};
use harness::{is_root, measured, seeded, skipped, temp_dir, wait};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::json;

const MIB: u64 = 1024 * 1024;
const DISK_BYTES: u64 = 160 * MIB;
/// Covers three write buffers, plus the large rows that views write after the journal starts refusing
/// commands.
const RESERVE_BYTES: u64 = 32 * MIB;
const CLIENTS: u64 = 8;
const LARGE_BYTES: usize = 500 * 1024;
/// The guarantee is 5 s; the rest allows for a busy or stalled machine.
const BACK_WITHIN: Duration = Duration::from_secs(30);

fn small_disk(test: &str, directory: &Path) -> Option<MemoryDisk> {
    if !is_root() {
        skipped(test, "only root may mount");
        return None;
    }
    match MemoryDisk::create(directory, DISK_BYTES) {
        Ok(disk) => Some(disk),
        Err(why) => {
            skipped(test, &why);
            None
        }
    }
}

fn node_on(disk: &MemoryDisk, directory: &Path) -> NodeSetup {
    NodeSetup::new(directory)
        .data_in(&disk.path().join("data"))
        .set("JOURNAL__RESERVE_FREE_BYTES", RESERVE_BYTES)
        .set("JOURNAL__WRITE_BUFFER_BYTES", 4 * MIB)
        .set("JOURNAL__INDEX_WRITE_BUFFER_BYTES", MIB)
}

/// Writes other data onto the disk until half of the reserve is gone.
fn fill(disk: &MemoryDisk, ballast: &Path) {
    let mut file = File::create(ballast).expect("a file can be made");
    let zeros = vec![0; 256 * 1024];
    while disk.free_bytes() > RESERVE_BYTES / 2 {
        file.write_all(&zeros).expect("there is room");
    }
}

fn assert_storage_full(response: &Response) {
    let body = response.json();
    assert_eq!(response.code(), "storage-full", "{body}");
    assert_eq!(body["outcome"], json!("not_applied"), "{body}");
    assert_eq!(
        response.header("Content-Type"),
        Some("application/problem+json")
    );
}

#[test]
fn a_full_disk_refuses_commands_and_answers_reads_until_there_is_space_again() {
    let _alone = crate::exclusive();
    let directory = temp_dir();
    let Some(disk) = small_disk("a full disk", directory.path()) else {
        return;
    };
    let mut node = node_on(&disk, directory.path()).start();
    let mut http = node.client();
    let accounts = open_accounts(node.address, 4);
    client::expect_success(&mut http, &client::open("own"));
    let mut rng = seeded("a full disk");
    let mut writers = Workload::start(4, node.address, &accounts, &mut rng);
    writers.progress(20);

    let ballast = disk.path().join("ballast");
    fill(&disk, &ballast);
    client::expect_success(&mut http, &client::fresh("a-0"));
    let refused = wait::until("a refusal with 507", BACK_WITHIN, || {
        // Use a new command each time, because replays succeed even on a full disk.
        let response = http.send(&client::deposit("own", 1));
        (response.status == 507).then_some(response)
    });
    assert_storage_full(&refused);
    for id in accounts.iter() {
        client::expect_success(&mut http, &client::fresh(id));
    }
    let history = client::history(&mut http, "a-0").expect("history is readable");
    assert!(!history.is_empty());

    fs::remove_file(&ballast).expect("the ballast goes");
    wait::until("commands work again", BACK_WITHIN, || {
        let response = http.send(&client::deposit("never-opened", 1));
        (response.status == 422).then_some(())
    });
    wait::until("events are stored again", BACK_WITHIN, || {
        let response = http.send(&client::open("after"));
        (response.status == 201).then_some(())
    });
    assert_eq!(node.status(), None, "the node was not restarted");
    let reply_logs = writers.stop();
    let checked = audit(node.address, &accounts, &reply_logs);
    assert!(checked.acks > 0, "{checked:?}");
    node.stop();
}

#[test]
fn commands_that_fill_the_disk_themselves_stop_at_the_reserve_and_the_node_lives_on() {
    let _alone = crate::exclusive();
    let directory = temp_dir();
    let Some(disk) = small_disk("a disk filled by commands", directory.path()) else {
        return;
    };
    let setup = node_on(&disk, directory.path());
    let mut node = setup.start();
    let stored = fill_with_accounts(node.address);
    measured("large accounts until the disk was full", stored.len());
    assert!(!stored.is_empty(), "some were stored first");
    assert_eq!(node.status(), None, "the node lives\n{}", node.log());
    assert_all_there(&mut node.client(), &stored);
    node.kill();
    let node = setup.start();
    assert_all_there(&mut node.client(), &stored);
    let refused = node.send(&large_account("one-more"));
    assert!(
        matches!(refused.status, 201 | 507),
        "{} {}",
        refused.status,
        refused.text()
    );
}

/// Opens large accounts from several clients until each of them was refused; returns the ids of the
/// stored ones.
fn fill_with_accounts(address: SocketAddr) -> Vec<String> {
    std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS)
            .map(|client| scope.spawn(move || fill_from(client, address)))
            .collect();
        clients
            .into_iter()
            .flat_map(|client| client.join().expect("a client finishes"))
            .collect()
    })
}

fn fill_from(client: u64, address: SocketAddr) -> Vec<String> {
    let mut http = Client::new(address);
    let mut stored = Vec::new();
    // More than fits, so that the loop ends by being refused.
    let most = DISK_BYTES / LARGE_BYTES as u64 + 1;
    for n in 0..most {
        let id = format!("large-{client}-{n}");
        let response = http.send(&large_account(&id));
        match response.status {
            201 => stored.push(id),
            507 => {
                assert_storage_full(&response);
                return stored;
            }
            status => panic!("{id}: {status} {}", response.text()),
        }
    }
    panic!("{most} accounts of {LARGE_BYTES} bytes fit onto {DISK_BYTES} bytes");
}

/// An account whose owner has a name that does not compress.
fn large_account(id: &str) -> Request {
    client::open_for(id, &large_owner(id))
}

/// Letters without a pattern, the same for the same id.
fn large_owner(id: &str) -> String {
    let start = id
        .bytes()
        .fold(17, |sum: u64, byte| sum * 31 % 1_000_003 + u64::from(byte));
    let mut random = StdRng::seed_from_u64(start);
    let mut bytes = vec![0; LARGE_BYTES];
    random.fill_bytes(&mut bytes);
    bytes
        .iter()
        .map(|byte| char::from(b'0' + byte % 64))
        .filter(|letter| !matches!(letter, '\\'))
        .collect()
}

fn assert_all_there(http: &mut Client, ids: &[String]) {
    for id in ids {
        let owner = large_owner(id);
        let state = client::expect_success(http, &client::fresh(id));
        assert!(
            state.json()["state"]["owner"].as_str() == Some(&owner),
            "{id}: another owner than the one that was stored"
        );
    }
}

#[test]
fn a_node_that_stores_nothing_sees_its_disk_fill() {
    let _alone = crate::exclusive();
    let directory = temp_dir();
    let Some(disk) = small_disk("an idle node's full disk", directory.path()) else {
        return;
    };
    let node = node_on(&disk, directory.path()).start();
    // Wait out the syncs that follow startup.
    wait::let_pass(Duration::from_secs(5));
    fill(&disk, &disk.path().join("ballast"));
    wait::until("the node says so", BACK_WITHIN, || {
        node.log()
            .contains("disk space is below the reserve")
            .then_some(())
    });
    assert_storage_full(&node.send(&client::open("first")));
}

#[test]
fn a_node_starts_on_a_disk_without_a_free_byte() {
    let _alone = crate::exclusive();
    let directory = temp_dir();
    let disk = match LoopDisk::create(directory.path(), DISK_BYTES) {
        Ok(disk) => disk,
        Err(why) => return skipped("a start on a full disk", &why),
    };
    let setup = NodeSetup::new(directory.path())
        .data_in(&disk.path().join("data"))
        .set("JOURNAL__RESERVE_FREE_BYTES", RESERVE_BYTES)
        .set("JOURNAL__WRITE_BUFFER_BYTES", 32 * MIB);
    let mut node = setup.start();
    let stored = ["large-1", "large-2"].map(str::to_owned);
    for id in &stored {
        client::expect_success(&mut node.client(), &large_account(id));
    }
    wait::until("the ballast is there", BACK_WITHIN, || {
        setup.data_dir.join("ballast").exists().then_some(())
    });
    node.kill();
    let filler = disk.path().join("filler");
    let mut file = File::create(&filler).expect("a file can be made");
    // Delayed allocation reserves more than it uses, and a sync gives the rest back.
    for _ in 0..3 {
        while file.write_all(&[0; 4096]).is_ok() {}
        drop(file.sync_all());
    }
    drop(file);

    let node = setup.start();
    assert_all_there(&mut node.client(), &stored);
    assert!(node.log().contains("deleted the ballast"), "{}", node.log());
    fs::remove_file(filler).expect("the filler goes");
    wait::until("events are stored again", BACK_WITHIN, || {
        (node.send(&client::open("after")).status == 201).then_some(())
    });
    wait::until("the ballast is back", BACK_WITHIN, || {
        setup.data_dir.join("ballast").exists().then_some(())
    });
}
