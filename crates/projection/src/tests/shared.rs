//! One PostgreSQL database for several nodes: writer election, reads at non-writers and outages.

use std::collections::BTreeMap;
use std::time::Instant;

use harness::postgres::Postgres;
use phalanx_actors::views::ProjectionRegistry;
use phalanx_answers::projections::Activity;
use phalanx_domain::views::MaintenanceJobs;
use phalanx_domain::{Account, AccountEvent, WorkshopDay, WorkshopDayEvent};
use serde_json::Value as Json;

use super::super::*;
use super::kit::{Accounts, World, accounts_and_totals, all, at_once, until, writes};
use super::rebuilds::Counts;

fn part(projections: &Projections) -> StoreRole {
    projections.views().standing().state
}

/// The totals by currency must be these: accounts and cents.
fn check_totals(totals: &[Json], expected: &BTreeMap<&str, (i64, i64)>) {
    let found: BTreeMap<&str, (i64, i64)> = totals
        .iter()
        .map(|row| {
            let number = |name: &str| row[name].as_i64().unwrap();
            let currency = row["currency"].as_str().unwrap();
            (currency, (number("accounts"), number("balance_cents")))
        })
        .collect();
    assert_eq!(found, *expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_nodes_one_writes_both_answer_and_each_may_be_told_what_to_do() {
    let Some(mut world) = World::on_postgres("two nodes") else {
        return;
    };
    for n in 0..20 {
        world.open(&format!("a-{n:02}"), "ada", "EUR");
    }
    let one = world.start(&accounts_and_totals()).await;
    let other = world.start_as(&accounts_and_totals(), "2").await;
    let rows = all(one.views(), "accounts", &world).await;
    until("the other one reads", async || {
        part(&other) == StoreRole::Following
    })
    .await;
    assert_eq!(all(other.views(), "accounts", &world).await, rows);
    assert_eq!(other.views().standing().writer.as_deref(), Some("1"));
    // Waiting for positions works on the non-writer, also for events that the view ignores.
    for n in 1..=50 {
        let position = world.deposit("a-00", 1);
        let fresh = Freshness {
            after: vec![position],
            wait: Duration::from_secs(60),
        };
        let found = other.views().row("accounts", "a-00", &fresh).await.unwrap();
        let json = format!("{{{}}}", String::from_utf8(found.members).unwrap());
        let row: Json = serde_json::from_str(&json).unwrap();
        assert_eq!(row["balance_cents"], n);
    }
    let unwanted = WorkshopDayEvent::MaintenanceJobPlanned {
        job_id: "j".to_owned(),
        vehicle: "v".to_owned(),
        start: "2026-11-21T08:30:00Z".parse().unwrap(),
        end: "2026-11-21T09:30:00Z".parse().unwrap(),
        description: String::new(),
    };
    world.commit::<WorkshopDay>("d-1", &[unwanted]);
    assert!(
        other
            .views()
            .list("accounts", &[], &world.now())
            .await
            .is_ok()
    );
    // The writer executes a pause and a rebuild requested on the non-writer.
    other.views().set_paused("accounts", true).await.unwrap();
    until("the writer pauses", async || {
        one.views().status("accounts").unwrap().state == Activity::Paused
    })
    .await;
    other.views().set_paused("accounts", false).await.unwrap();
    let before = world.sql("SELECT max(id) FROM phalanx.phalanx_builds");
    other.views().rebuild("account_totals").await.unwrap();
    until("the rebuild", async || {
        let live = "SELECT max(id) FROM phalanx.phalanx_builds WHERE state = 'live'";
        world.sql(live).parse::<i64>().unwrap() > before.parse().unwrap()
    })
    .await;
    check_totals(
        &all(other.views(), "account_totals", &world).await,
        &BTreeMap::from([("EUR", (20, 50))]),
    );
    // When the writer goes, the other one takes over.
    one.stop().await;
    writes(&other).await;
    world.deposit("a-00", 1);
    check_totals(
        &all(other.views(), "account_totals", &world).await,
        &BTreeMap::from([("EUR", (20, 51))]),
    );
    // The node that receives a dead-letter retry takes over the writer lock.
    let third = world.start_as(&accounts_and_totals(), "3").await;
    until("the third one reads", async || {
        part(&third) == StoreRole::Following
    })
    .await;
    let none = third.views().retry("accounts", 7, false).await;
    assert!(matches!(none, Err(OperationError::NoLetter)), "{none:?}");
    until("the writer lock has gone there", async || {
        (part(&third), part(&other)) == (StoreRole::Writing, StoreRole::Following)
    })
    .await;
    third.stop().await;
    other.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_that_are_cut_off_over_and_over_leave_rows_and_totals_exact() {
    let Some(mut world) = World::on_postgres("sessions cut off") else {
        return;
    };
    let nodes = [
        world.start_as(&accounts_and_totals(), "1").await,
        world.start_as(&accounts_and_totals(), "2").await,
        world.start_as(&accounts_and_totals(), "3").await,
    ];
    let mut expected: BTreeMap<&str, (i64, i64)> = BTreeMap::new();
    let currencies = ["EUR", "CHF"];
    for n in 0..30_usize {
        world.open(&format!("a-{n}"), "ada", currencies[n % 2]);
        expected.entry(currencies[n % 2]).or_default().0 += 1;
    }
    let began = Instant::now();
    let mut cuts = 0;
    let mut events = 0_usize;
    // Run longer if a busy machine has terminated too few sessions.
    while began.elapsed() < Duration::from_secs(if cuts > 20 && events > 500 { 8 } else { 60 }) {
        for _ in 0..50 {
            let amount = i64::try_from(events % 97).unwrap() + 1;
            world.deposit(&format!("a-{}", events % 30), amount);
            expected.get_mut(currencies[events % 30 % 2]).unwrap().1 += amount;
            events += 1;
        }
        let cut = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity \
                   WHERE pid <> pg_backend_pid() AND datname = current_database()";
        cuts += world.sql(cut).parse::<u64>().unwrap();
        tokio::time::sleep(Duration::from_millis(120)).await;
    }
    for node in &nodes {
        let totals = async || {
            let page = node.views().list("account_totals", &[], &world.now()).await;
            page.ok().map(|page| super::kit::rows(&page))
        };
        let mut found = None;
        until("an answer", async || {
            found = totals().await;
            found.is_some()
        })
        .await;
        check_totals(&found.unwrap(), &expected);
    }
    assert!(cuts > 20 && events > 500, "{cuts} cuts, {events} events");
    for node in nodes {
        node.stop().await;
    }
    // The rows are the same after a full restart.
    let node = world.start(&accounts_and_totals()).await;
    check_totals(
        &all(node.views(), "account_totals", &world).await,
        &expected,
    );
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_is_away_is_waited_for_and_queries_say_so_at_once() {
    let server: &'static Postgres = match Postgres::start() {
        Ok(server) => Box::leak(Box::new(server)),
        Err(why) => return harness::skipped("a server that is away", &why),
    };
    let database = server.database();
    server.down();
    let mut world = World::new();
    world.postgres = Some((server, database));
    world.open("a-1", "ada", "EUR");
    let node = world.start_as(&accounts_and_totals(), "1").await;
    for round in 0..3 {
        until("it notices", async || part(&node) == StoreRole::Away).await;
        let began = Instant::now();
        let refused = node.views().row("accounts", "a-1", &at_once()).await;
        assert!(
            matches!(refused, Err(ViewError::Away { .. })),
            "{refused:?}"
        );
        // It does not wait for the server.
        assert!(began.elapsed() < Duration::from_secs(2));
        let told = node.views().rebuild("accounts").await;
        assert!(matches!(told, Err(OperationError::Away { .. })), "{told:?}");
        let status = node.views().status("accounts").unwrap();
        assert_eq!(status.state, Activity::Failing);
        world.deposit("a-1", 1);
        server.up();
        writes(&node).await;
        let rows = all(node.views(), "accounts", &world).await;
        assert_eq!(rows[0]["balance_cents"], round + 1);
        // Leave the server up at the end, so that it exits with this process.
        if round < 2 {
            server.down();
        }
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_that_takes_no_writes_still_answers_and_goes_on_later() {
    let Some(mut world) = World::on_postgres("a database without writes") else {
        return;
    };
    world.open("a-1", "ada", "EUR");
    let node = world.start(&accounts_and_totals()).await;
    all(node.views(), "accounts", &world).await;
    let (_, database) = world.postgres.clone().unwrap();
    world.sql(&format!(
        "ALTER DATABASE {database} SET default_transaction_read_only = on"
    ));
    let cut = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity \
               WHERE pid <> pg_backend_pid() AND datname = current_database()";
    world.sql(cut);
    until("it notices", async || {
        let reason = node.views().standing().reason;
        reason.is_some_and(|reason| reason.contains("read-only"))
    })
    .await;
    world.deposit("a-1", 5);
    let stale = node.views().row("accounts", "a-1", &at_once()).await;
    assert_eq!(stale.unwrap().lag.events, 1);
    // Use another database: no session of this database may write.
    let (server, _) = world.postgres.as_ref().unwrap();
    let again = format!("ALTER DATABASE {database} SET default_transaction_read_only = off");
    server.sql("postgres", &again);
    world.sql(cut);
    let rows = until_rows(&node, &world).await;
    assert_eq!(rows[0]["balance_cents"], 5);
    node.stop().await;
}

async fn until_rows(node: &Projections, world: &World) -> Vec<Json> {
    writes(node).await;
    let mut found = None;
    // The pool may hand out a terminated session once more.
    until("an answer", async || {
        let page = node.views().list("accounts", &[], &world.now()).await;
        found = page.ok().map(|page| super::kit::rows(&page));
        found.is_some()
    })
    .await;
    found.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn read_models_of_another_cluster_or_history_are_refused_and_left_alone() {
    let Some(mut world) = World::on_postgres("another cluster") else {
        return;
    };
    world.open("a-1", "ada", "EUR");
    let node = world.start(&accounts_and_totals()).await;
    let rows = all(node.views(), "accounts", &world).await;
    node.stop().await;

    let options = ProjectionOptions {
        cluster: "another".to_owned(),
        ..world.options()
    };
    let node = Projections::start(&accounts_and_totals(), options, world.deps())
        .await
        .unwrap();
    refuses(&node, "another").await;
    node.stop().await;

    // The same cluster by name, with a history that began anew.
    let mut anew = World::new();
    anew.postgres = world.postgres.clone();
    for _ in 0..10 {
        for id in ["a-1", "a-2", "a-3", "a-4", "a-5"] {
            anew.deposit(id, 1);
        }
    }
    let node = anew.start_as(&accounts_and_totals(), "1").await;
    refuses(&node, "a different history").await;
    node.stop().await;

    let node = world.start(&accounts_and_totals()).await;
    assert_eq!(all(node.views(), "accounts", &world).await, rows);
    // Whatever is removed by hand is built again.
    world.sql("DROP SCHEMA phalanx CASCADE");
    world.deposit("a-1", 3);
    until("it is built again", async || {
        let page = node.views().list("accounts", &[], &world.now()).await;
        page.is_ok_and(|page| super::kit::rows(&page)[0]["balance_cents"] == 3)
    })
    .await;
    node.stop().await;
}

async fn refuses(node: &Projections, because: &str) {
    until("it refuses", async || {
        let stand = node.views().standing();
        stand.state != StoreRole::Writing && stand.reason.is_some_and(|r| r.contains(because))
    })
    .await;
}

/// A session that has read a view and stays in its transaction until it is dropped.
async fn reader_of(world: &World, view: &str) -> sqlx::PgConnection {
    let StoreAddress::Postgres(server) = world.options().address else {
        panic!("it is on PostgreSQL");
    };
    let mut session = Connector::new(*server, None).connect().await.unwrap();
    let text = format!("BEGIN; SELECT * FROM phalanx.{view}");
    let read = sqlx::raw_sql(sqlx::AssertSqlSafe(text));
    read.execute(&mut session).await.unwrap();
    session
}

/// Builds the accounts anew and waits until the new rows answer; gives the number of the old build.
async fn rebuild_accounts(node: &Projections) -> i64 {
    let build = || node.views().status("accounts").unwrap().build;
    let before = build();
    node.views().rebuild("accounts").await.unwrap();
    until("the new rows answer", async || build() > before).await;
    before
}

/// Waits until the tables of a build are gone.
async fn until_removed(world: &World, build: i64) {
    let text = format!("SELECT count(*) FROM pg_tables WHERE tablename LIKE 'b{build}\\_%'");
    until("old tables are removed", async || world.sql(&text) == "0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_reads_with_sql_for_hours_holds_up_no_rebuild_and_no_start() {
    let Some(mut world) = World::on_postgres("a long transaction") else {
        return;
    };
    world.open("a-1", "ada", "EUR");
    let node = world.start(&accounts_and_totals()).await;
    all(node.views(), "accounts", &world).await;
    let reader = reader_of(&world, "accounts").await;
    let old = rebuild_accounts(&node).await;
    world.deposit("a-1", 1);
    let rows = all(node.views(), "accounts", &world).await;
    assert_eq!(rows[0]["balance_cents"], 1);
    // Both dropping the old tables and the next writer's planning must tolerate the reader.
    until("the old build is given up", async || {
        let offsets = "SELECT count(*) FROM phalanx.phalanx_offsets WHERE build =";
        world.sql(&format!("{offsets} {old}")) == "0"
    })
    .await;
    node.stop().await;
    let node = world.start(&accounts_and_totals()).await;
    world.deposit("a-1", 1);
    let rows = all(node.views(), "accounts", &world).await;
    assert_eq!(rows[0]["balance_cents"], 2);
    all(node.views(), "account_totals", &world).await;
    let shown = "SELECT balance_cents FROM phalanx.accounts";
    assert_eq!(world.sql(shown), "0", "its reader keeps the old view");

    drop(reader);
    until("SQL tools see the new rows", async || {
        world.sql(shown) == "2"
    })
    .await;
    until_removed(&world, old).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn views_that_others_have_built_upon_ours_show_the_new_rows_after_a_rebuild() {
    let Some(mut world) = World::on_postgres("views of others") else {
        return;
    };
    world.open("a-1", "ada", "EUR");
    let node = world.start(&accounts_and_totals()).await;
    all(node.views(), "accounts", &world).await;
    world.sql("CREATE VIEW mine AS SELECT id, balance_cents FROM phalanx.accounts");
    let old = rebuild_accounts(&node).await;
    world.deposit("a-1", 7);
    all(node.views(), "accounts", &world).await;
    until_removed(&world, old).await;
    assert_eq!(world.sql("SELECT balance_cents FROM mine"), "7");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn views_of_others_that_new_columns_do_not_fit_hold_up_the_view_for_sql_alone() {
    let Some(mut world) = World::on_postgres("views of others on old columns") else {
        return;
    };
    world.open("a-1", "ada", "EUR");
    let mut first = ProjectionRegistry::default();
    first.register::<Counts<1>>().unwrap();
    let node = world.start(&first).await;
    all(node.views(), "counts", &world).await;
    world.sql("CREATE VIEW mine AS SELECT * FROM phalanx.counts");
    node.stop().await;

    let mut second = ProjectionRegistry::default();
    second.register::<Counts<2>>().unwrap();
    let node = world.start(&second).await;
    until("the new version answers", async || {
        node.views().status("counts").unwrap().version == 2
    })
    .await;
    world.deposit("a-1", 1);
    let rows = all(node.views(), "counts", &world).await;
    assert_eq!(rows, [serde_json::json!({"id": "a-1", "changes": 2})]);
    assert_eq!(world.sql("SELECT events FROM mine"), "1");
    // The remedy that the log recommends.
    world.sql("DROP VIEW mine");
    until("SQL tools see the new columns", async || {
        let text = "SELECT count(*) FROM information_schema.columns \
                    WHERE table_name = 'counts' AND column_name = 'changes'";
        world.sql(text) == "1"
    })
    .await;
    assert_eq!(world.sql("SELECT changes FROM phalanx.counts"), "2");
    node.stop().await;
}

/// The idle sessions that serve queries.
fn reading_sessions(world: &World) -> Vec<i32> {
    let text = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() \
                AND state = 'idle' AND query = 'ROLLBACK'";
    let found = world.sql(text);
    found.lines().map(|pid| pid.parse().unwrap()).collect()
}

/// To its client, a frozen session looks like a vanished server: no response and no error. New sessions
/// still open.
#[tokio::test(flavor = "multi_thread")]
async fn connections_that_have_died_without_a_word_are_replaced_within_seconds() {
    let Some(mut world) = World::on_postgres("dead connections") else {
        return;
    };
    world.open("a-1", "ada", "EUR");
    let node = world.start(&accounts_and_totals()).await;
    all(node.views(), "accounts", &world).await;
    let list = || Box::pin(async { node.views().list("accounts", &[], &at_once()).await.is_ok() });
    let all_connections = async || {
        let mut found = Vec::new();
        until("all connections are open", async || {
            tokio::join!(list(), list(), list());
            found = reading_sessions(&world);
            found.len() == 2
        })
        .await;
        let frozen = found.into_iter().map(Postgres::freeze_session);
        frozen.collect::<Vec<_>>()
    };
    // Queries hit recently used dead connections, and time out.
    let in_use = all_connections().await;
    for _ in 0..3 {
        let _in_vain = tokio::time::timeout(Duration::from_millis(100), list()).await;
    }
    until("others are answered", async || list().await).await;
    drop(in_use);
    // Queries hit idle dead connections.
    let idle = all_connections().await;
    tokio::time::sleep(2 * postgres::readers::PING_AFTER_IDLE).await;
    // The retry allows for a busy machine; without the ping, both would hit dead connections.
    assert!(list().await || list().await);
    drop(idle);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_postgres_cannot_keep_holds_nothing_up() {
    let Some(mut world) = World::on_postgres("what PostgreSQL cannot keep") else {
        return;
    };
    world.open("a-1", "a\0b", "EUR");
    world.open("a-2", "a\u{fffd}b", "E\0R");
    world.open("a-3", "ada", "E\u{fffd}R");
    let planned = |start: &str| WorkshopDayEvent::MaintenanceJobPlanned {
        job_id: "j\0".to_owned(),
        vehicle: "v".to_owned(),
        start: start.parse().unwrap(),
        end: "9999-12-30T22:00:00Z".parse().unwrap(),
        description: String::new(),
    };
    world.commit::<WorkshopDay>("d-1", &[planned("-009999-01-02T02:00:00Z")]);
    let mut registry = accounts_and_totals();
    registry.register::<MaintenanceJobs>().unwrap();
    let node = world.start(&registry).await;
    let rows = all(node.views(), "accounts", &world).await;
    let owners: Vec<&Json> = rows.iter().map(|row| &row["owner"]).collect();
    assert_eq!(owners, ["a\u{fffd}b", "a\u{fffd}b", "ada"]);
    let pairs = [("owner".into(), "a\0b".into())];
    let page = node.views().list("accounts", &pairs, &world.now()).await;
    assert_eq!(super::kit::rows(&page.unwrap()).len(), 2);
    let jobs = all(node.views(), "maintenance_jobs", &world).await;
    assert_eq!(jobs[0]["start"], "-004712-01-01T00:00:00Z");
    assert_eq!(jobs[0]["end"], "9999-12-30T22:00:00Z");
    all(node.views(), "account_totals", &world).await;
    node.stop().await;
    // Nothing is in memory any more, so later events find these rows as they are stored.
    let node = world.start(&registry).await;
    world.deposit("a-2", 5);
    let finished = WorkshopDayEvent::MaintenanceJobFinished {
        job_id: "j\0".to_owned(),
        actual_start: "2026-11-21T08:30:00Z".parse().unwrap(),
        actual_end: "2026-11-21T09:30:00Z".parse().unwrap(),
        notes: String::new(),
    };
    world.commit::<WorkshopDay>("d-1", &[finished]);
    let totals = all(node.views(), "account_totals", &world).await;
    let total = totals
        .iter()
        .find(|row| row["currency"] == "E\u{fffd}R")
        .unwrap();
    assert_eq!(
        (&total["accounts"], &total["balance_cents"]),
        (&2.into(), &5.into())
    );
    let jobs = all(node.views(), "maintenance_jobs", &world).await;
    assert_eq!(jobs[0]["actual_end"], "2026-11-21T09:30:00Z", "{jobs:?}");
    // Change subscribers are notified again after the writer loses its session and reconnects.
    let mut follower = node
        .views()
        .follow_within("accounts", &[], None, None)
        .unwrap();
    assert!(matches!(follower.told(9), ChangeNotification::Reset { .. }));
    let cut = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity \
               WHERE pid <> pg_backend_pid() AND datname = current_database()";
    assert_ne!(world.sql(cut), "0");
    until("later changes are told", async || {
        world.deposit("a-3", 7);
        matches!(follower.told(9), ChangeNotification::Changed(rows) if !rows.is_empty())
    })
    .await;
    node.stop().await;
}

/// A CA-signed certificate for 127.0.0.1, its key, and the CA's certificate.
fn certificate() -> [String; 3] {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
    let mut authority = CertificateParams::new(Vec::new()).unwrap();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority_key = KeyPair::generate().unwrap();
    let root = authority.self_signed(&authority_key).unwrap();
    let issuer = Issuer::new(authority, authority_key);
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    let signed = params.signed_by(&key, &issuer).unwrap();
    [signed.pem(), key.serialize_pem(), root.pem()]
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_are_encrypted_and_servers_verified_as_the_address_says() {
    let server: &'static Postgres = match Postgres::start() {
        Ok(server) => Box::leak(Box::new(server)),
        Err(why) => return harness::skipped("TLS to PostgreSQL", &why),
    };
    let mut world = World::new();
    world.open("a-1", "ada", "EUR");
    world.postgres = Some((server, server.database()));
    let [right, wrong] = ["right.pem", "wrong.pem"].map(|name| world.directory.path().join(name));
    let tried = async |parameters: &str| {
        let (server, database) = world.postgres.as_ref().unwrap();
        let text = format!("{}?{parameters}", server.url(database));
        let options = ProjectionOptions {
            address: StoreAddress::parse(&text).unwrap(),
            ..world.options()
        };
        let node = Projections::start(&accounts_and_totals(), options, world.deps())
            .await
            .unwrap();
        let mut stand = node.views().standing();
        until("it is clear", async || {
            stand = node.views().standing();
            matches!(stand.state, StoreRole::Writing | StoreRole::Away)
        })
        .await;
        let plain = "SELECT count(*) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) \
                     WHERE datname = current_database() AND pid <> pg_backend_pid() AND NOT ssl";
        let plain: u64 = world.sql(plain).parse().unwrap();
        node.stop().await;
        until("all sessions end", async || {
            let sessions = "SELECT count(*) FROM pg_stat_activity \
                            WHERE datname = current_database() AND pid <> pg_backend_pid()";
            world.sql(sessions) == "0"
        })
        .await;
        (stand.state, plain > 0)
    };
    // Without TLS on the server, `prefer` uses plaintext and `require` fails.
    assert_eq!(tried("sslmode=prefer").await, (StoreRole::Writing, true));
    assert_eq!(tried("sslmode=require").await, (StoreRole::Away, false));
    let [certificate, key, root] = certificate();
    server.secure(&certificate, &key);
    std::fs::write(&right, root).unwrap();
    std::fs::write(&wrong, self::certificate()[2].clone()).unwrap();
    let verified = |root: &std::path::Path| {
        let root = root.display();
        format!("sslmode=verify-full&sslrootcert={root}")
    };
    assert_eq!(tried("sslmode=disable").await, (StoreRole::Writing, true));
    assert_eq!(tried("sslmode=prefer").await, (StoreRole::Writing, false));
    assert_eq!(tried("sslmode=require").await, (StoreRole::Writing, false));
    assert_eq!(tried(&verified(&right)).await, (StoreRole::Writing, false));
    assert_eq!(tried(&verified(&wrong)).await, (StoreRole::Away, false));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebuild_takes_many_events_in_with_few_statements() {
    let Some(mut world) = World::on_postgres("a rebuild") else {
        return;
    };
    let events: u64 =
        std::env::var("PHALANX_REBUILD_EVENTS").map_or(20_000, |text| text.parse().unwrap());
    for n in 0..events / 20 {
        let id = format!("a-{}", n % 5_000);
        let deposit = AccountEvent::MoneyDeposited {
            amount_cents: 1,
            reference: None,
        };
        if n < 5_000 {
            world.open(&id, "ada", "EUR");
        }
        world.commit::<Account>(&id, &vec![deposit; 20]);
    }
    let options = ProjectionOptions {
        batch_bytes: 256 << 10,
        cache_rows: 50_000,
        ..world.options()
    };
    let mut registry = ProjectionRegistry::default();
    registry.register::<Accounts>().unwrap();
    let began = Instant::now();
    let node = Projections::start(&registry, options, world.deps())
        .await
        .unwrap();
    writes(&node).await;
    node.views()
        .list("accounts", &[], &world.now())
        .await
        .unwrap();
    let took = began.elapsed();
    let total: u64 = world.ends().iter().map(|end| end.number).sum();
    {
        use std::io::Write as _;
        let rate = total as f64 / took.as_secs_f64();
        let mut stderr = std::io::stderr().lock();
        drop(writeln!(
            stderr,
            "MEASURED: a build in PostgreSQL: {total} events in {took:?}, {rate:.0} a second"
        ));
    }
    let rows: u64 = world
        .sql("SELECT count(*) FROM phalanx.accounts")
        .parse()
        .unwrap();
    assert_eq!(rows, (events / 20).min(5_000));
    let cents: u64 = world
        .sql("SELECT sum(balance_cents) FROM phalanx.accounts")
        .parse()
        .unwrap();
    assert_eq!(cents, events / 20 * 20);
    node.stop().await;
}
