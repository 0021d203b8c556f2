//! Read models behind a real PgBouncer with its default settings.

use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use harness::http::Request;
use harness::node::NodeSetup;
use harness::postgres::{PASSWORD, Postgres, url};
use harness::{client, is_root, ports, skipped, temp_dir, wait};

use super::postgres_urls::connects;
use super::{read, row_after};
use crate::cases::Fixture;

const PROGRAM: &str = "/usr/sbin/pgbouncer";

/// A PgBouncer in front of a new database.
struct PgBouncer {
    child: Child,
    server: &'static Postgres,
    database: String,
    url: String,
}

impl PgBouncer {
    fn start(pool_mode: &str) -> Result<Self, String> {
        if !Path::new(PROGRAM).exists() {
            return Err("PgBouncer is not installed (Debian: pgbouncer)".to_owned());
        }
        let server = Postgres::shared()?;
        let database = server.database();
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, ports::free_address().port());
        let [users, config] =
            ["users", "ini"].map(|end| server.home().join(format!("{database}.{end}")));
        fs::write(&users, format!("\"postgres\" \"{PASSWORD}\"\n")).expect("it is written");
        let text = format!(
            "[databases]\n{database} = host=127.0.0.1 port={}\n\
             [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {}\nunix_socket_dir =\n\
             auth_type = scram-sha-256\nauth_file = {}\npool_mode = {pool_mode}\n",
            server.port(),
            address.port(),
            users.display(),
        );
        fs::write(&config, text).expect("it is written");
        let mut command = Command::new("setpriv");
        if is_root() {
            command.args(["--reuid=postgres", "--regid=postgres", "--init-groups"]);
        }
        command.args(["--pdeathsig=KILL", PROGRAM]).arg(config);
        let child = command.stderr(Stdio::null()).spawn();
        let pooler = Self {
            child: child.expect("PgBouncer starts"),
            server,
            url: url(address, &database),
            database,
        };
        wait::until("PgBouncer listens", Duration::from_secs(60), || {
            TcpStream::connect(address).ok()
        });
        Ok(pooler)
    }

    /// The schemas that have tables.
    fn schemas(&self) -> String {
        let text = "SELECT DISTINCT schemaname FROM pg_stat_user_tables";
        self.server.sql(&self.database, text)
    }
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

#[test]
fn session_mode_works_and_a_restart_rebuilds_nothing() {
    let pooler = match PgBouncer::start("session") {
        Ok(pooler) => pooler,
        Err(why) => return skipped("PgBouncer in session mode", &why),
    };
    let mut fixture = Fixture::with(|setup| setup.set("PROJECTIONS__STORE", &pooler.url));
    client::store(&mut fixture.node.client(), &client::open("b-1"));
    let mut deposit = |balance: i64| {
        assert_eq!(connects(&fixture.node), Ok(()));
        let http = &mut fixture.node.client();
        let at = client::store(http, &client::deposit("b-1", 5));
        assert_eq!(
            row_after(http, "accounts", "b-1", &at)["balance_cents"],
            balance
        );
        assert_eq!(read(http, "/v1/views/accounts")["rows"][0]["id"], "b-1");
        assert_eq!(pooler.schemas(), "phalanx");
        fixture.kill_and_restart();
        let builds = "SELECT id, projection, state FROM phalanx.phalanx_builds ORDER BY id";
        pooler.server.sql(&pooler.database, builds)
    };
    assert_eq!(deposit(5), deposit(10));
}

#[test]
fn transaction_mode_is_refused_before_anything_is_changed() {
    let pooler = match PgBouncer::start("transaction") {
        Ok(pooler) => pooler,
        Err(why) => return skipped("PgBouncer in transaction mode", &why),
    };
    // Not a `Fixture`, which would wait for the views to catch up.
    let directory = temp_dir();
    let node = NodeSetup::new(directory.path())
        .set("PROJECTIONS__STORE", &pooler.url)
        .start();
    let reason = connects(&node).expect_err("it is refused");
    assert!(reason.contains("use its session mode"), "{reason}");
    let http = &mut node.client();
    client::store(http, &client::open("b-1"));
    for target in [
        "/v1/views/accounts",
        "/v1/projections/accounts/dead-letters",
    ] {
        let refused = http.send_once(&Request::get(target));
        assert_eq!(refused.status, 503, "{}", refused.text());
        assert!(
            refused.text().contains("session mode"),
            "{}",
            refused.text()
        );
    }
    assert_eq!(pooler.schemas(), "");
}
