//! Read models leave disk space for commands, and keep their WAL short.

use phalanx_actors::views::ProjectionRegistry;
use phalanx_answers::projections::Activity;
use phalanx_journal::MemoryDisk;

use super::super::*;
use super::kit::{Accounts, SHARDS, World, at_once, rows, until};
use crate::control::wal_truncation::limit_wal_size;
use crate::store::sqlite::disk_quota::CACHE_TTL;
use crate::store::sqlite::file::{log_length, log_of};

/// Large enough that the WAL's size is negligible.
const RESERVE: u64 = 1 << 30;

fn registry() -> ProjectionRegistry {
    let mut registry = ProjectionRegistry::default();
    registry.register::<Accounts>().unwrap();
    registry
}

/// Sets the free space, and waits until the cached value has expired.
async fn leave_free(disk: &MemoryDisk, bytes: u64) {
    disk.set_free_bytes(bytes);
    tokio::time::sleep(CACHE_TTL).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_fills_stops_rebuilds_first_then_read_models_and_no_command() {
    let disk = MemoryDisk::inline();
    let mut world = World::on_disk(disk.clone(), RESERVE);
    for n in 0..10 {
        world.open(&format!("a-{n}"), "ada", "EUR");
    }
    let projections = world.start(&registry()).await;
    let views = projections.views();
    let all = views.list("accounts", &[], &world.now()).await;
    assert_eq!(rows(&all.unwrap()).len(), 10);
    let build = views.status("accounts").unwrap().build;

    leave_free(&disk, 3 * RESERVE - 1).await;
    views.rebuild("accounts").await.unwrap();
    until("a rebuild that says why it stands still", async || {
        let rebuild = views.status("accounts").unwrap().rebuild.unwrap();
        let failure = rebuild.failure.unwrap_or_default();
        failure.contains("short of space")
    })
    .await;
    world.deposit("a-1", 5);
    let shown = views.list("accounts", &[], &world.now()).await;
    assert_eq!(rows(&shown.unwrap())[1]["balance_cents"], 5);

    leave_free(&disk, 2 * RESERVE - 1).await;
    world.deposit("a-1", 5);
    until("a view that says that it stands still", async || {
        views.status("accounts").unwrap().state == Activity::Failing
    })
    .await;
    let shown = views.list("accounts", &[], &at_once()).await.unwrap();
    assert_eq!(
        (rows(&shown)[1]["balance_cents"].as_i64(), shown.lag.events),
        (Some(5), 1)
    );
    assert!(!world.journal.is_full(), "commands go on");

    leave_free(&disk, u64::MAX).await;
    let shown = views.list("accounts", &[], &world.now()).await;
    assert_eq!(rows(&shown.unwrap())[1]["balance_cents"], 10);
    until("the rebuild comes to its end", async || {
        let status = views.status("accounts").unwrap();
        status.build > build && status.state == Activity::Running
    })
    .await;
    projections.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_begins_anew_although_somebody_reads_all_the_time() {
    const MOST: u64 = 64 << 10;
    let mut world = World::new();
    world.open("a-1", "ada", "EUR");
    let projections = world.start(&registry()).await;
    let views = projections.views();
    // More readers than connections, so that reads always overlap.
    let readers: Vec<_> = (0..4)
        .map(|_| {
            let views = views.clone();
            tokio::spawn(async move {
                loop {
                    views.list("accounts", &[], &at_once()).await.unwrap();
                }
            })
        })
        .collect();
    let path = world.options().path;
    let log = log_of(&path);
    until("a long log", async || {
        world.deposit("a-1", 1);
        let fresh = world.now();
        views.list("accounts", &[], &fresh).await.unwrap();
        log_length(&log) > MOST
    })
    .await;
    tokio::select! {
        () = limit_wal_size(&views.0, &path, MOST) => {}
        () = until("a short one", async || log_length(&log) < MOST) => {}
    }
    for reader in readers {
        assert!(!reader.is_finished(), "no query fails meanwhile");
        reader.abort();
    }
    projections.stop().await;
}

/// The startup check holds one read snapshot, however long it takes.
#[tokio::test]
async fn a_log_that_cannot_begin_anew_does_not_grow_for_ever() {
    let world = World::new();
    let path = world.options().path;
    let room = DiskQuota::new(world.deps().journal, &path);
    let registry = registry();
    let build = Build::unknown(registry.iter().next().unwrap(), SHARDS);
    assert_eq!(room.pause_reason(&build), None);
    let log = std::fs::File::create(log_of(&path)).unwrap();
    log.set_len((1 << 30) + 1).unwrap();
    tokio::time::sleep(CACHE_TTL).await;
    let pause_reason = room.pause_reason(&build).unwrap();
    assert!(pause_reason.contains("log has grown"), "{pause_reason}");
}
