//! Finds the event fields that a new upcaster or `replace` function loses. A field counts as lost if its value does not
//! affect the function's result.
//!
//! The functions are run on synthetic events. The log is then searched only for the fields that turn out to be lost.

use std::time::{Duration, Instant};

use phalanx_actors::modules::manifest::{AggregateManifest, Variant};
use phalanx_actors::modules::{Module, Replay, ScriptError};
use phalanx_actors::request::Failure;
use phalanx_base::util::blocking;
use serde_json::Value;

use crate::Modules;
use crate::comparison::Identifiers;
use crate::compatibility::lost_in_upcast;
use crate::error::{LoadError, not_ready};
use crate::loader::Installed;
use crate::schemas::{self, fields};
use crate::search::{Query, Wanted};

/// The time budget for probing all upcasters. It starts when the first upcaster call returns.
const PROBE_TIME: Duration = Duration::from_secs(1);

/// An event that gets a new version or is retired.
struct Converted<'a> {
    module: &'a Module,
    /// The aggregate type, as the new module version defines it.
    aggregate: &'a AggregateManifest,
    /// The event, as the active module version defines it.
    event: &'a Variant,
    /// The identifiers in the modules that read this aggregate type.
    words: Identifiers,
}

fn converted<'a>(before: &'a Installed, next: &'a Installed) -> Vec<Converted<'a>> {
    let mut all = Vec::new();
    for (owner, aggregate) in next.aggregates() {
        let Some((_, old)) = before.aggregate(&aggregate.name) else {
            continue;
        };
        let readers = next.manifests().filter(|(name, manifest)| {
            let mut sources = manifest.readers().flat_map(|(_, it)| &it.sources);
            *name == owner || sources.any(|it| it.name == aggregate.name)
        });
        let readers = Vec::from_iter(readers.map(|(name, _)| (next, name)));
        for event in old.events.iter().filter(|it| !it.is_retired) {
            if aggregate
                .event(&event.name)
                .is_some_and(|new| new.version > event.version || new.is_retired)
            {
                all.push(Converted {
                    module: &next.active[owner],
                    aggregate,
                    event,
                    words: Identifiers::of(&readers),
                });
            }
        }
    }
    all
}

impl Modules {
    /// Finds the event fields that the new upcasters would drop. For each field, returns a query that finds stored
    /// events containing it, and a message that describes the loss.
    pub(super) async fn lost_by_upcasters(
        &self,
        before: &Installed,
        next: &Installed,
    ) -> Result<Vec<(Query, String)>, LoadError> {
        if converted(before, next).is_empty() {
            return Ok(Vec::new());
        }
        let [before, next] = [before, next].map(|it| {
            self.loader
                .load_quietly(&it.sha256, &it.texts, it)
                .map(Box::new)
        });
        let (before, next) = (before?, next?);
        let probe = move || {
            let (mut found, mut deadline) = (Vec::new(), None);
            for it in converted(&before, &next) {
                let (kind, name) = (&it.aggregate.name, &it.event.name);
                for path in it.lost_fields(&mut deadline)? {
                    let wanted = Wanted::Misfit {
                        name: name.clone(),
                        schemas: fields::with_and_without(&path),
                        counts_loss: true,
                    };
                    found.push((
                        Query {
                            kind: kind.clone(),
                            wanted,
                        },
                        lost_in_upcast(kind, name, &path),
                    ));
                }
            }
            Ok::<_, Failure>(found)
        };
        Ok(blocking::run(probe).await?)
    }
}

impl Converted<'_> {
    fn lost_fields(&self, deadline: &mut Option<Instant>) -> Result<Vec<String>, Failure> {
        let example = fields::Example::of(&self.event.schema);
        let result = self.convert(&example.data)?;
        let deadline = *deadline.get_or_insert_with(|| Instant::now() + PROBE_TIME);
        // An empty result needs no report here. Either the code drops the whole event on purpose, or it
        // has failed, and the replay of sampled aggregates reports failing code.
        if result.is_empty() {
            return Ok(Vec::new());
        }
        let may_be_renamed = self.leaves_new_field_empty(&result);
        let mut lost = Vec::<String>::new();
        for (path, others) in &example.variations {
            let (pointer, mut without) = (path.replace('*', "0"), example.data.clone());
            // If no module mentions the field any more, assume that it was dropped on purpose, unless it may have been
            // renamed.
            let is_wanted = may_be_renamed || self.words.has_field(path);
            let is_covered =
                path.ends_with('*') || lost.iter().any(|it| path.starts_with(&format!("{it}/")));
            if !is_wanted
                || is_covered
                || Instant::now() > deadline
                || !remove(&mut without, &pointer)
            {
                continue;
            }
            let mut is_lost = self.convert(&without)? == result;
            for other in others {
                let mut varied = example.data.clone();
                if is_lost && let Some(field) = varied.pointer_mut(&pointer) {
                    field.clone_from(other);
                    is_lost = Instant::now() <= deadline && self.convert(&varied)? == result;
                }
            }
            lost.extend(is_lost.then(|| path.clone()));
        }
        Ok(lost)
    }

    fn leaves_new_field_empty(&self, result: &[(String, Value)]) -> bool {
        result.iter().any(|(name, data)| {
            self.aggregate.event(name).is_some_and(|new| {
                let added = fields::removed(&new.schema, &self.event.schema);
                added.iter().any(|path| !fields::is_set(data, path))
            })
        })
    }

    /// Upcasts `data`, and drops the fields that the resulting events' schemas do not declare. Returns no events if the
    /// module's code fails on this data, or returns an event that violates its schema.
    fn convert(&self, data: &Value) -> Result<Vec<(String, Value)>, Failure> {
        let mut events = match Replay::upcast(self.module, &self.aggregate.name, self.event, data) {
            Err(ScriptError::Unavailable(reason)) => return Err(not_ready(reason)),
            events => events.unwrap_or_default(),
        };
        for (name, data) in &mut events {
            let Some(new) = self
                .aggregate
                .event(name)
                .filter(|it| !fields::is_open(&it.schema))
            else {
                continue;
            };
            if schemas::misfit(&new.schema, data).is_some() {
                return Ok(Vec::new());
            }
            while let Some(leftover) = schemas::lost_field(&self.event.schema, &new.schema, data) {
                if !remove(data, &leftover) {
                    break;
                }
            }
        }
        Ok(events)
    }
}

/// Removes an object's field. Returns whether there was one.
fn remove(data: &mut Value, pointer: &str) -> bool {
    let removed = pointer
        .rsplit_once('/')
        .and_then(|(parent, name)| data.pointer_mut(parent)?.as_object_mut()?.remove(name));
    removed.is_some()
}
