//! Claims from a view, with the module and the policy of their page in the manual.

mod grants;
mod holders;
mod live;
mod presentation;
mod removal;
mod schedules;
mod views;

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use harness::cases::Fixture;
use harness::cluster::SOON;
use harness::http::{Client, Request, Response};
use harness::sse::Stream;
use harness::{client, wait};
use serde_json::{Value, json};

const MANUAL: &str = include_str!("../../docs/security/teams.md");
const DOCUMENTS: &str = "/v1/views/documents";

fn example(language: &str) -> &'static str {
    let (_, rest) = MANUAL
        .split_once(&format!("```{language}\n"))
        .expect("an example");
    rest.split_once("```").expect("its end").0
}

/// The manual's policy, in which people may also follow the events of their teams' documents.
fn policy_with_events() -> String {
    example("toml").replace("allow = [", "allow = ['events:document/{claim:teams}!*',")
}

/// Deploys the module of teams after running `statements`, which can modify it as `m`.
fn deployment(statements: &str) -> Request {
    let module = include_str!("claims/teams.js").replace("export default", "const m =");
    let source = format!(
        "{module} m.aggregates.document.justifications = {{operator: 1000}}; {statements}; export default m;"
    );
    deployment_of(source)
}

fn deployment_of(source: String) -> Request {
    Request::new("PUT", "/v1/modules/teams")
        .header("Content-Type", "text/javascript")
        .body(source)
}

fn token(name: &str) -> String {
    format!("secret-of-{name}")
}

/// Every token claims to be in the team `red`, which must not count.
fn write_policy(directory: &Path, rules: &str) -> PathBuf {
    let mut text = format!("{rules}\n[roles.admin]\nallow = ['*']\n");
    for name in ["root", "ada", "bob", "eve"] {
        let digest = ring::digest::digest(&ring::digest::SHA256, token(name).as_bytes());
        let hash: String = digest
            .as_ref()
            .iter()
            .map(|it| format!("{it:02x}"))
            .collect();
        let role = if name == "root" { "admin" } else { "person" };
        text += &format!(
            "[[tokens]]\nname = '{name}'\nsha256 = '{hash}'\nroles = ['{role}']\nclaims = {{teams = 'red'}}\n"
        );
    }
    let (draft, file) = (directory.join("draft.toml"), directory.join("policy.toml"));
    fs::write(&draft, text).expect("the policy is written");
    fs::rename(draft, &file).expect("the policy is replaced");
    file
}

fn keyed(request: Request) -> Request {
    request.key(&format!("{:x}", rand::random::<u64>()))
}

fn found(team: &str) -> Request {
    keyed(client::command("team", team, "Found", &json!({})))
}

fn change(team: &str, command: &str, person: &str) -> Request {
    keyed(client::command(
        "team",
        team,
        command,
        &json!({"person": person}),
    ))
}

fn write(id: &str) -> Request {
    keyed(client::command(
        "document",
        id,
        "Write",
        &json!({"text": id}),
    ))
}

fn operate(action: &str) -> Request {
    Request::new("POST", &format!("/v1/projections/teams/{action}"))
}

/// A principal at a node.
#[derive(Debug, Clone, Copy)]
struct User(&'static str, SocketAddr);

impl User {
    fn sign(self, request: &Request) -> Request {
        request.clone().bearer(&token(self.0))
    }

    fn once(self, request: &Request) -> Response {
        Client::new(self.1).send_once(&self.sign(request))
    }

    /// Repeats after 503, 504, and a download that was aborted because its claim could not be renewed.
    #[track_caller]
    fn send(self, request: &Request) -> Response {
        Client::new(self.1).send(&self.sign(request))
    }

    #[track_caller]
    fn ok(self, request: &Request) -> Value {
        let answer = self.send(request);
        assert!(answer.status < 300, "{self:?}: {}", answer.text());
        answer.json()
    }

    /// Sends a command, and returns the `after` parameter for reading its write.
    #[track_caller]
    fn store(self, request: &Request) -> String {
        format!(
            "after={}",
            self.ok(request)["position"].as_str().expect("a position")
        )
    }

    #[track_caller]
    fn ids(self, target: &str) -> Value {
        let page = self.ok(&Request::get(target));
        page["rows"]
            .as_array()
            .expect("rows")
            .iter()
            .map(|row| row["id"].clone())
            .collect()
    }

    fn teams(self) -> Value {
        self.ok(&Request::get("/v1/whoami?permissions=true"))["claims"]["teams"].clone()
    }

    fn follow(self, target: &str) -> Stream {
        self.stream(&Request::get(target))
    }

    fn stream(self, request: &Request) -> Stream {
        wait::until("a stream opens", SOON, || {
            Stream::try_send(self.1, &self.sign(request)).ok()
        })
    }

    fn live_documents(self) -> Stream {
        self.stream(&Request::post(
            "/v1/live",
            json!({"queries": {"all": DOCUMENTS}}).to_string(),
        ))
    }
}

/// A node with one shard, so that one position stands for all earlier writes.
fn single(rules: &str) -> (Fixture, [User; 3]) {
    let fixture = Fixture::with(|setup| {
        let policy = write_policy(setup.data_dir.parent().expect("its directory"), rules);
        let setup = setup.set("CLUSTER__SHARDS", 1);
        setup.set("AUTH__POLICY_FILE", policy.display())
    });
    let users = ["root", "ada", "bob"].map(|name| User(name, fixture.node.address));
    (fixture, users)
}

/// The data of the messages up to one that has these words, or to the stream's end.
fn read_until(stream: &mut Stream, words: &str) -> String {
    let mut told = String::new();
    wait::until(words, SOON, || {
        let Some(message) = stream.try_message() else {
            return Some(());
        };
        told += &message.data;
        told.contains(words).then_some(())
    });
    told
}

#[track_caller]
fn assert_refused(answer: &Response, status: u16, words: &str) {
    let text = answer.text();
    assert!(answer.status == status && text.contains(words), "{text}");
}
