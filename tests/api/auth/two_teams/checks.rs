//! Compares states, views and histories with the notes that the traffic has stored. Each team reads with its own token.

use harness::http::{Request, Response};
use harness::{client, wait};
use serde_json::{Value, json};

use super::model::{Export, FIELDS, Part, TOPICS};
use super::run::{Counted, Run, Team};
use crate::auth::SOON;

/// The text of the row with this key.
fn text_in<'a>(page: &'a Value, key: &str) -> Option<&'a str> {
    let rows = page["rows"].as_array()?;
    rows.iter().find(|it| it["id"] == key)?["text"].as_str()
}

fn parsed(text: Option<&str>) -> Value {
    text.map_or(Value::Null, |it| serde_json::from_str(it).unwrap())
}

impl Team {
    fn has_note(&self, state: &Value, field: &str) -> bool {
        state[field]["note"] == self.fields.get(field).map_or("", String::as_str)
    }

    fn is_own_state(&self, state: &Value) -> bool {
        FIELDS.iter().all(|it| self.has_note(state, it))
    }

    /// Whether this is the team's state as `importer` must get it: with what it imports, and nothing that is not exported.
    fn is_state_for(&self, importer: &Self, state: &Value) -> bool {
        let import = importer.version.imports.get(&Part::State);
        let Some(import) = import.filter(|_| self.is_present()) else {
            return state.is_null();
        };
        let is_exported = |field| self.version.exports.contains(&Export::Field(field));
        import.fields.iter().all(|it| self.has_note(state, it))
            && FIELDS
                .into_iter()
                .all(|it| is_exported(it) || state[it].is_null())
    }
}

impl Run {
    pub(super) fn check(&mut self) {
        if !self.is_held {
            self.check_deliveries();
        }
        for team in self.present_teams() {
            self.check_own(team);
            self.check_state_import(team);
            self.check_event_imports(team);
            self.read_module(team);
        }
    }

    /// Polls until an operator gets the wanted answer.
    #[track_caller]
    pub(super) fn wait_as_operator(
        &self,
        what: &str,
        target: &str,
        is_wanted: impl Fn(&Value) -> bool,
    ) {
        wait_for(what, || self.site.get("root", target), is_wanted);
    }

    /// Polls until the team's view has caught up under the active code, and has the wanted rows.
    #[track_caller]
    fn wait_for_view(&self, team: usize, view: &str, is_wanted: impl Fn(&Value) -> bool) {
        let (name, position) = (self.teams[team].name, &self.position);
        let target = format!("/v1/views/{name}_{view}?after={position}&wait=1s");
        let is_current =
            |page: &Value| page["lag"]["outdated"] == false && page["lag"]["dead_letters"] == 0;
        wait_for(
            &target,
            || self.ask(team, Request::get(&target)),
            |page| is_current(page) && is_wanted(page),
        );
    }

    fn check_deliveries(&self) {
        self.wait_as_operator("every effect is delivered", "/v1/effects", |page| {
            ["commands", "parked", "rejected"]
                .iter()
                .all(|it| page["totals"][*it] == 0)
        });
    }

    fn check_own(&self, team: usize) {
        let own = &self.teams[team];
        let target = format!(
            "/v1/aggregates/{}_box/box?after={}",
            own.name, self.position
        );
        let (fields, count) = (&own.fields, own.notes.len());
        wait_for(
            &format!("{fields:?} after {count} events"),
            || self.ask(team, Request::get(&target)),
            |it| own.is_own_state(&it["state"]) && (self.is_held || it["sequence_number"] == count),
        );
        self.wait_for_view(team, "shelf", |page| {
            own.is_own_state(&parsed(text_in(page, "box")))
        });
    }

    fn check_state_import(&self, team: usize) {
        let (importer, owner) = (&self.teams[team], &self.teams[1 - team]);
        let has_import = importer.version.imports.contains_key(&Part::State);
        if has_import {
            self.wait_for_view(team, "seen", |page| {
                owner.is_state_for(importer, &parsed(text_in(page, "box")))
            });
        }
        if !owner.is_present() {
            return;
        }
        let answer = self.visit(team, "box", json!({}));
        let body = answer.json();
        let is_right = match body["rejection"] == "seen" {
            true => owner.is_state_for(importer, &parsed(body["detail"].as_str())),
            // It may have imported nothing of that type.
            false => !has_import && importer.version.sent_commands().is_empty(),
        };
        assert!(is_right, "a transaction of {} gets {body}", importer.name);
    }

    fn check_event_imports(&mut self, team: usize) {
        let (importer, owner) = (&self.teams[team].version, &self.teams[1 - team]);
        if !TOPICS.iter().any(|it| importer.handles(it)) {
            return;
        }
        let hears = |topic| importer.hears(&owner.version, topic);
        self.wait_for_view(team, "heard", |page| {
            TOPICS.into_iter().all(|topic| {
                let found = text_in(page, &format!("box/{topic}"));
                match hears(topic) {
                    true => found == owner.topics.get(topic).map(String::as_str),
                    // The rows of an event that is no longer exported may stay.
                    false => found.is_none() || importer.handles(topic),
                }
            })
        });
        let heard = TOPICS.into_iter().filter(|&it| hears(it)).count();
        *self.tally.entry(Counted::HeardTopic).or_default() += heard as u64;
    }

    /// Reads the remaining places that a marker could reach.
    fn read_module(&mut self, team: usize) {
        let own = &self.teams[team];
        if own.version.misuse.is_some() {
            self.wait_for_view(team, "prying", |_| true);
        }
        let [_, log] = [String::new(), format!("/logs{}", own.log_query)].map(|rest| {
            let answer = self.ask(
                team,
                Request::get(&format!("/v1/modules/{}{rest}", own.name)),
            );
            assert_eq!(answer.status, 200, "{}", answer.text());
            answer.json()
        });
        self.teams[team].log_query = format!("?after={}", log["next_after"].as_str().unwrap());
    }

    /// Each box has exactly the events that the traffic has given it.
    pub(super) fn check_histories(&self) {
        for team in &self.teams {
            let mut found = Vec::new();
            let mut next = Some(format!(
                "/v1/aggregates/{}_box/box/events?limit=1000",
                team.name
            ));
            while let Some(target) = next {
                let page = self.site.get("root", &target);
                assert_eq!(page.status, 200, "{}", page.text());
                for event in page.json().as_array().unwrap() {
                    found.push(event["data"]["note"].as_str().unwrap().to_owned());
                }
                next = client::next_page(&page);
            }
            let mut expected = team.notes.clone();
            found.sort();
            expected.sort();
            assert_eq!(found, expected, "the events of {}", team.name);
        }
    }
}

#[track_caller]
fn wait_for(what: &str, read: impl Fn() -> Response, is_wanted: impl Fn(&Value) -> bool) {
    let mut last = Value::Null;
    let found = wait::poll(SOON, || {
        last = read().json();
        is_wanted(&last).then_some(())
    });
    assert!(found.is_some(), "waited in vain for {what}: {last}");
}
