//! Projections in Rust whose rows each belong to one aggregate. Modules have theirs in `tests/api/modules`.

use phalanx_actors::projection::{Projection, Row, Subscriptions, Table};
use phalanx_actors::testkit::projecting;
use phalanx_actors::views::ProjectionRegistry;
use phalanx_domain::{Account, AccountEvent, Order};
use serde_json::json;

use crate::tests::kit::{World, all, on_both_stores};

on_both_stores!(states_and_owned_rows_are_continued_after_a_restart);

/// A projection with a table of `id` and these integers.
macro_rules! view {
    ($type:ident, $name:literal, [$($column:literal),*], $subscriptions:expr) => {
        #[derive(Debug)]
        struct $type;

        impl Projection for $type {
            const NAME: &'static str = $name;
            const VERSION: u32 = 1;
            const DESCRIPTION: &'static str = "A view under test.";

            fn tables() -> Vec<Table> {
                vec![Table::new($name, "id").text("id")$(.integer($column))*]
            }

            fn subscriptions() -> Subscriptions {
                $subscriptions
            }
        }
    };
}

fn none() -> Subscriptions {
    Subscriptions::default()
}

view!(
    Balances,
    "balances",
    ["balance_cents"],
    none().of_state::<Account>()
);
view!(
    Euros,
    "euros",
    ["euros"],
    none().of_state_as::<Account>(|state, _| {
        (state.balance_cents >= 100)
            .then(|| Row::default().with("euros", state.balance_cents / 100))
    })
);
view!(Deposits, "deposits", ["cents"], deposits());

/// A row per deposit, keyed by its reference if it has one.
fn deposits() -> Subscriptions {
    none().per_aggregate().on::<Account>(|event, meta, rows| {
        let AccountEvent::MoneyDeposited {
            amount_cents,
            reference,
        } = event
        else {
            return Ok(());
        };
        let own = format!("{}/{}", meta.aggregate_id, meta.sequence_number);
        let row = Row::default().with("id", reference.as_ref().unwrap_or(&own));
        rows.put("deposits", row.with("cents", *amount_cents))
    })
}

fn deposited(amount_cents: i64, reference: Option<&str>) -> AccountEvent {
    let reference = reference.map(str::to_owned);
    AccountEvent::MoneyDeposited {
        amount_cents,
        reference,
    }
}

async fn states_and_owned_rows_are_continued_after_a_restart(mut world: World) {
    let mut registry = ProjectionRegistry::default();
    registry.register::<Balances>().unwrap();
    registry.register::<Euros>().unwrap();
    registry.register::<Deposits>().unwrap();
    for round in 1..=3 {
        let projections = world.start(&registry).await;
        for number in 10..60 {
            world.deposit(&format!("a-{number}"), number);
        }
        let views = projections.views();
        let balance =
            |number: i64| json!({"id": format!("a-{number}"), "balance_cents": number * round});
        assert_eq!(
            all(views, "balances", &world).await,
            Vec::from_iter((10..60).map(balance))
        );
        let rich = (10..60).filter(|number| number * round >= 100).count();
        assert_eq!(all(views, "euros", &world).await.len(), rich);
        let deposits = all(views, "deposits", &world).await;
        assert_eq!(deposits.last().unwrap()["id"], format!("a-59/{round}"));
        assert_eq!(i64::try_from(deposits.len()), Ok(50 * round));
        projections.stop().await;
    }
}

#[test]
fn the_test_kit_shows_states_erases_owned_rows_and_enforces_the_scope() {
    let row = |id: &str, column, value: i64| Row::default().with("id", id).with(column, value);
    projecting::<Balances>()
        .given::<Account>("a", [deposited(5, None), deposited(6, None)])
        .then("balances", [row("a", "balance_cents", 11)])
        .when_erased::<Account>("a")
        .then("balances", []);
    projecting::<Deposits>()
        .given::<Account>("a", [deposited(5, None), deposited(6, Some("a"))])
        .when::<Account>("ab", deposited(7, None))
        .when_erased::<Account>("a")
        .then("deposits", [row("ab/1", "cents", 7)])
        .when::<Account>("ab", deposited(1, Some("abc")))
        .then_refused("does not belong");
}

#[test]
fn what_a_scope_forbids_is_refused_at_the_registration() {
    fn refusal<P: Projection>() -> String {
        ProjectionRegistry::default()
            .register::<P>()
            .unwrap_err()
            .to_string()
    }
    view!(Misspelt, "view", ["balance"], none().of_state::<Account>());
    view!(
        Erasing,
        "view",
        [],
        deposits().on_erased::<Account>(|_, _| Ok(()))
    );
    view!(Ordered, "view", [], deposits().in_time_order());
    view!(Mixed, "view", [], deposits().on::<Order>(|_, _, _| Ok(())));
    for (refusal, words) in [
        (refusal::<Misspelt>(), "`balance`"),
        (refusal::<Erasing>(), "erase"),
        (refusal::<Ordered>(), "order"),
        (refusal::<Mixed>(), "one"),
    ] {
        assert!(refusal.contains(words), "{refusal}");
    }
}
