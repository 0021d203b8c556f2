//! API tokens: their header, their expiry, reloading the policy, and rate limits.

use std::fs;

use harness::http::Request;
use harness::sse::Stream;
use harness::{client, wait};
use jiff::{SignedDuration, Timestamp};

use super::{SOON, Secured, block, policy, token};
use crate::cases::{Fixture, assert_problem};

const WHOAMI: &str = "/v1/whoami";

#[test]
fn only_one_bearer_token_in_the_header_counts_and_none_is_logged() {
    let secured = Secured::with(|setup| {
        let setup = setup.set("HTTP__ALLOWED_ORIGINS", "https://app.example");
        setup.set(
            "LOG__LEVEL",
            "info,phalanx::http=trace,phalanx::auth=trace,hyper=trace",
        )
    });
    let good = token("root");
    let with = |value: &str| Request::get(WHOAMI).header("Authorization", value);
    assert_eq!(
        secured.node.send(&with(&format!("bEaReR  {good} "))).status,
        200
    );
    for request in [
        with("Bearer"),
        with(&good),
        with(&format!("Basic {good}")),
        with(&format!("Bearer {good}x")),
        with(&format!("Bearer {}", super::sha256(&good))),
        with(&format!("Bearer {good}")).bearer(&good),
        Request::get(&format!("{WHOAMI}?access_token={good}")),
        Request::get("/v1/nothing"),
    ] {
        let answer = secured.node.send(&request);
        assert_problem(&answer, 401, "unauthenticated");
        assert!(
            answer
                .header("WWW-Authenticate")
                .unwrap()
                .starts_with("Bearer ")
        );
        assert!(!answer.text().contains(&good));
    }
    let own_method = Request::new("PHALANX-REFUSED", "/v1/projections/accounts/pause");
    assert_eq!(secured.node.send(&own_method).status, 405);
    let preflight = Request::new("OPTIONS", "/v1/aggregates/account/a/commands/Deposit")
        .header("Origin", "https://app.example")
        .header("Access-Control-Request-Method", "POST")
        .header("Access-Control-Request-Headers", "authorization");
    let answer = secured.node.send(&preflight);
    assert_eq!(
        answer.header("Access-Control-Allow-Headers"),
        Some("authorization")
    );
    let misplaced = format!("/v1/projections/accounts/pause?access_token={good}");
    assert_eq!(
        secured
            .send("root", Request::new("POST", &misplaced))
            .status,
        400
    );
    assert!(!secured.get("root", "/v1/audit").text().contains(&good));

    let metrics = secured.metrics();
    assert!(metrics.contains("phalanx_auth_denials_total{reason=\"unauthenticated\"} 8"));
    let explained = include_str!("../../../docs/reference/metrics.md");
    for line in metrics
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE "))
    {
        let name = line.split(' ').next().unwrap();
        assert!(explained.contains(&format!("| `{name}` |")), "{name}");
    }
    let log = secured.node.log();
    assert!(log.contains("refused an unauthenticated request") && !log.contains(&good));
    assert!(
        !secured
            .node
            .send(&Request::get("/"))
            .text()
            .contains("/v1/types/account")
    );
}

#[test]
fn a_reload_revokes_tokens_and_ends_their_streams_and_a_broken_file_changes_nothing() {
    let secured = Secured::new();
    secured.open("ada", "ada");
    let open = |principal, target| Stream::open_as(secured.node.address, target, &token(principal));
    let watch = "/v1/aggregates/account/ada/watch";
    let mut revoked = open("till-1", watch);
    let mut demoted = open("audit", "/v1/events?aggregate_type=account");
    let mut kept = open("till-2", watch);
    assert_eq!(kept.told().kind, "state");

    fs::write(
        &secured.policy,
        "[roles.teller]\nallow = [\"raed:account/*\"]\n",
    )
    .unwrap();
    wait::until("the mistake is logged", SOON, || {
        secured.node.log().contains("policy.toml:2").then_some(())
    });
    assert_eq!(secured.get("till-1", WHOAMI).status, 200);
    assert!(
        secured
            .metrics()
            .contains("policy_loads_total{outcome=\"refused\"} 1")
    );

    let expires = Timestamp::now() + SignedDuration::from_secs(8);
    let changed = policy()
        .replace(&block("till-1", "teller"), "")
        .replace("\"events:account\", ", "");
    let changed = format!("{changed}{}expires = {expires}\n", block("guest", "teller"));
    // Add a BOM and CRLF, like a Windows editor.
    fs::write(
        &secured.policy,
        format!("\u{feff}{}", changed.replace('\n', "\r\n")),
    )
    .unwrap();
    revoked.drain(SOON);
    demoted.drain(SOON);
    assert_problem(&secured.get("till-1", watch), 401, "unauthenticated");
    assert_eq!(
        secured
            .get("audit", "/v1/events?aggregate_type=account")
            .status,
        403
    );

    let mut expiring = open("guest", "/v1/views/accounts/changes");
    expiring.drain(SOON);
    assert!(Timestamp::now() >= expires);
    let late = secured.get("guest", WHOAMI);
    assert_problem(&late, 401, "unauthenticated");
    assert!(late.text().contains("expired"));

    assert_eq!(
        secured.send("till-2", client::deposit("ada", 1)).status,
        200
    );
    assert_eq!(kept.told().kind, "change");
}

#[test]
fn each_principal_has_a_rate_limit_of_its_own() {
    let secured = Secured::new();
    let limited = wait::until("the limit is reached", SOON, || {
        Some(secured.get_once("slow-1", WHOAMI)).filter(|answer| answer.status != 200)
    });
    assert_problem(&limited, 429, "rate-limited");
    assert_eq!(limited.header("Retry-After"), Some("1"));
    assert_eq!(secured.get_once("slow-2", WHOAMI).status, 200);
    // `get` retries until the rate limit has refilled.
    assert_eq!(secured.get("slow-1", WHOAMI).status, 200);
}

#[test]
fn without_a_policy_nobody_is_asked_and_nothing_is_audited() {
    let fixture = Fixture::new();
    let caller = fixture.send(&Request::get(WHOAMI).bearer("anything"));
    assert_eq!(
        caller.json(),
        serde_json::json!({"principal": null, "roles": []})
    );
    let pause = Request::new("POST", "/v1/projections/accounts/pause");
    assert_eq!(fixture.send(&pause).status, 200);
    let trail = fixture.send(&Request::get("/v1/audit")).json();
    assert_eq!(trail["entries"], serde_json::json!([]));
    let document = fixture.send(&Request::get("/openapi.json")).json();
    assert!(document["security"].is_null());
}
