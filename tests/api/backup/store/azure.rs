//! What only Azure has: SAS tokens, workload identities and hierarchical namespaces. Every setup here names
//! endpoints on loopback.

use std::fs;
use std::net::SocketAddr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use harness::backup::azurite::{Azurite, CONTAINER, KEY};
use harness::backup::{Ran, balance, point, restore};
use harness::node::NodeSetup;
use harness::ports;
use harness::standby::Site;
use harness::store::server::{Received, Reply, Server};
use harness::store::{Cloud, Fault, TestStore};
use serde_json::json;

use super::web_identity::{recording, set_token, token_file};
use super::{BackupSite, backed_up, failing_with, fund, node_on};

const CLIENT_ID: &str = "00001111-aaaa-2222-bbbb-3333cccc4444";

/// Mock Entra ID: exchanges a token starting with `good` for one that Azurite accepts. Refuses others, quoting them.
fn exchange(request: &Received, lifetime_s: u32) -> Reply {
    let field = |name| request.field(name).unwrap_or_default();
    let token = field("client_assertion");
    let is_valid = request.path == "/tenant/oauth2/v2.0/token"
        && field("grant_type") == "client_credentials"
        && field("scope") == "https://storage.azure.com/.default"
        && field("client_assertion_type")
            == "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"
        && field("client_id") == CLIENT_ID
        && token.starts_with("good")
        && !token.contains(char::is_whitespace);
    if !is_valid {
        let error = json!({"error": "invalid_client", "error_description": format!("Not {token}")});
        return Reply::new(401, error.to_string());
    }
    let claims = json!({
        "aud": "https://storage.azure.com",
        "iss": "https://sts.windows.net/tenant/",
        "iat": 1, "nbf": 1, "exp": 9_999_999_999_u64,
    });
    let [header, claims] =
        [json!({"alg": "none"}), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
    let grant = json!({"expires_in": lifetime_s, "access_token": format!("{header}.{claims}.x")});
    Reply::new(200, grant.to_string())
}

fn with_identity(setup: NodeSetup, site: &BackupSite, authority: SocketAddr) -> NodeSetup {
    setup
        .set("BACKUP__URL", CONTAINER)
        .set("BACKUP__CREDENTIALS_FILE", "")
        .set("BACKUP__STS_ENDPOINT", format!("http://{authority}/"))
        .set(
            "BACKUP__WEB_IDENTITY_TOKEN_FILE",
            token_file(site).display(),
        )
        .set("BACKUP__AZURE_TENANT_ID", "tenant")
        .set("BACKUP__AZURE_CLIENT_ID", CLIENT_ID)
}

fn with_endpoint(site: &BackupSite, address: SocketAddr) -> NodeSetup {
    site.plain("a")
        .set("BACKUP__ENDPOINT", format!("http://{address}"))
}

#[test]
fn azurite_accepts_rotated_credentials_of_each_form() {
    let Some(server) = Azurite::start("Azure credentials") else {
        return;
    };
    let (site, url) = (BackupSite::new(), format!("{CONTAINER}/my%20bank/"));
    let setup = server.reached_by(site.plain("a")).set("BACKUP__URL", &url);
    let node = setup.set("BACKUP__INTERVAL_S", 1).start();
    let mut http = node.client();
    fund(&mut http, "a-1", 5);
    let sas_url = server.administer(&["sas-url", "rwdl"]);
    let token = sas_url.trim().split_once('?').unwrap().1;
    for (name, text) in [
        ("form:url", sas_url.clone()),
        ("form:string", server.connection_string()),
        ("form:token", format!("\u{feff}?{token}\r\n")),
    ] {
        server.write_credentials(&text);
        point(&mut http, name);
    }
    server.write_credentials(&token.replace("sp=rwdl", "sp=rwl"));
    let shown = failing_with(&mut http, "403 AuthorizationFailure") + &node.log();
    assert!(!shown.contains("sig=") && !shown.contains(KEY), "{shown}");
    drop(node);

    server.write_credentials(&server.administer(&["sas-url", "rl"]));
    let restored = server.reached_by(site.plain("b"));
    Ran::of(restored.subcommand(&["backup", "verify", "--from", &url])).ok();
    restore(&restored, &url, &["--point", "form:token"]).ok();
    assert_eq!(balance(&mut restored.start().client(), "a-1"), 5);
}

#[test]
fn azurite_serves_a_standby_until_it_takes_over() {
    let Some(server) = Azurite::start("a standby on Azure") else {
        return;
    };
    let backed_up = |setup: NodeSetup| server.reached_by(setup).set("BACKUP__URL", CONTAINER);
    let source = Site::new(1, 1).with(backed_up).serving();
    let standby = Site::new(1, 2).standby_of(&source);
    let standby = standby.with(|setup| server.followed_by(setup)).following();
    fund(&mut source.http(), "a-1", 5);
    standby.take_over_from(&source);
    assert_eq!(balance(&mut standby.http(), "a-1"), 5);
}

#[test]
fn azurite_accepts_a_workload_identity_that_is_renewed_from_its_file() {
    let Some(server) = Azurite::start("a workload identity") else {
        return;
    };
    let site = BackupSite::new();
    let authority = Server::start(|request| exchange(request, 2));
    set_token(&site, "\u{feff}good.1+/=\r\n");
    let setup = with_identity(server.reached_by(site.plain("a")), &site, authority.address);
    let node = setup.set("BACKUP__INTERVAL_S", 1).start();
    let mut http = node.client();
    fund(&mut http, "a-1", 5);
    point(&mut http, "first");
    set_token(&site, "expired.token");
    let status = failing_with(&mut http, "401 invalid_client");
    assert!(!(status + &node.log()).contains("expired.token"));
    set_token(&site, "good.2");
    point(&mut http, "second");
}

#[test]
fn azurite_serves_a_restore_that_exchanges_the_token_once_and_follows_no_redirect() {
    let Some(server) = Azurite::start("a restore with a workload identity") else {
        return;
    };
    let site = backed_up();
    server.administer(&["mirror", site.store.to_str().unwrap()]);
    let (authority, exchanges) = recording(|request| exchange(request, 3600));
    let location = format!("http://{}", authority.address);
    let setup = server
        .reached_by(site.plain("a"))
        .variable("AZURE_AUTHORITY_HOST", &location);
    let moved = Server::start(move |_| Reply::new(307, "").with_header("location", &location));
    set_token(&site, "good");
    let redirected = with_identity(setup.clone(), &site, moved.address);
    restore(&redirected, CONTAINER, &[]).fails(1, "307");
    restore(
        &with_identity(setup, &site, authority.address),
        CONTAINER,
        &[],
    )
    .ok();
    assert_eq!(*exchanges.lock().unwrap(), ["POST"]);
}

#[test]
fn unusable_settings_are_refused_before_anything_is_sent() {
    let site = BackupSite::new();
    let (mock, requests) = recording(|_| Reply::new(404, ""));
    let bare = with_endpoint(&site, mock.address);
    restore(&bare, CONTAINER, &[]).fails(2, "Azure needs backup.credentials_file");
    let setup = with_identity(bare, &site, mock.address);
    Ran::of(setup.command()).fails(2, "failed to read backup.web_identity_token");
    set_token(&site, "good");
    let sas_url = format!("{CONTAINER}?sp=r&sig=hunter2");
    for (key, value, words) in [
        ("BACKUP__URL", sas_url.as_str(), "put a SAS token in"),
        ("BACKUP__WEB_IDENTITY_TOKEN_FILE", "", "no other source"),
        ("BACKUP__AZURE_CLIENT_ID", "", "must be set together"),
        ("BACKUP__AZURE_TENANT_ID", "a/b", "1 to 64 characters"),
        ("BACKUP__ROLE_ARN", "arn", "applies only to S3"),
    ] {
        let ran = Ran::of(setup.clone().set(key, value).command());
        ran.fails(2, words);
        assert!(!ran.err.contains("hunter2"), "{ran:?}");
    }
    restore(&setup, "s3://backups", &[]).fails(2, "backup.role_arn for S3");
    assert!(requests.lock().unwrap().is_empty());
}

#[test]
fn no_error_shows_the_signature_of_a_sas_token() {
    let site = BackupSite::new();
    let file = site.directory.path().join("sas");
    fs::write(&file, "sp=rl&sig=hunter2").unwrap();
    let quoted = "<Error><Message>Cannot get /backups?sp=rl&amp;sig=hunter2</Message></Error>";
    let proxies = [200, 403, 404].map(|status| Server::start(move |_| Reply::new(status, quoted)));
    let addresses = proxies.iter().map(|proxy| proxy.address);
    for address in addresses.chain([ports::free_address()]) {
        let setup = with_endpoint(&site, address).set("BACKUP__CREDENTIALS_FILE", file.display());
        let ran = restore(&setup, CONTAINER, &[]);
        ran.fails(1, "in the backup store");
        assert!(!format!("{ran:?}").contains("hunter2"), "{ran:?}");
    }
}

#[test]
fn a_refusal_says_when_the_sas_token_expired() {
    let site = BackupSite::new();
    let file = site.directory.path().join("sas");
    let body = "<Error><Message>Bad header</Message></Error>";
    let expired = "the SAS token expired at 2020-01-02T00:00:00Z";
    for (status, expiry, words) in [
        (403, "se=2020-01-02T00%3A00%3A00Z", expired),
        (403, "se=2020-01-02T01:00%2B01:00", expired),
        (403, "se=2020-01-02", expired),
        (403, "se=2999-01-01&ske=2020-01-02", expired),
        (403, "se=2999-01-01", "Bad header"),
        (403, "se=soon", "Bad header"),
        (400, "se=2020-01-02", "Bad header"),
    ] {
        fs::write(&file, format!("sp=rl&{expiry}&sig=a")).unwrap();
        let mock = Server::start(move |_| Reply::new(status, body));
        let setup =
            with_endpoint(&site, mock.address).set("BACKUP__CREDENTIALS_FILE", file.display());
        restore(&setup, CONTAINER, &[]).fails(1, words);
    }
}

#[test]
fn nothing_is_written_to_a_hierarchical_namespace_or_an_immutable_container() {
    let site = BackupSite::new();
    let store = TestStore::serve_as(Cloud::Azure, &site.store);
    store.set_fault(Some(Fault::HierarchicalNamespace));
    let node = node_on(&store, &site).start();
    let mut http = node.client();
    fund(&mut http, "a-1", 5);
    failing_with(&mut http, "has a hierarchical namespace");
    // This conflict must not be mistaken for an object that already exists.
    let refusal = Fault::Refuses(409, "BlobImmutableDueToPolicy");
    store.before_each(move |method, _| (method == "PUT").then_some(refusal));
    failing_with(&mut http, "409 BlobImmutableDueToPolicy");
    assert!(!site.store.join("timeline-0").exists());
}
