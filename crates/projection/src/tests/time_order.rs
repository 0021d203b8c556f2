//! A view that copies a customer's name to their orders needs the events of all shards in time order.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_actors::format::phase::{Origin, Phase, PhaseEvent, Promotion, change_record};
use phalanx_actors::format::record::{Draft, Record};
use phalanx_actors::hidden::PHASE_TYPE;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::projection::{Projection, Row, Subscriptions, Table};
use phalanx_actors::replay::ports::{BoxFuture, Feed, FeedCursor, JournalError};
use phalanx_actors::testkit::{Projecting, projecting};
use phalanx_answers::projections::Activity;
use phalanx_base::timeline::{ClusterRole, Mode, STANDBY_GAP, Timeline, gap_records};
use phalanx_domain::{Account, AccountEvent, Customer, CustomerEvent, Order, OrderEvent};
use phalanx_journal::Journal;

use super::super::*;
use super::kit::{SHARDS, World, all, on_both_stores, registry, until, writes};

on_both_stores!(
    no_name_is_lost_in_a_first_build_live_in_a_rebuild_or_after_a_downtime,
    a_projection_over_one_type_can_ask_for_time_order,
);

/// Every order, with the name that its customer had then.
#[derive(Debug)]
struct NamedOrders;

impl Projection for NamedOrders {
    const NAME: &'static str = "named";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "Every order with its customer's name.";

    fn tables() -> Vec<Table> {
        let table = |name| Table::new(name, "id").text("id").text("name");
        vec![table("named"), table("customers")]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default()
            .on::<Customer>(|event, meta, rows| match event {
                CustomerEvent::RegistrationRequested { name, .. } => {
                    rows.put("customers", row(meta.aggregate_id, name))
                }
                _ => Ok(()),
            })
            .on::<Order>(|event, meta, rows| {
                let OrderEvent::OrderCreated { customer } = event else {
                    return Ok(());
                };
                let customer = rows.get("customers", customer)?;
                let name = customer.as_ref().map_or(Ok(""), |row| row.text("name"))?;
                rows.put("named", row(meta.aggregate_id, name))
            })
    }
}

/// Every account, with the name of the account that is given as its owner.
#[derive(Debug)]
struct Inherited;

impl Projection for Inherited {
    const NAME: &'static str = "named";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "Every account with its first ancestor's owner.";

    fn tables() -> Vec<Table> {
        vec![Table::new("named", "id").text("id").text("name")]
    }

    fn subscriptions() -> Subscriptions {
        let subscriptions = Subscriptions::default().on::<Account>(|event, meta, rows| {
            let AccountEvent::AccountOpened { owner, .. } = event else {
                return Ok(());
            };
            let parent = rows.get("named", owner)?;
            let name = parent
                .as_ref()
                .map_or(Ok(&**owner), |row| row.text("name"))?;
            rows.put("named", row(meta.aggregate_id, name))
        });
        subscriptions.in_time_order()
    }
}

fn row(id: &str, name: &str) -> Row {
    Row::default().with("id", id).with("name", name)
}

fn registered(name: &str) -> CustomerEvent {
    CustomerEvent::RegistrationRequested {
        name: name.to_owned(),
        email: String::new(),
    }
}

fn created(customer: &str) -> OrderEvent {
    OrderEvent::OrderCreated {
        customer: customer.to_owned(),
    }
}

/// Renames the customer to each order's id just before that order, and to `later` afterwards.
fn place_orders(world: &mut World, numbers: std::ops::Range<u32>) {
    for number in numbers {
        let (customer, order) = (format!("c-{}", number % 50), format!("o-{number}"));
        world.commit::<Customer>(&customer, &[registered(&order)]);
        world.open(&format!("unwanted-{number}"), "ada", "EUR");
        world.commit::<Order>(&order, &[created(&customer), OrderEvent::OrderShipped {}]);
        world.commit::<Customer>(&customer, &[registered("later")]);
    }
}

async fn assert_named(views: &Views, world: &World, count: usize) {
    let rows = all(views, "named", world).await;
    let wrong = rows.iter().filter(|row| row["name"] != row["id"]).count();
    assert_eq!((rows.len(), wrong), (count, 0));
}

async fn rebuilt(views: &Views) {
    until("the swap", async || {
        views.status("named").unwrap().rebuild.is_none()
    })
    .await;
}

async fn no_name_is_lost_in_a_first_build_live_in_a_rebuild_or_after_a_downtime(mut world: World) {
    place_orders(&mut world, 0..300);
    let projections = world.start(&registry::<NamedOrders>()).await;
    let views = projections.views();
    assert_named(views, &world, 300).await;

    for number in 300..320 {
        place_orders(&mut world, number..number + 1);
        tokio::task::yield_now().await;
    }
    assert_named(views, &world, 320).await;

    views.set_paused("named", true).await.unwrap();
    place_orders(&mut world, 320..400);
    views.set_paused("named", false).await.unwrap();
    assert_named(views, &world, 400).await;

    views.rebuild("named").await.unwrap();
    rebuilt(views).await;
    assert_named(views, &world, 400).await;

    // Interrupt this rebuild with a restart.
    views.rebuild("named").await.unwrap();
    projections.stop().await;
    place_orders(&mut world, 400..600);
    let projections = world.start(&registry::<NamedOrders>()).await;
    assert_named(projections.views(), &world, 600).await;
    rebuilt(projections.views()).await;
    assert_named(projections.views(), &world, 600).await;
    projections.stop().await;
}

async fn a_projection_over_one_type_can_ask_for_time_order(mut world: World) {
    world.open("a-0", "ada", "EUR");
    for number in 1..200 {
        world.open(&format!("a-{number}"), &format!("a-{}", number - 1), "EUR");
    }
    let projections = world.start(&registry::<Inherited>()).await;
    let rows = all(projections.views(), "named", &world).await;
    assert_eq!(rows.iter().filter(|row| row["name"] == "ada").count(), 200);
    projections.stop().await;
}

/// The state of shard 0 in a [`Faulty`] feed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    /// Its reads fail.
    Damaged,
    /// Its log is here, and none of it is applied yet.
    Unapplied,
    /// It has no replica here, and no member has reported its position yet.
    Unknown,
}

#[derive(Debug)]
struct Faulty {
    journal: Journal,
    fault: Mutex<Fault>,
    /// How often the fault was met.
    met: AtomicU64,
}

impl Faulty {
    fn fault(&self, shard: ShardId) -> Fault {
        match shard {
            0 => *self.fault.lock(),
            _ => Fault::None,
        }
    }

    /// Ends the fault once the read side has met it a few times.
    async fn heal(&self) {
        let before = self.met.load(Ordering::Relaxed);
        until("more attempts", async || {
            self.met.load(Ordering::Relaxed) >= before + 3
        })
        .await;
        *self.fault.lock() = Fault::None;
    }
}

impl Feed for Faulty {
    fn committed_position(&self, shard: ShardId) -> u64 {
        match self.fault(shard) {
            Fault::None | Fault::Damaged => self.journal.committed_position(shard),
            Fault::Unapplied | Fault::Unknown => 0,
        }
    }

    fn logged_position(&self, shard: ShardId) -> u64 {
        match self.fault(shard) {
            Fault::Unknown => 0,
            _ => self.journal.logged_position(shard),
        }
    }

    fn read_committed(
        &self,
        cursor: &mut FeedCursor,
        max_bytes: usize,
    ) -> Result<Vec<Record>, JournalError> {
        let fault = self.fault(cursor.shard());
        (self.met).fetch_add(u64::from(fault != Fault::None), Ordering::Relaxed);
        match fault {
            Fault::None => self.journal.read_committed(cursor, max_bytes),
            Fault::Damaged => Err(JournalError::Corrupt {
                shard: 0,
                what: "a row".to_owned(),
                reason: "a flipped bit".to_owned(),
            }),
            Fault::Unapplied | Fault::Unknown => Ok(Vec::new()),
        }
    }

    fn wait_committed(&self, shard: ShardId, beyond: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.journal.wait_committed(shard, beyond).await;
            while self.committed_position(shard) <= beyond {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        })
    }

    fn unreadable_shards(&self) -> Vec<ShardId> {
        let is_unknown = self.fault(0) == Fault::Unknown;
        self.met.fetch_add(u64::from(is_unknown), Ordering::Relaxed);
        is_unknown.then_some(0).into_iter().collect()
    }
}

async fn start_with(world: &World, fault: Fault) -> (Projections, Arc<Faulty>) {
    let feed = Arc::new(Faulty {
        journal: world.journal.clone(),
        fault: Mutex::new(fault),
        met: AtomicU64::new(0),
    });
    let deps = ProjectionDeps {
        feed: Arc::clone(&feed) as Arc<dyn Feed>,
        ..world.deps()
    };
    let registry = registry::<NamedOrders>();
    let projections = Projections::start(&registry, world.options(), deps).await;
    let projections = projections.unwrap();
    writes(&projections).await;
    (projections, feed)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_that_comes_late_is_waited_for() {
    for fault in [Fault::Damaged, Fault::Unapplied, Fault::Unknown] {
        let mut world = World::new();
        place_orders(&mut world, 0..100);
        let (projections, feed) = start_with(&world, fault).await;
        feed.heal().await;
        assert_named(projections.views(), &world, 100).await;
        projections.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_view_goes_on_without_an_unreadable_shard_and_a_rebuild_waits_for_it() {
    let mut world = World::new();
    place_orders(&mut world, 0..100);
    let (projections, feed) = start_with(&world, Fault::Damaged).await;
    let views = projections.views();
    views.rebuild("named").await.unwrap();
    place_orders(&mut world, 100..110);
    let mut others = world.now();
    others.after.remove(0);
    views.list("named", &[], &others).await.unwrap();
    let status = views.status("named").unwrap();
    assert_eq!(status.state, Activity::Failing);
    assert!(
        status.shards[0]
            .failure
            .as_ref()
            .unwrap()
            .contains("a flipped bit")
    );

    // By now the rebuild has waited longer than the view did.
    feed.met.store(0, Ordering::Relaxed);
    until("more attempts", async || {
        feed.met.load(Ordering::Relaxed) > 10
    })
    .await;
    feed.heal().await;
    rebuilt(views).await;
    assert_named(views, &world, 110).await;
    assert_eq!(views.status("named").unwrap().state, Activity::Running);
    projections.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_view_that_went_on_without_a_shard_rebuilds_itself() {
    let mut world = World::new();
    place_orders(&mut world, 0..100);
    let (projections, feed) = start_with(&world, Fault::Damaged).await;
    let views = projections.views();
    let mut others = world.now();
    others.after.remove(0);
    let all_rows = [("limit".into(), "100".into())];
    let page = views.list("named", &all_rows, &others).await.unwrap();
    assert!(super::kit::rows(&page).iter().any(|row| row["name"] == ""));

    let build = views.status("named").unwrap().build;
    feed.heal().await;
    until("a new build", async || {
        views.status("named").unwrap().build != build
    })
    .await;
    assert_named(views, &world, 100).await;
    projections.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_shards_hold_nothing_up() {
    let mut world = World::new();
    let projections = world.start(&registry::<NamedOrders>()).await;
    let ids = (0..).map(|number| format!("o-{number}"));
    let in_one_shard = |id: &String| StreamName::new("order", id).unwrap().shard(SHARDS) == 1;
    // Waiting for idle shards at each event would exceed the time limit.
    let orders = async {
        for id in ids.filter(in_one_shard).take(20) {
            world.commit::<Order>(&id, &[created("nobody")]);
            all(projections.views(), "named", &world).await;
        }
    };
    let limit = Duration::from_secs(60);
    tokio::time::timeout(limit, Box::pin(orders)).await.unwrap();
    projections.stop().await;
}

fn order_after_customer() -> Projecting<NamedOrders> {
    projecting::<NamedOrders>()
        .given::<Customer>("c", [registered("ada")])
        .when::<Order>("o", created("c"))
        .then("named", [row("o", "ada")])
}

#[test]
#[should_panic(expected = "order/o/1 OrderCreated, customer/c/1 RegistrationRequested")]
fn the_test_kit_names_an_order_that_gives_other_rows() {
    order_after_customer().then_same_in_any_order();
}

#[test]
fn the_test_kit_keeps_the_order_within_an_aggregate() {
    let deposited = AccountEvent::MoneyDeposited {
        amount_cents: 5,
        reference: None,
    };
    let opened = AccountEvent::AccountOpened {
        owner: "ada".to_owned(),
        currency: "EUR".to_owned(),
    };
    projecting::<phalanx_domain::views::AccountTotals>()
        .given::<Account>("a", [opened.clone(), deposited.clone()])
        .given::<Account>("b", [opened, deposited])
        .then_same_in_any_order();
}

/// Starts the read side of a standby that has copied nothing yet.
async fn start_standby(world: &mut World) -> (Projections, Timeline) {
    let standby = Phase::Standby(Origin {
        source: 0,
        source_shards: 1,
        instance: 1,
    });
    for shard in 0..SHARDS {
        let mut records = gap_records(0, STANDBY_GAP, jiff::Timestamp::now()).unwrap();
        records.push(change_record(shard, SHARDS, 1, 0, &standby).unwrap());
        world.append(shard, records.iter().map(Draft::copy_of).collect());
    }
    let (node, registry) = (NodeOptions::default(), registry::<NamedOrders>());
    let timeline = node.timeline.clone();
    timeline.set_role(ClusterRole {
        mode: Mode::Standby,
        ..ClusterRole::default()
    });
    let started = Projections::start_on(node, &registry, world.options(), world.deps());
    let projections = Box::pin(started).await.unwrap();
    writes(&projections).await;
    (projections, timeline)
}

fn stream_in(shard: ShardId, kind: &str) -> StreamName {
    StreamName::in_shard(kind, "a", shard, SHARDS).unwrap()
}

/// Commits a batch that reaches this position of the source, and then a record of the standby's own.
fn copy_batch(world: &mut World, shard: ShardId, mut drafts: Vec<Draft>, position: u8) {
    let content = vec![1, 1, position];
    drafts.push(
        world.draft_with(&stream_in(shard, PHASE_TYPE), 1, 9, |head| {
            Draft::new(head, 1, &[PhaseEvent::Marked { content }]).unwrap()
        }),
    );
    world.append(shard, drafts);
    let own = world.draft_with(&stream_in(shard, "_members"), 1, 9, |head| {
        Draft::new(head, 1, &[0_u8]).unwrap()
    });
    world.append(shard, vec![own]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standbys_view_waits_until_all_shards_have_a_round_or_it_is_promoted() {
    let mut world = World::new();
    let (projections, timeline) = Box::pin(start_standby(&mut world)).await;
    let views = projections.views();
    assert_named(views, &world, 0).await;
    let (customer, order) = (stream_in(0, "customer"), stream_in(1, "order"));
    let cause = world.draft::<Customer>(customer.id(), &[registered(order.id())], 1);
    let effect = world.draft::<Order>(order.id(), &[created(customer.id())], 2);

    // After an interrupted copy round, the shards' nth batches may reach different source positions.
    copy_batch(&mut world, 0, Vec::new(), 1);
    copy_batch(&mut world, 1, vec![effect], 3);
    copy_batch(&mut world, 2, Vec::new(), 3);
    let mut briefly = world.now();
    briefly.wait = Duration::from_millis(300);
    assert!(views.list("named", &[], &briefly).await.is_err());
    copy_batch(&mut world, 0, vec![cause], 3);
    assert_named(views, &world, 1).await;

    // The last round of a lost source may stay incomplete.
    let last = world.draft::<Customer>(customer.id(), &[registered("later")], 3);
    copy_batch(&mut world, 0, vec![last], 4);
    timeline.set_role(ClusterRole::default());
    assert_named(views, &world, 1).await;
    projections.stop().await;
}

fn promoted_from(source_shards: u32) -> ClusterRole {
    let promotion = Promotion {
        origin: Origin {
            source: 0,
            source_shards,
            instance: 1,
        },
        time_us: 9,
        predecessors: Vec::new(),
        ends: Vec::new(),
        left_out: Vec::new(),
    };
    ClusterRole {
        promotion: Some(promotion),
        ..ClusterRole::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_from_several_shards_rebuilds_a_view_once_also_after_a_restart() {
    let mut world = World::new();
    let (projections, _) = Box::pin(start_standby(&mut world)).await;
    let (customer, order) = (stream_in(0, "customer"), stream_in(1, "order"));
    let cause = world.draft::<Customer>(customer.id(), &[registered(order.id())], 1);
    let effect = world.draft::<Order>(order.id(), &[created(customer.id())], 2);
    // The order reaches the standby one round before its customer.
    for (position, shard, draft) in [(1, 1, effect), (2, 0, cause)] {
        copy_batch(&mut world, shard, vec![draft], position);
        for other in (0..SHARDS).filter(|it| *it != shard) {
            copy_batch(&mut world, other, Vec::new(), position);
        }
        let rows = all(projections.views(), "named", &world).await;
        assert_eq!(rows[0]["name"], "");
    }
    // An outdated view would block a planned switchover.
    let before = projections.views().status("named").unwrap();
    assert_eq!(before.state, Activity::Running);
    projections.stop().await;

    let (node, registry) = (NodeOptions::default(), registry::<NamedOrders>());
    node.timeline.set_role(promoted_from(SHARDS));
    let started = Projections::start_on(node, &registry, world.options(), world.deps());
    let projections = Box::pin(started).await.unwrap();
    let views = projections.views();
    until("a new build", async || {
        views.status("named").unwrap().build != before.build
    })
    .await;
    assert_named(views, &world, 1).await;
    let live = views.0.entries.get("named").unwrap().live();
    let notes = live.notes.lock().clone().unwrap();
    assert!(!notes.has_merged_on_standby && !notes.needs_rebuild);
    projections.stop().await;
}
