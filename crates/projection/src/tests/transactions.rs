//! A view shows all of a transaction or none of it, wherever its feed ends a read.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use phalanx_actors::Aggregate;
use phalanx_actors::format::group;
use phalanx_actors::format::record::{Draft, Record};
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_actors::projection::{Projection, Subscriptions, Table};
use phalanx_actors::replay::ports::{BoxFuture, Feed, FeedCursor, JournalError};
use phalanx_actors::views::ProjectionRegistry;
use phalanx_answers::projections::ShardStatus;
use phalanx_domain::{Account, AccountEvent, Order, OrderEvent};
use phalanx_journal::Journal;
use tokio::sync::watch;

use super::super::*;
use super::kit::{Accounts, SHARDS, World, on_both_stores, registry, rows, until, writes};

on_both_stores!(
    a_projector_commits_no_part_of_a_transaction,
    a_merger_commits_no_part_of_a_transaction,
    a_dead_letter_of_any_participant_is_reported_for_the_position_of_its_transaction,
);

const FROM: &str = "acme!a";
const TO: &str = "acme!b";

/// [`Accounts`], with shards merged in time order.
#[derive(Debug)]
struct InTimeOrder;

impl Projection for InTimeOrder {
    const NAME: &'static str = Accounts::NAME;
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = Accounts::DESCRIPTION;

    fn tables() -> Vec<Table> {
        Accounts::tables()
    }

    fn subscriptions() -> Subscriptions {
        Accounts::subscriptions().in_time_order()
    }
}

/// A feed whose records come from another node, one a page.
#[derive(Debug)]
struct Paged {
    journal: Journal,
    /// The last position that has arrived.
    arrived: watch::Sender<u64>,
    /// Whether it knows of committed records that have not arrived.
    knows_end: bool,
    /// The highest position passed to `wait_committed`.
    awaited: AtomicU64,
}

impl Paged {
    async fn start(self: &Arc<Self>, world: &World, registry: &ProjectionRegistry) -> Projections {
        self.awaited.store(0, Ordering::SeqCst);
        let deps = ProjectionDeps {
            feed: Arc::clone(self) as Arc<dyn Feed>,
            ..world.deps()
        };
        let projections = Projections::start(registry, world.options(), deps).await;
        let projections = projections.unwrap();
        writes(&projections).await;
        projections
    }

    /// Delivers records up to `position`, and waits until the projector has consumed them.
    async fn deliver(&self, position: u64) {
        self.arrived.send_replace(position);
        until("the view waits for more", async || {
            self.awaited.load(Ordering::SeqCst) >= position
        })
        .await;
    }
}

impl Feed for Paged {
    fn committed_position(&self, shard: ShardId) -> u64 {
        let end = self.journal.committed_position(shard);
        if self.knows_end {
            return end;
        }
        end.min(*self.arrived.borrow())
    }

    fn read_committed(
        &self,
        cursor: &mut FeedCursor,
        _max_bytes: usize,
    ) -> Result<Vec<Record>, JournalError> {
        let mut records = self.journal.read_committed(&mut cursor.clone(), 1)?;
        records.truncate(1);
        records.retain(|record| record.last_position() <= *self.arrived.borrow());
        if let Some(record) = records.first() {
            *cursor = FeedCursor::after(cursor.shard(), record.last_position());
        }
        Ok(records)
    }

    fn wait_committed(&self, shard: ShardId, beyond: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.awaited.fetch_max(beyond, Ordering::SeqCst);
            self.journal.wait_committed(shard, beyond).await;
            let mut arrived = self.arrived.subscribe();
            arrived.wait_for(|last| *last > beyond).await.unwrap();
        })
    }
}

fn account(id: &str) -> StreamName {
    StreamName::new(Account::TYPE, id).unwrap()
}

fn now_us() -> i64 {
    jiff::Timestamp::now().as_microsecond()
}

fn deposited(amount_cents: i64) -> AccountEvent {
    AccountEvent::MoneyDeposited {
        amount_cents,
        reference: None,
    }
}

/// Opens both accounts, and pays 100 cents into the first.
fn fund(world: &mut World) -> Position {
    world.open(FROM, "ada", "EUR");
    world.open(TO, "ada", "EUR");
    world.deposit(FROM, 100)
}

/// A header, a record that the view does not want, and the withdrawal of 10 cents: a transfer without its deposit.
fn begin_transfer(world: &mut World, from: &str, time_us: i64) -> Vec<Draft> {
    let withdrawn = AccountEvent::MoneyWithdrawn { amount_cents: 10 };
    vec![
        group::test_header(&account(from), 3, time_us),
        world.draft::<Order>("acme!o", &[OrderEvent::OrderShipped {}], time_us),
        world.draft::<Account>(from, &[withdrawn], time_us),
    ]
}

fn transfer(world: &mut World, from: &str, time_us: i64) -> Position {
    let mut drafts = begin_transfer(world, from, time_us);
    drafts.push(world.draft::<Account>(TO, &[deposited(10)], time_us));
    world.append(account(from).shard(SHARDS), drafts)
}

async fn balances(views: &Views, after: Position) -> Result<Vec<i64>, ViewError> {
    let fresh = Freshness {
        after: vec![after],
        wait: Duration::from_secs(60),
    };
    let page = views.list("accounts", &[], &fresh).await?;
    let balance = |row: &serde_json::Value| row["balance_cents"].as_i64().unwrap();
    Ok(rows(&page).iter().map(balance).collect())
}

fn shard_status(views: &Views, shard: ShardId) -> ShardStatus {
    let shards = views.status("accounts").unwrap().shards;
    shards.into_iter().find(|it| it.shard == shard).unwrap()
}

/// Delivers two transfers record by record, with a restart between the first withdrawal and its deposit.
async fn deliver_singly(mut world: World, registry: ProjectionRegistry, knows_end: bool) {
    let (funded, time_us) = (fund(&mut world), now_us());
    let ends = [time_us, time_us + 1].map(|at| transfer(&mut world, FROM, at).number);
    let feed = Arc::new(Paged {
        journal: world.journal.clone(),
        arrived: watch::Sender::new(funded.number),
        knows_end,
        awaited: AtomicU64::new(0),
    });
    let mut projections = Box::pin(feed.start(&world, &registry)).await;
    let (mut reached, mut moved) = (funded.number, 0);
    for position in funded.number..=ends[1] {
        feed.deliver(position).await;
        if position == ends[0] - 1 {
            projections.stop().await;
            projections = Box::pin(feed.start(&world, &registry)).await;
            feed.deliver(position).await;
        }
        if ends.contains(&position) {
            (reached, moved) = (position, moved + 10);
        }
        let views = projections.views();
        let shown = balances(views, funded).await.unwrap();
        assert_eq!(shown, [100 - moved, moved], "at {position}");
        assert_eq!(shard_status(views, funded.shard).reached, reached);
    }
    projections.stop().await;
}

async fn a_projector_commits_no_part_of_a_transaction(world: World) {
    Box::pin(deliver_singly(world, registry::<Accounts>(), true)).await;
}

async fn a_merger_commits_no_part_of_a_transaction(world: World) {
    Box::pin(deliver_singly(world, registry::<InTimeOrder>(), true)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_turn_whose_goal_is_inside_a_transaction_does_not_end_there() {
    for registry in [registry::<Accounts>(), registry::<InTimeOrder>()] {
        Box::pin(deliver_singly(World::new(), registry, false)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_merger_stops_before_the_whole_transaction_of_an_event_that_needs_a_newer_build() {
    let mut world = World::new();
    let (funded, time_us) = (fund(&mut world), now_us());
    let mut drafts = begin_transfer(&mut world, FROM, time_us);
    drafts.push(world.draft_with(&account(TO), 1, time_us, |head| {
        Draft::new(head, 99, &[deposited(10)]).unwrap()
    }));
    world.append(funded.shard, drafts);
    let projections = world.start(&registry::<InTimeOrder>()).await;
    let views = projections.views();
    until("the view stops", async || {
        let failure = shard_status(views, funded.shard).failure;
        failure.is_some_and(|reason| reason.contains("waiting for a version"))
    })
    .await;
    assert_eq!(balances(views, funded).await.unwrap(), [100, 0]);
    // The offset stays before the transaction's header, where a newer binary must resume.
    assert_eq!(shard_status(views, funded.shard).reached, funded.number);
    projections.stop().await;
}

async fn a_dead_letter_of_any_participant_is_reported_for_the_position_of_its_transaction(
    mut world: World,
) {
    let (funded, time_us) = (fund(&mut world), now_us());
    // The handler refuses the withdrawal from an account without a row.
    let partial = transfer(&mut world, "acme!unopened", time_us);
    // A shared timestamp does not imply a transaction.
    let single = world.draft::<Account>(TO, &[deposited(1)], time_us);
    let single = world.append(funded.shard, vec![single]);
    let whole = transfer(&mut world, FROM, time_us);
    let projections = world.start(&registry::<Accounts>()).await;
    let views = projections.views();
    for position in [whole, single, funded] {
        assert_eq!(balances(views, position).await.unwrap(), [90, 21]);
    }
    let refused = balances(views, partial).await;
    assert!(
        matches!(refused, Err(ViewError::SetAside { .. })),
        "{refused:?}"
    );
    projections.stop().await;
}
