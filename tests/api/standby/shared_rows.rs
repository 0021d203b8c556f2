//! A view that depends on the order between aggregates has the same rows after a switch.

use std::ops::Range;

use harness::cluster::SOON;
use harness::http::Request;
use harness::standby::Site;
use harness::{build, client, wait};
use serde_json::json;

/// A module whose view counts all steps, and those that arrived in order.
const STEPS: &str = r#"
const schema = { type: "object", properties: { number: { type: "integer" } }, required: ["number"], additionalProperties: false };
export default {
  api: 3,
  aggregates: {
    step: {
      initial: { number: 0 },
      commands: { Take: { schema, decide: (_state, data) => [{ type: "Taken", data }] } },
      events: { Taken: { schema, evolve: (_state, data) => data } },
    },
  },
  views: {
    steps: {
      key: "id",
      columns: { id: "text", seen: "integer", in_turn: "integer" },
      on: {
        step: {
          Taken: ({ number }, _meta, rows) => {
            const { seen, in_turn } = rows.get("all") ?? { seen: 0, in_turn: 0 };
            rows.put({ id: "all", seen: seen + 1, in_turn: in_turn + (number === seen ? 1 : 0) });
          },
        },
      },
    },
  },
};
"#;

fn source_with_steps(shards: u64) -> Site {
    let source = Site::source(shards);
    let deploy = Request::new("PUT", "/v1/modules/steps");
    source.ok(&deploy.header("Content-Type", "text/javascript").body(STEPS));
    source
}

fn take_steps(site: &Site, numbers: Range<u64>) {
    let mut http = site.http();
    for number in numbers {
        let (id, body) = (format!("s-{number}"), json!({"number": number}));
        client::expect_success(&mut http, &client::command("step", &id, "Take", &body));
    }
}

#[track_caller]
fn assert_in_turn(site: &Site, count: u64) {
    site.wait_for("/v1/views/steps/all", "/seen", count);
    site.wait_for("/v1/views/steps/all", "/in_turn", count);
}

#[test]
fn the_order_of_one_shard_holds_in_the_first_copy_under_traffic_and_at_the_switch() {
    if build::lacks_failpoints("delayed batches of a standby") {
        return;
    }
    let source = source_with_steps(1);
    take_steps(&source, 0..1000);
    // Copy in small batches, which reach the shard leaders at different times.
    let standby = Site::new(3, 4).standby_of(&source).with(|setup| {
        setup
            .set("RAFT__MAX_BATCH_BYTES", 4096)
            .variable("FAILPOINTS", "standby::before_batch=sleep(30)")
    });
    let standby = standby.following();
    assert_in_turn(&standby, 1000);

    take_steps(&source, 1000..1500);
    assert_in_turn(&standby, 1500);

    take_steps(&source, 1500..1600);
    standby.take_over_from(&source);
    take_steps(&standby, 1600..1601);
    assert_in_turn(&standby, 1601);
}

#[test]
fn the_order_of_several_shards_is_restored_after_the_switch() {
    let source = source_with_steps(2);
    let standby = source.standby(4);
    take_steps(&source, 0..500);
    standby.wait_for("/v1/views/steps/all", "/seen", 500);
    let build = standby.get("/v1/projections/steps")["build"].clone();

    standby.take_over_from(&source);
    take_steps(&standby, 500..510);
    wait::until("the view is rebuilt", SOON, || {
        (standby.get("/v1/projections/steps")["build"] != build).then_some(())
    });
    assert_in_turn(&standby, 510);
    standby.wait_for("/v1/projections/steps", "/state", "running");
}
