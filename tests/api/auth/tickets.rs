//! Stream tickets: where they work and where not, and the manual's client.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use harness::client::{deposit, store};
use harness::cluster::Cluster;
use harness::http::{Request, Response};
use harness::sse::Stream;
use harness::{temp_dir, wait};

use super::{SOON, Secured, block, by, open_account, policy, token, write_policy};
use crate::cases::{Fixture, assert_problem};
use crate::third_party::stream_clients;

const WATCH: &str = "/v1/aggregates/account/ada/watch";
const CHANGES: &str = "/v1/views/accounts/changes";

fn ask() -> Request {
    Request::new("POST", "/v1/stream-tickets")
}

fn ticket_of(answer: &Response) -> String {
    assert_eq!(answer.status, 200, "{}", answer.text());
    assert_eq!(answer.header("Cache-Control"), Some("no-store"));
    assert_eq!(answer.json()["expires_in"], 60);
    answer.json()["ticket"].as_str().unwrap().to_owned()
}

#[test]
fn a_ticket_opens_the_streams_of_its_token_and_nothing_else() {
    let secured = Secured::with(|setup| {
        setup.set("LOG__LEVEL", "info,phalanx::http=trace,phalanx::auth=trace")
    });
    secured.open("ada", "ada");
    secured.open("bob", "bob");
    let [ada, root] = ["ada", "root"].map(|principal| ticket_of(&secured.send(principal, ask())));
    let open = |target: String| Stream::open(secured.node.address, &target, None);
    let send = |method, target: String| secured.node.send(&Request::new(method, &target));

    // A ticket is reusable, as reconnects require.
    for _ in 0..2 {
        assert_eq!(open(format!("{WATCH}?ticket={ada}")).told().kind, "state");
    }
    let mut changes = open(format!("{CHANGES}?id=ada&ticket={ada}&checkpoints=false"));
    assert_eq!(changes.told().kind, "reset");
    let mut events = open(format!("/v1/events?ticket={root}&aggregate_type=account"));
    assert_eq!(events.event()["type"], "AccountOpened");

    for target in ["/v1/aggregates/account/bob/watch", "/v1/events"] {
        assert_eq!(send("HEAD", format!("{target}?ticket={ada}")).status, 403);
    }
    for (method, target) in [
        ("GET", "/v1/whoami"),
        ("GET", "/v1/views/accounts"),
        ("GET", "/v1/export"),
        ("GET", "/v1/aggregates/account/ada/events"),
        ("POST", "/v1/stream-tickets"),
        ("POST", "/v1/projections/accounts/pause"),
    ] {
        let refused = send(method, format!("{target}?ticket={root}"));
        assert_problem(&refused, 401, "unauthenticated");
    }
    let as_token = Request::get("/v1/whoami").bearer(&root);
    assert_eq!(secured.node.send(&as_token).status, 401);
    let (prefix, key) = root.split_at("pst_1_".len());
    for wrong in [
        format!("{prefix}{}", "A".repeat(key.len())),
        format!("pst_9_{key}"),
        format!("{root}x"),
        "pst_".to_owned(),
        String::new(),
        token("root"),
    ] {
        let refused = send("GET", format!("{WATCH}?ticket={wrong}"));
        assert_problem(&refused, 401, "unauthenticated");
        assert!(!refused.text().contains(key));
    }
    // A token in the header wins.
    let both = Request::new("HEAD", &format!("{WATCH}?ticket={root}"));
    assert_eq!(secured.send("nobody", both).status, 403);

    let log = secured.node.log();
    assert!(
        log.contains("the ticket is unknown or has expired"),
        "{log}"
    );
    assert!(!log.contains(key) && !log.contains(&ada));
}

#[test]
fn a_ticket_and_its_stream_end_with_the_token() {
    let secured = Secured::new();
    secured.open("ada", "ada");
    let target = format!("{WATCH}?ticket={}", ticket_of(&secured.send("ada", ask())));
    let mut watch = Stream::open(secured.node.address, &target, None);

    let without = policy().replace(&block("ada", "customer"), "");
    fs::write(&secured.policy, without).unwrap();

    watch.drain(SOON);
    assert_eq!(
        secured.node.send(&Request::new("HEAD", &target)).status,
        401
    );
}

#[test]
fn without_a_policy_a_ticket_is_given_and_ignored() {
    let fixture = Fixture::new();
    let target = format!("/v1/events?ticket={}", ticket_of(&fixture.send(&ask())));
    assert_eq!(fixture.send(&Request::new("HEAD", &target)).status, 200);
}

#[test]
fn a_ticket_works_on_every_member_while_its_issuer_runs() {
    let directory = temp_dir();
    let policy = write_policy(directory.path());
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(|setup| {
        let setup = setup.set("AUTH__POLICY_FILE", policy.display());
        setup.set("CLUSTER__SHARDS", 2)
    });
    // Node 3 issues the ticket. It hosts no views, so it relays their changes.
    cluster.setups[2] = cluster.setups[2]
        .clone()
        .set("NODE__ROLES", "command,gateway");
    cluster.start_all();
    store(&mut cluster.anywhere(), &open_account("ada", "ada"));
    let ticket = ticket_of(&cluster.node(3).send(&by("ada", ask())));

    for address in cluster.addresses() {
        for (path, first) in [(WATCH, "state"), (CHANGES, "reset")] {
            let target = format!("{path}?ticket={ticket}");
            let open = || Stream::try_open(address, &target, None).ok();
            let mut stream = wait::until("the stream opens", SOON, open);
            assert_eq!(stream.told().kind, first);
        }
    }
    let made_up = Request::get(&format!("{WATCH}?ticket=pst_3_{}", "A".repeat(43)));
    assert_problem(&cluster.node(1).send(&made_up), 401, "unauthenticated");

    cluster.kill(3);
    let orphaned = Request::get(&format!("{WATCH}?ticket={ticket}"));
    assert_problem(&cluster.send_once(1, &orphaned), 503, "not-ready");
}

#[test]
fn the_manuals_client_resumes_with_a_new_ticket() {
    let Some(directory) = stream_clients::install("the_manuals_client_resumes_with_a_new_ticket")
    else {
        return;
    };
    let mut fixture = Fixture::with(|setup| {
        let policy = write_policy(setup.data_dir.parent().unwrap());
        setup.set("AUTH__POLICY_FILE", policy.display())
    });
    store(&mut fixture.node.client(), &open_account("ada", "ada"));
    let manual = include_str!("../../../docs/security/tickets.md");
    let (_, follow) = manual.split_once("```js\n").unwrap();
    let (follow, _) = follow.split_once("```").unwrap();
    let (address, token) = (fixture.node.address, token("ada"));
    let script = format!(
        r#"import {{ EventSource }} from "eventsource";
        const base = "http://{address}";
        let calls = 0;
        const getToken = async () => (++calls === 1 ? Promise.reject(new Error("away")) : "{token}");
        {follow}
        setTimeout(() => process.exit(1), 90_000);
        const onMessage = (type, {{ state, reason }}) => {{
          console.log(type, reason ?? String(state.balance_cents));
          if (state?.balance_cents === 3) process.exit(0);
        }};
        // The event id 99 is unknown, as after a restore.
        follow("{WATCH}", onMessage, "99");"#
    );
    let mut client = Command::new("node")
        .args(["--input-type=module", "--eval", &script])
        .current_dir(directory)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(client.stdout.take().unwrap()).lines();
    let mut lines = lines.map_while(Result::ok);

    let mut told = vec![lines.next(), lines.next()];
    store(&mut fixture.node.client(), &by("ada", deposit("ada", 1)));
    told.push(lines.next());
    // The node forgets its tickets.
    fixture.kill_and_restart();
    let second = deposit("ada", 2).key("second");
    store(&mut fixture.node.client(), &by("ada", second));
    told.push(lines.next());

    assert!(client.wait().unwrap().success(), "{told:?}");
    let told: Vec<String> = told.into_iter().flatten().collect();
    assert_eq!(
        told,
        ["reset position-unknown", "state 0", "change 1", "change 3"]
    );
}
