//! Writes a version of the model as a JavaScript module.

use std::fmt::Write as _;

use serde_json::{Value, json};

use super::model::{Export, FIELDS, Part, Version};
use super::run::Team;

impl Team {
    pub(super) fn source(&self, version: &Version) -> String {
        let mut spec = json!({
            "name": self.name,
            "other": self.other,
            "secret": self.secret(),
            "misuse": version.misuse.map(|it| format!("{it:?}")),
            "initial": version.state.values().pop(),
            "exports": self.exports(version),
            "sends": {},
            "hears": {},
        });
        for (&name, shape) in &version.commands {
            spec["commands"][name] = shape.schema();
        }
        for field in FIELDS {
            spec["fields"][field] = version.state.schema();
        }
        let replacements = add_events(&mut spec, version);
        add_imports(&mut spec, version);
        let team = include_str!("team.js");
        let lies = if self.lies {
            include_str!("lies.js")
        } else {
            ""
        };
        // One line, so that a failure has nearly the line of `team.js`.
        format!("const spec = {spec}, replacements = {{{replacements}}}; {team}{lies}")
    }

    fn exports(&self, version: &Version) -> Value {
        let (mut commands, mut events, mut fields) = (Vec::new(), Vec::new(), Vec::new());
        let mut views = Vec::new();
        for &export in &version.exports {
            match export {
                Export::Command(name) => commands.push(name),
                Export::Topic(topic) => events.push(member(version.live(topic))),
                Export::Field(name) => fields.push(name),
                Export::View => views.push(format!("{}_shelf", self.name)),
            }
        }
        let state = match fields.len() {
            0 => json!(false),
            count if count == FIELDS.len() => json!(true),
            _ => json!(fields),
        };
        let kind = format!("{}_box", self.name);
        let parts = json!({"commands": commands, "events": events, "state": state});
        json!({"aggregates": {kind: parts}, "views": views})
    }

    /// Whether an item of a printed contract gives this part of the team's module.
    pub(super) fn is_item_of(&self, part: Part, item: &Value) -> bool {
        let (kind, subject) = match part {
            Part::Command(_) => ("command", "box"),
            Part::Event(..) => ("event", "box"),
            Part::State => ("state", "box"),
            Part::View => ("view", "shelf"),
        };
        item["kind"] == kind
            && item["subject"] == format!("{}_{subject}", self.name)
            && item["member"].as_str().unwrap_or_default() == member(part)
    }
}

/// The name of a command or an event.
fn member(part: Part) -> String {
    match part {
        Part::Command(name) => name.to_owned(),
        Part::Event(topic, number) => format!("{topic}{number}"),
        Part::State | Part::View => String::new(),
    }
}

/// Returns the `replace` functions of the retired events. Like a user's, their text names the successor.
fn add_events(spec: &mut Value, version: &Version) -> String {
    let mut replacements = String::new();
    for (&topic, names) in &version.events {
        spec["live"][topic] = member(version.live(topic)).into();
        for (index, versions) in names.iter().enumerate() {
            let [name, successor] = [1, 2].map(|it| member(Part::Event(topic, index + it)));
            let shape = versions.last().unwrap();
            let samples = Vec::from_iter(versions.iter().map(|it| it.sample()));
            spec["events"][&name] =
                json!({"schema": shape.schema(), "values": shape.values(), "samples": samples});
            if index + 1 < names.len() {
                let event = format!("{{type: '{successor}', version: 1, data}}");
                write!(replacements, "{name}: (data) => [{event}], ").unwrap();
            }
        }
    }
    replacements
}

fn add_imports(spec: &mut Value, version: &Version) {
    let items = version.imports.values();
    spec["imports"] = items.map(|it| it.printed.clone()).collect();
    for (&part, item) in &version.imports {
        let values = item.described();
        match part {
            Part::Command(name) => spec["sends"][name] = item.sendable().into(),
            Part::Event(topic, _) => {
                spec["hears"][member(part)] = json!({"topic": topic, "values": values})
            }
            Part::State => spec["sees"] = json!({"fields": item.fields, "values": values}),
            Part::View => spec["links"] = true.into(),
        }
    }
}
