//! A query reads few rows whenever one of the view's indexes allows that, and its result is the same through any.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use phalanx_actors::projection::{ColumnType, Projection, Row, Subscriptions, Table, Value};
use phalanx_actors::views::{Dialect, ProjectionRegistry};
use phalanx_domain::{Account, AccountEvent};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::query::selection::Selection;
use crate::store::database::{Connection, Reader};
use crate::store::sql::read_types;
use crate::tests::kit::{World, until};
use crate::{Access, ColumnFilter, Projections, RowFilter, Views};

const ROWS: u32 = 40_000;
const ROWS_PER_EVENT: i64 = 100;

#[derive(Debug)]
struct Tickets;

impl Projection for Tickets {
    const NAME: &'static str = "tickets";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "Rows with rare and common values, many for each deposit.";

    fn tables() -> Vec<Table> {
        let table = Table::new("tickets", "id").integer("id").text("owner");
        let table = table.text("status").integer("team").integer("at");
        let table = table.integer("closed").nullable().index(["closed"]);
        let table = table.list("tags").index(["owner"]).index(["at"]);
        vec![table.index(["team", "at"]).index(["status"])]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default().on::<Account>(|event, _, rows| {
            let AccountEvent::MoneyDeposited { amount_cents, .. } = event else {
                return Ok(());
            };
            for id in amount_cents * ROWS_PER_EVENT..(amount_cents + 1) * ROWS_PER_EVENT {
                let status = match (id % 4000, id % 2) {
                    (7, _) => "rare",
                    (_, 0) => "open",
                    _ => "closed",
                };
                let at = id * 7919 % 10_007;
                let row = Row::default().with("id", id).with("status", status);
                let owner = format!("u{}", id % 997);
                let row = row.with("tags", Value::list([status, &owner]));
                let row = row.with("owner", owner).with("at", at);
                let closed = (status == "closed").then_some(at / 3);
                rows.put("tickets", row.with("team", id % 7).with("closed", closed))?;
            }
            Ok(())
        })
    }
}

async fn start(world: &mut World) -> Projections {
    for number in 0..i64::from(ROWS) / ROWS_PER_EVENT {
        world.deposit("a", number);
    }
    let mut registry = ProjectionRegistry::default();
    registry.register::<Tickets>().unwrap();
    let projections = world.start(&registry).await;
    let views = projections.views();
    views.list("tickets", &[], &world.now()).await.unwrap();
    projections
}

fn pairs(query: &str) -> Vec<(Cow<'_, str>, Cow<'_, str>)> {
    let pairs = query.split('&').filter_map(|it| it.split_once('='));
    pairs.map(|(it, value)| (it.into(), value.into())).collect()
}

/// A row filter by one owner, or by a prefix if `owner` ends with `*`.
fn owned_by(owner: &str) -> RowFilter {
    let prefixes = Vec::from_iter(owner.strip_suffix('*').map(str::to_owned));
    RowFilter(vec![ColumnFilter {
        column: "owner".to_owned(),
        values: Vec::from_iter(prefixes.is_empty().then(|| owner.to_owned())),
        prefixes,
        is_list: false,
    }])
}

fn parse(query: &str, owner: Option<&str>) -> Selection {
    let table = &Tickets::tables()[0];
    let mut selection = Selection::parse(table, 1, &pairs(query)).unwrap();
    selection.visible = owner.map(|it| owned_by(it).predicate(table));
    selection
}

/// The rows of a page, and the first of the next.
async fn select(views: &Views, reader: &mut Reader, selection: &Selection) -> Vec<Vec<Value>> {
    let (build, mut rows) = (views.0.entries.get("tickets").unwrap().live(), Vec::new());
    let mut take = |row: Vec<Value>| {
        rows.push(row);
        true
    };
    let selected = views.select(reader.connection(), &build, selection, &mut take);
    selected.await.unwrap();
    rows
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_takes_fewer_instructions_than_the_view_has_rows() {
    let mut world = World::new();
    let projections = start(&mut world).await;
    let views = projections.views();
    let mut reader = views.0.readers.acquire_for(None).await.unwrap();
    let steps = Arc::new(AtomicU32::new(0));
    if let Connection::Sqlite(connection) = reader.connection() {
        let steps = Arc::clone(&steps);
        let step = move || steps.fetch_add(1, Ordering::Relaxed) < u32::MAX;
        let mut handle = connection.lock_handle().await.unwrap();
        handle.set_progress_handler(1, step);
    }
    for (query, owner) in [
        ("owner=u5&status=open", None),
        ("status=open", Some("u5")),
        ("owner[prefix]=u&status=rare", None),
        ("owner[prefix]=u", None),
        ("limit=20", Some("u*")),
        ("owner[prefix]=u123", None),
        ("at[gte]=10005", None),
        ("at[gte]=5", None),
        ("status=open&at[lt]=5", None),
        ("status=open&sort=at", None),
        ("status=rare&sort=at", None),
        ("status=open&sort=-at", None),
        ("status[in]=open,closed&sort=-at", None),
        ("status[in]=rare,lost&sort=-at", None),
        ("status=closed&sort=-closed", None),
        ("status=open&team=3&sort=at", None),
        ("tags[has]=open&tags[has]=u5", None),
    ] {
        let mut selection = parse(query, owner);
        selection.limit = 20;
        steps.store(0, Ordering::Relaxed);
        assert!(!select(views, &mut reader, &selection).await.is_empty());
        let steps = steps.load(Ordering::Relaxed);
        assert!((1..ROWS).contains(&steps), "{query} as {owner:?}: {steps}");
    }
    drop(reader);
    projections.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_and_totals_are_those_of_the_index_that_sqlite_would_choose() {
    let filters = [
        &[
            "owner=u5",
            "owner[prefix]=u",
            "owner[prefix]=u1",
            "owner[in]=u5,u77",
        ][..],
        &[
            "status=open",
            "status=rare",
            "status[in]=rare,closed",
            "status[ne]=open",
        ],
        &["team=3", "team[in]=1,2", "team[gt]=4", "team[is]=null"],
        &["at[lt]=40", "at[gte]=40", "at=17", "at[is]=notnull"],
        &["closed[is]=null", "closed[is]=notnull", "closed[lte]=900"],
        &[
            "tags[has]=open&tags[has]=u5",
            "tags[has]=closed&tags[has]=u77",
            "tags[has]=closed&tags[has]=open",
        ],
        &["id[gte]=39000", "id[lt]=30000", "id[in]=7,8,9"],
    ];
    let sorts = [
        "id", "-id", "at", "-at", "closed", "-closed", "-status", "team,at", "-at,-id", "at,owner",
    ];
    let (mut world, mut rng) = (World::new(), StdRng::seed_from_u64(5));
    let projections = start(&mut world).await;
    let (views, table) = (projections.views(), &Tickets::tables()[0]);
    let build = views.status("tickets").unwrap().build;
    let types = read_types(table, Dialect::Sqlite);
    let mut reader = views.0.readers.acquire_for(None).await.unwrap();
    let mut later_pages = 0;
    for _ in 0..200 {
        let (sort, limit) = (sorts.choose(&mut rng).unwrap(), rng.random_range(1..80));
        let mut query = format!("sort={sort}&limit={limit}&page[count]=true");
        let count = rng.random_range(1..4);
        for of_column in filters.sample(&mut rng, count) {
            query = format!("{query}&{}", of_column.choose(&mut rng).unwrap());
        }
        let owner = *[None, None, Some("u5"), Some("u2*")]
            .choose(&mut rng)
            .unwrap();
        let mut selection = parse(&query, owner);
        let (text, mut bound) = selection.statement(table, Dialect::Sqlite, build);
        let unlimited = Value::from(ROWS);
        bound.push(&unlimited);
        let first = reader.connection().rows(text, bound, &types).await.unwrap();

        let (rows, (pairs, fresh)) = (owner.map(owned_by), (pairs(&query), world.now()));
        let access = Access {
            rows: rows.as_ref(),
            links: None,
        };
        let page = views.page("tickets", &pairs, &fresh, access).await.unwrap();
        let page: serde_json::Value = serde_json::from_slice(&page.to_json()).unwrap();
        // A descending sort may give little more than a page, whatever the limit.
        if !sort.starts_with('-') {
            assert_eq!(page["total"], first.len(), "{query} as {owner:?}");
        }
        if let Some(last) = first.choose(&mut rng).filter(|_| rng.random()) {
            query = format!("{query}&cursor={}", selection.cursor_after(last));
            selection = parse(&query, owner);
            later_pages += 1;
        }
        let (text, mut bound) = selection.statement(table, Dialect::Sqlite, build);
        let limit = Value::from(selection.limit + 1);
        bound.push(&limit);
        let expected = reader.connection().rows(text, bound, &types).await.unwrap();
        let expected = expected.iter().map(|row| &row[0]);
        let found = select(views, &mut reader, &selection).await;
        assert!(
            found.iter().map(|row| &row[0]).eq(expected),
            "{query} as {owner:?}"
        );
    }
    assert!(later_pages > 30, "{later_pages}");
    drop(reader);
    projections.stop().await;
}

/// The rows that the reader's transaction has read from all tables.
async fn rows_read(reader: &mut Reader) -> i64 {
    let text = "SELECT sum(seq_tup_read + coalesce(idx_tup_fetch, 0))::BIGINT FROM pg_stat_xact_user_tables";
    let mut connection = reader.connection();
    let found = connection.rows(text, [], &[ColumnType::Integer]).await;
    match found.unwrap()[0][0] {
        Value::Integer(rows) => rows,
        _ => panic!("no tables"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn postgresql_reads_few_rows_for_a_page_whatever_was_asked_before() {
    let Some(mut world) = World::on_postgres("the rows read for a page") else {
        return;
    };
    let projections = start(&mut world).await;
    let views = projections.views();
    world.sql("ANALYZE");
    let mut reader = views.0.readers.acquire_for(None).await.unwrap();
    // The server considers a generic plan after five executions.
    let common = ["status=open&limit=20"; 8].into_iter();
    for query in common.chain(["status=rare&limit=20", "status=open&sort=-at&limit=20"]) {
        let (before, selection) = (rows_read(&mut reader).await, parse(query, None));
        assert!(!select(views, &mut reader, &selection).await.is_empty());
        let read = rows_read(&mut reader).await - before;
        assert!((1..4000).contains(&read), "{query}: {read}");
    }
    drop(reader);
    projections.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn postgresql_has_the_statistics_of_rebuilt_rows_when_they_begin_to_answer() {
    let Some(mut world) = World::on_postgres("the statistics of rebuilt rows") else {
        return;
    };
    let projections = start(&mut world).await;
    let views = projections.views();
    let build = || views.status("tickets").unwrap().build;
    let old = build();
    views.rebuild("tickets").await.unwrap();
    until("the swap", async || build() != old).await;
    let table = format!("b{}_tickets", build());
    let columns = format!("SELECT count(*) FROM pg_stats WHERE tablename = '{table}'");
    assert_eq!(world.sql(&columns), "7");
    projections.stop().await;
}
