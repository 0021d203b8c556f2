//! A node's log: one JSON object per line, unless stderr is a terminal.

use std::time::Duration;

use harness::http::Connection;
use harness::{build, client, wait};
use serde_json::{Value, json};

use crate::cases::Fixture;

#[test]
fn a_panic_is_a_line_like_any_other() {
    if build::lacks_failpoints("a panic") {
        return;
    }
    let panics = |setup: harness::node::NodeSetup| {
        let setup = setup.variable("RUST_BACKTRACE", "1");
        setup.variable("FAILPOINTS", "http::before_reply=1*panic(as told)->off")
    };
    let fixture = Fixture::with(panics);
    let mut connection = Connection::open(fixture.node.address).expect("the node listens");
    connection.send(&client::open("p-1")).ok();
    let line = wait::poll(Duration::from_secs(60), || {
        let log = fixture.node.log();
        // The last line may be incomplete.
        let whole = log
            .split_inclusive('\n')
            .filter(|line| line.ends_with('\n'));
        let mut lines = whole.map(|line| {
            serde_json::from_str::<Value>(line).unwrap_or_else(|_| panic!("no JSON: {line}"))
        });
        lines.find(|line| line["message"] == json!("panicked"))
    });
    let line = line.expect("the panic is logged");
    assert_eq!(line["level"], json!("ERROR"));
    assert!(
        line["reason"]
            .as_str()
            .is_some_and(|text| text.contains("as told")),
        "{line}"
    );
    assert!(
        line["place"]
            .as_str()
            .is_some_and(|text| text.contains(".rs:")),
        "{line}"
    );
    assert!(
        line["backtrace"]
            .as_str()
            .is_some_and(|text| text.contains('\n'))
    );
    // The node survives; only the connection ended.
    client::expect_success(&mut fixture.node.client(), &client::deposit("p-1", 5));
}

#[test]
fn a_directive_selects_a_layer_by_its_path_in_the_crate_phalanx() {
    let fixture = Fixture::with(|setup| setup.set("LOG__LEVEL", "off,phalanx::replication=info"));
    let log = fixture.node.log();
    assert!(
        log.contains(r#""target":"phalanx::replication::group""#),
        "{log}"
    );
    assert!(!log.contains(r#""target":"phalanx::node"#), "{log}");
}
