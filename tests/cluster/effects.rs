//! Effects on three nodes: under kills and pauses, in parallel, and across an upgrade.

mod faults;
mod lost_shard;

use std::time::Duration;

use harness::client::{command, get};
use harness::cluster::Cluster;
use harness::http::Client;
use harness::{temp_dir, wait};
use serde_json::{Value, json};

const SETTLED_WITHIN: Duration = Duration::from_secs(120);

fn state(http: &mut Client, kind: &str, id: &str) -> Value {
    get(http, &format!("/v1/aggregates/{kind}/{id}"))["state"].take()
}

#[test]
fn a_hundred_parallel_registrations_of_one_address_give_one_customer() {
    let directory = temp_dir();
    let cluster = Cluster::started(directory.path());
    let addresses = cluster.addresses();
    let start = std::sync::Barrier::new(100);
    std::thread::scope(|scope| {
        for number in 0..100 {
            let (start, address) = (&start, addresses[number % 3]);
            scope.spawn(move || {
                let email = ["ada@example.com", "ADA@example.com"][number % 2];
                let body = json!({"name": "n", "email": email});
                let request = command("customer", &number.to_string(), "RegisterCustomer", &body);
                start.wait();
                let reply = Client::new(address).send(&request.key("k"));
                assert_eq!(reply.status, 201, "{}", reply.text());
            });
        }
    });
    let mut http = cluster.anywhere();
    let mut registered = 0;
    for number in 0..100 {
        let status = wait::until("the claim has an outcome", SETTLED_WITHIN, || {
            let status = state(&mut http, "customer", &number.to_string())["status"].take();
            Some(status).filter(|status| status != "pending")
        });
        registered += usize::from(status == "registered");
    }
    assert_eq!(registered, 1);
}
