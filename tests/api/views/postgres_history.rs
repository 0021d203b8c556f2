//! A node neither serves nor changes rows that come from a different event history.

use std::fs;
use std::time::Duration;

use harness::http::Request;
use harness::node::{Node, NodeSetup};
use harness::postgres::Postgres;
use harness::tools::copy_directory;
use harness::{client, skipped, temp_dir, views, wait};

use super::postgres_urls::connects;

const SOON: Duration = Duration::from_secs(60);
const DROP: &str = "DROP SCHEMA phalanx CASCADE";

/// A database shared by single-node clusters that all have the default name.
struct SharedDatabase {
    server: &'static Postgres,
    database: String,
    directory: tempfile::TempDir,
}

impl SharedDatabase {
    fn new(test: &str) -> Option<Self> {
        let server = Postgres::shared()
            .inspect_err(|why| skipped(test, why))
            .ok()?;
        Some(Self {
            database: server.database(),
            server,
            directory: temp_dir(),
        })
    }

    fn setup(&self, name: &str) -> NodeSetup {
        let home = self.directory.path().join(name);
        fs::create_dir(&home).expect("it is made");
        NodeSetup::new(&home).set("PROJECTIONS__STORE", self.server.url(&self.database))
    }

    fn sql(&self, text: &str) -> String {
        self.server.sql(&self.database, text)
    }
}

/// Pays into the account `a`, which is opened if need be, and gives its balance in the view.
fn deposit(node: &Node, cents: i64) -> i64 {
    let http = &mut node.client();
    client::store(http, &client::open("a"));
    let at = client::store(http, &client::deposit("a", cents));
    let balance = views::rows(http, "accounts", &[at])[0]["balance_cents"].as_i64();
    balance.expect("a number")
}

/// Polls until the error gives `reason` and the remedy. Every query must get 503.
fn refuses(node: &Node, reason: &str) {
    let http = &mut node.client();
    wait::until("the node names the cause", SOON, || {
        let [row, list] = ["/v1/views/accounts/a", "/v1/views/accounts"]
            .map(|at| http.send_once(&Request::get(at)));
        let texts = format!("{} {}", row.text(), list.text());
        assert_eq!((row.status, list.status), (503, 503), "{texts}");
        (texts.contains(reason) && texts.contains(DROP)).then_some(())
    });
}

#[test]
fn an_emptied_node_refuses_the_old_rows_until_they_are_dropped() {
    let Some(site) = SharedDatabase::new("an emptied data directory") else {
        return;
    };
    let setup = site.setup("node");
    assert_eq!(deposit(&setup.start(), 5), 5);
    // Earlier releases did not write the `last ...` keys. Their tables must keep working.
    let as_released = "DELETE FROM phalanx.phalanx_store WHERE key LIKE 'last %'";
    site.sql(as_released);
    let builds = "SELECT id, state FROM phalanx.phalanx_builds ORDER BY id";
    let before = site.sql(builds);
    assert_eq!(deposit(&setup.start(), 1), 6);
    assert_eq!(site.sql(builds), before);
    site.sql(as_released);

    fs::remove_dir_all(&setup.data_dir).expect("it is removed");
    let node = setup.start();
    refuses(&node, "emptied");
    assert_eq!(site.sql("SELECT balance_cents FROM phalanx.accounts"), "6");
    site.sql(DROP);
    assert_eq!(deposit(&node, 2), 2);
}

#[test]
fn a_directory_that_was_copied_back_refuses_the_later_rows_however_far_it_grows() {
    let Some(site) = SharedDatabase::new("a data directory that is copied back") else {
        return;
    };
    let (setup, earlier) = (site.setup("node"), site.directory.path().join("earlier"));
    let mut node = setup.start();
    assert_eq!(deposit(&node, 5), 5);
    node.stop();
    copy_directory(&setup.data_dir, &earlier);
    assert_eq!(deposit(&setup.start(), 100), 105);

    let setup = setup.data_in(&earlier);
    let node = setup.start();
    refuses(&node, "copied back");
    for cents in [1, 2] {
        client::store(&mut node.client(), &client::deposit("a", cents));
    }
    drop(node);
    let node = setup.start();
    refuses(&node, "a different history");
    site.sql(DROP);
    assert_eq!(deposit(&node, 2), 10);
}

#[test]
fn a_second_cluster_on_the_database_shows_none_of_its_rows_and_changes_nothing() {
    let Some(site) = SharedDatabase::new("two clusters on one database") else {
        return;
    };
    let owner = site.setup("owner").start();
    assert_eq!(connects(&owner), Ok(()));
    // The two clusters are indistinguishable while both are empty.
    let other = site.setup("other").start();
    assert!(views::rows(&mut other.client(), "accounts", &["0:0".to_owned()]).is_empty());

    assert_eq!(deposit(&owner, 5), 5);
    refuses(&other, "emptied");
    for operation in ["pause", "rebuild"] {
        let request = Request::post(&format!("/v1/projections/accounts/{operation}"), "");
        assert_eq!(other.send_once(&request).status, 503, "{operation}");
    }
    assert_eq!(deposit(&owner, 1), 6);
}

#[test]
fn a_copy_that_runs_beside_its_original_stops_answering_once_they_differ() {
    let Some(site) = SharedDatabase::new("a copy beside its original") else {
        return;
    };
    let (first, second) = (site.setup("original"), site.setup("copy"));
    let mut original = first.start();
    assert_eq!(deposit(&original, 5), 5);
    original.stop();
    // The second start writes a record, which both directories must share.
    let mut original = first.start();
    wait::until("the shapes are recorded", SOON, || {
        let is_recorded = original
            .log()
            .contains("recorded this binary's event shapes");
        is_recorded.then_some(())
    });
    original.stop();
    copy_directory(&first.data_dir, &second.data_dir);
    let original = first.start();
    assert_eq!(connects(&original), Ok(()));
    let twin = second.start();
    views::rows(&mut twin.client(), "accounts", &["0:0".to_owned()]);
    client::store(&mut twin.client(), &client::deposit("a", 20));
    assert_eq!(deposit(&original, 1), 6);
    wait::until("the copy notices", SOON, || {
        let answer = twin.send_once(&Request::get("/v1/views/accounts/a"));
        answer.text().contains("a different history").then_some(())
    });
}
