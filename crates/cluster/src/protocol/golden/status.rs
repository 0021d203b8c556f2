//! Golden tests for the node status messages.

use phalanx_net::status::{FollowerView, NodeView, ShardView};

use super::Golden;
use crate::protocol::*;

fn sample() -> NodeView {
    let led = ShardView {
        shard: 0,
        voters: vec![1, 2, 3, 4],
        learners: vec![5],
        becoming: vec![2, 3, 4],
        changing: true,
        leader: Some(2),
        term: 300,
        last_log_index: Some(70_000),
        applied_index: Some(69_999),
        followers: vec![
            FollowerView {
                node: 3,
                matched_index: Some(69_000),
                lag: 1_000,
            },
            FollowerView {
                node: 5,
                matched_index: None,
                lag: 70_001,
            },
        ],
        serving: true,
        refusal: None,
    };
    let elsewhere = ShardView {
        shard: 1,
        voters: vec![1, 3],
        learners: Vec::new(),
        becoming: Vec::new(),
        changing: false,
        leader: None,
        term: 0,
        last_log_index: None,
        applied_index: None,
        followers: Vec::new(),
        serving: false,
        refusal: Some("damaged".to_owned()),
    };
    NodeView {
        node: 2,
        incarnation: "0198c0de".to_owned(),
        draining: true,
        shards: vec![led, elsewhere],
        full: false,
        reached: None,
    }
}

#[test]
fn a_nodes_status_keeps_its_bytes() {
    let mut golden = Golden::version(11);
    for (draining, full) in [(true, false), (false, false), (false, true)] {
        let view = NodeView {
            draining,
            full,
            reached: Some(vec![2, 4]),
            ..sample()
        };
        let name = match (draining, full) {
            (false, false) => "status.answer.takes_shards",
            (_, true) => "status.answer.full",
            _ => "status.answer",
        };
        let stored = golden.check(name, &node_view(&view).unwrap());
        assert_eq!(read_node_view(&stored).unwrap(), view);
    }
    golden.check("status.ask", &WITH_DAMAGE);
    golden.check("status.ask.brief", &WITHOUT_SHARDS);
    golden.end();
}
