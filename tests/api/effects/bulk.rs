//! All parked effects are retried or discarded at once.

use harness::wait;
use serde_json::json;

use super::rejected::{park_transfer, parked, shallow_bank};
use super::{SOON, balance, command, effects_cli, get, post, wait_until_nothing_is_pending};

#[test]
fn the_parked_effects_of_all_shards_are_retried() {
    let fixture = shallow_bank();
    for n in 0..12 {
        park_transfer(&fixture, &n.to_string());
    }
    parked(&fixture, 12);
    let expected = json!({"count": 12, "state": "pending"});
    assert_eq!(post(&fixture, "/v1/effects/retry"), expected);
    wait_until_nothing_is_pending(&fixture);
    assert_eq!([balance(&fixture, "a"), balance(&fixture, "b")], [40, 60]);
    assert_eq!(
        effects_cli(&fixture, &["retry", "--all"]).ok(),
        "0 parked effects are pending again\n"
    );
}

#[test]
fn discarding_all_rejects_schedules_and_spares_what_is_not_parked() {
    let mut fixture = shallow_bank();
    let schedule = |delay: &str| {
        let name = format!("Withdraw?delay={delay}");
        let request = command("account", "a", &name, &json!({"amount_cents": 5}));
        let scheduled = fixture.send(&request);
        scheduled.header("Location").unwrap().to_owned()
    };
    let [first, second, later] = ["0", "0", "30d"].map(schedule);
    for n in 0..3 {
        park_transfer(&fixture, &n.to_string());
    }
    parked(&fixture, 5);
    effects_cli(&fixture, &["skip"]).fails(2, "required");
    effects_cli(&fixture, &["skip", "x", "--all"]).fails(2, "cannot be used with");
    assert_eq!(
        effects_cli(&fixture, &["skip", "--all"]).ok(),
        "5 parked effects are skipped\n"
    );
    fixture.kill_and_restart();
    wait::until("only the timer is left", SOON, || {
        let totals = get(&fixture, "/v1/effects")["totals"].take();
        (totals == json!({"commands": 0, "timers": 1, "parked": 0, "rejected": 0})).then_some(())
    });
    let statuses = [first, second, later].map(|path| get(&fixture, &path)["status"].take());
    assert_eq!(statuses, ["rejected", "rejected", "pending"]);
    assert_eq!([balance(&fixture, "a"), balance(&fixture, "b")], [85, 0]);
}
