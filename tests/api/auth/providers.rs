//! Sign-in with real providers' tokens: claims, key sets, and fetching those keys.

mod claims;
mod key_sets;
mod manual;
mod outage;
mod real;
mod settings;
pub(super) mod signer;
pub(crate) mod site;

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command};

use harness::http::{Request, Response};
use harness::wait;
use serde_json::{Value, json};

use super::{SOON, Secured};
use crate::cases::assert_problem;

/// An `[[auth.issuers]]` block for the audience `phalanx`. `keys` holds extra TOML settings.
fn issuer(url: &str, keys: &str) -> String {
    format!("[[auth.issuers]]\nurl = {url:?}\naudience = \"phalanx\"\n{keys}\n")
}

/// A node with these issuers. A block without a `principal_prefix` gets the empty one.
fn trusting(blocks: &[String]) -> Secured {
    let prefixed = |block: &String| match block.contains("principal_prefix") {
        true => block.clone(),
        false => format!("{block}principal_prefix = ''\n"),
    };
    Secured::with(|setup| setup.with_config(&blocks.iter().map(prefixed).collect::<String>()))
}

/// Ada's JWT claims, merged with `changes`. A null removes a claim.
fn ada(issuer: &str, changes: &Value) -> Value {
    let mut claims = json!({"iss": issuer, "aud": "phalanx", "sub": "ada"});
    json_patch::merge(&mut claims, changes);
    claims
}

fn whoami(secured: &Secured, jwt: &str) -> Response {
    secured
        .node
        .send_once(&Request::get("/v1/whoami").bearer(jwt))
}

/// The JWT's principal and roles. Retries a 503: the first key fetch may time out on a busy machine.
fn caller(secured: &Secured, jwt: &str) -> Value {
    let answer = secured.node.send(&Request::get("/v1/whoami").bearer(jwt));
    assert_eq!(answer.status, 200, "{}", answer.text());
    json!([answer.json()["principal"], answer.json()["roles"]])
}

fn assert_refused(secured: &Secured, jwt: &str, reason: &str) {
    let answer = whoami(secured, jwt);
    assert_problem(&answer, 401, "unauthenticated");
    assert!(answer.text().contains(reason), "{}", answer.text());
}

fn wait_for_log(secured: &Secured, words: &str) {
    let found = wait::poll(SOON, || secured.node.log().contains(words).then_some(()));
    assert!(found.is_some(), "no {words:?} in\n{}", secured.node.log());
}

/// A server process, which ends with the test.
struct Server(Child);

impl Server {
    /// Returns once the server listens.
    fn start(command: &mut Command, address: SocketAddr, directory: &Path) -> Self {
        let path = directory.join("server.log");
        let log = File::create(&path).unwrap();
        command.stdout(log.try_clone().unwrap()).stderr(log);
        let server = Self(command.current_dir(directory).spawn().unwrap());
        let listens = wait::poll(SOON, || TcpStream::connect(address).ok());
        assert!(listens.is_some(), "{}", fs::read_to_string(path).unwrap());
        server
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
