//! PostgreSQL fails over to a real standby, and sessions stay open on the former primary.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::Duration;

use harness::http::Client;
use harness::node::{Node, NodeSetup};
use harness::postgres::{PASSWORD, Postgres};
use harness::{client, skipped, temp_dir, wait};

const SOON: Duration = Duration::from_secs(60);

/// A node whose account `a` has 5 cents, on a primary and its standby.
struct Replicated {
    node: Node,
    old: Postgres,
    new: Postgres,
    database: String,
    directory: tempfile::TempDir,
}

impl Replicated {
    fn start(test: &str) -> Option<Self> {
        let old = Postgres::start()
            .inspect_err(|why| skipped(test, why))
            .ok()?;
        let database = old.database();
        let new = old.standby();
        let directory = temp_dir();
        let sockets = directory.path().display();
        let url = format!("postgres://postgres:{PASSWORD}@localhost:1/{database}?host={sockets}");
        point_at(&directory, &old);
        let setup = NodeSetup::new(directory.path()).set("PROJECTIONS__STORE", url);
        let node = setup.start();
        client::store(&mut node.client(), &client::open("a"));
        deposit_and_read(&mut node.client(), 5, 5);
        new.catch_up_with(&old);
        Some(Self {
            node,
            old,
            new,
            database,
            directory,
        })
    }

    fn wait_for_standing(&self, is_wanted: impl Fn(&str) -> bool) {
        wait::until("the node's standing changes", SOON, || {
            let told = self.node.client().get("/v1/projections").json();
            is_wanted(&told["store"]["standing"].to_string()).then_some(())
        });
    }
}

/// Redirects new connections to `server`, like a DNS or virtual IP change. Open connections are unaffected.
fn point_at(directory: &tempfile::TempDir, server: &Postgres) {
    let socket = server.home().join(format!(".s.PGSQL.{}", server.port()));
    let draft = directory.path().join("draft");
    symlink(socket, &draft).expect("a link is made");
    fs::rename(draft, directory.path().join(".s.PGSQL.1")).expect("it is moved");
}

/// The balance and lag of the first successful response.
fn answer(http: &mut Client, target: &str) -> (i64, u64) {
    let found = http.get(target).json();
    let row = found.get("rows").map_or(&found, |rows| &rows[0]);
    let (balance, lag) = (&row["balance_cents"], &found["lag"]["events"]);
    let both = balance.as_i64().zip(lag.as_u64());
    both.unwrap_or_else(|| panic!("{target}: {found}"))
}

/// Reads a deposit back as a row and in a list, more often than the node has connections.
fn deposit_and_read(http: &mut Client, cents: i64, balance: i64) {
    let at = client::store(http, &client::deposit("a", cents));
    for path in ["accounts/a", "accounts"].repeat(4) {
        let target = format!("/v1/views/{path}?after={at}&wait=5s");
        assert_eq!(answer(http, &target).0, balance, "{target}");
    }
}

#[test]
fn readers_leave_a_former_primary_that_returns_as_a_standby() {
    let Some(site) = Replicated::start("a failover of PostgreSQL") else {
        return;
    };
    let http = &mut site.node.client();
    site.old.down();
    site.new.promote();
    site.old.up_as_standby_of(&site.new);
    // The address still points to the demoted server, whose rows are better than none.
    site.wait_for_standing(|standing| standing.contains("read-only"));
    assert_eq!(answer(http, "/v1/views/accounts/a"), (5, 0));
    site.old.sql("postgres", "SELECT pg_wal_replay_pause()");
    client::store(http, &client::deposit("a", 1));
    assert_eq!(answer(http, "/v1/views/accounts/a"), (5, 1));

    point_at(&site.directory, &site.new);
    deposit_and_read(http, 99, 105);
    site.old.wait_for(&format!(
        "SELECT count(*) = 0 FROM pg_stat_activity WHERE datname = '{}'",
        site.database
    ));
}

#[test]
fn readers_leave_a_former_primary_that_runs_on_and_lost_rows_are_made_again() {
    let Some(site) = Replicated::start("a failover that loses rows") else {
        return;
    };
    let http = &mut site.node.client();
    site.new.promote();
    deposit_and_read(http, 1, 6);

    point_at(&site.directory, &site.new);
    let writer = "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory'";
    assert_eq!(site.old.sql("postgres", writer), "t");
    deposit_and_read(http, 99, 105);
    let stored = "SELECT balance_cents FROM phalanx.accounts";
    assert_eq!(site.new.sql(&site.database, stored), "105");
}

#[test]
fn tables_that_are_put_back_under_an_idle_writer_are_not_taken_for_current() {
    let server = match Postgres::shared() {
        Ok(server) => server,
        Err(why) => return skipped("tables that are put back", &why),
    };
    let (database, directory) = (server.database(), temp_dir());
    let setup = NodeSetup::new(directory.path()).set("PROJECTIONS__STORE", server.url(&database));
    let node = setup.start();
    let http = &mut node.client();
    client::store(http, &client::open("a"));
    deposit_and_read(http, 5, 5);
    let accounts = "SELECT id FROM phalanx.phalanx_builds WHERE projection = 'accounts'";
    let build = server.sql(&database, accounts);
    let at = client::store(http, &client::deposit("a", 100));
    let target = format!("/v1/views/accounts/a?after={at}&wait=5s");
    assert_eq!(answer(http, &target).0, 105);

    let put_back = format!(
        "UPDATE phalanx.b{build}_accounts SET balance_cents = 5, sequence_number = 2; \
         UPDATE phalanx.phalanx_offsets SET position = position - 1 \
         WHERE build = {build} AND shard || ':' || position = '{at}'"
    );
    server.sql(&database, &put_back);
    assert_eq!(answer(http, &target).0, 105);
}
