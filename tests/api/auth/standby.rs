//! A switch between clusters that need tokens.

use std::fs;

use harness::http::Request;
use harness::node::NodeSetup;
use harness::standby::{
    Site, is_ready, promote_request, seal_request, unseal_request, was_blocked,
};
use harness::{client, temp_dir, wait};

use super::{SOON, by, open_account, token, write_policy};

#[test]
fn only_an_operator_switches_and_the_audit_trail_goes_on() {
    let home = temp_dir();
    let policy = write_policy(home.path());
    let secure = |setup: NodeSetup| setup.set("AUTH__POLICY_FILE", policy.display());
    let wait_audited = |site: &Site, path: &str| {
        wait::until(path, SOON, || {
            let trail = site.ok(&by("ops", Request::get("/v1/audit?limit=1000")));
            trail.text().contains(path).then_some(())
        });
    };
    let source = Site::new(1, 1).with(secure).serving();
    source.ok(&open_account("ada", "ada"));
    source.ok(&by("ops", Request::new("POST", "/v1/effects/pause")));
    wait_audited(&source, "/v1/effects/pause");
    let mut standby = Site::new(1, 2).with(secure).standby_of(&source);
    standby.restart();
    let timeline = wait::until("the standby follows", SOON, || {
        let status = standby.ok(&by("ops", Request::get("/v1/standby"))).json();
        status["timeline"].as_u64().filter(|_| is_ready(&status))
    });
    for (site, request) in [
        (&source, seal_request(timeline)),
        (&source, unseal_request()),
        (
            &source,
            Request::new("DELETE", "/v1/backup/standbys/standby"),
        ),
        (&standby, promote_request(1)),
        (&standby, Request::get("/v1/standby")),
    ] {
        assert_eq!(site.send(&request).status, 401);
        assert_eq!(site.send(&by("till-1", request)).status, 403);
    }
    assert_eq!(standby.send(&client::deposit("ada", 1)).status, 401);

    let [own, other, weak] = ["ops", "root", "till-1"].map(|principal| {
        let file = home.path().join(principal);
        fs::write(&file, token(principal)).unwrap();
        file.display().to_string()
    });
    let url = format!("http://{}", source.address());
    let arguments = [
        "standby",
        "promote",
        "--json",
        "--timeout",
        "60s",
        "--token-file",
        &own,
        "--source",
        &url,
        "--source-token-file",
        &other,
    ];
    for (file, words) in [(&own, "the standby at"), (&other, "the source at")] {
        let denied = arguments.map(|it| {
            if it == file.as_str() {
                weak.as_str()
            } else {
                it
            }
        });
        standby.cli(&denied).fails(1, words);
    }
    let ran = wait::until("the standby has no blocker", SOON, || {
        let ran = standby.cli(&arguments);
        (!was_blocked(&ran)).then_some(ran)
    });
    ran.ok();
    let again = standby.ok(&open_account("ada", "ada"));
    assert_eq!(again.header("Idempotent-Replay"), Some("true"));
    standby.ok(&by("ops", Request::new("POST", "/v1/effects/resume")));
    for path in ["/v1/effects/pause", "/v1/effects/resume"] {
        wait_audited(&standby, path);
    }
}

#[test]
fn a_token_that_is_revoked_only_at_the_source_is_a_difference() {
    let homes = [temp_dir(), temp_dir()];
    let [policy, copy] = homes.each_ref().map(|home| write_policy(home.path()));
    let source = Site::new(1, 1)
        .with(|setup| setup.set("AUTH__POLICY_FILE", policy.display()))
        .serving();
    let standby = Site::new(1, 1).standby_of(&source);
    let mut standby = standby.with(|setup| setup.set("AUTH__POLICY_FILE", copy.display()));
    standby.restart();
    let status = |site: &Site| site.ok(&by("ops", Request::get("/v1/standby"))).json();
    let facts = source.store().join("timeline-0/shipped/facts");
    let published = wait::until("the source publishes its facts", SOON, || {
        fs::read_to_string(&facts).ok()
    });
    let text = fs::read_to_string(&policy).unwrap();
    let mut hashes = text
        .split(['"', '\''])
        .filter(|it| it.len() == 64)
        .peekable();
    assert!(hashes.peek().is_some() && hashes.all(|it| !published.contains(it)));

    fs::write(&policy, text.replace("till-1", "till-9")).unwrap();
    let revoked = "only the standby's policy has the token `till-1`";
    for site in [&standby, &source] {
        let found = wait::until(revoked, SOON, || {
            Some(status(site).to_string()).filter(|it| it.contains(revoked))
        });
        assert!(!found.contains("`ops`"), "{found}");
    }
}
