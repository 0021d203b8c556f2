//! PostgreSQL URLs: TLS verification is at least as strict as libpq's.

use std::fs;
use std::path::Path;
use std::time::Duration;

use harness::node::{Node, NodeSetup};
use harness::postgres::{PASSWORD, Postgres};
use harness::{client, skipped, temp_dir, wait};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

/// Waits until the node fills its read models, or says why it cannot use the database.
pub(super) fn connects(node: &Node) -> Result<(), String> {
    let http = &mut node.client();
    wait::until(
        "the node tries the database",
        Duration::from_secs(60),
        || {
            let standing = &http.get("/v1/projections").json()["store"]["standing"];
            match standing["state"].as_str()? {
                "writing" => Some(Ok(())),
                "away" => Some(Err(standing["reason"].to_string())),
                _ => None,
            }
        },
    )
}

#[test]
fn a_misspelt_pgsslmode_is_refused() {
    let directory = temp_dir();
    let mut node = NodeSetup::new(directory.path())
        .set("PROJECTIONS__STORE", "postgres:///db?host=/nonexistent")
        .variable("PGSSLMODE", "verify_full")
        .spawn();
    let status = node.wait_end(Duration::from_secs(60)).expect("it ends");
    assert!(
        !status.success() && node.log().contains("PGSSLMODE"),
        "{}",
        node.log()
    );
}

fn parameters(subject: &str, is_authority: bool) -> CertificateParams {
    let mut parameters = CertificateParams::new([subject.to_owned()]).expect("a name");
    parameters
        .distinguished_name
        .push(DnType::CommonName, subject);
    if is_authority {
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    }
    parameters
}

/// Creates a CA, and writes its certificate to `<name>.pem`.
fn authority(directory: &Path, name: &str) -> Issuer<'static, KeyPair> {
    let (parameters, key) = (parameters(name, true), KeyPair::generate().expect("a key"));
    let root = parameters.self_signed(&key).expect("a certificate");
    fs::write(directory.join(format!("{name}.pem")), root.pem()).expect("it is written");
    Issuer::new(parameters, key)
}

/// A certificate and its key.
fn issue(subject: &str, issuer: &Issuer<'_, KeyPair>) -> (String, String) {
    let key = KeyPair::generate().expect("a key");
    let certificate = parameters(subject, false).signed_by(&key, issuer);
    (
        certificate.expect("a certificate").pem(),
        key.serialize_pem(),
    )
}

/// A server whose certificate for `db.example` is signed by the system-trusted CA `right`.
struct TlsServer {
    server: Postgres,
    database: String,
    directory: tempfile::TempDir,
}

impl TlsServer {
    fn start(test: &str) -> Option<Self> {
        let server = Postgres::start()
            .inspect_err(|why| skipped(test, why))
            .ok()?;
        let directory = temp_dir();
        let right = authority(directory.path(), "right");
        authority(directory.path(), "wrong");
        let (certificate, key) = issue("client", &right);
        fs::write(directory.path().join("client.pem"), certificate).expect("it is written");
        fs::write(directory.path().join("client.key"), key).expect("it is written");
        let clients = server.home().join("clients.pem");
        fs::copy(directory.path().join("right.pem"), &clients).expect("it is copied");
        let setting = format!("ALTER SYSTEM SET ssl_ca_file = '{}'", clients.display());
        server.sql("postgres", &setting);
        let (certificate, key) = issue("db.example", &right);
        server.secure(&certificate, &key);
        Some(Self {
            database: server.database(),
            server,
            directory,
        })
    }

    /// The URL and the environment of a case. `$` stands for the directory with the certificates.
    fn case(&self, host: &str, query: &str, variables: &str) -> (String, Vec<(String, String)>) {
        let expand = |text: &str| text.replace('$', &self.directory.path().to_string_lossy());
        let url = self.server.url(&self.database).replace("127.0.0.1", host);
        let address = if host.ends_with(".example") {
            "hostaddr=127.0.0.1&"
        } else {
            ""
        };
        let variables = format!("SSL_CERT_FILE=$/right.pem HOME=$ {variables}");
        let pairs = variables
            .split_whitespace()
            .filter_map(|pair| pair.split_once('='));
        let pairs = pairs.map(|(name, value)| (name.to_owned(), expand(value)));
        (format!("{url}?{address}{}", expand(query)), pairs.collect())
    }

    fn node(&self, host: &str, query: &str, variables: &str) -> Node {
        let (url, variables) = self.case(host, query, variables);
        let setup = NodeSetup::new(self.directory.path()).set("PROJECTIONS__STORE", url);
        let with = |setup: NodeSetup, (name, value): &(String, String)| setup.variable(name, value);
        variables.iter().fold(setup, with).start()
    }

    /// Asserts that the node connects, or fails with `refusal` if one is given.
    fn expect(&self, host: &str, query: &str, variables: &str, refusal: Option<&str>) {
        let node = self.node(host, query, variables);
        let outcome = connects(&node);
        let is_right = match (&outcome, refusal) {
            (Err(reason), Some(refusal)) => reason.contains(refusal),
            (outcome, refusal) => outcome.is_ok() && refusal.is_none(),
        };
        assert!(is_right, "{host}?{query} {variables}: {outcome:?}");
        assert!(!node.log().contains(PASSWORD), "the log shows the password");
    }

    /// Like `expect`, and also asserts that libpq agrees.
    fn expect_as_libpq(&self, host: &str, query: &str, variables: &str, refusal: Option<&str>) {
        self.expect(host, query, variables, refusal);
        let (url, environment) = self.case(host, query, variables);
        let accepts = self.server.libpq_connects(&url, &environment);
        assert_eq!(
            accepts,
            refusal.is_none(),
            "libpq: {host}?{query} {variables}"
        );
    }
}

const UNTRUSTED: Option<&str> = Some("UnknownIssuer");
const MISNAMED: Option<&str> = Some("not valid for name");

#[test]
fn sslrootcert_is_trusted_alone_as_in_libpq() {
    let Some(site) = TlsServer::start("sslrootcert") else {
        return;
    };
    for (host, mode, root, refusal) in [
        ("db.example", "verify-full", "right", None),
        ("db.example", "verify-full", "wrong", UNTRUSTED),
        ("other.example", "verify-full", "right", MISNAMED),
        ("other.example", "verify-ca", "right", None),
        ("db.example", "verify-ca", "wrong", UNTRUSTED),
        (
            "db.example",
            "verify-ca",
            "missing",
            Some("failed to read `sslrootcert`"),
        ),
        ("other.example", "require", "right", None),
        ("db.example", "require", "wrong", UNTRUSTED),
        ("db.example", "require", "missing", None),
    ] {
        let query = format!("sslmode={mode}&sslrootcert=$/{root}.pem");
        site.expect_as_libpq(host, &query, "", refusal);
    }
    let variables = "PGSSLMODE=require PGSSLROOTCERT=$/wrong.pem";
    site.expect_as_libpq("db.example", "user=postgres", variables, UNTRUSTED);

    // A self-signed certificate as `openssl req -x509` makes it, in libpq's default file.
    let default = site.directory.path().join(".postgresql");
    fs::create_dir(&default).expect("it is made");
    let key = KeyPair::generate().expect("a key");
    let own = parameters("db.example", true).self_signed(&key);
    let own = own.expect("a certificate").pem();
    fs::write(default.join("root.crt"), &own).expect("it is written");
    site.expect_as_libpq("db.example", "sslmode=require", "", UNTRUSTED);
    site.server.secure(&own, &key.serialize_pem());
    site.expect_as_libpq("db.example", "sslmode=verify-full", "", None);
    let other_root = "sslmode=require&sslrootcert=$/right.pem";
    site.expect_as_libpq(
        "db.example",
        other_root,
        "",
        Some("invalid peer certificate"),
    );
}

#[test]
fn system_roots_ipv6_client_certificates_and_warnings() {
    let Some(site) = TlsServer::start("PostgreSQL URLs") else {
        return;
    };
    site.expect("db.example", "sslrootcert=system", "", None);
    site.expect("other.example", "sslrootcert=system", "", MISNAMED);
    site.expect("other.example", "sslmode=verify-ca", "", MISNAMED);
    if std::net::TcpListener::bind("[::1]:0").is_ok() {
        site.expect("[::1]", "sslmode=require", "", None);
        site.expect(
            "[::1]",
            "sslmode=verify-ca&sslrootcert=$/right.pem",
            "",
            None,
        );
    } else {
        skipped("PostgreSQL at [::1]", "there is no IPv6 loopback address");
    }

    let query = "sslmode=verify-full&sslrootcert=$/right.pem&sslcert=$/client.pem&sslkey=$/client.key\
                 &channel_binding=require&gssencmode=disable&schema=public\
                 &options=-c%20application_name%3Dlast%20-c%20search_path%3Dpublic";
    let node = site.node("db.example", query, "");
    assert_eq!(connects(&node), Ok(()));
    // More than fits into a TLS record or a socket's buffer, in both directions.
    let owner = "x".repeat(500_000);
    let open = serde_json::json!({"owner": owner, "currency": "EUR"});
    let http = &mut node.client();
    let at = client::store(http, &client::open("t-1").body(open.to_string()));
    assert_eq!(
        super::row_after(http, "accounts", "t-1", &at)["owner"],
        owner
    );
    let sessions = "SELECT DISTINCT ssl, client_dn FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) \
                    WHERE application_name = 'last'";
    assert_eq!(site.server.sql(&site.database, sessions), "t|/CN=client");
    let rows = "SELECT id FROM phalanx.accounts";
    assert_eq!(site.server.sql(&site.database, rows), "t-1");
    let log = node.log();
    assert!(log.contains("`channel_binding` is not enforced"), "{log}");
    assert!(log.contains("`schema` is not enforced"), "{log}");
    assert!(
        !log.contains("gssencmode") && !log.contains(PASSWORD),
        "{log}"
    );
}
