//! What a node answers while an issuer is down, before and after a restart.

use std::fs;

use harness::wait;
use serde_json::json;

use super::signer::Signer;
use super::site::Site;
use super::{SOON, Secured, ada, assert_refused, caller, issuer, trusting, wait_for_log, whoami};
use crate::cases::assert_problem;

#[test]
fn known_keys_survive_a_restart_and_an_unknown_one_is_503() {
    let site = Site::start("http");
    let (url, first, second) = (site.url("id"), Signer::new("1"), Signer::new("2"));
    site.publish(&url, &first.key_set());
    let mut secured = trusting(&[issuer(&url, "")]);
    let stored_keys = secured.setup.data_dir.join("issuer-keys");
    let restart = |secured: &mut Secured| {
        secured.node.kill();
        secured.node = secured.setup.start();
    };
    let stored = |signer: &Signer| {
        wait::until("the key set is stored", SOON, || {
            let files = fs::read_dir(&stored_keys).ok()?;
            let mut files = files.flatten().map(|file| file.path());
            let file = files.find(|file| file.extension().is_some_and(|it| it == "json"))?;
            let text = fs::read_to_string(&file).ok()?;
            text.contains(signer.jwk()["x"].as_str()?).then_some(file)
        })
    };
    let claims = ada(&url, &json!({}));
    let (old, new) = (first.sign(&claims), second.sign(&claims));
    let forged = Signer::new("1").sign(&claims);
    assert_eq!(caller(&secured, &old)[0], "ada");
    stored(&first);

    site.set_down(true);
    let unknown = wait::until("a fetch has failed", SOON, || {
        Some(whoami(&secured, &new)).filter(|answer| answer.status != 401)
    });
    assert_problem(&unknown, 503, "not-ready");
    assert!(unknown.header("Retry-After").is_some());
    assert_refused(&secured, &forged, "signature is invalid");

    restart(&mut secured);
    assert_eq!(caller(&secured, &old)[0], "ada");
    assert_problem(&whoami(&secured, &new), 503, "not-ready");

    // A key withdrawn while the node was down is never accepted.
    secured.node.kill();
    site.publish(&url, &second.key_set());
    site.set_down(false);
    restart(&mut secured);
    assert_refused(&secured, &old, "does not publish");
    let file = stored(&second);

    site.set_down(true);
    restart(&mut secured);
    assert_eq!(caller(&secured, &new)[0], "ada");
    assert_problem(&whoami(&secured, &old), 503, "not-ready");

    fs::write(file, "{\"keys\": [").unwrap();
    restart(&mut secured);
    wait_for_log(&secured, "failed to load the stored keys");
    assert_problem(&whoami(&secured, &new), 503, "not-ready");
    assert_eq!(secured.get("root", "/v1/whoami").status, 200);
}

#[test]
fn a_new_key_under_the_old_id_is_fetched_for_its_first_tokens() {
    let site = Site::start("http");
    let (url, first, second) = (site.url("id"), Signer::new("1"), Signer::new("1"));
    site.publish(&url, &first.key_set());
    let secured = trusting(&[issuer(&url, "")]);
    let claims = ada(&url, &json!({}));
    let (old, new) = (first.sign(&claims), second.sign(&claims));
    assert_eq!(caller(&secured, &old)[0], "ada");

    site.publish(&url, &second.key_set());
    // `SOON` expires before the next periodic key fetch.
    wait::until("the new key is fetched", SOON, || {
        (whoami(&secured, &new).status == 200).then_some(())
    });
    assert_refused(&secured, &old, "signature is invalid");
}
