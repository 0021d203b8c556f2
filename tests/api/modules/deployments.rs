//! After a deployment, states and rows match a full replay with the active code, even if no version
//! number was raised. Deployments can be rolled back.

mod events;
mod losses;
mod measurements;
mod plans;
mod protections;
mod readers;
mod readiness;
mod rollbacks;
mod several;
mod slow_code;
mod states;
mod views;

use harness::http::Request;
use serde_json::{Value, json};

use super::bills::send_all;
use super::{Modules as _, item, reasons, tally, two_shards};
use crate::cases::Fixture;

/// A stream this long uses its snapshot before the snapshot is verified.
const LONG: i64 = 2048;

/// A tally whose `evolve` calls the helper `weigh`, and whose view calls `scale`. Replacing a helper
/// changes behaviour without changing any handler's source.
fn with_helpers(name: &str, statements: &str) -> String {
    let helpers = "let weigh = it => it, scale = it => it;
        t.events.Added.evolve = (it, data) => ({total: it.total + weigh(data.amount)});
        view.on.tally.Added = (data, {id}, rows) => rows.put({id, total: (rows.get(id)?.total ?? 0) + scale(data.amount)});
        t.commands.Repeat = {
          schema: object({amount: integer, times: integer}),
          decide: (_, {amount, times}) => Array(times).fill({type: 'Added', data: {amount}}),
        };";
    tally(name, &format!("{helpers}\n{statements}"))
}

/// A node that verifies deployments only in the background, without first replaying a sample.
fn without_sample() -> Fixture {
    Fixture::with(|setup| two_shards(setup).set("MODULES__VERIFY_SAMPLE", 0))
}

/// Adds 1 to the aggregates `0000`, `0001`, ...
fn add_to_many(site: &Fixture, kind: &str, count: usize) {
    let add = |id| item(&format!("{kind}/{id:04}"), "Add", json!({"amount": 1}));
    send_all(site, &(0..count).map(add).collect::<Vec<_>>());
}

/// Stores `events` events with this amount, 64 to a command, and returns the last reply.
fn repeat(site: &Fixture, aggregate: &str, amount: i64, events: i64) -> Value {
    let mut reply = Value::Null;
    for stored in (0..events).step_by(64) {
        let body = json!({"amount": amount, "times": (events - stored).min(64)});
        reply = site.run(aggregate, "Repeat", body);
    }
    reply
}

fn check(site: &Fixture, module: &str) -> Value {
    let mut shown = site.get(&format!("/v1/modules/{module}"));
    assert!(shown["check"].is_object(), "{shown}");
    shown["check"].take()
}

/// Waits for the end of a module's background check.
#[track_caller]
pub(super) fn finished_check(site: &Fixture, module: &str) -> Value {
    let mut last = Value::Null;
    let done = harness::wait::poll(super::SOON, || {
        last = check(site, module);
        (last["state"] == "done").then_some(())
    });
    assert!(done.is_some(), "{last}\n{}", site.node.log());
    last
}

/// `row` is `view/key`.
#[track_caller]
fn wait_for_total(site: &Fixture, row: &str, total: i64) {
    site.wait_for(&format!("/v1/views/{row}"), "/total", json!(total));
}

#[track_caller]
fn assert_refused(site: &Fixture, request: &Request, reason: &str, words: &str) {
    let answer = site.answer(request);
    let has_reason = reasons(&answer).iter().all(|it| it == reason);
    assert!(
        has_reason && answer.text().contains(words),
        "{}",
        answer.text()
    );
}

/// Repeats `scenario` with new module names until it returns true, meaning that it overlapped with
/// the background work. A stalled client can miss that window.
#[track_caller]
fn until_overlapping(mut scenario: impl FnMut(&str) -> bool) {
    let has_overlapped = (0..10).any(|round| scenario(&format!("round{round}")));
    assert!(
        has_overlapped,
        "the background work was never seen under way"
    );
}
