//! Sends the commands of users and customers, and compares each outcome with the model.
//!
//! Invariant: a command is repeated under its key until its outcome is known, and its effects have settled before the
//! next one is sent. So the model is exact, also across a kill.

use std::collections::{BTreeMap, BTreeSet};

use harness::cluster::SOON;
use harness::erasure::erase_request;
use harness::http::{Client, Request, Response};
use harness::{build, client, inbox, unique, wait};
use serde_json::{Value as Json, json};

use super::model::{Kind, Model, Outcome, Person, Role, Value};

const MODULE: &str = include_str!("users.js");
/// Shorter than the client's read timeout.
const WAIT: &str = "?wait=3s";

/// A way to send a command under a lasting key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Channel {
    Batch,
    Inbox,
}

#[derive(Debug)]
struct LastingCommand {
    channel: Channel,
    request: Request,
    person: Person,
    outcome: Outcome,
}

pub(super) struct People {
    pub(super) http: Client,
    pub(super) model: Model,
    /// All that a seed has done, which a failure prints.
    pub(super) steps: Vec<String>,
    /// The newest stored command under an ordinary key, for each aggregate that has events.
    stored: BTreeMap<Person, Request>,
    lasting: Vec<LastingCommand>,
    /// Makes ids and keys unique.
    counter: usize,
}

impl People {
    /// Deploys the module.
    pub(super) fn new(mut http: Client) -> Self {
        // Release 0.6.0 refuses the declaration of claims.
        let source = match build::version() {
            "0.6.0" => MODULE.replace(r#", claims: ["handle"]"#, ""),
            _ => MODULE.to_owned(),
        };
        client::expect_success(&mut http, &unique::deployment(&source));
        Self {
            http,
            model: Model::default(),
            steps: Vec::new(),
            stored: BTreeMap::new(),
            lasting: Vec::new(),
            counter: 0,
        }
    }

    pub(super) fn next_number(&mut self) -> usize {
        self.counter += 1;
        self.counter
    }

    /// A customer has no events until it first asks for an address.
    pub(super) fn create(&mut self, role: Role) -> Person {
        let person = Person(role, self.next_number());
        self.model.markers.push((person.payload(), vec![person]));
        if !person.is_customer() {
            let body = json!({"keepsHandles": role == Role::Keeper, "note": person.payload()});
            assert_eq!(self.command(person, "Set", &body), Outcome::Accepted);
        }
        person
    }

    /// `person` must not be erased.
    pub(super) fn take(&mut self, person: Person, value: Value) {
        let held = self.model.values_of(person);
        // A customer would store no event.
        if person.is_customer() && held.contains(&value) {
            return;
        }
        let expected = self.model.take(person, value);
        self.steps
            .push(format!("{person:?} takes {value:?}: {expected:?}"));
        let (text, note) = (value.text(), person.payload());
        match value.0 {
            Kind::Email => {
                let outcome = self.command(person, "Set", &json!({"email": text, "note": note}));
                assert_eq!(outcome, expected);
            }
            Kind::Handle => {
                self.saga(&[person], "Claim", &json!({"handle": text, "note": note}));
                assert_eq!(self.heard(person), Some(expected));
            }
            Kind::Address if held.is_empty() => {
                let body = json!({"name": note, "email": text});
                self.saga(&[person], "RegisterCustomer", &body);
            }
            Kind::Address => self.saga(&[person], "ChangeEmail", &json!({"email": text})),
        }
        self.check_state(person);
    }

    /// `user` must hold the value.
    pub(super) fn give_up(&mut self, user: Person, value: Value) {
        self.steps.push(format!("{user:?} gives up {value:?}"));
        self.model.give_up(value);
        if value.0 == Kind::Handle {
            self.saga(&[user], "Release", &json!({"handle": value.text()}));
        } else {
            let outcome = self.command(user, "Set", &json!({"email": null}));
            assert_eq!(outcome, Outcome::Accepted);
        }
        self.check_state(user);
    }

    /// Lets an effect of `sender` give an e-mail address to `target`, which may be erased.
    pub(super) fn tell(&mut self, sender: Person, target: Person, email: Value) {
        let expected = self.model.take(target, email);
        self.steps.push(format!(
            "{sender:?} tells {target:?} to take {email:?}: {expected:?}"
        ));
        let body = json!({"id": target.id(), "email": email.text(), "note": sender.payload()});
        self.saga(&[sender, target], "Tell", &body);
        assert_eq!(self.heard(sender), Some(expected));
    }

    /// `user` may be erased.
    pub(super) fn take_under_lasting_key(&mut self, channel: Channel, user: Person, email: Value) {
        let outcome = self.model.take(user, email);
        let key = format!("lasting{}", self.next_number());
        self.steps.push(format!(
            "{user:?} takes {email:?} by {channel:?} under {key}: {outcome:?}"
        ));
        let fields = json!({"email": email.text(), "note": user.payload()});
        let request = match channel {
            Channel::Batch => {
                let command = json!({"aggregate_type": "user", "aggregate_id": user.id(), "command": "Set",
                                     "body": fields, "idempotency_key": key});
                let body = json!({"keys": "lasting", "commands": [command]});
                Request::post("/v1/commands", body.to_string())
            }
            Channel::Inbox => {
                let body = json!({"message": key, "id": user.id(), "fields": fields});
                Request::post("/v1/inbox/signups", body.to_string())
            }
        };
        assert_eq!(send_lasting(&mut self.http, channel, &request).0, outcome);
        self.lasting.push(LastingCommand {
            channel,
            request,
            person: user,
            outcome,
        });
    }

    /// Does nothing to an aggregate without events.
    pub(super) fn erase(&mut self, person: Person) {
        if self.stored.contains_key(&person) {
            self.steps.push(format!("{person:?} is erased"));
            self.model.erase(person);
            self.settle(&erase_request(&person.aggregate()));
        }
    }

    /// Checks every state, every erased id and every lasting key.
    pub(super) fn check_answers(&mut self) {
        self.steps.push("check all answers".to_owned());
        for (person, request) in self.stored.clone() {
            if self.model.erased.contains(&person) {
                self.check_erased(person, &request);
            } else {
                self.check_state(person);
            }
        }
        for command in &self.lasting {
            let (outcome, is_replayed) =
                send_lasting(&mut self.http, command.channel, &command.request);
            let is_erased = self.model.erased.contains(&command.person);
            let is_right = match (command.outcome, command.channel) {
                (Outcome::Accepted, _) => outcome == Outcome::Accepted && is_replayed,
                // Only an inbox still tells the rejections of an erased aggregate.
                (Outcome::Taken, Channel::Batch) if is_erased => outcome == Outcome::Erased,
                (Outcome::Taken, Channel::Inbox) if is_erased => outcome != Outcome::Accepted,
                (first, _) => outcome == first,
            };
            assert!(
                is_right,
                "a repeat is {outcome:?} (replayed: {is_replayed}) for {command:?}"
            );
        }
    }

    fn check_erased(&mut self, person: Person, stored: &Request) {
        let aggregate = person.aggregate();
        let history = Request::get(&format!("/v1/aggregates/{aggregate}/events"));
        let unused = stored.clone().without("Idempotency-Key").key("unused");
        for request in [&history, &unused] {
            let answer = self.http.send(request);
            assert_eq!(answer.status, 410, "{aggregate}: {}", answer.text());
        }
        let problem = self.http.send(stored).json();
        assert!(
            problem["code"] == "aggregate-erased" && problem["outcome"] == "unknown",
            "a retry of a stored command of {aggregate} gets {problem}"
        );
    }

    fn check_state(&mut self, person: Person) {
        let state = self.state(person);
        let has_email = !person.is_customer() || state["status"] == "registered";
        let email = state["email"].as_str().filter(|_| has_email);
        let handles = state["handles"].as_array().into_iter().flatten();
        let found = handles.filter_map(Json::as_str).chain(email);
        let found: BTreeSet<String> = found.map(str::to_owned).collect();
        let held = self.model.values_of(person);
        let expected: BTreeSet<String> = held.into_iter().map(Value::text).collect();
        assert_eq!(found, expected, "the values of {person:?}, in {state}");
    }

    fn state(&mut self, person: Person) -> Json {
        let target = format!("/v1/aggregates/{}", person.aggregate());
        let answer = client::get(&mut self.http, &target);
        assert!(answer["state"].is_object(), "{target}: {answer}");
        answer["state"].clone()
    }

    /// The outcome of the user's last effect.
    fn heard(&mut self, user: Person) -> Option<Outcome> {
        self.state(user)["heard"].as_str().and_then(Outcome::parse)
    }

    /// A command to the first of `people` under a new key. Its effects pass the key on to the others, as their
    /// correlation id.
    fn keyed(&mut self, people: &[Person], name: &str, body: &Json) -> Request {
        let key = format!("ordinary{:04}x", self.next_number());
        // What an aggregate is sent after its erasure may be stored after its purge.
        if !people.iter().any(|it| self.model.erased.contains(it)) {
            self.model.markers.push((key.clone(), people.to_vec()));
        }
        client::command(people[0].aggregate_type(), &people[0].id(), name, body).key(&key)
    }

    /// Sends a command without effects.
    fn command(&mut self, person: Person, name: &str, body: &Json) -> Outcome {
        let request = self.keyed(&[person], name, body);
        let answer = self.http.send(&request);
        let outcome = outcome_of(u64::from(answer.status), &answer.json());
        if outcome == Outcome::Accepted {
            self.stored.insert(person, request);
        }
        outcome
    }

    /// Sends a command that must be accepted, and waits for its effects.
    fn saga(&mut self, people: &[Person], name: &str, body: &Json) {
        let request = self.keyed(people, name, body);
        self.settle(&request);
        self.stored.insert(people[0], request);
    }

    fn settle(&mut self, request: &Request) {
        let mut waiting = request.clone();
        waiting.target += WAIT;
        wait::until("the effects have settled", SOON, || {
            let answer = client::expect_success(&mut self.http, &waiting).json();
            (answer["settled"] == true).then_some(())
        });
    }
}

fn outcome_of(status: u64, body: &Json) -> Outcome {
    let code = match status {
        200 | 201 => Some("accepted"),
        410 => body["code"].as_str(),
        _ => body["rejection"].as_str(),
    };
    code.and_then(Outcome::parse)
        .unwrap_or_else(|| panic!("unexpected answer {status}: {body}"))
}

/// Returns the outcome, and whether it was replayed.
fn send_lasting(http: &mut Client, channel: Channel, request: &Request) -> (Outcome, bool) {
    if channel == Channel::Inbox {
        let told = inbox::outcomes(&http.send(request)).concat();
        let outcome = Outcome::parse(told.trim_end_matches(" again"));
        let outcome = outcome.unwrap_or_else(|| panic!("unexpected outcome: {told}"));
        return (outcome, told.ends_with(" again"));
    }
    // The client does not repeat a batch, because its keys are not in a header.
    wait::until("a batch is answered", SOON, || {
        batch_outcome(&http.try_send(request).ok()?)
    })
}

/// `None` if the batch must be sent again.
fn batch_outcome(answer: &Response) -> Option<(Outcome, bool)> {
    let is_transient = |status: u64| matches!(status, 429 | 503 | 504);
    if is_transient(u64::from(answer.status)) {
        return None;
    }
    assert_eq!(answer.status, 200, "{}", answer.text());
    let result = answer.json()["results"][0].take();
    let status = result["status"].as_u64().expect("a status");
    let is_replayed = result["replayed"] == true;
    (!is_transient(status)).then(|| (outcome_of(status, &result["body"]), is_replayed))
}
