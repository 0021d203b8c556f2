//! Tests of how responses and advice are rendered.

use super::*;

fn named() -> Named {
    Named {
        name: "accounts".to_owned(),
        target: Target {
            url: "http://n:1".to_owned(),
            node: None,
            json: false,
        },
    }
}

const LIST: &str = r#"{"node":2,"stores":[],"unavailable":[],"projections":[
    {"node":2,"name":"account_totals","description":"d","version":3,"build":7,"state":"failing","kept_rows":true,
     "store":"default","whole":true,
     "aggregate_types":["account"],"lag":{"events":12,"seconds":0.25},"events_handled":5,
     "events_per_second":1234.5,"dead_letters":1,"rebuild":{"version":4,"percent":50.0,
     "events_left":10,"events_per_second":5.0,"seconds_left":2.0,"failure":"no room"},
     "shards":[{"shard":0,"reached":1,"committed":2,"failure":"no space"}]}]}"#;

#[test]
fn the_table_lines_up_and_names_what_fails() {
    let named = named();
    let parse = |body: &str| named.target.node().parse::<ProjectionList>(body.into());
    let list = parse(LIST).unwrap();
    assert_eq!(
        listed(&list),
        "PROJECTION      VERSION  STATE    LAG  SECONDS  EVENTS/S  PARKED  REBUILD                       STORE\n\
         account_totals  3        failing  12   0.2      1234      1       50.0 %, 5 events/s, 2 s left  default\n\
         account_totals still has rows written by earlier code; rebuild it to replace them\n\
         account_totals, shard 0: no space\n\
         account_totals, rebuild: no room\n"
    );
    assert_eq!(list.body, LIST.as_bytes());
    assert!(parse("<html>").is_err());
}

#[test]
fn a_name_stays_within_its_segment() {
    let mut named = named();
    assert_eq!(named.path("/pause"), "/v1/projections/accounts/pause");
    named.name = "../x y".to_owned();
    assert_eq!(named.path(""), "/v1/projections/..%2Fx%20y");
    named.name = "account_totals".to_owned();
    assert_eq!(named.path(""), "/v1/projections/account_totals");
}

#[test]
fn a_rebuild_on_another_node_names_that_node() {
    for (writer, expected) in [
        ("1", "at least 50.0 %, see --node 1"),
        ("2", "50.0 %, 5 events/s"),
    ] {
        let mut list: serde_json::Value = serde_json::from_str(LIST).unwrap();
        list["projections"][0]["store"] = "shared".into();
        list["stores"] = serde_json::json!([
            {"name": "default", "kind": "sqlite", "standing": {"state": "writing"}},
            {"name": "shared", "kind": "postgres", "standing": {"state": "following", "writer": writer}},
        ]);
        let text = listed(&serde_json::from_value(list).unwrap());
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn waiting_for_a_rebuild_on_another_node_shows_a_lower_bound() {
    let list: ProjectionList = serde_json::from_str(LIST).unwrap();
    let projection = &list.projections[0];
    let running = projection.rebuild.as_ref().unwrap();
    let line = |writer, is_terminal| rebuild::line(projection, running, writer, is_terminal);
    assert_eq!(
        line(Some(1), false),
        "account_totals: at least 50.0 %, see --node 1"
    );
    assert!(line(Some(1), true).ends_with("-] at least 50.0 %, see --node 1"));
    assert_eq!(
        line(None, false),
        "account_totals: 50.0 %, 5 events/s, 2 s left, 10 events left"
    );
}
