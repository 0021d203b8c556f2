//! Key sets as RFC 7517 describes them, and as providers write them.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE, URL_SAFE_NO_PAD};
use harness::wait;
use serde_json::{Value, json};

use super::signer::Signer;
use super::site::Site;
use super::{SOON, ada, assert_refused, caller, issuer, trusting, wait_for_log, whoami};

/// One invalid entry, then the signer's key once per variant (a `kid` and field overrides).
fn key_set<'a>(signer: &Signer, variants: impl Iterator<Item = (&'a str, &'a Value)>) -> Value {
    let mut keys = vec![json!("no key")];
    for (id, members) in variants {
        let mut jwk = signer.jwk();
        jwk["kid"] = json!(id);
        for (name, value) in members.as_object().unwrap() {
            jwk[name.as_str()] = value.clone();
        }
        keys.push(jwk);
    }
    json!({"keys": keys})
}

#[test]
fn a_key_works_however_it_is_written_or_is_skipped_with_a_reason() {
    let Some(mut signer) = Signer::rsa("the spellings of a key", "k") else {
        return;
    };
    let n = signer.jwk()["n"].as_str().unwrap().to_owned();
    let n = URL_SAFE_NO_PAD.decode(n).unwrap();
    let (standard, signed) = (STANDARD.encode(&n), [&[0][..], &n[..]].concat());
    let broken = format!("{}\r\n{}\n", &standard[..76], &standard[76..]);
    let nulls = json!({"use": null, "alg": "", "crv": null, "x": null, "key_ops": []});
    let usable = [
        ("padded", json!({"n": URL_SAFE.encode(&n)})),
        ("standard", json!({"n": standard})),
        ("lines", json!({"n": broken})),
        (
            "sign byte",
            json!({"n": URL_SAFE.encode(signed), "e": "AAEAAQ=="}),
        ),
        ("nulls", nulls),
        ("verify", json!({"use": null, "key_ops": ["verify"]})),
        ("more", json!({"x5c": ["MIIB"], "issuer": {"a": 1}})),
        ("twice", json!({})),
    ];
    let skipped = [
        ("enc", json!({"use": "enc"}), "not for signatures"),
        (
            "wrap",
            json!({"key_ops": ["wrapKey"]}),
            "not for signatures",
        ),
        (
            "small",
            json!({"n": URL_SAFE.encode(&n[..128])}),
            "2048 to 8192 bits",
        ),
        ("oaep", json!({"alg": "RSA-OAEP"}), "its `alg` is not"),
        ("k1", json!({"kty": "EC", "crv": "secp256k1"}), "not an RSA"),
        ("bare", json!({"n": null}), "its `n` is missing"),
        (
            "garbled",
            json!({"e": "?"}),
            "its `e` is missing or malformed",
        ),
    ];
    let variants = usable.iter().map(|it| (it.0, &it.1));
    let mut set = key_set(
        &signer,
        variants.chain(skipped.iter().map(|it| (it.0, &it.1))),
    );
    // Keys of different types may share an id.
    let twin = Signer::new("twice");
    set["keys"].as_array_mut().unwrap().push(twin.jwk());
    let site = Site::start("http");
    let url = site.url("id");
    site.publish(&url, &set);
    let secured = trusting(&[issuer(&url, "")]);

    let claims = ada(&url, &json!({}));
    assert_eq!(caller(&secured, &twin.sign(&claims))[0], "ada");
    for (id, _) in usable {
        signer.id = Some(id.to_owned());
        assert_eq!(whoami(&secured, &signer.sign(&claims)).status, 200, "{id}");
    }
    for (id, _, reason) in skipped {
        signer.id = Some(id.to_owned());
        assert_refused(&secured, &signer.sign(&claims), reason);
        let log = secured.node.log();
        let mut lines = log.lines().filter(|line| line.contains("is skipped"));
        assert!(
            lines.any(|line| line.contains(id) && line.contains(reason)),
            "{id}: {log}"
        );
    }
    wait_for_log(&secured, "key number 1 is skipped");
}

#[test]
fn a_new_key_without_an_id_is_fetched_for_its_first_token() {
    let [first, second] = [(); 2].map(|()| {
        let mut signer = Signer::new("");
        signer.id = None;
        signer
    });
    let site = Site::start("http");
    let url = site.url("id");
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
