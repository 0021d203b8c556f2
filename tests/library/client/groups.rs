//! Groupings through the typed client.

use phalanx::client::{Bucket, Grouping};
use phalanx::domain::WorkshopDay;
use phalanx::domain::views::MaintenanceJobs;
use phalanx::prelude::*;
use serde_json::{Value, json};

#[tokio::test]
async fn distinct_values_are_counted_by_quarter() {
    let builder = Node::builder().aggregate::<WorkshopDay>();
    let node = TestNode::start(builder.projection::<MaintenanceJobs>());
    for (day, vehicle) in [
        ("2030-01-07", "van"),
        ("2030-02-04", "bus"),
        ("2030-03-31", "van"),
        ("2030-04-01", "van"),
    ] {
        let job = json!({
            "job_id": "j",
            "vehicle": vehicle,
            "start": format!("{day}T09:00:00Z"),
            "end": format!("{day}T10:00:00Z"),
            "description": "Change the oil.",
        });
        let reply = node
            .command("workshop_day", day, "PlanMaintenanceJob", job)
            .send();
        assert_eq!(reply.status, 201, "{}", reply.body);
    }
    let client = node.client();
    let jobs = client
        .view::<MaintenanceJobs>()
        .after(client.committed().await.unwrap());
    let grouping = Grouping::default()
        .by_time("start", Bucket::Quarter)
        .distinct("vehicle")
        .distinct("notes");
    let groups = jobs.groups::<Value>(grouping).await.unwrap().groups;
    let found: Value = groups
        .iter()
        .map(|it| json!([it.by["start"], it.count, it.distinct]))
        .collect();
    assert_eq!(
        found,
        json!([
            ["2030-01-01T00:00:00+00:00", 3, {"vehicle": 2, "notes": 0}],
            ["2030-04-01T00:00:00+00:00", 1, {"vehicle": 1, "notes": 0}],
        ])
    );
}
