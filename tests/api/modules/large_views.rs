//! Views of a module's states share their folds, and store a large state only now and then.

use harness::erasure::erase_request;
use harness::postgres::Postgres;
use harness::{measured, wait};
use serde_json::{Value, json};
use sqlx::{AssertSqlSafe, Connection as _, SqliteConnection};

use super::bills::{build_of, in_store, letters, on_both_stores, rebuild, rows};
use super::engines::kill_engines;
use super::round_trips::calls_of;
use super::{Modules as _, SOON, text};
use crate::cases::Fixture;

/// A room with `copies` views of its count, and a view with a `row` function, which fails at an empty message.
fn rooms(copies: usize) -> String {
    format!(
        "const counts = {{from: 'room', key: 'id', columns: {{id: 'text', count: 'integer'}}}};
        const schema = {{type: 'object', properties: {{length: {{type: 'integer'}}}}, required: ['length'], additionalProperties: false}};
        const evolve = ({{count, messages}}, {{length}}) => ({{count: count + 1, messages: [...messages, 'x'.repeat(length)]}});
        export default {{
          api: 3,
          aggregates: {{room: {{
            initial: {{count: 0, messages: []}},
            commands: {{Post: {{schema, decide: (_, data) => [{{type: 'Posted', data}}]}}}},
            events: {{Posted: {{schema, evolve}}}},
            erase: () => [],
          }}}},
          views: {{
            ...Object.fromEntries(Array.from({{length: {copies}}}, (_, at) => [`counts_${{at}}`, counts])),
            newest: {{
              from: 'room', key: 'id', columns: {{id: 'text', length: 'integer', count: 'integer'}},
              row: ({{messages}}) => ({{length: messages.at(-1).length || null, count: messages.length}}),
            }},
          }},
        }};"
    )
}

/// Returns once the views `counts_0` and `newest` have the post.
fn post(site: &Fixture, length: usize) -> Value {
    let reply = site.run("room/a", "Post", json!({"length": length}));
    let row = site.row("counts_0/a", &reply);
    if length > 0 {
        let newest = json!({"id": "a", "length": length, "count": row["count"]});
        assert_eq!(site.row("newest/a", &reply), newest);
    }
    reply
}

/// The number of rows in the private table of a view.
fn private_rows(site: &Fixture, store: &str, view: &str) -> i64 {
    let schema = if store == "sqlite" { "main" } else { "phalanx" };
    let sql = format!(
        "SELECT count(*) FROM {schema}.b{}___state",
        build_of(site, view)
    );
    if store != "sqlite" {
        let database = store.rsplit('/').next().unwrap().split('?').next().unwrap();
        let count = Postgres::shared().unwrap().sql(database, &sql);
        return count.trim().parse().unwrap();
    }
    let address = format!(
        "sqlite://{}/views.sqlite?mode=ro",
        site.setup.data_dir.display()
    );
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(async {
        let mut file = SqliteConnection::connect(&address).await.unwrap();
        let count = sqlx::query_scalar(AssertSqlSafe(sql));
        count.fetch_one(&mut file).await.unwrap()
    })
}

/// What the node has written to files.
fn written_bytes(site: &Fixture) -> u64 {
    let counters = std::fs::read_to_string(format!("/proc/{}/io", site.node.process())).unwrap();
    let written = counters.lines().find_map(|it| it.strip_prefix("wchar: "));
    written.unwrap().parse().unwrap()
}

fn cached_bytes(site: &Fixture) -> f64 {
    site.node.metric("phalanx_fold_cache_bytes").unwrap()
}

#[test]
fn a_post_writes_a_fraction_of_its_large_state() {
    const POSTS: u64 = 40;
    let site = Fixture::with(|setup| setup.set("MODULES__ENGINES", 1));
    site.deploy("rooms", &rooms(1));
    for length in [1_000_000, 80, 80] {
        post(&site, length);
    }
    let before = written_bytes(&site);
    (0..POSTS).for_each(|_| drop(post(&site, 80)));
    let bytes = (written_bytes(&site) - before) / POSTS;
    measured("bytes that a post to a room of 1 MB writes", bytes);
    assert!(bytes < 300_000, "{bytes}");
}

#[test]
fn the_views_of_one_type_share_their_engine_calls() {
    const VIEWS: u32 = 20;
    let site = Fixture::with(|setup| setup);
    site.deploy("rooms", &rooms(VIEWS as usize));
    let post_to_all = || {
        let reply = post(&site, 1);
        (0..VIEWS).for_each(|at| drop(site.row(&format!("counts_{at}/a"), &reply)));
    };
    post_to_all();
    let calls = calls_of(&site, || (0..10).for_each(|_| post_to_all())) / 10.0;
    assert!(calls < f64::from(VIEWS / 2), "{calls} calls for each post");
}

#[test]
fn a_large_state_survives_restarts_lost_engines_and_a_small_cache_and_goes_with_its_erasure() {
    on_both_stores(|store| {
        for cache_bytes in [64 << 20, 50_000] {
            let own_store = match store {
                "sqlite" => store.to_owned(),
                _ => Postgres::shared().map(|it| it.url(&it.database())).unwrap(),
            };
            let store = own_store.as_str();
            let mut site = Fixture::with(|setup| {
                in_store(setup, store).set("ACTORS__FOLD_CACHE_BYTES", cache_bytes)
            });
            site.deploy("rooms", &rooms(1));
            post(&site, 100_000);
            for count in 2..=90 {
                match count {
                    10 | 80 => site.kill_and_restart(),
                    20 | 25 => kill_engines(&site.node),
                    30 => drop(site.deploy("rooms", &format!("{} // Again.", rooms(1)))),
                    40 => rebuild(&site, "newest"),
                    _ => {}
                }
                post(&site, if count == 50 { 0 } else { count });
                assert_eq!(
                    rows(&site, "counts_0"),
                    [json!({"id": "a", "count": count})]
                );
                if count == 50 {
                    assert!(text(&letters(&site, "newest")[0]["reason"]).contains("length"));
                }
                assert!(cached_bytes(&site) <= f64::from(cache_bytes));
            }
            assert!(private_rows(&site, store, "counts_0") >= 3);
            assert_eq!(cached_bytes(&site) > 100_000.0, cache_bytes > 100_000);

            site.ok(&erase_request("room/a"));
            for view in ["counts_0", "newest"] {
                assert!(rows(&site, view).is_empty());
                assert_eq!(private_rows(&site, store, view), 0);
            }
            wait::until("the cache is empty", SOON, || {
                (cached_bytes(&site) < 1.0).then_some(())
            });
        }
    });
}
