//! S3 keys in exchange for a web identity token. Every setup here names a mock on loopback as its STS.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use harness::backup::{Ran, point, restore};
use harness::node::NodeSetup;
use harness::store::TestStore;
use harness::store::server::{Received, Reply, Server};
use harness::wait;
use jiff::Timestamp;

use super::{BackupSite, backed_up, failing_with, fund};

const ROLE: &str = "arn:aws:iam::123456789012:role/backup+1";

/// Mock STS: exchanges a token starting with `good` for `for-TOKEN`. Refuses other tokens, quoting them.
fn exchange(request: &Received, lifetime: Duration) -> Reply {
    let field = |name| request.field(name).unwrap_or_default();
    let token = field("WebIdentityToken");
    let is_valid = (request.method.as_str(), request.query.len()) == ("POST", 0)
        && field("Action") == "AssumeRoleWithWebIdentity"
        && field("RoleArn") == ROLE
        && token.starts_with("good");
    if !is_valid {
        let error = format!("<Code>InvalidIdentityToken</Code><Message>Not {token}</Message>");
        let body = format!("<ErrorResponse><Error>{error}</Error></ErrorResponse>");
        return Reply::new(400, body);
    }
    let expiration = Timestamp::now() + lifetime;
    let body = format!(
        r#"<AssumeRoleWithWebIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/">
          <AssumeRoleWithWebIdentityResult>
            <Audience>phalanx</Audience>
            <Credentials>
              <SessionToken>for-{token}</SessionToken>
              <SecretAccessKey>secret</SecretAccessKey>
              <Expiration>{expiration}</Expiration>
              <AccessKeyId>temporary</AccessKeyId>
            </Credentials>
          </AssumeRoleWithWebIdentityResult>
        </AssumeRoleWithWebIdentityResponse>"#
    );
    Reply::new(200, body)
}

/// A mock, and the methods of the requests that it got.
pub(super) fn recording(
    answer: impl Fn(&Received) -> Reply + Send + Sync + 'static,
) -> (Server, Arc<Mutex<Vec<String>>>) {
    let methods = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&methods);
    let server = Server::start(move |request| {
        seen.lock().unwrap().push(request.method.clone());
        answer(request)
    });
    (server, methods)
}

pub(super) fn token_file(site: &BackupSite) -> PathBuf {
    site.directory.path().join("token")
}

pub(super) fn set_token(site: &BackupSite, text: &str) {
    let draft = token_file(site).with_extension("new");
    fs::write(&draft, text).unwrap();
    fs::rename(draft, token_file(site)).unwrap();
}

fn with_identity(site: &BackupSite, s3: SocketAddr, sts: SocketAddr) -> NodeSetup {
    site.plain("a")
        .set("BACKUP__URL", "s3://backups")
        .set("BACKUP__ENDPOINT", format!("http://{s3}"))
        .set("BACKUP__STS_ENDPOINT", format!("http://{sts}"))
        .set(
            "BACKUP__WEB_IDENTITY_TOKEN_FILE",
            token_file(site).display(),
        )
        .set("BACKUP__ROLE_ARN", ROLE)
}

#[test]
fn a_node_renews_its_keys_with_the_token_that_the_file_holds_then() {
    let site = BackupSite::new();
    let store = TestStore::serve(&site.store);
    let sts = Server::start(|request| exchange(request, Duration::from_secs(2)));
    set_token(&site, "\u{feff}good.1+/=\r\n");
    let setup = with_identity(&site, store.address(), sts.address);
    let node = setup.set("BACKUP__INTERVAL_S", 1).start();
    let mut http = node.client();
    fund(&mut http, "a-1", 5);
    point(&mut http, "first");
    assert_eq!(store.session_token().unwrap(), "for-good.1+/=");

    set_token(&site, "expired.token");
    let status = failing_with(&mut http, "400 InvalidIdentityToken");
    assert!(status.contains(&sts.address.to_string()), "{status}");
    assert!(!(status + &node.log()).contains("expired.token"));

    set_token(&site, "good.2");
    wait::until("new keys are used", Duration::from_secs(60), || {
        (store.session_token()? == "for-good.2").then_some(())
    });
    point(&mut http, "second");
}

#[test]
fn a_restore_exchanges_the_token_once() {
    let site = backed_up();
    let store = TestStore::serve(&site.store);
    let (sts, exchanges) = recording(|request| exchange(request, Duration::from_secs(3600)));
    set_token(&site, "good");
    let setup = with_identity(&site, store.address(), sts.address);
    restore(&setup, &store.url(), &[]).ok();
    assert_eq!(*exchanges.lock().unwrap(), ["POST"]);
}

#[test]
fn the_token_goes_only_where_the_settings_say() {
    let site = BackupSite::new();
    set_token(&site, "good");
    let (other, strays) = recording(|_| Reply::new(404, ""));
    let elsewhere = format!("http://{}", other.address);
    let location = elsewhere.clone();
    let (named, requests) =
        recording(move |_| Reply::new(307, "").with_header("location", &location));
    let setup = with_identity(&site, other.address, named.address)
        .variable("AWS_ENDPOINT_URL_STS", &elsewhere)
        .variable("AWS_ENDPOINT_URL", &elsewhere);
    restore(&setup, "s3://backups", &[]).fails(1, "307");
    // Without `sts_endpoint`, the server of the bucket is asked.
    let setup = setup
        .set("BACKUP__ENDPOINT", format!("http://{}", named.address))
        .set("BACKUP__STS_ENDPOINT", "");
    restore(&setup, "s3://backups", &[]).fails(1, "307");
    assert_eq!(*requests.lock().unwrap(), ["POST", "POST"]);
    assert!(strays.lock().unwrap().is_empty());
}

#[test]
fn unusable_settings_are_refused_before_anything_is_sent() {
    let site = BackupSite::new();
    let (mock, requests) = recording(|_| Reply::new(404, ""));
    let setup = with_identity(&site, mock.address, mock.address);
    let refused = |setup: NodeSetup, words| Ran::of(setup.command()).fails(2, words);
    refused(setup.clone(), "failed to read backup.web_identity_token");
    for text in ["\n", "aws_access_key_id = id\n"] {
        set_token(&site, text);
        refused(setup.clone(), "must hold one token");
    }
    set_token(&site, "good");
    let without_scheme = mock.address.to_string();
    for (key, value, words) in [
        ("BACKUP__ROLE_ARN", "", "must be set together"),
        ("BACKUP__CREDENTIALS_FILE", "keys", "set only one of"),
        ("BACKUP__STS_ENDPOINT", &without_scheme, "an http or https"),
    ] {
        refused(setup.clone().set(key, value), words);
    }
    assert!(requests.lock().unwrap().is_empty());
}
