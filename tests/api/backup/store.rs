//! The backup on S3 and Azure: what a server needs, what it refuses, and its outages.

mod azure;
mod sudo;
mod web_identity;

use std::fs;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use harness::backup::azurite::{Azurite, CONTAINER};
use harness::backup::{balance, point, restore, status_when};
use harness::http::Client;
use harness::node::NodeSetup;
use harness::s3::{BUCKET, S3};
use harness::store::{Cloud, Fault, TestStore};
use harness::{client, number_from_env, ports, skipped};

use super::{BackupSite, fund};

fn node_on(store: &TestStore, site: &BackupSite) -> NodeSetup {
    let setup = store.reached_by(site.plain("a"));
    setup
        .set("BACKUP__URL", store.url())
        .set("BACKUP__INTERVAL_S", 1)
}

/// Waits until the backup fails with these words, and returns its status.
fn failing_with(http: &mut Client, words: &str) -> String {
    let status = status_when(http, |status| {
        status["state"] == "failing" && status.to_string().contains(words)
    });
    status.to_string()
}

/// A local backup in which `a-1` has a balance of 5.
fn backed_up() -> BackupSite {
    let site = BackupSite::new();
    let node = site.node("original").start();
    fund(&mut node.client(), "a-1", 5);
    point(&mut node.client(), "funded");
    site
}

#[test]
fn a_real_server_is_reached_over_https_and_its_refusals_are_named() {
    let server = match S3::start(Path::new(env!("CARGO_TARGET_TMPDIR"))) {
        Ok(server) => server,
        Err(why) => return skipped("S3 over HTTPS", &why.to_string()),
    };
    check_https_and_refusals(
        &format!("s3://{BUCKET}"),
        |setup| server.reached_over_https_by(setup),
        |are_valid| server.set_keys_valid(are_valid),
        ["404 NoSuchBucket", "403 SignatureDoesNotMatch"],
    );
}

#[test]
fn azurite_is_reached_over_https_and_its_refusals_are_named() {
    let Some(server) = Azurite::start("Azure over HTTPS") else {
        return;
    };
    check_https_and_refusals(
        CONTAINER,
        |setup| server.reached_by(setup),
        |are_valid| server.set_keys_valid(are_valid),
        ["404 ContainerNotFound", "400 InvalidAuthenticationInfo"],
    );
}

fn check_https_and_refusals(
    bucket_url: &str,
    reach: impl Fn(NodeSetup) -> NodeSetup,
    set_keys_valid: impl Fn(bool),
    [no_bucket, wrong_keys]: [&str; 2],
) {
    let (site, url) = (BackupSite::new(), format!("{bucket_url}/secure"));
    let setup = reach(site.plain("a"));
    let node = setup.set("BACKUP__URL", &url).start();
    fund(&mut node.client(), "a-1", 5);
    point(&mut node.client(), "funded");
    drop(node);

    let restored = reach(site.plain("b"));
    let distrustful = restored.clone().set("BACKUP__CA_FILE", "");
    restore(&distrustful, &url, &[]).fails(1, "is not trusted");
    restore(&restored, &url.replace(BUCKET, "misspelt"), &[]).fails(1, no_bucket);
    set_keys_valid(false);
    restore(&restored, &url, &[]).fails(1, wrong_keys);
    set_keys_valid(true);
    restore(&restored, &url, &[]).ok();
    assert_eq!(balance(&mut restored.start().client(), "a-1"), 5);
}

#[test]
fn a_bucket_with_object_lock_gets_its_checksum() {
    let site = BackupSite::new();
    let store = TestStore::serve(&site.store);
    store.set_fault(Some(Fault::NeedsChecksum));
    let node = node_on(&store, &site).start();
    fund(&mut node.client(), "a-1", 5);
    point(&mut node.client(), "locked");
    let restored = site.plain("b");
    restore(&restored, &site.url, &[]).ok();
    assert_eq!(balance(&mut restored.start().client(), "a-1"), 5);
}

harness::on_each_cloud!(a_store_that_ignores_if_none_match_gets_nothing_until_it_is_mended);
fn a_store_that_ignores_if_none_match_gets_nothing_until_it_is_mended(cloud: Cloud) {
    let site = BackupSite::new();
    let store = TestStore::serve_as(cloud, &site.store);
    store.set_fault(Some(Fault::IgnoresIfNoneMatch));
    let node = node_on(&store, &site).start();
    let mut http = node.client();
    fund(&mut http, "a-1", 5);
    failing_with(&mut http, "ignores `If-None-Match: *`");
    assert_eq!(store.count_objects("timeline-0"), 0);
    store.set_fault(None);
    point(&mut http, "mended");
}

harness::on_each_cloud!(a_node_reports_each_refusal_with_the_stores_code);
fn a_node_reports_each_refusal_with_the_stores_code(cloud: Cloud) {
    let site = BackupSite::new();
    let store = TestStore::serve_as(cloud, &site.store);
    let node = node_on(&store, &site).start();
    let mut http = node.client();
    fund(&mut http, "a-1", 5);
    point(&mut http, "before");
    for (status, code) in [
        (400, "ExpiredToken"),
        (301, "PermanentRedirect"),
        (404, "NoSuchBucket"),
        (503, "SlowDown"),
    ] {
        store.set_fault(Some(Fault::Refuses(status, code)));
        failing_with(&mut http, &format!("{status} {code}: Refused."));
    }
    store.set_fault(None);
    client::store(&mut http, &client::deposit("a-1", 1));
    point(&mut http, "after");
}

harness::on_each_cloud!(a_restore_waits_for_the_end_of_an_outage_and_says_so);
/// Set `PHALANX_OUTAGE_S=300` to test a long outage.
fn a_restore_waits_for_the_end_of_an_outage_and_says_so(cloud: Cloud) {
    let site = backed_up();
    let store = TestStore::serve_as(cloud, &site.store);
    let outage = Duration::from_secs(number_from_env("PHALANX_OUTAGE_S", 4));
    let began = Mutex::new(None);
    store.before_each(move |_, key| {
        let mut began = began.lock().unwrap();
        if key.ends_with(".segment") {
            began.get_or_insert_with(Instant::now);
        }
        (began.as_ref()?.elapsed() < outage).then_some(Fault::Unavailable)
    });
    let restored = store.reached_by(site.plain("b"));
    let ran = restore(&restored, &store.url(), &[]);
    ran.fails(0, "waiting up to 15 min for the store");
    ran.fails(0, "503 SlowDown");
    assert_eq!(balance(&mut restored.start().client(), "a-1"), 5);
}

harness::on_each_cloud!(
    a_listing_goes_on_where_an_outage_interrupted_it,
    on_s3: S3,
    on_azurite: Azurite,
    on_azure_mock: Azure
);
/// The mock resumes at `startFrom`, as Azure does. Azurite ignores that parameter and lists everything again.
fn a_listing_goes_on_where_an_outage_interrupted_it(cloud: Cloud) {
    let site = backed_up();
    let points = site.store.join("timeline-0/points");
    // Push the restore point `funded` onto the listing's second page.
    for number in 0..1000 {
        fs::copy(points.join("funded"), points.join(format!("a{number}"))).unwrap();
    }
    let store = TestStore::serve_as(cloud, &site.store);
    store.set_fault(Some(Fault::ShortPages));
    let pages = AtomicUsize::new(0);
    store.before_each(move |method, key| {
        let is_page = (method, key) == ("LIST", "timeline-0/points/");
        // Fail more often than a single request retries.
        let fails = is_page && (1..=6).contains(&pages.fetch_add(1, Ordering::SeqCst));
        fails.then_some(Fault::Unavailable)
    });
    let setup = store.reached_by(site.plain("b"));
    let ran = restore(&setup, &store.url(), &["--point", "absent"]);
    ran.fails(1, "has no restore point `absent`");
    ran.fails(1, "waiting up to 15 min");
    let named = |name: &str| ran.err.matches(name).count();
    assert_eq!((named("a999"), named("funded")), (1, 1), "{ran:?}");
}

harness::on_each_cloud!(a_restore_does_not_wait_for_a_wrong_address_or_wrong_keys);
fn a_restore_does_not_wait_for_a_wrong_address_or_wrong_keys(cloud: Cloud) {
    let site = BackupSite::new();
    let store = TestStore::serve_as(cloud, &site.store);
    store.set_fault(Some(Fault::Refuses(403, "InvalidAccessKeyId")));
    let setup = store.reached_by(site.plain("a"));
    let nowhere = format!("http://{}", ports::free_address());
    for (setup, words) in [
        (setup.clone(), "403 InvalidAccessKeyId"),
        (setup.set("BACKUP__ENDPOINT", nowhere), "refused"),
    ] {
        let ran = restore(&setup, &store.url(), &[]);
        ran.fails(1, words);
        assert!(!ran.err.contains("waiting"), "{ran:?}");
    }
}
