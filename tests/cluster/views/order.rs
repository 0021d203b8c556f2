//! Every node's view gets acknowledged events in their order, although its replicas lag by different moments.

use harness::cluster::Cluster;
use harness::http::Request;
use harness::{contracts, load, temp_dir};
use serde_json::json;

use super::bills::{charge, deploy, rows};

/// Counts the charges that directly follow their predecessor.
const IN_TURN: &str = "Charged: ({amount}, _, rows) => {
    const {last, count} = rows.get('all') ?? {last: 99, count: 0};
    rows.put({id: 'all', last: amount, count: count + (amount === last + 1)});
}";

#[test]
fn a_view_that_is_being_read_gets_consecutive_commands_in_their_order() {
    let directory = temp_dir();
    let cluster = Cluster::started_with(directory.path(), load::patient);
    deploy(&cluster, "bills", "");
    let columns = "{id: 'text', last: 'integer', count: 'integer'}";
    let view = format!(
        "{{key: 'id', keepsErased: true, columns: {columns}, on: {{bill: {{{IN_TURN}}}}}}}"
    );
    let put = Request::new("PUT", "/v1/modules/turns").header("Content-Type", "text/javascript");
    let source = format!("export default {{api: 3, views: {{turns: {view}}}}};");
    cluster.store_at(1, &put.body(contracts::reading(&source, "bills")));

    for amount in 100..400_u32 {
        let node = amount % 3 + 1;
        cluster.store_at(1, &charge(&format!("b{amount}"), "ada", amount.into()));
        // Keep reading, because an unread view is updated less often.
        cluster.send(u64::from(node), &Request::get("/v1/views/turns"));
    }
    for node in 1..=3 {
        let wanted = json!({"id": "all", "last": 399, "count": 300});
        assert_eq!(rows(&cluster, node, "turns"), [wanted], "node {node}");
    }
}
