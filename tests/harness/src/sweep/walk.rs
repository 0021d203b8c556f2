//! Sends every operation as one role, and notes which markers the answers hold.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::Value;

use super::{MARKERS, SEARCHER, Sweep, by};
use crate::cluster::SOON;
use crate::http::{Client, Request};
use crate::probes::{Names, Operation, Probe, TICKET};
use crate::wait;

/// Parts of the ids of operations that remove failures or stop work, in the order in which these run: after all others.
const DESTRUCTIVE: [&str; 9] = [
    "acknowledge",
    "reject",
    "skip",
    "discard",
    "rebuild",
    "Purge",
    "pause",
    "delete",
    "Node",
];

/// A stream that stays open until the role has sent all its requests.
struct OpenStream<'a> {
    operation: Operation<'a>,
    target: String,
    socket: TcpStream,
    received: Vec<u8>,
}

#[derive(Default)]
pub(super) struct Walk {
    /// By marker and operation id: the operation's template, and the first answer.
    pub(super) shown: BTreeMap<(&'static str, String), (String, String)>,
    /// By operation id, the last answer that did not get to the operation's work.
    pub(super) refused: BTreeMap<String, String>,
    pub(super) reached: BTreeSet<String>,
}

impl Walk {
    /// Reads the streams until they have shown the `controls`, each a marker and an operation's id.
    pub(super) fn run(
        sweep: &Sweep,
        document: &Value,
        role: &str,
        controls: &[(&'static str, &str)],
    ) -> Self {
        let mut operations = Operation::all(document);
        if role == SEARCHER {
            operations.retain(|it| it.template.starts_with("/v1/events/"));
        }
        // What acts on one item comes before what acts on all.
        operations.sort_by_key(|it| {
            let rank = DESTRUCTIVE.iter().position(|word| it.id.contains(word));
            (
                !it.is_read(),
                rank,
                Reverse(it.template.matches('{').count()),
            )
        });
        let mut walk = Self::default();
        let (mut http, mut streams) = (Client::new(sweep.address), Vec::new());
        let mut send = |walk: &mut Self, id: &str, template: &str, request: Request| {
            let answer = http.send_once(&by(role, request.clone()));
            let text = format!("{:?} {}", answer.headers, answer.text());
            walk.note(id, template, &request.target, answer.status, &text);
        };
        for request in sweep.own_routes.iter().filter(|_| role != SEARCHER) {
            send(&mut walk, "own route", "", request.clone());
        }
        for operation in operations {
            for probe in probes(operation, &sweep.scenes) {
                if !operation.is_stream() {
                    send(&mut walk, operation.id, operation.template, probe.request());
                    continue;
                }
                let mut socket = TcpStream::connect(sweep.address).unwrap();
                let request = by(role, probe.request()).to_bytes(sweep.address);
                socket.write_all(&request).unwrap();
                // Waits for the head, which limits the requests in flight.
                socket.peek(&mut [0]).unwrap();
                socket.set_nonblocking(true).unwrap();
                streams.push(OpenStream {
                    operation,
                    target: probe.target,
                    socket,
                    received: Vec::new(),
                });
            }
        }
        let is_streamed = |id: &str| streams.iter().any(|it| it.operation.id == id);
        let controls: Vec<_> = controls.iter().filter(|it| is_streamed(it.1)).collect();
        wait::poll(SOON, || {
            streams.iter_mut().for_each(|stream| walk.read(stream));
            controls.iter().all(|it| walk.has_shown(**it)).then_some(())
        });
        walk
    }

    pub(super) fn has_shown(&self, (marker, id): (&'static str, &str)) -> bool {
        self.shown.contains_key(&(marker, id.to_owned()))
    }

    fn read(&mut self, stream: &mut OpenStream<'_>) {
        // This fails once nothing more has arrived.
        drop(stream.socket.read_to_end(&mut stream.received));
        let text = String::from_utf8_lossy(&stream.received);
        let status = text.split(' ').nth(1).unwrap().parse().unwrap();
        let Operation { id, template, .. } = stream.operation;
        self.note(id, template, &stream.target, status, &text);
    }

    fn note(&mut self, id: &str, template: &str, target: &str, status: u16, text: &str) {
        if matches!(status, 400 | 403 | 404 | 429) {
            self.refused
                .insert(id.to_owned(), format!("{target}: {text}"));
        } else {
            self.reached.insert(id.to_owned());
        }
        for marker in MARKERS {
            if let Some(at) = text.find(marker) {
                let excerpt = &text[text.floor_char_boundary(at.saturating_sub(200))..at];
                let example = format!("{target}: {status} ...{excerpt}{marker}");
                let entry = self.shown.entry((marker, id.to_owned()));
                entry.or_insert((template.to_owned(), example));
            }
        }
    }
}

/// The operation's distinct requests: for each scene a plain one, and one for each optional parameter.
fn probes<'a>(operation: Operation<'a>, scenes: &'a [Value]) -> Vec<Probe> {
    let (mut seen, mut all) = (BTreeSet::new(), Vec::new());
    // An id such as `vault.read` names an instance of a general operation, which is tried with the options. Only a view's
    // instance has options of its own.
    let owner = operation.id.split_once('.').map(|(owner, _)| owner);
    let has_options = matches!(owner, None | Some("views"));
    let is_general = matches!(owner, None | Some("transactions" | "inboxes"));
    for scene in scenes {
        let kind = scene["type"].as_str().unwrap();
        if !is_general && !operation.id.contains(kind) {
            continue;
        }
        let names = Names {
            id: scene["id"].as_str().unwrap().to_owned(),
            ..Names::default()
        };
        let operation = operation.with_values(scene);
        let plain = operation.own();
        let mut variants = operation.with_options(&plain, None);
        variants.retain(|it| has_options && !it.target.contains(TICKET));
        for probe in [plain].into_iter().chain(variants) {
            let probe = probe.filled(&names, &names);
            if seen.insert(probe.clone()) {
                all.push(probe);
            }
        }
    }
    all
}
