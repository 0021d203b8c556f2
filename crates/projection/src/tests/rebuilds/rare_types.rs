//! A reader that is far behind skips the log entries without its types.

use phalanx_actors::Aggregate as _;
use phalanx_actors::format::record::Record;
use phalanx_actors::replay::ports::{Feed as _, FeedCursor};
use phalanx_domain::{Account, Order, OrderEvent};

use crate::tests::kit::World;

/// Reads shard 0's records after this position.
async fn read(world: &World, types: &[&'static str], position: u64) -> Vec<Record> {
    let (mut cursor, mut records) = (FeedCursor::after(0, position), Vec::new());
    while cursor.position() < world.ends()[0].number {
        records.extend(
            world
                .journal
                .fetch_types(&mut cursor, types, 1024)
                .await
                .unwrap(),
        );
    }
    records
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rare_type_is_read_whole_and_in_order_without_the_others() {
    let mut world = World::new();
    for number in 0..6000 {
        world.deposit(&format!("a-{}", number % 100), 1);
        if number % 100 == 50 {
            world.commit::<Order>(
                &format!("o-{}", number % 2300),
                &[OrderEvent::OrderShipped {}],
            );
        }
    }
    let orders = |records: &[Record]| -> Vec<u64> {
        let orders = records
            .iter()
            .filter(|it| it.stream.aggregate_type() == Order::TYPE);
        orders.map(|it| it.first_position).collect()
    };
    for position in [0, 700] {
        let all = read(&world, &[Account::TYPE, Order::TYPE], position).await;
        assert_eq!(all.len() as u64, world.ends()[0].number - position);
        let rare = read(&world, &[Order::TYPE], position).await;
        assert!(!orders(&all).is_empty());
        assert_eq!(orders(&rare), orders(&all));
        // The shard's last record is also returned.
        assert_eq!(rare.len(), orders(&all).len() + 1);
    }
}
