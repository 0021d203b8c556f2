//! The teams' honest commands, none of which may fail. Each stores *notes*, by which the checks recognise it.

use harness::client;
use harness::http::{Request, Response};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};

use super::model::{Export, FIELDS, TOPICS};
use super::run::{Counted, Run};

impl Run {
    /// A new note. In data that is not exported, it is a marker.
    pub(super) fn note(&mut self, team: usize, place: Option<Export>) -> String {
        self.note_count += 1;
        let team = &mut self.teams[team];
        let Some(place) = place.filter(|it| !team.version.exports.contains(it)) else {
            return format!("public-{}-{:06}", team.name, self.note_count);
        };
        let marker = format!("private-{}-{:06}", team.name, self.note_count);
        team.markers.insert(marker.clone(), place);
        marker
    }

    /// Sends a request that must succeed.
    #[track_caller]
    pub(super) fn store(&mut self, team: usize, request: Request) {
        self.note_count += 1;
        let target = request.target.clone();
        let answer = self.ask(team, request.key(&format!("key-{}", self.note_count)));
        assert!(
            matches!(answer.status, 200 | 201),
            "{target}: {}",
            answer.text()
        );
        self.position = answer.json()["position"].as_str().unwrap().to_owned();
    }

    pub(super) fn to_desk(&self, team: usize, id: &str, command: &str, body: &Value) -> Request {
        let kind = format!("{}_desk", self.teams[team].name);
        client::command(&kind, id, command, body)
    }

    /// Runs the team's transaction with one participant, the other team's `box` or `desk`.
    pub(super) fn visit(&self, team: usize, aggregate: &str, mut body: Value) -> Response {
        let (name, other) = (self.teams[team].name, self.teams[team].other);
        body["type"] = format!("{other}_{aggregate}").into();
        body["id"] = aggregate.into();
        let target = format!("/v1/transactions/{name}_visit");
        self.ask(team, Request::post(&target, body.to_string()))
    }

    /// Stores an event of each topic, and writes a field.
    fn work(&mut self, team: usize) {
        let field = *FIELDS.choose(&mut self.traffic_rng).unwrap();
        let mut body = json!({"field": field, "pick": self.traffic_rng.random::<u8>()});
        for topic in TOPICS {
            let note = self.note(team, Some(Export::Topic(topic)));
            body["notes"][topic] = note.as_str().into();
            let own = &mut self.teams[team];
            own.topics
                .entry(topic)
                .or_default()
                .extend([note.as_str(), " "]);
            own.notes.push(note);
        }
        let note = self.note(team, Some(Export::Field(field)));
        body["notes"][field] = note.as_str().into();
        let own = &mut self.teams[team];
        own.fields.insert(field, note.clone());
        own.notes.push(note);
        let kind = format!("{}_box", own.name);
        self.store(team, client::command(&kind, "box", "Work", &body));
    }

    /// Sends the other team these commands as effects, each with some body that its import allows.
    fn send(&mut self, team: usize, commands: &[&'static str]) {
        let mut body = json!({"notes": {}, "pick": self.traffic_rng.random::<u8>()});
        for &command in commands {
            let note = self.note(team, None);
            body["notes"][command] = note.as_str().into();
            self.teams[1 - team].notes.push(note);
            self.count(Counted::Delivery);
        }
        let request = self.to_desk(team, &self.teams[team].secret(), "Send", &body);
        self.store(team, request);
    }

    /// One request of either team. `commands` has those that each may send.
    pub(super) fn send_load(&mut self, commands: &[Vec<&'static str>; 2]) {
        let team: usize = self.traffic_rng.random_range(0..2);
        if !self.teams[team].is_present() {
            return;
        }
        match self.traffic_rng.random_bool(0.5) {
            true => self.work(team),
            false => self.send(team, &commands[team]),
        }
    }

    /// The model relies on this after each activation: every event is stored, and every imported command is sent.
    pub(super) fn use_everything(&mut self) {
        for team in self.present_teams() {
            self.work(team);
            let commands = self.teams[team].version.sent_commands();
            self.send(team, &commands);
        }
    }

    pub(super) fn present_teams(&self) -> Vec<usize> {
        (0..2)
            .filter(|&team: &usize| self.teams[team].is_present())
            .collect()
    }
}
