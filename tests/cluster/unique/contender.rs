//! A client that changes, swaps and erases the users of its own partition, and records what happens.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use harness::client::next_page;
use harness::erasure::erase_request;
use harness::http::{Client, Request};
use harness::unique::history::{Operation, Outcome, Streams, Write};
use harness::unique::{set, set_together};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

const HANDLES: [&str; 6] = ["ada", "alan", "barbara", "edsger", "grace", "leslie"];
/// The key of the made-up operation that stands for a user's restored events.
const RESTORED: &str = "restored";

/// What all contenders did in one timeline. The counts only pace the test.
#[derive(Default)]
pub(super) struct SharedHistory {
    pub(super) operations: Mutex<Vec<Operation>>,
    pub(super) streams: Mutex<Streams>,
    pub(super) takeovers: AtomicU64,
    pub(super) swaps: AtomicU64,
    pub(super) rejections: AtomicU64,
    pub(super) erased_holders: AtomicU64,
    pub(super) is_closing: AtomicBool,
    moment: AtomicU64,
    /// The contender that had each handle last.
    owners: Mutex<BTreeMap<String, usize>>,
}

impl SharedHistory {
    fn next_moment(&self) -> u64 {
        self.moment.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// Sends and records a request. Returns whether it was stored.
    fn send(&self, http: &mut Client, request: Request, key: &str, writes: Vec<Write>) -> bool {
        let began = self.next_moment();
        let answer = http.send(&request.key(key));
        let ended = self.next_moment();
        let outcome = if matches!(answer.status, 200 | 201) {
            Outcome::Stored
        } else {
            assert_eq!(
                answer.json()["rejection"],
                "value-taken",
                "{}",
                answer.text()
            );
            self.rejections.fetch_add(1, Ordering::SeqCst);
            Outcome::Taken
        };
        let key = key.to_owned();
        self.operations.lock().push(Operation {
            key,
            writes,
            began,
            ended,
            outcome,
        });
        outcome == Outcome::Stored
    }

    fn note_stored(&self, id: &str, key: &str) {
        self.streams
            .lock()
            .entry(id.to_owned())
            .or_default()
            .push(key.to_owned());
    }

    /// Notes the keys of a user's events in this timeline. Returns whether it exists.
    fn note_stream(&self, http: &mut Client, user: &User) -> bool {
        let events = event_data(http, &user.id);
        for data in &events[user.restored_events..] {
            self.note_stored(&user.id, data["key"].as_str().expect("a key"));
        }
        !events.is_empty()
    }
}

struct User {
    id: String,
    handles: Vec<String>,
    restored_events: usize,
}

pub(super) struct Contender {
    number: usize,
    random: StdRng,
    /// Every user id that this client has used, in any timeline.
    ids: Vec<String>,
    users: Vec<User>,
}

impl Contender {
    pub(super) fn new(number: usize, seed: u64) -> Self {
        Self {
            number,
            random: StdRng::seed_from_u64(seed),
            ids: Vec::new(),
            users: Vec::new(),
        }
    }

    /// Works until `ledger.is_closing` is set.
    pub(super) fn run(mut self, mut http: Client, ledger: &SharedHistory) -> Self {
        self.adopt_restored(&mut http, ledger);
        while !ledger.is_closing.load(Ordering::SeqCst) {
            while self.users.len() < 2 {
                let id = format!("team{}!{}", self.number, self.ids.len());
                self.ids.push(id.clone());
                self.users.push(User {
                    id,
                    handles: Vec::new(),
                    restored_events: 0,
                });
            }
            let chosen = self.random.random_range(0..self.users.len());
            self.users.swap(0, chosen);
            let wanted = self.random_handles();
            let [own, other] = [0, 1].map(|index| self.users[index].handles.clone());
            match self.random.random_range(0..20) {
                0 => self.erase(&mut http, ledger),
                1..=3 => {
                    ledger
                        .swaps
                        .fetch_add(u64::from(own != other), Ordering::SeqCst);
                    self.change(&mut http, ledger, &[other, own]);
                }
                // A move that is undone if the new handles are taken.
                4..=6 if wanted.iter().all(|it| !own.contains(it)) => {
                    self.change(&mut http, ledger, &[wanted, own]);
                }
                _ => self.change(&mut http, ledger, &[wanted]),
            }
        }
        for user in self.users.drain(..) {
            ledger.note_stream(&mut http, &user);
        }
        self
    }

    /// Records the restored states as written at moment 0, so that the check compares them too.
    fn adopt_restored(&mut self, http: &mut Client, ledger: &SharedHistory) {
        for id in &self.ids {
            let events = event_data(http, id);
            let Some(last) = events.last() else { continue };
            let handles: Vec<String> =
                serde_json::from_value(last["handles"].clone()).expect("texts");
            ledger.note_stored(id, RESTORED);
            ledger.operations.lock().push(Operation {
                key: RESTORED.to_owned(),
                writes: vec![(id.clone(), handles.clone())],
                began: 0,
                ended: 0,
                outcome: Outcome::Stored,
            });
            self.users.push(User {
                id: id.clone(),
                handles,
                restored_events: events.len(),
            });
        }
    }

    fn random_handles(&mut self) -> Vec<String> {
        let count: usize = self.random.random_range(0..=2);
        let chosen = HANDLES.sample(&mut self.random, count);
        chosen.copied().map(String::from).collect()
    }

    fn new_key(&mut self) -> String {
        format!("{:x}", self.random.random::<u64>())
    }

    /// Sets the handles of the first user by a command, or of the first two by a transaction.
    fn change(&mut self, http: &mut Client, ledger: &SharedHistory, lists: &[Vec<String>]) {
        let key = self.new_key();
        let (mut changes, mut writes) = (Vec::new(), Vec::new());
        for (user, handles) in self.users.iter().zip(lists) {
            changes.push((user.id.as_str(), json!({"handles": handles, "key": key})));
            writes.push((user.id.clone(), handles.clone()));
        }
        let request = match changes.as_slice() {
            [(id, fields)] => set(id, fields),
            both => set_together(both),
        };
        if !ledger.send(http, request, &key, writes) {
            return;
        }
        for (user, handles) in self.users.iter_mut().zip(lists) {
            user.handles.clone_from(handles);
        }
        for handle in lists.concat() {
            let former = ledger.owners.lock().insert(handle, self.number);
            if former.is_some_and(|it| it != self.number) {
                ledger.takeovers.fetch_add(1, Ordering::SeqCst);
            }
        }
    }

    fn erase(&mut self, http: &mut Client, ledger: &SharedHistory) {
        let (user, key) = (self.users.swap_remove(0), self.new_key());
        if ledger.note_stream(http, &user) {
            let request = erase_request(&format!("user/{}", user.id));
            ledger.send(http, request, &key, vec![(user.id.clone(), Vec::new())]);
            ledger.note_stored(&user.id, &key);
            ledger
                .erased_holders
                .fetch_add(u64::from(!user.handles.is_empty()), Ordering::SeqCst);
        }
    }
}

/// The data of a user's events; none if it is erased.
fn event_data(http: &mut Client, id: &str) -> Vec<Value> {
    let mut next = Some(format!("/v1/aggregates/user/{id}/events?limit=1000"));
    let mut all = Vec::new();
    while let Some(target) = next {
        let page = http.get(&target);
        assert!(matches!(page.status, 200 | 404 | 410), "{}", page.text());
        let events = page.json();
        all.extend(
            events
                .as_array()
                .into_iter()
                .flatten()
                .map(|it| it["data"].clone()),
        );
        next = next_page(&page);
    }
    all
}
