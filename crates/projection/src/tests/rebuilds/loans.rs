//! Several read sides fill one scoped view. Kills and deployments are in `tests/cluster/views`.

use std::collections::BTreeSet;
use std::sync::Arc;

use phalanx_actors::projection::{Key, Projection, Subscriptions, Table};
use phalanx_actors::views::ProjectionRegistry;
use phalanx_answers::projections::StoreRole;
use phalanx_domain::Account;

use crate::pipeline::supervisor::SupervisorMessage;
use crate::tests::kit::{World, all, until, writes};
use crate::{
    ChangeNotification, ColumnFilter, NodeOptions, ProjectionOptions, Projections, RowFilter,
};

const ACCOUNTS: usize = 12;

#[derive(Debug)]
struct Balances;

impl Projection for Balances {
    const NAME: &'static str = "view";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "A view under test.";

    fn tables() -> Vec<Table> {
        vec![Table::new("view", "id").text("id").integer("balance_cents")]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default().of_state::<Account>()
    }
}

async fn start(world: &World, node: &str, program: u64) -> Projections {
    let mut registry = ProjectionRegistry::default();
    registry.register::<Balances>().unwrap();
    let options = ProjectionOptions {
        node: node.to_owned(),
        ..world.options()
    };
    let started = Projections::open(
        program,
        NodeOptions::default(),
        &registry,
        options,
        world.deps(),
    );
    let started = Box::pin(started).await.unwrap();
    until("its role", async || {
        !started.views().0.standing.is(StoreRole::Starting)
    })
    .await;
    started
}

async fn until_holders(node: &Projections, wanted: &[&str]) {
    until(&format!("the holders {wanted:?}"), async || {
        let status = node.views().status("view");
        let shards = status.into_iter().flat_map(|it| it.shards);
        let holders = BTreeSet::from_iter(shards.filter_map(|it| Some(it.node?.to_string())));
        holders.iter().eq(wanted)
    })
    .await;
}

/// A writer, and a second node that has borrowed a shard.
async fn pair(world: &World) -> [Projections; 2] {
    let writer = start(world, "1", 1).await;
    writes(&writer).await;
    let holder = start(world, "2", 1).await;
    until_holders(&writer, &["1", "2"]).await;
    [writer, holder]
}

/// Deposits a cent into each account, which must then have `balance`.
async fn deposit(world: &mut World, node: &Projections, balance: i64) {
    for number in 0..ACCOUNTS {
        world.deposit(&format!("a-{number}"), 1);
    }
    let rows = all(node.views(), "view", world).await;
    assert_eq!(
        Vec::from_iter(rows.iter().map(|it| it["balance_cents"].as_i64())),
        [Some(balance); ACCOUNTS]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn no_shard_is_lent_to_another_program_or_to_a_namesake() {
    let Some(mut world) = World::on_postgres("who gets shards") else {
        return;
    };
    let (writer, same) = (start(&world, "1", 1).await, start(&world, "2", 1).await);
    let other = start(&world, "3", 2).await;
    deposit(&mut world, &same, 1).await;
    let offers = |world: &World| world.sql("SELECT count(*) FROM phalanx.phalanx_offers");
    until("both offers", async || offers(&world) == "2").await;
    until_holders(&writer, &["1", "2"]).await;
    let namesake = start(&world, "1", 1).await;
    until_holders(&writer, &["1"]).await;
    namesake.stop().await;
    until_holders(&writer, &["1", "2"]).await;
    deposit(&mut world, &other, 2).await;
    for node in [other, same, writer] {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_that_has_not_noticed_a_recall_commits_nothing() {
    let Some(mut world) = World::on_postgres("a recall") else {
        return;
    };
    let [writer, holder] = pair(&world).await;
    deposit(&mut world, &writer, 1).await;
    let (ours, theirs) = (&writer.views().0, &holder.views().0);
    let (entry, unaware) = (
        ours.entries.get("view").unwrap(),
        theirs.planning.lock().await,
    );
    // Stop the build, as before a swap. No offsets move here, so only the loan's recall can fence
    // the holder.
    let (build, (reply, left)) = (entry.live().id, tokio::sync::oneshot::channel());
    ours.supervisor
        .send_message(SupervisorMessage::StopBuild { build, reply })
        .unwrap();
    left.await.unwrap();
    for number in 0..ACCOUNTS {
        world.deposit(&format!("a-{number}"), 1);
    }
    until("the holder's projector ends", async || {
        theirs.supervisor.get_children().is_empty()
    })
    .await;
    assert_eq!(
        world.sql("SELECT max(balance_cents) FROM phalanx.view"),
        "1"
    );
    drop(unaware);
    ours.fill(&entry, &entry.live());
    deposit(&mut world, &holder, 3).await;
    holder.stop().await;
    writer.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_that_does_not_advance_loses_its_shards() {
    let Some(mut world) = World::on_postgres("a stalled holder") else {
        return;
    };
    let [writer, holder] = pair(&world).await;
    deposit(&mut world, &writer, 1).await;
    holder
        .views()
        .0
        .supervisor
        .stop_children_and_wait(None, None)
        .await;
    deposit(&mut world, &writer, 2).await;
    until_holders(&holder, &["1"]).await;
    holder.stop().await;
    writer.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filtered_change_stream_hears_of_the_rows_of_a_holder() {
    let Some(mut world) = World::on_postgres("filtered changes of a holder") else {
        return;
    };
    let [writer, holder] = pair(&world).await;
    let filter = RowFilter(vec![ColumnFilter {
        column: "balance_cents".to_owned(),
        values: vec!["2".to_owned()],
        prefixes: Vec::new(),
        is_list: false,
    }]);
    let mut follower = writer
        .views()
        .follow_within("view", &[], None, Some(Arc::new(filter)))
        .unwrap();
    assert!(matches!(
        follower.told(99),
        ChangeNotification::Reset { .. }
    ));
    let live = writer.views().0.entries.get("view").unwrap().live();
    until("the column is tracked", async || {
        live.sharing.loan().is_some_and(|it| !it.tracked.is_empty())
    })
    .await;
    for (balance, wanted) in [
        (1, vec![]),
        (2, vec![false; ACCOUNTS]),
        (3, vec![true; ACCOUNTS]),
    ] {
        deposit(&mut world, &writer, balance).await;
        let ChangeNotification::Changed(told) = follower.told(99) else {
            panic!("no changes at {balance}")
        };
        let rows: BTreeSet<(Key, bool)> = told.into_iter().flat_map(|(_, it)| it.rows).collect();
        assert_eq!(
            Vec::from_iter(rows.iter().map(|(_, is_removed)| *is_removed)),
            wanted
        );
    }
    holder.stop().await;
    writer.stop().await;
}
