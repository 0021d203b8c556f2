//! Two tenants with the manual's role try every OpenAPI operation, through nodes that lead no shard.

mod cluster;
mod cost;
mod walk;

use harness::probes::Operation;
use serde_json::json;

use self::cluster::TenantCluster;
use self::walk::{Kind, Walk};

const MANUAL: &str = include_str!("../../../docs/security/tenants.md");

/// The role for tenants in the manual.
fn manual_role() -> String {
    let mut blocks = MANUAL.split("```toml\n");
    let block = blocks.find(|it| it.starts_with("[roles.tenant]")).unwrap();
    block.split("```").next().unwrap().to_owned()
}

#[test]
fn neither_tenant_sees_or_changes_anything_of_the_other_on_any_route() {
    let cluster = TenantCluster::start(&manual_role());
    let document = cluster.document();
    let mut operations = Operation::all(&document);
    // No sample has a unique function. `holders` tries this operation with two tenants.
    operations.retain(|it| it.id != "findHolder");
    assert!(operations.len() > 150, "{}", operations.len());
    let [acme, globex] = &cluster.tenants;
    for (walker, other) in [(acme, globex), (globex, acme)] {
        let report = Walk::run(&cluster, &operations, walker, other);
        assert!(report.findings.is_empty(), "{}:\n{report}", walker.name);
        // Rule out that the test passes because everything is refused.
        for operation in [
            "sendCommand",
            "account.Deposit",
            "sendBatch",
            "runCommandsAtomically",
            "transactions.MoveMoney",
            "readState",
            "readHistory",
            "askWhatIf",
            "listAggregates",
            "listSchedules",
            "readSchedule",
            "cancelSchedule",
            "exportEvents",
            "listRows",
            "readRow",
            "views.orders.list",
            "followEvents",
            "followRows",
            "followQueries",
            "watchState",
        ] {
            assert!(report.with_own_data.contains(operation), "{operation}");
        }
    }
}

#[test]
fn the_walk_finds_the_leaks_of_a_careless_role_and_a_route_that_it_cannot_reach() {
    let careless = r#"allow = [
        "history:order/*", "view:orders", "command:transfer/{claim:tenant}!*/StartTransfer","#;
    let cluster = TenantCluster::start(&manual_role().replacen("allow = [", careless, 1));
    let mut document = cluster.document();
    document["paths"]["/v1/later"] = json!({"get": {"operationId": "later"}});
    let mut operations = Operation::all(&document);
    let chosen = [
        "order.history",
        "views.orders.list",
        "views.orders.changes",
        "transfer.StartTransfer",
        "exportEvents",
        "later",
    ];
    operations.retain(|it| chosen.contains(&it.id));
    let [acme, globex] = &cluster.tenants;
    let report = Walk::run(&cluster, &operations, acme, globex);
    for expected in [
        (Kind::ShowsSecret, "order.history"),
        (Kind::ServesForeignPath, "order.history"),
        (Kind::ShowsExistence, "order.history"),
        (Kind::ShowsSecret, "views.orders.list"),
        (Kind::ShowsSecret, "views.orders.changes"),
        // Caused by the transfer out of the other tenant's account.
        (Kind::Changed, "exportEvents"),
        (Kind::NotReached, "later"),
    ] {
        let is_found = report.findings.contains_key(&expected);
        assert!(is_found, "{expected:?} is not among:\n{report}");
    }
}
