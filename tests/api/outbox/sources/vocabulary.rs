//! An operator clears a parked effect, event and two kinds of message with the commands that the doctor prints.

use harness::http::Request;
use harness::standby::Site;
use harness::{client, wait};
use serde_json::{Value, json};

use super::bus::Bus;
use super::{SOON, configured, message, prepared};

const CODES: [&str; 4] = [
    "effects-parked",
    "source-parked",
    "subscription-dead-letters",
    "view-dead-letters",
];
/// The view and the publication fail on each `Jammed`. `Looped` sends a command that exceeds the depth limit.
const MODULE: &str = r#"
const schema = { type: "object" };
const unchanged = { schema, evolve: (state) => state };
const jam = () => { throw new Error("jammed"); };
export default {
  api: 3,
  aggregates: { gear: {
    initial: {},
    commands: {
      Jam: { schema, decide: () => [{ type: "Jammed", data: {} }] },
      Loop: { schema, decide: () => [{ type: "Looped", data: {} }] },
    },
    events: {
      Jammed: unchanged,
      Looped: { ...unchanged, effects: () => [{ send: "gear", id: "next", command: "Loop", body: {} }] },
    },
  } },
  views: { gears: { key: "id", columns: { id: "text" }, on: { gear: { Jammed: jam } } } },
  publications: { jams: { events: { "gear.jammed": schema }, on: { gear: { Jammed: jam } } } },
};
"#;

fn doctor(site: &Site) -> harness::backup::Ran {
    site.cli(&["doctor", "--ignore=no-auth,no-backup"])
}

/// A consumer's poll, without which a pull subscription attempts nothing.
fn pull(site: &Site) {
    site.ok(&Request::post("/v1/subscriptions/mail/pull", "{}"));
}

fn park_one_of_each(site: &Site, bus: &mut Bus) {
    let put = |target: &str, media_type: &str, body: &str| {
        site.ok(&Request::new("PUT", target)
            .header("Content-Type", media_type)
            .body(body));
    };
    put("/v1/modules/gears", "text/javascript", MODULE);
    let subscription = json!({"publication": "jams", "start": "start"});
    put(
        "/v1/subscriptions/mail",
        "application/json",
        &subscription.to_string(),
    );
    site.ok(&client::command("gear", "g", "Jam", &json!({})));
    site.ok(&client::command("gear", "first", "Loop", &json!({})));
    bus.send([message("a", "not JSON")]);
}

/// The arguments of the command with this verb, in the remedy of the finding with this code.
fn advised<'a>(printed: &'a str, code: &str, verb: &str) -> Vec<&'a str> {
    let mut lines = printed.lines().skip_while(|line| !line.starts_with(code));
    let quoted = lines.nth(1).expect("a remedy").split('`');
    let commands = quoted.filter_map(|it| it.strip_prefix("phalanx "));
    let mut commands = commands.map(|it| Vec::from_iter(it.split(' ')));
    commands.find(|it| it[1] == verb).expect("a command")
}

#[test]
fn the_doctor_leads_to_the_same_three_commands_for_all_that_is_parked() {
    let Some(mut bus) = Bus::nats("one parked item of each kind") else {
        return;
    };
    let site = configured(1, 2, &bus.source("plain"));
    let site = prepared(site.with(|setup| setup.set("EFFECTS__MAX_DEPTH", 1)));
    park_one_of_each(&site, &mut bus);
    let found = wait::until("the doctor finds all four", SOON, || {
        pull(&site);
        let ran = doctor(&site);
        let has = |code: &&str| ran.out.lines().any(|line| line.starts_with(code));
        CODES.iter().all(has).then_some(ran)
    });
    assert_eq!(found.code, Some(3));
    assert!(found.out.starts_with("verdict: degraded\n"), "{found:?}");
    let quick = site.get("/v1/doctor?health_only=true");
    assert_eq!(
        (&quick["verdict"], &quick["findings"]),
        (&json!("degraded"), &json!([]))
    );

    let subjects = [
        "Loop to gear/next",
        "malformed-body",
        "event 1 of gear/g",
        "Jammed 1 of gear/g",
    ];
    for (code, subject) in CODES.into_iter().zip(subjects) {
        let mut reasons = quick["reasons"].as_array().unwrap().iter();
        assert!(reasons.any(|it| it["code"] == code), "{quick}");
        let [parked, retry, skip] =
            ["parked", "retry", "skip"].map(|verb| advised(&found.out, code, verb));
        let table = site.cli(&parked).ok();
        let [header, row] = Vec::from_iter(table.lines())[..] else {
            panic!("not one item: {table}");
        };
        assert!(
            header
                .split_whitespace()
                .eq(["ID", "PARKED", "AT", "REASON"]),
            "{table}"
        );
        assert!(row.contains(subject), "{table}");

        // The cause is still there, so the item is parked again. An effect's retry may park its successor instead.
        let retried = site.cli(&retry);
        assert!(matches!(retried.code, Some(0 | 1)), "{retried:?}");
        let as_json = [&parked[..], &["--json"]].concat();
        let id = wait::until("it is parked again", SOON, || {
            pull(&site);
            let list: Value = serde_json::from_str(&site.cli(&as_json).ok()).unwrap();
            let item = list["parked"]
                .get(0)
                .filter(|it| it["state"] != "retrying")?;
            Some(
                item["id"]
                    .as_str()
                    .map_or_else(|| item["id"].to_string(), str::to_owned),
            )
        });
        let by_id = skip
            .iter()
            .map(|it| if *it == "--all" { id.as_str() } else { it });
        site.cli(&Vec::from_iter(by_id)).ok();
        wait::until("nothing is parked", SOON, || {
            pull(&site);
            site.cli(&parked)
                .ok()
                .starts_with("no parked ")
                .then_some(())
        });
        site.cli(&skip).ok();
    }
    wait::until("the doctor is content", SOON, || {
        let ran = doctor(&site);
        (ran.code == Some(0) && ran.out.starts_with("verdict: healthy\n")).then_some(())
    });
}
