//! Two seconds after removal from a team, a user can start no request and see no new write. A slow machine only
//! lengthens the tests' wait.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use harness::cluster::{Cluster, SOON};
use harness::http::{Connection, Request};
use harness::postgres::Postgres;
use harness::relay::Relay;
use harness::sse::Stream;
use harness::{client, skipped, temp_dir, wait};
use serde_json::json;

use super::{
    DOCUMENTS, User, assert_refused, change, deployment, found, keyed, operate, policy_with_events,
    read_until, single, write, write_policy,
};

const LIMIT: Duration = Duration::from_secs(2);

pub(super) fn three(directory: &Path) -> Cluster {
    let policy = write_policy(directory, &policy_with_events());
    let mut cluster = Cluster::new(directory);
    cluster.set_up(|setup| {
        setup
            .set("AUTH__POLICY_FILE", policy.display())
            .set("CLUSTER__SHARDS", 2)
    });
    cluster
}

/// The team `red` with Ada, Bob, Eve and a document. Returns the operator.
pub(super) fn fill(nodes: &[SocketAddr]) -> User {
    fill_with(nodes, "")
}

/// Like [`fill`], with the statements of a [`deployment`].
pub(super) fn fill_with(nodes: &[SocketAddr], statements: &str) -> User {
    let root = User("root", nodes[0]);
    root.ok(&deployment(statements));
    for person in ["ada", "bob", "eve"] {
        root.ok(&change("red", "Add", person));
    }
    let written = root.store(&write("red!plan"));
    for node in nodes {
        User("root", *node).ids(&format!("{DOCUMENTS}?{written}"));
    }
    root
}

fn requests() -> [Request; 6] {
    [
        Request::get(DOCUMENTS),
        Request::get(DOCUMENTS).header("Accept", "text/csv"),
        Request::get("/v1/views/documents/red!plan"),
        Request::get("/v1/aggregates/document/red!plan")
            .header("Phalanx-Justification", "operator"),
        Request::get("/v1/export"),
        write("red!plan"),
    ]
}

/// A team member who has just been served, with open streams of every kind.
struct Session {
    user: User,
    ticket: String,
    streams: Vec<Stream>,
    live: Stream,
}

impl Session {
    fn open(user: User) -> Self {
        let issued = user.ok(&Request::new("POST", "/v1/stream-tickets"));
        let ticket = issued["ticket"].as_str().expect("a ticket").to_owned();
        let mut live = user.live_documents();
        assert!(read_until(&mut live, "red!plan").contains("red!plan"));
        let mut streams = Vec::new();
        for path in [
            "/v1/events",
            "/v1/views/documents/changes",
            "/v1/aggregates/document/red!plan/watch",
        ] {
            streams.push(user.follow(path));
            let target = format!("{path}?ticket={ticket}");
            streams.push(wait::until(path, SOON, || {
                Stream::try_open(user.1, &target, None).ok()
            }));
        }
        for request in requests() {
            let answer = user.send(&request);
            assert_eq!(answer.status, 200, "{}", answer.text());
        }
        Self {
            user,
            ticket,
            streams,
            live,
        }
    }

    /// `status` is 403 where the node can learn of the removal, and 503 where it cannot.
    fn assert_refused(&self, status: u16) {
        std::thread::scope(|scope| {
            for request in requests() {
                scope.spawn(move || match status {
                    403 => assert_refused(&self.user.send(&request), status, "forbidden"),
                    _ => assert_refused(&self.user.once(&request), status, r#""claim":"teams""#),
                });
            }
            let target = format!("/v1/events?ticket={}", self.ticket);
            assert!(Stream::try_open(self.user.1, &target, None).is_err());
        });
    }
}

/// Removes the sessions' user from the team, and checks that each session is refused with its status.
fn remove(root: User, sessions: Vec<(Session, u16)>) {
    let person = sessions[0].0.user.0;
    root.ok(&change("red", "Remove", person));
    wait::let_pass(LIMIT);
    let secret = format!("red!not-for-{person}");
    std::thread::scope(|scope| {
        for (session, status) in &sessions {
            scope.spawn(move || session.assert_refused(*status));
        }
        root.ok(&write(&secret));
        root.ok(&keyed(client::command(
            "document",
            "red!plan",
            "Write",
            &json!({"text": secret}),
        )));
    });
    for (mut session, status) in sessions {
        let told = read_until(&mut session.live, &format!("\"status\":{status}"));
        assert!(!told.contains(&secret), "{told}");
        for message in session.streams.iter_mut().flat_map(|it| it.drain(SOON)) {
            assert!(!message.data.contains(&secret), "{message:?}");
        }
    }
}

#[test]
fn a_removed_member_loses_everything_also_at_a_node_that_lacks_the_store_has_paused_or_is_cut_off()
{
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    cluster.set_up(|setup| setup.set("STORES__ACCESS__NODES", "1,3"));
    let paths = [(0, 2), (1, 2), (2, 0), (2, 1)].map(|(from, to)| {
        let relay = Relay::start(cluster.setups[to].cluster_address, Duration::ZERO);
        cluster.setups[from].looks_for(&cluster.setups[to], relay.address);
        relay
    });
    cluster.start_all();
    let nodes = cluster.addresses();
    let root = fill(&nodes);
    let open = |name, statuses: [u16; 3]| -> Vec<_> {
        nodes
            .iter()
            .map(|node| Session::open(User(name, *node)))
            .zip(statuses)
            .collect()
    };

    let sessions = open("bob", [403; 3]);
    root.ok(&operate("pause?node=3"));
    remove(root, sessions);
    User("ada", nodes[2]).ok(&write("red!plan"));
    root.ok(&operate("resume?node=3"));

    let sessions = open("eve", [403, 403, 503]);
    drop(paths);
    remove(root, sessions);
    User("ada", nodes[1]).ok(&write("red!plan"));
    User("root", nodes[2]).ok(&Request::get(DOCUMENTS));
}

#[test]
fn a_removed_member_loses_everything_with_postgresql_and_at_a_node_without_views() {
    let server = match Postgres::shared() {
        Ok(server) => server,
        Err(why) => return skipped("claims from PostgreSQL", &why),
    };
    let (url, directory) = (server.url(&server.database()), temp_dir());
    let mut cluster = three(directory.path());
    cluster.set_up(|setup| setup.set("STORES__ACCESS__URL", &url));
    cluster.setups[2] = cluster.setups[2]
        .clone()
        .set("NODE__ROLES", "command,gateway");
    cluster.start_all();
    let nodes = cluster.addresses();
    let root = fill(&nodes);
    remove(
        root,
        nodes
            .iter()
            .map(|node| (Session::open(User("bob", *node)), 403))
            .collect(),
    );
    assert_eq!(User("ada", nodes[2]).ids("/v1/views/teams"), json!(["red"]));
    assert_eq!(User("bob", nodes[2]).ids("/v1/views/teams"), json!([]));
}

#[test]
fn a_view_that_is_paused_everywhere_fails_only_what_needs_the_claim() {
    let (_fixture, [root, ada, bob]) = single(&policy_with_events());
    fill(&[root.1]);
    let session = Session::open(bob);
    root.ok(&operate("pause"));
    remove(root, vec![(session, 503)]);
    ada.ok(&found("blue"));
    ada.ok(&Request::get("/v1/whoami"));
    assert_refused(&ada.once(&Request::get("/v1/cluster")), 403, "operate");
    root.ok(&operate("resume"));
    ada.ok(&write("blue!plan"));
}

#[test]
fn the_stream_of_a_member_who_stays_outlasts_its_first_reading() {
    let (_fixture, [root, ada, _]) = single(&policy_with_events());
    fill(&[root.1]);
    // Retry, because a machine stall rightly ends the stream.
    wait::until("a stream survives", SOON, || {
        let mut stream = ada.follow("/v1/events");
        root.ok(&change("red", "Remove", "bob"));
        wait::let_pass(LIMIT);
        let id = format!("red!{:x}", rand::random::<u64>());
        root.ok(&write(&id));
        read_until(&mut stream, &id).contains(&id).then_some(())
    });
}

#[test]
fn a_request_that_waits_does_not_outlast_a_removal() {
    let (_fixture, [root, _, bob]) = single(&policy_with_events());
    fill(&[root.1]);
    let written = bob.store(&write("red!plan"));
    let last: u64 = written.strip_prefix("after=0:").unwrap().parse().unwrap();
    let [mut reader, mut writer] = [(); 2].map(|()| Connection::open(bob.1).unwrap());
    let read = Request::get(&format!("{DOCUMENTS}?after=0:{}&wait=9s", last + 2));
    reader.write(&bob.sign(&read).to_bytes(bob.1)).unwrap();
    let command = bob.sign(&write("red!late")).to_bytes(bob.1);
    let (begun, rest) = command.split_at(command.len() - 1);
    writer.write(begun).unwrap();
    // Gives the node time to admit both pending requests.
    bob.teams();

    root.ok(&change("red", "Remove", "bob"));
    wait::let_pass(LIMIT);
    // This fails if the node has already refused the command and closed the connection.
    drop(writer.write(rest));
    root.ok(&write("red!secret"));
    let page = reader.read_response(false).unwrap();
    for answer in std::iter::once(page).chain(writer.read_response(false)) {
        assert!(
            [403, 408, 503, 504].contains(&answer.status),
            "{}",
            answer.text()
        );
    }
}
