//! Groupings that follow links: their limits, their errors and the state of the linked view.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;

use super::{Fact, Site};
use crate::tests::kit::{World, on_both_stores};
use crate::{Access, ColumnFilter, Freshness, LinkGrants, LiveQuery, RowFilter, ViewError};

on_both_stores!(
    hidden_linked_rows_cause_no_errors,
    a_grouping_waits_for_its_linked_view,
    a_live_grouping_reads_only_the_links_that_its_sender_watches,
    large_permissions_count_once_for_each_link,
);

async fn hidden_linked_rows_cause_no_errors(world: World) {
    let facts = ["ada", "bob", "eve"].map(|owner| Fact {
        owner: owner.to_owned(),
        group: Some("v0".to_owned()),
        cents: Some(i64::MAX),
        ..Fact::default()
    });
    let site = Site::start(world, &facts, 2).await;
    let only_bob = RowFilter(vec![ColumnFilter {
        column: "owner".to_owned(),
        values: vec!["bob".to_owned()],
        prefixes: Vec::new(),
        is_list: false,
    }]);
    let some = LinkGrants::Only(BTreeMap::from([("vertices".to_owned(), Some(only_bob))]));
    let none = LinkGrants::Only(BTreeMap::new());
    let [some, none] = [&some, &none].map(|links| Access {
        rows: None,
        links: Some(links),
    });
    let fresh = site.world.now();
    for (query, cause, count) in [
        (
            "source.owner=ada&group[select]=count",
            "more than 2 rows",
            0,
        ),
        (
            "id[lt]=2&group[select]=count&group[having]=sum:source.cents:ne:0",
            "overflows",
            2,
        ),
    ] {
        site.assert_refused(query, cause).await;
        let answer = site.ask_with(query, some, &fresh).await.unwrap();
        assert_eq!(answer["groups"], json!([{"by": {}, "count": count}]));
    }
    for query in ["group[by]=source.owner", "group[by]=source.unknown"] {
        let refused = site.ask_with(query, none, &fresh).await;
        assert!(
            matches!(refused, Err(ViewError::Away { .. })),
            "{refused:?}"
        );
    }
    // The view has a link named `granted`, but this filter is a permission for its own rows.
    assert_eq!(
        site.each("granted.owner=bob&group[by]=granted.owner", "")
            .await,
        json!([{"by": {"granted.owner": "ada"}, "count": 1}])
    );
}

async fn a_grouping_waits_for_its_linked_view(world: World) {
    let mut site = Site::start(world, &[Fact::default()], 100).await;
    let query = "group[by]=source.owner";
    assert_eq!(site.each(query, "/count").await, json!([1]));
    site.projections
        .views()
        .set_paused("vertices", true)
        .await
        .unwrap();
    let fact = Fact {
        id: 1,
        group: Some("v1".to_owned()),
        ..Fact::default()
    };
    fact.commit(&mut site.world);
    assert_eq!(site.each("group[select]=count", "/count").await, json!([2]));

    let briefly = Freshness {
        wait: Duration::from_millis(50),
        ..site.world.now()
    };
    let behind = site.ask_with(query, Access::default(), &briefly).await;
    assert!(
        matches!(behind, Err(ViewError::Behind { .. })),
        "{behind:?}"
    );
    let lagging = site
        .ask_with(query, Access::default(), &Freshness::default())
        .await
        .unwrap();
    assert_eq!(lagging["lag"]["events"], 1);

    site.projections
        .views()
        .set_paused("vertices", false)
        .await
        .unwrap();
    assert_eq!(site.each(query, "/count").await, json!([1, 1]));
}

async fn a_live_grouping_reads_only_the_links_that_its_sender_watches(world: World) {
    let site = Site::start(world, &[Fact::default()], 100).await;
    site.ask("group[by]=source.owner", None).await.unwrap();
    let watched = LinkGrants::Only(BTreeMap::from([("vertices".to_owned(), None)]));
    let none = LinkGrants::Only(BTreeMap::new());
    for (name, value, links, is_served) in [
        ("group[by]", "source.owner", watched, true),
        ("group[by]", "source.owner", none.clone(), false),
        ("group[by]", "parent.owner", none.clone(), false),
        ("group[by]", "owner", none, true),
    ] {
        let query = LiveQuery {
            view: "facts".to_owned(),
            key: None,
            pairs: vec![(name.into(), value.into())],
            rows: None,
            links,
        };
        let views = site.projections.views();
        match Box::pin(views.run_live(&query, Duration::from_secs(60))).await {
            Ok(Some(_)) if is_served => {}
            Err(ViewError::Away { reason }) if !is_served && reason.contains("the link") => {}
            other => panic!("{query:?}: {other:?}"),
        }
    }
}

async fn large_permissions_count_once_for_each_link(world: World) {
    let facts = [("0", "v0"), ("1", "v1"), ("hidden", "v2")].map(|(owner, vertex)| Fact {
        owner: owner.to_owned(),
        group: Some(vertex.to_owned()),
        ..Fact::default()
    });
    let site = Site::start(world, &facts, 100).await;
    let owners = RowFilter(vec![ColumnFilter {
        column: "owner".to_owned(),
        values: (0..17_000).map(|it: u32| it.to_string()).collect(),
        prefixes: Vec::new(),
        is_list: false,
    }]);
    let links = LinkGrants::Only(BTreeMap::from([("vertices".to_owned(), Some(owners))]));
    let access = Access {
        rows: None,
        links: Some(&links),
    };
    let fresh = site.world.now();
    // The hidden row counts as null, whether or not its real value passes the filters.
    for filter in ["", "and1.source.owner[ne]=hidden"] {
        let query = format!("group[by]=source.owner&source.owner[ne]=0&{filter}");
        let answer = site.ask_with(&query, access, &fresh).await.unwrap();
        let expected = [None, Some("1")].map(|it| json!({"by": {"source.owner": it}, "count": 1}));
        assert_eq!(answer["groups"], json!(expected));
    }
    let refused = site
        .ask_with("group[by]=source.owner,target.owner", access, &fresh)
        .await;
    assert!(
        matches!(&refused, Err(ViewError::Query { reason, .. }) if reason.contains("fewer links")),
        "{refused:?}"
    );
}
