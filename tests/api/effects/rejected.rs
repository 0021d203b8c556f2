//! Parked effects that an operator rejects or discards. With `effects.max_depth = 1`, the deposit of a transfer
//! is parked, and so is the command of a schedule.

use harness::http::Request;
use harness::wait;
use serde_json::{Value, json};

use super::{SOON, balance, bank_with, command, effects_cli, get, in_parallel, post, state};
use crate::cases::{Fixture, assert_problem};

pub(super) fn shallow_bank() -> Fixture {
    bank_with(|setup| setup.set("EFFECTS__MAX_DEPTH", 1))
}

fn transfer(id: &str) -> Request {
    let body = json!({"from": "a", "to": "b", "amount_cents": 5});
    command("transfer", id, "StartTransfer?wait=9s", &body).key("k")
}

/// Returns the id of the parked deposit.
pub(super) fn park_transfer(fixture: &Fixture, id: &str) -> String {
    assert_eq!(fixture.send(&transfer(id)).json()["settled"], false);
    format!("transfer:{id}:2:0")
}

pub(super) fn parked(fixture: &Fixture, count: usize) -> Vec<Value> {
    wait::until("effects are parked", SOON, || {
        let page = get(fixture, "/v1/effects?state=parked");
        let all = page["effects"].as_array();
        all.filter(|all| all.len() == count).cloned()
    })
}

#[test]
fn a_rejected_deposit_is_refunded() {
    let mut fixture = shallow_bank();
    let id = park_transfer(&fixture, "t");
    assert_eq!(balance(&fixture, "a"), 95);
    let path = format!("/v1/effects/{id}/reject");
    let expected = json!({"id": id, "state": "rejected", "rejection": "given-up"});
    assert_eq!(post(&fixture, &path), expected);
    fixture.kill_and_restart();
    let outcome = fixture.send(&transfer("t")).json()["outcome"].take();
    assert_eq!(outcome["rejections"], json!(["given-up"]));
    let transfer = state(&fixture, "transfer", "t");
    assert_eq!(
        [&transfer["status"], &transfer["reason"]],
        ["refunded", "given-up"]
    );
    assert_eq!([balance(&fixture, "a"), balance(&fixture, "b")], [100, 0]);
    assert_problem(
        &fixture.send(&Request::post(&path, "")),
        404,
        "effect-not-found",
    );

    let id = park_transfer(&fixture, "u");
    assert_eq!(
        effects_cli(&fixture, &["reject", &id]).ok(),
        "the effect was rejected as given-up\n"
    );
    effects_cli(&fixture, &["reject", "nonsense"]).fails(1, "type:id:sequence:number");
}

#[test]
fn only_a_parked_effect_is_rejected() {
    let fixture = shallow_bank();
    post(&fixture, "/v1/effects/pause");
    let body = json!({"from": "a", "to": "b", "amount_cents": 5});
    assert_eq!(
        fixture
            .send(&command("transfer", "t", "StartTransfer", &body))
            .status,
        201
    );
    let refused = fixture.send(&Request::post("/v1/effects/transfer:t:1:0/reject", ""));
    assert_problem(&refused, 409, "effect-not-parked");
}

#[test]
fn a_rejection_that_races_a_retry_leaves_one_outcome() {
    let fixture = shallow_bank();
    let mut paid = 0;
    for n in 0..20 {
        let id = park_transfer(&fixture, &n.to_string());
        let mut actions = ["reject", "retry", "reject"];
        actions.rotate_left(n % 3);
        let requests =
            actions.map(|action| Request::post(&format!("/v1/effects/{id}/{action}"), ""));
        let answers = in_parallel(&fixture, requests);
        // If the retry delivered the rejection, the refund exceeds `max_depth` and is parked too.
        let refund = Request::post(&format!("/v1/effects/transfer:{n}:3:0/retry"), "");
        while fixture.send(&transfer(&n.to_string())).json()["settled"] != true {
            assert_eq!(fixture.send(&refund).status, 200);
        }
        let status = state(&fixture, "transfer", &n.to_string())["status"].take();
        assert!(status == "completed" || status == "refunded", "{status}");
        paid += 5 * i64::from(status == "completed");
        let untrue = if status == "completed" {
            "rejected"
        } else {
            "done"
        };
        for answer in answers {
            let is_late = || ["effect-not-found", "effect-not-parked"].contains(&&*answer.code());
            assert!(answer.status == 200 || is_late(), "{}", answer.text());
            assert_ne!(answer.json()["state"], untrue);
        }
    }
    assert_eq!(
        [balance(&fixture, "a"), balance(&fixture, "b")],
        [100 - paid, paid]
    );
}

#[test]
fn the_outcome_of_a_saga_names_a_discarded_step() {
    let fixture = shallow_bank();
    let id = park_transfer(&fixture, "t");
    post(&fixture, &format!("/v1/effects/{id}/discard"));
    let outcome = fixture.send(&transfer("t")).json()["outcome"].take();
    assert_eq!(outcome["rejections"], json!(["discarded"]));
}

#[test]
fn a_schedule_ends_when_its_command_is_rejected_or_discarded() {
    let fixture = shallow_bank();
    for action in ["reject", "discard"] {
        let later = command(
            "account",
            "a",
            "Withdraw?delay=0",
            &json!({"amount_cents": 5}),
        );
        let path = fixture.send(&later).header("Location").unwrap().to_owned();
        let id = parked(&fixture, 1)[0]["id"].take();
        assert_eq!(get(&fixture, &path)["status"], "pending");
        post(
            &fixture,
            &format!("/v1/effects/{}/{action}", id.as_str().unwrap()),
        );
        let ended = get(&fixture, &path);
        assert_eq!(
            [&ended["status"], &ended["reply"]["rejection"]],
            ["rejected", "given-up"]
        );
        assert_eq!(get(&fixture, "/v1/scheduled")["schedules"], json!([]));
    }
    assert_eq!(balance(&fixture, "a"), 100);
}

#[test]
fn later_schedules_of_a_target_wait_behind_a_parked_one() {
    let mut fixture = shallow_bank();
    let schedule = |fixture: &Fixture, name: &str| {
        let later = command(
            "account",
            "b",
            &format!("{name}?delay=0"),
            &json!({"amount_cents": 5}),
        );
        fixture.send(&later).header("Location").unwrap().to_owned()
    };
    schedule(&fixture, "Deposit");
    let first = parked(&fixture, 1)[0]["id"].take();
    fixture.setup = fixture.setup.clone().set("EFFECTS__MAX_DEPTH", 100);
    fixture.stop_and_restart();
    let withdrawal = schedule(&fixture, "Withdraw");
    parked(&fixture, 2);
    assert_eq!(
        get(&fixture, "/v1/scheduled")["schedules"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
    post(
        &fixture,
        &format!("/v1/effects/{}/retry", first.as_str().unwrap()),
    );
    let status = wait::until("the withdrawal ends", SOON, || {
        Some(get(&fixture, &withdrawal)["status"].take()).filter(|status| status != "pending")
    });
    assert_eq!(status, "done");
}

#[test]
fn a_retry_fails_if_an_effect_is_parked_again() {
    let fixture = shallow_bank();
    let broken = include_str!("../modules/js/script.js").replace(
        "decide: () => []",
        "decide: () => { throw new Error('out of ink'); }",
    );
    let deploy =
        Request::new("PUT", "/v1/modules/script").header("Content-Type", "text/javascript");
    let effects =
        json!({"effects": [{"send": "script", "id": "b", "command": "Ignore", "body": {}}]});
    for request in [deploy.body(broken), command("script", "a", "Run", &effects)] {
        harness::client::expect_success(&mut fixture.node.client(), &request);
    }
    for which in ["script:a:1:0", "--all"] {
        // A retry waits only two seconds for its outcome.
        let ran = wait::until("a retry sees its failure", SOON, || {
            parked(&fixture, 1);
            Some(effects_cli(&fixture, &["retry", which])).filter(|it| it.code != Some(0))
        });
        ran.fails(1, "out of ink");
    }
}
