//! Reads the views at all nodes while an operation and its rebuilds go on.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use harness::http::{Client, Request};
use jiff::Timestamp;
use serde_json::Value;

use super::fold::VIEWS;
use super::operations::Run;

const READ_INTERVAL: Duration = Duration::from_millis(15);

/// Filters `bill_lines` to one person, because only a single page is a consistent snapshot.
pub(super) fn target(view: &str) -> String {
    match view {
        "bill_lines" => format!("/v1/views/{view}?limit=1000&person=bob"),
        _ => format!("/v1/views/{view}?limit=1000"),
    }
}

/// Whether [`target`] asks for this row.
pub(super) fn is_read(view: &str, row: &Value) -> bool {
    view != "bill_lines" || row["person"] == "bob"
}

pub(super) struct Answer {
    pub(super) view: &'static str,
    pub(super) node: u64,
    pub(super) page: Value,
    pub(super) asked: Timestamp,
    /// By shard, the positions that the node was known to have heard of, although its view may not have them.
    pub(super) heard: Option<BTreeMap<u64, u64>>,
}

impl Answer {
    /// Sends a request that must succeed.
    pub(super) fn read(run: &Run, view: &'static str, node: u64, request: &Request) -> Self {
        let asked = Timestamp::now();
        Self {
            view,
            node,
            page: run.cluster.store_at(node, request).json(),
            asked,
            heard: None,
        }
    }
}

/// Its thread ends when it is dropped.
pub(super) struct Reader {
    running: Sender<()>,
    thread: JoinHandle<Vec<Answer>>,
}

impl Reader {
    /// Each answer has at least the events up to the positions `after`.
    pub(super) fn start(addresses: Vec<SocketAddr>, after: &[String]) -> Self {
        let (running, stopped) = mpsc::channel::<()>();
        let fresh = format!("&after={}&wait=20ms", after.join(","));
        let thread = thread::spawn(move || {
            let mut clients: Vec<Client> = addresses.into_iter().map(Client::new).collect();
            let (mut answers, mut turn) = (Vec::new(), 0_usize);
            while stopped.recv_timeout(READ_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let (view, at) = (
                    VIEWS[turn % VIEWS.len()].name,
                    turn / VIEWS.len() % clients.len(),
                );
                let request = Request::get(&format!("{}{fresh}", target(view)));
                let asked = Timestamp::now();
                // The node or its store may be down.
                if let Ok(response) = clients[at].try_send(&request)
                    && response.status == 200
                {
                    let (node, page) = (at as u64 + 1, response.json());
                    answers.push(Answer {
                        view,
                        node,
                        page,
                        asked,
                        heard: None,
                    });
                }
                turn += 1;
            }
            answers
        });
        Self { running, thread }
    }

    pub(super) fn finish(self) -> Vec<Answer> {
        drop(self.running);
        self.thread.join().expect("the reader has not panicked")
    }
}
