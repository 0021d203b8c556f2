//! What a purge takes out of the claims of unique values, and what it leaves.

use harness::backup::Ran;
use harness::client;
use harness::cluster::SOON;
use harness::erasure::{
    claim_hash, erase_and_start_purge, places, places_with_both, wait_for_only,
};
use harness::http::Request;
use harness::unique::{USERS, deployment, holder, set};
use harness::wait;
use serde_json::json;

use super::{ok, serving, set_email, taken, without_unique};
use crate::cases::Fixture;

const ADDRESS: &str = "a@x";
/// The ids of a user who is purged, and of one who is not.
const GONE: &str = "lovelace";
const KEPT: &str = "hopper";

fn hash() -> String {
    claim_hash("user/email", ADDRESS)
}

fn purge(site: &Fixture, aggregates: &[&str]) {
    let mut http = site.node.client();
    erase_and_start_purge(&mut http, aggregates);
    wait_for_only(&mut http, aggregates, &[]);
}

/// Whether a record or another stored value has both texts.
fn has_together(site: &Fixture, first: &str, second: &str) -> bool {
    !places_with_both(&site.setup.data_dir, first, second).is_empty()
}

/// Asserts that [`KEPT`] has the address, also after a restart, and that `phalanx verify` accepts the claims.
#[track_caller]
fn assert_kept(mut site: Fixture) {
    let check = |site: &Fixture| {
        let found = holder(&mut site.node.client(), ADDRESS);
        assert_eq!(found.as_deref(), Some(KEPT));
        taken(&site.node, &set_email("rival", ADDRESS), "email");
    };
    check(&site);
    site.kill_and_restart();
    check(&site);
    site.node.stop();
    let data = site.setup.data_dir.to_str().unwrap();
    Ran::of(site.setup.subcommand(&["verify", "--data-dir", data])).ok();
}

/// [`GONE`] has the address and gives it up, and [`KEPT`] takes it over.
fn take_over(site: &Fixture) {
    for (id, email) in [(GONE, ADDRESS), (GONE, "b@x"), (KEPT, ADDRESS)] {
        ok(&site.node, &set_email(id, email));
    }
    assert!(has_together(site, &hash(), GONE));
}

/// Opens and closes the account that has the id of [`KEPT`].
fn namesake(site: &Fixture) -> String {
    ok(&site.node, &client::open(KEPT));
    ok(
        &site.node,
        &Request::command("account", KEPT, "CloseAccount", "{}"),
    );
    format!("account/{KEPT}")
}

#[test]
fn a_value_is_taken_again_after_its_claim_is_gone() {
    for restarts in [false, true] {
        let mut site = serving(USERS);
        ok(&site.node, &set_email(GONE, ADDRESS));
        assert!(has_together(&site, &hash(), GONE));
        purge(&site, &[&format!("user/{GONE}")]);
        assert_eq!(places(&site.setup.data_dir, &hash()), [""; 0]);
        if restarts {
            site.kill_and_restart();
        }
        assert_eq!(holder(&mut site.node.client(), ADDRESS), None);
        ok(&site.node, &set_email(KEPT, ADDRESS));
        assert_kept(site);
    }
}

#[test]
fn a_purge_removes_what_a_rejected_sign_up_has_claimed() {
    let site = serving(USERS);
    let sign_up = |id, email, handle| set(id, &json!({"email": email, "handles": [handle]}));
    ok(&site.node, &sign_up(KEPT, "kept@x", "taken"));
    // One person tries again under another id, and one gives up.
    taken(&site.node, &sign_up("try-1", ADDRESS, "taken"), "handle");
    ok(&site.node, &sign_up(GONE, ADDRESS, "free"));
    taken(&site.node, &sign_up("try-2", "b@x", "taken"), "handle");
    let hashes = [hash(), claim_hash("user/email", "b@x")];
    let are_stored = || {
        hashes
            .each_ref()
            .map(|it| !places(&site.setup.data_dir, it).is_empty())
    };
    assert_eq!(are_stored(), [true; 2]);
    purge(&site, &[&format!("user/{GONE}")]);
    assert_eq!(are_stored(), [false; 2]);
    ok(&site.node, &set_email("try-2", "b@x"));
    taken(&site.node, &set_email("rival", "b@x"), "email");
}

#[test]
fn a_takeover_no_longer_points_to_the_purged_holder() {
    // The stored event: one holder with its length, and the number of positions in `lost_at`.
    let [pointing, plain] = ["\x01", "\0"].map(|count| format!("\x01\x06{KEPT}{count}"));
    let site = serving(USERS);
    take_over(&site);
    assert!(has_together(&site, &hash(), &pointing));
    purge(&site, &[&format!("user/{GONE}")]);
    assert!(!has_together(&site, &hash(), GONE));
    assert!(!has_together(&site, &hash(), &pointing));
    assert!(has_together(&site, &hash(), &plain));
    assert_kept(site);
}

#[test]
fn a_user_keeps_its_value_when_an_account_with_its_id_is_purged() {
    let site = serving(USERS);
    ok(&site.node, &set_email(KEPT, ADDRESS));
    purge(&site, &[&namesake(&site)]);
    assert_kept(site);
}

#[test]
fn a_former_holder_is_forgotten_although_the_holders_namesake_is_purged_with_it() {
    // One purge record lists both.
    let site = Fixture::with(|setup| setup.set("CLUSTER__SHARDS", 1));
    ok(&site.node, &deployment(USERS));
    take_over(&site);
    purge(&site, &[&namesake(&site), &format!("user/{GONE}")]);
    assert!(!has_together(&site, &hash(), GONE));
    assert_kept(site);
}

#[test]
fn no_record_says_that_a_purged_user_shared_a_value() {
    let site = serving(&without_unique());
    for id in [GONE, KEPT] {
        ok(&site.node, &set_email(id, ADDRESS));
    }
    ok(&site.node, &deployment(USERS));
    // A stored finding has one id, the function's name and the other id, each with its length.
    let findings = [
        format!("\x08{GONE}\x01\x05email\x06{KEPT}"),
        format!("\x06{KEPT}\x01\x05email\x08{GONE}"),
    ];
    let has_finding = || (findings.iter()).any(|it| has_together(&site, "_unique_passes\0", it));
    wait::until("the pass has stored its finding", SOON, || {
        has_finding().then_some(())
    });
    assert!(has_together(&site, &hash(), GONE));
    purge(&site, &[&format!("user/{GONE}")]);
    assert!(!has_finding() && !has_together(&site, &hash(), GONE));
    assert_kept(site);
}
