//! What a program that embeds nodes sees of their failures.

mod erasure;

use std::panic::{AssertUnwindSafe, catch_unwind};

use phalanx_base::settings::Settings;
use phalanx_domain::Account;

use super::*;
use crate::testkit::TestNode;

fn start() -> TestNode {
    TestNode::start(Node::builder().aggregate::<Account>())
}

fn break_a_task(node: &TestNode) -> TaskPanic {
    let (runtime, node) = node.running.as_ref().unwrap();
    runtime.block_on(async {
        node.tasks.spawn("probe", async { panic!("a bug") });
        node.panicked().await
    })
}

#[test]
fn a_panic_fails_its_own_node_and_no_other_of_the_process() {
    let (mut broken, healthy) = (start(), start());
    assert_eq!(break_a_task(&broken).task, "probe");
    for path in ["/livez", "/readyz"] {
        assert_eq!(broken.get(path).send().status, 503, "{path}");
        assert_eq!(healthy.get(path).send().status, 200, "{path}");
    }
    let (runtime, node) = broken.running.take().unwrap();
    let Err(NodeError::Panic(panic)) = runtime.block_on(node.shutdown()) else {
        panic!("the shutdown hides the panic");
    };
    assert_eq!(panic.task, "probe");
}

#[test]
fn a_panic_fails_the_test_that_owns_the_node() {
    let node = start();
    break_a_task(&node);
    assert!(catch_unwind(AssertUnwindSafe(|| drop(node))).is_err());
}

#[tokio::test]
async fn a_node_refuses_invalid_settings_from_code() {
    let directory = tempfile::tempdir().unwrap();
    let mut settings = Settings::default();
    settings.node.data_dir = directory.path().join("node");
    settings.http.listen.set_port(0);
    settings.cluster.listen.set_port(0);
    settings.modules.engines = 129;

    let builder = NodeBuilder::default().samples();
    let error = Box::pin(builder.start(settings)).await.unwrap_err();

    let expected = "`modules.engines` = 129 must be from 0 to 128";
    assert!(error.to_string().contains(expected), "{error}");
}
