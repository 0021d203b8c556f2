//! Queries for list screens: offsets, totals, fields, prefixes, items, words, links, and SQL over several views.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use phalanx_actors::projection::{
    EventMeta, Handled, Projection, Row, Rows, Subscriptions, Table, Value,
};
use phalanx_actors::views::ProjectionRegistry;
use phalanx_domain::{Account, AccountEvent};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value as Json, json};

use super::super::*;
use super::kit::{World, on_both_stores, until};

on_both_stores!(
    filters_find_their_rows_and_count_them,
    search_finds_words_in_unspaced_scripts,
    offsets_and_fields_shape_a_page,
    links_and_totals_obey_both_filters,
    a_page_with_large_linked_rows_ends_early,
    after_waits_for_every_view_involved,
    sql_gives_the_same_types_on_both_stores,
    sql_names_mean_the_same_on_both_stores,
    sql_that_writes_or_is_too_large_is_refused,
    sql_stops_when_it_is_dropped,
);

/// The owner of each account.
#[derive(Debug)]
struct People;

impl Projection for People {
    const NAME: &'static str = "people";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "The owners of accounts.";

    fn tables() -> Vec<Table> {
        let table = |name| Table::new(name, "id").text("id").text("name");
        vec![table("people").text("secret").hidden(), table("currencies")]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default().on::<Account>(|event, meta, rows| {
            let AccountEvent::AccountOpened { owner, currency } = event else {
                return Ok(());
            };
            let row = |name: &str| {
                Row::default()
                    .with("id", meta.aggregate_id)
                    .with("name", name)
            };
            rows.put("currencies", row(currency))?;
            rows.put("people", row(owner).with("secret", "s"))
        })
    }
}

/// A post for each deposit. Its id is the amount, its title the reference, and its tags are the title's words.
#[derive(Debug)]
struct Posts;

fn put_post(event: &AccountEvent, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
    let AccountEvent::MoneyDeposited {
        amount_cents: id,
        reference: Some(title),
    } = event
    else {
        return Ok(());
    };
    let row = Row::default()
        .with("id", *id)
        .with("author", meta.aggregate_id)
        .with("title", title)
        .with("tags", Value::list(title.split(' ')))
        .with("meta", Value::json(&json!({"n": id}))?)
        .with("score", *id as f64 / 2.0 - 1.0)
        .with("even", id % 2 == 0)
        .with("at", Timestamp::from_second(*id).unwrap());
    rows.put("posts", row)
}

impl Projection for Posts {
    const NAME: &'static str = "posts";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "The references of deposits.";

    fn tables() -> Vec<Table> {
        let table = Table::new("posts", "id")
            .integer("id")
            .text("author")
            .text("title");
        let table = table
            .list("tags")
            .json("meta")
            .float("score")
            .boolean("even")
            .time("at");
        vec![
            table
                .searchable(["title"])
                .link("writer", "author", "people"),
        ]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default().on::<Account>(put_post)
    }
}

fn post(world: &mut World, author: &str, id: i64, title: &str) {
    let deposited = AccountEvent::MoneyDeposited {
        amount_cents: id,
        reference: Some(title.to_owned()),
    };
    world.commit::<Account>(author, &[deposited]);
}

async fn start(world: &mut World) -> Projections {
    world.open("a", "Ada", "EUR");
    world.open("b", "Bob", "USD");
    post(world, "a", 1, "Red wine");
    post(world, "a", 2, "red tea");
    post(world, "b", 3, "100% Red");
    post(world, "b", 4, "Tea or wine");
    post(world, "nobody", 5, "Rye");
    let mut registry = ProjectionRegistry::default();
    registry.register::<People>().unwrap();
    registry.register::<Posts>().unwrap();
    Box::pin(world.start(&registry)).await
}

async fn try_page(
    views: &Views,
    query: &str,
    fresh: &Freshness,
    access: Access<'_>,
) -> Result<Json, ViewError> {
    let mut pairs = Vec::new();
    for pair in query.split('&') {
        let (name, value) = pair.split_once('=').unwrap();
        pairs.push((name.into(), value.into()));
    }
    let page = Box::pin(views.page("posts", &pairs, fresh, access)).await?;
    Ok(serde_json::from_slice(&page.to_json()).unwrap())
}

async fn page(views: &Views, world: &World, query: &str) -> Json {
    let found = try_page(views, query, &world.now(), Access::default()).await;
    found.unwrap_or_else(|error| panic!("{query}: {error}"))
}

fn ids(page: &Json) -> Vec<i64> {
    let rows = page["rows"].as_array().unwrap().iter();
    rows.map(|row| row["id"].as_i64().unwrap()).collect()
}

async fn try_sql(
    views: &Views,
    fresh: &Freshness,
    text: &str,
    values: &[SqlValue],
) -> Result<SqlRows, ViewError> {
    let (text, values) = (text.to_owned(), values.to_vec());
    Box::pin(views.sql(
        &SqlQuery {
            text,
            values,
            allows_parked: false,
        },
        fresh,
    ))
    .await
}

async fn sql<T: DeserializeOwned>(
    views: &Views,
    world: &World,
    text: &str,
    values: &[SqlValue],
) -> Vec<T> {
    let found = try_sql(views, &world.now(), text, values).await;
    found
        .unwrap_or_else(|error| panic!("{text}: {error}"))
        .decode()
        .unwrap()
}

fn refusal<T: std::fmt::Debug>(result: Result<T, ViewError>) -> String {
    match result {
        Err(ViewError::Query { reason, .. }) => reason,
        other => panic!("{other:?}"),
    }
}

async fn filters_find_their_rows_and_count_them(mut world: World) {
    let projections = start(&mut world).await;
    let views = projections.views();
    let cases: &[(&str, &[i64])] = &[
        ("title[prefix]=R", &[1, 5]),
        ("title[prefix]=100%", &[3]),
        ("title[prefix]=%", &[]),
        ("title[prefix]=R_d", &[]),
        ("tags[has]=Red", &[1, 3]),
        ("tags[has]=Red&tags[has]=wine", &[1]),
        ("tags[has]=Re", &[]),
        ("title[search]=RED", &[1, 2, 3]),
        ("title[search]= wine,  tea ", &[4]),
        ("title[search]=\"red\" OR rye", &[]),
        ("title[search]=re*", &[]),
        ("title[search]='); --", &[]),
        ("title[search]= ", &[1, 2, 3, 4, 5]),
        ("title[search]=red&author=a&sort=-at", &[2, 1]),
        ("score[gte]=-0.5&score[lt]=1&sort=-score", &[3, 2, 1]),
        ("score[in]=0,1.5", &[2, 5]),
    ];
    for (query, expected) in cases {
        let (mut found, mut cursor) = (Vec::new(), String::new());
        loop {
            let page = page(
                views,
                &world,
                &format!("{query}&limit=2&page[count]=true{cursor}"),
            )
            .await;
            assert_eq!(page["total"], expected.len(), "{query}");
            found.extend(ids(&page));
            match page["next_cursor"].as_str() {
                Some(next) => cursor = format!("&cursor={next}"),
                None => break,
            }
        }
        assert_eq!(found, *expected, "{query}");
    }
    let first = page(views, &world, "title[search]=red&limit=1").await;
    let other = format!(
        "title[search]=tea&cursor={}",
        first["next_cursor"].as_str().unwrap()
    );
    let many: String = (0..257).map(|n| n.to_string() + " ").collect();
    let many = format!("title[search]={many}");
    for (query, reason) in [
        ("tags=Red", "`[has]`"),
        ("sort=meta", "JSON"),
        ("tags[prefix]=[", "not a text column"),
        ("author[search]=a", "not declared searchable"),
        ("score=NaN", "finite"),
        (many.as_str(), "at most 256"),
        (other.as_str(), "does not belong to this query"),
    ] {
        let refused = refusal(try_page(views, query, &world.now(), Access::default()).await);
        assert!(refused.contains(reason), "{query}: {refused}");
    }
    projections.stop().await;
}

async fn search_finds_words_in_unspaced_scripts(mut world: World) {
    let projections = start(&mut world).await;
    let views = projections.views();
    let sentence = "昨日の夕方に駅前で自転車の後輪がパンクしたので、明日の午前中までに修理をお願いできますでしょうか";
    let almost = sentence.replace("後輪", "前輪");
    let titles = [
        "ซ่อมจักรยานด่วน",
        "자전거를 수리",
        "東京都",
        "京東 配送",
        sentence,
        almost.as_str(),
    ];
    for (id, title) in (10..).zip(titles) {
        post(&mut world, "a", id, title);
    }
    let with_item = format!("{sentence}&tags[has]={sentence}");
    let cases: &[(&str, &[i64])] = &[
        ("จักรยาน", &[10]),
        ("자전거", &[11]),
        ("東京", &[12]),
        ("京", &[12, 13]),
        ("自転車 修理", &[14, 15]),
        (sentence, &[14]),
        (with_item.as_str(), &[14]),
    ];
    for (search, expected) in cases {
        let found = page(views, &world, &format!("title[search]={search}")).await;
        assert_eq!(ids(&found), *expected, "{search}");
    }
    projections.stop().await;
}

async fn offsets_and_fields_shape_a_page(mut world: World) {
    let projections = start(&mut world).await;
    let views = projections.views();
    let first = page(views, &world, "limit=1").await;
    let row = json!({
        "id": 1, "author": "a", "title": "Red wine", "tags": ["Red", "wine"], "meta": {"n": 1},
        "score": -0.5, "even": false, "at": "1970-01-01T00:00:01Z",
    });
    assert_eq!((&first["rows"][0], first.get("total")), (&row, None));

    let query = "sort=-score&limit=2&page[offset]=1&page[fields]=id&page[count]=true";
    let second = page(views, &world, query).await;
    assert_eq!(second["rows"], json!([{"id": 4}, {"id": 3}]));
    assert_eq!(
        (&second["total"], &second["total_capped"]),
        (&json!(5), &json!(false))
    );
    let next = format!("{query}&cursor={}", second["next_cursor"].as_str().unwrap());
    assert_eq!(ids(&page(views, &world, &next).await), [2, 1]);
    let beyond = page(views, &world, "page[offset]=100000&page[count]=true").await;
    assert_eq!((&beyond["rows"], &beyond["total"]), (&json!([]), &json!(5)));
    projections.stop().await;
}

async fn links_and_totals_obey_both_filters(mut world: World) {
    let projections = start(&mut world).await;
    let (views, fresh) = (projections.views(), world.now());
    let query = "page[with]=writer&page[fields]=id&page[count]=true&id[in]=1,3,5";
    let (ada, bob) = (
        json!({"id": "a", "name": "Ada"}),
        json!({"id": "b", "name": "Bob"}),
    );
    let expected =
        json!([{"id": 1, "writer": ada}, {"id": 3, "writer": bob}, {"id": 5, "writer": null}]);
    assert_eq!(page(views, &world, query).await["rows"], expected);

    let only = |column: &str, values: [&str; 2]| {
        RowFilter(vec![ColumnFilter {
            column: column.to_owned(),
            values: values.map(str::to_owned).into(),
            prefixes: Vec::new(),
            is_list: false,
        }])
    };
    let rows = only("author", ["a", "b"]);
    let people = ("people".to_owned(), Some(only("name", ["Bob", "Eve"])));
    let links = LinkGrants::Only(BTreeMap::from([people]));
    let mut access = Access {
        rows: Some(&rows),
        links: Some(&links),
    };
    let found = try_page(views, query, &fresh, access).await.unwrap();
    assert_eq!(
        found["rows"],
        json!([{"id": 1, "writer": null}, {"id": 3, "writer": bob}])
    );
    assert_eq!(found["total"], 2);

    let none = LinkGrants::Only(BTreeMap::new());
    access.links = Some(&none);
    let refused = try_page(views, query, &fresh, access).await;
    assert!(
        matches!(refused, Err(ViewError::Away { .. })),
        "{refused:?}"
    );
    projections.stop().await;
}

async fn a_page_with_large_linked_rows_ends_early(mut world: World) {
    let projections = start(&mut world).await;
    let views = projections.views();
    world.open("large", &"x".repeat(100_000), "EUR");
    for id in 100..160 {
        post(&mut world, "large", id, "t");
    }
    let query = "author=large&page[with]=writer&limit=100";
    let first = page(views, &world, query).await;
    let next = format!("{query}&cursor={}", first["next_cursor"].as_str().unwrap());
    let second = page(views, &world, &next).await;
    assert_eq!(
        ids(&first).len(),
        42,
        "the row that passes 4 MiB is the last"
    );
    assert_eq!(first["rows"][41]["writer"]["id"], "large");
    assert_eq!(
        [ids(&first), ids(&second)].concat(),
        Vec::from_iter(100..160_i64)
    );
    projections.stop().await;
}

async fn after_waits_for_every_view_involved(mut world: World) {
    let projections = start(&mut world).await;
    let views = projections.views();
    let (linked, joined) = (
        "id=5&page[with]=writer",
        "select name from posts p join people w on w.id = author where p.id = 5",
    );
    page(views, &world, linked).await;
    views.set_paused("people", true).await.unwrap();
    world.open("nobody", "Eve", "EUR");
    page(views, &world, "id=5").await;
    let briefly = Freshness {
        wait: Duration::from_millis(50),
        ..world.now()
    };
    let behind = try_page(views, linked, &briefly, Access::default()).await;
    assert!(
        matches!(behind, Err(ViewError::Behind { .. })),
        "{behind:?}"
    );
    let behind = try_sql(views, &briefly, joined, &[]).await;
    assert!(
        matches!(behind, Err(ViewError::Behind { .. })),
        "{behind:?}"
    );
    let unfresh = try_page(views, linked, &Freshness::default(), Access::default()).await;
    assert_eq!(
        unfresh.unwrap()["lag"]["events"],
        1,
        "the lag is that of the linked view"
    );

    views.set_paused("people", false).await.unwrap();
    assert_eq!(
        page(views, &world, linked).await["rows"][0]["writer"]["name"],
        "Eve"
    );
    let before = views.status("people").unwrap().build;
    views.rebuild("people").await.unwrap();
    until("the new build answers", async || {
        views.status("people").unwrap().build > before
    })
    .await;
    world.open("nobody", "Eva", "EUR");
    assert_eq!(sql::<String>(views, &world, joined, &[]).await, ["Eva"]);
    projections.stop().await;
}

async fn sql_gives_the_same_types_on_both_stores(mut world: World) {
    #[derive(Debug, PartialEq, Deserialize)]
    struct Item {
        id: u32,
        tags: Vec<String>,
        meta: BTreeMap<String, i64>,
        score: f64,
        even: bool,
        at: String,
        name: Option<String>,
        is_red: bool,
    }
    let projections = start(&mut world).await;
    let views = projections.views();
    let text = "select p.*, w.name, exists(select 1 from posts_tags t where t.id = p.id and item = $1) as is_red
                from Posts p left join \"people\" w on w.id = p.author
                where ($2 is null or p.id = $2) and p.at >= $3 and score > $4 and even = $5 -- odd?
                order by p.id desc;";
    let three = Timestamp::from_second(3).unwrap();
    let values = [
        SqlValue::Text("Red".to_owned()),
        SqlValue::Null,
        SqlValue::Time(three),
        SqlValue::Float(0.25),
        SqlValue::Boolean(false),
    ];
    let items: Vec<Item> = sql(views, &world, text, &values).await;
    let last = Item {
        id: 3,
        tags: vec!["100%".to_owned(), "Red".to_owned()],
        meta: BTreeMap::from([("n".to_owned(), 3)]),
        score: 0.5,
        even: false,
        at: three.to_string(),
        name: Some("Bob".to_owned()),
        is_red: true,
    };
    assert_eq!((items.len(), &items[1]), (2, &last));
    assert_eq!(
        (items[0].id, &items[0].name, items[0].is_red),
        (5, &None, false)
    );

    let text = "with own as (select * from posts where author in (?, ?))
                select count(*), sum(id * -10000), sum(id - id), avg(id), max(at) from own where id < 4";
    let authors = ["a", "b"].map(|id| SqlValue::Text(id.to_owned()));
    let sums: Vec<(i64, i64, i64, f64, Timestamp)> = sql(views, &world, text, &authors).await;
    assert_eq!(sums, [(3, -60_000, 0, 2.0, three)]);
    let text = "select avg(id) from posts where id < 5";
    assert_eq!(sql::<f64>(views, &world, text, &[]).await, [2.5]);
    let text = "select id / $1, count(*) from posts group by id / $1 order by 1";
    let groups: Vec<(i64, i64)> = sql(views, &world, text, &[SqlValue::Integer(2)]).await;
    assert_eq!(groups, [(0, 1), (1, 2), (2, 2)]);
    let text = "select name from people_currencies order by name desc";
    assert_eq!(
        sql::<String>(views, &world, text, &[]).await,
        ["USD", "EUR"]
    );
    projections.stop().await;
}

async fn sql_names_mean_the_same_on_both_stores(mut world: World) {
    let projections = start(&mut world).await;
    let (views, fresh) = (projections.views(), world.now());
    let refused = refusal(try_sql(views, &fresh, r#"select "titel" from posts"#, &[]).await);
    assert!(refused.contains("titel"), "{refused}");
    let text = r#"select "title" as "a""b" from "posts" where "id" = 5"#;
    let rows: Vec<Json> = sql(views, &world, text, &[]).await;
    assert_eq!(rows, [json!({"a\"b": "Rye"})]);

    let text = "select p.id, w.id from posts p join people w on w.id = p.author where p.id = 3";
    let found = try_sql(views, &fresh, text, &[]).await.unwrap();
    let error = found.decode::<Json>().unwrap_err().to_string();
    assert!(error.contains("several columns are named `id`"), "{error}");
    let by_position: Vec<(i64, String)> = found.decode().unwrap();
    assert_eq!(by_position, [(3, "b".to_owned())]);

    let text = "select cast(json(meta) ->> 'n' as bigint) from posts where id = 3";
    assert_eq!(sql::<i64>(views, &world, text, &[]).await, [3]);
    projections.stop().await;
}

/// Joins the five posts with themselves.
fn product(select: &str, times: usize) -> String {
    let tables: Vec<String> = (0..times).map(|n| format!("posts p{n}")).collect();
    format!("select {select} from {}", tables.join(", "))
}

async fn sql_that_writes_or_is_too_large_is_refused(mut world: World) {
    let projections = start(&mut world).await;
    let (views, fresh) = (projections.views(), world.now());
    let build = views.status("posts").unwrap().build;
    let delete = format!("with x as (select * from posts) delete from b{build}_posts");
    let large = product("p0.id", 6);
    for (text, reason) in [
        ("delete from posts", "single SELECT"),
        (delete.as_str(), "refused the statement"),
        ("select secret from people", "secret"),
        ("select * from pests", "people, posts"),
        (large.as_str(), "more than 10000 rows"),
    ] {
        let refused = refusal(try_sql(views, &fresh, text, &[]).await);
        assert!(refused.contains(reason), "{text}: {refused}");
    }
    assert_eq!(
        sql::<i64>(views, &world, "select count(*) from posts", &[]).await,
        [5]
    );
    assert_eq!(
        views.status("posts").unwrap().build,
        build,
        "nothing was taken for damage"
    );
    projections.stop().await;
}

async fn sql_stops_when_it_is_dropped(mut world: World) {
    let projections = start(&mut world).await;
    let (views, fresh) = (projections.views(), world.now());
    page(views, &world, "limit=1").await;
    let endless = product("sum(p0.id + p19.id)", 20);
    // Cancel more queries than there are connections.
    for _ in 0..5 {
        let running = try_sql(views, &fresh, &endless, &[]);
        let _stopped = tokio::time::timeout(Duration::from_millis(100), running).await;
        until("a connection is free", async || {
            let found = try_sql(views, &fresh, "select id from posts", &[]).await;
            found.is_ok_and(|found| found.rows.len() == 5)
        })
        .await;
    }
    projections.stop().await;
}
