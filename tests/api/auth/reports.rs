//! Groupings, walks, CSV and `Phalanx-Max-Lag` for callers who see some rows, also through nodes that forward.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use harness::cluster::Cluster;
use harness::http::{Client, Request};
use harness::{client, temp_dir, wait};
use serde_json::{Value, json};

use super::{SOON, Secured, block, by, ids, policy};
use crate::cases::{Fixture, assert_problem};

/// Each command puts rows into the view `edges`, whose `note` is repeated `size` times.
const MODULE: &str = r#"
const schema = {type: "object", properties: {rows: {type: "string"}}, required: ["rows"]};
const Put = (data, _meta, rows) => JSON.parse(data.rows).forEach(
  ([id, next, owner, cents, note, size]) => rows.put({id, next, owner, cents, note: note?.repeat(size ?? 1) ?? null, secret: "s"}));
export default {
  api: 3,
  aggregates: {graph: {
    initial: {},
    commands: {Put: {schema, decide: (_state, data) => [{type: "Put", data}]}},
    events: {Put: {schema, evolve: (state) => state}},
  }},
  views: {edges: {
    key: "id",
    columns: {id: "text", next: "text", owner: "text", cents: "integer", note: {type: "text", nullable: true}, secret: {type: "text", hidden: true}},
    on: {graph: {Put}},
  }},
};"#;

fn deploy(http: &mut Client) {
    deploy_source(http, MODULE);
}

fn deploy_source(http: &mut Client, source: &str) {
    let request =
        Request::new("PUT", "/v1/modules/graph").header("Content-Type", "text/javascript");
    client::expect_success(http, &by("root", request.body(source)));
}

/// Stores rows and returns the command's position.
fn put(http: &mut Client, rows: &Value) -> String {
    let request = Request::command(
        "graph",
        "g",
        "Put",
        json!({"rows": rows.to_string()}).to_string(),
    );
    client::store(
        http,
        &by("root", request.key(&rand::random::<u64>().to_string())),
    )
}

fn edges(principal: &str, rest: &str) -> Request {
    by(principal, Request::get(&format!("/v1/views/edges{rest}")))
}

fn csv(principal: &str, rest: &str) -> Request {
    edges(principal, rest).header("Accept", "text/csv")
}

fn in_form(principal: &str, rest: &str, form: &str) -> Request {
    edges(principal, rest).header("Accept", &format!("text/csv; form={form}"))
}

#[test]
fn reports_show_a_caller_the_same_own_rows_at_every_node() {
    let directory = temp_dir();
    let file = directory.path().join("policy.toml");
    let roles = "[roles.one]\nallow = ['view:edges?owner=ann']\n[roles.some]\nallow = ['view:edges?owner=an*']\n";
    fs::write(
        &file,
        policy() + roles + &block("one", "one") + &block("some", "some"),
    )
    .unwrap();
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(|setup| harness::load::patient(setup).set("AUTH__POLICY_FILE", file.display()));
    for setup in &mut cluster.setups[1..] {
        *setup = setup.clone().set("NODE__ROLES", "command,gateway");
    }
    cluster.start_all();
    let http = &mut cluster.client(1);
    deploy(http);
    // A chain of rows owned by `ann`, except for the fourth.
    let link = |n: u32| {
        json!([
            format!("{n:04}"),
            format!("{:04}", n + 1),
            if n == 3 { "bob" } else { "ann" },
            2
        ])
    };
    for from in (0..1200).step_by(200) {
        put(http, &(from..from + 200).map(link).collect());
    }
    let own: Vec<String> = (0..1200)
        .filter(|n| *n != 3)
        .map(|n| format!("{n:04}"))
        .collect();
    for (node, caller) in [(2, "one"), (2, "some"), (1, "one"), (1, "some")] {
        let http = &mut cluster.client(node);
        let sum = edges(caller, "?group[by]=owner&group[select]=sum:cents")
            .header("Phalanx-Max-Lag", "0s");
        assert_eq!(
            http.send(&sum).json()["groups"],
            json!([{"by": {"owner": "ann"}, "sum": {"cents": 2398}}])
        );
        let walk = edges(caller, "?walk[edge]=id,next&walk[from]=0001&walk[depth]=9");
        assert_eq!(ids(&http.send(&walk)), ["0001", "0002"]);
        assert!(ids(&http.send(&edges(caller, "?and1.owner=bob"))).is_empty());
        let rows = http.send(&csv(caller, "?page[fields]=id")).text();
        assert_eq!(rows, format!("id\r\n{}\r\n", own.join("\r\n")));
        let sheet = in_form(caller, "?page[fields]=id", "spreadsheet");
        assert_eq!(http.send(&sheet).text(), format!("\u{feff}{rows}"));
        let groups = http.send(&csv(caller, "?group[by]=id")).text();
        assert_eq!(groups, format!("id,count\r\n{},1\r\n", own.join(",1\r\n")));
        assert_eq!(
            http.send(&csv(caller, "?id=0003")).text(),
            "id,next,owner,cents,note\r\n"
        );
        assert_problem(
            &http.send(&csv(caller, "?group[by]=secret")),
            400,
            "invalid-query",
        );
    }

    cluster.kill(2);
    cluster.kill(3);
    let bounded = edges("root", "").header("Phalanx-Max-Lag", "100ms");
    wait::until("a node without a quorum refuses", SOON, || {
        let answer = http.send_once(&bounded);
        (answer.status == 504).then(|| assert_problem(&answer, 504, "view-behind"))
    });
}

#[test]
fn csv_quotes_texts_disarms_formulas_and_says_what_it_lacks() {
    let site = Secured::with(|setup| setup.set("HTTP__ALLOWED_ORIGINS", "https://app.example"));
    let http = &mut site.node.client();
    deploy(http);
    let rows = json!([
        ["a", "b", "=1+1", -5, "x,\"y\"\n"],
        ["b", "", " @x", 7],
        ["c", "a", "=1+1", 1, "é"]
    ]);
    let after = put(http, &rows);
    let header = "id,next,owner,cents,note";
    let (a, b, c) = (
        "a,b,'=1+1,-5,\"x,\"\"y\"\"\n\"",
        "b,\"\",' @x,7,",
        "c,a,'=1+1,1,é",
    );
    for (query, lines, truncated) in [
        ("", format!("{header}|{a}|{b}|{c}|"), "false"),
        ("sort=-id&limit=1", format!("{header}|{c}|"), "true"),
        ("id=b&page[fields]=note", "note|\"\"|".to_owned(), "false"),
        (
            "walk[edge]=id,next&walk[from]=c",
            format!("{header},_depth|{c},1|"),
            "false",
        ),
        (
            "group[by]=owner&group[select]=sum:cents,count&sort=-count&limit=1",
            "owner,sum:cents,count|'=1+1,-4,2|".to_owned(),
            "true",
        ),
    ] {
        let request =
            csv("root", &format!("?after={after}&{query}")).header("Origin", "https://app.example");
        let answer = http.send(&request);
        assert_eq!(answer.text(), lines.replace('|', "\r\n"));
        assert_eq!(answer.header("Phalanx-Truncated"), Some(truncated));
        assert!(
            answer
                .header("Access-Control-Expose-Headers")
                .unwrap()
                .contains("Phalanx-Lag")
        );
    }
    for (accept, media_type) in [
        ("*/*, TEXT/CSV", "text/csv; charset=utf-8"),
        (
            "application/json;q=0.5, text/csv",
            "text/csv; charset=utf-8",
        ),
        ("application/json, text/csv", "application/json"),
        ("text/csv;q=0", "application/json"),
    ] {
        let answer = http.send(&edges("root", "").header("Accept", accept));
        assert_eq!(answer.header("Content-Type"), Some(media_type), "{accept}");
    }
    let preflight = Request::new("OPTIONS", "/v1/views/edges")
        .header("Origin", "https://app.example")
        .header("Access-Control-Request-Method", "GET")
        .header("Access-Control-Request-Headers", "phalanx-max-lag");
    assert_eq!(
        http.send(&preflight).header("Access-Control-Allow-Headers"),
        Some("phalanx-max-lag")
    );
}

#[test]
fn csv_has_no_formula_whichever_separator_reads_it() {
    let site = Secured::new();
    let http = &mut site.node.client();
    deploy(http);
    for (note, field) in [
        ("x;=1+1;y", "\"x;'=1+1;y\""),
        ("x\t+1\r-1\n@y", "\"x\t'+1\r'-1\n'@y\""),
        ("x; \"=1", "\"x; \"\"'=1\""),
        ("x,-1;y=2", "\"x,-1;y=2\""),
    ] {
        let after = put(http, &json!([["a", "b", "1+A1", -5, note]]));
        let rows = csv("root", &format!("?after={after}&page[fields]=id,note"));
        assert_eq!(http.send(&rows).text(), format!("id,note\r\na,{field}\r\n"));
    }
    assert_eq!(
        http.send(&csv("root", "?group[by]=cents,owner")).text(),
        "cents,owner,count\r\n-5,\"1+A1\",1\r\n"
    );
}

#[test]
fn csv_escapes_formulas_in_json_without_changing_its_value() {
    let site = Secured::new();
    let http = &mut site.node.client();
    let module = MODULE.replace(
        r#"next: "text", owner: "text""#,
        r#"next: "list", owner: "json""#,
    );
    deploy_source(http, &module);
    let after = put(http, &json!([["a", ["x;=1"], {"k;": [1, -2, ";@y"]}, 0]]));
    let query = format!("?after={after}&page[fields]=next,owner");
    let escaped = r#""[""x;\u003d1""]","{""k;"":[1,-2,"";\u0040y""]}""#;
    let exact = r#""[""x;=1""]","{""k;"":[1,-2,"";@y""]}""#;
    for (request, line) in [
        (csv("root", &query), escaped),
        (in_form("root", &query, "exact"), exact),
    ] {
        assert_eq!(
            http.send(&request).text(),
            format!("next,owner\r\n{line}\r\n")
        );
    }
}

#[test]
fn csv_has_a_form_for_spreadsheets_and_an_exact_one() {
    let site = Secured::new();
    let http = &mut site.node.client();
    deploy(http);
    let row = |n: u32| json!([n.to_string(), "coupé", "+49 30 1234", 0, "\u{ff1d}1"]);
    let mut after = String::new();
    // More than one page.
    for from in (0..1200).step_by(200) {
        after = put(http, &(from..from + 200).map(row).collect());
    }
    let query = format!("?after={after}&page[fields]=next,owner,note");
    for (form, mark, line) in [
        ("", "", "coupé,'+49 30 1234,\u{ff1d}1\r\n"),
        (
            "; form=spreadsheet",
            "\u{feff}",
            "coupé,'+49 30 1234,'\u{ff1d}1\r\n",
        ),
        ("; form=exact", "", "coupé,+49 30 1234,\u{ff1d}1\r\n"),
    ] {
        let media_type = format!("text/csv; charset=utf-8{form}");
        let request = edges("root", &query).header("Accept", &media_type);
        let answer = http.send(&request.header("If-None-Match", "*"));
        let lines = line.repeat(1200);
        assert_eq!(answer.text(), format!("{mark}next,owner,note\r\n{lines}"));
        assert_eq!(answer.header("Content-Type"), Some(media_type.as_str()));
        assert_eq!(answer.header("ETag"), None);
    }
    assert_problem(
        &http.send(&in_form("root", "", "raw")),
        400,
        "invalid-header",
    );
}

#[test]
fn a_lone_node_shows_every_acknowledged_write_if_no_lag_is_allowed() {
    let site = Secured::new();
    let http = &mut site.node.client();
    deploy(http);
    for cents in 1..=200 {
        put(http, &json!([["a", "b", "ann", cents]]));
        let read = edges("root", "/a").header("Phalanx-Max-Lag", "0s");
        let row = client::expect_success(http, &read).json();
        assert_eq!(row["cents"], cents, "{row}");
    }
}

#[test]
fn a_bound_on_the_lag_refuses_old_rows_and_those_with_dead_letters() {
    let site = Secured::new();
    let http = &mut site.node.client();
    deploy(http);
    put(http, &json!([["a", "b", "ann", 1]]));
    let within = |lag: &str, request: Request| request.header("Phalanx-Max-Lag", lag);
    client::expect_success(http, &within("0s", edges("root", "/a")));
    assert_problem(
        &http.send(&within("soon", edges("root", ""))),
        400,
        "invalid-header",
    );
    let operate = |what: &str| {
        by(
            "root",
            Request::post(&format!("/v1/projections/edges/{what}"), ""),
        )
    };
    client::expect_success(http, &operate("pause"));
    put(http, &json!([["b", "c", "ann", "no number"]]));
    let total = "?group[select]=sum:cents";
    for request in ["", "/a", "/b", total]
        .map(|it| edges("root", it))
        .into_iter()
        .chain([csv("root", "")])
    {
        let refused = within("1ms", request.clone());
        let answer = wait::until("the lag exceeds the bound", SOON, || {
            Some(http.send_once(&refused)).filter(|it| it.status == 504)
        });
        assert_problem(&answer, 504, "view-behind");
        assert!(matches!(
            http.send_once(&within("1h", request)).status,
            200 | 404
        ));
    }
    client::expect_success(http, &operate("resume"));
    wait::until("the sum names its dead letter", SOON, || {
        (http.send_once(&edges("root", total)).json()["lag"]["dead_letters"] == 1).then_some(())
    });
    assert!(
        http.send(&within("1h", csv("root", total)))
            .header("Phalanx-Lag")
            .unwrap()
            .ends_with("dead_letters=1, outdated=false")
    );
    assert_problem(
        &http.send_once(&within("1ms", edges("root", total))),
        504,
        "view-behind",
    );
}

#[test]
fn a_sorted_download_has_each_row_once_while_rows_move() {
    let site = Secured::with(|setup| setup.set("HTTP__BODY_TIMEOUT_MS", 60_000));
    let http = &mut site.node.client();
    deploy(http);
    // More data than the socket buffers hold, so that the download waits for its reader.
    let mut after = String::new();
    for cents in 0..48 {
        after = put(
            http,
            &json!([[
                format!("k{cents}"),
                format!("n{cents}"),
                "ann",
                cents,
                "x",
                500_000
            ]]),
        );
    }
    client::expect_success(http, &edges("root", &format!("/k0?after={after}")));
    let request = csv("root", "?sort=cents&page[fields]=next,note").header("Connection", "close");
    let mut stream = TcpStream::connect(site.node.address).unwrap();
    stream.set_read_timeout(Some(SOON)).unwrap();
    stream
        .write_all(&request.to_bytes(site.node.address))
        .unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).unwrap();
    assert_eq!(str::from_utf8(&status), Ok("HTTP/1.1 200"));

    let moved = put(
        http,
        &json!([["k0", "n0", "ann", 99], ["k47", "n47", "ann", -1]]),
    );
    client::expect_success(http, &edges("root", &format!("/k0?after={moved}")));
    let mut file = String::new();
    stream.read_to_string(&mut file).unwrap();
    assert!(file.contains("\nnext,note\r\n") && file.ends_with("\r\n0\r\n\r\n"));
    for row in 0..48 {
        assert_eq!(file.matches(&format!("\nn{row},")).count(), 1, "row {row}");
    }
}

#[test]
fn old_rows_that_stand_still_give_no_sum() {
    let mut fixture = Fixture::new();
    let http = &mut fixture.node.client();
    let after = client::store(http, &client::open("a"));
    let total = Request::get(&format!(
        "/v1/views/accounts?group[select]=count&after={after}"
    ));
    client::expect_success(http, &total);
    client::expect_success(http, &Request::post("/v1/projections/accounts/pause", ""));
    client::store(http, &client::open("b"));
    fixture.stop_and_restart();
    let http = &mut fixture.node.client();
    assert_eq!(ids(&http.send(&Request::get("/v1/views/accounts"))), ["a"]);
    assert_problem(&http.send_once(&total), 503, "not-ready");
}

#[test]
fn a_download_that_fails_or_loses_its_token_does_not_end_regularly() {
    let site = Secured::with(|setup| setup.set("HTTP__BODY_TIMEOUT_MS", 60_000));
    let http = &mut site.node.client();
    deploy(http);
    put(http, &json!([["short", "", "ann", 1, "a"]]));
    // More data than the socket buffers hold.
    for id in 0..48 {
        put(http, &json!([[id.to_string(), "", "ann", 1, "x", 500_000]]));
    }
    client::expect_success(http, &edges("root", "/47").header("Phalanx-Max-Lag", "0s"));
    // The second page fails: its sort values are all too long for a cursor.
    assert!(
        site.node
            .client()
            .try_send(&csv("root", "?sort=note"))
            .is_err()
    );

    let mut socket = TcpStream::connect(site.node.address).unwrap();
    socket.set_read_timeout(Some(SOON)).unwrap();
    socket
        .write_all(
            &csv("root", "")
                .header("Connection", "close")
                .to_bytes(site.node.address),
        )
        .unwrap();
    let mut received = vec![0; 12];
    socket.read_exact(&mut received).unwrap();
    assert_eq!(received, b"HTTP/1.1 200");
    fs::write(&site.policy, policy().replace(&block("root", "admin"), "")).unwrap();
    wait::until("the token is revoked", SOON, || {
        (site.get("root", "/v1/whoami").status == 401).then_some(())
    });
    let _closed_or_reset = socket.read_to_end(&mut received);
    assert!(!received.ends_with(b"\r\n0\r\n\r\n"));
}
