//! A flush, one transaction at a time.

use futures_util::FutureExt as _;
use phalanx_actors::projection::Value;
use phalanx_actors::views::{ProjectionRegistry, Stored};
use phalanx_domain::views::Accounts;

use super::*;
use crate::pipeline::writer::{Writer, WriterOptions, budget};
use crate::state::reader_activity::ReaderActivity;
use crate::state::stored::BuildState;
use crate::store::sqlite::check::check;
use crate::store::sqlite::commit_digest;
use crate::store::sqlite::disk_quota::DiskQuota;
use crate::store::staged::change;
use crate::tests::kit::World;

/// Enough for two staged slices.
const ROWS: u64 = 1100;

fn filled(build: &Arc<Build>) -> BulkLoad {
    let mut load = BulkLoad::begin(build, Dialect::Sqlite, &[0], vec![ROWS]);
    for number in 0..ROWS {
        let (id, one) = (Value::from(format!("a-{number}")), Value::Integer(1));
        let row = [
            id,
            "ada".into(),
            "EUR".into(),
            one.clone(),
            "open".into(),
            one,
        ];
        let added = change(0, &row[0], Stored::Absent, Some(row.as_slice()));
        load.rows.absorb(std::iter::once(added));
    }
    load.moves[0].to = ROWS;
    load.begin_flush();
    load
}

async fn step(load: &mut BulkLoad, store: &mut Store, commits: bool) {
    let mut ledger = Box::pin(Ledger::load(store, &load.build)).await.unwrap();
    store.begin().await.unwrap();
    let phase = Box::pin(load.step(load.phase, &mut ledger, store))
        .await
        .unwrap();
    if !commits {
        return store.roll_back().await;
    }
    let sealed = [(load.build.id, ledger.sealed())];
    commit_digest::close(&mut store.connection().unwrap(), &sealed)
        .await
        .unwrap();
    store.commit().await.unwrap();
    load.committed(phase);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flush_is_all_or_nothing_wherever_it_fails_or_is_killed() {
    let mut registry = ProjectionRegistry::default();
    registry.register::<Accounts>().unwrap();
    let definition = registry.iter().next().unwrap();
    for commits in 1..=6 {
        let directory = tempfile::TempDir::new().unwrap();
        let path = directory.path().join("views.sqlite");
        let mut store = Box::pin(Store::open(&path, "journal", 1)).await.unwrap();
        let build = Box::pin(store.create(definition, BuildState::Building)).await;
        let build = Arc::new(build.unwrap());
        let mut load = filled(&build);
        for _ in 0..commits {
            Box::pin(step(&mut load, &mut store, false)).await;
            Box::pin(step(&mut load, &mut store, true)).await;
        }
        Box::pin(check(&path)).await.unwrap();
        assert_eq!(build.shards[0].reached(), 0);
        // The staged table is listed among the build's tables.
        assert_ne!(store.builds().await.unwrap()[0].tables, definition.tables);

        let mut load = BulkLoad::recover(&build, Dialect::Sqlite);
        while load.phase != Phase::Done {
            Box::pin(step(&mut load, &mut store, true)).await;
        }
        // The third commit completes staging. Each row has one search term.
        let rows = if commits < 3 { 0 } else { ROWS };
        assert_eq!(Box::pin(check(&path)).await.unwrap(), 2 * rows);
        assert_eq!(store.offsets(build.id).await.unwrap(), [rows]);
        assert_eq!(store.builds().await.unwrap()[0].tables, definition.tables);
        store.close().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_live_view_commits_after_each_slice_of_a_flush() {
    let mut registry = ProjectionRegistry::default();
    registry.register::<Accounts>().unwrap();
    let definition = registry.iter().next().unwrap();
    let (world, directory) = (World::new(), tempfile::TempDir::new().unwrap());
    let path = directory.path().join("views.sqlite");
    let mut store = Box::pin(Store::open(&path, "journal", 1)).await.unwrap();
    let live = Box::pin(store.create(definition, BuildState::Live)).await;
    let live = Arc::new(live.unwrap());
    let next = Box::pin(store.create(definition, BuildState::Building)).await;
    let next = Arc::new(next.unwrap());
    let options = WriterOptions {
        interval: Duration::ZERO,
        reader_activity: ReaderActivity::new(false),
        buffer_bytes: 1 << 20,
        feed: world.deps().feed,
        disk_quota: Arc::new(DiskQuota::new(world.deps().journal, &path)),
    };
    let (mut writer, handle) = Writer::new(store, options);
    writer.loads.push(filled(&next));
    // Two slices and the seal are staged, and then applied. The seventh transaction ends the flush.
    for to in 1..=7 {
        assert_eq!(next.shards[0].reached(), 0);
        let update = Update {
            moves: vec![OffsetMove {
                build: live.id,
                shard: 0,
                from: to - 1,
                to,
                last: None,
            }],
            ..Update::default()
        };
        // One poll queues the batch.
        assert!(
            tokio::task::coop::unconstrained(handle.store(&live, update))
                .now_or_never()
                .is_none()
        );
        writer.flush_at = Instant::now();
        assert!(Box::pin(writer.advance_loads()).await.is_empty());
        let work = writer.receiver.try_recv().unwrap();
        Box::pin(writer.accept(work)).await;
        Box::pin(writer.commit_next()).await;
        assert_eq!(live.shards[0].reached(), to);
    }
    assert_eq!(next.shards[0].reached(), ROWS);
    assert_eq!(Box::pin(check(&path)).await.unwrap(), 2 * ROWS);
}

#[tokio::test(flavor = "multi_thread")]
async fn loads_that_do_not_fit_together_take_turns() {
    let mut registry = ProjectionRegistry::default();
    registry.register::<Accounts>().unwrap();
    let definition = registry.iter().next().unwrap();
    let directory = tempfile::TempDir::new().unwrap();
    let path = directory.path().join("views.sqlite");
    let mut store = Box::pin(Store::open(&path, "journal", 1)).await.unwrap();
    let mut loads = Vec::new();
    for _ in 0..2 {
        let build = Box::pin(store.create(definition, BuildState::Building)).await;
        let mut load = filled(&Arc::new(build.unwrap()));
        load.phase = Phase::Buffering;
        loads.push(load);
    }
    let bytes = budget::used(&loads);
    budget::evict(&mut loads, 2 * bytes);
    assert_eq!(budget::next_flush(&loads, 2 * bytes), None);

    while loads[1].phase != Phase::Applying {
        budget::evict(&mut loads, bytes);
        assert_eq!(budget::next_flush(&loads, bytes), Some(1));
        Box::pin(step(&mut loads[1], &mut store, true)).await;
    }
    assert_eq!(budget::next_flush(&loads, bytes), None);
    loads[1].is_cut_short = true;
    assert_eq!(budget::next_flush(&loads, bytes), Some(1));
    loads[1].is_cut_short = false;
    assert_eq!(budget::next_flush(&loads[1..], bytes), Some(0));
    store.close().await;
}
