//! `phalanx demo`, which `make demo` runs.

use std::fs;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use harness::http::{Client, Request};
use harness::node::binary;
use harness::{client, ports, temp_dir, wait};
use percent_encoding::percent_decode_str;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

const WITHIN: Duration = Duration::from_secs(120);

/// A demo that runs outside the checkout. Dropping it stops it.
struct Demo {
    child: Child,
    output: PathBuf,
    temporary: PathBuf,
}

impl Demo {
    fn start(directory: &Path, arguments: &[&str]) -> Self {
        let (output, temporary) = (directory.join("output"), directory.join("tmp 100%25"));
        fs::create_dir(&temporary).expect("a directory can be made");
        let file = fs::File::create(&output).expect("a file can be made");
        let child = Command::new(binary())
            .arg("demo")
            .args(arguments)
            .current_dir(directory)
            .env("TMPDIR", &temporary)
            // What a user may have exported for another cluster.
            .env("PHALANX__BACKUP__URL", directory.join("real-backup"))
            .env("PHALANX__NODE__DATA_DIR", directory.join("real-data"))
            .env("PHALANX_TOKEN_FILE", directory.join("missing"))
            .stdin(Stdio::null())
            .stdout(file.try_clone().expect("a file can be shared"))
            .stderr(file)
            .spawn()
            .expect("the binary can be started");
        Self {
            child,
            output,
            temporary,
        }
    }

    fn text(&self) -> String {
        fs::read_to_string(&self.output).expect("the output can be read")
    }

    /// Waits for `marker` in the output, and returns the rest of its line.
    fn after(&mut self, marker: &str) -> String {
        wait::until(marker, WITHIN, || {
            let ended = self.child.try_wait().expect("a child can be waited for");
            let text = self.text();
            assert!(ended.is_none(), "the demo ended:\n{text}");
            Some(text.split_once(marker)?.1.split_once('\n')?.0.to_owned())
        })
    }

    fn console(&mut self) -> SocketAddr {
        let address = self.after("The console is at http://");
        address.trim_end_matches('/').parse().expect("an address")
    }

    fn wait(&mut self) -> ExitStatus {
        wait::until("the demo ends", WITHIN, || {
            self.child.try_wait().expect("a child can be waited for")
        })
    }

    /// Sends a signal, and checks that no node and no file is left.
    fn stop(mut self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("a child can be signalled");
        assert!(self.wait().success(), "{}", self.text());
        let text = self.text();
        let nodes = text.lines().filter_map(|line| line.split_once(", http://"));
        let nodes: Vec<&str> = nodes.map(|(_, address)| address).collect();
        assert!(nodes.len() >= 3, "{text}");
        for address in nodes {
            assert!(TcpStream::connect(address).is_err(), "{address} listens");
        }
        assert_eq!(files_in(&self.temporary), 0, "data is left behind");
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            kill_process(Pid::from_child(&self.child), Signal::TERM).ok();
            self.child.wait().ok();
        }
    }
}

fn files_in(directory: &Path) -> usize {
    let entries = fs::read_dir(directory);
    entries.expect("the directory can be read").count()
}

/// Polls a route until its answer passes the check.
fn until(http: &mut Client, target: &str, check: impl Fn(&Value) -> bool) -> Value {
    wait::until(target, WITHIN, || {
        let answer = http.get(target);
        (answer.status == 200).then(|| answer.json()).filter(&check)
    })
}

#[test]
fn the_demo_has_what_it_invites_to_try_and_cleans_up() {
    // The preferred port is busy, through this listener or another.
    let _busy = TcpListener::bind("127.0.0.1:8080");
    let directory = temp_dir();
    let mut demo = Demo::start(directory.path(), &[]);
    let console = demo.console();
    assert_ne!(console.port(), 8080);
    let http = &mut Client::new(console);
    assert!(http.get("/").text().contains("console/app/main.js"));

    let insert = demo.after("/#/aggregates/account/ada/what-if?insert=");
    let insert = percent_decode_str(&insert).decode_utf8_lossy();
    let question = format!(r#"{{"insert": {insert}}}"#);
    let question = Request::post("/v1/aggregates/account/ada/what-if", question);
    let outcomes = client::expect_success(http, &question).json();
    assert_eq!(outcomes["actual"]["balance_cents"], 41212);
    assert_eq!(outcomes["hypothetical"]["balance_cents"], 51515);

    until(http, "/v1/views/transfers/refunded", |answer| {
        answer["status"] == "refunded"
    });
    for view in ["customers", "maintenance_jobs", "prescriptions", "seats"] {
        until(http, &format!("/v1/views/{view}"), |page| {
            page["rows"][0].is_object()
        });
    }
    // The initial data has one order; the others are traffic.
    until(http, "/v1/views/orders", |page| page["rows"][1].is_object());
    // Three standing orders, and the seats.
    until(http, "/v1/effects", |page| {
        page["totals"]["timers"].as_u64() > Some(3)
    });
    until(http, "/v1/views/accounts/acme!savings", |row| {
        row["balance_cents"] == 120_000
    });
    until(http, "/v1/aggregates/customer/otto/erasure", |erasure| {
        erasure["state"] == "erased"
    });
    until(http, "/v1/backup", |backup| backup["state"] == "running");

    client::store(http, &client::deposit("grace", 1_000_000).key("large"));
    let letters = "/v1/subscriptions/billing/dead-letters";
    let parked = until(http, letters, |page| page["dead_letters"][0].is_object());
    let id = parked["dead_letters"][0]["id"].as_str().expect("an id");
    client::expect_success(http, &Request::post(&format!("{letters}/{id}/retry"), ""));
    until(http, "/v1/subscriptions/billing", |billing| {
        billing["parked"] == 0 && billing["unavailable_shards"][0].is_null()
    });

    demo.stop(Signal::INT);
    assert_eq!(files_in(directory.path()), 2, "it wrote outside TMPDIR");
}

#[test]
fn the_demo_starts_a_killed_node_again() {
    let directory = temp_dir();
    let wanted = ports::free_address();
    let mut demo = Demo::start(directory.path(), &["--port", &wanted.port().to_string()]);
    assert_eq!(demo.console(), wanted);
    let process = demo.after("kill -9 ").parse().ok().and_then(Pid::from_raw);
    kill_process(process.expect("a process id"), Signal::KILL).expect("the node runs");
    let http = &mut Client::new(wanted);
    for state in ["unreachable", "connected"] {
        until(http, "/v1/cluster", |cluster| {
            cluster["members"][2]["state"] == state
        });
    }
    assert!(demo.text().contains("Node 3 ended"), "{}", demo.text());
    demo.stop(Signal::TERM);
}

#[test]
fn the_demo_names_a_requested_port_that_is_busy() {
    let directory = temp_dir();
    let busy = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = busy.local_addr().expect("it has an address");
    let mut demo = Demo::start(directory.path(), &["--port", &address.port().to_string()]);
    assert_eq!(demo.wait().code(), Some(1));
    let text = demo.text();
    assert!(text.contains(&format!("listen at {address}")), "{text}");
    assert_eq!(files_in(&demo.temporary), 0, "data is left behind");
}
