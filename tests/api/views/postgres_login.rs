//! The node accepts the same URLs and password files as `psql`, and explains login failures.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use harness::backup::{file_url, point, restore};
use harness::http::Request;
use harness::node::{Node, NodeSetup};
use harness::postgres::Postgres;
use harness::{client, skipped, temp_dir, views, wait};

use super::postgres_urls::connects;

/// Contains the URL delimiters `?` and `#`.
const PASSWORD: &str = "s3?cr#et";

/// A user who owns a database of the same name.
struct DatabaseUser {
    server: &'static Postgres,
    name: String,
    directory: tempfile::TempDir,
}

impl DatabaseUser {
    fn new(test: &str) -> Option<Self> {
        let server = Postgres::shared()
            .inspect_err(|why| skipped(test, why))
            .ok()?;
        let name = server.database();
        let user = format!(
            "CREATE USER {name} PASSWORD '{PASSWORD}'; ALTER DATABASE {name} OWNER TO {name}"
        );
        server.sql("postgres", &user);
        Some(Self {
            server,
            name,
            directory: temp_dir(),
        })
    }

    fn expand(&self, text: &str) -> String {
        let sockets = self.server.home().to_string_lossy();
        text.replace("NAME", &self.name)
            .replace("SECRET", PASSWORD)
            .replace("PORT", &self.server.port().to_string())
            .replace("SOCKETS", &sockets)
            .replace("ENCODED", &sockets.replace('/', "%2F"))
            .replace("HOME", &self.home())
    }

    /// `HOME` is the data directory, as in the packaged service.
    fn home(&self) -> String {
        self.directory.path().join("data").display().to_string()
    }

    fn write(&self, name: &str, text: &str, mode: u32) {
        write_file(
            &Path::new(&self.home()).join(name),
            &self.expand(text),
            mode,
        );
    }

    fn node(&self, url: &str) -> Node {
        NodeSetup::new(self.directory.path())
            .set("PROJECTIONS__STORE", self.expand(url))
            .variable("HOME", &self.home())
            .start()
    }

    /// Checks that the node and `psql` both connect, or that both fail and the node gives this reason.
    fn expect(&self, url: &str, refusal: Option<&str>) {
        let home = [("HOME".to_owned(), self.home())];
        let accepts = self.server.libpq_connects(&self.expand(url), &home);
        assert_eq!(accepts, refusal.is_none(), "psql: {url}");
        let node = self.node(url);
        match (connects(&node), refusal) {
            (Ok(()), None) => {}
            (Err(reason), Some(refusal)) if reason.contains(refusal) => {}
            (outcome, _) => panic!("{url}: {outcome:?}"),
        }
        assert!(!node.log().contains("cr#et"), "{url}: {}", node.log());
    }
}

fn write_file(path: &Path, text: &str, mode: u32) {
    fs::create_dir_all(path.parent().expect("it has one")).expect("it is made");
    fs::write(path, text).expect("it is written");
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("it is ours");
}

#[test]
fn urls_that_psql_takes_work() {
    let Some(site) = DatabaseUser::new("URLs of psql") else {
        return;
    };
    for url in [
        "postgresql://NAME:SECRET@/NAME?host=SOCKETS&port=PORT",
        "postgresql://NAME:SECRET@:PORT?host=SOCKETS&sslmode=require",
        "postgresql://NAME:SECRET@ENCODED:PORT/NAME",
        "postgresql://NAME@%2Fnonexistent/x?host=127.0.0.1&password=SECRET&port=PORT&dbname=NAME",
    ] {
        site.expect(url, None);
    }
}

#[test]
fn password_files_are_matched_as_psql_does() {
    let Some(site) = DatabaseUser::new("password files") else {
        return;
    };
    let (socket, tcp) = (
        "postgresql://NAME@/?host=SOCKETS&port=PORT",
        "postgresql://NAME@127.0.0.1:PORT",
    );
    let lines = "# comment\nSECRET\nlocalhost:*:*:*:wrong\nSOCKETS:PORT:NAME:NAME:\\SECRET\r\n";
    site.write(".pgpass", lines, 0o600);
    site.expect(socket, None);
    site.expect(
        tcp,
        Some(&site.expand("has no line for 127.0.0.1:PORT:NAME:NAME")),
    );
    site.write(".other", "*:*:*:NAME:SECRET", 0o600);
    site.expect(&format!("{tcp}?passfile=HOME/.other"), None);
    site.write(".pgpass", "\n*:*:*:*:wrong", 0o600);
    site.expect(tcp, Some(&site.expand("line 2 of HOME/.pgpass")));
    site.write(".pgpass", "*:*:*:*:SECRET", 0o644);
    site.expect(tcp, Some("chmod 600"));
}

#[test]
fn a_rotated_password_is_used_without_a_restart() {
    let Some(site) = DatabaseUser::new("a rotated password") else {
        return;
    };
    let url = "postgresql://NAME@127.0.0.1:PORT/NAME";
    drop(site.node(url));
    site.write(".pgpass", "*:*:*:*:SECRET", 0o600);
    let node = site.node(url);
    let http = &mut node.client();
    let at = client::store(http, &client::open("a"));
    views::rows(http, "accounts", &[at]);

    let run = |text| site.server.sql("postgres", &site.expand(text));
    run("ALTER USER NAME PASSWORD 'ne:w'");
    site.write(".pgpass", "*:*:*:*:ne\\:w", 0o600);
    run("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'NAME'");
    let at = client::store(http, &client::deposit("a", 5));
    assert_eq!(views::rows(http, "accounts", &[at])[0]["balance_cents"], 5);
}

#[test]
fn hidden_files_in_the_data_directory_stop_neither_a_first_start_nor_a_restore() {
    let (first, second) = (temp_dir(), temp_dir());
    let store = file_url(&first.path().join("store"));
    let original = NodeSetup::new(first.path()).set("BACKUP__URL", &store);
    let restored = NodeSetup::new(second.path());
    let files = [".pgpass", ".postgresql/root.crt", ".psql_history"];
    for file in files {
        write_file(&original.data_dir.join(file), "kept", 0o600);
        write_file(&restored.data_dir.join(file), "kept", 0o600);
    }
    let node = original.start();
    client::store(&mut node.client(), &client::open("a"));
    point(&mut node.client(), "p");
    restore(&restored, &store, &[]).ok();
    assert_eq!(restored.start().send(&client::fresh("a")).status, 200);
    for file in files {
        assert!(restored.data_dir.join(file).exists(), "{file}");
    }
}

#[test]
fn a_latin1_database_is_named_at_the_start_and_only_existing_tables_are_used() {
    let server = match Postgres::shared() {
        Ok(server) => server,
        Err(why) => return skipped("a LATIN1 database", &why),
    };
    let (database, directory) = (server.database(), temp_dir());
    let setup = NodeSetup::new(directory.path()).set("PROJECTIONS__STORE", server.url(&database));
    assert_eq!(connects(&setup.start()), Ok(()));
    // Simulate tables that an earlier release created in a LATIN1 database.
    server.sql(
        "postgres",
        &format!(
            "UPDATE pg_database SET encoding = pg_char_to_encoding('LATIN1'), datcollate = 'C', \
             datctype = 'C' WHERE datname = '{database}'"
        ),
    );
    let node = setup.start();
    let http = &mut node.client();
    let at = client::store(http, &client::open("a"));
    assert_eq!(views::rows(http, "accounts", &[at]).len(), 1);
    assert!(node.log().contains("encoding LATIN1"), "{}", node.log());

    server.sql(&database, "DROP SCHEMA phalanx CASCADE");
    wait::until("the database is refused", Duration::from_secs(60), || {
        let answer = http.send_once(&Request::get("/v1/views/accounts"));
        (answer.status == 503 && answer.text().contains("LATIN1")).then_some(())
    });
    let schemas = "SELECT count(*) FROM pg_namespace WHERE nspname = 'phalanx'";
    assert_eq!(server.sql(&database, schemas), "0");
}
