//! JWTs that PyJWT has signed, from an issuer with discovery and from a key file.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use harness::http::{Request, Response};
use harness::sse::Stream;
use harness::{temp_dir, tools, wait};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{SOON, Secured, bearing};
use crate::cases::assert_problem;

#[derive(Default)]
struct IssuerState {
    /// `None` during an outage.
    keys: Mutex<Option<Value>>,
    fetches: AtomicUsize,
    stopped: AtomicBool,
}

/// Serves a discovery document and a key set.
struct Issuer {
    address: SocketAddr,
    url: String,
    state: Arc<IssuerState>,
}

impl Issuer {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let url = format!("http://{address}/realm");
        let discovery = json!({"issuer": url, "jwks_uri": format!("{url}/keys")});
        let state = Arc::new(IssuerState::default());
        let shared = Arc::clone(&state);
        std::thread::spawn(move || {
            for mut socket in listener.incoming().flatten() {
                if shared.stopped.load(Ordering::SeqCst) {
                    return;
                }
                let lines = BufReader::new(&socket).lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let path = head.first().and_then(|line| line.split(' ').nth(1));
                let (status, body) = match (path, shared.keys.lock().clone()) {
                    (Some("/realm/.well-known/openid-configuration"), Some(_)) => {
                        (200, discovery.to_string())
                    }
                    (Some("/realm/keys"), Some(keys)) => {
                        shared.fetches.fetch_add(1, Ordering::SeqCst);
                        (200, keys.to_string())
                    }
                    _ => (503, String::new()),
                };
                let length = body.len();
                let head =
                    format!("HTTP/1.1 {status} \r\nConnection: close\r\nContent-Length: {length}");
                write!(socket, "{head}\r\n\r\n{body}").ok();
            }
        });
        Self {
            address,
            url,
            state,
        }
    }

    fn publish(&self, keys: Option<&Value>) {
        *self.state.keys.lock() = keys.cloned();
    }
}

impl Drop for Issuer {
    fn drop(&mut self) {
        self.state.stopped.store(true, Ordering::SeqCst);
        TcpStream::connect(self.address).ok();
    }
}

/// What `make_jwts.py` writes; `None` skips the test.
fn make_jwts(test: &str, issuer: &str) -> Option<Value> {
    let bin = tools::python(test)?;
    let directory = temp_dir();
    tools::copy_programs(directory.path());
    let mut python = Command::new(bin.join("python"));
    tools::run(
        python
            .args(["make_jwts.py", issuer])
            .current_dir(directory.path()),
    );
    Some(serde_json::from_slice(&fs::read(directory.path().join("jwts.json")).unwrap()).unwrap())
}

fn whoami(secured: &Secured, jwt: &Value) -> Response {
    let request = bearing(jwt.as_str().unwrap(), Request::get("/v1/whoami"));
    secured.node.send(&request)
}

fn wait_for_status(secured: &Secured, jwt: &Value, status: u16) {
    wait::until("the token gets its new answer", SOON, || {
        (whoami(secured, jwt).status == status).then_some(())
    });
}

#[test]
fn an_issuers_tokens_are_verified_through_outages_and_key_rotation() {
    let issuer = Issuer::start();
    let Some(jwts) = make_jwts("JWTs of an issuer", &issuer.url) else {
        return;
    };
    let block = format!("[{{url = '{}/', audience = 'phalanx'}}]", issuer.url);
    let secured = Secured::with(|setup| setup.set("AUTH__ISSUERS", block));
    let rsa = &jwts["accepted"]["RS256"];

    // The node starts while the issuer is down, and API tokens work.
    secured.open("ada", "ada");
    assert_problem(&whoami(&secured, rsa), 503, "not-ready");
    issuer.publish(Some(&jwts["keys"]));
    wait_for_status(&secured, rsa, 200);

    for (what, jwt) in jwts["accepted"].as_object().unwrap() {
        let expected = json!({"principal": "ada", "roles": ["customer"]});
        assert_eq!(whoami(&secured, jwt).json(), expected, "{what}");
    }
    for (what, case) in jwts["refused"].as_object().unwrap() {
        // Twice, because verified tokens are cached.
        for answer in [whoami(&secured, &case[0]), whoami(&secured, &case[0])] {
            assert_eq!(answer.status, 401, "{what}");
            let detail = answer.json()["detail"].to_string();
            assert!(
                detail.contains(case[1].as_str().unwrap()),
                "{what}: {detail}"
            );
        }
    }
    let (before, began) = (
        issuer.state.fetches.load(Ordering::SeqCst),
        std::time::Instant::now(),
    );
    for _ in 0..30 {
        assert_eq!(whoami(&secured, &jwts["next"]).status, 401);
    }
    let fetches = issuer.state.fetches.load(Ordering::SeqCst) - before;
    assert!(
        fetches as u64 <= 1 + began.elapsed().as_secs() / 5,
        "{fetches}"
    );

    issuer.publish(None);
    let failures = || {
        let metrics = secured.metrics();
        metrics
            .lines()
            .find(|line| line.contains("outcome=\"failed\"") && line.contains("key_loads"))
            .map(str::to_owned)
    };
    let earlier = failures();
    wait::until("a fetch has failed", SOON, || {
        whoami(&secured, &jwts["next"]);
        (failures() != earlier).then_some(())
    });
    assert_problem(&whoami(&secured, &jwts["next"]), 503, "not-ready");
    assert_eq!(whoami(&secured, &jwts["unseen"]).json()["principal"], "bob");

    let watch = "/v1/aggregates/account/ada/watch";
    let mut stream = Stream::open_as(secured.node.address, watch, rsa.as_str().unwrap());
    issuer.publish(Some(&jwts["rotated_keys"]));
    wait_for_status(&secured, &jwts["next"], 200);
    stream.drain(SOON);
    assert_eq!(whoami(&secured, rsa).status, 401);
    assert_eq!(whoami(&secured, &jwts["accepted"]["ES256"]).status, 200);
    assert!(!secured.node.log().contains("eyJ"));
}

#[test]
fn a_key_file_replaces_discovery_and_is_reloaded() {
    let Some(jwts) = make_jwts("JWTs with a key file", "urn:example:issuer") else {
        return;
    };
    let directory = temp_dir();
    let file = directory.path().join("jwks.json");
    fs::write(&file, jwts["keys"].to_string()).unwrap();
    let block = format!(
        "[{{url = 'urn:example:issuer', audience = 'phalanx', jwks_file = '{}', \
         roles_claim = 'realm_access.roles', principal_prefix = 'staff:'}}]",
        file.display()
    );
    let secured = Secured::with(|setup| setup.set("AUTH__ISSUERS", block));
    let caller = whoami(&secured, &jwts["nested"]).json();
    assert_eq!(
        caller,
        json!({"principal": "staff:ada", "roles": ["teller"]})
    );
    fs::write(&file, jwts["rotated_keys"].to_string()).unwrap();
    wait_for_status(&secured, &jwts["nested"], 401);
    assert_eq!(whoami(&secured, &jwts["next"]).json()["roles"], json!([]));
}
