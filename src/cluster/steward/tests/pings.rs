//! Peers that take their time over a ping.

use tokio::time::{advance, sleep};

use super::*;

const LEASE: Duration = Duration::from_millis(600);

#[tokio::test(start_paused = true)]
async fn a_peer_is_silent_after_a_lease_until_it_answers_and_an_older_one_never() {
    let older = vec![3];
    let house = house(Others { older, ..ALL_THERE }, &[], None);
    let silent = || [2, 3].map(|node| house.groups.leaders.is_silent(node));
    tokio::spawn(Arc::new(house.steward).ping(LEASE));
    sleep(LEASE * 5 / 6).await;
    assert_eq!(silent(), [false, false]);
    sleep(LEASE / 3).await;
    assert_eq!(silent(), [true, false]);
    house.there.pong.notify_waiters();
    sleep(LEASE / 3).await;
    assert_eq!(silent(), [false, false]);
    assert_eq!(*house.there.told.lock(), [vec![2, 3, 4]]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stood_still_itself_blames_nobody() {
    let house = house(ALL_THERE, &[], None);
    tokio::spawn(Arc::new(house.steward).ping(LEASE));
    sleep(LEASE / 6).await;
    advance(LEASE * 10).await;
    sleep(LEASE / 6).await;
    assert!(!house.groups.leaders.is_silent(2));
}
