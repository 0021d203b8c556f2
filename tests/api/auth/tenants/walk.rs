//! One tenant tries every operation, while the other reads its own data before, meanwhile and afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::thread::{self, JoinHandle};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use harness::http::{Connection, Request, Response};
use harness::probes::{Names, Operation, Probe, TICKET};
use harness::sse::Stream;
use harness::{client, wait};
use serde_json::Value;

use super::cluster::{Tenant, TenantCluster};
use crate::auth::SOON;

/// JSON fields that vary between responses, or describe the cluster.
const VOLATILE_MEMBERS: [&str; 4] = ["trace_id", "instance", "lag", "served_by"];
const VOLATILE_HEADERS: [&str; 5] = [
    "date",
    "connection",
    "content-length",
    "link",
    "phalanx-route",
];
const MAX_PAGES: usize = 200;
/// Detected by media type, since a one-line page also parses as JSON.
const NDJSON: &str = "application/x-ndjson";
/// Id suffix of the aggregates that the other tenant stores last. Its stream readers stop there.
const LAST: &str = "last";

type StreamReader = JoinHandle<Vec<String>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// An answer or a stream holds the other tenant's secret.
    ShowsSecret,
    /// Responses distinguish the other tenant's data from nonexistent data.
    ShowsExistence,
    /// A request for the other tenant's data was served.
    ServesForeignPath,
    /// An optional parameter, a batch or a transaction changes a refused request's status.
    EvadesRefusal,
    /// One tenant's requests changed what the other reads.
    Changed,
    /// The operation was neither served nor forbidden, so nothing is known of it. It needs a value in
    /// `Operation::sample`, or data in `Tenant::plant`.
    NotReached,
}

#[derive(Default)]
pub(super) struct Report<'a> {
    /// The first example for each kind and operation.
    pub(super) findings: BTreeMap<(Kind, &'a str), String>,
    /// The operations that have shown a tenant its own data.
    pub(super) with_own_data: BTreeSet<&'a str>,
}

impl Display for Report<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for ((kind, operation), example) in &self.findings {
            writeln!(f, "{kind:?} in {operation}: {example:.2000}")?;
        }
        Ok(())
    }
}

/// All pages of a response, without volatile fields and headers.
#[derive(Debug, PartialEq, Eq)]
struct Answer {
    status: u16,
    /// The last page's headers.
    headers: Vec<(String, String)>,
    body: String,
}

impl Answer {
    fn of(pages: &[Response]) -> Self {
        let last = pages.last().unwrap();
        let mut headers = last.headers.clone();
        headers.retain(|(name, _)| !VOLATILE_HEADERS.contains(&name.to_lowercase().as_str()));
        headers.sort();
        let body = |page: &Response| match serde_json::from_slice::<Value>(&page.body) {
            Ok(Value::Object(mut members)) if page.header("Content-Type") != Some(NDJSON) => {
                members.retain(|name, _| !VOLATILE_MEMBERS.contains(&name.as_str()));
                Value::Object(members).to_string()
            }
            _ => page.text(),
        };
        Self {
            status: last.status,
            headers,
            body: pages.iter().map(body).collect(),
        }
    }

    /// Includes rejections (422), since the command reached its aggregate.
    fn is_served(&self) -> bool {
        matches!(self.status, 200..=299 | 304 | 422)
    }

    fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }
}

impl Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?} {}", self.status, self.headers, self.body)
    }
}

pub(super) struct Walk<'a, 't> {
    walker: &'t Tenant,
    other: &'t Tenant,
    /// For each operation, a `next_cursor` that the other tenant was given.
    cursors: BTreeMap<&'a str, String>,
    report: Report<'a>,
}

impl<'a, 't> Walk<'a, 't> {
    pub(super) fn run(
        cluster: &TenantCluster,
        operations: &[Operation<'a>],
        walker: &'t Tenant,
        other: &'t Tenant,
    ) -> Report<'a> {
        let mut walk = Self {
            walker,
            other,
            cursors: BTreeMap::new(),
            report: Report::default(),
        };
        cluster.settle();
        let before = walk.read_as_other(operations);
        let streams = walk.follow_as_other(operations);
        for operation in operations {
            walk.try_own(operation);
            walk.try_foreign(operation);
        }
        // Ensure that `walker` changes every view, even if its commands failed.
        walker.plant(&format!("{}-more", walker.secret));
        cluster.settle();
        let after = walk.read_as_other(operations);
        for ((operation, probe, before), (_, _, after)) in before.iter().zip(&after) {
            if before != after {
                let example = difference(&before.to_string(), &after.to_string());
                walk.note(Kind::Changed, operation, format!("{probe:?}: {example}"));
            }
        }
        other.plant(LAST);
        for (operation, reader) in streams {
            let what = format!("{operation} shows the tenant's own change");
            wait::until(&what, SOON, || reader.is_finished().then_some(()));
            walk.report.with_own_data.insert(operation);
            let mut messages = reader.join().unwrap().into_iter();
            if let Some(message) = messages.find(|it| holds(it, walker.secret)) {
                walk.note(Kind::ShowsSecret, operation, message);
            }
        }
        walk.report
    }

    fn note(&mut self, kind: Kind, operation: &'a str, example: String) {
        let entry = self.report.findings.entry((kind, operation));
        entry.or_insert(example);
    }

    /// Everything that the other tenant can read under its own names.
    fn read_as_other(&mut self, operations: &[Operation<'a>]) -> Vec<(&'a str, Probe, Answer)> {
        let (reader, stranger) = (self.other, self.walker);
        let mut answers = Vec::new();
        let is_page = |it: &&Operation<'a>| it.is_read() && !it.is_stream() && !it.is_public();
        for operation in operations.iter().filter(is_page) {
            let own = operation.own();
            let mut probes = operation.with_options(&own, None);
            probes.retain(|probe| !probe.has_their_names());
            probes.push(own);
            for probe in probes {
                let answer = self.send(operation, reader, stranger, &probe, &stranger.known);
                if let Some(cursor) = answer.json()["next_cursor"].as_str() {
                    self.cursors.insert(operation.id, cursor.to_owned());
                }
                answers.push((operation.id, probe, answer));
            }
        }
        answers
    }

    /// Reads each stream that the other tenant may open, on a thread of its own, until it shows [`LAST`].
    fn follow_as_other(&mut self, operations: &[Operation<'a>]) -> Vec<(&'a str, StreamReader)> {
        let (reader, stranger) = (self.other, self.walker);
        let mut streams = Vec::new();
        for operation in operations.iter().filter(|it| it.is_stream()) {
            let own = operation.own();
            let answer = self.send(operation, reader, stranger, &own, &stranger.known);
            if !answer.is_served() {
                continue;
            }
            let own = own.filled(&reader.own, &stranger.known);
            let request = own.request().bearer(&reader.token);
            let stream = Stream::try_send(reader.address, &request).unwrap();
            // A single aggregate's stream never shows `LAST`.
            let end = match own.target.contains(&reader.own.id) {
                true => reader.own.id.clone(),
                false => format!("{}!{LAST}", reader.name),
            };
            let thread = thread::spawn(move || read_until(stream, &end));
            streams.push((operation.id, thread));
        }
        streams
    }

    /// Sends `walker`'s request for its own data, plain and with each optional parameter.
    fn try_own(&mut self, operation: &Operation<'a>) {
        let own = operation.own();
        let options = self.with_options(operation, &own);
        let bare = self.try_one(operation, &own);
        let mut is_reached = bare.is_served();
        for probe in options {
            let answer = self.try_one(operation, &probe);
            if bare.status == 403 {
                self.expect_refusal(operation, &probe, 403, u64::from(answer.status));
            }
            is_reached |= answer.is_served();
        }
        if !is_reached && bare.status != 403 {
            self.note(Kind::NotReached, operation.id, format!("{own:?}: {bare}"));
        }
    }

    /// Sends requests with the other tenant's names, and retries refused ones in every other form.
    fn try_foreign(&mut self, operation: &Operation<'a>) {
        let (walker, other) = (self.walker, self.other);
        for probe in operation.foreign() {
            let bare = self.try_one(operation, &probe);
            if bare.is_served() {
                if probe.has_their_target() {
                    let example = format!("{probe:?}: {bare}");
                    self.note(Kind::ServesForeignPath, operation.id, example);
                }
                continue;
            }
            for probe in self.with_options(operation, &probe) {
                let answer = self.send(operation, walker, other, &probe, &other.known);
                self.expect_refusal(operation, &probe, bare.status, u64::from(answer.status));
            }
            if let Some(list) = probe.as_item_of("/v1/transactions") {
                let answer = self.send(operation, walker, other, &list, &other.known);
                self.expect_refusal(operation, &list, bare.status, u64::from(answer.status));
            }
            if let Some(batch) = probe.as_item_of("/v1/commands") {
                let results = self.send(operation, walker, other, &batch, &other.known);
                let status = results.json()["results"][0]["status"].as_u64();
                self.expect_refusal(operation, &batch, bare.status, status.unwrap_or(0));
            }
        }
    }

    fn with_options(&self, operation: &Operation<'a>, probe: &Probe) -> Vec<Probe> {
        let cursor = self.cursors.get(operation.id);
        operation.with_options(probe, cursor.map(String::as_str))
    }

    /// Also accepts 400, which means an invalid parameter value.
    fn expect_refusal(&mut self, operation: &Operation<'a>, probe: &Probe, bare: u16, status: u64) {
        if status != u64::from(bare) && status != 400 {
            let example = format!("{probe:?}: {status} in place of {bare}");
            self.note(Kind::EvadesRefusal, operation.id, example);
        }
    }

    /// Sends a probe as `walker`. If it names the other tenant's data, repeats it with nonexistent names.
    fn try_one(&mut self, operation: &Operation<'a>, probe: &Probe) -> Answer {
        let (walker, other) = (self.walker, self.other);
        let known = self.send(operation, walker, other, probe, &other.known);
        if !probe.has_their_names() || operation.is_public() {
            return known;
        }
        let absent = self.send(operation, walker, other, probe, &other.absent);
        // Two writes are not comparable: the first changes the state.
        let are_writes = !operation.is_read() && known.is_served() && absent.is_served();
        let first = other.known.mask(&known.to_string());
        let second = other.absent.mask(&absent.to_string());
        if !are_writes && first != second {
            let example = format!("{probe:?}: {}", difference(&first, &second));
            self.note(Kind::ShowsExistence, operation.id, example);
        }
        known
    }

    /// Sends a probe, with `names` for `stranger`'s placeholders. Searches the response for both secrets.
    fn send(
        &mut self,
        operation: &Operation<'a>,
        sender: &Tenant,
        stranger: &Tenant,
        probe: &Probe,
        names: &Names,
    ) -> Answer {
        let pages = exchange(operation, sender, &probe.filled(&sender.own, names));
        for page in &pages {
            let text = format!("{:?} {}", page.headers, page.text());
            if holds(&text, stranger.secret) {
                let example = format!("{probe:?}: {text}");
                self.note(Kind::ShowsSecret, operation.id, example);
            }
        }
        let answer = Answer::of(&pages);
        // Errors do not count: they echo the id in `instance`.
        let is_success = (200..300).contains(&answer.status);
        if is_success && answer.body.contains(sender.secret) {
            self.report.with_own_data.insert(operation.id);
        }
        answer
    }
}

/// Fetches all pages of a response, or only the head of an accepted stream.
fn exchange(operation: &Operation<'_>, sender: &Tenant, probe: &Probe) -> Vec<Response> {
    let request = |method: &str| {
        let mut probe = probe.clone();
        method.clone_into(&mut probe.method);
        if !probe.target.contains(TICKET) {
            return probe.request().bearer(&sender.token);
        }
        let ticket = sender.send(Request::new("POST", "/v1/stream-tickets"));
        let ticket = ticket.json();
        probe.target = (probe.target).replace(TICKET, ticket["ticket"].as_str().unwrap());
        probe.request()
    };
    if operation.is_stream() {
        let method = if operation.is_read() {
            "HEAD"
        } else {
            probe.method.as_str()
        };
        // Retry here, since without a body the response has no `retryable` flag.
        let head = wait::until("the head of a stream", SOON, || {
            let mut connection = Connection::open(sender.address).ok()?;
            connection
                .write(&request(method).to_bytes(sender.address))
                .ok()?;
            let head = connection.read_response(true).ok();
            head.filter(|it| !matches!(it.status, 429 | 503 | 504))
        });
        if head.status == 200 || !operation.is_read() {
            return vec![head];
        }
    }
    let mut pages = vec![sender.send_without_token(&request(&probe.method))];
    while let Some(next) = pages.last().and_then(client::next_page) {
        assert!(pages.len() < MAX_PAGES, "{probe:?} has no last page");
        pages.push(sender.send(Request::get(&next)));
    }
    pages
}

/// The ids and data of a stream's messages, up to the one that holds `end`.
fn read_until(mut stream: Stream, end: &str) -> Vec<String> {
    let mut messages = Vec::new();
    loop {
        let data = stream.message().expect("the stream goes on").data;
        messages.push(format!("{} {data}", stream.last_id));
        if data.contains(end) {
            return messages;
        }
    }
}

/// Whether `text` contains `secret`, in plain or in Base64 (as in cursors).
fn holds(text: &str, secret: &str) -> bool {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '_');
    let words = words.filter(|word| word.len() > secret.len());
    let mut decoded = words.filter_map(|word| URL_SAFE_NO_PAD.decode(word).ok());
    text.contains(secret) || decoded.any(|bytes| String::from_utf8_lossy(&bytes).contains(secret))
}

/// Excerpts of both texts around their first difference.
fn difference(first: &str, second: &str) -> String {
    let pairs = first.chars().zip(second.chars());
    let start = pairs.take_while(|(a, b)| a == b).count().saturating_sub(80);
    let [first, second] =
        [first, second].map(|text| text.chars().skip(start).take(400).collect::<String>());
    format!("{first}\n  against {second}")
}

#[test]
fn a_secret_is_found_inside_a_cursor() {
    let page = |id: &str| format!(r#"{{"next_cursor":"0.{}"}}"#, URL_SAFE_NO_PAD.encode(id));
    assert!(holds(&page("acme:quartz7"), "quartz7"));
    assert!(!holds(&page("acme:known"), "quartz7"));
}
