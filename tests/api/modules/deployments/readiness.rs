//! A deployment takes no node out of its load balancer.

use harness::http::Request;

use super::super::{Modules as _, tally, two_shards};
use crate::cases::Fixture;

#[test]
fn a_node_stays_ready_during_deployments() {
    let site = Fixture::with(two_shards);
    let mut probe = site.node.client();
    std::thread::scope(|scope| {
        let deployments = scope.spawn(|| {
            for version in 1..=5 {
                site.deploy("tally", &tally("tally", &format!("// {version}")));
            }
        });
        while !deployments.is_finished() {
            let answer = probe.send_once(&Request::get("/readyz?verbose"));
            assert_eq!(answer.status, 200, "{}", answer.text());
        }
    });
}
