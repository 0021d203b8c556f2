//! Groupings, walks and the filters on terms, over a view whose rows the test chooses.

mod links;
mod random;

use jiff::Timestamp;
use phalanx_actors::projection::{HandlerError, Projection, Row, Subscriptions, Table, Value};
use phalanx_actors::views::ProjectionRegistry;
use phalanx_domain::{Account, AccountEvent};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use crate::tests::kit::{World, on_both_stores};
use crate::{Access, Freshness, NodeOptions, Projections, ReportKind, RowFilter, ViewError};

on_both_stores!(
    buckets_begin_at_local_times,
    a_sum_is_exact_or_refused,
    having_compares_integers_exactly,
    bad_reports_are_refused_with_the_cause,
    every_filter_of_a_query_holds,
    a_match_ignores_accents_and_completes_its_last_word,
);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Fact {
    id: i64,
    owner: String,
    /// An edge's two ends, named like the query parameters.
    group: Option<String>,
    walk: Option<String>,
    cents: Option<i64>,
    score: Option<f64>,
    paid: Option<bool>,
    at: Option<Timestamp>,
    due: Option<Timestamp>,
    tags: Option<Vec<String>>,
}

impl Fact {
    fn add_columns(table: Table) -> Table {
        let table = table.integer("id").text("owner");
        let table = table.text("group").nullable().text("walk").nullable();
        let table = table.integer("cents").nullable().float("score").nullable();
        let table = table.time("at").nullable().time("due").nullable();
        let table = table.boolean("paid").nullable().list("tags").nullable();
        let table = table.json("meta").text("secret").hidden();
        table.index(["group"]).searchable(["owner"])
    }

    fn commit(&self, world: &mut World) {
        let reference = Some(json!(self).to_string());
        world.commit::<Account>(
            "a",
            &[AccountEvent::MoneyDeposited {
                amount_cents: 1,
                reference,
            }],
        );
    }

    fn from_event(event: &AccountEvent) -> Option<Self> {
        match event {
            AccountEvent::MoneyDeposited {
                reference: Some(json),
                ..
            } => Some(serde_json::from_str(json).unwrap()),
            _ => None,
        }
    }

    fn into_row(self) -> Result<Row, HandlerError> {
        Ok(Row::default()
            .with("id", self.id)
            .with("owner", self.owner)
            .with("group", self.group)
            .with("walk", self.walk)
            .with("cents", self.cents)
            .with("score", self.score)
            .with("paid", self.paid)
            .with("at", self.at)
            .with("due", self.due)
            .with("tags", self.tags)
            .with("meta", Value::json(&1)?)
            .with("secret", "s"))
    }
}

impl Projection for Fact {
    const NAME: &'static str = "facts";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "The references of deposits, read as rows.";

    fn tables() -> Vec<Table> {
        let table = Self::add_columns(Table::new("facts", "id"))
            .link("source", "group", "vertices")
            .link("target", "walk", "vertices")
            .link("granted", "group", "vertices")
            .link("parent", "cents", "facts")
            .link("same", "id", "facts");
        vec![table]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default().on::<Account>(|event, _, rows| match Self::from_event(event) {
            Some(fact) => rows.put("facts", fact.into_row()?),
            None => Ok(()),
        })
    }
}

/// The number of facts that are also rows of `vertices`.
const VERTICES: i64 = 30;

#[derive(Debug)]
struct Vertices;

impl Projection for Vertices {
    const NAME: &'static str = "vertices";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "The first facts, under the keys v0, v1 and so on.";

    fn tables() -> Vec<Table> {
        vec![Fact::add_columns(
            Table::new("vertices", "name").text("name"),
        )]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default().on::<Account>(|event, _, rows| {
            let Some(fact) = Fact::from_event(event).filter(|it| it.id < VERTICES) else {
                return Ok(());
            };
            let name = format!("v{}", fact.id);
            rows.put("vertices", fact.into_row()?.with("name", name))
        })
    }
}

struct Site {
    projections: Projections,
    world: World,
}

impl Site {
    /// Numbers the facts from 0.
    async fn start(mut world: World, facts: &[Fact], max_group_rows: u64) -> Self {
        for (id, fact) in (0..).zip(facts) {
            Fact { id, ..fact.clone() }.commit(&mut world);
        }
        let mut registry = ProjectionRegistry::default();
        registry.register::<Vertices>().unwrap();
        registry.register::<Fact>().unwrap();
        let node = NodeOptions {
            max_group_rows,
            ..NodeOptions::default()
        };
        let projections = Projections::start_on(node, &registry, world.options(), world.deps())
            .await
            .unwrap();
        crate::tests::kit::writes(&projections).await;
        Self { projections, world }
    }

    async fn ask(&self, query: &str, rows: Option<&RowFilter>) -> Result<Json, ViewError> {
        self.ask_with(query, Access { rows, links: None }, &self.world.now())
            .await
    }

    async fn ask_with(
        &self,
        query: &str,
        access: Access<'_>,
        fresh: &Freshness,
    ) -> Result<Json, ViewError> {
        let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        let pairs: Vec<_> = pairs
            .map(|(name, value)| (name.into(), value.into()))
            .collect();
        let views = self.projections.views();
        let body = match ReportKind::of(&pairs) {
            Some(_) => Box::pin(views.report("facts", &pairs, fresh, access, false)).await?,
            None => Box::pin(views.page("facts", &pairs, fresh, access))
                .await?
                .to_json(),
        };
        Ok(serde_json::from_slice(&body).unwrap())
    }

    /// What each row or group has at a JSON pointer.
    async fn each(&self, query: &str, pointer: &str) -> Json {
        let answer = self.ask(query, None).await.expect(query);
        let items = answer
            .get("groups")
            .unwrap_or(&answer["rows"])
            .as_array()
            .unwrap();
        items
            .iter()
            .map(|it| it.pointer(pointer).cloned().unwrap())
            .collect()
    }

    async fn assert_refused(&self, query: &str, cause: &str) {
        match self.ask(query, None).await {
            Err(ViewError::Query { reason, .. }) if reason.contains(cause) => {}
            other => panic!("{query}: {other:?}"),
        }
    }
}

async fn buckets_begin_at_local_times(world: World) {
    let cases = [
        (
            "2026-03-31T21:59:59Z",
            "quarter",
            "Europe/Berlin",
            "2026-01-01T00:00:00+01:00",
        ),
        (
            "2026-03-31T22:00:00Z",
            "quarter",
            "Europe/Berlin",
            "2026-04-01T00:00:00+02:00",
        ),
        (
            "2026-10-25T00:59:59.999999Z",
            "hour",
            "Europe/Berlin",
            "2026-10-25T02:00:00+02:00",
        ),
        (
            "2026-10-25T01:00:00Z",
            "hour",
            "Europe/Berlin",
            "2026-10-25T02:00:00+01:00",
        ),
        (
            "2026-10-25T22:59:00Z",
            "week",
            "europe/berlin",
            "2026-10-19T00:00:00+02:00",
        ),
        (
            "2018-11-04T12:00:00Z",
            "day",
            "America/Sao_Paulo",
            "2018-11-04T01:00:00-02:00",
        ),
        (
            "2026-01-31T18:15:00Z",
            "month",
            "Asia/Kathmandu",
            "2026-02-01T00:00:00+05:45",
        ),
        (
            "2026-01-01T04:00:00Z",
            "year",
            "Etc/GMT 5",
            "2025-01-01T00:00:00-05:00",
        ),
        (
            "1969-12-31T23:59:59.5Z",
            "minute",
            "UTC",
            "1969-12-31T23:59:00+00:00",
        ),
        (
            "9998-12-31T23:59:59.999999Z",
            "year",
            "UTC",
            "9998-01-01T00:00:00+00:00",
        ),
        (
            "9999-12-30T22:00:00Z",
            "day",
            "UTC",
            "9999-12-30T00:00:00+00:00",
        ),
    ];
    let facts = cases.map(|(at, ..)| Fact {
        at: at.parse().ok(),
        ..Fact::default()
    });
    let site = Site::start(world, &facts, 100).await;
    for (id, (_, bucket, zone, start)) in cases.into_iter().enumerate() {
        let query = format!("id={id}&group[by]=at:{bucket}&group[zone]={zone}");
        assert_eq!(site.each(&query, "/by/at").await, json!([start]));
    }
}

async fn a_sum_is_exact_or_refused(world: World) {
    let numbers = [
        (i64::MAX, 1e308),
        (i64::MAX, 1e308),
        (i64::MIN, 1.0 + f64::EPSILON),
        (0, 0.0),
    ];
    let facts = numbers.map(|(cents, score)| Fact {
        cents: Some(cents),
        score: Some(score),
        ..Fact::default()
    });
    let site = Site::start(world, &facts, 3).await;
    let sum = site
        .each("id[lt]=3&group[select]=sum:cents", "/sum/cents")
        .await;
    assert_eq!(sum, json!([i64::MAX - 1]));
    let mean = site
        .each("id[lt]=2&group[select]=avg:cents", "/avg/cents")
        .await;
    assert_eq!(mean, json!([i64::MAX as f64]));
    let digits = site
        .each("id[gt]=1&group[select]=sum:score", "/sum/score")
        .await;
    assert_eq!(digits, json!([1.0 + f64::EPSILON]));
    for (query, cause) in [
        (
            "id[lt]=2&group[select]=sum:cents",
            "overflows a 64-bit integer",
        ),
        (
            "id[lt]=2&group[select]=sum:score",
            "overflows a 64-bit float",
        ),
        ("group[select]=count", "more than 3 rows"),
        ("group[by]=id&limit=1", "projections.max_group_rows"),
    ] {
        site.assert_refused(query, cause).await;
    }
    let none = site.each("id=9&group[select]=count,sum:cents", "").await;
    assert_eq!(
        none,
        json!([{"by": {}, "count": 0, "sum": {"cents": null}}])
    );
}

async fn having_compares_integers_exactly(world: World) {
    // A float cannot tell these two numbers apart.
    let low = 1_i64 << 53;
    let facts = [low, low + 1].map(|cents| Fact {
        owner: "a:b,c.d".to_owned(),
        cents: Some(cents),
        ..Fact::default()
    });
    let site = Site::start(world, &facts, 100).await;
    for (condition, counts) in [
        (format!("sum:cents:eq:{}", 2 * low), json!([])),
        (format!("sum:cents:eq:{}", 2 * low + 1), json!([2])),
        (format!("avg:cents:gt:{low}"), json!([2])),
        (format!("avg:cents:gte:{}", low + 1), json!([])),
        ("min:owner:eq:a:b,c.d".to_owned(), json!([2])),
    ] {
        let query = format!("group[select]=count&group[having]={condition}");
        assert_eq!(site.each(&query, "/count").await, counts, "{query}");
    }
    let many = format!("group[by]=id{}", "&group[having]=count:gt:0".repeat(17));
    site.assert_refused(&many, "at most 16").await;
}

async fn bad_reports_are_refused_with_the_cause(world: World) {
    let large = |letter: char| Fact {
        walk: Some(letter.to_string().repeat(900_000)),
        ..Fact::default()
    };
    let site = Site::start(world, &('a'..='f').map(large).collect::<Vec<_>>(), 100).await;
    assert_eq!(
        site.ask("group[by]=walk", None).await.unwrap()["truncated"],
        true
    );
    for (query, cause) in [
        ("group[by]=walk&limit=all", "exceeds 4 MiB"),
        ("group[by]=secret", "no column `secret`"),
        ("group[select]=max:secret", "no column `secret`"),
        ("group[select]=max:_text_score", "no column"),
        ("walk[edge]=group,secret&walk[from]=a", "no column `secret`"),
        ("group[by]=source.secret", "no column `secret`"),
        ("group[select]=distinct:source.secret", "no column `secret`"),
        ("group[by]=id&source.secret=s", "no column `secret`"),
        (
            "group[by]=id&group[having]=max:source.secret:eq:s",
            "no column `secret`",
        ),
        ("group[by]=id&source.limit=1", "no column `limit`"),
        ("group[by]=source.colour", "in the link `source`"),
        ("group[by]=id&source.cents=a", "in the link `source`"),
        ("group[by]=id&unknown.id=1", "no column `unknown.id`"),
        ("group[by]=parent.source.id", "no column `source.id`"),
        (
            "group[by]=source.id,target.id,granted.id&parent.id=1&same.id=1",
            "at most 4 links",
        ),
        ("source.id=1", "only in a grouped query"),
        (
            "walk[edge]=group,walk&walk[from]=a&source.id=1",
            "only in a grouped query",
        ),
        ("group[select]=distinct:tags", "neither a list"),
        (
            "group[by]=id&group[having]=count:2",
            "MEASURE:OPERATOR:VALUE",
        ),
        ("group[by]=id&group[having]=count:in:2", "not one of eq"),
        (
            "group[by]=id&group[having]=sum:cents:gt:1.5",
            "64-bit integer",
        ),
        (
            "group[by]=id&group[having]=avg:cents:gt:NaN",
            "finite number",
        ),
        ("group[by]=id&group[having]=max:at:gt:1", "RFC 3339"),
        ("group[by]=meta", "JSON"),
        ("group[by]=id,owner,paid,at", "at most 3"),
        ("group[by]=at:day,at:year", "twice"),
        ("group[by]=at:decade", "not one of minute"),
        ("group[by]=cents:day", "not a time column"),
        ("group[by]=at:day&group[zone]=Mars/Olympus", "IANA"),
        ("group[zone]=UTC", "needs `group[by]`"),
        ("group[select]=sum:owner", "an integer or a float"),
        ("group[select]=min:tags", "neither a list"),
        ("group[select]=median:cents", "is not count"),
        ("group[by]=owner&sort=sum:cents", "neither in"),
        ("group[by]=owner&cursor=00", "does not take `cursor`"),
        ("group[by]=owner&walk[from]=a", "does not take"),
        ("walk[from]=a&page[count]=true", "does not take"),
        ("walk[from]=a", "two columns"),
        ("walk[edge]=group,walk", "a starting point"),
        ("walk[edge]=walk,group&walk[from]=a", "an index"),
        ("walk[edge]=id,score&walk[from]=1", "same type"),
        ("walk[edge]=id,cents&walk[from]=1&walk[depth]=33", "1 to 32"),
        ("owner[lacks]=a", "not a list"),
        ("group[match]=a", "not declared searchable"),
        ("and1.limit=1", "no column `limit`"),
    ] {
        site.assert_refused(query, cause).await;
    }
}

async fn every_filter_of_a_query_holds(world: World) {
    let facts = [
        ("Doe,J", Some("a b")),
        ("Doe", Some("b")),
        ("J", Some("")),
        ("x", None),
    ];
    let facts = facts.map(|(group, tags)| Fact {
        group: Some(group.to_owned()),
        tags: tags.map(|it| it.split_whitespace().map(str::to_owned).collect()),
        ..Fact::default()
    });
    let site = Site::start(world, &facts, 100).await;
    for (query, ids) in [
        ("group=J&walk[is]=null", json!([2])),
        ("group[any]=Doe,J&group[any]=x", json!([0, 3])),
        ("group[in]=Doe,J&group[in]=x", json!([1, 2, 3])),
        ("group[in]=Doe,J&group[any]=J&group[any]=x", json!([2])),
        ("id[in]=1,2&and1.id[in]=02,3", json!([2])),
        ("id[in]=1&and1.id[in]=2", json!([])),
        ("id[ne]=1&and1.id[ne]=2&and2.id[ne]=0", json!([3])),
        ("group[prefix]=Doe,&and1.group[prefix]=D", json!([0])),
        ("tags[lacks]=a", json!([1, 2, 3])),
        ("tags[lacks]=a&tags[lacks]=b", json!([2, 3])),
        ("tags[lacks]=a&tags[has]=b", json!([1])),
    ] {
        assert_eq!(site.each(query, "/id").await, ids, "{query}");
    }
}

async fn a_match_ignores_accents_and_completes_its_last_word(world: World) {
    let owners = [
        "José Núñez",
        "Josef Nunez",
        "JOSE\u{301}",
        "Łódź Søren",
        "Ọ̀ṣọ́ Nguyễn",
        "שָׁלוֹם Οδός",
        "東京都 ガイド",
        "Jp Jõa",
    ];
    let facts = owners.map(|owner| Fact {
        owner: owner.to_owned(),
        ..Fact::default()
    });
    let site = Site::start(world, &facts, 100).await;
    for (words, ids) in [
        ("jos", json!([0, 1, 2])),
        ("jo", json!([0, 1, 2, 7])),
        ("jose nun", json!([0])),
        ("NÚNEZ jòs", json!([0, 1])),
        ("jos nunez", json!([])),
        ("ose", json!([])),
        ("lodz sor", json!([3])),
        ("oso nguyen", json!([4])),
        ("שלום οδος", json!([5])),
        ("東京 ガイ", json!([6])),
        ("カイ", json!([])),
        ("%", json!([])),
    ] {
        let query = format!("owner[match]={words}");
        assert_eq!(site.each(&query, "/id").await, ids, "{words}");
        assert_eq!(
            site.each(&format!("{query}&group[by]=id"), "/by/id").await,
            ids
        );
    }
    let first = site.ask("owner[match]=jos&limit=2", None).await.unwrap();
    let cursor = first["next_cursor"].as_str().unwrap();
    assert_eq!(
        site.each(&format!("owner[match]=jos&cursor={cursor}"), "/id")
            .await,
        json!([2])
    );
    site.assert_refused(
        &format!("owner[match]=jo&cursor={cursor}"),
        "does not belong to",
    )
    .await;
}
