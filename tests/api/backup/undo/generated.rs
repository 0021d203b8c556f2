//! Undoes the erasures of generated histories, and compares the result with a plain model. Each case has members and
//! values of its own, so that one backup holds them all.

use std::collections::{BTreeMap, BTreeSet};

use harness::backup::{point, state};
use harness::client::expect_success;
use harness::http::{Client, Request};
use harness::{number_from_env, seeded};
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use super::{BackupSite, act, claims, erase, request, serving, settle, tell, undo, verify};

const MEMBERS: usize = 5;
const STEPS: usize = 12;

/// What a member's erasure does to others, besides releasing the case's name.
#[derive(Debug, Clone, Copy)]
enum Hook {
    Note(usize),
    /// A note to the first member, which sends one to the second.
    Relay(usize, usize),
    ClearEmail(usize),
    Erase(usize),
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Subject {
    Member(usize),
    Name,
}

#[derive(Debug, Clone, Copy)]
enum Change {
    Note(usize),
    Email(bool),
    Owner(Option<usize>),
    /// Changes no state that is compared.
    Other,
    /// Stores no event, but relies on the subject's state.
    Read,
}

/// One effect of an erasure, with all that follows from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Branch {
    Hook(usize),
    Release(usize),
}

#[derive(Debug)]
struct Entry {
    subject: Subject,
    change: Change,
    branch: Option<Branch>,
}

#[derive(Debug, Default)]
struct World {
    notes: [Vec<usize>; MEMBERS],
    has_email: [bool; MEMBERS],
    owner: Option<usize>,
}

impl World {
    fn after<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Self {
        let mut world = Self::default();
        for entry in entries {
            match (entry.subject, entry.change) {
                (Subject::Member(member), Change::Note(note)) => world.notes[member].push(note),
                (Subject::Member(member), Change::Email(has)) => world.has_email[member] = has,
                (_, Change::Owner(owner)) => world.owner = owner,
                _ => {}
            }
        }
        world
    }
}

/// A few members that contend for one e-mail address, which is a unique value, and for the claim of one name.
#[derive(Debug, Default)]
struct Case {
    value: String,
    hooks: Vec<Hook>,
    log: Vec<Entry>,
    erased: BTreeSet<usize>,
    last_with_email: Option<usize>,
    /// The erased members from which the address was taken over.
    taken_over: Vec<usize>,
}

impl Case {
    fn generate(http: &mut Client, random: &mut StdRng, number: u64) -> Self {
        let mut case = Self {
            value: format!("case{number}"),
            ..Self::default()
        };
        for member in 0..MEMBERS {
            let [a, b] = [(); 2].map(|()| random.random_range(0..MEMBERS));
            let hooks = [
                Hook::Note(a),
                Hook::Relay(a, b),
                Hook::ClearEmail(a),
                Hook::Erase(a),
            ];
            case.create(http, member, hooks[random.random_range(0..hooks.len())]);
        }
        for _ in 0..STEPS {
            let member = random.random_range(0..MEMBERS);
            if !case.erased.contains(&member) {
                case.step(http, member, random.random_range(0..8));
            }
        }
        case
    }

    /// Members 0 and 1 share a partition, for transactions.
    fn id(&self, member: usize) -> String {
        let separator = if member < 2 { '!' } else { '-' };
        format!("{}{separator}{member}", self.value)
    }

    fn name(&self, member: usize) -> String {
        format!("member/{}", self.id(member))
    }

    fn create(&mut self, http: &mut Client, member: usize, hook: Hook) {
        let effect = match hook {
            Hook::Note(to) => tell(&self.id(to), json!({"note": member})),
            Hook::Relay(to, next) => {
                let effects = [tell(&self.id(next), json!({"note": member}))];
                tell(&self.id(to), json!({"note": member, "effects": effects}))
            }
            Hook::ClearEmail(of) => tell(&self.id(of), json!({"set": {"email": null}})),
            Hook::Erase(other) => json!({"erase": "member", "id": self.id(other)}),
        };
        let effects = [effect, json!({"release": "names", "value": self.value})];
        act(http, &self.id(member), json!({"set": {"onErase": effects}}));
        self.hooks.push(hook);
    }

    fn step(&mut self, http: &mut Client, member: usize, choice: u8) {
        let (id, note) = (self.id(member), MEMBERS + self.log.len());
        match choice {
            0 | 1 => {
                erase(http, &id);
                self.erase(member);
            }
            2 | 3 => {
                let answer = http.send(&request(&id, &json!({"set": {"email": self.value}})));
                assert_eq!(answer.status < 300, self.take_email(member), "{self:?}");
            }
            4 | 5 => {
                let claim = json!({"claim": "names", "value": self.value});
                act(http, &id, json!({"effects": [claim]}));
                self.store(member, Change::Other, None);
                if World::after(&self.log).owner.is_none() {
                    self.push(Subject::Name, Change::Owner(Some(member)), None);
                }
            }
            6 if member < 2 && !self.erased.contains(&(1 - member)) => {
                let item = |id: &str, command: &str, body: Value| json!({"aggregate_type": "member", "aggregate_id": id, "command": command, "body": body});
                let commands = [
                    item(&id, "Do", json!({"note": note})),
                    item(&self.id(1 - member), "Ignore", json!({})),
                ];
                let body = json!({"commands": commands}).to_string();
                expect_success(http, &Request::post("/v1/transactions", body));
                self.store(member, Change::Note(note), None);
                self.store(1 - member, Change::Read, None);
            }
            _ => {
                act(http, &id, json!({"note": note}));
                self.store(member, Change::Note(note), None);
            }
        }
    }

    fn push(&mut self, subject: Subject, change: Change, branch: Option<Branch>) {
        self.log.push(Entry {
            subject,
            change,
            branch,
        });
    }

    /// Returns whether the member accepts the change.
    fn store(&mut self, member: usize, change: Change, branch: Option<Branch>) -> bool {
        let accepts = !self.erased.contains(&member);
        if accepts {
            self.push(Subject::Member(member), change, branch);
        }
        accepts
    }

    fn take_email(&mut self, member: usize) -> bool {
        if let Some(former) = self.last_with_email.filter(|it| *it != member) {
            if self.erased.contains(&former) {
                self.taken_over.push(former);
            } else if World::after(&self.log).has_email[former] {
                return false;
            }
            self.store(former, Change::Read, None);
        }
        self.last_with_email = Some(member);
        self.store(member, Change::Email(true), None)
    }

    fn erase(&mut self, member: usize) {
        if !self.erased.insert(member) {
            return;
        }
        if World::after(&self.log).owner == Some(member) {
            let branch = Some(Branch::Release(member));
            self.push(Subject::Name, Change::Owner(None), branch);
        }
        let (note, branch) = (Change::Note(member), Some(Branch::Hook(member)));
        match self.hooks[member] {
            Hook::Note(to) => {
                self.store(to, note, branch);
            }
            Hook::Relay(to, next) => {
                if self.store(to, note, branch) {
                    self.store(next, note, branch);
                }
            }
            Hook::ClearEmail(of) => {
                self.store(of, Change::Email(false), branch);
            }
            Hook::Erase(other) => self.erase(other),
        }
    }

    /// The rule: all stays but the cascades, and of those each branch that something which stays has followed.
    fn kept(&self) -> Vec<&Entry> {
        let mut branches = BTreeSet::new();
        loop {
            let stays = |entry: &&Entry| entry.branch.is_none_or(|it| branches.contains(&it));
            let needed = self.log.iter().enumerate().find(|(index, entry)| {
                let mut later = self.log[*index..].iter().filter(stays);
                !stays(entry) && later.any(|it| it.subject == entry.subject)
            });
            match needed {
                Some((_, entry)) => branches.extend(entry.branch),
                None => return self.log.iter().filter(stays).collect(),
            }
        }
    }

    /// The entries of the restore's report, each with the name of its list.
    fn report(&self) -> Vec<(&'static str, Value)> {
        let taken = |member: usize, holder: Option<usize>| {
            let holders = Vec::from_iter(holder.map(|it| self.name(it)));
            json!({"aggregate": self.name(member), "holders": holders})
        };
        let shared = |member: &usize| ("shared_values", taken(*member, self.last_with_email));
        let mut report = Vec::from_iter(self.taken_over.iter().map(shared));
        let (owner, mut sequences) = (World::after(self.kept()).owner, [1; MEMBERS]);
        for entry in self.kept() {
            if let Some(Branch::Release(member)) = entry.branch {
                report.push(("lost_claims", taken(member, owner)));
            }
            let Subject::Member(member) = entry.subject else {
                continue;
            };
            sequences[member] += u64::from(!matches!(entry.change, Change::Read));
            if let Some(Branch::Hook(erased)) = entry.branch {
                let (aggregate, erasure) = (self.name(member), self.name(erased));
                let kept = json!({"aggregate": aggregate, "sequence_number": sequences[member], "command": "Do", "erasure": erasure});
                report.push(("kept_cascades", kept));
            }
        }
        report
    }

    fn dropped_events(&self) -> usize {
        let is_event = |it: &&Entry| it.subject != Subject::Name;
        self.log.iter().filter(is_event).count() - self.kept().into_iter().filter(is_event).count()
    }

    fn check(&self, http: &mut Client) {
        let world = World::after(self.kept());
        for member in 0..MEMBERS {
            let state = state(http, "member", &self.id(member)).unwrap();
            let email = world.has_email[member].then_some(&self.value);
            let expected = json!([world.notes[member], email]);
            let found = json!([state["notes"], state["email"]]);
            assert_eq!(found, expected, "member {member} of {self:?}");
        }
        let newcomer = self.id(MEMBERS);
        let is_free = claims(http, &newcomer, &self.value);
        assert_eq!(is_free, world.owner.is_none(), "{self:?}");
        let answer = http.send(&request(&newcomer, &json!({"set": {"email": self.value}})));
        let is_taken = world.has_email.contains(&true);
        assert_eq!(answer.status, if is_taken { 422 } else { 200 }, "{self:?}");
    }
}

fn sorted<'a>(entries: impl IntoIterator<Item = &'a Value>) -> Vec<String> {
    let mut texts = Vec::from_iter(entries.into_iter().map(|entry| {
        let fields = BTreeMap::from_iter(entry.as_object().unwrap());
        serde_json::to_string(&fields).unwrap()
    }));
    texts.sort();
    texts
}

#[test]
fn an_undo_drops_only_the_cascades_that_nothing_has_followed() {
    let (site, mut random) = (BackupSite::new(), seeded("undo"));
    let node = serving(&site);
    let http = &mut node.client();
    let numbers = 0..number_from_env("PHALANX_UNDO_CASES", 200);
    let cases = Vec::from_iter(numbers.map(|number| Case::generate(http, &mut random, number)));
    point(http, "end");
    drop(node);

    let expected = Vec::from_iter(cases.iter().flat_map(Case::report));
    let dropped: usize = cases.iter().map(Case::dropped_events).sum();
    for shards in ["2", "3"] {
        let (setup, report, _) = undo(&site, shards, 3);
        let node = setup.start();
        let http = &mut node.client();
        settle(http);
        for case in &cases {
            case.check(http);
        }
        verify(node, &setup);
        assert_eq!(report["left_out"][0]["events"], dropped, "{report}");
        for list in ["kept_cascades", "lost_claims", "shared_values"] {
            let wanted = sorted(expected.iter().filter(|it| it.0 == list).map(|it| &it.1));
            assert!(!wanted.is_empty(), "no case has {list}");
            assert_eq!(sorted(report["erasures"][list].as_array().unwrap()), wanted);
        }
    }
}
