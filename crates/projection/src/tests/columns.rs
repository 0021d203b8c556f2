//! Tables at the limits of each store: very many columns, and names that PostgreSQL reserves.

use std::sync::LazyLock;

use phalanx_actors::projection::{EventMeta, Handled, Projection, Row, Rows, Subscriptions, Table};
use phalanx_actors::views::ProjectionRegistry;
use phalanx_domain::{Account, AccountEvent};

use super::super::*;
use super::kit::{World, all, registry};

static NAMES: LazyLock<Vec<String>> =
    LazyLock::new(|| (1..2000).map(|n| format!("c{n}")).collect());

/// A key and `COLUMNS - 1` booleans, of which the first is called `xmin` if `XMIN`.
#[derive(Debug)]
struct Wide<const COLUMNS: usize, const XMIN: bool>;

impl<const COLUMNS: usize, const XMIN: bool> Wide<COLUMNS, XMIN> {
    fn names() -> impl Iterator<Item = &'static str> {
        let names = NAMES.iter().map(String::as_str);
        XMIN.then_some("xmin")
            .into_iter()
            .chain(names)
            .take(COLUMNS - 1)
    }

    fn handle(event: &AccountEvent, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
        let is_new = matches!(event, AccountEvent::AccountOpened { .. });
        // Built once, because setting the columns takes quadratic time.
        let row = Self::names().fold(Row::default(), |row, name| row.with(name, is_new));
        // Enough rows to use the largest multi-row statement.
        for n in 0..130 {
            let id = format!("{}{n}", meta.aggregate_id);
            rows.put("wide", row.clone().with("id", id))?;
        }
        Ok(())
    }
}

impl<const COLUMNS: usize, const XMIN: bool> Projection for Wide<COLUMNS, XMIN> {
    const NAME: &'static str = "wide";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "Many columns.";

    fn tables() -> Vec<Table> {
        vec![Self::names().fold(Table::new("wide", "id").text("id"), Table::boolean)]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default().on::<Account>(Self::handle)
    }
}

async fn holds<const COLUMNS: usize, const XMIN: bool>(world: &mut World) {
    world.open("a", "ada", "EUR");
    let projections = world.start(&registry::<Wide<COLUMNS, XMIN>>()).await;
    let rows = all(projections.views(), "wide", world).await;
    assert_eq!(rows.len(), 130);
    assert_eq!(rows[0].as_object().unwrap().len(), COLUMNS);
    world.deposit("a", 1);
    for row in all(projections.views(), "wide", world).await {
        assert!(Wide::<COLUMNS, XMIN>::names().all(|name| row[name] == false));
    }
    projections.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_holds_1999_columns_of_any_name() {
    Box::pin(holds::<1999, true>(&mut World::new())).await;
    let error = ProjectionRegistry::default().register::<Wide<2000, false>>();
    let error = error.unwrap_err().to_string();
    assert!(error.contains("more than 1999 columns"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_holds_1600_columns_and_what_it_cannot_hold_is_refused_at_the_start() {
    let Some(mut world) = World::on_postgres("limits of columns") else {
        return;
    };
    for (registry, reason) in [
        (registry::<Wide<2, true>>(), "column name `xmin`"),
        (registry::<Wide<1601, false>>(), "at most 1600 columns"),
    ] {
        let started = Projections::start(&registry, world.options(), world.deps()).await;
        let error = started.unwrap_err().to_string();
        assert!(
            error.contains(reason) && error.contains("`wide`"),
            "{error}"
        );
    }
    Box::pin(holds::<1600, false>(&mut world)).await;
}
