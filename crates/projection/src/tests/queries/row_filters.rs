//! Pages and change streams for a reader who may see only some rows.

use std::sync::Arc;

use phalanx_actors::projection::{
    EventMeta, Handled, Key, Projection, Row, Rows, Subscriptions, Table,
};
use phalanx_actors::views::ProjectionRegistry;
use phalanx_domain::{Account, AccountEvent};

use crate::tests::kit::{SHARDS, World, all, on_both_stores, rows, until};
use crate::*;

on_both_stores!(
    pages_and_changes_show_the_same_rows,
    a_row_that_leaves_the_filter_is_removed,
    changes_from_before_a_column_was_tracked_are_a_reset,
);

/// An account's latest owner, until a withdrawal. Its handlers read no row.
#[derive(Debug)]
struct Owners;

impl Owners {
    fn handle(event: &AccountEvent, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
        match event {
            AccountEvent::AccountOpened { owner, currency } => {
                let row = Row::default()
                    .with("id", meta.aggregate_id)
                    .with("owner", Some(owner).filter(|owner| !owner.is_empty()))
                    .with("number", currency.parse::<i64>().unwrap())
                    .with("secret", "s");
                rows.put("owners", row)
            }
            AccountEvent::MoneyWithdrawn { .. } => rows.delete("owners", meta.aggregate_id),
            _ => Ok(()),
        }
    }
}

impl Projection for Owners {
    const NAME: &'static str = "owners";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "Who owns which account.";

    fn tables() -> Vec<Table> {
        let table = Table::new("owners", "id").text("owner").nullable();
        vec![table.text("id").integer("number").text("secret").hidden()]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default().on::<Account>(Self::handle)
    }
}

/// A read side whose view has every event.
async fn start(world: &World) -> Projections {
    let mut registry = ProjectionRegistry::default();
    registry.register::<Owners>().unwrap();
    let projections = world.start(&registry).await;
    all(projections.views(), "owners", world).await;
    projections
}

fn by(column: &str, values: &[&str], prefixes: &[&str]) -> ColumnFilter {
    ColumnFilter {
        column: column.to_owned(),
        values: values.iter().map(|it| (*it).to_owned()).collect(),
        prefixes: prefixes.iter().map(|it| (*it).to_owned()).collect(),
        is_list: false,
    }
}

fn follow(views: &Views, columns: &[ColumnFilter], from: Option<&str>) -> ChangeSubscription {
    let from = from.map(|id| ChangeId::parse(id, SHARDS).unwrap());
    let is_new = from.is_none();
    let filter = Some(Arc::new(RowFilter(columns.to_vec())));
    let mut follower = views.follow_within("owners", &[], from, filter).unwrap();
    if is_new {
        assert!(matches!(follower.told(9), ChangeNotification::Reset { .. }));
    }
    follower
}

/// The keys that a subscriber receives once the view has caught up, and whether they are removed.
async fn told(follower: &mut ChangeSubscription, views: &Views, world: &World) -> Vec<(Key, bool)> {
    all(views, "owners", world).await;
    let mut rows = Vec::new();
    loop {
        match follower.told(2) {
            ChangeNotification::Changed(told) => {
                rows.extend(told.into_iter().flat_map(|(_, changed)| changed.rows));
            }
            ChangeNotification::Nothing => break,
            other => panic!("{other:?}"),
        }
    }
    rows.sort();
    rows
}

/// The ids of a filter's rows, read in pages of one.
async fn listed(views: &Views, world: &World, columns: &[ColumnFilter]) -> Vec<String> {
    let (filter, fresh) = (RowFilter(columns.to_vec()), world.now());
    let mut pairs = vec![("limit".into(), "1".into())];
    let mut ids = Vec::new();
    loop {
        let access = Access {
            rows: Some(&filter),
            links: None,
        };
        let page = views.page("owners", &pairs, &fresh, access);
        let page = Box::pin(page).await.unwrap().page;
        for row in rows(&page) {
            ids.push(row["id"].as_str().unwrap().to_owned());
        }
        let Some(cursor) = page.next_cursor else {
            return ids;
        };
        pairs.truncate(1);
        pairs.push(("cursor".into(), cursor.into()));
    }
}

async fn pages_and_changes_show_the_same_rows(mut world: World) {
    let projections = start(&world).await;
    let views = projections.views();
    let mut many = by("owner", &[], &["é"]);
    many.prefixes.extend((0..1100).map(|n| format!("t{n}:")));
    let cases: Vec<(Vec<ColumnFilter>, Vec<&str>)> = vec![
        (vec![by("owner", &["acme"], &[])], vec!["a:1"]),
        (vec![by("owner", &[], &["acme:"])], vec!["a:2"]),
        (vec![by("owner", &[], &["%", "acm_"])], vec!["b:2"]),
        (vec![by("owner", &["x,y", "acme"], &[])], vec!["a:1", "c"]),
        (vec![by("id", &["e"], &["b:"])], vec!["b:1", "b:2", "e"]),
        (
            vec![by("id", &["d"], &[]), by("owner", &[], &["acme"])],
            vec!["a:1", "a:2", "a=", "d"],
        ),
        (vec![by("number", &["2", "two"], &["1"])], vec!["a:2"]),
        (
            vec![by("secret", &["s"], &[""]), by("id", &["e"], &[])],
            vec!["e"],
        ),
        (
            vec![by("colour", &["acme"], &[""]), by("id", &["e"], &[])],
            vec!["e"],
        ),
        (vec![], vec![]),
        (vec![many], vec!["d"]),
    ];
    let followers = cases.iter().map(|(it, _)| follow(views, it, None));
    let followers: Vec<_> = followers.collect();
    for (id, owner, number) in [
        ("a:1", "acme", "1"),
        ("a:2", "acme:eu", "2"),
        ("a=", "acme;", "3"),
        ("b:1", "ACME:eu", "4"),
        ("b:2", "%' OR 1=1", "5"),
        ("c", "x,y", "6"),
        ("d", "été", "7"),
        ("e", "", "8"),
    ] {
        world.open(id, owner, number);
    }
    for ((columns, expected), mut follower) in cases.iter().zip(followers) {
        assert_eq!(listed(views, &world, columns).await, *expected);
        let expected: Vec<_> = expected.iter().map(|id| (Key::from(*id), false)).collect();
        assert_eq!(told(&mut follower, views, &world).await, expected);
    }
    projections.stop().await;
}

async fn a_row_that_leaves_the_filter_is_removed(mut world: World) {
    let withdrawn = [AccountEvent::MoneyWithdrawn { amount_cents: 1 }];
    for (id, owner) in [("a", "ada"), ("b", "bob"), ("c", "ada"), ("d", "bob")] {
        world.open(id, owner, "1");
    }
    let projections = start(&world).await;
    // Restart, so that no rows are cached.
    projections.stop().await;
    let projections = start(&world).await;
    let views = projections.views();
    let adas = [by("owner", &["ada"], &[])];
    let mut ada = follow(views, &adas, None);
    let mut bob = follow(views, &[by("owner", &["bob"], &[])], None);
    let mut eve = follow(views, &[by("owner", &["eve"], &[])], None);
    let before = ada.id();

    world.open("a", "bob", "1");
    world.open("b", "bob", "2");
    world.commit::<Account>("c", &withdrawn);
    world.commit::<Account>("d", &withdrawn);
    let (changed, removed) = (
        |id: &str| (Key::from(id), false),
        |id: &str| (Key::from(id), true),
    );
    let of_ada = [removed("a"), removed("c")];
    assert_eq!(told(&mut ada, views, &world).await, of_ada);
    let of_bob = [changed("a"), changed("b"), removed("d")];
    assert_eq!(told(&mut bob, views, &world).await, of_bob);
    assert!(told(&mut eve, views, &world).await.is_empty());

    let mut resumed = follow(views, &adas, Some(&before));
    assert_eq!(told(&mut resumed, views, &world).await, of_ada);
    let mut resumed = follow(views, &adas, Some(&ada.id()));
    assert!(told(&mut resumed, views, &world).await.is_empty());

    views.rebuild("owners").await.unwrap();
    until("the rows are rebuilt", async || {
        matches!(
            ada.told(9),
            ChangeNotification::Reset {
                reason: Reset::Rebuilt,
                ..
            }
        )
    })
    .await;
    world.open("a", "ada", "1");
    world.open("b", "bob", "3");
    assert_eq!(told(&mut ada, views, &world).await, [changed("a")]);
    projections.stop().await;
}

async fn changes_from_before_a_column_was_tracked_are_a_reset(mut world: World) {
    let projections = start(&world).await;
    let views = projections.views();
    let before = views.follow_within("owners", &[], None, None).unwrap().id();
    world.open("a", "ada", "1");
    world.open("b", "bob", "1");
    all(views, "owners", &world).await;

    let mut by_key = follow(views, &[by("id", &[], &["a"])], Some(&before));
    let expected = [(Key::from("a"), false)];
    assert_eq!(told(&mut by_key, views, &world).await, expected);
    let mut by_owner = follow(views, &[by("owner", &["ada"], &[])], Some(&before));
    let first = by_owner.told(9);
    let is_reset = matches!(
        first,
        ChangeNotification::Reset {
            reason: Reset::Lost,
            ..
        }
    );
    assert!(is_reset, "{first:?}");
    world.open("a", "ada", "2");
    assert_eq!(told(&mut by_owner, views, &world).await, expected);
    projections.stop().await;
}
