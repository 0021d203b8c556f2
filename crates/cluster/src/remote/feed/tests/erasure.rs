//! Cached pages, when an aggregate in them may have been erased.

use phalanx_actors::format::erasure::tombstone;
use tokio::time::sleep;

use super::*;

const CACHED: usize = 10;

/// A reader without a replica that has cached all records but the last, which is committed just now.
async fn cached_before(last: Record) -> World {
    let all = history(CACHED).iter().cloned().chain([last]).collect();
    let world = World::with_history(all, CACHED, ReplicaState::None);
    tokio::spawn(world.feed.clone().follow_shards(true));
    read_all(world.feed.clone(), end(), Arc::default()).await;
    assert!(is_cached(&world));
    for id in MEMBERS {
        world.act(Act::Commit(id, 1));
    }
    world
}

fn end() -> u64 {
    history(CACHED)[CACHED - 1].last_position()
}

fn is_cached(world: &World) -> bool {
    world.feed.0.shards[0].state.lock().pages.covers(0)
}

fn erasure() -> Record {
    let draft = tombstone(&history(1)[0].stream, end() + 1, 1, Vec::new()).unwrap();
    Record::from_stored(draft.finish(end() + 1)).unwrap()
}

#[test]
fn a_tombstone_drops_the_older_pages_and_another_record_does_not() {
    paused().block_on(async {
        let deposit = history(CACHED + 1)[CACHED].clone();
        for (last, stays) in [(deposit, true), (erasure(), false)] {
            let world = cached_before(last).await;
            world.feed.wait_committed(0, end()).await;
            assert_eq!(is_cached(&world), stays);
            sleep(Duration::from_secs(3)).await;
            assert_eq!(is_cached(&world), stays);
        }
    });
}

#[test]
fn pages_expire_when_the_newer_records_are_not_fetched() {
    paused().block_on(async {
        let world = cached_before(erasure()).await;
        sleep(Duration::from_secs(3)).await;
        assert!(!is_cached(&world));
        read_all(world.feed.clone(), end() + 1, Arc::default()).await;
    });
}
