//! Only an up-to-date node refuses an unknown name for good. A node that may lack a module gives a
//! retryable error.

use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::{temp_dir, wait};
use serde_json::json;

use super::{deploy, member, tally, three};

const MORE: &str = "const t = m.aggregates.tally;
    t.commands.Touch = {decide: () => []};
    t.commands.Remind.schema = object({text: {type: 'string'}});
    t.justifications.audit = 1000;
    t.events.Touched = {evolve: state => state};
    view.columns.extra = {type: 'text', nullable: true};
    view.indexes = [['extra']];
    const ring = () => [{send: 'tally', id: 'a', command: 'Ring', body: {times: 1}}];
    m.inboxes = {old: {id: () => 1, map: ring}, added: {id: () => 1, map: ring}};
    const Added = {participants: () => [{type: 'tally', id: 'a'}], decide: ring};
    m.transactions = {Old: Added, Added};";

/// Old versions of the inbox and transaction in [`MORE`], which ignore or refuse the same requests.
const OUTDATED: &str = "m.inboxes = {old: {id: () => 1, map: () => []}};
    m.transactions = {Old: {participants: () => [], decide: () => []}};";

fn add(kind: &str) -> Request {
    Request::command(kind, "a", "Add", r#"{"amount": 0}"#).key("first")
}

/// Requests that need the module `late`, or [`MORE`] in `tally`.
fn requests() -> Vec<Request> {
    let items = json!({"commands": [{"aggregate_type": "late", "aggregate_id": "a", "command": "Add", "body": {"amount": 0}}]});
    let mut all = vec![
        add("late"),
        Request::command("tally", "a", "Touch", "{}"),
        Request::command("late", "a", "Remind?delay=1h", "{}"),
        Request::command("tally", "a", "Remind?delay=1h", r#"{"text": "t"}"#),
        Request::get("/v1/aggregates/tally/a").header("Phalanx-Justification", "audit"),
        Request::post("/v1/transactions", items.to_string()),
        Request::post("/v1/commands", items.to_string()),
        Request::new("PUT", "/v1/subscriptions/late")
            .header("Content-Type", "application/json")
            .body(r#"{"publication": "late_feed", "start": "start"}"#),
        Request::new("HEAD", "/v1/events?aggregate_type=late"),
        Request::new("HEAD", "/v1/events?event_type=Touched"),
        Request::new("HEAD", "/v1/aggregates/late/a/watch"),
        Request::new("HEAD", "/v1/views/late_totals/changes"),
    ];
    let reads = [
        "/v1/aggregates/late/a/events",
        "/v1/types/late",
        "/v1/types/tally/events/Touched/1",
        "/v1/views/late_totals",
        "/v1/views/tally_totals?extra=x",
        "/v1/publications/late_feed/events/added/1",
        "/v1/scheduled?aggregate_type=late",
        "/v1/export?aggregate_type=late",
        "/v1/modules/late",
    ];
    all.extend(reads.map(Request::get));
    let writes = [
        "inbox/old",
        "inbox/added",
        "transactions/Old",
        "transactions/Added",
    ];
    all.extend(writes.map(|it| Request::post(&format!("/v1/{it}"), "{}")));
    all
}

/// Sends all `requests()` concurrently, and returns how many succeeded. The others must be
/// retryable.
fn served(cluster: &Cluster, node: u64) -> usize {
    let is_served = |request: Request| {
        let response = cluster.send_once(node, &request);
        let status = match response.text().starts_with(r#"{"results""#) {
            true => response.json()["results"][0]["status"].as_u64(),
            false => None,
        };
        let status = status.unwrap_or(response.status.into());
        assert!(
            matches!(status, 200..300 | 503 | 504),
            "{status} for {request:?}: {}",
            response.text()
        );
        usize::from(status < 300)
    };
    std::thread::scope(|scope| {
        let asked = requests()
            .into_iter()
            .map(|it| scope.spawn(move || is_served(it)));
        Vec::from_iter(asked)
            .into_iter()
            .map(|it| it.join().expect("the client ends"))
            .sum()
    })
}

fn wait_for_final_refusal(cluster: &Cluster, node: u64) {
    let refused = cluster.send(node, &add("nothing"));
    assert_eq!(refused.code(), "unknown-aggregate-type");
}

fn wait_served(cluster: &Cluster, node: u64) {
    wait::until("all is served", SOON, || {
        (served(cluster, node) == requests().len()).then_some(())
    });
    wait_for_final_refusal(cluster, node);
}

fn deploy_more(cluster: &Cluster) {
    for (name, statements) in [("tally", MORE), ("late", "")] {
        // The inbox of `OUTDATED` gains a target.
        let target = format!("{name}?accept_loss=true");
        deploy(cluster, 1, &target, &tally(name, 1, statements));
        cluster.store_at(1, &add(name));
    }
}

#[test]
fn a_returning_node_is_not_ready_for_what_it_has_missed() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    cluster.start_all();
    deploy(&cluster, 3, "tally", &tally("tally", 1, OUTDATED));
    cluster.kill(3);
    deploy_more(&cluster);
    cluster.kill(1);
    cluster.kill(2);
    cluster.start(3);
    assert_eq!(served(&cluster, 3), 0);
    assert_eq!(cluster.send_once(3, &add("late")).code(), "not-ready");
    cluster.start(1);
    cluster.start(2);
    wait_served(&cluster, 3);
}

#[test]
fn a_joining_node_is_not_ready_until_it_has_the_modules() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    cluster.start_all();
    deploy_more(&cluster);
    cluster.start_newcomer(directory.path(), member);
    assert_eq!(served(&cluster, 4), 0);
    std::thread::scope(|scope| {
        scope.spawn(|| wait_served(&cluster, 4));
        cluster.admit(4);
    });
}
