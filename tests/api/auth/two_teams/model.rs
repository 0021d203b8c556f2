//! The plain model: what a version of a module has, its contracts, and which deployments keep the rule between imports
//! and exports.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::Value;

use super::shape::{IN_BODIES, IN_DATA, Shape, values_where};

pub(super) const COMMANDS: [&str; 2] = ["Order", "Refund"];
/// A topic is one event under all its names: `Sold1` is retired for `Sold2`, and so on.
pub(super) const TOPICS: [&str; 2] = ["Moved", "Sold"];
pub(super) const FIELDS: [&str; 3] = ["left", "middle", "right"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Export {
    Command(&'static str),
    Topic(&'static str),
    Field(&'static str),
    View,
}

fn all_exports() -> Vec<Export> {
    let mut all = vec![Export::View];
    all.extend(COMMANDS.map(Export::Command));
    all.extend(TOPICS.map(Export::Topic));
    all.extend(FIELDS.map(Export::Field));
    all
}

/// What an item of a contract gives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    Command(&'static str),
    /// A topic, and the number in its name.
    Event(&'static str, usize),
    State,
    View,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Beginning {
    Alone,
    /// It takes the place of the topic's former name.
    AsSuccessor,
}

#[derive(Clone, Default, PartialEq)]
pub(super) struct Item {
    /// Each version with its shape. Only an event has other versions than 1.
    forms: Vec<(usize, Shape)>,
    pub(super) fields: BTreeSet<&'static str>,
    /// Whether the contract announces that this event begins or ends.
    is_announced: bool,
    /// Whether it announces that the topic's next name takes this one's place.
    pub(super) is_replaced: bool,
    /// How the event begins, if the contract announces that.
    pub(super) beginning: Option<Beginning>,
    /// The item as the node has printed it, for an importer's source. The model does not read it.
    pub(super) printed: Value,
}

impl Item {
    /// The values of a body, which must fit all forms.
    pub(super) fn sendable(&self) -> Vec<Value> {
        values_where(|value| self.forms.iter().all(|(_, it)| it.allows(value)))
    }

    /// The values that the owner may give, which fit any form.
    pub(super) fn described(&self) -> Vec<Value> {
        values_where(|value| self.forms.iter().any(|(_, it)| it.allows(value)))
    }
}

impl fmt::Debug for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let announced = if self.is_announced { " announced" } else { "" };
        write!(f, "{:?} {:?}{announced}", self.forms, self.fields)
    }
}

pub(super) type Contract = BTreeMap<Part, Item>;

/// The keys of `misuses` in `team.js`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Misuse {
    UnimportedEvent,
    UnimportedState,
    UnimportedView,
    MadeUpImport,
    MadeUpAnnouncement,
    TakenType,
    ForgedRuntime,
    ThrowingViews,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Version {
    pub(super) commands: BTreeMap<&'static str, Shape>,
    /// For each topic its names, the live one last, and for each name its versions.
    pub(super) events: BTreeMap<&'static str, Vec<Vec<Shape>>>,
    /// The shape of each field.
    pub(super) state: Shape,
    pub(super) exports: BTreeSet<Export>,
    /// The module uses all that it imports.
    pub(super) imports: Contract,
    pub(super) misuse: Option<Misuse>,
}

/// What must become of a deployment. Of several findings, the greatest counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Accepted,
    /// It breaks nothing yet, but the node may be more careful.
    Either,
    /// It is refused, and the answer names the field.
    Misfit,
    Refused,
}

impl Version {
    pub(super) fn draw(rng: &mut StdRng) -> Self {
        let commands = COMMANDS.map(|it| (it, Shape::draw(rng, IN_BODIES)));
        let events = TOPICS.map(|it| (it, vec![vec![Shape::draw(rng, IN_DATA)]]));
        let mut exports = BTreeSet::from_iter(all_exports());
        exports.retain(|_| rng.random_bool(0.7));
        Self {
            commands: commands.into(),
            events: events.into(),
            state: Shape::draw(rng, IN_DATA),
            exports,
            imports: Contract::new(),
            misuse: None,
        }
    }

    /// Changes one thing that the module owns, in a way that its own stored events allow.
    pub(super) fn edited(&self, rng: &mut StdRng) -> Self {
        let mut next = self.importing(self.imports.clone());
        let names = next.events.get_mut(TOPICS.choose(rng).unwrap()).unwrap();
        let versions = names.last_mut().unwrap();
        let live = *versions.last().unwrap();
        match rng.random_range(0..10) {
            0 => *versions.last_mut().unwrap() = live.widened(rng),
            1 => versions.push(live.changed(rng, IN_DATA)),
            2 => names.push(vec![live]),
            3 => next.state = self.state.changed(rng, IN_DATA),
            4..=6 => {
                let shape = next
                    .commands
                    .get_mut(COMMANDS.choose(rng).unwrap())
                    .unwrap();
                *shape = shape.changed(rng, IN_BODIES);
            }
            _ => {
                let export = *all_exports().choose(rng).unwrap();
                if !next.exports.remove(&export) {
                    next.exports.insert(export);
                }
            }
        }
        next
    }

    pub(super) fn importing(&self, imports: Contract) -> Self {
        Self {
            imports,
            misuse: None,
            ..self.clone()
        }
    }

    pub(super) fn live(&self, topic: &'static str) -> Part {
        Part::Event(topic, self.events[topic].len())
    }

    pub(super) fn sent_commands(&self) -> Vec<&'static str> {
        let is_imported = |&it: &&'static str| self.imports.contains_key(&Part::Command(it));
        COMMANDS.into_iter().filter(is_imported).collect()
    }

    /// Whether `next` lacks the import of a command that this version sends.
    pub(super) fn stops_sending(&self, next: &Self) -> bool {
        let kept = next.sent_commands();
        self.sent_commands().iter().any(|it| !kept.contains(it))
    }

    /// Whether the module has a handler for any name of a topic.
    pub(super) fn handles(&self, topic: &str) -> bool {
        let mut parts = self.imports.keys();
        parts.any(|part| matches!(*part, Part::Event(it, _) if it == topic))
    }

    /// Whether the module gets a topic's events from this version of their owner.
    pub(super) fn hears(&self, owner: &Self, topic: &'static str) -> bool {
        owner.exports.contains(&Export::Topic(topic))
            && self.imports.contains_key(&owner.live(topic))
    }

    pub(super) fn contract(&self) -> Contract {
        let mut contract = Contract::new();
        for &export in &self.exports {
            let (part, forms) = match export {
                Export::Command(name) => (Part::Command(name), vec![(1, self.commands[name])]),
                Export::Topic(topic) => {
                    let versions = self.events[topic].last().unwrap();
                    let form = (versions.len(), *versions.last().unwrap());
                    (self.live(topic), vec![form])
                }
                Export::Field(_) => (Part::State, vec![(1, self.state)]),
                Export::View => (Part::View, Vec::new()),
            };
            let item = contract.entry(part).or_default();
            item.forms = forms;
            if let Export::Field(field) = export {
                item.fields.insert(field);
            }
        }
        contract
    }

    /// The contract that fits both this version and `next`.
    pub(super) fn next_contract(&self, next: &Self) -> Contract {
        let (mut contract, coming) = (self.contract(), next.contract());
        contract.retain(|&part, item| match (coming.get(&part), part) {
            (Some(new), _) => {
                item.forms.extend_from_slice(&new.forms);
                item.forms.dedup();
                item.fields.retain(|it| new.fields.contains(it));
                match part {
                    Part::Command(_) => !item.sendable().is_empty(),
                    Part::State => !item.fields.is_empty(),
                    Part::Event(..) | Part::View => true,
                }
            }
            (None, Part::Event(topic, number)) => {
                item.is_announced = true;
                item.is_replaced = coming.contains_key(&Part::Event(topic, number + 1));
                true
            }
            (None, _) => false,
        });
        for (part, mut item) in coming {
            if let Part::Event(topic, number) = part {
                item.is_announced = true;
                item.beginning = match contract.contains_key(&Part::Event(topic, number - 1)) {
                    true => Some(Beginning::AsSuccessor),
                    false => Some(Beginning::Alone),
                };
                contract.entry(part).or_insert(item);
            }
        }
        contract
    }

    /// Whether `next` stops exporting an event of which the other team knows only that it begins.
    pub(super) fn withdraws_new_event(&self, next: &Self, other: &Self) -> bool {
        let (given, coming) = (self.contract(), next.contract());
        other.imports.iter().any(|(part, import)| {
            import.beginning == Some(Beginning::Alone)
                && given.contains_key(part)
                && !coming.contains_key(part)
        })
    }

    /// Judges the deployment of `next` in place of this version, beside the other team's.
    pub(super) fn judge(&self, next: &Self, other: &Self, accepts_loss: bool) -> Verdict {
        let is_missed = |topic: &'static str| {
            other.hears(self, topic)
                && next.exports.contains(&Export::Topic(topic))
                && !other.hears(next, topic)
        };
        if TOPICS.into_iter().any(is_missed) || (self.stops_sending(next) && !accepts_loss) {
            return Verdict::Refused;
        }
        let verdict = judge_imports(next, other).max(judge_imports(other, next));
        verdict.max(either_if(next.misuse.is_some()))
    }
}

fn either_if(is_doubtful: bool) -> Verdict {
    match is_doubtful {
        true => Verdict::Either,
        false => Verdict::Accepted,
    }
}

fn judge_imports(importer: &Version, owner: &Version) -> Verdict {
    let exports = owner.contract();
    let verdicts = importer.imports.iter().map(|(&part, import)| {
        let fit = match exports.get(&part) {
            Some(export) => judge_fit(part, import, export),
            None if import.is_announced => Verdict::Accepted,
            None => Verdict::Refused,
        };
        let Part::Event(topic, number) = part else {
            return fit;
        };
        let [predecessor, successor] = [number - 1, number + 1].map(|it| Part::Event(topic, it));
        let is_successor = import.beginning == Some(Beginning::AsSuccessor);
        let has_neither = |other| !exports.contains_key(&part) && !exports.contains_key(&other);
        let is_early =
            exports.contains_key(&predecessor) && !importer.imports.contains_key(&predecessor);
        if (import.is_replaced && has_neither(successor))
            || (is_successor && (is_early || has_neither(predecessor)))
        {
            return Verdict::Refused;
        }
        let lacks_successor = import.is_replaced && !importer.imports.contains_key(&successor);
        let is_left_behind = part < owner.live(topic) && !importer.hears(owner, topic);
        let is_exported = owner.exports.contains(&Export::Topic(topic));
        fit.max(either_if(
            lacks_successor || (is_left_behind && is_exported),
        ))
    });
    verdicts.max().unwrap_or(Verdict::Accepted)
}

/// The owner must accept every body that the import allows, and the import must describe whatever the owner gives.
/// The node need not see that two forms fit only together.
fn judge_fit(part: Part, import: &Item, export: &Item) -> Verdict {
    let Some(&(version, shape)) = export.forms.first() else {
        return Verdict::Accepted;
    };
    let mut import = import.clone();
    import.forms.retain(|(it, _)| *it == version);
    if import.forms.is_empty() || !import.fields.is_subset(&export.fields) {
        return Verdict::Refused;
    }
    let (mut forms, given) = (import.forms.iter(), shape.values());
    let (fits, fits_alone) = match part {
        Part::Command(_) => (
            shape.allows_all(&import.sendable()),
            forms.any(|(_, it)| shape.allows_all(&it.values())),
        ),
        _ => (
            given.iter().all(|it| import.described().contains(it)),
            forms.any(|(_, it)| it.allows_all(&given)),
        ),
    };
    match fits {
        true => either_if(!fits_alone),
        false => Verdict::Misfit,
    }
}
