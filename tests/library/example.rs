//! The project in `examples/guest-list`, compiled into this binary so that its tests run without a
//! build of their own, and the test node that they use.

use std::net::TcpStream;
use std::path::PathBuf;

use phalanx::prelude::*;

#[expect(unreachable_pub, reason = "it is the root of a library")]
#[expect(
    unexpected_cfgs,
    reason = "its feature `server` is that of the project"
)]
#[path = "../../examples/guest-list/src/lib.rs"]
mod library;

/// The project's library with its feature `server`.
mod guest_list {
    pub(super) use self::app::app;
    pub(super) use super::library::*;

    #[expect(unreachable_pub, reason = "it is part of a library")]
    mod app {
        include!("../../examples/guest-list/src/app.rs");
    }
}

#[expect(dead_code, reason = "its `main` runs a node until it is told to stop")]
mod server {
    use super::guest_list;
    include!("../../examples/guest-list/src/main.rs");
}

mod domain {
    use super::guest_list;
    include!("../../examples/guest-list/tests/domain.rs");
}

mod http {
    use super::guest_list;
    include!("../../examples/guest-list/tests/http.rs");
}

/// Repeats the example's own shape test, whose relative path does not work here.
#[test]
fn the_recorded_shapes_are_those_of_the_events() {
    let directory = harness::temp_dir();
    let file = directory.path().join("shapes.json");
    let recorded = include_str!("../../examples/guest-list/tests/shapes/guest_list.json");
    std::fs::write(&file, recorded).unwrap();
    testkit::shapes::<guest_list::GuestList>(&file);
    assert_eq!(std::fs::read_to_string(&file).unwrap(), recorded);
}

#[tokio::test]
async fn a_test_node_works_in_an_async_test_and_cleans_up() {
    let mut data_dir = PathBuf::new();
    let node = TestNode::start_with(Node::builder().samples(), |settings| {
        data_dir.clone_from(&settings.node.data_dir);
    });
    let client = TcpStream::connect(node.url().trim_start_matches("http://"));
    assert!(client.is_ok());
    drop(client);
    assert_eq!(node.get("/v1/types/account").send().status, 200);
    assert!(data_dir.is_dir());

    drop(node);

    assert!(!data_dir.exists());
}

#[test]
#[should_panic(expected = "cluster.shards")]
fn a_test_node_names_an_invalid_setting() {
    let _node = TestNode::start_with(Node::builder().samples(), |settings| {
        settings.cluster.shards = 5000;
    });
}
