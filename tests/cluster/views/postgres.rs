//! Real nodes with their read models in one PostgreSQL database, which goes away and comes back.

use std::fs;
use std::path::Path;
use std::time::Instant;

use harness::client;
use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::node::NodeSetup;
use harness::postgres::{PASSWORD, Postgres};
use harness::views::{check_accounts, histories};
use harness::{skipped, temp_dir, wait};

const ACCOUNTS: usize = 12;
const PAGE: &str = "/v1/views/accounts";
const DROP: &str = "DROP SCHEMA phalanx CASCADE";

#[test]
fn while_postgres_is_away_commands_go_on_views_say_503_and_nothing_shows_the_password() {
    let name = "PostgreSQL away";
    let server = match Postgres::start() {
        Ok(server) => server,
        Err(why) => return skipped(name, &why),
    };
    let database = server.database();
    server.down();
    let began = Instant::now();
    let directory = temp_dir();
    let node = NodeSetup::new(directory.path())
        .set("PROJECTIONS__STORE", server.url(&database))
        .set("LOG__LEVEL", "debug")
        .start();
    let mut http = node.client();
    client::expect_success(&mut http, &client::open("a-1"));
    for round in 1..=3 {
        client::expect_success(&mut http, &client::deposit("a-1", 1));
        let refused = wait::until("views notice", SOON, || {
            let answer = http.send_once(&Request::get("/v1/views/accounts/a-1"));
            (answer.status == 503).then_some(answer)
        });
        assert_eq!(refused.json()["code"], "not-ready", "{}", refused.text());
        assert!(refused.header("Retry-After").is_some());
        // A query may notice before the node does.
        let told = wait::until("the node notices", SOON, || {
            let told = http.get("/v1/projections").json();
            let away = told["store"]["standing"]["state"] == "away";
            (away && told["projections"][0]["state"] == "failing").then_some(told)
        });
        assert_eq!(told["store"]["kind"], "postgres");
        wait::until("the gauge falls", SOON, || {
            (node.metric("phalanx_projection_store_up") == Some(0.0)).then_some(())
        });
        server.up();
        let row = wait::until("views are back", SOON, || {
            let answer = http.get("/v1/views/accounts/a-1");
            let row = (answer.status == 200).then(|| answer.json())?;
            // The lag is measured before the rows are read, so it may be slightly stale.
            (row["balance_cents"] == round && row["lag"]["events"] == 0).then_some(row)
        });
        assert_eq!(row["lag"]["seconds"], 0.0, "{row}");
        server.down();
    }
    let log = node.log();
    assert!(!log.contains(PASSWORD), "the log shows the password");
    let told = log
        .matches("the read-model database cannot be used; commands still work")
        .count();
    // Logged once per outage, and again each minute.
    let most = 4 + began.elapsed().as_secs() / 60;
    let told = u64::try_from(told).expect("fits");
    assert!((1..=most).contains(&told), "told {told} times:\n{log}");
}

#[test]
fn nodes_of_a_cluster_share_a_database_and_take_over_from_one_that_dies() {
    let name = "a cluster on PostgreSQL";
    let server = match Postgres::shared() {
        Ok(server) => server,
        Err(why) => return skipped(name, &why),
    };
    let url = server.url(&server.database());
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        setup.production_timers().set("PROJECTIONS__STORE", &url)
    });
    let mut anywhere = cluster.anywhere();
    let accounts: Vec<String> = (0..12).map(|n| format!("p-{n}")).collect();
    for id in &accounts {
        client::store(&mut anywhere, &client::open(id));
    }
    let mut deposited = 0;
    for round in 0..4 {
        for n in 0..60 {
            let id = &accounts[n % accounts.len()];
            let key = format!("round-{round}-{n}");
            client::store(&mut anywhere, &client::deposit(id, 1).key(&key));
            deposited += 1;
        }
        // Kill the store's writer under load; another node takes over.
        let writer = wait::until("somebody writes", SOON, || {
            let told = anywhere.get("/v1/projections").json();
            let writer = told["store"]["standing"]["writer"].as_str()?;
            writer.parse::<u64>().ok()
        });
        cluster.kill(writer);
        for n in 0..60 {
            let id = &accounts[n % accounts.len()];
            let key = format!("again-{round}-{n}");
            client::store(&mut anywhere, &client::deposit(id, 1).key(&key));
            deposited += 1;
        }
        cluster.start(writer);
    }
    let expected = histories(&mut anywhere, &accounts);
    for node in 1..=3 {
        let total = check_accounts(&mut cluster.client(node), &expected);
        assert_eq!(total, deposited);
    }
}

/// Three members on one database, each of which shows `ACCOUNTS` accounts.
fn filled_cluster(directory: &Path, url: &str) -> Cluster {
    let cluster = Cluster::started_with(directory, |setup| {
        // Where the build has failpoints, tables stay half filled for a while.
        let slow = setup.variable("FAILPOINTS", "projection::before_commit=sleep(300)");
        slow.set("PROJECTIONS__STORE", url)
    });
    for (_, at) in cluster.open_accounts(ACCOUNTS) {
        for node in 1..=3 {
            cluster.store_at(node, &Request::get(&format!("{PAGE}?after={at}&wait=5s")));
        }
    }
    cluster
}

/// Polls all members until each has answered. Only refusals may come before a page of this length.
#[track_caller]
fn assert_pages_or_refusals(cluster: &Cluster, rows: usize) {
    wait::until("all members answer", SOON, || {
        let pages = [1, 2, 3].map(|node| cluster.send_once(node, &Request::get(PAGE)));
        for page in pages.iter().filter(|page| page.status != 503) {
            let found = page.json()["rows"].as_array().map(Vec::len);
            assert_eq!(found, Some(rows), "{}", page.text());
        }
        pages.iter().all(|page| page.status == 200).then_some(())
    });
}

#[test]
fn no_member_shows_a_part_of_the_rows_after_the_schema_was_dropped() {
    let server = match Postgres::shared() {
        Ok(server) => server,
        Err(why) => return skipped("a schema that is dropped under a cluster", &why),
    };
    let (database, directory) = (server.database(), temp_dir());
    let cluster = filled_cluster(directory.path(), &server.url(&database));
    server.sql(&database, DROP);
    assert_pages_or_refusals(&cluster, ACCOUNTS);
}

#[test]
fn no_member_of_an_emptied_cluster_shows_the_old_rows() {
    let server = match Postgres::shared() {
        Ok(server) => server,
        Err(why) => return skipped("an emptied cluster", &why),
    };
    let (database, directory) = (server.database(), temp_dir());
    let mut cluster = filled_cluster(directory.path(), &server.url(&database));
    for node in 1..=3 {
        cluster.kill(node);
    }
    for setup in &cluster.setups {
        fs::remove_dir_all(&setup.data_dir).expect("it is removed");
    }
    // Not `start_all`, because these views never catch up.
    (1..=3).for_each(|node| cluster.start(node));
    for node in 1..=3 {
        cluster.wait_ready(node);
        wait::until("the member names the way out", SOON, || {
            let page = cluster.send_once(node, &Request::get(PAGE));
            assert_eq!(page.status, 503, "{}", page.text());
            page.text().contains(DROP).then_some(())
        });
    }
    server.sql(&database, DROP);
    assert_pages_or_refusals(&cluster, 0);
}
