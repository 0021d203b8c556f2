//! Endless SQLite list queries are interrupted, and do not starve other queries.

use std::path::Path;
use std::time::Duration;

use sqlx::{AssertSqlSafe, Connection as _, Row as _, SqliteConnection};

use harness::http::{Client, Request};
use harness::{client, wait};

use super::{position, read, read_once};
use crate::cases::Fixture;

const SOON: Duration = Duration::from_secs(60);

/// A query that scans every row.
const SCAN: &str = "/v1/views/accounts?owner=nobody";

/// Runs statements on the node's file; gives the first value of the last row.
fn sql(file: &Path, text: &str) -> Option<i64> {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.expect("a runtime").block_on(async {
        let address = format!("sqlite://{}", file.display());
        let connection = SqliteConnection::connect(&address).await;
        let mut connection = connection.expect("the file opens");
        let rows = sqlx::raw_sql(AssertSqlSafe(text)).fetch_all(&mut connection);
        let value = rows.await.expect(text).last().map(|row| row.get(0));
        connection.close().await.expect("the file closes");
        value
    })
}

/// Makes scans of `accounts` endless. Lookups by key still finish.
fn make_endless(file: &Path) {
    let live = "SELECT id FROM phalanx_builds WHERE projection = 'accounts' AND state = 'live'";
    let table = format!("b{}_accounts", sql(file, live).expect("a build"));
    let text = format!(
        "ALTER TABLE {table} RENAME TO finite;
         CREATE VIEW {table} AS
         SELECT id, owner, currency, balance_cents, status, sequence_number, _sum FROM finite
         UNION ALL
         SELECT CAST('z' AS TEXT), CAST(n AS TEXT), CAST('EUR' AS TEXT), CAST(n AS INTEGER),
                CAST('open' AS TEXT), CAST(n AS INTEGER), CAST(n AS INTEGER)
         FROM (WITH RECURSIVE up(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM up) SELECT n FROM up)"
    );
    sql(file, &text);
}

/// Whether a statement holds a snapshot of the file: then the write-ahead log cannot be truncated.
fn is_being_read(file: &Path) -> bool {
    let text = "CREATE TABLE scratch (n); DROP TABLE scratch; \
                PRAGMA busy_timeout = 200; PRAGMA wal_checkpoint(TRUNCATE)";
    sql(file, text) == Some(1)
}

fn endless_fixture(request_timeout_ms: u32) -> Fixture {
    let fixture = Fixture::with(|setup| {
        let setup = setup.set("PROJECTIONS__READ_CONNECTIONS", 2);
        setup.set("HTTP__REQUEST_TIMEOUT_MS", request_timeout_ms)
    });
    let http = &mut fixture.node.client();
    let at = client::store(http, &client::open("s-1"));
    for view in ["accounts", "account_totals"] {
        read(http, &format!("/v1/views/{view}?after={at}"));
    }
    make_endless(&fixture.setup.data_dir.join("views.sqlite"));
    fixture
}

#[test]
fn a_list_is_interrupted_at_its_deadline() {
    let fixture = endless_fixture(1000);
    let file = fixture.setup.data_dir.join("views.sqlite");
    let http = &mut fixture.node.client();
    let late = http.send_once(&Request::get(SCAN));
    assert_eq!((late.status, late.code().as_str()), (503, "overloaded"));
    wait::until("the scan ends", SOON, || {
        (!is_being_read(&file)).then_some(())
    });
    assert_eq!(read(http, "/v1/views/accounts/s-1")["id"], "s-1");
}

#[test]
fn slow_lists_leave_room_for_other_views_and_for_rows_by_key() {
    let mut fixture = endless_fixture(120_000);
    let address = fixture.node.address;
    let (answers, answered) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..10 {
            let answers = answers.clone();
            scope.spawn(move || answers.send(Client::new(address).try_send(&Request::get(SCAN))));
        }
        // Two queries run forever, and the rest are refused.
        for _ in 0..8 {
            let answer = answered.recv_timeout(SOON).expect("a list is refused");
            assert_eq!(answer.expect("an answer").code(), "overloaded");
        }
        assert!(is_being_read(&fixture.setup.data_dir.join("views.sqlite")));
        let http = &mut fixture.node.client();
        assert_eq!(read_once(http, "/v1/views/accounts/s-1")["id"], "s-1");
        let totals = read_once(http, "/v1/views/account_totals");
        assert_eq!(totals["rows"][0]["accounts"], 1);
        let create = Request::command("order", "o-1", "CreateOrder", r#"{"customer":"ada"}"#);
        let at = position(&client::expect_success(http, &create));
        let order = read_once(http, &format!("/v1/views/orders/o-1?after={at}&wait=9s"));
        assert_eq!(order["customer"], "ada");
        fixture.node.kill();
    });
}
